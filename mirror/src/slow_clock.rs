//! Finds the timestamps that this process took from a slow clock, once that clock is corrected.
//!
//! Invariants        1. only a jump ahead that undoes a known jump back is a correction: any other
//!                      may be the error. 2. no correct time since the process started is shifted.

use crate::limits::{CLOCK_OVERSHOOT_MAX_MS, FUTURE_MAX_MS};
use crate::time::Now;

/// A period counts in units of 1024 ms, so that it fits one field of an intent.
const UNIT_BITS: u32 = 10;

/// The times that a slow clock has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowPeriod {
    start: i64,
    length: i64,
}

impl SlowPeriod {
    /// Every encoded period is below this.
    pub(crate) const ENCODED_END: i64 = i64::MIN >> 1;

    fn new(first_ms: i64, last_ms: i64) -> Option<Self> {
        let start = first_ms >> UNIT_BITS;
        let length = (last_ms >> UNIT_BITS) + 1 - start;
        let fits = u32::try_from(start).is_ok() && (1..0x4000_0000).contains(&length);
        fits.then_some(Self { start, length })
    }

    pub(crate) const fn encode(self) -> i64 {
        i64::MIN | (self.length << 32) | self.start
    }

    pub(crate) const fn decode(encoded: i64) -> Self {
        Self {
            start: encoded & 0xffff_ffff,
            length: (encoded & i64::MAX) >> 32,
        }
    }

    pub(crate) const fn end_ms(self) -> i64 {
        (self.start + self.length) << UNIT_BITS
    }

    pub(crate) fn contains(self, timestamp: i64) -> bool {
        ((self.start << UNIT_BITS)..self.end_ms()).contains(&timestamp)
    }
}

/// Follows the jumps of the wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SlowClock {
    /// When the process started, according to the latest sample.
    origin_ms: i64,
    /// How far the clock is known to be behind since its last jump.
    behind_ms: i64,
    /// The timestamps to correct, and what to add to them, ms.
    pub(crate) correction: Option<(SlowPeriod, i64)>,
}

impl SlowClock {
    /// `error_ms` is how far the clock is ahead of the last trusted one; 0 if it is trusted.
    pub(crate) fn handle_sample(&mut self, now: &Now, error_ms: i64) {
        let running_ms = i64::try_from(now.monotonic.as_millis()).unwrap_or(0);
        let origin_ms = now.wall_ms - running_ms;
        let jump_ms = origin_ms - self.origin_ms;
        if jump_ms.abs() > FUTURE_MAX_MS {
            let overshoot_ms = jump_ms - self.behind_ms;
            let is_return = (-FUTURE_MAX_MS..=CLOCK_OVERSHOOT_MAX_MS).contains(&overshoot_ms);
            let last_ms = (now.wall_ms - jump_ms).min(origin_ms - FUTURE_MAX_MS);
            let period = SlowPeriod::new(self.origin_ms, last_ms);
            let period = period.filter(|_| self.behind_ms > 0 && is_return);
            self.correction = period.map(|period| (period, jump_ms));
            self.behind_ms = 0;
        }
        self.origin_ms = origin_ms;
        self.behind_ms = self.behind_ms.max(-error_ms);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Now, SlowClock, SlowPeriod};
    use crate::batching::Timestamps;

    const START: i64 = 1_795_500_000_000;
    const HOUR: i64 = 3_600_000;
    const MONTH: i64 = 720 * HOUR;

    /// One sample per hour: the true error of the clock, and the known one.
    fn correction(samples: &[(i64, i64)]) -> Option<(SlowPeriod, i64)> {
        let mut clock = SlowClock::default();
        for (hour, (error_ms, known_ms)) in (0_i64..).zip(samples) {
            let now = Now {
                monotonic: Duration::from_millis((hour * HOUR).unsigned_abs()),
                wall_ms: START + hour * HOUR + error_ms,
                ..Now::default()
            };
            clock.handle_sample(&now, *known_ms);
        }
        clock.correction
    }

    #[test]
    fn only_what_the_slow_clock_has_shown_is_shifted() {
        let (period, shift_ms) = correction(&[(-MONTH, -MONTH), (-MONTH, 0), (0, MONTH)]).unwrap();
        assert_eq!(shift_ms, MONTH);
        let shifted = [-1, 0, 2, 3].map(|hour| period.contains(START - MONTH + hour * HOUR));
        assert_eq!(shifted, [false, true, true, false]);
        for rule in [Timestamps::Shift(period), Timestamps::KeepAhead(START)] {
            assert_eq!(Timestamps::from_built_ms(rule.built_ms()), rule);
        }
        let (overlapping, _) = correction(&[(-HOUR, -HOUR), (-HOUR, 0), (0, HOUR)]).unwrap();
        assert!(!overlapping.contains(START));
    }

    #[test]
    fn a_jump_that_may_be_wrong_shifts_nothing() {
        assert_eq!(correction(&[(0, 0), (HOUR, HOUR)]), None);
        assert_eq!(correction(&[(-MONTH, -MONTH), (MONTH, MONTH)]), None);
        assert_eq!(correction(&[(0, -MONTH), (MONTH, 0), (0, -MONTH)]), None);
    }
}
