//! When the open commit is written: at once, or after gathering more appends.
//!
//! What it is        a controller without I/O. It learns how long a flush takes, and whether the
//!                   producers that a commit has acknowledged come back in time for the next one.
//! Why               producers that wait for their acknowledgement split into two groups when each
//!                   commit starts as soon as the last has ended, and every record then waits for
//!                   two flushes. Waiting briefly for the acknowledged group joins them into one.
//! The rule          after a commit, the next waits until as many records have arrived as were
//!                   acknowledged, for at most the time of a flush. After each wait in vain, twice
//!                   as many commits in a row must show split groups before the next wait.
//! In a cluster      an acknowledgement also needs another node's flush, so producers return late
//!                   and in parts. A wait for a group therefore starts with the first arrival, and
//!                   is in vain only if nothing joins.

use std::time::Duration;

use storage_segments::limits::{
    BACKGROUND_WAIT_FLUSHES, COMMIT_TIME_SAMPLE_MAX, COMMIT_TIME_SAMPLES, FLUSH_EQUIVALENT_BYTES,
    GATHER_BACKOFF_COMMITS_MAX, GATHER_TIME_MAX, SLOW_FLUSH_TIME, STALL_MEMORY, STALL_TIME,
    THROTTLED_FLUSH_TIME, THROTTLED_STALLS,
};

use crate::options::CommitInterval;

/// Fewer expected waiters may be independent arrivals that met by chance, which a wait only delays.
const GROUP_WAITERS_MIN: u32 = 6;

/// What the writer does with the open commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Write,
    /// Ask again at this time, or when an entry is added.
    WaitUntil(Duration),
    /// Ask again when the commit in flight has ended.
    WaitForCommit,
}

/// The controller of one journal. *Waiters* are the records of a commit that somebody waits for.
#[derive(Debug)]
pub(super) struct CommitScheduler {
    interval: CommitInterval,
    /// Moving average of the time of a commit without that of its bytes: what is saved when two
    /// commits become one.
    flush_time: Duration,
    last_start: Option<Duration>,
    last_end: Duration,
    /// Waiters that the last commit has released, and those that arrived during it.
    expected: u32,
    /// Since when the open commit gathers, and its waiters at that time.
    gathering: Option<(Duration, u32)>,
    /// Commits in a row during which something arrived, and how many gathering needs.
    split_commits: u32,
    split_commits_min: u32,
    /// Stalls that followed each other closely, and when the last one ended.
    stalls: u32,
    stalled_at: Duration,
    /// Since when the next commit has waited for background work.
    deferred_at: Option<Duration>,
}

impl CommitScheduler {
    pub(super) fn new(interval: CommitInterval) -> Self {
        Self {
            interval,
            flush_time: Duration::ZERO,
            last_start: None,
            last_end: Duration::ZERO,
            expected: 0,
            gathering: None,
            split_commits: 0,
            split_commits_min: 0,
            stalls: 0,
            stalled_at: Duration::ZERO,
            deferred_at: None,
        }
    }

    /// The mean of recent commits, without the time of their bytes.
    pub(super) fn flush_time(&self) -> Duration {
        self.flush_time
    }

    /// What one commit less saves.
    fn commit_cost(&self) -> Duration {
        match self.stalls >= THROTTLED_STALLS {
            true => self.flush_time.max(THROTTLED_FLUSH_TIME),
            false => self.flush_time,
        }
    }

    /// Whether commits cost so much that gathering is worthwhile.
    fn is_disk_slow(&self) -> bool {
        self.commit_cost() >= SLOW_FLUSH_TIME
    }

    /// Whether an append may find others before its commit starts.
    pub(super) fn may_gather(&self, is_writing: bool) -> bool {
        match self.interval {
            CommitInterval::Fixed(interval) => !interval.is_zero(),
            CommitInterval::Auto => self.is_disk_slow() && (is_writing || self.expected > 1),
        }
    }

    /// How long a commit that is due stays open while background work has the disk. It would wait
    /// in the disk's queue otherwise, where no append can join it.
    pub(super) fn wait_for_background(&mut self, now: Duration) -> Option<Duration> {
        if matches!(self.interval, CommitInterval::Fixed(_)) || !self.is_disk_slow() {
            return None;
        }
        let limit = (self.flush_time * BACKGROUND_WAIT_FLUSHES).min(GATHER_TIME_MAX);
        let due = *self.deferred_at.get_or_insert(now) + limit;
        (due > now).then(|| due.saturating_sub(now))
    }

    /// Decides about an open commit with `waiters`.
    pub(super) fn decide(&mut self, now: Duration, waiters: u32, is_writing: bool) -> Decision {
        let due = match self.interval {
            CommitInterval::Fixed(interval) => self.last_start.map(|start| start + interval),
            CommitInterval::Auto if !self.is_disk_slow() => None,
            CommitInterval::Auto if is_writing => return Decision::WaitForCommit,
            CommitInterval::Auto => {
                let waits = waiters < self.expected && self.split_commits >= self.split_commits_min;
                waits.then(|| self.gathering_start(now) + self.commit_cost().min(GATHER_TIME_MAX))
            }
        };
        let due = due.filter(|due| *due > now);
        self.gathering = self.gathering.or_else(|| due.map(|_| (now, waiters)));
        due.map_or(Decision::Write, Decision::WaitUntil)
    }

