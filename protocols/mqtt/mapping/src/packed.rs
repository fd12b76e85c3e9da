//! Copies of messages that outlive their read buffer. Consecutive ones share an allocation, which
//! is reused when the last of them has been dropped.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mqtt_wire::message::{MessageProperties, Qos};
use mqtt_wire::view::{MessageView, Properties};

use crate::record::{RecordParts, StoredMessage};

/// Bytes of one allocation. It is small, because one message that waits long keeps all of it.
const CHUNK_BYTES: usize = 8192;
/// Full chunks that are kept for reuse.
const CHUNKS_MAX: usize = 32;

/// Makes the copies.
#[derive(Debug, Default)]
pub struct Packer {
    chunk: Option<BytesMut>,
    /// The oldest first.
    full: VecDeque<BytesMut>,
}

/// A [`StoredMessage`] that is cloned without an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedMessage {
    /// Topic, client identifier, encoded properties and payload.
    bytes: Bytes,
    client_id: Range<usize>,
    payload_start: usize,
    /// The properties, unless they came straight from a packet.
    decoded: Option<Arc<MessageProperties>>,
    has_client_id: bool,
    qos: Qos,
    retain: bool,
    /// When it was published, in ms since 1970.
    pub timestamp_ms: i64,
}

impl Packer {
    /// Copies the parts, one after the other.
    pub fn join(&mut self, parts: &[&[u8]]) -> Bytes {
        let length = parts.iter().map(|part| part.len()).sum();
        if length > CHUNK_BYTES {
            return parts.concat().into();
        }
        if !self
            .chunk
            .as_mut()
            .is_some_and(|chunk| chunk.try_reclaim(length))
        {
            self.next_chunk();
        }
        let chunk = self.chunk.get_or_insert_default();
        for part in parts {
            chunk.extend_from_slice(part);
        }
        chunk.split().freeze()
    }

    fn next_chunk(&mut self) {
        let is_free = self
            .full
            .front_mut()
            .is_some_and(|one| one.try_reclaim(CHUNK_BYTES));
        let oldest = (is_free || self.full.len() >= CHUNKS_MAX).then(|| self.full.pop_front());
        let next = oldest
            .flatten()
            .filter(|_| is_free)
            .unwrap_or_else(|| BytesMut::with_capacity(CHUNK_BYTES));
        self.full.extend(self.chunk.replace(next));
    }

    /// Copies a message.
    pub fn pack(
        &mut self,
        message: &MessageView<'_>,
        client_id: Option<&str>,
        timestamp_ms: i64,
    ) -> PackedMessage {
        let (encoded, decoded) = match message.properties {
            Properties::Encoded(bytes) => (bytes, None),
            Properties::Decoded(all) => (&[][..], Some(Arc::new(all.clone()))),
        };
        let (topic, client) = (
            message.topic.as_bytes(),
            client_id.unwrap_or_default().as_bytes(),
        );
        PackedMessage {
            bytes: self.join(&[topic, client, encoded, message.payload]),
            client_id: topic.len()..topic.len() + client.len(),
            payload_start: topic.len() + client.len() + encoded.len(),
            decoded,
            has_client_id: client_id.is_some(),
            qos: message.qos,
            retain: message.retain,
            timestamp_ms,
        }
    }

    /// Copies a message that was read from a log.
    pub fn pack_stored(&mut self, stored: &StoredMessage) -> PackedMessage {
        self.pack(
            &stored.message.view(),
            stored.client_id.as_deref(),
            stored.timestamp_ms,
        )
    }
}

impl PackedMessage {
    /// The bytes of its topic name.
    #[must_use]
    #[inline]
    pub fn topic(&self) -> &[u8] {
        self.part(0..self.client_id.start)
    }

    /// Who has published it.
    #[must_use]
    pub fn client_id(&self) -> Option<&str> {
        std::str::from_utf8(self.part(self.client_id.clone()))
            .ok()
            .filter(|_| self.has_client_id)
    }

    /// Borrows the message.
    #[must_use]
    #[inline]
    pub fn view(&self) -> MessageView<'_> {
        let encoded = Properties::Encoded(self.part(self.client_id.end..self.payload_start));
        MessageView {
            topic: std::str::from_utf8(self.topic()).unwrap_or_default(),
            payload: self.part(self.payload_start..self.bytes.len()),
            qos: self.qos,
            retain: self.retain,
            properties: self.decoded.as_deref().map_or(encoded, Properties::Decoded),
        }
    }

    /// Its record in `__mqtt_retained`, where an empty payload deletes.
    #[must_use]
    pub fn retained_record(&self) -> RecordParts<'_> {
        let message = self.view();
        RecordParts {
            message,
            client_id: self.client_id().unwrap_or_default(),
            target: None,
            is_tombstone: message.payload.is_empty(),
            delivery: None,
            timestamp_ms: self.timestamp_ms,
        }
    }

    /// Bytes of memory that it takes, roughly.
    #[must_use]
    #[inline]
    pub fn size_bytes(&self) -> usize {
        let decoded = self
            .decoded
            .as_deref()
            .map_or(0, MessageProperties::size_bytes);
        size_of::<Self>() + self.bytes.len() + decoded
    }

    /// The same without a payload.
    pub fn cleared(&self) -> Self {
        let mut cleared = self.clone();
        cleared.bytes.truncate(self.payload_start);
        cleared
    }

    fn part(&self, range: Range<usize>) -> &[u8] {
        self.bytes.get(range).unwrap_or_default()
    }
}
