//! Background work shares a slow disk with the journal's commits.
//!
//! What it is        a queue for the disk operations of write-back, zeroing, compaction, the scrub
//!                   and copies. While producers commit to a slow disk, these run one at a time,
//!                   in small pieces, and not before the commit in flight has ended. A commit thus
//!                   waits for one piece, or for a few small ones if there are many logs.
//! What it is not    a rate limit: on a fast or otherwise idle disk it holds nothing back.
//! Invariants        1. a turn waits only for disk operations that have started, never for a commit
//!                   that may itself need write-back or zeroing.
//!                   2. the holder of a turn waits for no log and for no second turn.

use std::cell::Cell;
use std::rc::Rc;

use crate::limits::{FLUSH_EQUIVALENT_BYTES, PACED_PIECE_STEP_BYTES, PACED_TURNS_AFTER_COMMIT};
use crate::notify::Changes;
use crate::permits::{Permit, Permits};

/// How far write-back lags behind the producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backlog {
    Low,
    /// Pieces are larger.
    High,
    /// Appends would soon have to wait, or the engine stops: nothing is paced.
    Critical,
}

/// The queue of one shard; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct DiskPacer(Rc<Shared>);

#[derive(Debug)]
struct Shared {
    turn: Permits,
    commits_started: Cell<u64>,
    commits_finished: Changes,
    /// Turns that are still paced unless another commit carries records; 0 on a fast disk.
    paced_turns: Cell<u32>,
    /// Moving average of the bytes of a commit.
    commit_bytes: Cell<usize>,
    backlog: Cell<Backlog>,
    /// At one operation per commit, the append buffers would fill before all logs are written back.
    has_too_many_logs: Cell<bool>,
}

impl DiskPacer {
    pub(crate) fn new() -> Self {
        Self(Rc::new(Shared {
            turn: Permits::new(1),
            commits_started: Cell::new(0),
            commits_finished: Changes::default(),
            paced_turns: Cell::new(0),
            commit_bytes: Cell::new(0),
            backlog: Cell::new(Backlog::Low),
            has_too_many_logs: Cell::new(false),
        }))
    }

    /// The journal has handed a commit to the disk.
    pub(crate) fn handle_commit_started(&self) {
        self.0.commits_started.update(|count| count + 1);
    }

    /// The write of a commit has ended, successfully or not.
    pub(crate) fn handle_commit_finished(&self) {
        self.0.commits_finished.notify();
    }

    /// Producers have waited for a commit of `bytes`.
    pub(crate) fn handle_records_committed(&self, bytes: usize, is_disk_slow: bool) {
        let shared = &self.0;
        shared
            .commit_bytes
            .update(|mean| mean - (mean >> 3) + (bytes >> 3));
        let turns = if is_disk_slow {
            PACED_TURNS_AFTER_COMMIT
        } else {
            0
        };
        shared.paced_turns.set(turns);
    }

    pub(crate) fn set_backlog(&self, backlog: Backlog) {
        self.0.backlog.set(backlog);
    }

    /// Each of `dirty_logs` needs a write and a sync, and the buffers have `free_bytes` left.
    pub(crate) fn set_dirty_logs(&self, dirty_logs: usize, free_bytes: usize) {
        let arriving_bytes = self.0.commit_bytes.get().saturating_mul(dirty_logs * 2);
        self.0.has_too_many_logs.set(arriving_bytes > free_bytes);
    }

    /// Whether the write-back of `bytes` of one log takes turns. Larger pieces do not help small
    /// logs to keep up, so several of them go between two commits instead.
    pub(crate) fn paces_write_back(&self, bytes: usize) -> bool {
        bytes >= FLUSH_EQUIVALENT_BYTES || !self.0.has_too_many_logs.get()
    }

    fn is_pacing(&self) -> bool {
        self.0.paced_turns.get() > 0 && self.0.backlog.get() != Backlog::Critical
    }

    /// Bytes of one background read or write, in whole blocks; `None` while nothing is paced. At
    /// least twice a commit, so that write-back outruns the producers with one piece per commit.
    pub(crate) fn piece_bytes(&self) -> Option<usize> {
        let bytes_min = match self.0.backlog.get() {
            Backlog::Low => FLUSH_EQUIVALENT_BYTES,
            Backlog::High | Backlog::Critical => 2 * FLUSH_EQUIVALENT_BYTES,
        };
        let bytes = (self.0.commit_bytes.get() * 2).max(bytes_min);
        let bytes = bytes.next_multiple_of(PACED_PIECE_STEP_BYTES);
        self.is_pacing().then_some(bytes)
    }

    /// The same for work that would move `bytes_max` at once.
    pub(crate) fn limit_bytes(&self, bytes_max: usize) -> usize {
        self.piece_bytes().unwrap_or(bytes_max).min(bytes_max)
    }

    /// Waits until one background operation may use the disk. Keep the result until it has ended.
    pub(crate) async fn turn(&self) -> Option<Permit> {
        if !self.is_pacing() {
            return None;
        }
        let shared = &self.0;
        let permit = shared.turn.acquire().await;
        let (started, finished) = (shared.commits_started.get(), &shared.commits_finished);
        while finished.seen() < started {
            finished.after(finished.seen()).await;
        }
        shared.paced_turns.update(|turns| turns.saturating_sub(1));
        Some(permit)
    }
}
