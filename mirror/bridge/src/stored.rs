//! A cursor as it is stored, and the changes that commands make to it while the bridge is stopped.
//!
//! Layout            key `F` of `docs/formats/mqtt-sessions.md`.

use std::collections::BTreeMap;

use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::{Marks, ProgressError};

use super::LogBounds;
use super::deferred::Deferred;

const VERSION: u8 = 1;

/// The partition number under which a dead-letter topic is read for a retry.
pub const RETRY_PARTITION: i32 = -1;

/// A key of a bridge's state with its value; `None` deletes it.
pub type StateRecord = (SourceKey, Option<Vec<u8>>);

/// A cursor as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCursor {
    pub(super) offset: i64,
    pub(super) marks: Marks,
    pub(super) deferred: Deferred,
}

/// The key of a partition's deferred topics. Older releases know no such partition, and ignore it.
pub(super) fn deferred_key(key: SourceKey) -> SourceKey {
    let partition = (-3_i32).wrapping_sub(key.partition);
    SourceKey { partition, ..key }
}

impl StoredCursor {
    /// Reads a value, without the deferred topics.
    ///
    /// # Errors
    /// [`ProgressError`].
    pub fn decode(value: &[u8]) -> Result<Self, ProgressError> {
        let short = ProgressError::Damaged { field: "cursor" };
        let (version, rest) = value.split_first().ok_or(short)?;
        if *version != VERSION {
            return Err(ProgressError::Version { got: *version });
        }
        let (offset, marks) = rest.split_first_chunk().ok_or(short)?;
        Ok(Self {
            offset: i64::from_be_bytes(*offset),
            marks: Marks::decode(marks)?,
            deferred: Deferred::default(),
        })
    }

    /// The cursor of a partition among the records of a bridge.
    #[must_use]
    pub fn find(
        records: &BTreeMap<SourceKey, Vec<u8>>,
        key: SourceKey,
    ) -> Option<Result<Self, ProgressError>> {
        let deferred = records.get(&deferred_key(key));
        let deferred = deferred
            .and_then(|value| Deferred::decode(value))
            .unwrap_or_default();
        Some(Self::decode(records.get(&key)?).map(|cursor| Self { deferred, ..cursor }))
    }

    /// As [`StoredCursor::find`], and removes its records.
    pub fn take(
        records: &mut BTreeMap<SourceKey, Vec<u8>>,
        key: SourceKey,
    ) -> Option<Result<Self, ProgressError>> {
        let found = Self::find(records, key);
        records.remove(&deferred_key(key));
        records.remove(&key);
        found
    }

    /// Its two records, to be written in this order.
    #[must_use]
    pub fn records(&self, now: &Now, key: SourceKey) -> [StateRecord; 2] {
        let value = [
            &[VERSION][..],
            &self.offset.to_be_bytes(),
            &self.marks.encode(now),
        ]
        .concat();
        [
            (deferred_key(key), self.deferred.encode(self.offset)),
            (key, Some(value)),
        ]
    }

    /// First offset that a restart would send.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// The end of the offsets that were sent, apart from denied topics.
    #[must_use]
    pub fn sent_end(&self) -> i64 {
        self.offset.max(self.deferred.front)
    }

    /// The leader epoch in which the records below it were read, or a later one.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        self.marks.leader_epoch
    }

    /// Has every message from `offset` on sent again.
    pub fn rewind(&mut self, offset: i64) {
        self.offset = self.offset.min(offset);
        self.deferred.restrict(0, offset);
    }

    /// Asks for the dead letters since the last request; returns their number.
    pub fn extend_retry(&mut self, bounds: LogBounds) -> i64 {
        let (start, end) = (bounds.log_start_offset, bounds.stable_offset);
        let previous = self.deferred.retry_end.replace(end).unwrap_or(0);
        self.offset = self.offset.max(start);
        self.marks.leader_epoch = bounds.leader_epoch;
        (end - previous.max(start)).max(0)
    }
}
