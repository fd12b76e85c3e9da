//! The journal head: a small file outside the journal that says how far the shard had come.
//!
//! A journal that was cut short, zeroed or replaced by an older version is a valid shorter one.
//! Only another file can show that there was more.
//!
//! Invariant         the head lags, and never claims anything that was not durable when it was
//!                   written. An old head therefore proves less, but nothing wrong.
//! Layout            docs/formats/journal-head.md

use serde::{Deserialize, Serialize};

use crate::aligned_buffer::AlignedBuffer;
use crate::checkpoint::{Checkpoint, Framed, decode_padded, encode, read_whole};
use crate::disk::{Disk, DiskError};

const MAGIC: [u8; 8] = *b"SLJHEAD1";

/// What a shard had made durable at some moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The run of the engine that wrote it.
    pub(crate) incarnation: u64,
    /// The last acknowledged commit.
    pub(crate) acknowledged: u64,
    /// The newest checkpoint.
    pub(crate) checkpoint: CheckpointId,
    /// Number and length of each file of the ring.
    pub(crate) ring: Vec<(u32, u64)>,
    /// The logs with large batches that neither the journal nor the checkpoint has.
    pub(crate) logs: Vec<LogEnd>,
}

/// Orders the checkpoints of a shard; the default is below all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CheckpointId {
    acknowledged: u64,
    producer_time_ms: i64,
}

impl CheckpointId {
    pub(crate) fn of(checkpoint: &Checkpoint) -> Self {
        Self {
            acknowledged: checkpoint.acknowledged,
            producer_time_ms: checkpoint.producer_time_ms,
        }
    }
}

/// A log was acknowledged up to `end_offset`, exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
    pub(crate) end_offset: i64,
}

/// What a start finds at the head's path.
#[derive(Debug)]
pub(crate) enum FoundHead {
    /// A new directory, or one of a release that wrote no head.
    Missing,
    /// Corrupt or unreadable.
    Corrupt,
    Valid(Head),
}

impl Framed for Head {
    fn checkpoints(&self) -> &[Checkpoint] {
        &[]
    }

    fn checkpoints_mut(&mut self) -> &mut [Checkpoint] {
        &mut []
    }
}

/// Path of a shard's head, relative to the data directory.
pub(crate) fn head_path(shard: u32) -> String {
    format!("heads/shard-{shard:03}")
}

impl Head {
    /// The bytes that overwrite the start of the file.
    pub(crate) fn encode(&self) -> postcard::Result<AlignedBuffer> {
        encode(MAGIC, 1, self)
    }

    pub(crate) async fn read<D: Disk>(disk: &D, shard: u32) -> Result<FoundHead, DiskError> {
        match read_whole(disk, &head_path(shard)).await {
            Ok(None) => Ok(FoundHead::Missing),
            Ok(Some(bytes)) => {
                Ok(decode_padded(&bytes, MAGIC).map_or(FoundHead::Corrupt, FoundHead::Valid))
            }
            Err(DiskError::Io { .. }) => Ok(FoundHead::Corrupt),
            Err(error) => Err(error),
        }
    }
}
