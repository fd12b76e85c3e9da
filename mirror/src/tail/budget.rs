//! How much a mirror may download of what others have written to its targets, when it searches
//! them for a batch in flight, or for the start of a loss.
//!
//! All lanes of a shard share one balance, which outlasts their connections and grows only by the
//! bytes that they forward. So neither many partitions nor many outages multiply the cost.
//!
//! Invariants        1. a target in which no scan has met another producer is always scanned.
//!                   2. one scan takes about half of the balance at most, and leaves the rest to
//!                      the other lanes.

use std::collections::BTreeSet;

use mirror_policy::limits::{SCAN_BUDGET_BYTES, SCAN_BUDGET_SHARE};

#[derive(Debug)]
pub(crate) struct ScanBudget {
    bytes_max: i64,
    /// It may be negative, because the first batch of a fetch comes whole.
    balance_bytes: i64,
    /// The fingerprints of the target partitions that have cost bytes since the balance was full.
    shared_targets: BTreeSet<u64>,
}

impl ScanBudget {
    pub(crate) fn new(month_bytes_max: Option<u64>) -> Self {
        let share = month_bytes_max.map_or(u64::MAX, |cap| cap.div_euclid(SCAN_BUDGET_SHARE));
        let bytes_max = share.min(SCAN_BUDGET_BYTES).cast_signed();
        Self {
            bytes_max,
            balance_bytes: bytes_max,
            shared_targets: BTreeSet::new(),
        }
    }

    /// Whether a scan of `target` that has cost `spent_bytes` may fetch again. A scan that
    /// looks for no batch in flight gets only the upper half of the budget.
    pub(crate) fn allows(&self, target: u64, spent_bytes: u64, has_batches: bool) -> bool {
        let reserved_bytes = if has_batches { 0 } else { self.bytes_max >> 1 };
        let is_affordable =
            self.balance_bytes.saturating_sub_unsigned(spent_bytes) > reserved_bytes;
        is_affordable || (spent_bytes == 0 && !self.shared_targets.contains(&target))
    }

    /// A fetch has returned this many bytes of other producers.
    pub(crate) fn handle_fetched(&mut self, target: u64, bytes: u64) {
        if bytes > 0 {
            self.balance_bytes = self.balance_bytes.saturating_sub_unsigned(bytes);
            self.shared_targets.insert(target);
        }
    }

    /// The centre has acknowledged a batch of this size.
    pub(crate) fn handle_forwarded(&mut self, bytes: u64) {
        self.balance_bytes = self.balance_bytes.saturating_add_unsigned(bytes);
        if self.balance_bytes >= self.bytes_max {
            self.balance_bytes = self.bytes_max;
            self.shared_targets.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{SCAN_BUDGET_BYTES, ScanBudget};

    const SHARED: u64 = 1;
    const BATCH_BYTES: u64 = 10_000;

    /// The bytes that so many scans of an endless target download.
    fn scan(budget: &mut ScanBudget, scans: u32, has_batches: bool) -> u64 {
        let mut total = 0;
        for _ in 0..scans {
            let mut spent = 0;
            while budget.allows(SHARED, spent, has_batches) {
                budget.handle_fetched(SHARED, BATCH_BYTES);
                spent += BATCH_BYTES;
            }
            total += spent;
        }
        total
    }

    #[test]
    fn any_number_of_scans_costs_the_budget_and_what_was_forwarded() {
        let mut budget = ScanBudget::new(None);
        assert!(scan(&mut budget, 1000, true).abs_diff(SCAN_BUDGET_BYTES) < BATCH_BYTES);
        assert!(budget.allows(SHARED + 1, 0, true));
        budget.handle_forwarded(50_000);
        assert_eq!(scan(&mut budget, 1000, true), 50_000);
    }

    #[test]
    fn neither_precautions_nor_one_scan_use_up_the_share_of_a_cap() {
        let mut budget = ScanBudget::new(Some(32_000_000));
        budget.handle_forwarded(9_000_000);
        assert_eq!(scan(&mut budget, 1000, false), 500_000);
        assert_eq!(scan(&mut budget, 1, true), 250_000);
    }
}
