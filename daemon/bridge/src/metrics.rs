//! What bridges count, for `/metrics`.

use daemon_runtime::metrics::{Collector, Family, Kind};
use storage_policy::readers::{ReaderKind, Report};

use super::BridgeTask;

impl BridgeTask {
    /// Adds the numbers of this bridge.
    pub fn collect(&self, collector: &mut Collector, readers: &Report) {
        let status = self.status();
        let labels = [("bridge", status.name.as_str())];
        let counts = status.counts;
        let unacknowledged = u64::try_from(status.unacknowledged).unwrap_or(u64::MAX);
        let is_up = u64::from(matches!(status.state, "running" | "paused"));
        collector.number(&UP, &labels, is_up);
        collector.number(&RECEIVED, &labels, counts.received);
        collector.number(&STORED, &labels, counts.stored);
        collector.number(&ACKNOWLEDGED, &labels, counts.acknowledged);
        collector.number(&UNACKNOWLEDGED, &labels, unacknowledged);
        collector.number(&CONNECTS, &labels, counts.connects);
        collector.number(&SESSIONS_LOST, &labels, counts.sessions_lost);
        collector.number(&SKIPPED, &labels, counts.skipped);
        let (sent, received) = self.meter.totals();
        collector.number(&SENT_BYTES, &labels, sent);
        collector.number(&RECEIVED_BYTES, &labels, received);
        let Some(forward) = status.forward else {
            return;
        };
        let lag = readers.lag(ReaderKind::Bridge, &status.name);
        for (family, value) in [
            (&FORWARDED, forward.counts.messages),
            (&FORWARDED_BYTES, forward.counts.bytes),
            (&LAG, lag.records),
            (&LAG_SECONDS, lag.age_seconds),
            (&DEAD_LETTERS, forward.counts.dead_letters),
            (&MISSING, forward.counts.missing_records),
            (&DENIED, forward.denied_topics as u64),
            (&LOOPS, forward.counts.loops),
            (&EXPIRED, forward.counts.expired),
            (&DROPPED, forward.counts.dropped),
        ] {
            collector.number(family, &labels, value);
        }
    }
}

static UP: Family = Family {
    name: "sluice_mqtt_bridge_up",
    help: "1 while the bridge is connected to its broker, and subscribed if it has filters.",
    kind: Kind::Gauge,
};
static RECEIVED: Family = Family {
    name: "sluice_mqtt_bridge_received_total",
    help: "Messages received from the bridged broker, including redeliveries.",
    kind: Kind::Counter,
};
static STORED: Family = Family {
    name: "sluice_mqtt_bridge_stored_total",
    help: "Messages of the bridged broker that were committed to the log.",
    kind: Kind::Counter,
};
static ACKNOWLEDGED: Family = Family {
    name: "sluice_mqtt_bridge_acknowledged_total",
    help: "Messages that were acknowledged to the bridged broker.",
    kind: Kind::Counter,
};
static UNACKNOWLEDGED: Family = Family {
    name: "sluice_mqtt_bridge_unacknowledged",
    help: "Messages of the bridged broker that wait for their commit.",
    kind: Kind::Gauge,
};
static CONNECTS: Family = Family {
    name: "sluice_mqtt_bridge_connects_total",
    help: "Connections that the bridged broker accepted.",
    kind: Kind::Counter,
};
static SESSIONS_LOST: Family = Family {
    name: "sluice_mqtt_bridge_sessions_lost_total",
    help: "Connections for which the bridged broker had no session, the first one included.",
    kind: Kind::Counter,
};
static FORWARDED: Family = Family {
    name: "sluice_mqtt_bridge_forwarded_total",
    help: "Forwarded messages that the bridged broker acknowledged, or that had QoS 0.",
    kind: Kind::Counter,
};
static FORWARDED_BYTES: Family = Family {
    name: "sluice_mqtt_bridge_forwarded_bytes_total",
    help: "Bytes of the topics, properties and payloads of those messages.",
    kind: Kind::Counter,
};
static LAG: Family = Family {
    name: "sluice_mqtt_bridge_forward_lag_records",
    help: "Records that the bridge has yet to examine or to get acknowledged.",
    kind: Kind::Gauge,
};
static LAG_SECONDS: Family = Family {
    name: "sluice_mqtt_bridge_forward_lag_seconds",
    help: "Age of the oldest record that waits for the bridge.",
    kind: Kind::Gauge,
};
static DEAD_LETTERS: Family = Family {
    name: "sluice_mqtt_bridge_dead_letters_total",
    help: "Messages that could not be forwarded and are in a dead-letter topic.",
    kind: Kind::Counter,
};
static MISSING: Family = Family {
    name: "sluice_mqtt_bridge_missing_records_total",
    help: "Records that were deleted before the bridge had read them.",
    kind: Kind::Counter,
};
static LOOPS: Family = Family {
    name: "sluice_mqtt_bridge_loops_total",
    help: "Messages that were not forwarded because they came from that broker.",
    kind: Kind::Counter,
};
static EXPIRED: Family = Family {
    name: "sluice_mqtt_bridge_expired_total",
    help: "Messages that were not forwarded because their message expiry had passed.",
    kind: Kind::Counter,
};
static DROPPED: Family = Family {
    name: "sluice_mqtt_bridge_dropped_total",
    help: "Messages of filters with qos=0 that were not forwarded, as during an outage.",
    kind: Kind::Counter,
};
static SKIPPED: Family = Family {
    name: "sluice_mqtt_bridge_skipped_total",
    help: "Messages of the bridged broker that could not be stored and were skipped.",
    kind: Kind::Counter,
};
static SENT_BYTES: Family = Family {
    name: "sluice_mqtt_bridge_sent_bytes_total",
    help: "Bytes sent to the bridged broker, with TLS, the proxy and failed attempts.",
    kind: Kind::Counter,
};
static RECEIVED_BYTES: Family = Family {
    name: "sluice_mqtt_bridge_received_bytes_total",
    help: "Bytes received from the bridged broker, with TLS, the proxy and failed attempts.",
    kind: Kind::Counter,
};
static DENIED: Family = Family {
    name: "sluice_mqtt_bridge_denied_topics",
    help: "MQTT topics whose messages wait because the bridged broker denies them.",
    kind: Kind::Gauge,
};
