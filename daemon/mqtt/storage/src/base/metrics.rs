//! What MQTT counts on one shard.

use std::cell::{Cell, RefCell};

use daemon_runtime::metrics::{Collector, Family, Kind};
use json_fields::presence::Presence;
use kafka_lite::partitioner::murmur2;
use mqtt::sys::Traffic;
use mqtt_mapping::mapping::{DeviceTime, Mapping, Rule, Target};
use mqtt_wire::framing::{FrameStatus, poll_frame};
use mqtt_wire::message::Qos;

use crate::base::limits::MQTT_LOST_FIELD_MISSES;

/// The values that other modules keep.
pub struct Gauges {
    /// Persistent sessions.
    pub sessions: usize,
    /// Topics with a retained message.
    pub retained_messages: usize,
    /// The memory of the retained index and its limit, in bytes.
    pub retained_usage: Option<(usize, usize)>,
    /// Groups of shared subscriptions.
    pub shared_subscriptions: usize,
    /// Reads of the log for subscribers.
    pub subscriber_reads: u64,
}

/// Counters of one shard.
#[derive(Debug, Default)]
pub struct MqttMetrics {
    opened: Cell<u64>,
    closed: Cell<u64>,
    publishes: [Cell<u64>; 3],
    /// Packets from clients.
    pub received: Cell<Traffic>,
    /// Packets to clients.
    pub sent: Cell<Traffic>,
    dropped: Cell<u64>,
    not_stored: Cell<u64>,
    expired: Cell<u64>,
    missing_fields: Cell<u64>,
    refused: Cell<u64>,
    logins_refused: Cell<u64>,
    /// With the text of each rule; the last one is the catch-all.
    rules: RefCell<Vec<(String, RuleCounts)>>,
}

/// What one rule has done.
#[derive(Debug)]
pub(crate) struct RuleCounts {
    pub(crate) messages: u64,
    pub(crate) key_fields: Presence,
    pub(crate) times: Presence,
    /// Messages that lacked a field which was not expected of them.
    pub(crate) optional_misses: u64,
    /// Messages that the ACLs denied.
    pub(crate) denied: u64,
}

impl Default for RuleCounts {
    fn default() -> Self {
        Self {
            messages: 0,
            key_fields: Presence::new(MQTT_LOST_FIELD_MISSES),
            times: Presence::new(MQTT_LOST_FIELD_MISSES),
            optional_misses: 0,
            denied: 0,
        }
    }
}

impl RuleCounts {
    fn count_fields(&mut self, topic: &str, target: &Target) {
        let hash = murmur2(topic.as_bytes());
        let mut has_changed = false;
        if let Some(has_fields) = target.has_key_fields {
            has_changed |= self.key_fields.count(hash, topic, has_fields);
        }
        if target.time != DeviceTime::Unwanted {
            has_changed |= (self.times).count(hash, topic, target.time != DeviceTime::Missed);
        }
        if target.lacks_field && target.has_key_fields != Some(false) {
            self.optional_misses += 1;
        }
        if has_changed {
            daemon_node::health::FIELDS_CHANGED.notify_one();
        }
    }
}

/// What was counted since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Connections opened.
    pub opened: u64,
    /// By quality of service.
    pub publishes: [u64; 3],
    /// Messages sent to subscribers.
    pub delivered: u64,
    /// Messages dropped.
    pub dropped: u64,
    /// QoS 0 messages that the log could not take.
    pub not_stored: u64,
    /// Deliveries that were skipped because the message had expired.
    pub expired: u64,
    /// Publishes refused.
    pub refused: u64,
    /// Logins refused.
    pub logins_refused: u64,
}

fn add(counter: &Cell<u64>) {
    counter.set(counter.get() + 1);
}

fn add_packet(total: &Cell<Traffic>, bytes: usize) {
    let mut traffic = total.get();
    traffic.packets += 1;
    traffic.bytes += u64::try_from(bytes).unwrap_or(0);
    total.set(traffic);
}

fn add_publish(total: &Cell<Traffic>, payload_bytes: usize) {
    let mut traffic = total.get();
    traffic.publishes += 1;
    traffic.payload_bytes += u64::try_from(payload_bytes).unwrap_or(0);
    total.set(traffic);
}

impl MqttMetrics {
    /// Counts for these rules from now on. Those that stay keep their counts.
    pub fn set_rules(&self, mapping: &Mapping) {
        let mut known = self.rules.take();
        let texts = mapping.rules().iter().map(Rule::text).chain(["catch-all"]);
        let counter = |text: &str| match known.iter().position(|(rule, _)| rule == text) {
            Some(index) => known.remove(index),
            None => (text.to_owned(), RuleCounts::default()),
        };
        self.rules.replace(texts.map(counter).collect());
    }