    fn gathering_start(&self, now: Duration) -> Duration {
        let first_arrival = self.gathering.map_or(now, |(since, _)| since);
        match self.expected >= GROUP_WAITERS_MIN {
            true => first_arrival.min(self.last_end + self.flush_time * 2),
            false => self.last_end,
        }
    }

    /// A commit with `waiters` is being written.
    pub(super) fn handle_started(&mut self, now: Duration, waiters: u32) {
        (self.last_start, self.deferred_at) = (Some(now), None);
        if let Some((_, waiters_before)) = self.gathering.take() {
            self.split_commits = 0;
            let has_part_joined = self.expected >= GROUP_WAITERS_MIN && waiters > waiters_before;
            self.split_commits_min = match waiters >= self.expected || has_part_joined {
                true => 0,
                false => (self.split_commits_min * 2).clamp(1, GATHER_BACKOFF_COMMITS_MAX),
            };
        }
    }

    /// A commit of `bytes` with `released` waiters took `took`; the open commit has `queued` now.
    pub(super) fn handle_finished(
        &mut self,
        took: Duration,
        bytes: usize,
        released: u32,
        queued: u32,
    ) {
        let share = FLUSH_EQUIVALENT_BYTES as f64 / (FLUSH_EQUIVALENT_BYTES + bytes) as f64;
        let sample = took.min(COMMIT_TIME_SAMPLE_MAX).mul_f64(share);
        let earlier = self.flush_time * (COMMIT_TIME_SAMPLES - 1);
        self.flush_time = (earlier + sample) / COMMIT_TIME_SAMPLES;
        self.last_end = self.last_start.unwrap_or_default() + took;
        if self.last_end.saturating_sub(self.stalled_at) > STALL_MEMORY {
            self.stalls = 0;
        }
        if took >= STALL_TIME {
            (self.stalls, self.stalled_at) = (self.stalls.saturating_add(1), self.last_end);
        }
        self.expected = released.saturating_add(queued);
        self.split_commits = match queued {
            0 => 0,
            _ => self.split_commits.saturating_add(1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{CommitInterval, CommitScheduler, Decision, Duration};

    const AUTO: CommitInterval = CommitInterval::Auto;
    const MS: Duration = Duration::from_millis(1);

    /// After 100 commits that took `took`, the last of which started at time zero.
    fn trained(interval: CommitInterval, took: Duration, waiters: (u32, u32)) -> CommitScheduler {
        let mut scheduler = CommitScheduler::new(interval);
        for _ in 0..100 {
            scheduler.handle_started(Duration::ZERO, waiters.0);
            scheduler.handle_finished(took, 0, waiters.0, waiters.1);
        }
        assert!(scheduler.flush_time.abs_diff(took) < took / 10);
        // The average only approaches it.
        scheduler.flush_time = took;
        scheduler
    }

    #[test]
    fn a_fast_disk_and_a_lone_producer_commit_at_once() {
        let mut fast = trained(AUTO, MS / 5, (100, 100));
        assert_eq!(fast.decide(MS, 100, true), Decision::Write);
        let mut lone = trained(CommitInterval::Auto, MS * 2, (1, 0));
        assert_eq!(lone.decide(MS * 2, 1, false), Decision::Write);
    }

    #[test]
    fn a_slow_disk_waits_for_the_acknowledged_producers_and_no_longer() {
        let mut scheduler = trained(AUTO, MS * 8, (100, 100));
        assert_eq!(scheduler.decide(MS, 50, true), Decision::WaitForCommit);
        let mut decide = |now, waiters| scheduler.decide(MS * now, waiters, false);
        assert_eq!(decide(8, 100), Decision::WaitUntil(MS * 16));
        assert_eq!(decide(11, 150), Decision::WaitUntil(MS * 16));
        assert_eq!(decide(12, 200), Decision::Write);
    }

    #[test]
    fn producers_that_return_late_and_in_parts_are_gathered() {
        let mut scheduler = trained(AUTO, MS * 8, (8, 0));
        let decision = scheduler.decide(MS * 17, 1, false);
        assert_eq!(decision, Decision::WaitUntil(MS * 25));
        scheduler.handle_started(MS * 25, 6);
        scheduler.handle_finished(MS * 8, 0, 6, 0);
        assert_ne!(scheduler.decide(MS * 34, 1, false), Decision::Write);
        let mut idle = trained(AUTO, MS * 8, (8, 0));
        assert_eq!(idle.decide(MS * 40, 1, false), Decision::Write);
    }

    #[test]
    fn gathering_in_vain_becomes_rare() {
        let mut scheduler = trained(AUTO, MS * 8, (1, 1));
        let waits = (0..200).filter(|_| {
            let decision = scheduler.decide(MS * 8, 1, false);
            scheduler.handle_started(Duration::ZERO, 1);
            scheduler.handle_finished(MS * 8, 0, 1, 1);
            decision != Decision::Write
        });
        assert_eq!(waits.count(), 11);
    }

    #[test]
    fn a_fixed_interval_ignores_the_measurements() {
        let mut none = trained(CommitInterval::Fixed(Duration::ZERO), MS * 8, (100, 100));
        assert_eq!(none.decide(MS, 1, true), Decision::Write);
        let mut long = trained(CommitInterval::Fixed(MS * 50), MS / 5, (1, 0));
        assert_eq!(long.decide(MS, 1, false), Decision::WaitUntil(MS * 50));
    }
}
