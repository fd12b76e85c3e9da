//! When the open commit is written: at once, or after gathering more appends.
//!
//! What it is        a controller without I/O. It learns how long a flush takes, and whether the
//!                   producers that a commit has acknowledged come back in time for the next one.
//! Why               producers that wait for their acknowledgement split into two groups when each
//!                   commit starts as soon as the last has ended, and every record then waits for
//!                   two flushes. Waiting briefly for the acknowledged group joins them into one.
//! Invariants        1. gathering delays a commit by at most the time of a flush.
//!                   2. a commit that has all the appends that are expected does not gather, so a
//!                   producer with one append at a time does not wait for others.

use std::time::Duration;

use crate::limits::{
    BACKGROUND_WAIT_FLUSHES, CARD_COMMIT_INTERVAL, COMMIT_TIME_SAMPLE_MAX, COMMIT_TIME_SAMPLES,
    FLUSH_EQUIVALENT_BYTES, GATHER_BACKOFF_COMMITS_MAX, GATHER_OVERLAPPED_COMMITS, GATHER_TIME_MAX,
    GATHER_WAITERS_FEW, LOCKSTEP_COMMITS, LOCKSTEP_PROBE_COMMITS, SLOW_FLUSH_TIME, STALL_MEMORY,
    STALL_TIME, THROTTLED_FLUSH_TIME, THROTTLED_STALLS,
};
use crate::options::CommitInterval;

/// What the writer does with the open commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Write,
    /// Ask again at this time, or when an entry is added.
    WaitUntil(Duration),
    /// Ask again when the commit in flight has ended.
    WaitForCommit,
}

/// The wait of the open commit for more appends.
#[derive(Clone, Copy, Debug)]
struct Gathering {
    started_at: Duration,
    waiters_at_start: u32,
    waiters: u32,
    last_arrival_at: Duration,
}

/// The controller of one journal. *Waiters* are the entries of a commit that somebody waits for.
#[derive(Debug)]
pub(super) struct CommitScheduler {
    interval: CommitInterval,
    /// Moving average of the time of a commit without that of its bytes: what is saved when two
    /// commits become one.
    flush_time: Duration,
    last_start: Option<Duration>,
    /// Waiters that the last commit has released; as many are expected to come back.
    released: u32,
    /// Waiters that arrived while the last commit was in flight.
    queued: u32,
    /// Consecutive commits during which nothing arrived, and with no more waiters than expected.
    lockstep_commits: u32,
    /// Consecutive commits during which something arrived.
    overlapped_commits: u32,
    /// Stalls that followed each other closely, and when the last one ended.
    stalls: u32,
    stalled_at: Duration,
    gathering: Option<Gathering>,
    /// Since when the next commit has waited for background work.
    deferred_at: Option<Duration>,
    /// Commits that go without gathering after one that gathered in vain, and how many are left.
    backoff_commits: u32,
    backoff_left: u32,
}