    /// A connection has opened.
    pub fn count_opened(&self) {
        add(&self.opened);
    }

    /// A connection has closed.
    pub fn count_closed(&self) {
        add(&self.closed);
    }

    /// A message of this quality and MQTT topic goes where this rule says.
    #[inline]
    pub fn count_publish(&self, qos: Qos, topic: &str, target: &Target) {
        if let Some(counter) = self.publishes.get(usize::from(qos.level())) {
            add(counter);
        }
        self.update_rule(target, |counts| {
            counts.messages += 1;
            if target.reads_payload || target.reads_time {
                counts.count_fields(topic, target);
            }
            if target.lacks_field {
                add(&self.missing_fields);
            }
        });
    }

    /// The ACLs have denied a message that would have had this target.
    pub(crate) fn count_denied(&self, target: &Target) {
        self.update_rule(target, |counts| counts.denied += 1);
    }

    #[inline]
    fn update_rule(&self, target: &Target, change: impl FnOnce(&mut RuleCounts)) {
        let mut rules = self.rules.borrow_mut();
        let catch_all = rules.len().saturating_sub(1);
        if let Some((_, counts)) = rules.get_mut(target.rule.unwrap_or(catch_all)) {
            change(counts);
        }
    }

    /// Visits the counts of the rule at this place. The catch-all follows the last.
    pub(crate) fn with_rule(&self, place: usize, visit: impl FnOnce(&mut RuleCounts)) {
        match self.rules.borrow_mut().get_mut(place) {
            Some((_, counts)) => visit(counts),
            None => visit(&mut RuleCounts::default()),
        }
    }

    /// A message was sent to a subscriber.
    #[inline]
    pub fn count_delivered(&self, payload_bytes: usize) {
        add_publish(&self.sent, payload_bytes);
    }

    /// A client's message was taken, refused or dropped.
    #[inline]
    pub fn count_received_publish(&self, payload_bytes: usize) {
        add_publish(&self.received, payload_bytes);
    }

    /// A packet of any type has arrived.
    #[inline]
    pub fn count_received_packet(&self, bytes: usize) {
        add_packet(&self.received, bytes);
    }

    /// These packets are sent. The last one may be the head of a streamed message.
    pub fn count_sent_packets(&self, mut bytes: &[u8]) {
        while let Ok(FrameStatus::Complete { end } | FrameStatus::BodyMissing { end }) =
            poll_frame(bytes, usize::MAX)
        {
            add_packet(&self.sent, end);
            bytes = bytes.get(end..).unwrap_or_default();
        }
    }

    /// A message with QoS 0 found no memory.
    pub fn count_dropped(&self) {
        add(&self.dropped);
        self.count_not_stored();
    }

    /// The log could not take a message with QoS 0. Live subscribers may have it.
    pub fn count_not_stored(&self) {
        add(&self.not_stored);
    }

    /// A subscriber did not get a message, because it had expired.
    pub(crate) fn count_expired(&self) {
        add(&self.expired);
    }

    /// Messages were not taken by the log.
    pub fn count_refused(&self) {
        add(&self.refused);
    }

    /// A client was not let in: anonymous, or with a wrong name or password.
    pub fn count_login_refused(&self) {
        add(&self.logins_refused);
    }

    /// The present values of the counters.
    pub fn totals(&self) -> Totals {
        Totals {
            opened: self.opened.get(),
            publishes: self.publishes.each_ref().map(Cell::get),
            delivered: self.sent.get().publishes,
            dropped: self.dropped.get(),
            expired: self.expired.get(),
            not_stored: self.not_stored.get(),
            refused: self.refused.get(),
            logins_refused: self.logins_refused.get(),
        }
    }

    /// Messages per rule; the last one is the catch-all.
    pub fn rule_counts(&self) -> Vec<(String, u64)> {
        let messages = |(rule, counts): &(String, RuleCounts)| (rule.clone(), counts.messages);
        self.rules.borrow().iter().map(messages).collect()
    }

