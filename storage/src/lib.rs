//! The log engine: journal, partition logs, segments, indexes, retention, compaction.
//!
//! What it is        one flush for everything on a shard; Kafka's record batches kept verbatim.
//! What it is not    knows neither sockets nor monoio nor Raft's rules.
//! Layers            re-exports `storage-segments`, `storage-journal` and `storage-policy`.
//! Reading order     [`disk`], then the journal, then the partition log.
#![forbid(unsafe_code)]

#[macro_use(planted)]
extern crate storage_segments;

pub mod engine;
mod errors;
mod events;
mod loss_list;
pub mod partition;
mod read_points;

pub use storage_journal::journal;
use storage_journal::{checkpoint, options, second_copy, side_table};
pub use storage_policy::{age, log_cursor, losses, packing, readers, room, scrub_order};
pub use storage_segments::{
    aligned_buffer, block, buffer_pool, cache, compaction, disk, disk_budget, error, limits, lost,
    notify, retention, scrub, segment,
};
use storage_segments::{disk_pacer, log_key, lru, permits, shared_disk, transfer_buffers};
#[cfg(test)]
use storage_segments::{planted, testing};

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
    ManifestError, PackOutcome, PartitionLog, Patch, SegmentFacts, for_each_batch, join_parts,
};
pub use segment::Holding;
pub use shared_disk::SharedDisk;
pub use side_table::{SideEntry, SideKind, SideTable};
pub use storage_journal::flush::{self, Urgency};
pub use transfer_buffers::{free_kept_buffers, limit_kept_buffers};
