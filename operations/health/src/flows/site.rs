//! The topics of a site, with which its flows are compared.

use std::collections::BTreeSet;
use std::sync::Arc;

/// What exists on a site.
#[derive(Debug)]
pub struct Site {
    /// Its Kafka topics.
    pub topics: Vec<KafkaTopic>,
    /// The MQTT topics that have had a message, the latest first.
    pub mqtt_topics: Vec<MqttTopic>,
    /// The [fields that have worked](super::field_marks).
    pub marks: BTreeSet<String>,
    /// Whether a pattern matches a Kafka topic.
    pub matches: fn(&str, &str) -> bool,
    /// Whether an MQTT filter matches a topic, or some topic of another filter.
    pub overlaps: fn(&str, &str) -> bool,
    /// Whether an MQTT filter matches all topics of another.
    pub covers: fn(&str, &str) -> bool,
}

/// A Kafka topic.
#[derive(Debug)]
pub struct KafkaTopic {
    /// Its name.
    pub name: String,
    /// It is the broker's own, so no flow has meant it.
    pub is_internal: bool,
    /// It has never had a record.
    pub is_unused: bool,
}

/// An MQTT topic, and its last message.
#[derive(Debug, Default)]
pub struct MqttTopic {
    /// Its name.
    pub name: String,
    /// Where that message is stored.
    pub kafka_topic: Arc<str>,
    /// When it arrived.
    pub time_ms: i64,
    /// That is less than a day ago.
    pub is_recent: bool,
    /// It came from a publish rule.
    pub is_command: bool,
    /// The mean time between its recent messages.
    pub mean_gap_us: u64,
    /// The number of all its messages, as long as they are few.
    pub message_count: Option<u64>,
}

impl MqttTopic {
    /// Estimates how many messages it has had after a time before its last one.
    pub(super) fn count_after(&self, time_ms: i64) -> u64 {
        let duration_us = self.time_ms.abs_diff(time_ms).saturating_mul(1000);
        let gap_count = duration_us.div_euclid(self.mean_gap_us.max(1));
        (gap_count.saturating_add(1)).min(self.message_count.unwrap_or(u64::MAX))
    }
}

impl Site {
    /// Whether an MQTT topic of this filter has its last message in a Kafka topic of this pattern.
    pub fn has_message(&self, filter: &str, pattern: &str) -> bool {
        self.mqtt_topics.iter().any(|topic| {
            (self.overlaps)(filter, &topic.name) && (self.matches)(pattern, &topic.kafka_topic)
        })
    }

    pub(super) fn has_topic(&self, pattern: &str) -> bool {
        (self.topics.iter()).any(|topic| (self.matches)(pattern, &topic.name))
    }

    pub(super) fn has_records(&self, pattern: &str) -> bool {
        (self.topics.iter()).any(|topic| !topic.is_unused && (self.matches)(pattern, &topic.name))
    }
}
