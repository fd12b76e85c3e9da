//! The holds of a partition's readers, as each kind of deletion needs them.

use daemon_node_base::limits::{COMPACTED_BACKLOG_BYTES_MIN, COMPACTION_SHORT_SPACE_PARTS};
use storage_segments::disk::Clock;

use crate::partition::Partition;
use crate::shard::Shard;

/// First offset that replicas must keep as it is, so that any of them can rebuild a sent batch.
pub fn hold_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    partition
        .holds(shard)
        .compaction_end(|| has_space(shard, partition))
}

/// [`hold_from`], unless a backlog is compacted too. That happens if the topic asks
/// for it, or if a node is short of space and the readers prefer a loss to refused appends.
pub fn compaction_end(shard: &Shard, partition: &Partition) -> Option<i64> {
    let is_short = || {
        let state = shard.state();
        let budget = state.engine().disk_budget();
        budget.has_at_most_left(COMPACTION_SHORT_SPACE_PARTS)
            || shard.clock().now() < state.shortage.peer_short_until.get()
    };
    let config = partition.config();
    let has_backlog = |bytes_min: u64| {
        local_hold_from(shard, partition)
            .is_some_and(|held| partition.log().bytes_from(held) >= bytes_min)
    };
    let is_requested = || config.compacts_undelivered && has_backlog(config.segment_bytes.into());
    let frees_space = || {
        is_short()
            && has_backlog(COMPACTED_BACKLOG_BYTES_MIN)
            && when_full(shard, partition) != storage_policy::room::Unmirrored::Stays
    };
    let gives_way = config.cleanup_policy.is_compact
        && partition.is_ready()
        && (is_requested() || frees_space());
    hold_from(shard, partition).filter(|_| !gives_way)
}

/// Whether the partition is compacted, and the disk has space for a second copy of it.
pub fn has_space(shard: &Shard, partition: &Partition) -> bool {
    let available_bytes = shard.state().engine().disk_budget().available_bytes();
    partition.config().cleanup_policy.is_compact && available_bytes > partition.log().size_bytes()
}

/// First offset that only a `when_full` setting lets go from the disk.
pub fn local_hold_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    partition.holds(shard).local_from()
}

/// First offset that retention by time or size must keep, in one tier or the other.
pub fn keep_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    partition.holds(shard).keep_from()
}

/// Whether held records may be deleted when nothing else frees disk space.
pub fn when_full(shard: &Shard, partition: &Partition) -> storage_policy::room::Unmirrored {
    // Asking wakes the uploader, so it must be no part of the holds, which the uploader reads.
    let remote = crate::partition::remote_log(shard).filter(|_| partition.tier_state().is_some());
    match remote.is_some_and(|remote| remote.is_uploading(partition))
        && !super::eviction::is_stalling(shard)
    {
        true => storage_policy::room::Unmirrored::Stays,
        false => partition.holds(shard).when_full(),
    }
}
