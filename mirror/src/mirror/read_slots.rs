//! Admits reads of the local log, so that they and the batches that they become fit into memory.

use std::collections::BTreeSet;

use mirror_client::indexed::Queues;
use mirror_policy::limits::READS_MAX;
use mirror_policy::planted;
use mirror_state::progress::LaneKey;

/// The memory for batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchMemory {
    /// Of the batches that wait for an acknowledgement.
    pub(super) kept_bytes: usize,
    pub(super) kept_bytes_max: usize,
    /// Of the batch that one slot may produce.
    pub(super) batch_bytes_max: usize,
}

/// The reads that are in progress, and the lanes that wait for one.
#[derive(Debug, Default)]
pub(super) struct ReadSlots {
    used_count: usize,
    /// The lanes whose shared read has two slots.
    doubled: BTreeSet<LaneKey>,
    /// Lanes that wait for a slot or for memory, by whether they have a batch already.
    waiting: Queues<bool, LaneKey>,
    /// Rises when batches that have not left must be built again.
    generation: u64,
}

impl ReadSlots {
    /// Whether another read fits. Lanes with a batch leave a fifth of the memory to the others.
    pub(super) fn admits(&self, has_batch: bool, memory: BatchMemory) -> bool {
        let limit = match has_batch {
            true => memory.kept_bytes_max.saturating_mul(4).div_euclid(5),
            false => memory.kept_bytes_max,
        };
        // Reads under way become batches, and so will this one.
        let coming = (self.used_count + 1).saturating_mul(memory.batch_bytes_max);
        let is_alone = memory.kept_bytes == 0 && self.used_count == 0;
        let has_slot = self.used_count < READS_MAX || planted!(IgnoresReadLimit);
        has_slot && (is_alone || memory.kept_bytes.saturating_add(coming) <= limit)
    }

    /// Takes a slot for a read that was admitted.
    pub(super) fn acquire(&mut self) {
        self.used_count += 1;
    }

    /// Gives the read of `key` a second slot if no other lane needs it; returns whether it did.
    pub(super) fn try_double(&mut self, key: LaneKey, memory: BatchMemory) -> bool {
        let is_doubled =
            !self.is_contended() && self.admits(true, memory) && self.doubled.insert(key);
        self.used_count += usize::from(is_doubled);
        is_doubled
    }

    /// Frees the slot of a read that waits for a download.
    pub(super) fn suspend(&mut self) {
        self.used_count = self.used_count.saturating_sub(1);
    }

    /// Frees the slots of a read that has ended.
    pub(super) fn release(&mut self, key: LaneKey) {
        let slots = 1 + usize::from(self.doubled.remove(&key));
        self.used_count = self.used_count.saturating_sub(slots);
    }

    /// Queues a lane that was not admitted. Returns whether it has begun to wait for memory:
    /// waiting for one of the few slots is no lack of memory.
    pub(super) fn enqueue(&mut self, has_batch: bool, key: LaneKey) -> bool {
        self.waiting.push(has_batch, key) && self.used_count == 0
    }

    /// Whether some lane waits.
    pub(super) fn is_contended(&self) -> bool {
        self.waiting.awaited().next().is_some()
    }

    /// The next waiting lane that would be admitted now. Those without a batch go first.
    pub(super) fn pop_admitted(&mut self, memory: BatchMemory) -> Option<LaneKey> {
        let is_admitted = |has_batch: &bool| self.admits(*has_batch, memory);
        let has_batch = self.waiting.awaited().find(is_admitted)?;
        self.waiting.pop(has_batch)
    }

    /// A draft is used only if this has not changed since it was begun.
    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }

    /// Has the drafts of the reads in progress discarded.
    pub(super) fn invalidate_drafts(&mut self) {
        self.generation += 1;
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.used_count <= READS_MAX,
            "[mirror outputs] {} reads are in progress",
            self.used_count
        );
    }
}
