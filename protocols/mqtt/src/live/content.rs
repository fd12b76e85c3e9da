//! Makes announcements and their content, which equals what a subscriber would read from the log.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};
use mqtt_mapping::record::{Provenance, RecordParts, StoredMessage};
use mqtt_wire::message::{Message, Qos};

use super::{Announcement, Fingerprint, Ticket};
use crate::limits::{LIVE_MESSAGE_BYTES, STREAMED_PAYLOAD_BYTES};

/// A message that may have to be announced.
pub struct Candidate<'a> {
    /// Its record.
    pub record: &'a RecordParts<'a>,
    /// The size of its batch so far.
    pub batch_bytes: usize,
    /// Its publisher sends it again after a refusal.
    pub is_retried: bool,
}

/// The fingerprint of a message, which is the same in its announcement and in the log.
#[must_use]
pub fn fingerprint(stored: &StoredMessage) -> Fingerprint {
    let client_id = stored.client_id.as_deref().unwrap_or_default();
    // A message from the log lacks its streamed payload.
    let payload = Some(&*stored.message.payload).filter(|it| it.len() <= STREAMED_PAYLOAD_BYTES);
    let parts = [
        client_id.as_bytes(),
        stored.message.topic.as_bytes(),
        payload.unwrap_or_default(),
    ];
    Fingerprint {
        timestamp_ms: stored.timestamp_ms,
        checksum: parts.into_iter().fold(0, crc32c::crc32c_append),
    }
}

/// An announcement that has no content yet, and shares its strings with `content`.
pub(super) fn announcement<M>(
    candidate: &Candidate<'_>,
    (ticket, index): (&Arc<Ticket>, u32),
    content: Option<&StoredMessage>,
) -> Announcement<M> {
    let record = candidate.record;
    let topic = content.map(|stored| Arc::clone(&stored.message.topic));
    let publisher = content.and_then(|stored| stored.client_id.clone());
    let name_bytes = record.message.topic.len() + record.client_id.len();
    Announcement {
        ticket: Arc::clone(ticket),
        index,
        topic: topic.unwrap_or_else(|| record.message.topic.into()),
        original_topic: None,
        publisher: publisher.unwrap_or_else(|| record.client_id.into()),
        is_retained: record.message.retain,
        is_retried: candidate.is_retried,
        size_bytes: LIVE_MESSAGE_BYTES + content.map_or(name_bytes, StoredMessage::size_bytes),
        content: OnceLock::new(),
    }
}

/// Whether a message of an accepted batch may be sent before its commit.
pub(super) fn is_deliverable(stored: &StoredMessage, payload_bytes_max: usize) -> bool {
    stored.message.qos != Qos::ExactlyOnce && stored.message.payload.len() <= payload_bytes_max
}

/// A further announcement for a message of an accepted batch.
pub(super) fn announce_again<M: From<StoredMessage>>(
    (ticket, index): (&Arc<Ticket>, u32),
    stored: StoredMessage,
    payload_bytes_max: usize,
) -> Announcement<Arc<M>> {
    let mut message = Announcement {
        ticket: Arc::clone(ticket),
        index,
        topic: Arc::clone(&stored.message.topic),
        original_topic: None,
        publisher: stored.client_id.clone().unwrap_or_default(),
        is_retained: stored.message.retain,
        is_retried: stored.message.qos != Qos::AtMostOnce,
        size_bytes: LIVE_MESSAGE_BYTES,
        content: OnceLock::new(),
    };
    if is_deliverable(&stored, payload_bytes_max) {
        message.size_bytes += stored.size_bytes();
        message.content = Arc::new(M::from(stored)).into();
    }
    message
}

/// The message that a subscriber would read from this record. `previous` has the same names.
pub(super) fn as_stored<M>(
    record: &RecordParts<'_>,
    previous: Option<&Announcement<M>>,
) -> Option<StoredMessage> {
    let has_headers = record
        .target
        .is_some_and(|it| it.headers.iter().next().is_some());
    if has_headers || record.message.may_have_properties() {
        let (_, stored) = decode(&encode(record)?).pop()?;
        return Some(stored);
    }
    let (topic, client_id) = match previous {
        Some(previous) => (Arc::clone(&previous.topic), Arc::clone(&previous.publisher)),
        None => (record.message.topic.into(), record.client_id.into()),
    };
    Some(StoredMessage {
        message: Message {
            topic,
            payload: Bytes::copy_from_slice(record.message.payload),
            qos: record.message.qos,
            retain: record.message.retain,
            properties: None,
        },
        client_id: Some(client_id),
        timestamp_ms: record.timestamp_ms,
        provenance: Provenance::Local,
    })
}

/// A batch with only this record; `None` if it is too large for a batch.
#[must_use]
pub fn encode(record: &RecordParts<'_>) -> Option<Bytes> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    record.append_to(&mut builder).ok()?;
    builder.finish().ok().map(Bytes::from)
}

/// The messages of a batch, with their indexes.
pub(super) fn decode(bytes: &[u8]) -> Vec<(u32, StoredMessage)> {
    let mut scratch = Vec::new();
    let batch = BatchView::new(bytes).ok();
    let batch = batch.filter(|batch| batch.check_crc().is_ok());
    let limits = DecompressLimits::default();
    let Some(Ok(records)) = batch.map(|batch| batch.records(&limits, &mut scratch)) else {
        return Vec::new();
    };
    let numbered = (0..).zip(records.map_while(Result::ok));
    let messages =
        numbered.filter_map(|(index, record)| Some((index, StoredMessage::read(&record)?)));
    messages.collect()
}
