//! What other crates may ask of a shard's log engine.
//!
//! Each method calls its namesake in [`storage::Engine`]. That is generic, and only this crate may
//! compile it.

use std::time::Duration;

use storage::{EngineStats, LogLosses};
use storage_segments::disk_budget::DiskBudget;
use storage_segments::log_key::LogKey;
use storage_segments::segment::ClosedSegment;

use crate::partition::LogEngine;
use crate::shard::Shard;

/// The log engine of an open shard.
#[derive(Clone, Copy)]
pub struct StorageView<'a> {
    engine: &'a LogEngine,
}

impl Shard {
    /// Its log engine, once it is open.
    pub fn storage(&self) -> StorageView<'_> {
        let engine = self.state().engine();
        StorageView { engine }
    }
}

impl<'a> StorageView<'a> {
    /// The disk space of its logs.
    pub fn disk_budget(self) -> &'a DiskBudget {
        self.engine.disk_budget()
    }

    /// Its counters.
    pub fn stats(self) -> EngineStats {
        self.engine.stats()
    }

    /// Since when it lacks disk space, by the shard's clock.
    pub fn full_since(self) -> Option<Duration> {
        self.engine.full_since()
    }

    /// Lets it try a full disk again.
    pub fn handle_space_freed(self) {
        self.engine.handle_space_freed();
    }

    /// Forgets idle producers, and returns their number.
    pub fn expire_producers(self) -> usize {
        self.engine.expire_producers()
    }

    /// Whether it has this log.
    pub fn has_log(self, key: LogKey) -> bool {
        self.engine.log(key).is_some()
    }

    /// Visits each packed segment.
    pub fn visit_packed(self, visit: &mut dyn FnMut(&ClosedSegment)) {
        self.engine.visit_packed(visit);
    }

    /// The logs that have lost offsets to damage.
    pub fn losses(self) -> Vec<LogLosses> {
        self.engine.losses()
    }

    /// The damaged files that it has recovered without a loss.
    pub fn repair_count(self) -> u64 {
        self.engine.repair_count()
    }
}
