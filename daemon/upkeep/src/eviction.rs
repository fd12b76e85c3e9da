//! What `storage.bytes.max` may do with a tiered partition.
//!
//! It requests an eviction, as retention does. The one exception is `drop_oldest` while the bucket
//! fails, when any record may be dropped.

use daemon_node::deletion::eviction::{evictable_end, is_stalling};
use daemon_node::deletion::log_start_requests::wait_for_start;
use daemon_node::partition::{Partition, remote_log};
use daemon_node::shard::Shard;
use daemon_node_base::limits::LOG_START_REQUEST_TIMEOUT;
use storage_policy::room::Unmirrored;
use storage_segments::disk::Clock;

use super::{Bounds, is_follower};

fn is_failing(shard: &Shard, partition: &Partition) -> bool {
    partition.tier_state().is_some()
        && remote_log(shard).is_none_or(|remote| !remote.can_evict(partition) || is_stalling(shard))
}

/// The bounds for `storage.bytes.max`. Uploaded records that may be the last copy are held like
/// those that wait for their upload.
pub(super) fn bounds(shard: &Shard, partition: &Partition) -> Bounds {
    let mut bounds = Bounds::of(shard, partition);
    if is_failing(shard, partition) && is_in_doubt(shard, partition) {
        bounds.hold_from = Some(bounds.log_start_offset);
    }
    bounds
}

fn is_in_doubt(shard: &Shard, partition: &Partition) -> bool {
    remote_log(shard).is_some_and(|remote| remote.is_in_doubt(partition))
}

/// Whether a tiered partition can free no space for now: its records can neither be read back nor
/// be dropped.
pub(super) fn is_blocked(shard: &Shard, partition: &Partition) -> bool {
    !is_follower(partition)
        && is_failing(shard, partition)
        && daemon_node::deletion::holds::when_full(shard, partition) == Unmirrored::Stays
}

/// Whether `storage.bytes.max` may take uploaded records that cannot be read back.
pub(super) fn may_drop(shard: &Shard, partition: &Partition) -> bool {
    is_failing(shard, partition) && !is_blocked(shard, partition)
}

/// Evicts what is uploaded below `start`, for `storage.bytes.max`, and waits a moment for that.
/// Returns whether the local start may be moved to `start` now.
pub(super) async fn prepare_removal(shard: &Shard, partition: &Partition, start: i64) -> bool {
    let (Some(state), Some(remote)) = (partition.tier_state(), remote_log(shard)) else {
        return true;
    };
    let end = start.min(evictable_end(shard, partition));
    let is_evicted = || {
        end <= partition
            .local_log()
            .log_start_offset()
            .max(state.log_start)
    };
    remote.request_eviction(partition, end);
    if !is_evicted() && remote.can_evict(partition) && !remote.is_silent() {
        let deadline = shard.clock().now() + LOG_START_REQUEST_TIMEOUT;
        drop(wait_for_start(shard, partition, end, deadline).await);
        // The plan has counted on a verified copy. Without one, the next plan decides.
        return is_evicted();
    }
    is_evicted() || may_drop(shard, partition)
}

/// Whether a follower's leader may still be reading back the records below `start`. Other logs must
/// not lose records meanwhile.
pub(super) fn is_expected(partition: &Partition, start: i64) -> bool {
    let is_uploaded = (partition.tier_state()).is_some_and(|state| start <= state.end_offset());
    is_uploaded && partition.leader().is_some()
}
