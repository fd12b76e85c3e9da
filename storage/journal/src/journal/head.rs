//! The journal head: a small file outside the journal that says how far the shard had come.
//!
//! A journal that was cut short, zeroed or replaced by an older version is a valid shorter one.
//! Only another file can show that there was more.
//!
//! Invariant         the head lags, and never claims anything that was not durable when it was
//!                   written. An old head therefore proves less, but nothing wrong.
//! Layout            docs/formats/journal-head.md

use serde::{Deserialize, Serialize};
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError};
use storage_segments::log_key::LogKey;

use crate::checkpoint::{Checkpoint, Framed, decode_padded, encode_into, read_whole, write_framed};

const MAGIC: [u8; 8] = *b"SLJHEAD1";

/// What a shard had made durable at some moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The run of the engine that wrote it.
    pub incarnation: u64,
    /// The last acknowledged commit.
    pub acknowledged: u64,
    /// The newest checkpoint.
    pub checkpoint: CheckpointId,
    /// Number and length of each file of the ring.
    pub ring: Vec<(u32, u64)>,
    /// The logs with large batches that neither the journal nor the checkpoint has.
    pub logs: Vec<LogEnd>,
    /// Stored after the other fields, and only by a single node that continues after damage.
    #[serde(skip)]
    pub summary: Option<Summary>,
}

/// What a salvage must know of the commits up to the head's, should one of them be lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub next_slot: u32,
    /// A [`LogSummary`] of each log, encoded because there may be tens of thousands.
    pub encoded: Vec<u8>,
}

/// One log in a [`Summary`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogSummary<'a> {
    pub slot: u32,
    pub start_offset: i64,
    /// No offset from here on had been assigned. Those below need not have been durable.
    pub end_offset: i64,
    /// Key, home and topic name, if the checkpoint lacks the log.
    #[serde(borrow)]
    pub created: Option<(LogKey, u32, &'a str)>,
}

impl Summary {
    pub fn logs(&self) -> impl Iterator<Item = LogSummary<'_>> {
        let mut rest = self.encoded.as_slice();
        std::iter::from_fn(move || {
            let (log, later) = postcard::take_from_bytes(rest).ok()?;
            rest = later;
            Some(log)
        })
    }
}

/// Orders the checkpoints of a shard; the default is below all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckpointId {
    acknowledged: u64,
    producer_time_ms: i64,
}

impl CheckpointId {
    pub fn of(checkpoint: &Checkpoint) -> Self {
        Self {
            acknowledged: checkpoint.acknowledged,
            producer_time_ms: checkpoint.producer_time_ms,
        }
    }
}

/// A log was acknowledged up to `end_offset`, exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub slot: u32,
    pub generation: u32,
    pub end_offset: i64,
}

/// What a start finds at the head's path.
#[derive(Debug)]
pub enum FoundHead {
    /// A new directory, or one of a release that wrote no head.
    Missing,
    /// Missing, but its copy shows that only writes since the last change of the contacts can be
    /// lost.
    MissingWithCopy,
    /// Corrupt or unreadable.
    Corrupt,
    Valid(Head),
}

impl FoundHead {
    pub fn valid(&self) -> Option<&Head> {
        match self {
            Self::Valid(head) => Some(head),
            Self::Missing | Self::MissingWithCopy | Self::Corrupt => None,
        }
    }
}

impl Framed for Head {}

impl Framed for (Head, Summary) {}

/// Path of a shard's head, relative to the data directory.
pub fn head_path(shard: u32) -> String {
    format!("heads/shard-{shard:03}")
}

/// Path of a cluster member's copy of that head. It shares no directory with the head or the
/// journal.
pub fn head_copy_path(shard: u32) -> String {
    format!("head-copies/shard-{shard:03}")
}

impl Head {
    /// The bytes that overwrite the start of the file, in `spare` if they fit.
    pub fn encode(&self, spare: Option<AlignedBuffer>) -> std::io::Result<AlignedBuffer> {
        match &self.summary {
            Some(summary) => encode_into(spare, MAGIC, 1, &(self, summary)),
            None => encode_into(spare, MAGIC, 1, self),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        match decode_padded::<(Self, Summary)>(bytes, MAGIC) {
            Some((head, summary)) => Some(Self {
                summary: Some(summary),
                ..head
            }),
            None => decode_padded(bytes, MAGIC),
        }
    }

    pub async fn read<D: Disk>(disk: &D, shard: u32) -> Result<FoundHead, DiskError> {
        Self::read_at(disk, &head_path(shard)).await
    }

    /// Reads the copy; `None` if it is missing, corrupt or unreadable.
    pub async fn read_copy<D: Disk>(disk: &D, shard: u32) -> Option<Self> {
        let found = Self::read_at(disk, &head_copy_path(shard)).await;
        found.ok()?.valid().cloned()
    }

    /// Durably replaces the copy.
    pub async fn write_copy<D: Disk>(&self, disk: &D, shard: u32) -> Result<(), DiskError> {
        let written = write_framed(disk, &head_copy_path(shard), MAGIC, self).await;
        written.map(drop)
    }

    async fn read_at<D: Disk>(disk: &D, path: &str) -> Result<FoundHead, DiskError> {
        match read_whole(disk, path).await {
            Ok(None) => Ok(FoundHead::Missing),
            Ok(Some(bytes)) => {
                Ok(Self::decode(&bytes).map_or(FoundHead::Corrupt, FoundHead::Valid))
            }
            Err(DiskError::Io { .. }) => Ok(FoundHead::Corrupt),
            Err(error) => Err(error),
        }
    }
}
