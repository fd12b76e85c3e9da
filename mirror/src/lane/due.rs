//! What of a lane is due: writes of its progress, pauses, timers.
//!
//! Invariants        1. one write is under way at a time; a failed one is made again after a pause.
//!                   2. a cursor that nothing followed is written down within a set delay.

use std::time::Duration;

use kafka_lite::random::Random;
use mirror_policy::fault::Fault;
use mirror_policy::limits::{CURSOR_DELAY, ELECTION_TIME, RETRY_PAUSE};
use mirror_policy::time::Now;

use super::Lane;

impl Lane {
    /// The progress to write down now, if it is time.
    pub(crate) fn poll_write(&mut self, now: &Now) -> Option<u64> {
        let must_wait = self.is_writing() || self.durability.is_paused(now);
        if must_wait || !self.is_progress_due(now) {
            return None;
        }
        Some(self.durability.begin_write(self.progress.cursor))
    }

    /// How long a write may wait for the flush of a later record; `None` during a backlog.
    pub(crate) fn write_delay_max(&self, now: &Now, linger: Duration) -> Option<Duration> {
        let is_lingering = self.linger_until.is_some_and(|until| until > now.monotonic);
        if self.has_unread() && !is_lingering {
            return None;
        }
        // After a silence, no further record is likely to come in time.
        let is_steady =
            (self.acknowledged_at).is_some_and(|at| now.monotonic < at.monotonic + CURSOR_DELAY);
        let is_idle = self.batches.is_empty() && !self.has_unread();
        Some(linger.saturating_mul(2 * u32::from(is_steady || is_idle)))
    }

    pub(super) fn is_progress_due(&self, now: &Now) -> bool {
        let mut versions = self.batches.iter().map(|batch| batch.version);
        let is_awaited = versions.any(|version| !self.durability.is_durable(version));
        !self.durability.is_clean() && (is_awaited || self.durability.is_due(now))
    }

    /// A write ended; a failed one is tried again after a pause.
    pub(crate) fn handle_written(&mut self, now: &Now, is_durable: bool) {
        if !self.durability.end_write(now, is_durable) {
            self.handle_receipts_written(now, is_durable);
            self.handle_replay_written(now, is_durable);
        }
    }

    /// Whether a successor would start from all that this lane knows.
    pub(crate) fn is_settled(&self) -> bool {
        self.outstanding() == 0
            && !self.is_writing_dead_letter()
            && !self.is_writing()
            && self.durability.is_clean()
    }

    /// First offset that a crash may need: nothing from here on may be removed.
    pub(crate) fn hold_from(&self) -> i64 {
        let replayed = self.replay_hold().unwrap_or(i64::MAX);
        self.durability.cursor().min(replayed)
    }

    /// First offset that was mirrored less than `keep` ago, or that a crash may need.
    pub(crate) fn keep_from(&self, now: &Now, keep: Duration) -> i64 {
        self.marks.keep_from(now, keep, self.hold_from())
    }

    /// With its first record a lane's begin is written down, once: what is removed from then on is
    /// announced, also after a crash. A partition that never had a record costs no write.
    pub(super) fn settle_start(&mut self, now: &Now) {
        let has_history = self.omitted_end > self.log_start_offset;
        if (has_history || self.high_watermark > self.progress.cursor)
            && self.durability.claim_start()
        {
            self.touch();
            self.write_soon(now);
        }
    }

    /// The change must be durable soon, though no batch depends on it.
    pub(crate) fn write_soon(&mut self, now: &Now) {
        self.durability.write_now(now);
    }

    /// Moves the cursor over offsets that need no acknowledgement.
    pub(crate) fn advance_cursor(&mut self, now: &Now, cursor: i64) {
        if cursor <= self.progress.cursor {
            return;
        }
        self.progress.cursor = cursor;
        self.read_offset = self.read_offset.max(cursor);
        self.touch();
        self.plan_cursor_write(now);
    }

    /// The cursor has moved. The next intent carries it, unless that takes too long.
    pub(super) fn plan_cursor_write(&mut self, now: &Now) {
        let may_wait = self.replay().is_none() && !self.key.source.is_retry();
        self.durability
            .plan_cursor(now, self.progress.cursor, may_wait);
    }

    /// A write that is planned happens now.
    pub(crate) fn hasten_write(&mut self, now: &Now) {
        self.durability.hasten(now);
    }

    /// When something behind `after` is due without an input.
    pub(crate) fn poll_timeout(&self, after: Duration, keep: Duration) -> Option<Duration> {
        let [cursor, rest] = self.durability.timers();
        let linger = self.linger_until.filter(|_| self.has_unread());
        let mark = self.marks.due(keep, self.progress.cursor);
        let mark = mark.filter(|_| !keep.is_zero());
        let all = [
            cursor,
            linger,
            mark,
            self.retry_at,
            rest,
            self.election_until,
            self.sharing.wait_until,
        ];
        all.into_iter().flatten().filter(|at| *at > after).min()
    }

    /// Notes since when it has lacked a working leader.
    pub(crate) fn track_election(&mut self, now: &Now) {
        let fault = self
            .last_fault
            .as_ref()
            .filter(|fault| fault.concerns_leader);
        let until = self.election_until.unwrap_or(now.monotonic + ELECTION_TIME);
        self.election_until = fault.map(|_| until);
    }

    /// Its fault, unless an election may still explain it.
    pub(crate) fn reported_fault(&self, now: &Now) -> Option<&Fault> {
        let is_overdue = self.election_until.is_some_and(|at| at <= now.monotonic);
        let fault = self.last_fault.as_ref();
        fault.filter(|fault| is_overdue || !fault.concerns_leader)
    }

    /// Pauses; each time in a row longer.
    pub(crate) fn retry_later(&mut self, now: &Now, random: &mut Random) {
        let (first, longest) = RETRY_PAUSE;
        let pause = self.refused.backoff.fail(random, first, longest);
        self.retry_at = Some(now.monotonic + pause);
        self.refused.has_failed = true;
    }

    /// Whether a pause is over.
    pub(crate) fn has_paused(&self, now: &Now) -> bool {
        self.retry_at.is_none_or(|at| at <= now.monotonic)
    }
}
