//! The holds that only compaction and retention need: those on tombstones, and those of orphans.

use daemon_node::deletion::holds::{has_space, hold_from};
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use storage_policy::readers::ReaderKind;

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
    let held = held.chain(desired_rule_end(shard, partition));
    held.chain(hold_from(shard, partition)).min()
}

/// From there on, devices may have missed tombstones because their rule was wrong.
fn desired_rule_end(shard: &Shard, partition: &Partition) -> Option<i64> {
    if shard.catalog().topic(partition.topic())?.is_internal() {
        return None;
    }
    daemon_node::site::routes::current(shard).desired_rule_end(partition.topic(), partition.index())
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

/// Whether expired records stop waiting for an operator, because new ones need their space.
/// `seen_count` counts the arrivals up to the last call. With `auto`, the limit makes the space.
pub(super) fn needs_space(shard: &Shard, seen_count: &mut u64) -> bool {
    let count = shard.process().disk_use.nearly_full_arrival_count();
    std::mem::replace(seen_count, count) != count
        && shard.storage().disk_budget().is_nearly_full()
        && !shard.config().is_storage_bytes_max_auto
}

/// The offset below which orphans stop holding retention: if this or another replica
/// [`needs_space`], the end of the oldest segment. One segment at a time keeps as much as fits.
pub(super) fn orphans_yield_below(
    shard: &Shard,
    partition: &Partition,
    needs_space: bool,
) -> Option<i64> {
    let reported = &super::room_orders(shard).on_nearly_full_peers;
    if !reported.borrow_mut().remove(&partition.local_log().key()) && !needs_space {
        return None;
    }
    let segments = partition.local_log().segments();
    let oldest = segments.closed.first();
    let end = oldest.map_or_else(|| partition.high_watermark(), |one| one.next_offset);
    partition
        .holds(shard)
        .release_orphans_below(end)
        .then_some(end)
}
