//! The rate and the monthly cap of one mirror, as the shards of a single node share them.
//!
//! Nothing is divided in advance, so one busy shard can use all of both. The nodes of a cluster
//! share no memory and poll for a [`mirror_state::progress::Share`] instead.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use kafka_lite::shared_rate::SharedRate;
use mirror_state::progress::Usage;

const NO_MONTH: i64 = i64::MIN;

/// What all shards have used of a link.
#[derive(Debug)]
pub struct LinkPool {
    rate_bytes_per_second: Option<u64>,
    pub(crate) month_bytes_max: Option<u64>,
    rate: SharedRate,
    /// Of all shards, before this process sent anything.
    stored: Usage,
    shards: Vec<ShardUsage>,
}

/// What one shard has added since the start. Only that shard writes it.
#[derive(Debug)]
struct ShardUsage {
    month: AtomicI64,
    bytes: AtomicU64,
    /// Counted without a synchronised clock; they count for a later month too.
    undated_bytes: AtomicU64,
}

impl LinkPool {
    /// `limits` are the rate and the monthly cap. `stored` are the stored counts of all shards.
    #[must_use]
    pub fn new(limits: (Option<u64>, Option<u64>), stored: &[Usage], shards: u16) -> Self {
        let month = stored.iter().filter_map(|usage| usage.month).max();
        let current = stored.iter().filter(|usage| usage.month == month);
        let bytes = current.fold(0, |sum, usage| usage.bytes.saturating_add(sum));
        let unused = |_| ShardUsage {
            month: AtomicI64::new(NO_MONTH),
            bytes: AtomicU64::new(0),
            undated_bytes: AtomicU64::new(0),
        };
        Self {
            rate_bytes_per_second: limits.0.filter(|rate| *rate > 0),
            month_bytes_max: limits.1,
            rate: SharedRate::new(),
            stored: Usage { month, bytes },
            shards: (0..shards).map(unused).collect(),
        }
    }

    /// Counts bytes that leave, and returns when their shard may send again.
    pub(crate) fn spend(&self, now: Duration, bytes: u64) -> Duration {
        let rate = self.rate_bytes_per_second;
        rate.map_or(Duration::ZERO, |rate| self.rate.spend(now, bytes, rate))
    }

    /// Publishes what a shard has added to its month.
    pub(crate) fn report(&self, shard: u16, added: Usage, undated_bytes: u64) {
        if let Some(usage) = self.shards.get(usize::from(shard)) {
            usage.bytes.store(added.bytes, Ordering::Relaxed);
            usage.undated_bytes.store(undated_bytes, Ordering::Relaxed);
            // Last, so that no reader takes the bytes of the old month for those of the new one.
            (usage.month).store(added.month.unwrap_or(NO_MONTH), Ordering::Release);
        }
    }

    /// The bytes of all shards in a month; without one, in the latest that any of them knows.
    pub(crate) fn month_bytes(&self, month: Option<i64>) -> u64 {
        let month_of = |usage: &ShardUsage| usage.month.load(Ordering::Acquire);
        let stored_month = self.stored.month.unwrap_or(NO_MONTH);
        let latest = || {
            self.shards
                .iter()
                .map(month_of)
                .fold(stored_month, i64::max)
        };
        let month = month.unwrap_or_else(latest);
        let added = self
            .shards
            .iter()
            .map(|usage| match month_of(usage) == month {
                true => usage.bytes.load(Ordering::Relaxed),
                false => usage.undated_bytes.load(Ordering::Relaxed),
            });
        let stored = u64::from(stored_month == month) * self.stored.bytes;
        added.fold(stored, u64::saturating_add)
    }
}
