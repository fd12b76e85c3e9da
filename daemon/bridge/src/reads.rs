//! What a forwarding bridge does with the logs: reads at their leaders.
//!
//! Invariants        1. only stable records are read: none of an open or aborted transaction.
//!                   2. a batch that cannot be decoded stops its partition; it is never skipped.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bridge::limits::BRIDGE_CHUNK_BYTES;
use bridge::{Chunk, LogBounds, Message};
use bytes::Bytes;
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_mqtt_storage::base::limits::{MQTT_CALL_TIMEOUT, MQTT_WATCH_WAIT};
use daemon_mqtt_storage::base::refusals;
use daemon_mqtt_storage::log::commands::{awaits_time, withhold_restored};
use daemon_mqtt_storage::log::rules;
use daemon_node::leader_call::Answered;
use daemon_node::leader_read::{ReadQuery, read_at_leader, serve_reads};
use daemon_node::losses;
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::Call;
use daemon_node::repair;
use daemon_node::shard::Shard;
use daemon_node::site::exit::Permit;
use kafka_lite::producer::batch_headers;
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits, Record};
use kafka_lite::wall_clock::{Arrival, ClockTag, ExpiryClock};
use mirror_state::SourceKey;
use mqtt_mapping::forward::{Selected, Selection};
use mqtt_mapping::history::{Decoder, is_dead_letter};
use mqtt_mapping::record::{Provenance, StoredMessage};
use routes::ReadRedaction;
use serde::{Deserialize, Serialize};
use storage_policy::losses::{Cause, Loss, LostFrom, Recipient, RecipientKind};
use transform::Redaction;

use super::sources::name_of;
use super::state::log_key;
use crate::limits::{MQTT_FORWARD_LEADER_WAIT, MQTT_FORWARD_READ_BYTES};

/// What a leader is asked for, beside the bounds of its log.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Query {
    /// The offset at which the first leader epoch after this one begins.
    EndOfEpoch(i32),
    /// Nothing, once the bounds are no longer these or some time has passed.
    Change(LogBounds),
    /// Stable batches from this offset on, as the payload; none while they are being downloaded.
    Records(i64),
}

impl Call for Query {
    const ID: u16 = 69;
    type Response = Result<(LogBounds, i64), String>;
}

impl ReadQuery for Query {
    const LEADER_TIMEOUT: Duration = MQTT_FORWARD_LEADER_WAIT;
    const RESPONSE_TIMEOUT: Duration = MQTT_CALL_TIMEOUT;

    fn wait(&self, partition: &Partition) -> Option<Duration> {
        matches!(*self, Self::Change(known) if known == bounds(partition))
            .then_some(MQTT_WATCH_WAIT)
    }

    async fn respond(self, shard: &Rc<Shard>, led: &Rc<Partition>) -> Answered<Self> {
        let before = bounds(led);
        match self {
            Self::EndOfEpoch(epoch) => {
                let end = led.end_of_epoch(epoch.unsigned_abs());
                (Ok((before, end)), Vec::new())
            }
            Self::Change(known) => {
                // After a change of leader the epoch would not describe this log.
                let after = if led.is_ready() { before } else { known };
                (Ok((after, 0)), Vec::new())
            }
            Self::Records(offset) => {
                let offsets = offset.max(before.log_start_offset)..before.stable_offset;
                match read_checked(shard, led, offsets).await {
                    Ok(pieces) => (Ok((before, 0)), pieces),
                    Err(reason) => (Err(reason), Vec::new()),
                }
            }
        }
    }

    /// A deposed leader's log would set a cursor back. Its committed records are right.
    fn needs_confirmation(&self) -> bool {
        matches!(self, Self::EndOfEpoch(_))
    }
}

pub(super) fn bounds(partition: &Partition) -> LogBounds {
    LogBounds {
        log_start_offset: partition.first_offset(),
        stable_offset: partition.readable_end(Isolation::ReadCommitted),
        leader_epoch: partition.leader_epoch(),
    }
}

