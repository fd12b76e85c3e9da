//! One entry of the retained index, packed into a single allocation.
//!
//! The layout, in memory only: the topic's length (2 bytes), the topic, and [`Fields`] in postcard
//! form. A struct with a field for each part takes about three times the memory.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kafka_lite::serialize::append_postcard;
use kafka_lite::wall_clock::ExpiryClock;
use mqtt_mapping::packed::{PackedMessage, Packer};
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::message::{Message, Qos};
use mqtt_wire::view::{MessageView, Properties};
use serde::{Deserialize, Serialize};

use super::Located;

/// Entries are padded to a multiple of this, as an allocator would do.
const ALIGNMENT_BYTES: usize = 8;
/// Bytes of replaced entries that are kept for reuse.
const SPARE_BYTES_MAX: usize = 64 * 1024;

/// The offset of a value that exists only in the cache.
pub(super) const NO_OFFSET: i64 = -1;

/// Whether an entry can hold the whole message: it has no properties.
pub(super) fn can_cache(stored: &PackedMessage) -> bool {
    let mut has_user_properties = false;
    let message = stored.view();
    let single = message.properties(&mut |_, _| has_user_properties = true);
    !has_user_properties && single.is_empty()
}

/// Makes entries in the memory of those that were replaced.
#[derive(Debug, Default)]
pub(super) struct EntryPool {
    encoded: Vec<u8>,
    by_size: BTreeMap<usize, Vec<Entry>>,
    spare_bytes: usize,
}

/// Entries compare by topic.
#[derive(Debug)]
pub(super) struct Entry(Box<[u8]>);

#[derive(Default, Serialize, Deserialize)]
struct Fields<'a> {
    offset: i64,
    /// The number of changes of the index before this one.
    version: i64,
    timestamp_ms: i64,
    expiry_seconds: Option<u32>,
    size_bytes: usize,
    #[serde(borrow)]
    cached: Option<Cached<'a>>,
}

/// The rest of a message that has no properties.
#[derive(Serialize, Deserialize)]
struct Cached<'a> {
    qos: u8,
    client_id: Option<&'a str>,
    #[serde(serialize_with = "as_bytes")]
    payload: &'a [u8],
}

/// By default serde writes a slice byte by byte.
fn as_bytes<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

impl EntryPool {
    /// With `caches`, a message without properties is kept whole.
    #[expect(
        clippy::expect_used,
        reason = "postcard writes to a vector without failing, and a topic is an MQTT string"
    )]
    pub(super) fn make(
        &mut self,
        topic: &str,
        stored: &PackedMessage,
        offset: i64,
        version: i64,
        caches: bool,
    ) -> Entry {
        let message = stored.view();
        let single = message.properties(&mut |_, _| {});
        let fields = Fields {
            offset,
            version,
            timestamp_ms: stored.timestamp_ms,
            expiry_seconds: single.expiry_seconds,
            size_bytes: stored.size_bytes(),
            cached: (caches && can_cache(stored)).then(|| Cached {
                qos: message.qos.level(),
                client_id: stored.client_id(),
                payload: message.payload,
            }),
        };
        let length = u16::try_from(topic.len()).expect("a topic has less than 64 KiB");
        let mut head = std::mem::take(&mut self.encoded);
        head.clear();
        head.extend_from_slice(&length.to_le_bytes());
        head.extend_from_slice(topic.as_bytes());
        self.encoded = append_postcard(head, &fields);
        let size = self.encoded.len().next_multiple_of(ALIGNMENT_BYTES);
        self.encoded.resize(size, 0);
        let Some(mut entry) = self.by_size.get_mut(&size).and_then(Vec::pop) else {
            return Entry(self.encoded.as_slice().into());
        };
        self.spare_bytes -= size;
        entry.0.copy_from_slice(&self.encoded);
        entry
    }

    pub(super) fn recycle(&mut self, entry: Entry) {
        if self.spare_bytes > SPARE_BYTES_MAX {
            // Their sizes are no longer in demand.
            *self = Self::default();
        }
        self.spare_bytes += entry.0.len();
        self.by_size.entry(entry.0.len()).or_default().push(entry);
    }
}

impl Entry {
    /// Its message, if that is cached.
    pub(super) fn pack(&self, packer: &mut Packer) -> Option<PackedMessage> {
        let fields = self.fields();
        let cached = fields.cached?;
        let message = MessageView {
            topic: self.topic(),
            payload: cached.payload,
            qos: Qos::from_level(cached.qos).unwrap_or_default(),
            retain: true,
            properties: Properties::Encoded(&[]),
        };
        Some(packer.pack(&message, cached.client_id, fields.timestamp_ms))
    }

    pub(super) fn topic(&self) -> &str {
        std::str::from_utf8(self.split().0).unwrap_or_default()
    }

    pub(super) fn offset(&self) -> i64 {
        self.fields().offset
    }

    pub(super) fn version(&self) -> i64 {
        self.fields().version
    }

    pub(super) fn is_expired(&self, clock: impl ExpiryClock) -> bool {
        let fields = self.fields();
        let age_ms = || clock.message_age_ms(fields.timestamp_ms).unwrap_or(0);
        let lifetime_ms = fields.expiry_seconds.map(|one| i64::from(one) * 1000);
        lifetime_ms.is_some_and(|lifetime_ms| age_ms() >= lifetime_ms)
    }

    /// Bytes that the cached message adds to the entry.
    pub(super) fn cache_bytes(&self) -> usize {
        let cached = self.fields().cached;
        cached.map_or(0, |one| {
            4 + one.client_id.map_or(0, str::len) + one.payload.len()
        })
    }

    pub(super) fn located(&self) -> Located {
        let (topic, fields) = (Arc::<str>::from(self.topic()), self.fields());
        let cached = fields.cached.map(|cached| StoredMessage {
            provenance: mqtt_mapping::record::Provenance::Local,
            message: Message {
                topic: Arc::clone(&topic),
                payload: Bytes::copy_from_slice(cached.payload),
                qos: Qos::from_level(cached.qos).unwrap_or_default(),
                retain: true,
                properties: None,
            },
            client_id: cached.client_id.map(Arc::from),
            timestamp_ms: fields.timestamp_ms,
        });
        Located {
            topic,
            offset: fields.offset,
            size_bytes: fields.size_bytes,
            cached,
        }
    }

    fn split(&self) -> (&[u8], &[u8]) {
        let (length, rest) = self.0.split_first_chunk().unwrap_or((&[0; 2], &[]));
        let parts = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)));
        parts.unwrap_or_default()
    }

    fn fields(&self) -> Fields<'_> {
        postcard::from_bytes(self.split().1).unwrap_or_default()
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        self.split().0
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.split().0.cmp(other.split().0)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}
