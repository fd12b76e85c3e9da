//! What each lasting object reserves, in bytes, with the allocator's overhead.
//!
//! `tests/system/limits/test_prices.py` measures them all. Sessions, subscriptions, retained topics
//! and desired values vary in size, so the crate `mqtt` adds up their prices.

use bridge::limits::BRIDGE_HELD_BYTES_MAX;
use kafka_lite::catalog::is_internal;
use storage_policy::readers::ReaderKind;

use crate::Config;
use crate::plan::ShardPlan;

/// A topic in the catalog and in the tables of the services, on every node.
pub const TOPIC_BYTES: u64 = 1_500;

/// A partition with an active segment and a producer.
pub const PARTITION_BYTES: u64 = 3_900;

/// The same in a cluster. A follower counts as a leader, which it may become.
pub const REPLICA_BYTES: u64 = 5_500;

/// A partition in a mirror or a downlink, with one lane.
pub const MIRRORED_PARTITION_BYTES: u64 = 5_800;

/// Each further lane of a partition whose keys go to several partitions of the centre.
pub const LANE_BYTES: u64 = 3_000;

/// A partition in a bridge.
pub const BRIDGED_PARTITION_BYTES: u64 = 1_400;

/// A partition of the input of a transform between topics.
pub const TRANSFORMED_PARTITION_BYTES: u64 = 20_000;

/// The queue of a bridge that forwards, its last read and its echoes.
const BRIDGE_QUEUE_BYTES: u64 = 3 << 20;

/// What the kernel charges to the service for a socket whose buffers are empty.
pub const SOCKET_BYTES: u64 = 4_000;

/// What TLS adds to a connection, with a client certificate.
pub const TLS_BYTES: u64 = 10_200;

/// A Kafka connection with the small read buffer, without its socket.
pub const KAFKA_CONNECTION_BYTES: u64 = 7_200;

/// An HTTP connection with its buffers and a small body, without its socket.
pub const HTTP_CONNECTION_BYTES: u64 = 32 * 1024;

/// An MQTT connection that only publishes, without its socket.
pub const MQTT_CONNECTION_BYTES: u64 = 3_500;

/// A last will, beside three copies of its topic, payload and properties.
pub const MQTT_WILL_BYTES: u64 = 500;

/// What an MQTT connection adds once it has subscribed, with the state of a burst of messages.
pub const MQTT_SUBSCRIBER_BYTES: u64 = 3_750;

/// What a subscriber adds while its socket takes nothing, without the kernel's page.
pub const MQTT_STALLED_SUBSCRIBER_BYTES: usize = 4_000;

/// The first partition that a subscriber reads, or each one of an offline session.
pub const MQTT_PARTITION_READER_BYTES: u64 = 600;

/// Each further partition of a subscriber, with the task that waits while the subscriber lags.
pub const MQTT_FURTHER_PARTITION_BYTES: u64 = 1_000;

/// A partition that is read for the MQTT subscribers of a shard.
pub const MQTT_FEED_BYTES: u64 = 2_500;

/// A connected MQTT device with a subscription, without TLS.
pub const MQTT_DEVICE_BYTES: u64 =
    SOCKET_BYTES + MQTT_CONNECTION_BYTES + MQTT_SUBSCRIBER_BYTES + MQTT_PARTITION_READER_BYTES;

/// An idempotent producer in one partition, with its copy in a checkpoint.
pub const PRODUCER_BYTES: u64 = 400;

/// Transactional ids that their coordinators count as `counted_bytes`.
pub const fn transactional_id_bytes(counted_bytes: u64) -> u64 {
    counted_bytes + (counted_bytes >> 2)
}

/// A mirror, downlink or bridge that reads or fills each partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicReader<'a> {
    /// A downlink counts as its mirror.
    pub kind: ReaderKind,
    /// Its name in the settings.
    pub name: &'a str,
    /// The place of the first pattern that matches. `None` for a downlink, which never gives way.
    pub priority: Option<u8>,
    /// For each partition.
    pub bytes: u64,
}

/// One replica on a node with these settings.
pub fn replica_bytes(settings: &Config) -> u64 {
    match settings.cluster {
        Some(_) => REPLICA_BYTES,
        None => PARTITION_BYTES,
    }
}

/// The uplinks that a topic gets under these settings.
pub fn readers_of<'a>(settings: &'a Config, topic: &str) -> Vec<TopicReader<'a>> {
    let mut readers = Vec::new();
    if settings.is_witness {
        return readers;
    }
    for mirror in &settings.mirrors {
        let priority = mirror.priority_of(topic);
        let mut downlinks = mirror.brought.iter();
        let is_filled = downlinks.any(|downlink| downlink.centre_of(topic).is_some());
        if priority.is_some() || is_filled {
            readers.push(TopicReader {
                kind: ReaderKind::Mirror,
                name: &mirror.name,
                priority,
                bytes: MIRRORED_PARTITION_BYTES,
            });
        }
    }
    let may_feed = |filter: &String| {
        settings.mqtt_rules.may_route(topic, filter)
            || settings.mqtt_publish_rules.may_feed(topic, filter)
    };
    for bridge in &settings.mqtt_bridges {
        let place = bridge.forward.selection.filters.iter().position(may_feed);
        if let Some(place) = place.filter(|_| !is_internal(topic)) {
            readers.push(TopicReader {
                kind: ReaderKind::Bridge,
                name: &bridge.name,
                priority: Some(u8::try_from(place).unwrap_or(u8::MAX)),
                bytes: BRIDGED_PARTITION_BYTES,
            });
        }
    }
    readers
}

/// The most that a new partition can take: it is a topic of its own, and every uplink reads it.
pub fn new_partition_bytes(settings: &Config) -> u64 {
    let reader_bytes = settings.mirrors.len() as u64 * MIRRORED_PARTITION_BYTES
        + forwarding_bridge_count(settings) * BRIDGED_PARTITION_BYTES;
    TOPIC_BYTES + replica_bytes(settings) + u64::from(!settings.is_witness) * reader_bytes
}

/// What the uplinks keep until their peers acknowledge it, which every outage fills.
pub fn uplink_bytes(settings: &Config, plan: &ShardPlan, shard_count: u16) -> u64 {
    if settings.is_witness {
        return 0;
    }
    let mirror_bytes = match settings.mirrors.is_empty() {
        true => 0,
        false => plan.mirror_kept_bytes() * u64::from(shard_count),
    };
    mirror_bytes
        + (settings.mqtt_bridges.len() * BRIDGE_HELD_BYTES_MAX) as u64
        + forwarding_bridge_count(settings) * BRIDGE_QUEUE_BYTES
}

fn forwarding_bridge_count(settings: &Config) -> u64 {
    let bridges = settings.mqtt_bridges.iter();
    bridges.filter(|bridge| bridge.forward.is_enabled()).count() as u64
}