/// Reads up to the first batch whose checksum is wrong, and reports that one if it is the next.
async fn read_checked(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    offsets: std::ops::Range<i64>,
) -> Result<Vec<Bytes>, String> {
    let first_offset = offsets.start;
    if offsets.is_empty() {
        return Ok(Vec::new());
    }
    let read = partition
        .try_read_stable(offsets, MQTT_FORWARD_READ_BYTES)
        .await;
    let mut valid = Vec::new();
    for piece in read.map_err(|error| error.to_string())?.unwrap_or_default() {
        let mut rest: &[u8] = &piece;
        while let Ok(Some((view, after))) = BatchView::split_first(rest)
            && view.check_crc().is_ok()
        {
            rest = after;
        }
        let valid_bytes = piece.len() - rest.len();
        valid.extend(Some(piece.slice(..valid_bytes)).filter(|front| !front.is_empty()));
        if valid_bytes < piece.len() && valid.is_empty() {
            // Corruption on the disk halts the log, and a cluster repairs it.
            let examined = repair::examine(shard, partition, first_offset).await;
            if examined.is_ok() {
                partition.forget_cached();
            }
            return Err(format!("the batch at offset {first_offset} is corrupt"));
        } else if valid_bytes < piece.len() {
            break;
        }
    }
    Ok(valid)
}

/// Serves the reads of other nodes.
pub(super) fn register(shard: &Shard) {
    serve_reads::<Query>(shard);
}

/// Asks the leader of a partition. Returns its bounds, the end of an epoch, and batches.
pub(super) async fn ask(
    shard: Rc<Shard>,
    key: SourceKey,
    query: Query,
) -> Result<(LogBounds, i64, Vec<Bytes>), String> {
    // A retry reads the first partition of its dead-letter topic.
    let key = log_key(SourceKey {
        partition: key.partition.max(0),
        ..key
    });
    let called = read_at_leader(&shard, key, query).await;
    let (response, pieces) = called.map_err(|error| error.to_string())?;
    response.map(|(bounds, offset)| (bounds, offset, pieces))
}

/// The bounds of a partition, its stored batches from `offset` on, and what must run on each
/// message that is sent.
pub(super) async fn records(
    shard: &Rc<Shard>,
    permit: &Permit<'_>,
    key: SourceKey,
    offset: i64,
) -> Result<(LogBounds, Vec<Bytes>, ReadRedaction), String> {
    let (bounds, _, stored) = ask(Rc::clone(shard), key, Query::Records(offset)).await?;
    Ok((bounds, stored, permit.redaction()))
}

/// What decides which records of a bridge's partitions are sent.
pub(super) struct Selector {
    bridge: Recipient,
    selection: Selection,
    /// The client identifiers of the bridges to the same broker.
    own_clients: Vec<String>,
    /// The origin of the forwarder's monotonic time.
    started: Instant,
}

impl Selector {
    pub(super) fn new(bridge: &BridgeConfig, own_clients: Vec<String>, started: Instant) -> Self {
        Self {
            bridge: Recipient::new(RecipientKind::Bridge, &bridge.name),
            selection: bridge.forward.selection.clone(),
            own_clients,
            started,
        }
    }

    /// Whether this bridge would send a command whose age is unknown.
    fn awaits_time(
        &self,
        shard: &Shard,
        (key, offset): (SourceKey, i64),
        stored: &StoredMessage,
    ) -> bool {
        let selected = || {
            self.selection
                .select(stored, &self.own_clients, shard.expiry_clock())
        };
        awaits_time(shard, (name_of(key), offset), stored)
            && !matches!(selected(), Selected::Other | Selected::Loop)
    }

    /// Holds a command that this bridge would send, if it was waiting in a restored backup.
    fn withholds(
        &self,
        shard: &Rc<Shard>,
        (key, offset): (SourceKey, i64),
        stored: &StoredMessage,
    ) -> bool {
        if stored.provenance == Provenance::Local {
            return false;
        }
        let selected = self
            .selection
            .select(stored, &self.own_clients, shard.expiry_clock());
        matches!(selected, Selected::Forward(..))
            && !self.selection.is_live_only(&stored.message.topic)
            && withhold_restored(shard, (name_of(key), offset), stored)
    }

