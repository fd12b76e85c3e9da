//! The log engine: journal, partition logs, segments, indexes, retention, compaction.
//!
//! What it is        one flush for everything on a shard; Kafka's record batches kept verbatim.
//! What it is not    knows neither sockets nor monoio nor Raft's rules.
//! Reading order     [`disk`], then the journal, then the partition log.
#![forbid(unsafe_code)]

/// Whether a test has planted the named bug.
#[cfg(test)]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is_planted($crate::planted::Bug::$bug)
    };
}

/// Whether a test has planted the named bug: never, outside this crate's tests.
#[cfg(not(test))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

pub mod age;
pub mod aligned_buffer;
pub mod block;
pub mod buffer_pool;
pub mod cache;
mod checkpoint;
pub mod compaction;
pub mod disk;
pub mod disk_budget;
mod disk_pacer;
pub mod engine;
pub mod error;
mod errors;
mod events;
mod flipped_bit;
mod index;
pub mod journal;
pub mod limits;
mod log_key;
mod loss_list;
pub mod losses;
pub mod lost;
mod lru;
pub mod notify;
mod options;
pub mod partition;
mod permits;
#[cfg(test)]
mod planted;
mod read_points;
pub mod readers;
pub mod retention;
pub mod room;
pub mod scrub;
mod second_copy;
pub mod segment;
mod shared_disk;
mod side_table;
#[cfg(test)]
mod testing;
mod transfer_buffers;
mod unfinished;

pub use disk::DiskError;
pub use engine::{
    Engine, EngineStats, Exposure, LogLosses, NodeSet, Opened, RecoveredLog, Suspicion, Worker,
    extract_journals, prepare_shards,
};
pub use errors::{AppendError, ChangeError, OpenError, ReadError};
pub use events::LogEvents;
pub use journal::JournalStats;
pub use log_key::LogKey;
pub use options::{CommitInterval, LogConfig, OnCorruption, Options};
pub use partition::{
    AppendedEntry, CompactionRequest, Entry, Gap, Install, IntactCache, LogRead, Manifest,
    ManifestError, PackOutcome, PartitionLog, Patch, SegmentFacts, join_parts,
};
pub use segment::Holding;
pub use shared_disk::SharedDisk;
pub use side_table::{SideEntry, SideKind, SideTable};
pub use transfer_buffers::{free_kept_buffers, limit_kept_buffers};
