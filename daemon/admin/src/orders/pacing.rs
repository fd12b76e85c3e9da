//! When the orders are read next: by the interval, or at once if records wait for that.

use std::time::{Duration, Instant};

use daemon_node::site::SiteState;
use fleet::limits::WANTED_READ_PAUSE;
use kafka_lite::backoff::Backoff;
use kafka_lite::random::Random;
use mirror_policy::limits::RECONNECT_PAUSE;
use tokio::time::{sleep, timeout};

/// The longest pause of a new node that reaches the centre, and still holds its records.
const HOLDING_PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Pacing {
    interval: Duration,
    longest: Duration,
    random: Random,
    /// Rounds in a row that have failed.
    failures: u32,
    backoff: Backoff,
    /// Grows while rounds that records have asked for follow each other.
    wanted_backoff: Backoff,
    was_wanted: bool,
}

impl Pacing {
    /// `longest` is the longest pause after failures.
    pub(super) fn new(interval: Duration, longest: Duration) -> Self {
        Self {
            interval,
            longest,
            random: daemon_outbound::jitter(),
            failures: 0,
            backoff: Backoff::default(),
            wanted_backoff: Backoff::default(),
            was_wanted: false,
        }
    }

    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether waiting records have ended the last pause.
    pub(super) const fn was_wanted(&self) -> bool {
        self.was_wanted
    }

    /// Returns the pause after a round.
    pub(super) fn handle_round(&mut self, has_failed: bool, is_holding: bool) -> Duration {
        if !has_failed && (self.failures > 0 || !is_holding) {
            self.backoff.reset();
        }
        self.failures = if has_failed {
            self.failures.saturating_add(1)
        } else {
            0
        };
        let (first, longest) = match (is_holding, has_failed) {
            (true, true) => RECONNECT_PAUSE,
            (true, false) => (RECONNECT_PAUSE.0, self.interval.min(HOLDING_PAUSE_MAX)),
            (false, true) if !self.was_wanted => (self.interval, self.longest),
            (false, _) => return self.interval,
        };
        self.backoff.fail(&mut self.random, first, longest)
    }

    /// Sleeps for `pause`, or until a mirror or bridge waits for the orders.
    pub(super) async fn wait(&mut self, site: &SiteState, pause: Duration) {
        let began = Instant::now();
        let follows_wanted = self.was_wanted;
        let wanted = async {
            while !site.are_orders_wanted() {
                site.orders_wanted().notified().await;
            }
        };
        self.was_wanted = timeout(pause, wanted).await.is_ok();
        let (first, longest) = WANTED_READ_PAUSE;
        if !self.was_wanted || !follows_wanted || began.elapsed() >= first {
            self.wanted_backoff.reset();
            return;
        }
        sleep(
            self.wanted_backoff
                .fail_without_jitter(first, longest)
                .min(pause),
        )
        .await;
    }
}
