//! What a node knows about its clock, and how long records wait for it to know more.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{ClockTag, Corrections};

/// A smaller move of the wall clock is no step. The nodes of a cluster may differ by almost this.
pub const STEP_MIN_MS: u64 = 5000;

/// A clock is wrong if it differs by more from the centre's, whose responses take time to arrive.
pub const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The longest wait for evidence. It is also the longest pause between two attempts to connect, so
/// the connection that brings the centre's time opens within it.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The wait of a node whose own clock is confirmed, and that lacks only another node's periods.
const PEER_WAIT: Duration = Duration::from_secs(5);

/// A backlog waits anew if nothing has left for this long, and its first record is this old.
const OUTAGE_MIN: Duration = Duration::from_secs(60);

/// The timestamps that a Kafka producer has probably just read from this machine's clock: those of
/// its last minute, but none from before `since_ms`, its boot or its last step. `now_ms` may be the
/// time of a cluster, from which the machine's differs a little.
#[must_use]
pub fn own_clock_times(since_ms: i64, now_ms: i64) -> RangeInclusive<i64> {
    let first_ms = now_ms.saturating_sub_unsigned(CLOCK_TOLERANCE_MS);
    first_ms.max(since_ms)..=now_ms.saturating_add_unsigned(STEP_MIN_MS)
}

/// What follows from a node's timeline until its next change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockStatus {
    /// The tag for the batches that are stamped now; [`ClockTag::NONE`] until a period has begun.
    pub tag: ClockTag,
    /// The errors of stored timestamps.
    pub corrections: Corrections,
    /// What must be added to the clock to get the true time, as far as that is known.
    pub shift_ms: i64,
    /// How far the clock is ahead of the centre's, if that is known; negative if it is behind.
    pub ahead_of_centre_ms: Option<i64>,
    /// A time service or a centre confirms `shift_ms`, and nothing contradicts it.
    pub is_confirmed: bool,
    /// The earliest time from which the site is known to have had power until now, by this clock.
    pub running_since_ms: Option<i64>,
    /// No time service keeps this machine's clock now.
    pub is_in_doubt: bool,
    /// The machine has a time service, whether or not that reaches a server now.
    pub has_time_service: bool,
}

impl ClockStatus {
    /// Whether a timestamp that has just arrived from another machine is from the present boot,
    /// by this clock. After a power cut that the clock has not counted, it would be ahead.
    #[must_use]
    pub fn fits(&self, now_ms: i64, timestamp_ms: i64) -> bool {
        Some(timestamp_ms) >= self.running_since_ms
            && timestamp_ms <= now_ms.saturating_add_unsigned(CLOCK_TOLERANCE_MS)
    }

    /// [`Self::ahead_of_centre_ms`], if it is more than the tolerance.
    #[must_use]
    pub fn disagreement_ms(&self) -> Option<i64> {
        (self.ahead_of_centre_ms).filter(|ahead_ms| ahead_ms.unsigned_abs() > CLOCK_TOLERANCE_MS)
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Unused,
    Waiting {
        since: Duration,
        backlog_age: Duration,
    },
    Over {
        last_sent_at: Duration,
    },
}

/// Keeps the backlog of a mirror or a bridge from overtaking the evidence for its times.
///
/// A lost connection does not restart a wait, so a link that keeps failing still carries records.
#[derive(Clone, Copy, Debug, Default)]
pub struct EvidenceWait {
    phase: Phase,
    is_confirmed: bool,
    has_time_service: bool,
    is_centre_expected: bool,
}

impl EvidenceWait {
    /// The node's status has changed.
    pub const fn handle_status(&mut self, status: &ClockStatus) {
        if status.is_confirmed || self.is_confirmed {
            self.restart();
        }
        self.is_confirmed = status.is_confirmed;
        self.has_time_service = status.has_time_service;
    }

    /// Says whether a reading of the centre's clock is due to arrive.
    pub const fn set_centre_expected(&mut self, is_expected: bool) {
        self.is_centre_expected = is_expected;
    }

    /// The evidence has come. The next lack of it gets a wait of its own.
    pub const fn restart(&mut self) {
        self.phase = Phase::Unused;
    }

    /// Whether a record of this age must wait, which lacks evidence and could be sent now.
    pub fn holds(&mut self, now: Duration, age_ms: i64) -> bool {
        let backlog_age = Duration::from_millis(age_ms.max(0).unsigned_abs());
        let begins = match self.phase {
            Phase::Unused => true,
            Phase::Waiting { .. } => false,
            Phase::Over { last_sent_at } => {
                backlog_age.min(now.saturating_sub(last_sent_at)) >= OUTAGE_MIN
            }
        };
        if begins {
            self.phase = Phase::Waiting {
                since: now,
                backlog_age,
            };
        }
        let is_held = self.is_waiting(now);
        if !is_held {
            self.phase = Phase::Over { last_sent_at: now };
        }
        is_held
    }

    /// Whether a wait has begun and has not reached its limit.
    #[must_use]
    pub fn is_waiting(&self, now: Duration) -> bool {
        let Phase::Waiting { since, backlog_age } = self.phase else {
            return false;
        };
        let limit = if self.is_centre_expected {
            WAIT_MAX
        } else if self.is_confirmed {
            PEER_WAIT
        } else if self.has_time_service {
            WAIT_MAX
        } else {
            // No source is known. One that doubles its pauses is late by at most the outage.
            backlog_age.min(WAIT_MAX)
        };
        now < since + limit
    }

    /// Whether records without evidence are being sent.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Over { .. })
    }
}
