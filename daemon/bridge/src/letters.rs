//! The dead letters of a bridge: writing them, and reading them for a retry.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bridge::limits::BRIDGE_CHUNK_BYTES;
use bridge::{Chunk, DeadLetters, Message};
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_mqtt_storage::base::refusals;
use daemon_node::dead_letter;
use daemon_node::losses::record_rejections;
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_node::site::exit::Permit;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, Record, RecordHeader};
use kafka_lite::wall_clock::ClockTag;
use mirror_policy::limits::TOPIC_BYTES_MAX;
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::SourceKey;
use mirror_state::dead_letter::{BRIDGE_HEADER, ERROR_HEADER};
use mqtt_mapping::mapping::CATCH_ALL_TOPIC;
use mqtt_mapping::record::RETAIN;
use mqtt_wire::filter::{is_clean, is_topic_name, matches};
use mqtt_wire::message::MessageProperties;
use routes::ReadRedaction;
use serde::{Deserialize, Serialize};
use storage_policy::losses::{Cause, LostFrom, Recipient, RecipientKind};
use transform::Redaction;

use super::BridgeTask;
use super::inbound::{has_payload, retained_of};
use super::state::log_key;
use super::{reads, rename};
use crate::limits::MQTT_FORWARD_READ_BYTES;

/// The `forward.prefix` with which its key begins.
const PREFIX_HEADER: &[u8] = b"_prefix";

/// [`Details`] as JSON, in the place of `mqtt.retain`. They share one header because a letter has
/// at most four, by which every release tells it from those of others.
const DETAILS_HEADER: &[u8] = b"_mqtt";

/// What a dead letter keeps of its message beside topic and payload.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Details {
    retain: bool,
    stored_at: Option<(ClockTag, i64)>,
    /// What remained when the letter was written.
    expiry_seconds: Option<u32>,
    payload_is_utf8: Option<bool>,
    content_type: Option<String>,
    response_topic: Option<String>,
    correlation_data: Option<Vec<u8>>,
    user_properties: Vec<(String, String)>,
}

impl Details {
    fn of(message: &Message, monotonic: Duration) -> Self {
        let properties = message.properties_at(monotonic);
        let pairs = properties.user_properties.iter();
        Self {
            retain: message.is_retained,
            stored_at: message.stored_at,
            expiry_seconds: properties.expiry_seconds,
            payload_is_utf8: properties.payload_is_utf8,
            content_type: properties.content_type.as_deref().map(str::to_owned),
            response_topic: properties.response_topic.as_deref().map(str::to_owned),
            correlation_data: properties.correlation_data.map(Vec::from),
            user_properties: pairs
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
        }
    }

    /// A client may have written the letter, so text that MQTT forbids is left out.
    fn into_properties(self) -> MessageProperties {
        let is_valid = |text: &String| is_clean(text) && u16::try_from(text.len()).is_ok();
        let pairs = self.user_properties.into_iter();
        let pairs = pairs.filter(|(name, value)| is_valid(name) && is_valid(value));
        MessageProperties {
            expiry_seconds: self.expiry_seconds,
            payload_is_utf8: self.payload_is_utf8,
            content_type: self.content_type.filter(is_valid).map(Into::into),
            response_topic: (self.response_topic.filter(|topic| is_topic_name(topic)))
                .map(Into::into),
            correlation_data: self.correlation_data.map(Into::into),
            user_properties: pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        }
    }
}

fn header<'a>((key, value): (&'a [u8], &'a str)) -> RecordHeader<'a> {
    RecordHeader {
        key,
        value: Some(value.as_bytes()),
    }
}

/// Returns the name of the dead-letter topic.
async fn append(shard: &Rc<Shard>, source: &str, builder: BatchBuilder) -> Result<String, String> {
    let shortened = source.get(..TOPIC_BYTES_MAX - DEAD_LETTER_SUFFIX.len());
    let name = [shortened.unwrap_or(source), DEAD_LETTER_SUFFIX].concat();
    let batch = builder.finish().map_err(|error| error.to_string())?;
    match dead_letter::append_to(shard, name.clone(), batch.into()).await {
        true => Ok(name),
        false => Err(format!("failed to write to topic {name}")),
    }
}

