//! The limits of MQTT as operators see them: each has a counter and a rate-limited warning.

use std::net::SocketAddr;

use daemon_node_base::limit_events::Limit;
use mqtt::limits::CONNECT_BYTES_MAX;
use mqtt_wire::framing::FramingError;
use mqtt_wire::reason::ReasonCode;

macro_rules! limits {
    ($($constant:ident = $name:literal, $effect:literal, $remedy:literal;)*) => {
        $(
            #[doc = $effect]
            pub static $constant: Limit = Limit::new($name, $effect, $remedy);
        )*

        /// Exports all counters, so that they start at 0.
        pub fn register() {
            $($constant.register();)*
        }
    };
}

limits! {
    PACKET_SIZE = "mqtt_packet_size", "refusing MQTT input: packet too large",
        "raise mqtt.packet.max.bytes";
    PACKET_TIMEOUT = "mqtt_packet_timeout",
        "closing an MQTT connection: timeout receiving a packet that holds shared memory",
        "check the client's link, or raise memory if other clients were waiting";
    PROTOCOL = "mqtt_protocol", "refusing an MQTT packet",
        "fix the client; no key changes this rule";
    BRIDGE_SKIPPED = "mqtt_bridge_skipped", "skipping a message of a bridged broker",
        "raise mqtt.packet.max.bytes or max.message.bytes, or fix its publisher";
    CONNECT_SIZE = "mqtt_connect_size", "refusing an MQTT client: CONNECT is above 16 KiB",
        "shorten its will or password; no key changes this limit";
    TOPIC_NAME = "mqtt_topic_name", "refusing an MQTT packet: invalid topic name",
        "fix the client; no key changes this rule";
    FILTER = "mqtt_filter", "refusing an MQTT topic filter",
        "fix the client; no key changes this rule";
    RESERVED_TOPIC = "mqtt_reserved_topic", "refusing an MQTT message to $SYS",
        "publish to another topic; no key changes this rule";
    PACKET_FIELDS = "mqtt_packet_fields", "refusing an MQTT packet: too many properties or filters",
        "send fewer in one packet; no key changes this limit";
    WEBSOCKET = "mqtt_websocket", "closing a WebSocket connection",
        "fix the client";
    WEBSOCKET_ORIGIN = "mqtt_websocket_origin", "refusing a web page at a WebSocket listener",
        "if the page is yours, list the origins of all your pages in mqtt.websocket.origins; \
         `any` allows every web site";
    LOGIN = "mqtt_login", "refusing an MQTT login",
        "check the client's credentials, mqtt.password.file and mqtt.anonymous";
    NO_HOME = "mqtt_no_home", "no node of the cluster can serve MQTT",
        "check `sluice cluster health`";
    EVENTS = "mqtt_events", "connection events cannot be stored",
        "check the topic that mqtt.events.topic names";
    RELAYED_LOGIN = "mqtt_relayed_login",
        "refusing an MQTT client of a node whose login settings differ from this one's",
        "give all nodes the same mqtt.password.file and mqtt.anonymous";
    APPEND = "mqtt_append", "failed to append MQTT messages",
        "check the disk and storage.bytes.max, and in a cluster `sluice cluster health`";
    DISK_STALL = "mqtt_disk_stall", "the disk stalls: MQTT clients are served from memory",
        "check the disk; a crash now loses the latest subscriptions, wills and QoS 0 messages";
    SESSION_CLAIMS = "mqtt_session_claims", "an MQTT session may get its last messages again",
        "check the disk, or raise memory";
    REJECTED = "mqtt_rejected", "dropping a rejected MQTT message that can never be stored",
        "fix the client, or the ACL, limit, schema or transform that the log names";
    WILL_UNSTORED = "mqtt_will_unstored", "a last will is not stored and would not survive a crash",
        "check the disk, and the transform on ingest of its topic";
    WILL_LOST = "mqtt_will_lost", "failed to publish a last will",
        "check the disk, `sluice cluster health` and the transform on ingest of its topic";
    BACKPRESSURE = "mqtt_backpressure", "dropping a QoS 0 message under backpressure",
        "check the disk, or publish with QoS 1";
    RETAINED = "mqtt_retained", "too many retained topics: refusing a new one",
        "clear unused retained messages, or raise memory";
    RETAINED_UNSERVED = "mqtt_retained_unserved", "a stored retained message is not served",
        "publish it again under a valid name, or raise memory if the index is full";
    TOPICS = "mqtt_topics", "sending messages for a new topic to the topic mqtt",
        "raise mqtt.topics.max or memory";
    TOPIC_ALIASES = "mqtt_topic_aliases",
        "disconnecting an MQTT client: no memory for its topic aliases",
        "it can reconnect without them; raise `memory` to keep them";
    SHARD_FILTERS = "mqtt_shard_filters",
        "too many MQTT filters to index for other shards: messages cost more CPU",
        "raise memory, or lower shards";
    SESSIONS = "mqtt_sessions", "refusing an MQTT client: too many persistent sessions",
        "use clean sessions or a session expiry, or raise `memory`";
    SESSION_EVICTED = "mqtt_session_evicted",
        "too many persistent MQTT sessions: deleting one that has been offline for over 7 days",
        "give clients fixed identifiers or clean sessions";
    SESSIONS_PER_USER = "mqtt_sessions_per_user",
        "refusing an MQTT client: its user has too many persistent sessions",
        "raise mqtt.sessions.per.user.max, or run `sluice user disconnect`";
    SUBSCRIPTIONS = "mqtt_subscriptions", "refusing an MQTT subscription: too many",
        "use wildcard filters, or raise `memory`";
    SHARED_SUBSCRIPTIONS = "mqtt_shared_subscriptions", "too many shared subscriptions",
        "use fewer groups, or raise shards";
    SUBSCRIBED_PARTITIONS = "mqtt_subscribed_partitions",
        "disconnecting an MQTT subscriber: no memory for the partitions that hold its messages",
        "raise memory, or subscribe to fewer topics";
    SUBSCRIPTION_START = "mqtt_subscription_start",
        "a new subscription also gets older messages that its client had not read yet",
        "subscribe in fewer packets; no key changes this limit";
    SEND_BACKLOG = "mqtt_send_backlog", "closing an MQTT connection: the client reads no responses",
        "fix the client; no key changes this limit";
    COMMAND_EXPIRED = "mqtt_command_expired", "not delivering a command that has expired",
        "check the uplink, the clock and the subscriber; another one may have had the command";
    COMMAND_RESTORED = "mqtt_command_restored", "holding a command that was waiting in a backup",
        "see `sluice status`";
    DESIRED = "mqtt_desired", "not retaining a desired value: the index is full",
        "raise `memory`, or give each site a topic with only its own keys";
    RETAIN_HEADER = "mqtt_retain_header",
        "the header mqtt.retain of a Kafka record retains nothing",
        "write it to a compacted topic whose publish rule has retain=true, or remove the header";
    RETAINED_OWNED = "mqtt_retained_owned",
        "ignoring a client's retained message on the topic of a publish rule with retain=true",
        "clear it with an empty retained message, and write the value to the rule's Kafka topic";
    UNDELIVERABLE = "mqtt_undeliverable", "not delivering a message to an MQTT subscriber",
        "raise the client's Maximum Packet Size, or fix the message";
}

/// Reports what the connection's core has refused.
pub fn report(peer: SocketAddr, client_id: &str, fault: &FramingError) {
    let detail = format!("client {client_id:?} at {peer}: {fault}");
    match fault {
        // Before the session is open the limit is that of a CONNECT, which is fixed.
        FramingError::TooLarge { max, .. } if client_id.is_empty() && *max == CONNECT_BYTES_MAX => {
            CONNECT_SIZE.reached(detail);
        }
        FramingError::TooLarge { .. } => PACKET_SIZE.reached(detail),
        // Each cause has its own rate limit, so that one failing client does not hide the others.
        FramingError::Rule(_, ReasonCode::TopicNameInvalid) => TOPIC_NAME.reached(detail),
        FramingError::Rule(_, ReasonCode::TopicFilterInvalid) => FILTER.reached(detail),
        FramingError::Rule(_, ReasonCode::NotAuthorized) => RESERVED_TOPIC.reached(detail),
        FramingError::Rule(_, ReasonCode::QuotaExceeded) => PACKET_FIELDS.reached(detail),
        FramingError::RemainingLength | FramingError::Malformed(_) | FramingError::Rule(..) => {
            PROTOCOL.reached(detail);
        }
    }
}
