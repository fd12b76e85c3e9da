//! How uploaded records leave the disk.
//!
//! Housekeeping only requests an eviction. The leader's uploader reads the records back from the
//! bucket, and then moves the local start, which the followers adopt.

use daemon_runtime::task;
use storage::ChangeError;

use super::holds;
use crate::partition::{Partition, remote_log};
use crate::shard::Shard;

/// The offset below which nothing keeps the records of a tiered partition on the disk.
pub fn evictable_end(shard: &Shard, partition: &Partition) -> i64 {
    holds::local_hold_from(shard, partition).unwrap_or(0)
}

/// Moves the local start to `offset`. For records that a tiered log retains, that happens later.
///
/// # Errors
/// The new start could not be made durable.
#[inline(never)]
pub fn request<'a>(
    shard: &'a Shard,
    partition: &'a Partition,
    mut offset: i64,
) -> impl Future<Output = Result<(), ChangeError>> {
    task::boxed(async move {
        if let (Some(state), Some(remote)) = (partition.tier_state(), remote_log(shard)) {
            remote.request_eviction(partition, offset);
            offset = offset.min(state.log_start);
        }
        if offset > partition.log().log_start_offset() {
            partition.set_log_start_offset(offset).await?;
            shard.state().engine().handle_space_freed();
        }
        Ok(())
    })
}

/// Whether appends, of any topic, wait for a bucket that has stopped responding.
pub fn is_stalling(shard: &Shard) -> bool {
    shard.state().shortage.has_refusals.get()
        && remote_log(shard).is_some_and(|remote| remote.is_silent())
}
