//! The part of the memory plan that transforms take while they are deployed.
//!
//! Requests, responses, partitions and MQTT connections each give the same fraction of their
//! budget. They are the large ones, and can shrink while the process runs.

use std::sync::atomic::{AtomicU32, Ordering};

use super::Shard;

/// The denominator of the fraction.
const WHOLE: u64 = 1 << 16;

/// The budgets keep an eighth, whatever transforms need.
const FRACTION_MAX: u64 = WHOLE - (WHOLE >> 3);

/// A fraction of the budgets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share(u64);

impl Share {
    /// The fraction that frees `bytes` in the process of this shard.
    pub fn of(shard: &Shard, bytes: u64) -> Self {
        let plan = &shard.budgets.plan;
        let each =
            plan.requests_bytes + plan.responses_bytes + plan.partitions_bytes + plan.mqtt_bytes;
        let all = each.saturating_mul(shard.shard_count().into()).max(1);
        Self(bytes.saturating_mul(WHOLE).div_ceil(all).min(FRACTION_MAX))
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
}

impl Shard {
    /// Reduces this shard's budgets by the share; shard 0 also sets the limits of the process.
    pub fn set_transform_share(&self, share: Share) {
        if self.id() == 0 {
            let fraction = u32::try_from(share.0).unwrap_or(u32::MAX);
            let CurrentShare(current) = &self.process.transform_share;
            current.store(fraction, Ordering::Relaxed);
        }
        self.budgets.set_share(share);
    }
}
