//! The records of the state topic: the modules, in chunks, and the checkpoints.
//!
//! Layout            `docs/formats/transforms.md`.

use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::Record;

use crate::limits::{CHUNK_BYTES, TARGETS_MAX};
use crate::module::ModuleHash;

const VERSION: u8 = 1;
const CHUNK: u8 = 0;
const CHECKPOINT: u8 = 1;

/// The first byte of a checkpoint with a [`State`] in a call. It is never stored.
const CALL_WITH_STATE: u8 = 2;

/// The header of a checkpoint's record that has its [`State`]. Release 0.8.0 ignores headers, but
/// would stop all transforms at a value of another version, even at an outdated one.
pub const STATE_HEADER: &[u8] = b"state";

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

/// What `summary` or `alarm` needs to resume at a checkpoint's offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// It is one more than that of the state which it replaces.
    pub number: u64,
    /// See [`crate::stateful`].
    pub bytes: Vec<u8>,
}

impl State {
    /// The value of [`STATE_HEADER`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], &self.bytes].concat()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let number = u64::from_be_bytes(take(&mut bytes)?);
        let bytes = bytes.to_vec();
        Some(Self { number, bytes })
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
    /// The state as of that offset.
    pub state: Option<State>,
}

impl Checkpoint {
    /// A checkpoint with only an offset.
    #[must_use]
    pub fn at(next_offset: i64) -> Self {
        Self {
            next_offset,
            ..Self::default()
        }
    }

    /// The partition of an output topic, if one was chosen.
    #[must_use]
    pub fn target(&self, topic_id: Uuid) -> Option<i32> {
        let found = self.targets.iter().find(|(known, _)| *known == topic_id);
        found.map(|(_, partition)| *partition)
    }

    /// Takes in a checkpoint that is being written. A deposed leader may write an older one, so the
    /// offset never falls and a chosen partition stays. A state is taken only if it continues the
    /// stored one. Another kind of transform, which goes on without a state, ends it.
    pub fn merge(&mut self, other: &Self) {
        let number = self.state.as_ref().map_or(0, |state| state.number);
        let is_newer = match &other.state {
            Some(state) => {
                state.number == number.wrapping_add(1) && other.next_offset >= self.next_offset
            }
            None => other.next_offset > self.next_offset,
        };
        if is_newer {
            self.next_offset = other.next_offset;
            self.state.clone_from(&other.state);
        }
        for &(topic_id, partition) in &other.targets {
            if self.target(topic_id).is_none() {
                self.targets.push((topic_id, partition));
            }
        }
        let excess = self.targets.len().saturating_sub(TARGETS_MAX);
        self.targets.drain(..excess);
    }

    /// The value of its record, which leaves out the state.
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
            state: None,
        })
    }

    /// Reads the value and the header of a record; `None` as for [`Self::decode`].
    #[must_use]
    pub fn of_record(record: &Record<'_>) -> Option<Self> {
        let mut checkpoint = Self::decode(record.value?)?;
        if let Some(header) = { record.headers }.find(|header| header.key == STATE_HEADER) {
            checkpoint.state = Some(State::decode(header.value?)?);
        }
        Some(checkpoint)
    }

    /// Its form in a call between shards or nodes. Without a state, that is its record's value.
    #[must_use]
    pub fn encode_for_call(&self) -> Vec<u8> {
        let value = self.encode();
        let Some(state) = &self.state else {
            return value;
        };
        let length = u32::try_from(value.len()).unwrap_or(u32::MAX).to_be_bytes();
        [&[CALL_WITH_STATE][..], &length, &value, &state.encode()].concat()
    }

    /// Reads that form; `None` as for [`Self::decode`].
    #[must_use]
    pub fn decode_from_call(bytes: &[u8]) -> Option<Self> {
        let Some(mut rest) = bytes.strip_prefix(&[CALL_WITH_STATE]) else {
            return Self::decode(bytes);
        };
        let length = usize::try_from(u32::from_be_bytes(take(&mut rest)?)).ok()?;
        let (value, state) = rest.split_at_checked(length)?;
        Some(Self {
            state: Some(State::decode(state)?),
            ..Self::decode(value)?
        })
    }
}

/// Splits off the next bytes.
pub(crate) fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*first)
}
