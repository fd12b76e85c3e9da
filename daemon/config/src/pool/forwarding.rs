//! Which partitions the uplinks forward if a stored site does not fit, as after an upgrade or with
//! less `memory`. The records of the others wait in their logs.

use kafka_lite::order::StableSort;

use super::{Kind, Ledger};

/// The partitions of one topic that one uplink has to forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The lower, the more urgent. `None` is never left out.
    pub priority: Option<u8>,
    /// How many.
    pub partition_count: u64,
    /// The price of each.
    pub bytes: u64,
}

/// What readers may have if they need `demand_bytes`; `None` if that fits. `previous` is the last
/// result, which stays unless the difference is large, so that lanes do not stop and start with
/// each client. For `counts_kept`, see [`Ledger::needed_bytes_beside`].
pub fn budget_bytes(
    ledger: &Ledger,
    demand_bytes: u64,
    previous: Option<u64>,
    counts_kept: bool,
) -> Option<u64> {
    let pool_bytes = ledger.pool_bytes();
    let others_bytes = ledger.needed_bytes_beside(Kind::Readers, counts_kept);
    let tolerance_bytes = u64::from(previous.is_none()) * ledger.tolerance_bytes();
    if others_bytes + demand_bytes <= pool_bytes + tolerance_bytes {
        return None;
    }
    // An eighth stays free for clients, and the most urgent partitions are forwarded in any case.
    let step_bytes = pool_bytes >> 5;
    let left_bytes = pool_bytes.saturating_sub(others_bytes + (pool_bytes >> 3));
    let bytes = left_bytes.max(step_bytes);
    let is_close = |previous: &u64| previous.abs_diff(bytes) < step_bytes;
    previous.filter(is_close).or(Some(bytes))
}

/// How many partitions of each demand fit: the urgent first, and among those the small topics.
pub fn fitting_counts(demands: &[Demand], budget_bytes: u64) -> Vec<u64> {
    let mut counts = vec![0; demands.len()];
    let mut order = Vec::from_iter(demands.iter().zip(&mut counts));
    order.stable_sort_by_key(|(demand, _)| (demand.priority, demand.partition_count));
    let mut left_bytes = budget_bytes;
    for (demand, count) in order {
        *count = match demand.priority {
            Some(_) => (demand.partition_count).min(left_bytes.div_euclid(demand.bytes)),
            None => demand.partition_count,
        };
        left_bytes = left_bytes.saturating_sub(*count * demand.bytes);
    }
    counts
}
