//! The holds of a partition's readers, as each kind of deletion needs them.

use storage::disk::Clock;

use crate::limits::{COMPACTED_BACKLOG_BYTES_MIN, COMPACTION_SHORT_SPACE_PARTS};
use crate::partition::Partition;
use crate::readers::ReaderKind;
use crate::shard::Shard;

/// A device is nearly full once the logs take this many times its free space: 95 %.
const NEARLY_FULL_RATIO: u64 = 19;

/// First offset that replicas must keep as it is, so that any of them can rebuild a sent batch.
pub(crate) fn hold_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    partition
        .holds(shard)
        .compaction_end(|| has_space(shard, partition))
}

/// [`hold_from`], unless a backlog is compacted as on a single node. That happens if the topic asks
/// for it, or if a node is short of space and the readers prefer a loss to refused appends.
pub(crate) fn compaction_end(shard: &Shard, partition: &Partition) -> Option<i64> {
    let is_short = || {
        let state = shard.state();
        let budget = state.engine().disk_budget();
        budget.has_at_most_left(COMPACTION_SHORT_SPACE_PARTS)
            || shard.clock().now() < state.room_orders().peer_short_until.get()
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
            && when_full(shard, partition) != storage::room::Unmirrored::Stays
    };
    let gives_way = config.cleanup_policy.is_compact
        && partition.is_ready()
        && (is_requested() || frees_space());
    hold_from(shard, partition).filter(|_| !gives_way)
}

/// First offset whose tombstone must stay, or else a destination would keep the deleted key.
pub(super) fn tombstones_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    if may_delete_elsewhere(shard, partition) {
        return Some(0);
    }
    let held = partition.readers().into_iter().filter_map(|one| {
        if one.reader.kind == ReaderKind::Transform {
            return has_space(shard, partition).then_some(one.hold_from);
        }
        // The floor, which a follower takes for the hold, may have passed it for lack of space.
        let stored = || partition.position(&one.reader).map_or(0, |at| at.hold_from);
        (one.when_full.is_some() && super::is_follower(partition)).then(stored)
    });
    held.chain(hold_from(shard, partition)).min()
}

/// Whether a tombstone may be all that hides a desired value of another partition.
fn may_delete_elsewhere(shard: &Shard, partition: &Partition) -> bool {
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic(partition.topic()) else {
        return false;
    };
    let settings = shard.settings();
    let mut names = catalog.topics().map(|other| &*other.name);
    let rules = &settings.mqtt_publish_rules;
    !topic.is_internal()
        && rules.may_delete_elsewhere(&topic.name, topic.partitions.len(), &mut names)
}

fn has_space(shard: &Shard, partition: &Partition) -> bool {
    let available_bytes = shard.state().engine().disk_budget().available_bytes();
    partition.config().cleanup_policy.is_compact && available_bytes > partition.log().size_bytes()
}

/// First offset that only a `when_full` setting lets go from the disk.
pub(crate) fn local_hold_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    partition.holds(shard).local_from()
}

/// First offset that retention by time or size must keep, in one tier or the other.
pub fn keep_from(shard: &Shard, partition: &Partition) -> Option<i64> {
    partition.holds(shard).keep_from()
}

/// Whether this node's device is so full that orphans stop holding retention.
pub(super) fn is_nearly_full(shard: &Shard) -> bool {
    let budget = shard.state().engine().disk_budget();
    budget.device_bytes().saturating_mul(NEARLY_FULL_RATIO) <= budget.used_bytes()
}

/// The offset below which orphans stop holding retention: if the device of a replica is nearly
/// full, the end of the oldest segment. One segment at a time keeps as much as fits.
pub(super) fn orphans_yield_below(shard: &Shard, partition: &Partition) -> Option<i64> {
    let reported = &shard.state().room_orders().on_nearly_full_peers;
    if !reported.borrow_mut().remove(&partition.log().key()) && !is_nearly_full(shard) {
        return None;
    }
    let segments = partition.log().segments();
    let oldest = segments.closed.first();
    let end = oldest.map_or_else(|| partition.high_watermark(), |one| one.next_offset);
    partition
        .holds(shard)
        .release_orphans_below(end)
        .then_some(end)
}

/// Whether held records may be deleted when nothing else frees disk space.
pub(super) fn when_full(shard: &Shard, partition: &Partition) -> storage::room::Unmirrored {
    // Asking wakes the uploader, so it must be no part of the holds, which the uploader reads.
    let remote = crate::partition::remote_log(shard).filter(|_| partition.tier_state().is_some());
    match remote.is_some_and(|remote| remote.is_uploading(partition))
        && !super::eviction::is_stalling(shard)
    {
        true => storage::room::Unmirrored::Stays,
        false => partition.holds(shard).when_full(),
    }
}
