//! How much time lies between two times of a wall clock that may have been set in between.
//!
//! What it is        the one rule for gateways without a battery-backed clock, which begin in 1970
//!                   and jump to the present when somebody tells them the time.
//! What it is not    a clock.
//! Source            docs/internals/decisions/clocks.md.

mod arrival;
mod certificates;
mod corrections;
mod status;

pub use arrival::{
    ARRIVAL_HEADER, Arrival, DEVICE_AHEAD_MAX_MS, DEVICE_AHEAD_UNMARKED_MS, SKEW_HEADER, arrival_ms,
};
pub use certificates::CertificateTime;
pub use corrections::{CORRECTIONS_CONFIG, ClockTag, Correction, Corrections, PeriodCorrection};
pub use status::{CLOCK_TOLERANCE_MS, ClockStatus, EvidenceWait, STEP_MIN_MS, own_clock_times};

/// The client id of a mirror. It sets its clock by the append time in a Produce response, so a
/// broker whose own clock is wrong gives it the true time there.
pub const MIRROR_CLIENT_ID: &str = "sluice-mirror";

/// Times before 2001-09-09, ms since 1970, are those of a clock that was never set.
pub const CLOCK_SET_MS: i64 = 1_000_000_000_000;

/// A wall clock before this time (2024-01-01, ms since 1970) was never set: nothing goes by time.
pub const WALL_CLOCK_PLAUSIBLE_MS: i64 = 1_704_067_200_000;

/// Milliseconds from `from_ms` to `now_ms`, negative when it lies ahead; `None` when the clock was
/// set in between, so that nobody knows.
#[must_use]
pub const fn elapsed_ms(from_ms: i64, now_ms: i64) -> Option<i64> {
    if from_ms < CLOCK_SET_MS && now_ms >= CLOCK_SET_MS {
        return None;
    }
    Some(now_ms.saturating_sub(from_ms))
}

/// How slow a set clock can be that nothing confirms: 50 years. Timestamps in microseconds are
/// further ahead than that.
pub const UNCONFIRMED_LAG_MAX_MS: i64 = 50 * 365 * 86_400_000;

/// Tells how old the broker's own timestamps are. A plain time in ms since 1970 is such a clock.
pub trait ExpiryClock {
    /// The present time, ms since 1970.
    fn now_ms(&self) -> i64;

    /// The true present time, to about a second; `None` unless a time service or a centre shows it.
    fn confirmed_now_ms(&self) -> Option<i64> {
        None
    }

    /// The time by which another machine's timestamps are measured; `None` while it is unknown.
    fn remote_now_ms(&self) -> Option<i64> {
        self.confirmed_now_ms()
    }

    /// The true time of a timestamp, if this site's clock has shown it before the last boot.
    fn before_boot_ms(&self, _timestamp_ms: i64) -> Option<i64> {
        None
    }

    /// The least time that has passed since a timestamp; `None` if that is unknown.
    fn age_ms(&self, timestamp_ms: i64) -> Option<i64> {
        elapsed_ms(timestamp_ms, self.now_ms())
    }

    /// The likely age, for messages: to deliver a stale command does harm too.
    fn message_age_ms(&self, timestamp_ms: i64) -> Option<i64> {
        self.age_ms(timestamp_ms)
    }
}

impl ExpiryClock for i64 {
    fn now_ms(&self) -> i64 {
        *self
    }
}

impl<T: ExpiryClock + ?Sized> ExpiryClock for &T {
    fn now_ms(&self) -> i64 {
        T::now_ms(self)
    }

    fn confirmed_now_ms(&self) -> Option<i64> {
        T::confirmed_now_ms(self)
    }

    fn remote_now_ms(&self) -> Option<i64> {
        T::remote_now_ms(self)
    }

    fn before_boot_ms(&self, timestamp_ms: i64) -> Option<i64> {
        T::before_boot_ms(self, timestamp_ms)
    }

    fn age_ms(&self, timestamp_ms: i64) -> Option<i64> {
        T::age_ms(self, timestamp_ms)
    }

    fn message_age_ms(&self, timestamp_ms: i64) -> Option<i64> {
        T::message_age_ms(self, timestamp_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::{CLOCK_SET_MS, elapsed_ms};

    #[test]
    fn time_counts_on_either_side_of_the_setting_and_not_across() {
        let present = CLOCK_SET_MS + 5_000;
        assert_eq!(elapsed_ms(60_000, 90_000), Some(30_000));
        assert_eq!(elapsed_ms(CLOCK_SET_MS, present), Some(5_000));
        assert_eq!(elapsed_ms(CLOCK_SET_MS - 1, present), None);
        assert_eq!(elapsed_ms(-1, CLOCK_SET_MS), None);
        assert_eq!(
            elapsed_ms(present, 60_000),
            Some(60_000 - present),
            "a clock that lost its time"
        );
        assert_eq!(elapsed_ms(i64::MIN, 0), Some(i64::MAX));
    }
}
