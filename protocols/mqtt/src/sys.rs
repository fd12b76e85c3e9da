//! The `$SYS` tree: broker statistics under the topic names that Mosquitto uses.

use mqtt_wire::filter::{is_disallowed, matches};

/// Whether clients may not publish to a topic. As with Mosquitto, a broker that bridges to this one
/// may report the state of its connection.
#[must_use]
pub fn is_reserved(topic: &str) -> bool {
    is_in_tree(topic) && !matches("$SYS/broker/connection/+/state", topic)
}

/// The topic with the state of the gateway's bridge that has this client id at its broker.
#[must_use]
pub fn bridge_state_topic(client_id: &str) -> String {
    let is_illegal = |character| matches!(character, '+' | '#') || is_disallowed(character);
    let level = client_id.replace(is_illegal, "_");
    format!("$SYS/broker/connection/{level}/state")
}

/// Whether a topic or filter is in the tree. A leading wildcard never matches it.
#[must_use]
pub fn is_in_tree(text: &str) -> bool {
    text == "$SYS" || text.starts_with("$SYS/")
}

/// Counts of one shard, or their sum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Connected clients.
    pub connected: u64,
    /// Persistent sessions without a connection.
    pub disconnected: u64,
    /// Subscriptions of both.
    pub subscriptions: u64,
    /// Retained messages.
    pub retained: u64,
    /// Traffic from clients.
    pub received: Traffic,
    /// Traffic to clients.
    pub sent: Traffic,
    /// QoS 0 publishes that were dropped.
    pub dropped: u64,
}

/// Traffic in one direction since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Packets of any type.
    pub packets: u64,
    /// Their bytes.
    pub bytes: u64,
    /// PUBLISH packets.
    pub publishes: u64,
    /// Their payload bytes.
    pub payload_bytes: u64,
}

impl Traffic {
    /// The sum of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            packets: self.packets + other.packets,
            bytes: self.bytes + other.bytes,
            publishes: self.publishes + other.publishes,
            payload_bytes: self.payload_bytes + other.payload_bytes,
        }
    }
}

impl Statistics {
    /// The sum of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            connected: self.connected + other.connected,
            disconnected: self.disconnected + other.disconnected,
            subscriptions: self.subscriptions + other.subscriptions,
            retained: self.retained + other.retained,
            received: self.received.plus(other.received),
            sent: self.sent.plus(other.sent),
            dropped: self.dropped + other.dropped,
        }
    }

    /// Every topic with its payload, always in the same order.
    #[must_use]
    pub fn messages(&self, version: &str, uptime_seconds: u64) -> Vec<(String, String)> {
        let texts = [
            ("version", format!("sluice version {version}")),
            ("uptime", format!("{uptime_seconds} seconds")),
        ];
        let numbers = [
            ("clients/total", self.connected + self.disconnected),
            ("clients/connected", self.connected),
            ("clients/active", self.connected),
            ("clients/disconnected", self.disconnected),
            ("clients/inactive", self.disconnected),
            ("subscriptions/count", self.subscriptions),
            ("retained messages/count", self.retained),
            ("messages/received", self.received.packets),
            ("messages/sent", self.sent.packets),
            ("bytes/received", self.received.bytes),
            ("bytes/sent", self.sent.bytes),
            ("publish/messages/received", self.received.publishes),
            ("publish/messages/sent", self.sent.publishes),
            ("publish/messages/dropped", self.dropped),
            ("publish/bytes/received", self.received.payload_bytes),
            ("publish/bytes/sent", self.sent.payload_bytes),
        ];
        let numbers = numbers.map(|(name, number)| (name, number.to_string()));
        let all = texts.into_iter().chain(numbers);
        all.map(|(name, payload)| (format!("$SYS/broker/{name}"), payload))
            .collect()
    }
}
