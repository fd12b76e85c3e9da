//! Tells an `mqtt.topic` that a record has inherited from a reading from one that names its topic.
//!
//! Kafka Streams keeps a record's headers, so a command that is computed from a reading still has
//! that reading's `mqtt.topic` and `mqtt.client`.

use kafka_lite::record_batch::Record;

use crate::record::{CLIENT, QOS, TOPIC};

/// The header in which the downlinks of releases up to 0.8.0 have stored their decision.
const INHERITED: &[u8] = b"mqtt.inherited";

/// Whether a record has the `mqtt.client` of a reading, and no program has added a second
/// `mqtt.topic` to that of the reading.
#[must_use]
pub fn has_headers_of_reading(record: &Record<'_>) -> bool {
    let count = |key| record.headers.filter(|header| header.key == key).count();
    count(TOPIC) == 1 && count(CLIENT) > 0
}

/// Whether those headers are still in the broker's order, so no program has set the topic anew.
pub(crate) fn is_unchanged_reading(record: &Record<'_>) -> bool {
    let keys = record.headers.map(|header| header.key);
    let from_topic = keys.skip_while(|key| *key != TOPIC);
    has_headers_of_reading(record) && from_topic.take(3).eq([TOPIC, CLIENT, QOS])
}

/// Whether a publish rule without `topic=` names the message of a record although it has
/// `mqtt.topic`. The record is not that of a local MQTT client.
pub(crate) fn is_inherited(record: &Record<'_>) -> bool {
    let decisions = record.headers.filter(|header| header.key == INHERITED);
    let stored_decision = decisions.last().and_then(|header| header.value);
    has_headers_of_reading(record) && stored_decision != Some(b"false")
}
