//! What can go wrong at each boundary of the engine.

use storage_segments::disk::{DiskError, Operation, Shortage};
use storage_segments::error::Corrupt;
use thiserror::Error;

/// Why an engine does not open.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The journal or the checkpoint does not hold what was acknowledged. Nothing was changed.
    #[error("{0}; the shard failed to start, nothing was changed")]
    Damaged(Corrupt),
    /// The ring goes on from a checkpoint that is missing.
    #[error("{file} is missing although the journal begins at commit {first_commit}")]
    CheckpointMissing {
        /// The file that should be there.
        file: String,
        /// First commit in the ring.
        first_commit: u64,
    },
    /// Records are there, and the journal that knows which were acknowledged is not. Nothing
    /// was changed.
    #[error(
        "{directory} is missing or empty although {found} holds records: without the journal it \
         is unknown which of them were acknowledged; restore {directory}, restore the whole data \
         directory from a backup, or start with an empty one; nothing was changed"
    )]
    JournalMissing {
        /// The directory that should hold a journal.
        directory: String,
        /// A segment that is there.
        found: String,
    },
    /// The number of shards has changed, but a log cannot be written back now (a full disk,
    /// damage).
    #[error("failed to move {log} from shard {shard}; start with the previous number of shards")]
    Unmovable {
        /// Shard that has the log.
        shard: u32,
        /// Topic and partition.
        log: String,
    },
    /// A damaged journal cannot be replaced now. The next start tries again.
    #[error("{directory} is damaged, and its records of {log} cannot be written back: {cause}")]
    Salvage {
        /// The journal.
        directory: String,
        /// Topic and partition.
        log: String,
        /// Why not.
        cause: Box<AppendError>,
    },
    /// A file is intact, but a later release has written it.
    #[error(
        "{file} has {found}, which this release cannot read; install the release that wrote it; \
         nothing was changed"
    )]
    NewerFormat {
        /// The file.
        file: String,
        /// What is unknown in it.
        found: String,
    },
    /// The checkpoint belongs to another shard.
    #[error("{file} belongs to shard {got}, not {expected}")]
    ForeignShard {
        /// The checkpoint.
        file: String,
        /// The shard that opens.
        expected: u32,
        /// The shard that wrote it.
        got: u32,
    },
}

impl OpenError {
    /// Whether the journal or the checkpoint has lost what it held, terms and votes included, or
    /// the device cannot read it.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Damaged(_) | Self::CheckpointMissing { .. } | Self::JournalMissing { .. } => true,
            Self::Disk(DiskError::Io {
                operation: Operation::Read,
                path,
                ..
            }) => path.starts_with("journal/"),
            Self::Disk(_)
            | Self::Unmovable { .. }
            | Self::Salvage { .. }
            | Self::NewerFormat { .. }
            | Self::ForeignShard { .. } => false,
        }
    }

    /// Whether another start fails as well until somebody brings files back or raises a limit: the
    /// disk is not at fault.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Disk(DiskError::Full { shortage, .. }) => {
                matches!(shortage, Shortage::FileSize | Shortage::OpenFiles)
            }
            Self::CheckpointMissing { .. }
            | Self::JournalMissing { .. }
            | Self::NewerFormat { .. }
            | Self::ForeignShard { .. } => true,
            Self::Disk(_) | Self::Damaged(_) | Self::Unmovable { .. } | Self::Salvage { .. } => {
                false
            }
        }
    }
}

/// Why an entry was not appended. Nothing of it was kept.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AppendError {
    /// Buffers or the journal are full: wait with `PartitionLog::wait_room` and try again.
    #[error("the append buffers are full (backpressure)")]
    NoRoom,
    /// The device or its budget is full; acknowledged records are safe.
    #[error("the disk is full")]
    DiskFull,
    /// The journal or this log stopped after a failure of the disk.
    #[error("the log has failed: {0}")]
    Poisoned(DiskError),
    /// The log halted on damage.
    #[error("the log is halted: {0}")]
    Halted(Corrupt),
    /// The log was deleted, or the engine stops.
    #[error("the log is closed")]
    Closed,
    /// The entry is no whole record batch, or too long.
    #[error("the entry is malformed: {0}")]
    Malformed(&'static str),
}

/// Why a read gives nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// The offset is below the log's start or above its end.
    #[error("offset {offset} is out of range {start}..{end}")]
    OutOfRange {
        /// Offset asked for.
        offset: i64,
        /// Log start offset.
        start: i64,
        /// Log end offset (exclusive).
        end: i64,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Stored bytes are wrong.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
}

/// Why a change of a log (truncation, deletion) failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Stored bytes are wrong.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// The log was deleted.
    #[error("the log is closed")]
    Closed,
}

impl ReadError {
    pub(crate) fn damage(&self) -> Option<Corrupt> {
        match self {
            Self::Disk(error) => error.damage(),
            Self::Corrupt(damage) => Some(damage.clone()),
            Self::OutOfRange { .. } => None,
        }
    }
}

impl ChangeError {
    pub(crate) fn damage(&self) -> Option<Corrupt> {
        match self {
            Self::Disk(error) => error.damage(),
            Self::Corrupt(damage) => Some(damage.clone()),
            Self::Closed => None,
        }
    }
}
