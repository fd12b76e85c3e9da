//! Background work shares a slow disk with the journal's commits.
//!
//! What it is        a queue for the disk operations of write-back, zeroing, compaction, the scrub
//!                   and copies. While producers commit to a slow disk, commits and background work
//!                   alternate, and one piece fits between two commits: part of a large operation,
//!                   or several small ones. `shared_disk.rs` extends this to the other shards.
//! What it is not    a rate limit: on a fast or otherwise idle disk it holds nothing back.
//! Invariants        1. a turn waits only for disk operations that have started and for timers,
//!                   never for a commit that may itself need write-back or zeroing.
//!                   2. the holder of a turn waits for no log and for no second turn.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use crate::limits::{
    FLUSH_EQUIVALENT_BYTES, PACED_LEAD_BYTES_MAX, PACED_PIECE_STEP_BYTES, PACED_TURNS_AFTER_COMMIT,
    SATURATED_COMMIT_BYTES, SATURATED_WRITE_BYTES, SLOW_FLUSH_TIME,
};
use crate::notify::Changes;
use crate::permits::Permits;
use crate::shared_disk::{Claim, OtherShards, SharedCommit};

/// How far write-back lags behind the producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    Low,
    /// Pieces are larger, and do not wait for other shards.
    High,
    /// Appends would soon have to wait, or the engine stops: nothing is paced.
    Critical,
}

/// The queue of one shard; clones share it.
#[derive(Clone)]
pub struct DiskPacer(Rc<Shared>);

struct Shared {
    /// Held by the first operation of the queue.
    queue: Permits,
    /// That operation waits for this shard's commits or turns.
    is_turn_wanted: Cell<bool>,
    running_turns: Cell<usize>,
    /// Bytes of the turns that have begun since the last commit ended.
    turn_bytes: Cell<usize>,
    commits_started: Cell<u64>,
    commits_finished: Cell<u64>,
    /// The journal starts a commit when a timer expires, or sooner.
    is_commit_pending: Cell<bool>,
    /// A commit or a turn has ended, or one of the flags above was cleared.
    changes: Changes,
    /// Turns that are still paced unless another commit carries records; 0 on a fast disk.
    paced_turns: Cell<u32>,
    /// Moving average of the bytes of a commit.
    commit_bytes: Cell<usize>,
    backlog: Cell<Backlog>,
    /// At one operation per commit, the append buffers would fill before all logs are written back.
    has_too_many_logs: Cell<bool>,
    other_shards: OnceCell<OtherShards>,
    /// Kept while turns are running.
    claim: Cell<Option<Claim>>,
}

/// The right to one background operation. Keep it until the operation has ended.
pub struct Turn(Rc<Shared>);

/// Sets `is_turn_wanted` until it is dropped.
struct Wanted<'a>(&'a Shared);

impl DiskPacer {
    pub fn new() -> Self {
        Self(Rc::new(Shared {
            queue: Permits::new(1),
            is_turn_wanted: Cell::new(false),
            running_turns: Cell::new(0),
            turn_bytes: Cell::new(0),
            commits_started: Cell::new(0),
            commits_finished: Cell::new(0),
            is_commit_pending: Cell::new(false),
            changes: Changes::default(),
            paced_turns: Cell::new(0),
            commit_bytes: Cell::new(0),
            backlog: Cell::new(Backlog::Low),
            has_too_many_logs: Cell::new(false),
            other_shards: OnceCell::new(),
            claim: Cell::new(None),
        }))
    }

    /// From now on this shard also takes turns with the others.
    pub fn share_disk(&self, other_shards: OtherShards) {
        let is_first = self.0.other_shards.set(other_shards).is_ok();
        assert!(is_first, "an engine has one disk");
    }

    /// Notified when [`Self::has_disk`] may have become false.
    pub fn changes(&self) -> &Changes {
        &self.0.changes
    }

    /// Whether background work is on the disk, or is about to use the gap after the last commit.
    pub fn has_disk(&self) -> bool {
        let shared = &self.0;
        let is_next = shared.is_turn_wanted.get() && shared.turn_bytes.get() == 0;
        shared.running_turns.get() > 0 || is_next && !self.is_committing()
    }

    /// Whether the journal has a commit that waits only for a timer.
    pub fn set_commit_pending(&self, is_pending: bool) {
        if self.0.is_commit_pending.replace(is_pending) && !is_pending {
            self.0.changes.notify();
        }
    }

    /// The journal has handed a commit to the disk. Keep the result until its write has ended.
    pub fn handle_commit_started(&self, flush_time: Duration) -> Option<SharedCommit> {
        self.0.commits_started.update(|count| count + 1);
        let other_shards = self.0.other_shards.get();
        other_shards
            .filter(|_| flush_time >= SLOW_FLUSH_TIME)
            .map(OtherShards::start_commit)
    }

    /// The write of a commit has ended, successfully or not.
    pub fn handle_commit_finished(&self) {
        self.0.commits_finished.update(|count| count + 1);
        self.0.turn_bytes.set(0);
        self.0.changes.notify();
    }

    /// Producers have waited for a commit of `bytes`; `flush_time` is the journal's mean.
    pub fn handle_records_committed(&self, bytes: usize, flush_time: Duration) {
        let shared = &self.0;
        shared
            .commit_bytes
            .update(|mean| mean - (mean >> 3) + (bytes >> 3));
        if flush_time < SLOW_FLUSH_TIME {
            return shared.paced_turns.set(0);
        }
        shared.paced_turns.set(PACED_TURNS_AFTER_COMMIT);
        if let Some(other_shards) = shared.other_shards.get() {
            other_shards.handle_records_committed(flush_time);
        }
    }

