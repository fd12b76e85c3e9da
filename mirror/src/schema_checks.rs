//! How often a schema id is checked at the centre's registry, beyond the checks at intervals.
//!
//! A registry can be emptied at any moment, so it is safest to check the ids of each batch. That
//! costs a request, so the checks spend an allowance of bytes, which the records replenish.

use std::collections::BTreeMap;
use std::time::Duration;

/// The allowance of a link without a monthly cap at the start, and the most that any link saves up.
const ALLOWANCE_BYTES_MAX: u64 = 256 << 10;

/// Bytes of records that earn one byte of allowance.
const RECORD_BYTES_PER_BYTE: u64 = 32;

/// An id is checked at most once in this many times the registry's latency, so that the checks
/// slow a backlog down only a little.
const LATENCIES_PER_CHECK: u32 = 8;

/// The cost of the last request to the registry.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestCost {
    /// Bytes in both directions.
    pub bytes: u64,
    /// The time until the response.
    pub latency: Duration,
}

/// The allowance of one direction of a mirror.
#[derive(Debug)]
pub struct CheckAllowance {
    /// In bytes of records.
    earned: u64,
    /// The ids that were checked a moment ago, each with the time of its next check.
    recent: BTreeMap<i32, Duration>,
}

impl CheckAllowance {
    /// A link with a monthly cap starts without an allowance.
    #[must_use]
    pub const fn new(has_monthly_cap: bool) -> Self {
        Self {
            earned: match has_monthly_cap {
                true => 0,
                false => ALLOWANCE_BYTES_MAX * RECORD_BYTES_PER_BYTE,
            },
            recent: BTreeMap::new(),
        }
    }

    /// Counts bytes of records that cross the link.
    pub fn earn(&mut self, record_bytes: usize) {
        let earned = self.earned.saturating_add(record_bytes as u64);
        self.earned = earned.min(ALLOWANCE_BYTES_MAX * RECORD_BYTES_PER_BYTE);
    }

    /// Whether the allowance covers a request.
    #[must_use]
    pub const fn covers(&self, cost: RequestCost) -> bool {
        self.earned >= cost.bytes.saturating_mul(RECORD_BYTES_PER_BYTE)
    }

    /// Whether the centre's `id` is to be checked now. If so, the request is paid for.
    pub fn take(&mut self, now: Duration, id: i32, cost: RequestCost) -> bool {
        self.recent.retain(|_, next_check| now < *next_check);
        if self.recent.contains_key(&id) || !self.covers(cost) {
            return false;
        }
        self.earned -= cost.bytes * RECORD_BYTES_PER_BYTE;
        (self.recent).insert(id, now + cost.latency * LATENCIES_PER_CHECK);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{CheckAllowance, Duration, RequestCost};

    #[test]
    fn checks_spend_the_allowance_and_then_a_share_of_the_records() {
        let (bytes, latency) = (4096, Duration::from_millis(100));
        let cost = RequestCost { bytes, latency };
        let checks = |has_monthly_cap, interval: Duration| {
            let mut allowance = CheckAllowance::new(has_monthly_cap);
            let is_checked = |batch: &u32| {
                allowance.earn(1024);
                allowance.take(interval * *batch, 1, cost)
            };
            (0..1280).filter(is_checked).count()
        };
        assert_eq!(checks(true, Duration::from_secs(1)), 10);
        assert_eq!(checks(false, Duration::from_secs(1)), 64 + 9);
        assert_eq!(checks(false, Duration::from_millis(1)), 2);
    }
}
