//! When a commit on flash is due.
//!
//! Invariant: a lone or steady append is due within [`STEADY_INTERVAL`].

use std::time::Duration;

use super::{POSITION_DELAY, STEADY_INTERVAL, Urgency};

/// Commits that an idle journal may write in a row: a command, its reply, and the steps of QoS 2.
const STEADY_BURST: u32 = 4;

/// Mean time between the additional commits for lone appends. A thousand sensors that each report
/// once a minute are all lone, and must not get a flush each.
const LONE_INTERVAL: Duration = Duration::from_millis(400);

/// Such commits in a row.
const LONE_BURST: u32 = 8;

/// Least wait on a cluster member. A reading and its retained copy may come from two leaders.
const REPLICA_DELAY: Duration = Duration::from_millis(2);

/// Positions that keep coming for this long are those of a reader with a backlog, and wait only as
/// long again. That bounds what a crash makes it repeat.
const POSITION_SPAN: Duration = Duration::from_secs(3);

/// A token bucket that cannot run into debt.
#[derive(Debug)]
struct Bucket {
    interval: Duration,
    burst: u32,
    /// When all tokens are back.
    full_at: Duration,
}

impl Bucket {
    fn new(interval: Duration, burst: u32) -> Self {
        Self {
            interval,
            burst,
            full_at: Duration::ZERO,
        }
    }

    fn next_token_at(&self) -> Duration {
        self.full_at
            .saturating_sub(self.interval * (self.burst - 1))
    }

    /// Whether there was a token.
    fn take(&mut self, now: Duration) -> bool {
        let has_token = self.next_token_at() <= now;
        self.full_at =
            (self.full_at.max(now) + self.interval).min(now + self.interval * self.burst);
        has_token
    }
}

/// The budget of one journal.
#[derive(Debug)]
pub(crate) struct FlushBudget {
    steady: Bucket,
    lone: Bucket,
    delay_min: Duration,
}

impl FlushBudget {
    pub(crate) fn new(is_cluster_member: bool) -> Self {
        Self {
            steady: Bucket::new(STEADY_INTERVAL, STEADY_BURST),
            lone: Bucket::new(LONE_INTERVAL, LONE_BURST),
            delay_min: REPLICA_DELAY * u32::from(is_cluster_member),
        }
    }

    /// When the open commit is due with one more append, if it was due at `before` without it.
    pub(crate) fn due_at(
        &mut self,
        now: Duration,
        urgency: Urgency,
        before: Option<Duration>,
    ) -> Duration {
        let (soonest, before) = (now + self.delay_min, before.unwrap_or(Duration::MAX));
        let steady = self.steady.next_token_at().max(soonest).min(before);
        assert!(steady <= now + STEADY_INTERVAL, "the budget has no debt");
        match urgency {
            Urgency::Prompt | Urgency::Awaited => now,
            Urgency::Lone if steady > soonest && self.lone.next_token_at() <= now => {
                self.lone.take(now);
                soonest
            }
            Urgency::Lone | Urgency::Steady => steady,
            Urgency::Paced(ms) => steady.min(now + Duration::from_millis(ms.into())),
            Urgency::POSITION if before.saturating_add(POSITION_SPAN) < now + POSITION_DELAY => {
                before.min(now + POSITION_SPAN)
            }
            Urgency::Within(ms) => before.min(now + Duration::from_millis(ms.into())),
        }
    }

    /// A commit starts. Returns whether it is within the budget.
    pub(crate) fn handle_commit(&mut self, now: Duration) -> bool {
        self.steady.take(now)
    }
}
