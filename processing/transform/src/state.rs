//! The records of the state topic: the modules, in chunks, and the checkpoints.
//!
//! Layout            `docs/formats/transforms.md`.

use kafka_lite::primitive::Uuid;

use crate::limits::{CHUNK_BYTES, TARGETS_MAX};
use crate::module::ModuleHash;

const VERSION: u8 = 1;
const CHUNK: u8 = 0;
const CHECKPOINT: u8 = 1;

/// The key of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateKey {
    /// A part of a module.
    Chunk {
        /// The module.
        module: ModuleHash,
        /// Its position, in units of [`CHUNK_BYTES`].
        index: u16,
    },
    /// How far a transform is in an input partition.
    Checkpoint {
        /// [`crate::Deployment::id`].
        id: u64,
        /// Id of the input topic.
        topic_id: Uuid,
        /// The partition.
        partition: i32,
    },
}

impl StateKey {
    /// The keys of the chunks of a module, in order.
    pub fn chunks(module: ModuleHash, module_bytes: usize) -> impl Iterator<Item = Self> {
        let indexes = (0..=u16::MAX).take(module_bytes.div_ceil(CHUNK_BYTES));
        indexes.map(move |index| Self::Chunk { module, index })
    }

    /// The bytes of the key.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Chunk { module, index } => {
                [&[VERSION, CHUNK][..], &module.0, &index.to_be_bytes()].concat()
            }
            Self::Checkpoint {
                id,
                topic_id,
                partition,
            } => {
                let (id, partition) = (id.to_be_bytes(), partition.to_be_bytes());
                [&[VERSION, CHECKPOINT][..], &id, &topic_id.0, &partition].concat()
            }
        }
    }

    /// `None` for a key that is corrupt or from a later release.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let key = match take(rest)? {
            [VERSION, CHUNK] => Self::Chunk {
                module: ModuleHash(take(rest)?),
                index: u16::from_be_bytes(take(rest)?),
            },
            [VERSION, CHECKPOINT] => Self::Checkpoint {
                id: u64::from_be_bytes(take(rest)?),
                topic_id: Uuid(take(rest)?),
                partition: i32::from_be_bytes(take(rest)?),
            },
            _ => return None,
        };
        rest.is_empty().then_some(key)
    }
}

/// Where a transform resumes in an input partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The outputs of all inputs below this offset are committed.
    pub next_offset: i64,
    /// The partition that it writes to, by topic id. It is stored before the first write there and
    /// does not change when the topic grows, because that partition holds the watermark.
    pub targets: Vec<(Uuid, i32)>,
}

impl Checkpoint {
    /// The partition of an output topic, if one was chosen.
    #[must_use]
    pub fn target(&self, topic_id: Uuid) -> Option<i32> {
        let found = self.targets.iter().find(|(known, _)| *known == topic_id);
        found.map(|(_, partition)| *partition)
    }

    /// Takes in a checkpoint that is being written. A deposed leader may write an older one, so the
    /// offset never falls and a chosen partition stays.
    pub fn merge(&mut self, other: &Self) {
        self.next_offset = self.next_offset.max(other.next_offset);
        for &(topic_id, partition) in &other.targets {
            if self.target(topic_id).is_none() {
                self.targets.push((topic_id, partition));
            }
        }
        let excess = self.targets.len().saturating_sub(TARGETS_MAX);
        self.targets.drain(..excess);
    }

    /// The value of its record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&[VERSION][..], &self.next_offset.to_be_bytes()].concat();
        for (topic_id, partition) in &self.targets {
            bytes.extend_from_slice(&topic_id.0);
            bytes.extend_from_slice(&partition.to_be_bytes());
        }
        bytes
    }

    /// `None` for a value that is corrupt or from a later release.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let [VERSION] = take(rest)? else {
            return None;
        };
        let (next_offset, mut targets) = (i64::from_be_bytes(take(rest)?), Vec::new());
        while !rest.is_empty() {
            targets.push((Uuid(take(rest)?), i32::from_be_bytes(take(rest)?)));
        }
        Some(Self {
            next_offset,
            targets,
        })
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*first)
}
