//! The pause after an attempt that has cost bytes and was refused.
//!
//! A back-off bounds the number of attempts, whatever they cost. Here each byte is paid for with
//! time. The pause is also bounded by the age of the refusal, so a short one delays little.

use std::time::Duration;

use crate::limits::{REFUSAL_DAY_BYTES, REFUSAL_GAP, REFUSALS_FREE, SLOWEST_LINK_BYTES};

/// The pause is at most the age of the refusal for each this many bytes of an attempt.
const BYTES_PER_AGE: u32 = 16 << 10;

/// The bytes count between an eighth and three times of that.
const WEIGHT_BYTES: (u32, u32) = (2 << 10, 48 << 10);

/// Tasks take no turns during a shorter refusal.
const TURNS_FREE_TIME: Duration = Duration::from_secs(30);

/// Refusals in a row. Replace it with the default after a success.
#[derive(Clone, Copy, Debug, Default)]
pub struct Streak {
    failures: u32,
    since: Duration,
    /// When the next attempt is expected.
    pub until: Duration,
}

impl Streak {
    /// Notes a refused attempt of this many bytes; returns the least pause before the next one.
    pub fn fail(&mut self, now: Duration, bytes: u64) -> Duration {
        let sending = Duration::from_secs(bytes.div_euclid(SLOWEST_LINK_BYTES));
        if self.failures == 0 || now > self.until + REFUSAL_GAP + sending {
            (self.failures, self.since) = (0, now);
        }
        self.failures = self.failures.saturating_add(1);
        let weight = saturated(bytes).clamp(WEIGHT_BYTES.0, WEIGHT_BYTES.1);
        let pause = match self.is_standing() {
            true => price(bytes).min(self.age(now).saturating_mul(weight) / BYTES_PER_AGE),
            false => Duration::ZERO,
        };
        self.until = now + pause;
        pause
    }

    /// Refusals so far.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether the free attempts are used up.
    #[must_use]
    pub fn is_standing(&self) -> bool {
        self.failures > REFUSALS_FREE
    }

    /// Time since the first refusal.
    #[must_use]
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.since)
    }
}

/// Attempts of any number of tasks that meet the same refusal, and share its cost.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turns {
    streak: Streak,
    last: Duration,
}

impl Turns {
    /// Notes a refused attempt of this many bytes; returns when that task may make its next one.
    pub fn take(&mut self, now: Duration, bytes: u64) -> Duration {
        let pause = self.streak.fail(now, bytes);
        self.last = match self.streak.age(now) < TURNS_FREE_TIME {
            true => now,
            false => self.last.max(now) + pause,
        };
        self.last
    }
}

/// The time in which [`REFUSAL_DAY_BYTES`] a day pay for these bytes.
pub fn price(bytes: u64) -> Duration {
    Duration::from_secs(86_400).saturating_mul(saturated(bytes)) / REFUSAL_DAY_BYTES
}

fn saturated(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Turns};

    #[test]
    fn attempts_stay_rare_and_regular_for_any_number_of_tasks() {
        let day = Duration::from_secs(86_400);
        for tasks in [1, 20, 200] {
            let (mut turns, mut due) = (Turns::default(), vec![Duration::ZERO; tasks]);
            let (mut now, mut attempts) = (Duration::ZERO, 0);
            while now < day * 3 {
                let next = due.iter_mut().min().unwrap();
                assert!(*next < now + Duration::from_secs(1500));
                now = *next;
                *next = turns.take(now, 8 << 10).max(now + Duration::from_secs(10));
                attempts += u32::from(now > day * 2);
            }
            assert!((60..=63).contains(&attempts), "{tasks}: {attempts}");
        }
    }
}
