//! Keeps the values that a new subscription is due, when they are replaced before it gets them.
//!
//! The subscriber gets the updates afterwards, as live messages. Without the old value it would
//! either miss the topic among its retained messages, or see the topic go back in time.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::record::{Provenance, StoredMessage};
use mqtt_wire::filter::matches;

use super::entry::{Entry, NO_OFFSET};
use super::{Located, Page, Ticket, entry_bytes};
use crate::limits::{RETAINED_REPLACED_BYTES_MAX, RETAINED_UNINDEXED_BYTES_MAX};

/// The retained messages at one moment. The index keeps replaced values while this exists.
#[derive(Debug)]
pub struct Snapshot {
    /// It has the changes of the index below this version.
    pub(super) end: i64,
    /// The values that were not in the index yet. An empty payload clears its topic.
    unindexed: BTreeMap<Arc<str>, (Origin, StoredMessage)>,
    unindexed_bytes: usize,
    /// The same for all snapshots.
    total_bytes: Arc<AtomicUsize>,
    _reader: Arc<()>,
}

/// The publish of a value that is not in the index yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) ticket: Ticket,
    /// Its [`super::AcceptedValue::number`], if it took effect before its commit.
    pub(super) number: Option<u64>,
}

impl Origin {
    fn replaces(self, known: Self) -> bool {
        match (self.number, known.number) {
            (Some(number), Some(known_number)) => number > known_number,
            // The index passes on only the commits that replace its value.
            (None, None) => true,
            // A publish that waited for its commit may be older than one that did not.
            (Some(_), None) | (None, Some(_)) => self.ticket > known.ticket,
        }
    }
}

impl Snapshot {
    /// Sets the value of a topic, unless it has a later one. False without memory.
    pub(super) fn insert(&mut self, origin: Origin, message: &PackedMessage) -> bool {
        let view = message.view();
        let known = self.unindexed.get(view.topic);
        if known.is_some_and(|(known, _)| !origin.replaces(*known)) {
            return true;
        }
        let stored = StoredMessage {
            message: view.to_message(),
            client_id: message.client_id().map(Arc::from),
            timestamp_ms: message.timestamp_ms,
            provenance: Provenance::Local,
        };
        let added_bytes = stored
            .size_bytes()
            .saturating_sub(known.map_or(0, |(_, known)| known.size_bytes()));
        self.unindexed
            .insert(Arc::clone(&stored.message.topic), (origin, stored));
        self.unindexed_bytes += added_bytes;
        let earlier_bytes = self.total_bytes.fetch_add(added_bytes, Ordering::Relaxed);
        earlier_bytes + added_bytes <= RETAINED_UNINDEXED_BYTES_MAX
    }

    /// Whether it has values that a search of the index does not find.
    #[must_use]
    pub fn has_unindexed(&self) -> bool {
        !self.unindexed.is_empty()
    }

    /// Adds those values to a page that begins at the topic `from`, at most `count_max` of them.
    pub(super) fn complete(&self, page: &mut Page, filter: &str, from: &str, count_max: usize) {
        let values = self
            .unindexed
            .range::<str, _>((Bound::Included(from), Bound::Unbounded));
        let matching = values.filter(|(topic, _)| matches(filter, topic));
        for (count, (topic, (_, stored))) in matching.enumerate() {
            if page.next.as_ref().is_some_and(|next| topic >= next) {
                return;
            }
            let position = page
                .messages
                .partition_point(|located| located.topic < *topic);
            if count == count_max {
                page.messages.truncate(position);
                page.next = Some(Arc::clone(topic));
                return;
            }
            page.messages.retain(|located| located.topic != *topic);
            if !stored.message.payload.is_empty() {
                let located = Located {
                    topic: Arc::clone(topic),
                    offset: NO_OFFSET,
                    size_bytes: stored.size_bytes(),
                    cached: Some(stored.clone()),
                };
                page.messages.insert(position, located);
            }
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.total_bytes
            .fetch_sub(self.unindexed_bytes, Ordering::Relaxed);
    }
}

/// The entries that only snapshots still need.
#[derive(Debug, Default)]
pub(super) struct Replaced {
    /// By topic and the version of the update that replaced them.
    entries: BTreeMap<(Box<str>, i64), Entry>,
    bytes: usize,
    /// Each snapshot holds a reference.
    readers: Arc<()>,
    unindexed_bytes: Arc<AtomicUsize>,
    newest_end: i64,
    /// Snapshots with a lower end have lost entries to the memory limit.
    complete_from: i64,
}

impl Replaced {
    pub(super) fn snapshot(&mut self, end: i64) -> Snapshot {
        self.newest_end = end;
        Snapshot {
            end,
            unindexed: BTreeMap::new(),
            unindexed_bytes: 0,
            total_bytes: Arc::clone(&self.unindexed_bytes),
            _reader: Arc::clone(&self.readers),
        }
    }

    /// The update with this version has replaced an entry. Returns it if no snapshot needs it.
    pub(super) fn keep(&mut self, entry: Entry, version: i64) -> Option<Entry> {
        if Arc::strong_count(&self.readers) == 1 {
            self.entries.clear();
            self.bytes = 0;
            return Some(entry);
        }
        if entry.version() >= self.newest_end {
            return Some(entry);
        }
        self.bytes += 2 * entry_bytes(entry.topic()) + entry.cache_bytes();
        if self.bytes > RETAINED_REPLACED_BYTES_MAX {
            *self = Self {
                complete_from: version + 1,
                unindexed_bytes: Arc::clone(&self.unindexed_bytes),
                ..Self::default()
            };
            return Some(entry);
        }
        self.entries.insert((entry.topic().into(), version), entry)
    }

    /// The value that the topic of `current` had in the snapshot with this end, if it had one.
    /// Where that is no longer known, the current value stands in.
    pub(super) fn value_at<'a>(&'a self, current: &'a Entry, end: i64) -> Option<&'a Entry> {
        if current.version() < end || end < self.complete_from {
            return Some(current);
        }
        let first_key = (Box::from(current.topic()), end);
        let (_, earlier) = self.entries.range(first_key..).next()?;
        (earlier.topic() == current.topic() && earlier.version() < end).then_some(earlier)
    }
}
