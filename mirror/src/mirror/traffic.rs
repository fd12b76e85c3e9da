//! When the link may be used, and for how many bytes.
//!
//! The operator sets the pause, the windows, the rate and the monthly cap (`usage.rs`). The link
//! sets the send window. The centre sets sizes and quotas (`centre_limits.rs`), and its refusals
//! cause pauses (`refused.rs`). Only these files see the fields of [`Traffic`].

use std::ops::RangeInclusive;
use std::time::Duration;

use mirror_client::Link;
use mirror_policy::brokers::Address;
use mirror_policy::limits::REQUEST_BYTES_MAX;
use mirror_policy::pace::{Pace, Passage};
use mirror_policy::time::Now;
use mirror_state::progress::Usage;

use self::centre_limits::CentreLimits;
use self::refused::Refusals;
use crate::lane::Lane;
use crate::options::Options;
use crate::purpose::Purpose;
use crate::schedule::{Gate, Schedule};

mod centre_limits;
mod refused;
mod replica_watch;
mod usage;

/// All limits on what a mirror sends.
#[derive(Debug)]
pub(super) struct Traffic {
    is_paused: bool,
    is_stopping: bool,
    schedule: Schedule,
    /// The link's bytes, sent and received, that the schedule has counted.
    counted_bytes: u64,
    was_month_spent: bool,
    pace: Pace,
    centre_limits: CentreLimits,
    refusals: Refusals,
}

impl Traffic {
    pub(super) fn new(options: &Options, usage: Usage) -> Self {
        Self {
            is_paused: false,
            is_stopping: false,
            schedule: Schedule::new(options, usage),
            counted_bytes: 0,
            was_month_spent: false,
            pace: Pace::new(options.rate_bytes_per_second),
            centre_limits: CentreLimits::default(),
            refusals: Refusals::default(),
        }
    }

    /// Returns whether that is a change.
    pub(super) fn set_paused(&mut self, is_paused: bool) -> bool {
        std::mem::replace(&mut self.is_paused, is_paused) != is_paused
    }

    pub(super) const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Nothing more is sent, and the count of bytes is stored without delay.
    pub(super) fn begin_stop(&mut self) {
        self.is_stopping = true;
        self.schedule.is_flushing = true;
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(super) fn may_connect(&self, now: &Now) -> bool {
        !self.is_paused && !self.is_stopping && self.shut_until(now).is_none()
    }

    /// Whether a request may leave now, by the rate, the monthly cap and the windows.
    pub(super) fn gate(&self, now: &Now) -> Gate {
        self.schedule.gate(now)
    }

    /// See [`Schedule::shut_until`].
    pub(super) fn shut_until(&self, now: &Now) -> Option<Duration> {
        self.schedule.shut_until(now)
    }

    /// See [`Schedule::opens_at`].
    pub(super) fn opens_at(&self, now: &Now) -> Option<Duration> {
        self.schedule.opens_at(now)
    }

    /// Spends the rate on these bytes.
    pub(super) fn spend(&mut self, now: &Now, bytes: u64) {
        self.schedule.spend(now, bytes);
    }

    /// Counts the link's new bytes for the month. Returns the count when it is to be stored.
    fn poll_usage(&mut self, now: &Now, link: &Link<Purpose>) -> Option<Usage> {
        let bytes = link.sent_bytes.saturating_add(link.received_bytes);
        let new_bytes = bytes.saturating_sub(self.counted_bytes);
        if new_bytes > 0 {
            self.counted_bytes = bytes;
            self.schedule.count(now, new_bytes);
        }
        self.schedule.poll_write(now)
    }

    pub(super) fn handle_usage_not_written(&mut self) {
        self.schedule.handle_not_written();
    }

    /// Whether the month's bytes have run out since the last call.
    pub(super) fn poll_month_spent(&mut self, now: &Now) -> bool {
        let is_spent = self.schedule.is_month_spent(now);
        !std::mem::replace(&mut self.was_month_spent, is_spent) && is_spent
    }

    /// The bytes of this month: those of this shard, and those of the cluster's other shards.
    pub(super) fn month_bytes(&self) -> (u64, u64) {
        (self.schedule.usage().bytes, self.schedule.others_bytes)
    }

    /// A source has this priority. Once priorities differ, the send window is kept shorter.
    pub(super) fn add_priority(&mut self, priority: u8) {
        self.pace.has_priorities |= priority > 0;
    }

    /// Whether a lane's batches do not wait for what is on the link.
    pub(super) const fn is_urgent(&self, lane: &Lane) -> bool {
        self.pace.has_priorities && lane.priority == 0
    }

    /// The bytes of records for a lane's next batch: within `wanted`, unless a limit is lower.
    pub(super) fn record_bytes(&self, lane: &Lane, wanted: RangeInclusive<usize>) -> usize {
        let uncompressed = |link_bytes: u64| {
            let link_bytes = usize::try_from(link_bytes).unwrap_or(usize::MAX);
            link_bytes.saturating_mul(lane.density)
        };
        uncompressed(self.pace.large_batch_bytes())
            .clamp(*wanted.start(), *wanted.end())
            .min(uncompressed(self.pace.bytes_max()))
            .min(self.schedule.batch_bytes_max())
    }

    /// The most bytes of batches in one request to a broker.
    pub(super) fn request_bytes_max(&self, broker: &Address) -> usize {
        REQUEST_BYTES_MAX
            .min(self.schedule.batch_bytes_max())
            .min(self.centre_limits.unanswered_bytes_max(broker))
    }

    /// Whether the send window lets a request begin with this batch. An idle link takes any size.
    pub(super) fn admits_first_batch(&self, bytes: usize) -> bool {
        self.pace.is_clear() || self.pace.has_room(bytes)
    }

    /// Whether it lets a request grow to this size.
    pub(super) fn admits_request(&self, bytes: usize) -> bool {
        self.pace.has_room(bytes)
    }

    /// A Produce request with this many bytes of batches leaves.
    pub(super) fn handle_sent(&mut self, now: &Now, bytes: u64) -> Passage {
        self.pace.handle_sent(now, bytes)
    }

    /// It will get no response.
    pub(super) fn handle_lost(&mut self, load: Passage) {
        self.pace.handle_lost(load);
    }

    /// A lane's target has accepted a batch of this size.
    pub(super) fn handle_accepted(&mut self, lane: &Lane, bytes: usize) {
        if let Some(size) = self.centre_limits.sizes.get_mut(&lane.target_topic) {
            size.handle_accepted(bytes);
        }
    }

    /// Whether the metadata of a refused partition is due.
    pub(super) fn wants_link(&self, now: &Now) -> bool {
        self.refusals.wants_link(now)
    }

    /// All timers, because the caller skips those that it has handled.
    pub(super) fn timers(&self, now: &Now, is_link_wanted: bool) -> [Option<Duration>; 3] {
        let gate = match self.gate(now) {
            Gate::ClosedUntil(until) if is_link_wanted => Some(until),
            Gate::ClosedUntil(_) | Gate::Open => None,
        };
        [
            gate,
            self.schedule.poll_timeout(),
            self.refusals.poll_timeout(),
        ]
    }
}
