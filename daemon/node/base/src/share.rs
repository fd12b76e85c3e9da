//! The fraction of the large budgets that is lent to transforms and added uplinks.

use std::sync::atomic::{AtomicU32, Ordering};

use config::plan::ShardPlan;

/// The denominator of the fraction.
const WHOLE: u64 = 1 << 16;

/// The budgets keep an eighth, whatever transforms need.
const FRACTION_MAX: u64 = WHOLE - (WHOLE >> 3);

/// A fraction of the budgets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share(u64);

impl Share {
    /// The fraction that frees `bytes` in a process whose shards each have this plan.
    pub fn of(plan: &ShardPlan, shard_count: u16, bytes: u64) -> Self {
        let each =
            plan.requests_bytes + plan.responses_bytes + plan.partitions_bytes + plan.mqtt_bytes;
        let all = each.saturating_mul(shard_count.into()).max(1);
        Self(bytes.saturating_mul(WHOLE).div_ceil(all).min(FRACTION_MAX))
    }

    /// Whether the budgets can lend no more.
    pub const fn is_largest(self) -> bool {
        self.0 == FRACTION_MAX
    }

    /// What is left of a budget, or of the number of items that it holds.
    pub fn rest_of(self, planned: u64) -> u64 {
        planned - planned.saturating_mul(self.0).div_ceil(WHOLE)
    }
}

/// The share that is in force in the process.
#[derive(Debug, Default)]
pub struct CurrentShare(AtomicU32);

impl CurrentShare {
    /// Its value.
    pub fn get(&self) -> Share {
        Share(self.0.load(Ordering::Relaxed).into())
    }

    /// Replaces its value.
    pub fn set(&self, share: Share) {
        let fraction = u32::try_from(share.0).unwrap_or(u32::MAX);
        self.0.store(fraction, Ordering::Relaxed);
    }
}
