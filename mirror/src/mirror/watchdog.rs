//! Decides when a link that is wanted has made no progress for too long.

use std::time::Duration;

use mirror_policy::limits::WATCHDOG_DOUBLINGS_MAX;
use mirror_policy::time::Now;

/// The deadline for the next progress. Each reset that does not help doubles the time.
#[derive(Debug)]
pub(super) struct Watchdog {
    timeout: Duration,
    /// When the link moved last, or began to be wanted.
    progressed_at: Duration,
    /// Resets since the last acknowledgement.
    futile_resets: u32,
    /// Something was to be sent or found out at the last input.
    was_wanted: bool,
}

impl Watchdog {
    pub(super) const fn new(now: &Now, timeout: Duration) -> Self {
        Self {
            timeout,
            progressed_at: now.monotonic,
            futile_resets: 0,
            was_wanted: false,
        }
    }

    pub(super) fn deadline(&self) -> Duration {
        self.progressed_at + self.timeout * (1 << self.futile_resets)
    }

    /// The link has moved, or something other than the link has kept it from moving.
    pub(super) fn restart(&mut self, now: &Now) {
        self.progressed_at = now.monotonic;
    }

    /// The time counts from when the link began to be wanted: one without work was not stuck.
    pub(super) fn set_wanted(&mut self, now: &Now, is_wanted: bool) {
        if is_wanted && !self.was_wanted {
            self.restart(now);
        }
        self.was_wanted = is_wanted;
    }

    /// The centre has acknowledged records.
    pub(super) fn handle_acknowledged(&mut self, now: &Now) {
        self.futile_resets = 0;
        self.restart(now);
    }

    /// All connections were closed because the deadline had passed.
    pub(super) fn handle_reset(&mut self, now: &Now) {
        self.futile_resets = (self.futile_resets + 1).min(WATCHDOG_DOUBLINGS_MAX);
        self.restart(now);
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Now, WATCHDOG_DOUBLINGS_MAX, Watchdog};

    const TIMEOUT: Duration = Duration::from_mins(1);

    fn at(seconds: u64) -> Now {
        Now {
            monotonic: Duration::from_secs(seconds),
            ..Now::default()
        }
    }

    #[test]
    fn only_the_start_of_a_demand_moves_the_deadline() {
        let mut watchdog = Watchdog::new(&at(0), TIMEOUT);
        watchdog.set_wanted(&at(500), true);
        watchdog.set_wanted(&at(530), true);
        assert_eq!(watchdog.deadline(), at(500).monotonic + TIMEOUT);
    }

    #[test]
    fn resets_double_the_time_up_to_a_limit_until_records_are_acknowledged() {
        let mut watchdog = Watchdog::new(&at(0), TIMEOUT);
        watchdog.handle_reset(&at(0));
        watchdog.restart(&at(0));
        assert_eq!(watchdog.deadline(), 2 * TIMEOUT);
        (0..100).for_each(|_| watchdog.handle_reset(&at(0)));
        assert_eq!(watchdog.deadline(), TIMEOUT * (1 << WATCHDOG_DOUBLINGS_MAX));
        watchdog.handle_acknowledged(&at(0));
        assert_eq!(watchdog.deadline(), TIMEOUT);
    }
}
