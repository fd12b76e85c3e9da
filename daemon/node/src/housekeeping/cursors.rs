//! Offsets that housekeeping keeps of logs over restarts.
//!
//! What it is        cursors of the shard's journal, named by their purpose and their log.
//! What it is not    a part of the log: one that moves to another shard leaves them behind.
//! Layout            docs/formats/checkpoint.md.

use std::collections::BTreeMap;

use storage::{DiskError, LogKey};

use crate::shard::Shard;

/// How far a log is compacted, exclusive.
pub(super) const COMPACTED: LogCursors = LogCursors(b"compacted/");

/// Where the step of the scrub began that found damage.
pub(super) const DAMAGED: LogCursors = LogCursors(b"damaged/");

/// The cursors of one purpose, by the first bytes of their names.
#[derive(Clone, Copy)]
pub(super) struct LogCursors(&'static [u8]);

impl LogCursors {
    /// The offsets of all logs that have one.
    pub(super) fn all(self, shard: &Shard) -> BTreeMap<LogKey, i64> {
        let cursors = shard.state().engine().cursors();
        let ours = cursors.iter().filter_map(|(name, value)| {
            let offset = i64::from_be_bytes(value.as_slice().try_into().ok()?);
            Some((self.key_of(name)?, offset))
        });
        ours.collect()
    }

    /// Keeps the offset of a log, or none; durable when it returns without an error.
    pub(super) async fn set(
        self,
        shard: &Shard,
        key: LogKey,
        offset: Option<i64>,
    ) -> Result<(), DiskError> {
        let (name, value) = (self.name(key), offset.map(i64::to_be_bytes));
        let value = value.as_ref().map_or(&[][..], |bytes| bytes);
        shard.state().engine().journal_cursor(&name, value).await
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

    use super::{COMPACTED, DAMAGED};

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