    /// Redacts a message that this bridge would send. Returns false if it must be left out, and
    /// adds its offset to `rejected_offsets` if that is a loss.
    fn redact(
        &self,
        redaction: &mut ReadRedaction,
        (offset, stored): (i64, &mut StoredMessage),
        clock: &dyn ExpiryClock,
        rejected_offsets: &mut Vec<i64>,
    ) -> bool {
        let selected = || self.selection.select(stored, &self.own_clients, clock);
        if redaction.is_empty() || !matches!(selected(), Selected::Forward(..)) {
            return true;
        }
        let message = &mut stored.message;
        let redacted = redaction.redact(Some(&message.topic), &message.payload);
        replace_payload(redacted, (offset, &mut message.payload), rejected_offsets)
    }

    /// Adds a message to a chunk if it is to be sent; returns the bytes that this takes.
    pub(super) fn add(
        &self,
        chunk: &mut Chunk,
        offset: i64,
        (stored_at, arrival): ((ClockTag, i64), Option<Arrival>),
        stored: StoredMessage,
        clock: &dyn ExpiryClock,
    ) -> usize {
        match self.selection.select(&stored, &self.own_clients, clock) {
            Selected::Other => {}
            Selected::Loop => chunk.loops += 1,
            Selected::Expired => chunk.expired += 1,
            Selected::Forward(topic, refusal) => {
                let expiry_seconds = stored.expiry_left(clock).ok().flatten();
                // Only a device's time differs from that of its message.
                let has_device_time =
                    stored_at.0 == ClockTag::NONE && stored_at.1 != stored.timestamp_ms;
                let message = Message {
                    arrival: arrival.filter(|_| has_device_time),
                    is_desired: stored.is_desired(),
                    properties: stored.message.properties,
                    expires_at: expiry_seconds
                        .map(|left| self.started.elapsed() + Duration::from_secs(left.into())),
                    stored_at: Some(stored_at),
                    offset,
                    timestamp_ms: stored.timestamp_ms,
                    topic,
                    payload: stored.message.payload,
                    is_retained: stored.message.retain && !self.selection.clears_retain,
                };
                let bytes = message.size_bytes();
                chunk.messages.push((message, refusal));
                return bytes;
            }
        }
        0
    }
}

/// Takes the result of a redaction. Returns whether the message may be sent.
pub(super) fn replace_payload(
    redacted: Redaction,
    (offset, payload): (i64, &mut Bytes),
    rejected_offsets: &mut Vec<i64>,
) -> bool {
    match redacted {
        Redaction::Unchanged => return true,
        Redaction::Replaced(value) => {
            *payload = value.into();
            return true;
        }
        Redaction::Dropped => {}
        Redaction::Rejected => rejected_offsets.push(offset),
    }
    false
}

