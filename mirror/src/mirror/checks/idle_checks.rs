//! When lanes that have nothing to send check their receipts.
//!
//! They do so when their connection has ended, and at intervals. Every byte of that is paid for
//! with time, so a centre that closes idle connections cannot make the checks expensive.

use std::time::Duration;

use mirror_policy::limits::{
    IDLE_CHECK_DEBT, IDLE_CHECK_INTERVAL, IDLE_CHECK_MONTH_BYTES, IDLE_CHECK_PATIENCE,
    IDLE_CHECK_SHARE,
};
use mirror_policy::time::Now;

use crate::lane::Lane;
use crate::mirror::Mirror;
use crate::mirror::waking::Fact;

const MONTH: Duration = Duration::from_secs(31 * 86_400);

/// The budget and the timers.
#[derive(Debug)]
pub(super) struct IdleChecks {
    time_per_byte: Duration,
    /// When the bytes so far are paid for.
    paid_at: Duration,
    /// While a round of checks is in progress: when it ends unless the centre responds.
    open_until: Option<Duration>,
    next_at: Duration,
    interval: Duration,
    /// Some lane may be unconfirmed.
    pub(super) is_pending: bool,
}

impl IdleChecks {
    pub(super) fn new(now: &Now, month_bytes_max: Option<u64>) -> Self {
        let share = month_bytes_max
            .unwrap_or(u64::MAX)
            .div_euclid(IDLE_CHECK_SHARE);
        let month_bytes = u32::try_from(share.clamp(1, IDLE_CHECK_MONTH_BYTES));
        Self {
            time_per_byte: MONTH / month_bytes.unwrap_or(1),
            paid_at: now.monotonic,
            open_until: None,
            next_at: now.monotonic + IDLE_CHECK_INTERVAL.0,
            interval: IDLE_CHECK_INTERVAL.0,
            is_pending: false,
        }
    }

    pub(super) const fn is_open(&self) -> bool {
        self.open_until.is_some()
    }

    /// Starts a round whatever the budget, or extends the present one.
    pub(super) fn open(&mut self, now: &Now) {
        self.open_until = Some(now.monotonic + IDLE_CHECK_PATIENCE);
        self.is_pending = true;
    }

    /// Counts bytes, if a round has caused them.
    pub(super) fn charge(&mut self, now: &Now, bytes: u64) {
        if self.is_open() {
            let paid_at = self
                .paid_at
                .max(now.monotonic)
                .saturating_add(self.price(bytes));
            self.paid_at = paid_at.min(now.monotonic + IDLE_CHECK_DEBT.1);
        }
    }

    /// A link that carries many records can afford more checks.
    pub(super) fn handle_forwarded(&mut self, bytes: u64) {
        let earned = self.price(bytes.div_euclid(IDLE_CHECK_SHARE));
        self.paid_at = self.paid_at.saturating_sub(earned);
    }

    fn price(&self, bytes: u64) -> Duration {
        (self.time_per_byte).saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX))
    }

    /// When the present round ends, or the next one may start.
    pub(super) fn due_at(&self) -> Duration {
        match self.open_until {
            Some(until) => until,
            None if self.is_pending => self.paid_at.saturating_sub(IDLE_CHECK_DEBT.0),
            None => self.next_at.max(self.paid_at),
        }
    }
}

impl Mirror {
    /// Starts a round that is due, and interrupts one that may not continue.
    pub(in crate::mirror) fn advance_idle_checks(&mut self, now: &Now) {
        let may_connect = self.may_connect(now);
        let checks = &mut self.checks.idle;
        if !may_connect || checks.due_at() <= now.monotonic {
            checks.open_until = None;
        }
        if !may_connect || checks.due_at() > now.monotonic {
            return;
        }
        if !checks.is_pending {
            checks.interval = (checks.interval * 2).min(IDLE_CHECK_INTERVAL.1);
            checks.next_at = now.monotonic + checks.interval;
            // A lane that is sending would notice by itself.
            for lane in self.lanes.values_mut().filter(|lane| !lane.is_lagging()) {
                lane.receipt_state.confirmed_on = None;
            }
        }
        if self.lanes.values().any(Lane::is_unconfirmed) {
            checks.open(now);
            self.link.metadata.mark_all_stale();
            self.wake_all();
        }
    }

    /// Ends a round whose lanes are all confirmed.
    pub(in crate::mirror) fn end_idle_checks(&mut self) {
        let is_confirmed = !self.any_lane(Fact::IsUnconfirmed);
        let checks = &mut self.checks.idle;
        if checks.is_pending && is_confirmed {
            (checks.is_pending, checks.open_until) = (false, None);
        }
    }

    /// When [`Mirror::advance_idle_checks`] has something to do.
    pub(in crate::mirror) fn idle_checks_timeout(&self) -> Option<Duration> {
        let has_receipts = self.any_lane(Fact::HasReceipts);
        let shut_until = self
            .traffic
            .shut_until(self.time.last_input())
            .unwrap_or_default();
        let soon = self.time.last_timeout() + Duration::from_millis(1);
        has_receipts.then(|| self.checks.idle.due_at().max(shut_until).max(soon))
    }
}
