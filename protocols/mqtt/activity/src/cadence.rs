//! How often a topic has messages, and when it counts as quiet.
//!
//! A mean alone misjudges both a sensor that was once off for days and a logger that sends in
//! bursts. So a single long gap is an outage and is left out, while one that recurs is usual.

use serde::{Deserialize, Serialize};

/// The averages cover at least this many gaps, this much time and two usual gaps, once a topic has
/// had them. At twice as much, the older half is dropped.
const WINDOW: (u32, i64) = (16, 300_000);

/// A topic is quiet after this many of its usual gaps, and this much time.
const QUIET_AFTER: (i64, i64) = (3, 30_000);

/// The gaps between the recent messages of one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cadence {
    /// The sum of the gaps, and their number.
    span_ms: i64,
    gaps: u32,
    /// The longest gap in the older half, and in the newer.
    longest_ms: [i64; 2],
    /// A gap of the newer half that was left out, or 0.
    outage_ms: i64,
}

fn is_overdue(age_ms: i64, usual_ms: i64) -> bool {
    age_ms > usual_ms.saturating_mul(QUIET_AFTER.0).max(QUIET_AFTER.1)
}

impl Cadence {
    /// The longest usual time between two messages; `None` after the first.
    #[must_use]
    pub fn interval_ms(&self) -> Option<i64> {
        let mean_ms = self.span_ms.checked_div(self.gaps.into())?;
        Some(self.longest_ms.into_iter().fold(mean_ms, i64::max))
    }

    /// Messages a minute. It falls once the next message is late.
    #[must_use]
    pub fn rate(&self, age_ms: Option<i64>) -> Option<f64> {
        let late_ms = age_ms?.saturating_sub(self.interval_ms()?).max(0);
        let time_ms = self.span_ms.saturating_add(late_ms).max(1000);
        Some(f64::from(self.gaps) * 60_000.0 / time_ms as f64)
    }

    /// The mean of the gaps, in microseconds.
    #[must_use]
    pub fn mean_gap_us(&self) -> u64 {
        let span_us = self.span_ms.unsigned_abs().saturating_mul(1000);
        span_us.checked_div(self.gaps.into()).unwrap_or(0)
    }

    /// The number of messages, until the older half of their gaps is first dropped.
    #[must_use]
    pub fn message_count(&self) -> Option<u64> {
        (self.longest_ms[0] == 0).then_some(u64::from(self.gaps) + 1)
    }

    /// Whether several messages are overdue.
    #[must_use]
    pub fn is_quiet(&self, age_ms: Option<i64>) -> bool {
        let both = age_ms.zip(self.interval_ms());
        both.is_some_and(|(age_ms, usual_ms)| is_overdue(age_ms, usual_ms))
    }

    /// Counts a message that has come this long after the last.
    pub(super) fn add(&mut self, gap_ms: i64) {
        if self.gaps == 1 && is_overdue(self.span_ms, gap_ms) {
            // The first gap had nothing to be compared with.
            *self = Self {
                outage_ms: self.span_ms,
                ..Self::default()
            };
        }
        if !self.is_quiet(Some(gap_ms)) {
            self.count(gap_ms);
        } else if let earlier_ms @ 1.. = std::mem::replace(&mut self.outage_ms, gap_ms) {
            self.count(earlier_ms.min(gap_ms));
            self.count(earlier_ms.min(gap_ms));
        }
        let window_ms = self
            .interval_ms()
            .unwrap_or(0)
            .saturating_mul(2)
            .max(WINDOW.1);
        let half = Self {
            span_ms: self.span_ms >> 1,
            gaps: self.gaps >> 1,
            longest_ms: [self.longest_ms[1], 0],
            outage_ms: 0,
        };
        if self.gaps.is_multiple_of(2) && half.gaps >= WINDOW.0 && half.span_ms >= window_ms {
            *self = half;
        }
    }

    /// Counts a message of a backlog, this long before the last.
    pub(super) fn add_earlier(&mut self, distance_ms: i64) {
        if distance_ms <= self.span_ms || self.gaps < WINDOW.0 && self.outage_ms == 0 {
            self.span_ms = self.span_ms.max(distance_ms);
            self.gaps = self.gaps.saturating_add(1);
        }
    }

    fn count(&mut self, gap_ms: i64) {
        self.span_ms = self.span_ms.saturating_add(gap_ms);
        self.gaps = self.gaps.saturating_add(1);
        self.longest_ms[1] = self.longest_ms[1].max(gap_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::Cadence;

    /// Each run is a number of gaps and their length in seconds.
    fn after(runs: &[(usize, i64)]) -> Cadence {
        let mut cadence = Cadence::default();
        for (count, seconds) in runs {
            (0..*count).for_each(|_| cadence.add(seconds * 1000));
        }
        cadence
    }

    #[test]
    fn outages_change_neither_the_rate_nor_the_limit() {
        let off = (1, 259_200);
        for before in [
            &[][..],
            &[(1, 10)],
            &[(500, 10)],
            &[(50, 10), off, (100, 10)],
        ] {
            let cadence = after(&[before, &[off, (20, 10)]].concat());
            assert_eq!(cadence.rate(Some(0)), Some(6.0));
            assert!(cadence.is_quiet(Some(31_000)) && !cadence.is_quiet(Some(29_000)));
        }
    }

    #[test]
    fn bursts_and_a_changed_interval_become_usual() {
        for (size, bursts) in [(19, 2), (19, 50), (1, 50), (999, 9)] {
            let cadence = after(&[(1, 600), (size, 0)].repeat(bursts));
            assert_eq!(cadence.interval_ms(), Some(600_000), "{size} {bursts}");
        }
        assert_eq!(after(&[(900, 1), (2, 300)]).interval_ms(), Some(300_000));
        assert_eq!(
            after(&[(40, 300), (5000, 1)])
                .interval_ms()
                .map(|ms| ms < 1100),
            Some(true)
        );
    }
}
