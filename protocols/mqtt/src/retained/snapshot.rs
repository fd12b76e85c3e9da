//! Keeps the values that a new subscription is due, when they are replaced before it gets them.
//!
//! The subscriber gets the updates afterwards, as live messages. Without the old value it would
//! either miss the topic among its retained messages, or see the topic go back in time.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::entry::Entry;
use super::entry_bytes;
use crate::limits::RETAINED_REPLACED_BYTES_MAX;

/// The retained messages at one moment. The index keeps replaced values while this exists.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// See [`super::Missing::end`].
    pub end: i64,
    _reader: Arc<()>,
}

/// The entries that only snapshots still need.
#[derive(Debug, Default)]
pub(super) struct Replaced {
    /// By topic and the offset of the update that replaced them.
    entries: BTreeMap<(Box<str>, i64), Entry>,
    bytes: usize,
    /// Each snapshot holds a reference.
    readers: Arc<()>,
    newest_end: i64,
    /// Snapshots with a lower end have lost entries to the memory limit.
    complete_from: i64,
}

impl Replaced {
    pub(super) fn snapshot(&mut self, end: i64) -> Snapshot {
        self.newest_end = end;
        Snapshot {
            end,
            _reader: Arc::clone(&self.readers),
        }
    }

    /// The update at `offset` has replaced an entry. Returns it if no snapshot needs it.
    pub(super) fn keep(&mut self, entry: Entry, offset: i64) -> Option<Entry> {
        if Arc::strong_count(&self.readers) == 1 {
            self.entries.clear();
            self.bytes = 0;
            return Some(entry);
        }
        if entry.offset() >= self.newest_end {
            return Some(entry);
        }
        self.bytes += 2 * entry_bytes(entry.topic()) + entry.cache_bytes();
        if self.bytes > RETAINED_REPLACED_BYTES_MAX {
            *self = Self {
                complete_from: offset + 1,
                ..Self::default()
            };
            return Some(entry);
        }
        self.entries.insert((entry.topic().into(), offset), entry)
    }

    /// The value that the topic of `current` had in the snapshot with this end, if it had one.
    /// Where that is no longer known, the current value stands in.
    pub(super) fn value_at<'a>(&'a self, current: &'a Entry, end: i64) -> Option<&'a Entry> {
        if current.offset() < end || end < self.complete_from {
            return Some(current);
        }
        let first_key = (Box::from(current.topic()), end);
        let (_, earlier) = self.entries.range(first_key..).next()?;
        (earlier.topic() == current.topic() && earlier.offset() < end).then_some(earlier)
    }
}
