//! Limits the rate of warnings about an event that any thread may report.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Least time between two warnings about one limit: refused clients retry many times a second.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The rate rule: counts events and decides when a warning is due. It takes no lock, because a
/// limit may be reached for every record, on all shards.
#[derive(Debug, Default)]
pub struct EventRate {
    total: AtomicU64,
    suppressed: AtomicU64,
    next_warning_ms: AtomicU64,
}

impl EventRate {
    /// No event has happened.
    pub const fn new() -> Self {
        Self {
            total: AtomicU64::new(0),
            suppressed: AtomicU64::new(0),
            next_warning_ms: AtomicU64::new(0),
        }
    }

    /// The number of events.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Counts an event that needs no warning.
    pub fn count(&self) {
        self.total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an event. If it is to be logged, returns how many were suppressed before it.
    pub fn record(&self, now: Duration) -> Option<u64> {
        self.count();
        let due = self.take_if_due(now);
        if due.is_none() {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
        }
        due
    }

    /// Returns how many events were suppressed, if there are any and a warning is due.
    pub fn take_overdue(&self, now: Duration) -> Option<u64> {
        (self.suppressed.load(Ordering::Relaxed) > 0).then(|| self.take_if_due(now))?
    }

    fn take_if_due(&self, now: Duration) -> Option<u64> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let postpone = |due_ms| (ms(now) >= due_ms).then(|| ms(now + WARNING_INTERVAL));
        let order = Ordering::Relaxed;
        let taken = self.next_warning_ms.try_update(order, order, postpone);
        taken.ok().map(|_| self.suppressed.swap(0, order))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::EventRate;

    #[test]
    fn a_flood_is_logged_at_once_and_then_once_a_minute_with_the_suppressed_count() {
        let events = EventRate::new();
        let lines: Vec<(u64, u64)> = (5..=130)
            .filter_map(|second| Some((second, events.record(Duration::from_secs(second))?)))
            .collect();
        assert_eq!(lines, [(5, 0), (65, 59), (125, 59)]);
        assert_eq!(events.total(), 126);
    }

    #[test]
    fn the_rest_of_a_burst_is_reported_once_when_the_interval_has_passed() {
        let events = EventRate::new();
        assert_eq!(events.take_overdue(Duration::ZERO), None);
        let burst = [(); 3].map(|()| events.record(Duration::ZERO));
        assert_eq!(burst, [Some(0), None, None]);
        let checks = [59, 60, 61, 500].map(|at| events.take_overdue(Duration::from_secs(at)));
        assert_eq!(checks, [None, Some(2), None, None]);
        assert_eq!(events.record(Duration::from_secs(501)), Some(0));
    }
}
