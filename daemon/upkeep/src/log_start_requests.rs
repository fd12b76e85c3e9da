//! A follower that is short of disk space asks its leader to move the log start.
//!
//! What it is        the leader's task that serves such requests.
//! Invariants        1. a request deletes what a retention hold covers only if the follower has
//!                   planned with [that hold](super::leader_holds), and `when.full` allows it.
//! Why               a follower that trimmed alone could become the leader without records that the
//!                   mirror has not sent. So the smallest disk decides what all replicas keep.

use std::rc::Rc;
use std::time::Duration;

use daemon_node::partition::Partition;
use daemon_node::refusals::STORAGE_BYTES_MAX;
use daemon_node::shard::Shard;
use daemon_node_base::limits::ROOM_TOLD_INTERVAL;
use kafka_lite::primitive::Uuid;
use storage::ChangeError;
use storage_policy::room::Unmirrored;
use storage_segments::disk::Clock;
use tracing::warn;

use super::{eviction, is_kept_whole, is_sound};

/// Serves the requests of followers until the broker stops.
pub(super) async fn run(shard: Rc<Shard>) {
    let requests = &shard.state().log_start_requests;
    let (mut unlogged_records, mut next_warning_at) = (0, Duration::ZERO);
    while !shard.is_stopping() {
        for ((key, passes_holds), offset) in requests.take().await {
            let partitions = shard.state().partitions();
            let Some(partition) = partitions.get(Uuid(key.topic_id), key.partition) else {
                continue;
            };
            let before = partition.first_offset();
            let result = grant(&shard, &partition, offset, passes_holds).await;
            let records = partition.first_offset().abs_diff(before);
            if records > 0 {
                STORAGE_BYTES_MAX.count();
                unlogged_records += records;
            }
            let now = shard.clock().now();
            if now < next_warning_at || result.is_ok() && records == 0 {
                continue;
            }
            next_warning_at = now + ROOM_TOLD_INTERVAL;
            match result {
                Ok(()) => warn!(
                    ?partition,
                    records = std::mem::take(&mut unlogged_records),
                    "a follower has reached storage.bytes.max or filled its disk: deleting the \
                     oldest records on all replicas; give every node more space to keep more"
                ),
                Err(error) => warn!(?partition, %error, "failed to delete records for a follower"),
            }
        }
    }
}

async fn grant(
    shard: &Shard,
    partition: &Partition,
    mut offset: i64,
    passes_holds: bool,
) -> Result<(), ChangeError> {
    let may_delete = partition.config().cleanup_policy.is_delete && !is_kept_whole(partition);
    if !may_delete || !partition.is_ready() || !is_sound(partition) {
        return Ok(());
    }
    let drops_held = passes_holds
        && daemon_node::deletion::holds::when_full(shard, partition) != Unmirrored::Stays;
    if !drops_held {
        offset = offset.min(
            daemon_node::deletion::holds::local_hold_from(shard, partition).unwrap_or(i64::MAX),
        );
    }
    if partition.tier_state().is_some() && !eviction::may_drop(shard, partition) {
        let end = offset.min(daemon_node::deletion::eviction::evictable_end(
            shard, partition,
        ));
        // What is uploaded is read back first. A later request takes the rest.
        if !drops_held || end > partition.local_log().log_start_offset() {
            return daemon_node::deletion::eviction::request(shard, partition, end).await;
        }
    }
    partition.set_log_start_offset(offset).await?;
    shard.storage().handle_space_freed();
    Ok(())
}
