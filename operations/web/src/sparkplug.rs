//! Shows the value of a Sparkplug B message as JSON.

use kafka_lite::record_batch::Record;
use sparkplug::Topic;

use crate::limits::VALUE_BYTES_MAX;
use crate::search::{Excerpt, Row, header};

/// JSON may be this many times as large as the Protobuf. A larger value is shown as bytes.
const GROWTH_MAX: usize = 16;

/// Bytes of the members that come from the topic.
const TOPIC_BYTES: usize = 1024;

/// The JSON of a row's value, or of its first metrics if only a beginning was kept.
pub(crate) fn decoded(row: &Row) -> Option<Excerpt> {
    let mut headers = row.headers.iter();
    let header = headers.find(|(name, _)| name.bytes == Topic::HEADER);
    let topic = header.map_or(&row.key, |(_, value)| value).as_ref()?;
    let value = row.value.as_ref()?;
    let payload = match value.is_partial() {
        true => sparkplug::whole_fields(&value.bytes),
        false => &value.bytes,
    };
    json(&topic.bytes, payload).map(|json| Excerpt::of(&json, json.len()))
}

/// The JSON of a record's value.
pub(crate) fn of_record(record: &Record<'_>) -> Option<Vec<u8>> {
    json(header(record, Topic::HEADER).or(record.key)?, record.value?)
}

/// The JSON of a payload, if this MQTT topic is one of Sparkplug.
pub(crate) fn json(topic: &[u8], payload: &[u8]) -> Option<Vec<u8>> {
    let topic = Topic::parse(topic).filter(|_| payload.len() <= VALUE_BYTES_MAX)?;
    // The output of the transform has the same topic.
    if payload.is_empty() || payload.starts_with(b"{") {
        return None;
    }
    let (mut json, bytes_max) = (Vec::new(), TOPIC_BYTES + GROWTH_MAX * payload.len());
    sparkplug::to_json(&topic, payload, None, &mut json, bytes_max).ok()?;
    Some(json)
}
