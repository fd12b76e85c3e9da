//! The wall clock of a shard: the system's on a single node, and the cluster time in a cluster.

use std::time::{SystemTime, UNIX_EPOCH};

use cluster::time::LocalTime;
use kafka_lite::wall_clock::{CLOCK_SET_MS, ClockTag, ExpiryClock};
use storage_policy::age::ClockHistory;
use storage_segments::disk::Clock;

use super::Shard;
use crate::clock;
use crate::peers::SharedTime;

impl Shard {
    /// The time for timestamps, ms since 1970. To decide whether something has expired, use
    /// [`Shard::expiry_clock`].
    pub fn wall_clock_ms(&self) -> i64 {
        match self.cluster_time() {
            Some(time) => time.now_ms(self.local_time()),
            None => clock::read_ms(self),
        }
    }

    /// The best known true time, ms since 1970. A relative time such as `-1h` counts from it
    /// wherever it is compared with corrected timestamps.
    pub fn corrected_now_ms(&self) -> i64 {
        self.wall_clock_ms()
            .saturating_add(self.clock_status().shift_ms)
    }

    /// The clock by which messages, sessions, offsets and transactional ids expire.
    pub fn expiry_clock(&self) -> &dyn ExpiryClock {
        self
    }

    /// Whether a majority agrees on the time. A single node always does.
    pub fn is_time_agreed(&self) -> bool {
        !self.is_clustered() || self.agreed_cluster_ms().is_some()
    }

    /// Whether no majority agrees on the time, or a single node's clock has jumped recently.
    pub fn is_time_disputed(&self) -> bool {
        !self.is_time_agreed() || self.distrusted_jump_ms() != 0
    }

    /// One sentence for the operator while the site's clock is set but not trusted.
    pub fn clock_problem(&self) -> Option<String> {
        let has_jumped = match self.is_clustered() {
            true => self.process.clock.has_jumped_in_run(),
            false => self.distrusted_jump_ms() != 0,
        };
        has_jumped.then(|| self.process.clock.problem())?
    }

    /// By how much [`Shard::wall_clock_ms`] may be wrong, because the nodes' clocks disagree or a
    /// single node's has jumped.
    pub(crate) fn clock_uncertainty_ms(&self) -> i64 {
        match self.cluster_time() {
            Some(time) => time.uncertainty_ms(),
            None => self.process.clock.distrusted_jump_ms().abs(),
        }
    }

    /// The latest time at which a file with this date may have been written.
    pub fn file_time_ms(&self, modified_ms: i64) -> i64 {
        let time = self.cluster_time().filter(|_| modified_ms >= CLOCK_SET_MS);
        modified_ms.saturating_add(time.map_or(0, SharedTime::largest_lag_ms))
    }

    /// This machine's own clocks.
    pub(crate) fn local_time(&self) -> LocalTime {
        LocalTime {
            monotonic: self.clock.now(),
            wall_ms: system_clock_ms(),
        }
    }

    /// The same, but in a cluster with the cluster time as the wall clock.
    pub(crate) fn site_time(&self) -> LocalTime {
        let now = self.local_time();
        let wall_ms = self
            .cluster_time()
            .map_or(now.wall_ms, |time| time.now_ms(now));
        LocalTime { wall_ms, ..now }
    }

    /// The cluster time, while a majority agrees on it.
    pub(crate) fn agreed_cluster_ms(&self) -> Option<i64> {
        self.cluster_time()?.agreed_ms(self.local_time())
    }

    /// How far a single node's clock has jumped while it is not trusted; else 0.
    pub fn distrusted_jump_ms(&self) -> i64 {
        if self.is_clustered() {
            // To a member, its own long absence looks like a jump.
            return 0;
        }
        // Only a reading reveals a jump.
        self.wall_clock_ms();
        self.process.clock.distrusted_jump_ms()
    }

    fn age_by(&self, timestamp_ms: i64, rule: fn(&ClockHistory, i64) -> i64) -> Option<i64> {
        if !self.is_time_agreed() {
            return 0_i64.age_ms(timestamp_ms);
        }
        // Read twice, because any shard may note a jump in between.
        let since_ms = self.process.clock.continuous_since_ms();
        let now_ms = clock::read_ms(self);
        let since_ms = since_ms.max(self.process.clock.continuous_since_ms());
        // It is 0 until the history has started.
        match since_ms > 0 && (since_ms..=now_ms).contains(&timestamp_ms) {
            true => Some(now_ms - timestamp_ms),
            false => clock::with_ages(self, |ages| rule(&ages.history, timestamp_ms)),
        }
    }

    fn cluster_time(&self) -> Option<&SharedTime> {
        Some(&self.process.endpoint.as_ref()?.time)
    }
}

impl ExpiryClock for Shard {
    /// It is 0 while no majority agrees on the time, so that no timestamp is old.
    fn now_ms(&self) -> i64 {
        match self.is_clustered() {
            true => self.agreed_cluster_ms().unwrap_or(0),
            false => self.wall_clock_ms(),
        }
    }

    fn confirmed_now_ms(&self) -> Option<i64> {
        clock::true_time_ms(self)
    }

    fn remote_now_ms(&self) -> Option<i64> {
        self.confirmed_now_ms().or_else(|| {
            // Only a downlink brings evidence.
            let has_downlink = self
                .settings()
                .mirrors
                .iter()
                .any(|mirror| !mirror.downlink.topics.is_empty());
            (!has_downlink || clock::plausible::is_noted(self)).then(|| self.corrected_now_ms())
        })
    }

    fn before_boot_ms(&self, timestamp_ms: i64) -> Option<i64> {
        let status = self.clock_status();
        let correction = status
            .corrections
            .find(ClockTag::UNKNOWN_PERIOD, timestamp_ms);
        (Some(timestamp_ms) < status.running_since_ms && !correction.is_marked())
            .then(|| correction.apply(timestamp_ms))
    }

    fn age_ms(&self, timestamp_ms: i64) -> Option<i64> {
        self.age_by(timestamp_ms, ClockHistory::age_ms)
    }

    fn message_age_ms(&self, timestamp_ms: i64) -> Option<i64> {
        match self.is_clustered() {
            // The history would make a command young that arrived while this member was down.
            true if self.is_time_agreed() || self.confirmed_now_ms().is_some() => {
                self.wall_clock_ms().age_ms(timestamp_ms)
            }
            true => None,
            false => self.age_by(timestamp_ms, ClockHistory::likely_age_ms),
        }
    }
}

fn system_clock_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    i64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}
