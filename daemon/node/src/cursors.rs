//! Offsets that housekeeping keeps of logs over restarts.
//!
//! What it is        cursors of the shard's journal, named by their purpose and their log.
//! What it is not    a part of the log: one that moves to another shard leaves them behind.
//! Layout            docs/formats/checkpoint.md.

use std::collections::BTreeMap;

use daemon_runtime::task;
use kafka_lite::order::CollectByInsert;
use storage_policy::log_cursor;
use storage_policy::log_cursor::LogCursor;
use storage_segments::disk::DiskError;
use storage_segments::log_key::LogKey;

use crate::partition::Partition;
use crate::shard::Shard;

/// How far a log is compacted, exclusive.
pub const COMPACTED: LogCursors = LogCursors(b"compacted/");

/// When the tombstones and markers of a log need a round: ms since 1970 in place of an offset.
pub const EXPIRY: LogCursors = LogCursors(b"expiry/");

/// Where the step of the scrub began that found damage.
pub(crate) const DAMAGED: LogCursors = LogCursors(b"damaged/");

/// An offset in one generation of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor(LogCursor);

impl Cursor {
    /// An offset in the log as it is now.
    pub fn new(partition: &Partition, offset: i64) -> Self {
        let generation = partition.log().generation();
        Self(LogCursor { offset, generation })
    }

    /// The offset, unless a copy from another node has replaced the log since.
    pub fn offset_in(self, partition: &Partition) -> Option<i64> {
        (self.0.generation == partition.log().generation()).then_some(self.0.offset)
    }

    /// The same generation at another offset.
    #[must_use]
    pub fn moved_to(self, offset: i64) -> Self {
        Self(LogCursor { offset, ..self.0 })
    }
}

/// The cursors of one purpose, by the first bytes of their names.
#[derive(Clone, Copy)]
pub struct LogCursors(&'static [u8]);

impl LogCursors {
    /// The offsets of all logs that have one.
    pub fn all(self, shard: &Shard) -> BTreeMap<LogKey, Cursor> {
        let cursors = shard.state().engine().cursors();
        let ours = cursors.iter().filter_map(|(name, value)| {
            let key = log_cursor::key_of(self.0, name)?;
            Some((key, Cursor(LogCursor::decode(value)?)))
        });
        ours.collect_by_insert()
    }

    /// Keeps the offset of a log, or none; durable when it returns without an error.
    ///
    /// # Errors
    /// The journal cannot store it.
    #[inline(never)]
    pub fn set(
        self,
        shard: &Shard,
        key: LogKey,
        cursor: Option<Cursor>,
    ) -> impl Future<Output = Result<(), DiskError>> {
        task::boxed(async move {
            let name = log_cursor::name(self.0, key);
            let value = cursor.map(|cursor| cursor.0.encode()).unwrap_or_default();
            shard.state().engine().journal_cursor(&name, &value).await
        })
    }
}
