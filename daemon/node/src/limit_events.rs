//! Makes limits visible: a counter per limit, and a rate-limited warning that says what to change.
//!
//! Each limit that refuses, drops or disconnects is a `static` [`Limit`]. Any thread may call
//! [`Limit::reached`]. The first event is logged at once; further ones within [`WARNING_INTERVAL`]
//! are only counted, and the next line reports how many were suppressed.
//!
//! Invariants        1. every event is in `sluice_limit_reached_total`.
//!                   2. every event is in the log, as its own line or in a `suppressed` count, as
//!                      long as [`log_suppressed`] is called now and then.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, Once};
use std::time::{Duration, Instant};

use health::incidents::LimitFacts;
use runtime::lock::lock;
use runtime::metrics::{Collector, Family, Kind};
use tracing::warn;

/// Least time between two warnings about one limit: refused clients retry many times a second.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Least time between two updates of a limit's example, which each format a detail and take a lock.
const EXAMPLE_INTERVAL_MS: u64 = 1000;

/// Characters of a detail that are logged: it may hold names that a client chose.
const DETAIL_CHARS_MAX: usize = 400;

static REGISTERED: Mutex<Vec<&'static Limit>> = Mutex::new(Vec::new());
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

static REACHED: Family = Family {
    name: "sluice_limit_reached_total",
    help: "Times that a limit refused, dropped or disconnected something, by limit.",
    kind: Kind::Counter,
};

/// A limit of the process.
#[derive(Debug)]
pub struct Limit {
    /// Value of the `limit` label and log field, in snake case.
    pub name: &'static str,
    /// What happens at the limit: the message of the warning.
    pub effect: &'static str,
    /// What the operator can do, with the key to change.
    pub remedy: &'static str,
    events: Events,
    /// The detail of a recent event, for `sluice status`.
    example: Mutex<String>,
    next_example_ms: AtomicU64,
    registration: Once,
}

impl Limit {
    /// A limit that has not been reached.
    pub const fn new(name: &'static str, effect: &'static str, remedy: &'static str) -> Self {
        Self {
            name,
            effect,
            remedy,
            events: Events::new(),
            example: Mutex::new(String::new()),
            next_example_ms: AtomicU64::new(0),
            registration: Once::new(),
        }
    }

    /// Counts one event and logs it unless a warning was logged recently. `detail` says who was
    /// affected and the limit's value; it is formatted at most about once a second.
    pub fn reached(&'static self, detail: impl Display) {
        self.register();
        let now = EPOCH.elapsed();
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let suppressed = self.events.record(now);
        if suppressed.is_none() && now_ms < self.next_example_ms.load(Ordering::Relaxed) {
            return;
        }
        let next_ms = now_ms.saturating_add(EXAMPLE_INTERVAL_MS);
        self.next_example_ms.store(next_ms, Ordering::Relaxed);
        let detail: String = detail.to_string().chars().take(DETAIL_CHARS_MAX).collect();
        if let Some(suppressed) = suppressed {
            self.warn(Some(&detail), suppressed);
        }
        *lock(&self.example) = detail;
    }

    /// Counts one event without logging it, for a caller with its own rate-limited line.
    pub fn count(&'static self) {
        self.register();
        self.events.total.fetch_add(1, Ordering::Relaxed);
    }

    /// As [`Limit::count`], with a detail that `sluice status` shows.
    pub fn count_with_example(&'static self, detail: &str) {
        self.count();
        *lock(&self.example) = detail.chars().take(DETAIL_CHARS_MAX).collect();
    }

    /// Exports the counter from now on, as 0 until the limit is reached: `increase()` in Prometheus
    /// misses the first event of a series that starts at 1.
    pub fn register(&'static self) {
        self.registration.call_once(|| lock(&REGISTERED).push(self));
    }

    fn warn(&self, detail: Option<&str>, suppressed: u64) {
        warn!(
            limit = self.name,
            detail, suppressed, "{}; {}", self.effect, self.remedy
        );
    }
}

/// Logs the events that were suppressed and that no later event has reported.
pub fn log_suppressed() {
    for limit in registered() {
        let suppressed = limit.events.take_overdue(EPOCH.elapsed());
        if let Some(suppressed) = suppressed {
            limit.warn(None, suppressed);
        }
    }
}

/// Adds the counters of all limits; they belong to the process, not to a shard.
pub fn collect(collector: &mut Collector) {
    for limit in registered() {
        let total = limit.events.total.load(Ordering::Relaxed);
        collector.number(&REACHED, &[("limit", limit.name)], total);
    }
}

/// The effect, the remedy and a recent event of the limit with this name.
pub fn describe(name: &str) -> Option<LimitFacts> {
    let limit = registered().into_iter().find(|one| one.name == name)?;
    let example = lock(&limit.example).clone();
    Some(LimitFacts {
        effect: limit.effect,
        remedy: limit.remedy,
        example,
    })
}

fn registered() -> Vec<&'static Limit> {
    lock(&REGISTERED).clone()
}

/// The rate rule: counts events and decides when a warning is due. It takes no lock, because a
/// limit may be reached for every record, on all shards.
#[derive(Debug)]
struct Events {
    total: AtomicU64,
    suppressed: AtomicU64,
    next_warning_ms: AtomicU64,
}

impl Events {
    const fn new() -> Self {
        Self {
            total: AtomicU64::new(0),
            suppressed: AtomicU64::new(0),
            next_warning_ms: AtomicU64::new(0),
        }
    }

    /// Counts an event. If it is to be logged, returns how many were suppressed before it.
    fn record(&self, now: Duration) -> Option<u64> {
        self.total.fetch_add(1, Ordering::Relaxed);
        let due = self.take_if_due(now);
        if due.is_none() {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
        }
        due
    }

    /// Returns how many events were suppressed, if there are any and a warning is due.
    fn take_overdue(&self, now: Duration) -> Option<u64> {
        (self.suppressed.load(Ordering::Relaxed) > 0).then(|| self.take_if_due(now))?
    }

    fn take_if_due(&self, now: Duration) -> Option<u64> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let postpone = |due_ms| (ms(now) >= due_ms).then(|| ms(now + WARNING_INTERVAL));
        let order = Ordering::Relaxed;
        let taken = self.next_warning_ms.fetch_update(order, order, postpone);
        taken.ok().map(|_| self.suppressed.swap(0, order))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Events;

    #[test]
    fn a_flood_is_logged_at_once_and_then_once_a_minute_with_the_suppressed_count() {
        let events = Events::new();
        let lines: Vec<(u64, u64)> = (5..=130)
            .filter_map(|second| Some((second, events.record(Duration::from_secs(second))?)))
            .collect();
        assert_eq!(lines, [(5, 0), (65, 59), (125, 59)]);
        assert_eq!(events.total.into_inner(), 126);
    }

    #[test]
    fn the_rest_of_a_burst_is_reported_once_when_the_interval_has_passed() {
        let events = Events::new();
        assert_eq!(events.take_overdue(Duration::ZERO), None);
        let burst = [(); 3].map(|()| events.record(Duration::ZERO));
        assert_eq!(burst, [Some(0), None, None]);
        let checks = [59, 60, 61, 500].map(|at| events.take_overdue(Duration::from_secs(at)));
        assert_eq!(checks, [None, Some(2), None, None]);
        assert_eq!(events.record(Duration::from_secs(501)), Some(0));
    }
}
