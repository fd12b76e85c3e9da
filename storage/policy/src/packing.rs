//! Packing comes before deletion: records are deleted for space only when nothing is left to pack.
//!
//! What it is        the exchange between each shard's packer and the task that deletes records.
//! What it is not    the choice of the segments to pack or to delete.
//! Invariants        1. records may be deleted only after all packers have found nothing to pack
//!                   while space was short. A shortage alone does not show that, because writers
//!                   take the space that a packer frees at once.

use std::cell::Cell;
use std::time::Duration;

use storage_segments::disk::Clock;
use storage_segments::disk_budget::DiskBudget;
use storage_segments::notify::Changes;

/// Why a wait for a packer has ended. The result for several shards is the greatest of theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitEnd {
    /// Space is short, and the packer has packed nothing.
    NothingToPack,
    /// Space is short, although the packer has packed a segment.
    Packed,
    /// There was enough space.
    SpaceFree,
}

/// The state of one shard's packer.
#[derive(Debug, Default)]
pub struct PackerState {
    /// A task waits for a round that has not begun.
    is_requested: Cell<bool>,
    is_busy: Cell<bool>,
    /// Notified at a request, and after each segment and each round.
    changes: Changes,
    packed_count: Cell<u64>,
}

impl PackerState {
    /// Runs the packer's rounds for ever, whenever `is_due` after a change of `budget`.
    ///
    /// `round` returns the pause before the next round, which a request cuts short.
    pub async fn run(
        &self,
        budget: &DiskBudget,
        clock: &impl Clock,
        is_due: impl Fn() -> bool,
        round: impl AsyncFn() -> Duration,
    ) {
        loop {
            let seen = budget.changes().seen();
            self.is_requested.set(false);
            let mut pause = None;
            if is_due() {
                self.is_busy.set(true);
                pause = Some(round().await);
                self.is_busy.set(false);
            }
            self.changes.notify();
            if let Some(pause) = pause {
                let is_requested = || self.is_requested.get();
                self.changes.until_timeout(clock, pause, is_requested).await;
            }
            budget.changes().after(seen).await;
        }
    }

    /// Counts a segment that a round has packed.
    pub fn handle_packed(&self) {
        self.packed_count.update(|count| count + 1);
        self.changes.notify();
    }

    /// Returns how many segments have been packed.
    pub fn packed_count(&self) -> u64 {
        self.packed_count.get()
    }

    /// Requests a round, and waits until it has ended or `has_space` holds.
    pub async fn wait(&self, budget: &DiskBudget, has_space: impl Fn() -> bool) -> WaitEnd {
        let count_before = self.packed_count();
        self.is_requested.set(true);
        self.changes.notify();
        budget.changes().notify();
        let is_idle = || !self.is_requested.get() && !self.is_busy.get();
        self.changes.until(|| is_idle() || has_space()).await;
        if has_space() {
            WaitEnd::SpaceFree
        } else if self.packed_count() > count_before {
            WaitEnd::Packed
        } else {
            WaitEnd::NothingToPack
        }
    }
}

/// Returns whether records must be deleted, after packing all that is needed or possible.
///
/// `wait_for_packers` calls [`PackerState::wait`] on every shard.
pub async fn must_delete(
    has_space: impl Fn() -> bool,
    wait_for_packers: impl AsyncFn() -> WaitEnd,
) -> bool {
    while !has_space() {
        match wait_for_packers().await {
            WaitEnd::NothingToPack => return true,
            // While this shard has waited for another, it may have got new segments.
            WaitEnd::Packed => {}
            // If writers have taken the space since, they ask again.
            WaitEnd::SpaceFree => return false,
        }
    }
    false
}