/// Appends dead letters; returns their topic.
pub(super) async fn write(
    shard: &Rc<Shard>,
    bridge: &BridgeConfig,
    letters: DeadLetters,
    monotonic: Duration,
) -> Result<String, String> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let name = rename::stored_name(shard, &bridge.name);
    for (message, reason) in &letters.messages {
        let place = format!("{name}/{}/{}", letters.source.partition, message.offset);
        let has_details =
            message.properties.is_some() || bridge.forward.selection.time_property.is_some();
        let details = has_details.then(|| serde_json::to_string(&Details::of(message, monotonic)));
        let details = details.transpose().map_err(|error| error.to_string())?;
        let first = match &details {
            Some(details) => Some((DETAILS_HEADER, details.as_str())),
            None => message.is_retained.then_some((RETAIN, "true")),
        };
        let prefix = bridge.forward.selection.prefix.as_str();
        let own = [
            (PREFIX_HEADER, prefix),
            (BRIDGE_HEADER, &place),
            (ERROR_HEADER, reason),
        ];
        let headers = Vec::from_iter(first.into_iter().chain(own).map(header));
        // Of now, so that retention does not take it at once after a long outage.
        let (key, value) = (message.topic.as_bytes(), &message.payload[..]);
        let added = builder.append(shard.wall_clock_ms(), Some(key), Some(value), &headers);
        added.map_err(|error| error.to_string())?;
    }
    // A retried letter that is refused again returns to its topic.
    let retried = letters
        .topic
        .strip_suffix(DEAD_LETTER_SUFFIX)
        .filter(|_| letters.source.partition < 0);
    let source = match &*letters.topic {
        MQTT_RETAINED_TOPIC => CATCH_ALL_TOPIC,
        topic => retried.unwrap_or(topic),
    };
    append(shard, source, builder).await
}

/// The next dead letters of a bridge, as its present settings would send them.
pub(super) async fn read(
    shard: &Rc<Shard>,
    permit: &Permit<'_>,
    bridge: &BridgeConfig,
    next: (SourceKey, i64),
    monotonic: Duration,
) -> Result<Chunk, String> {
    let selection = &bridge.forward.selection;
    let (mut chunk, mut redaction) = read_records(shard, permit, bridge, next, monotonic).await?;
    let is_of_rule = daemon_mqtt_storage::state::desired::ownership(shard);
    for (mut message, refusal) in std::mem::take(&mut chunk.messages) {
        let topic = message.topic.get(selection.prefix.len()..);
        let topic = topic.unwrap_or_default();
        // With `forward.retain = false`, the letter of a desired value has no retain flag.
        if message.is_retained || (selection.clears_retain && is_of_rule(topic)) {
            let current = retained_of(shard, topic).await;
            let is_current = match &current {
                Some(current) => {
                    let redacted = redaction.redact(Some(topic), &current.stored.message.payload);
                    has_payload(current, &message.payload)
                        || matches!(redacted, Redaction::Replaced(new) if message.payload == new)
                }
                None => message.payload.is_empty(),
            };
            if !is_current && current.is_some_and(|value| value.stored.is_desired()) {
                continue;
            }
            // It must not replace a newer retained message at the broker.
            message.is_retained &= is_current;
        }
        chunk.messages.push((message, refusal));
    }
    Ok(chunk)
}

/// Also returns the redaction that the messages have passed.
async fn read_records(
    shard: &Rc<Shard>,
    permit: &Permit<'_>,
    bridge: &BridgeConfig,
    (key, offset): (SourceKey, i64),
    monotonic: Duration,
) -> Result<(Chunk, ReadRedaction), String> {
    let (budgets, read_bytes) = (shard.budgets(), MQTT_FORWARD_READ_BYTES as u64);
    let _memory = budgets.mqtt_reads.reserve(read_bytes).await;
    let _first_batch = budgets.reserve_first_batch(read_bytes, 2).await;
    let (bounds, pieces, mut redaction) = reads::records(shard, permit, key, offset).await?;
    let selection = &bridge.forward.selection;
    let stored_name = rename::stored_name(shard, &bridge.name);
    let (mut chunk, mut bytes, mut rejected) = (Chunk::default(), 0, Vec::new());
    let first_offset = offset.max(bounds.log_start_offset);
    chunk.bounds = bounds;
    chunk.end_offset = reads::visit(&pieces, first_offset, |_, record| {
        let Some(mut message) = message_of(bridge, &stored_name, record) else {
            return true;
        };
        let topic = message.topic.get(selection.prefix.len()..);
        let redacted = redaction.redact(topic, &message.payload);
        if !reads::replace_payload(
            redacted,
            (record.offset, &mut message.payload),
            &mut rejected,
        ) {
            return true;
        }
        let properties = message.properties.as_deref();
        if let Some(seconds) = properties.and_then(|properties| properties.expiry_seconds) {
            let age_ms = shard.expiry_clock().message_age_ms(record.timestamp);
            let age = Duration::from_millis(age_ms.unwrap_or(0).max(0).unsigned_abs());
            let left = Duration::from_secs(seconds.into()).saturating_sub(age);
            message.expires_at = Some(monotonic + left);
        }
        let refusal = selection.refusal(message.payload.len());
        bytes += message.size_bytes();
        chunk.messages.push((message, refusal));
        bytes < BRIDGE_CHUNK_BYTES
    })?;
    if let Some(topic) = shard.catalog().topic_by_id(&key.topic_id.0) {
        let source = LostFrom {
            key: log_key(SourceKey {
                partition: 0,
                ..key
            }),
            topic: topic.name.to_string(),
        };
        let stream = (source, Recipient::new(RecipientKind::Bridge, &bridge.name));
        record_rejections(shard, stream, first_offset..chunk.end_offset, &rejected);
    }
    Ok((chunk, redaction))
}

