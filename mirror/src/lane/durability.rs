//! How much of a lane's progress is durable, and when the rest is written.
//!
//! Each change of the progress gets a version. A batch waits until the version with its intent is
//! durable.

use std::time::Duration;

use mirror_policy::limits::{CURSOR_DELAY, SPARSE_RECORDS, WRITE_PAUSE};
use mirror_policy::time::Now;

/// The state of a lane's progress, as far as writing it is concerned.
#[derive(Clone, Copy, Debug)]
struct Snapshot {
    version: u64,
    cursor: i64,
}

/// The writes of a lane's progress.
#[derive(Debug)]
pub(crate) struct Durability {
    /// The version of the progress in memory.
    version: u64,
    writing: Option<Snapshot>,
    durable: Snapshot,
    /// The end of the pause after a failed write.
    not_before: Duration,
    /// When the progress is written although no batch waits for it.
    write_at: Option<Duration>,
    /// How long a cursor that has moved by few records may stay unwritten.
    sparse_delay: Duration,
    /// The offset at which the lane begins is stored, or is about to be.
    has_start: bool,
    /// It was found in the store.
    had_start: bool,
}

impl Durability {
    /// The state of a progress that is stored with this cursor.
    pub(super) fn new(cursor: i64) -> Self {
        Self {
            version: 0,
            writing: None,
            durable: Snapshot { version: 0, cursor },
            not_before: Duration::ZERO,
            write_at: None,
            sparse_delay: CURSOR_DELAY,
            has_start: true,
            had_start: true,
        }
    }

    /// Sets the configured delay, and whether the lane was found in the store.
    pub(crate) fn configure(&mut self, sparse_delay: Duration, has_start: bool) {
        (self.sparse_delay, self.has_start) = (sparse_delay, has_start);
        self.had_start = has_start;
    }

    pub(crate) fn has_durable_start(&self) -> bool {
        self.had_start || self.durable.version > 0
    }

    /// Notes that the lane's start will be stored. Returns whether that is new.
    pub(super) fn claim_start(&mut self) -> bool {
        !std::mem::replace(&mut self.has_start, true)
    }

    /// Notes a change of the progress, and returns its version.
    pub(super) fn touch(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    pub(super) fn next_version(&self) -> u64 {
        self.version + 1
    }

    pub(super) fn is_durable(&self, version: u64) -> bool {
        version <= self.durable.version
    }

    /// Whether every change is durable.
    pub(super) fn is_clean(&self) -> bool {
        self.is_durable(self.version)
    }

    /// The lowest cursor from which a restart may continue.
    pub(super) fn cursor(&self) -> i64 {
        self.durable.cursor
    }

    /// The cursor was set back, so retention must keep the records from there on.
    pub(super) fn rewind(&mut self, cursor: i64) {
        self.durable.cursor = self.durable.cursor.min(cursor);
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Starts to write the progress, which has this cursor. Returns its version.
    pub(super) fn begin_write(&mut self, cursor: i64) -> u64 {
        let version = self.version;
        self.writing = Some(Snapshot { version, cursor });
        self.write_at = None;
        version
    }

    /// A write has ended. Returns false if it was not one of the progress.
    pub(super) fn end_write(&mut self, now: &Now, is_durable: bool) -> bool {
        let Some(written) = self.writing.take() else {
            return false;
        };
        if is_durable {
            self.durable.version = written.version;
            self.durable.cursor = self.durable.cursor.max(written.cursor);
        } else {
            self.pause(now);
        }
        if !self.is_clean() {
            self.write_eventually(now);
        }
        true
    }

    /// Delays all writes of the lane, because one has failed.
    pub(super) fn pause(&mut self, now: &Now) {
        self.not_before = now.monotonic + WRITE_PAUSE;
    }

    pub(super) fn is_paused(&self, now: &Now) -> bool {
        self.not_before > now.monotonic
    }

    pub(super) fn write_now(&mut self, now: &Now) {
        self.write_at = Some(now.monotonic);
    }

    /// Plans a write, unless one is planned.
    pub(super) fn write_eventually(&mut self, now: &Now) {
        self.write_at.get_or_insert(now.monotonic + CURSOR_DELAY);
    }

    /// Makes a planned write due now.
    pub(super) fn hasten(&mut self, now: &Now) {
        self.write_at = self.write_at.map(|_| now.monotonic);
    }

    /// Plans the write of a cursor that has moved. With `may_wait`, a small move waits longer.
    pub(super) fn plan_cursor(&mut self, now: &Now, cursor: i64, may_wait: bool) {
        let is_sparse = cursor.saturating_sub(self.durable.cursor) < SPARSE_RECORDS;
        let delay = match is_sparse && may_wait {
            true => self.sparse_delay,
            false => CURSOR_DELAY,
        };
        let at = now.monotonic + delay;
        self.write_at = Some(self.write_at.map_or(at, |planned| planned.min(at)));
    }

    /// Whether the time of a planned write has come.
    pub(super) fn is_due(&self, now: &Now) -> bool {
        self.write_at.is_some_and(|at| at <= now.monotonic)
    }

    /// The time of the planned write, and the end of the pause.
    pub(super) fn timers(&self) -> [Option<Duration>; 2] {
        let planned = self.write_at.map(|at| at.max(self.not_before));
        let planned = planned.filter(|_| !self.is_writing() && !self.is_clean());
        [planned, Some(self.not_before)]
    }
}
