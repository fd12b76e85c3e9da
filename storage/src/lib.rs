//! The log engine: journal, partition logs, segments, indexes, retention, compaction.
//!
//! What it is        one flush for everything on a shard; Kafka's record batches kept verbatim.
//! What it is not    knows neither sockets nor monoio nor Raft's rules.
//! Layers            builds on `storage-segments`, `storage-journal` and `storage-policy`.
//! Reading order     [`storage_segments::disk`], then the journal, then the partition log.
#![forbid(unsafe_code)]

#[macro_use(planted)]
extern crate storage_segments;

pub mod engine;
mod errors;
mod events;
mod loss_list;
pub mod partition;
mod read_points;

pub use engine::{
    Engine, EngineStats, Exposure, LogLosses, NodeSet, Opened, RecoveredLog, Suspicion, Worker,
    extract_journals, prepare_shards,
};
pub use errors::{AppendError, ChangeError, OpenError, ReadError};
pub use events::LogEvents;
pub use partition::{
    AppendedEntry, CompactionRequest, Entry, Gap, Install, IntactCache, LogRead, Manifest,
    ManifestError, PackOutcome, PartitionLog, Patch, for_each_batch, join_parts,
};