    /// Reports the counters and the gauges as metrics.
    pub fn collect(&self, collector: &mut Collector, gauges: &Gauges) {
        let open = self.opened.get() - self.closed.get();
        collector.number(&CONNECTIONS, &[], open);
        collector.number(&OPENED, &[], self.opened.get());
        for (qos, counter) in ["0", "1", "2"].iter().zip(&self.publishes) {
            collector.number(&PUBLISHES, &[("qos", qos)], counter.get());
        }
        collector.number(&DELIVERED, &[], self.sent.get().publishes);
        let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        collector.number(&SESSIONS, &[], count(gauges.sessions));
        collector.number(&RETAINED, &[], count(gauges.retained_messages));
        if let Some((used_bytes, limit_bytes)) = gauges.retained_usage {
            collector.number(&RETAINED_BYTES, &[], count(used_bytes));
            collector.number(&RETAINED_LIMIT, &[], count(limit_bytes));
        }
        collector.number(&GROUPS, &[], count(gauges.shared_subscriptions));
        collector.number(&READS, &[], gauges.subscriber_reads);
        collector.number(&DROPPED, &[], self.dropped.get());
        collector.number(&EXPIRED, &[], self.expired.get());
        collector.number(&MISSING_FIELDS, &[], self.missing_fields.get());
        collector.number(&NOT_STORED, &[], self.not_stored.get());
        collector.number(&REFUSED, &[], self.refused.get());
        collector.number(&LOGINS_REFUSED, &[], self.logins_refused.get());
        for (rule, counts) in self.rules.borrow().iter() {
            collector.number(&RULES, &[("rule", rule.as_str())], counts.messages);
        }
    }
}

static CONNECTIONS: Family = Family {
    name: "sluice_mqtt_connections",
    help: "Open MQTT connections.",
    kind: Kind::Gauge,
};
static OPENED: Family = Family {
    name: "sluice_mqtt_connections_opened_total",
    help: "Accepted MQTT connections.",
    kind: Kind::Counter,
};
static PUBLISHES: Family = Family {
    name: "sluice_mqtt_publishes_total",
    help: "Messages published by MQTT clients and appended to the log.",
    kind: Kind::Counter,
};
static DELIVERED: Family = Family {
    name: "sluice_mqtt_deliveries_total",
    help: "Messages that were sent to MQTT subscribers.",
    kind: Kind::Counter,
};
static EXPIRED: Family = Family {
    name: "sluice_mqtt_deliveries_expired_total",
    help: "Messages that were not sent to an MQTT subscriber because they had expired.",
    kind: Kind::Counter,
};
static MISSING_FIELDS: Family = Family {
    name: "sluice_mqtt_payload_field_missing_total",
    help: "MQTT messages whose payload lacks a field that their rule takes for the key or a header.",
    kind: Kind::Counter,
};
static SESSIONS: Family = Family {
    name: "sluice_mqtt_sessions",
    help: "Persistent MQTT sessions.",
    kind: Kind::Gauge,
};
static RETAINED: Family = Family {
    name: "sluice_mqtt_retained_messages",
    help: "Retained MQTT messages.",
    kind: Kind::Gauge,
};
static RETAINED_BYTES: Family = Family {
    name: "sluice_mqtt_retained_index_bytes",
    help: "Memory used by the index of retained MQTT messages.",
    kind: Kind::Gauge,
};
static RETAINED_LIMIT: Family = Family {
    name: "sluice_mqtt_retained_index_limit_bytes",
    help: "Size of that index at which new retained topics are refused.",
    kind: Kind::Gauge,
};
static GROUPS: Family = Family {
    name: "sluice_mqtt_shared_subscriptions",
    help: "Groups of MQTT clients that share a subscription.",
    kind: Kind::Gauge,
};
static READS: Family = Family {
    name: "sluice_mqtt_subscriber_reads_total",
    help: "Reads of a partition for MQTT subscribers; all that are up to date share one.",
    kind: Kind::Counter,
};
static DROPPED: Family = Family {
    name: "sluice_mqtt_publishes_dropped_total",
    help: "QoS 0 messages that found no memory while the disk stalled.",
    kind: Kind::Counter,
};
static NOT_STORED: Family = Family {
    name: "sluice_mqtt_publishes_not_stored_total",
    help: "QoS 0 messages that the log could not take, as on a full or stalled disk.",
    kind: Kind::Counter,
};
static REFUSED: Family = Family {
    name: "sluice_mqtt_publishes_refused_total",
    help: "Batches of MQTT messages that were refused or failed to append.",
    kind: Kind::Counter,
};
static LOGINS_REFUSED: Family = Family {
    name: "sluice_mqtt_logins_refused_total",
    help: "Failed MQTT logins: anonymous, or with a wrong user name or password.",
    kind: Kind::Counter,
};
static RULES: Family = Family {
    name: "sluice_mqtt_rule_messages_total",
    help: "MQTT messages routed by each rule.",
    kind: Kind::Counter,
};