/// The next messages of a partition, up to the `sendable_end` of the first offset that exists.
pub(super) async fn read(
    shard: Rc<Shard>,
    permit: &Permit<'_>,
    selector: Arc<Selector>,
    (key, offset): (SourceKey, i64),
    sendable_end: impl Fn(i64) -> i64,
) -> Result<Chunk, String> {
    let bytes = MQTT_FORWARD_READ_BYTES as u64;
    let _memory = shard.budgets().mqtt_reads.reserve(bytes).await;
    let _first_batch = shard.budgets().reserve_first_batch(bytes, 2).await;
    let (bounds, pieces, mut redaction) = records(&shard, permit, key, offset).await?;
    rules::settled(&shard).await;
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&key.topic_id.0);
    let topic: &str = &topic.ok_or("it was deleted")?.name;
    let (history, clock) = (rules::history(&shard), shard.expiry_clock());
    let is_downlink = (shard.settings().mirrors.iter())
        .flat_map(|mirror| &mirror.brought)
        .any(|downlink| downlink.centre_of(topic).is_some());
    let decoder = rules::decoder(&history, topic, name_of(key)).for_bridge(is_downlink);
    let first_offset = offset.max(bounds.log_start_offset);
    let (mut chunk, mut bytes) = (Chunk::default(), 0);
    let (mut unnamed, mut rejected) = (Vec::new(), Vec::new());
    let mut end = sendable_end(first_offset).max(first_offset);
    let visited = visit(&pieces, first_offset, |batch, record| {
        if record.offset >= end {
            return false;
        }
        let Some(mut stored) = message_of(topic, &decoder, (batch, record), &mut unnamed) else {
            return true;
        };
        if selector.awaits_time(&shard, (key, record.offset), &stored) {
            // The forwarder repeats a read that has not advanced.
            end = record.offset;
            return false;
        }
        let offset = record.offset;
        if !selector.withholds(&shard, (key, offset), &stored)
            && selector.redact(&mut redaction, (offset, &mut stored), clock, &mut rejected)
        {
            let times = ((batch.clock_tag(), record.timestamp), Arrival::of(record));
            bytes += selector.add(&mut chunk, offset, times, stored, clock);
        }
        bytes < BRIDGE_CHUNK_BYTES
    })?;
    chunk.end_offset = visited.min(end);
    let source = LostFrom {
        key: log_key(key),
        topic: topic.to_owned(),
    };
    for offsets in unnamed {
        let loss = Loss::new(
            source.clone(),
            selector.bridge.clone(),
            offsets,
            Cause::Refused,
        );
        losses::record(&shard, loss);
    }
    let (stream, offsets) = (
        (source, selector.bridge.clone()),
        first_offset..chunk.end_offset,
    );
    losses::record_rejections(&shard, stream, offsets, &rejected);
    chunk.bounds = bounds;
    let lost = batch_headers(&pieces).filter(BatchHeader::is_placeholder);
    let lost =
        lost.map(|one| one.base_offset.max(first_offset)..one.next_offset().min(chunk.end_offset));
    chunk.lost = lost.collect();
    Ok(chunk)
}

/// Visits the records from `first_offset` on until `take` returns false; returns the next offset.
pub(super) fn visit(
    pieces: &[Bytes],
    first_offset: i64,
    mut take: impl FnMut(&BatchHeader, &Record<'_>) -> bool,
) -> Result<i64, String> {
    let (mut next, mut scratch) = (first_offset, Vec::new());
    for piece in pieces {
        let mut rest: &[u8] = piece;
        while let Ok(Some((view, after))) = BatchView::split_first(rest) {
            let failed = |error: &dyn std::error::Error| format!("offset {next}: {error}");
            if !view.header().is_control() {
                let records = view.records(&DecompressLimits::default(), &mut scratch);
                let records = match records {
                    Ok(records) => records,
                    // The records before it are sent first.
                    Err(_) if next > first_offset => return Ok(next),
                    Err(error) => return Err(failed(&error)),
                };
                for record in records {
                    let record = record.map_err(|error| failed(&error))?;
                    if record.offset >= first_offset && !take(view.header(), &record) {
                        return Ok(record.offset + 1);
                    }
                }
            }
            (rest, next) = (after, next.max(view.header().next_offset()));
        }
    }
    Ok(next)
}

/// The message that a subscriber would get for a record. A rule may match a dead-letter topic.
/// A record whose key gives no topic name is added to `unnamed`.
fn message_of(
    topic: &str,
    decoder: &Decoder<'_>,
    (batch, record): (&BatchHeader, &Record<'_>),
    unnamed: &mut Vec<std::ops::Range<i64>>,
) -> Option<StoredMessage> {
    if is_dead_letter(topic, record) {
        return None;
    }
    decoder.message(batch, record).unwrap_or_else(|error| {
        let offset = record.offset;
        match unnamed.last_mut() {
            Some(last) if last.end == offset => last.end += 1,
            Some(_) | None => unnamed.push(offset..offset + 1),
        }
        refusals::UNDELIVERABLE.reached(format_args!("topic {topic} offset {offset}: {error}"));
        None
    })
}
