//! Makes limits visible: a counter per limit, and a rate-limited warning that says what to change.
//!
//! Each limit that refuses, drops or disconnects is a `static` [`Limit`]. Any thread may call
//! [`Limit::reached`]. The first event is logged at once; further ones within
//! [`daemon_runtime::event_rate::WARNING_INTERVAL`] are only counted, and the next line reports how
//! many were suppressed.
//!
//! Invariants        1. every event is in `sluice_limit_reached_total`.
//!                   2. every event is in the log, as its own line or in a `suppressed` count, as
//!                      long as [`log_suppressed`] is called now and then.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, Once};
use std::time::{Duration, Instant};

use daemon_runtime::event_rate::EventRate;
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{Collector, Family, Kind};
use health::incidents::LimitFacts;
use tracing::warn;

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
    events: EventRate,
    /// The detail of a recent event, for `sluice status`.
    example: Mutex<String>,
    next_example_ms: AtomicU64,
    last_event_ms: AtomicU64,
    registration: Once,
}

impl Limit {
    /// A limit that has not been reached.
    pub const fn new(name: &'static str, effect: &'static str, remedy: &'static str) -> Self {
        Self {
            name,
            effect,
            remedy,
            events: EventRate::new(),
            example: Mutex::new(String::new()),
            next_example_ms: AtomicU64::new(0),
            last_event_ms: AtomicU64::new(0),
            registration: Once::new(),
        }
    }

    /// Counts one event and logs it unless a warning was logged recently. `detail` says who was
    /// affected and the limit's value; it is formatted at most about once a second.
    pub fn reached(&'static self, detail: impl Display) {
        let now_ms = self.note_event();
        let suppressed = self.events.record(Duration::from_millis(now_ms));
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
        self.note_event();
        self.events.count();
    }

    /// Returns the time of the event.
    fn note_event(&'static self) -> u64 {
        self.register();
        let now_ms = u64::try_from(EPOCH.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_event_ms.store(now_ms, Ordering::Relaxed);
        now_ms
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
        let total = limit.events.total();
        collector.number(&REACHED, &[("limit", limit.name)], total);
    }
}

/// The effect, the remedy and a recent event of the limit with this name.
pub fn describe(name: &str) -> Option<LimitFacts> {
    let limit = registered().into_iter().find(|one| one.name == name)?;
    let example = lock(&limit.example).clone();
    let last_ms = limit.last_event_ms.load(Ordering::Relaxed);
    Some(LimitFacts {
        age: EPOCH
            .elapsed()
            .saturating_sub(Duration::from_millis(last_ms)),
        effect: limit.effect,
        remedy: limit.remedy,
        example,
    })
}

fn registered() -> Vec<&'static Limit> {
    lock(&REGISTERED).clone()
}