/// `None` for the letters of others, and for a topic that the bridge does not forward.
fn message_of(bridge: &BridgeConfig, stored_name: &str, record: &Record<'_>) -> Option<Message> {
    let selection = &bridge.forward.selection;
    let mut latest = record.headers.collect::<Vec<_>>();
    latest.reverse();
    let text = |name: &[u8]| str::from_utf8(latest.iter().find(|one| one.key == name)?.value?).ok();
    // A mirror's or a transform's letter keeps the headers that a client has chosen.
    latest
        .get(1)
        .filter(|one| one.key == BRIDGE_HEADER && latest.len() <= 4)?;
    text(BRIDGE_HEADER)?
        .strip_prefix(stored_name)?
        .strip_prefix('/')?;
    let topic = str::from_utf8(record.key?).ok()?;
    let topic = topic.strip_prefix(text(PREFIX_HEADER).unwrap_or(&selection.prefix))?;
    let is_forwarded =
        is_topic_name(topic) && selection.filters.iter().any(|one| matches(one, topic));
    let details = text(DETAILS_HEADER).and_then(|text| serde_json::from_str(text).ok());
    let details: Details = details.unwrap_or_default();
    is_forwarded.then(|| Message {
        offset: record.offset,
        timestamp_ms: record.timestamp,
        topic: [&selection.prefix, topic].concat().into(),
        payload: record.value.unwrap_or_default().to_vec().into(),
        is_retained: (details.retain || text(RETAIN).is_some()) && !selection.clears_retain,
        // Its offset is not that of the value, so a retry compares the payloads.
        is_desired: false,
        expires_at: None,
        stored_at: details.stored_at,
        arrival: None,
        properties: details.into_properties().boxed(),
    })
}

/// Leaves a dead letter without a value for a message of the broker that cannot be stored.
async fn report_skipped(shard: &Rc<Shard>, bridge: &str, topic: &str, reason: &str) {
    refusals::BRIDGE_SKIPPED.reached(format_args!("bridge {bridge}, topic {topic:?}: {reason}"));
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let headers = [(BRIDGE_HEADER, bridge), (ERROR_HEADER, reason)].map(header);
    let added = builder.append(
        shard.wall_clock_ms(),
        Some(topic.as_bytes()),
        None,
        &headers,
    );
    if added.is_ok() {
        // The log and the counter have it in any case.
        let _unwritten = append(shard, CATCH_ALL_TOPIC, builder).await;
    }
}

/// [`report_skipped`] for the bridge with this client identifier.
pub(crate) async fn report_too_large(
    shard: &Rc<Shard>,
    client_id: &str,
    topic: &str,
    reason: &str,
) {
    let bridges = super::state::forwarding(shard).bridges.borrow().clone();
    let bridge = bridges.iter().find(|one| *one.client_id() == *client_id);
    if let Some(bridge) = bridge {
        bridge.core().handle_skipped();
    }
    let name = bridge.map_or(client_id, |one| one.config.name.as_str());
    report_skipped(shard, name, topic, reason).await;
}

impl BridgeTask {
    /// [`report_skipped`] on the bridge's shard.
    pub(super) async fn report_skipped(
        &self,
        control: &Control,
        topic: Arc<str>,
        (cause, reason): (Cause, String),
    ) {
        let (name, client_id) = (self.config.name.clone(), self.client_id());
        let reported = control.ask_async(self.shard, move |shard| async move {
            crate::losses::count_dropped(&shard, &client_id, cause);
            report_skipped(&shard, &name, &topic, &reason).await;
        });
        // A slow shard still reports it.
        let _late = reported.await;
    }
}