impl CommitScheduler {
    pub(super) fn new(interval: CommitInterval) -> Self {
        Self {
            interval,
            flush_time: Duration::ZERO,
            last_start: None,
            released: 0,
            queued: 0,
            lockstep_commits: 0,
            overlapped_commits: 0,
            stalls: 0,
            stalled_at: Duration::ZERO,
            gathering: None,
            deferred_at: None,
            backoff_commits: 0,
            backoff_left: 0,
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

    /// Whether the few expected appends are taken for independent arrivals, which waiting delays.
    fn are_arrivals_sparse(&self) -> bool {
        self.backoff_commits > 1
            && self.overlapped_commits < GATHER_OVERLAPPED_COMMITS
            && self.queued.saturating_add(self.released) < GATHER_WAITERS_FEW
    }

    /// Decides about an open commit with `waiters`.
    pub(super) fn decide(&mut self, now: Duration, waiters: u32, is_writing: bool) -> Decision {
        let due = match self.interval {
            CommitInterval::Fixed(interval) => self.after_last_start(interval),
            CommitInterval::Auto { .. } if is_writing && self.is_disk_slow() => {
                return Decision::WaitForCommit;
            }
            CommitInterval::Auto { is_card } => {
                let missing = (self.queued.saturating_add(self.released)).saturating_sub(waiters);
                let for_wear = self.wear_interval(missing).filter(|_| is_card);
                let for_wear = for_wear.and_then(|interval| self.after_last_start(interval));
                self.gather(now, waiters, missing).max(for_wear)
            }
        };
        match due {
            Some(due) if due > now => Decision::WaitUntil(due),
            Some(_) | None => Decision::Write,
        }
    }

    /// The least time between two commits to a card. Producers that all wait for this commit send
    /// nothing more, however long it waits. A periodic source looks the same until a commit waits.
    fn wear_interval(&self, missing: u32) -> Option<Duration> {
        if missing > 0 || self.lockstep_commits < LOCKSTEP_COMMITS {
            return Some(CARD_COMMIT_INTERVAL);
        }
        let is_probe = self.lockstep_commits.is_multiple_of(LOCKSTEP_PROBE_COMMITS);
        is_probe.then_some(CARD_COMMIT_INTERVAL * 2)
    }

    fn after_last_start(&self, interval: Duration) -> Option<Duration> {
        self.last_start.map(|start| start + interval)
    }

    /// Until when the `missing` waiters are worth waiting for.
    fn gather(&mut self, now: Duration, waiters: u32, missing: u32) -> Option<Duration> {
        let is_backing_off = self.backoff_left > 0 || self.are_arrivals_sparse();
        if missing == 0 || is_backing_off || !self.is_disk_slow() {
            return None;
        }
        let flush_time = self.commit_cost().min(GATHER_TIME_MAX);
        let gathering = self.gathering.get_or_insert(Gathering {
            started_at: now,
            waiters_at_start: waiters,
            waiters,
            last_arrival_at: now,
        });
        if waiters > gathering.waiters {
            (gathering.waiters, gathering.last_arrival_at) = (waiters, now);
        }
        // If half are not back in half the time, the arrivals do not follow the acknowledgements.
        let are_returning = missing <= self.released >> 1;
        let window = match are_returning {
            true => flush_time,
            false => flush_time / 2,
        };
        // A pause delays everyone, while those who miss this commit lose the time of one flush.
        let pause = flush_time * missing / waiters.saturating_add(missing);
        Some((gathering.started_at + window).min(gathering.last_arrival_at + pause))
    }

    /// A commit with `waiters` is being written.
    pub(super) fn handle_started(&mut self, now: Duration, waiters: u32) {
        (self.last_start, self.deferred_at) = (Some(now), None);
        self.backoff_left = self.backoff_left.saturating_sub(1);
        let Some(gathering) = self.gathering.take() else {
            return;
        };
        self.backoff_commits = match waiters > gathering.waiters_at_start {
            true => 0,
            false => (self.backoff_commits * 2).clamp(1, GATHER_BACKOFF_COMMITS_MAX),
        };
        self.backoff_left = self.backoff_commits;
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
        let expected = self.released.saturating_add(self.queued);
        self.lockstep_commits = match queued == 0 && released <= expected {
            true => self.lockstep_commits.wrapping_add(1),
            false => 0,
        };
        self.overlapped_commits = match queued {
            0 => 0,
            _ => self.overlapped_commits.saturating_add(1),
        };
        (self.released, self.queued) = (released, queued);
        self.count_stalls(took);
    }

    fn count_stalls(&mut self, took: Duration) {
        let now = self.last_start.unwrap_or_default() + took;
        if now.saturating_sub(self.stalled_at) > STALL_MEMORY {
            self.stalls = 0;
        }
        if took >= STALL_TIME {
            (self.stalls, self.stalled_at) = (self.stalls.saturating_add(1), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CommitInterval, CommitScheduler, Decision, Duration};

    const AUTO: CommitInterval = CommitInterval::Auto { is_card: false };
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
        for is_card in [false, true] {
            let mut lone = trained(CommitInterval::Auto { is_card }, MS * 2, (1, 0));
            assert_eq!(lone.decide(MS * 2, 1, false), Decision::Write);
        }
    }

    #[test]
    fn a_slow_disk_waits_for_the_acknowledged_producers_and_no_longer() {
        let mut scheduler = trained(AUTO, MS * 8, (100, 100));
        assert_eq!(scheduler.decide(MS, 50, true), Decision::WaitForCommit);
        let mut decide = |now, waiters| scheduler.decide(MS * now, waiters, false);
        assert_eq!(decide(8, 100), Decision::WaitUntil(MS * 12));
        assert_eq!(decide(11, 150), Decision::WaitUntil(MS * 13));
        assert_eq!(decide(12, 200), Decision::Write);
    }

    #[test]
    fn gathering_in_vain_becomes_rare() {
        let mut scheduler = trained(AUTO, MS * 8, (1, 1));
        let waits = (0..200).filter(|_| {
            let decision = scheduler.decide(MS * 8, 1, false);
            scheduler.handle_started(MS * 8, 1);
            decision != Decision::Write
        });
        assert_eq!(waits.count(), 10);
    }

    #[test]
    fn a_card_keeps_its_interval_for_independent_arrivals() {
        let mut scheduler = trained(CommitInterval::Auto { is_card: true }, MS / 2, (1, 1));
        assert_eq!(scheduler.decide(MS, 5, false), Decision::WaitUntil(MS * 5));
    }

    #[test]
    fn a_fixed_interval_ignores_the_measurements() {
        let mut none = trained(CommitInterval::Fixed(Duration::ZERO), MS * 8, (100, 100));
        assert_eq!(none.decide(MS, 1, true), Decision::Write);
        let mut long = trained(CommitInterval::Fixed(MS * 50), MS / 5, (1, 0));
        assert_eq!(long.decide(MS, 1, false), Decision::WaitUntil(MS * 50));
    }
}
