//! What a mirror knows of the time.
//!
//! `centre_clock.rs` compares the node's clock with the centre's, and `timing.rs` lets records wait
//! for evidence of their time. Only these files see the fields of [`Timekeeping`].

use std::time::Duration;

use kafka_lite::wall_clock::ClockStatus;
use mirror_policy::expiry::CentreTime;
use mirror_policy::limits::EVIDENCE_POLL_INTERVAL;
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use self::centre_clock::Clocks;
use self::timing::Timing;
use crate::lane::Lane;

mod centre_clock;
mod timing;

/// The time of the last input, and how far the wall clock can be trusted.
#[derive(Debug)]
pub(super) struct Timekeeping {
    last_input: Now,
    /// All timers up to here have been handled.
    last_timeout: Duration,
    clocks: Clocks,
    timing: Timing,
}

impl Timekeeping {
    pub(super) fn new(now: &Now) -> Self {
        Self {
            last_input: *now,
            last_timeout: Duration::ZERO,
            clocks: Clocks::default(),
            timing: Timing::default(),
        }
    }

    pub(super) fn handle_input(&mut self, now: &Now) {
        self.last_input = *now;
    }

    pub(super) fn handle_timeout(&mut self, now: &Now) {
        self.last_timeout = now.monotonic;
    }

    /// The present, for methods that are not given it.
    pub(super) const fn last_input(&self) -> &Now {
        &self.last_input
    }

    pub(super) const fn last_timeout(&self) -> Duration {
        self.last_timeout
    }

    /// The earliest of `timers` that has not been handled.
    pub(super) fn next_timer(
        &self,
        timers: impl Iterator<Item = Option<Duration>>,
    ) -> Option<Duration> {
        timers.flatten().filter(|at| *at > self.last_timeout).min()
    }

    /// What the node knows about its clock.
    pub(super) fn own_clock(&self) -> &ClockStatus {
        &self.clocks.own
    }

    /// `now` with the known error of the wall clock removed.
    pub(super) fn corrected(&self, now: &Now) -> Now {
        self.clocks.corrected(now)
    }

    /// The best estimate of the centre's clock.
    pub(super) fn centre_time(&self, now: &Now) -> CentreTime {
        let own = &self.clocks.own;
        let ahead_ms = own.ahead_of_centre_ms.unwrap_or(-own.shift_ms);
        CentreTime {
            monotonic: now.monotonic,
            wall_ms: now.wall_ms.saturating_sub(ahead_ms),
            is_confirmed: own.ahead_of_centre_ms.is_some() || !own.is_in_doubt,
        }
    }

    /// Whether the centre's clock is to be read although no record waits.
    pub(super) fn wants_link(&self) -> bool {
        self.clocks.wants_link(&self.last_input)
    }

    pub(super) fn handle_disconnected(&mut self) {
        self.clocks.handle_disconnected();
    }

    /// The request for the centre's clock will get no response.
    pub(super) fn handle_request_lost(&mut self) {
        self.clocks.handle_lost(&self.last_input);
    }

    /// The response to a status record that left at `sent_at` may show the centre's clock.
    pub(super) fn handle_status_response(
        &mut self,
        now: &Now,
        sent_at: Duration,
        centre_ms: Option<i64>,
    ) {
        self.clocks.is_status_untimed = centre_ms.is_none();
        if let Some(centre_ms) = centre_ms {
            self.clocks.handle_centre_time(now, sent_at, centre_ms);
        }
    }

    /// A status record has failed, so the centre's clock needs a request of its own.
    pub(super) fn handle_status_failed(&mut self) {
        self.clocks.is_status_untimed = true;
    }

    /// The centre has replaced the timestamps of a lane's delayed records.
    pub(super) fn handle_restamped(&mut self, lane: &Lane) {
        self.clocks.restamped_topic = Some(lane.topic.clone());
    }

    /// Takes over a lane's count of marked records that the centre has stored.
    pub(super) fn collect_marked(&mut self, lane: &mut Lane) {
        self.timing.marked_count += std::mem::take(&mut lane.marked_count);
    }

    /// Whether records may still wait for evidence of their time.
    pub(super) fn may_await_evidence(&self) -> bool {
        !self.timing.wait.is_over()
    }

    /// Whether the next records of a lane wait for it.
    pub(super) fn is_held(&self, key: LaneKey) -> bool {
        self.timing.held.contains(&key)
    }

    /// When the lanes that wait are reviewed next.
    pub(super) fn evidence_timeout(&self) -> Option<Duration> {
        (!self.timing.held.is_empty()).then(|| self.last_input.monotonic + EVIDENCE_POLL_INTERVAL)
    }
}
