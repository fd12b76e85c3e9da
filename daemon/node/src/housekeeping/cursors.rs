//! Offsets that housekeeping keeps of logs over restarts.
//!
//! What it is        cursors of the shard's journal, named by their purpose and their log.
//! What it is not    a part of the log: one that moves to another shard leaves them behind.
//! Layout            docs/formats/checkpoint.md.

use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;
use storage::{DiskError, LogKey};

use crate::partition::Log;
use crate::shard::Shard;

/// How far a log is compacted, exclusive.
pub(super) const COMPACTED: LogCursors = LogCursors(b"compacted/");

/// When the tombstones and markers of a log need a round: ms since 1970 in place of an offset.
pub(super) const EXPIRY: LogCursors = LogCursors(b"expiry/");

/// Where the step of the scrub began that found damage.
pub(super) const DAMAGED: LogCursors = LogCursors(b"damaged/");

/// An offset in one generation of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    offset: i64,
    generation: u32,
}

impl Cursor {
    /// An offset in the log as it is now.
    pub(super) fn new(log: &Log, offset: i64) -> Self {
        let generation = log.generation();
        Self { offset, generation }
    }

    /// The offset, unless a copy from another node has replaced the log since.
    pub(super) fn offset_in(self, log: &Log) -> Option<i64> {
        (self.generation == log.generation()).then_some(self.offset)
    }

    /// The same generation at another offset.
    pub(super) fn moved_to(self, offset: i64) -> Self {
        Self { offset, ..self }
    }

    fn encode(self) -> Vec<u8> {
        let mut bytes = self.offset.to_be_bytes().to_vec();
        if self.generation > 0 {
            bytes.extend_from_slice(&self.generation.to_be_bytes());
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (offset, rest) = bytes.split_first_chunk()?;
        let generation = match rest {
            [] => 0,
            _ => u32::from_be_bytes(rest.try_into().ok()?),
        };
        let offset = i64::from_be_bytes(*offset);
        Some(Self { offset, generation })
    }
}

/// The cursors of one purpose, by the first bytes of their names.
#[derive(Clone, Copy)]
pub(super) struct LogCursors(&'static [u8]);

impl LogCursors {
    /// The offsets of all logs that have one.
    pub(super) fn all(self, shard: &Shard) -> BTreeMap<LogKey, Cursor> {
        let cursors = shard.state().engine().cursors();
        let ours = cursors
            .iter()
            .filter_map(|(name, value)| Some((self.key_of(name)?, Cursor::decode(value)?)));
        ours.collect_by_insert()
    }

    /// Keeps the offset of a log, or none; durable when it returns without an error.
    pub(super) async fn set(
        self,
        shard: &Shard,
        key: LogKey,
        cursor: Option<Cursor>,
    ) -> Result<(), DiskError> {
        let (name, value) = (
            self.name(key),
            cursor.map(Cursor::encode).unwrap_or_default(),
        );
        shard.state().engine().journal_cursor(&name, &value).await
    }

    fn name(self, key: LogKey) -> Vec<u8> {
        [self.0, &key.topic_id, &key.partition.to_be_bytes()].concat()
    }

    /// The log that a name speaks of; `None` for a cursor of another purpose.
    fn key_of(self, name: &[u8]) -> Option<LogKey> {
        let (topic_id, partition) = name.strip_prefix(self.0)?.split_first_chunk::<16>()?;
        Some(LogKey {
            topic_id: *topic_id,
            partition: i32::from_be_bytes(partition.try_into().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use storage::LogKey;

    use super::{COMPACTED, Cursor, DAMAGED};

    #[test]
    fn only_a_replaced_log_adds_its_generation_to_the_offset() {
        let offset = [0, 0, 0, 0, 0, 0, 1, 2];
        for (generation, suffix) in [(0, &[][..]), (3, &[0, 0, 0, 3])] {
            let cursor = Cursor {
                offset: 258,
                generation,
            };
            assert_eq!(cursor.encode(), [&offset, suffix].concat());
            assert_eq!(Cursor::decode(&cursor.encode()), Some(cursor));
        }
    }

    #[test]
    fn a_cursor_names_its_log_and_no_other_cursor_does() {
        let key = LogKey {
            topic_id: [9; 16],
            partition: 70_000,
        };
        assert_eq!(COMPACTED.key_of(&COMPACTED.name(key)), Some(key));
        assert_eq!(COMPACTED.key_of(&DAMAGED.name(key)), None);
        assert_eq!(COMPACTED.key_of(b"compacted/short"), None);
    }
}
