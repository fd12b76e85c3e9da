//! The small partitions with unlimited retention, which `storage.bytes.max` leaves alone.
//!
//! Programs keep state in them, as Debezium does with its schema history. They have the oldest
//! records of all, so they would be deleted first, and free next to nothing.

use std::collections::BTreeSet;
use std::rc::Rc;

use kafka_lite::order::CollectByInsert;
use node::partition::Partition;
use node::shard::Shard;
use storage::cache::LogSlot;

/// A longer retention is meant as unlimited.
const CENTURY_MS: i64 = 100 * 365 * 86_400_000;

/// Together they take at most one of so many parts of the limit.
const PARTS: u64 = 32;

/// Counted for the index and the preallocated end of each.
const OVERHEAD_BYTES: u64 = 128 * 1024;

/// As many of them as fit the shard's share, the smallest first.
pub(super) fn exempt_logs(shard: &Shard, partitions: &[Rc<Partition>]) -> BTreeSet<LogSlot> {
    let limit_bytes = shard.config().storage_bytes_max.unwrap_or(0);
    let mut left_bytes = limit_bytes.div_euclid(PARTS * u64::from(shard.shard_count()));
    let logs = partitions
        .iter()
        .filter(|one| is_permanent(one))
        .map(|one| one.local_log());
    let by_size: BTreeSet<_> = logs
        .map(|log| (log.size_bytes(), log.slot()))
        .collect_by_insert();
    let fitting = by_size.into_iter().map_while(|(bytes, slot)| {
        left_bytes = left_bytes.checked_sub(bytes + OVERHEAD_BYTES)?;
        Some(slot)
    });
    fitting.collect_by_insert()
}

fn is_permanent(partition: &Partition) -> bool {
    let config = partition.config();
    config.cleanup_policy.is_delete
        && config.retention_bytes.is_none()
        && config.retention_ms.is_none_or(|ms| ms >= CENTURY_MS)
        && partition.tier_state().is_none()
        && partition.local_log().size_bytes() > 0
}
