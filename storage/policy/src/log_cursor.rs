//! The stored form of the offsets that compaction and the scrub keep for each log.
//!
//! Layout            docs/formats/checkpoint.md.

use crate::LogKey;

/// An offset in one generation of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogCursor {
    /// Its meaning depends on the prefix of the cursor's name.
    pub offset: i64,
    /// How often a copy from another node had replaced the log.
    pub generation: u32,
}

impl LogCursor {
    /// The value in the journal.
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = self.offset.to_be_bytes().to_vec();
        if self.generation > 0 {
            bytes.extend_from_slice(&self.generation.to_be_bytes());
        }
        bytes
    }

    /// The reverse of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (offset, rest) = bytes.split_first_chunk()?;
        let generation = match rest {
            [] => 0,
            _ => u32::from_be_bytes(rest.try_into().ok()?),
        };
        let offset = i64::from_be_bytes(*offset);
        Some(Self { offset, generation })
    }
}

/// The name of a log's cursor in the journal. The prefix stands for its purpose.
pub fn name(prefix: &[u8], key: LogKey) -> Vec<u8> {
    [prefix, &key.topic_id, &key.partition.to_be_bytes()].concat()
}

/// The log of a name; `None` for a cursor with another prefix.
pub fn key_of(prefix: &[u8], name: &[u8]) -> Option<LogKey> {
    let (topic_id, partition) = name.strip_prefix(prefix)?.split_first_chunk::<16>()?;
    Some(LogKey {
        topic_id: *topic_id,
        partition: i32::from_be_bytes(partition.try_into().ok()?),
    })
}

#[cfg(test)]
mod tests {
    use super::{LogCursor, LogKey, key_of, name};

    #[test]
    fn only_a_replaced_log_adds_its_generation_to_the_offset() {
        let offset = [0, 0, 0, 0, 0, 0, 1, 2];
        for (generation, suffix) in [(0, &[][..]), (3, &[0, 0, 0, 3])] {
            let cursor = LogCursor {
                offset: 258,
                generation,
            };
            assert_eq!(cursor.encode(), [&offset, suffix].concat());
            assert_eq!(LogCursor::decode(&cursor.encode()), Some(cursor));
        }
    }

    #[test]
    fn a_cursor_names_its_log_and_no_other_cursor_does() {
        let key = LogKey {
            topic_id: [9; 16],
            partition: 70_000,
        };
        assert_eq!(key_of(b"compacted/", &name(b"compacted/", key)), Some(key));
        assert_eq!(key_of(b"compacted/", &name(b"damaged/", key)), None);
        assert_eq!(key_of(b"compacted/", b"compacted/short"), None);
    }
}