    pub fn set_backlog(&self, backlog: Backlog) {
        self.0.backlog.set(backlog);
    }

    /// Each of `dirty_logs` needs a write and a sync, and the buffers have `free_bytes` left.
    pub fn set_dirty_logs(&self, dirty_logs: usize, free_bytes: usize) {
        let arriving_bytes = self.0.commit_bytes.get().saturating_mul(dirty_logs * 2);
        self.0.has_too_many_logs.set(arriving_bytes > free_bytes);
    }

    /// Whether the write-back of `bytes` of one log takes turns. Larger pieces do not help small
    /// logs to keep up, so several of them go between two commits instead.
    pub(crate) fn paces_write_back(&self, bytes: usize) -> bool {
        bytes >= FLUSH_EQUIVALENT_BYTES || !self.0.has_too_many_logs.get()
    }

    /// Whether producers of any shard have lately waited for a slow disk.
    pub fn is_disk_contended(&self) -> bool {
        let other_shards = self.0.other_shards.get();
        if other_shards.is_some_and(OtherShards::take_records_committed) {
            self.0.paced_turns.set(PACED_TURNS_AFTER_COMMIT);
        }
        self.0.paced_turns.get() > 0
    }

    fn is_pacing(&self) -> bool {
        self.is_disk_contended() && self.0.backlog.get() != Backlog::Critical
    }

    fn is_committing(&self) -> bool {
        self.0.commits_started.get() > self.0.commits_finished.get()
    }

    /// Bytes of background work between two commits, in whole blocks; `None` while nothing is
    /// paced. More than a commit, so that write-back outruns the producers with one piece each.
    pub fn piece_bytes(&self) -> Option<usize> {
        let commit_bytes = self.0.commit_bytes.get();
        let lead_bytes = commit_bytes.min(PACED_LEAD_BYTES_MAX);
        let bytes = (commit_bytes + lead_bytes).max(FLUSH_EQUIVALENT_BYTES);
        let bytes = match self.0.backlog.get() {
            Backlog::Low => bytes,
            Backlog::High | Backlog::Critical => bytes + lead_bytes.max(FLUSH_EQUIVALENT_BYTES),
        };
        let bytes = bytes.next_multiple_of(PACED_PIECE_STEP_BYTES);
        self.is_pacing().then_some(bytes)
    }

    /// The same for one write of write-back.
    pub(crate) fn write_back_bytes(&self) -> Option<usize> {
        let is_saturated = self.0.commit_bytes.get() >= SATURATED_COMMIT_BYTES;
        Some(
            self.piece_bytes()?
                .max(SATURATED_WRITE_BYTES * usize::from(is_saturated)),
        )
    }

    /// The same for work that would move `bytes_max` at once.
    pub fn limit_bytes(&self, bytes_max: usize) -> usize {
        self.piece_bytes().unwrap_or(bytes_max).min(bytes_max)
    }

    /// Waits until one background operation may use the disk for a whole piece.
    pub async fn turn(&self) -> Option<Turn> {
        self.turn_for(self.piece_bytes()?).await
    }

    /// Waits until an operation that takes as long as a write of `bytes` may use the disk.
    pub(crate) async fn turn_for(&self, bytes: usize) -> Option<Turn> {
        if !self.is_pacing() {
            return None;
        }
        let shared = &self.0;
        let commits_before = shared.commits_finished.get();
        let _first_in_queue = shared.queue.acquire().await;
        shared.is_turn_wanted.set(true);
        let wanted = Wanted(shared);
        let may_start = || self.may_start(bytes, commits_before);
        shared.changes.until(may_start).await;
        drop(wanted);
        if let Some(other_shards) = shared.other_shards.get()
            && shared.running_turns.get() == 0
            && shared.backlog.get() == Backlog::Low
        {
            shared.claim.set(other_shards.claim().await);
        }
        shared.running_turns.update(|turns| turns + 1);
        shared.turn_bytes.update(|sum| sum + bytes);
        shared.paced_turns.update(|turns| turns.saturating_sub(1));
        Some(Turn(Rc::clone(shared)))
    }

    /// For an operation that joined the queue when `commits_before` commits had ended.
    fn may_start(&self, bytes: usize, commits_before: u64) -> bool {
        let (shared, Some(piece_bytes)) = (&self.0, self.piece_bytes()) else {
            return true;
        };
        let used_bytes = shared.turn_bytes.get();
        let fits = used_bytes == 0 || used_bytes + (bytes >> 1) <= piece_bytes;
        if self.is_committing() {
            // With a fixed interval, commits may follow each other without a gap.
            return fits && shared.commits_finished.get() > commits_before;
        }
        fits || shared.running_turns.get() == 0 && !shared.is_commit_pending.get()
    }
}

impl std::fmt::Debug for DiskPacer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("DiskPacer")
            .field("backlog", &self.0.backlog.get())
            .finish_non_exhaustive()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.running_turns.update(|turns| turns - 1);
        if self.0.running_turns.get() == 0 {
            self.0.claim.set(None);
            self.0.changes.notify();
        }
    }
}

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        self.0.is_turn_wanted.set(false);
        self.0.changes.notify();
    }
}
