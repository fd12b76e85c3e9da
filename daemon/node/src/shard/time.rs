//! The wall clock of a shard: the system's on a single node, and the cluster time in a cluster.

use std::time::{SystemTime, UNIX_EPOCH};

use cluster::time::LocalTime;
use kafka_lite::wall_clock::CLOCK_SET_MS;
use storage::disk::Clock;

use super::Shard;
use crate::peers::SharedTime;

impl Shard {
    /// The time for timestamps, ms since 1970. To decide whether something has expired, use
    /// [`Shard::expiry_clock_ms`].
    pub fn wall_clock_ms(&self) -> i64 {
        match self.cluster_time() {
            Some(time) => time.now_ms(self.local_time()),
            None => system_clock_ms(),
        }
    }

    /// The time by which things expire, ms since 1970. It is 0 while no majority agrees on the
    /// time, so that no timestamp is old.
    pub fn expiry_clock_ms(&self) -> i64 {
        self.agreed_clock_ms().unwrap_or(0)
    }

    /// Whether a majority agrees on the time. A single node always does.
    pub fn is_time_agreed(&self) -> bool {
        self.agreed_clock_ms().is_some()
    }

    /// By how much [`Shard::wall_clock_ms`] may be wrong because the nodes' clocks disagree.
    pub(crate) fn clock_uncertainty_ms(&self) -> i64 {
        self.cluster_time().map_or(0, SharedTime::uncertainty_ms)
    }

    /// The latest time at which a file with this date may have been written.
    pub(crate) fn file_time_ms(&self, modified_ms: i64) -> i64 {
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

    fn agreed_clock_ms(&self) -> Option<i64> {
        match self.cluster_time() {
            Some(time) => time.agreed_ms(self.local_time()),
            None => Some(system_clock_ms()),
        }
    }

    fn cluster_time(&self) -> Option<&SharedTime> {
        Some(&self.process.endpoint.as_ref()?.time)
    }
}

fn system_clock_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    i64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}
