//! Tells an `mqtt.topic` that a record has inherited from a reading from one that names its topic.
//!
//! Kafka Streams keeps a record's headers, so a command that is computed from a reading still has
//! that reading's topic. The downlink decides where it has evidence, and stores its decision in
//! [`INHERITED`]. For a local producer, the evidence is in [`PublishedTopics`]. Without evidence,
//! the header names the topic, unless the rule's expiry declares its records to be commands.

use kafka_lite::record_batch::Record;
use serde::{Deserialize, Serialize};

use super::published::PublishedTopics;
use crate::mapping::OutgoingRule;
use crate::record::{CLIENT, ORIGIN, QOS, TOPIC};

/// The header with the downlink's decision: `true` or `false`.
pub const INHERITED: &[u8] = b"mqtt.inherited";

/// The headers with which a broker begins the record of a client's message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The value of `mqtt.topic`.
    pub topic: String,
    /// The value of `mqtt.client`.
    pub client_id: Vec<u8>,
    /// They and `mqtt.qos` are still in the broker's order, so no program has set the topic anew.
    pub(crate) is_in_order: bool,
}

impl Publication {
    /// `None` if one of the headers is missing, or if a program has added a second `mqtt.topic`.
    #[must_use]
    pub fn of(record: &Record<'_>) -> Option<Self> {
        let with_key = |key| record.headers.filter(move |header| header.key == key);
        let mut topics = with_key(TOPIC);
        let topic = std::str::from_utf8(topics.next()?.value?).ok()?;
        let client = with_key(CLIENT).next()?;
        if topics.next().is_some() {
            return None;
        }
        let keys = record.headers.map(|header| header.key);
        let from_topic = keys.skip_while(|key| *key != TOPIC);
        Some(Self {
            topic: topic.to_owned(),
            client_id: client.value.unwrap_or_default().to_vec(),
            is_in_order: from_topic.take(3).eq([TOPIC, CLIENT, QOS]),
        })
    }

    /// Whether a record that was computed from one of this site's readings still has its topic.
    /// `reading` is what the gateway now stores at the offset of that reading.
    #[must_use]
    pub fn is_inherited_from(
        &self,
        reading: Option<&Self>,
        rule: &OutgoingRule,
        kafka_topic: &str,
    ) -> bool {
        // After a restore, the offset may hold the message of another client.
        match reading.filter(|reading| reading.client_id == self.client_id) {
            Some(reading) => reading.topic == self.topic,
            None => self.is_in_order && !rule.may_name(kafka_topic, &self.topic),
        }
    }
}

/// Whether the publish rule names the message of a record although it has `mqtt.topic`. The record
/// is not that of a local MQTT client.
#[must_use]
pub fn is_inherited(
    record: &Record<'_>,
    rule: &OutgoingRule,
    kafka_topic: &str,
    published: Option<&PublishedTopics>,
) -> bool {
    let Some(publication) = Publication::of(record) else {
        return false;
    };
    let last_header = |key| record.headers.filter(|header| header.key == key).last();
    if let Some(decision) = last_header(INHERITED) {
        return decision.value == Some(b"true");
    }
    let is_local = last_header(ORIGIN).is_none();
    if is_local
        && let Some(published) = published
        && published.contains(&publication.client_id, &publication.topic)
    {
        return true;
    }
    let is_exchanged = !is_local && record.key == Some(publication.topic.as_bytes());
    let is_command = rule.expiry_seconds().is_some() && !is_exchanged;
    is_command && publication.is_inherited_from(None, rule, kafka_topic)
}
