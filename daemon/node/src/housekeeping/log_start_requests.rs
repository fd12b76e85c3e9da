//! A follower that has reached `storage.bytes.max` asks its leader to move the log start.
//!
//! What it is        the leader's queue of such requests, and the follower's wait for the result.
//! Invariants        1. a request deletes what a retention hold covers only if the follower has
//!                   planned with [that hold](super::leader_holds), and `when.full` allows it.
//! Why               a follower that trimmed alone could become the leader without records that the
//!                   mirror has not sent. So the smallest disk decides what all replicas keep.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::primitive::Uuid;
use runtime::notify::Notify;
use runtime::task;
use storage::disk::Clock;
use storage::room::Unmirrored;
use storage::{ChangeError, LogKey};
use tracing::warn;

use super::{eviction, holds, is_kept_whole, is_sound};
use crate::limits::ROOM_TOLD_INTERVAL;
use crate::partition::{Partition, ReadSignal};
use crate::refusals::STORAGE_BYTES_MAX;
use crate::shard::Shard;

/// The highest log start that followers have requested for each partition of a shard.
#[derive(Default)]
pub(super) struct LogStartRequests {
    /// By partition, and by whether the request may pass holds.
    offsets: RefCell<BTreeMap<(LogKey, bool), i64>>,
    added: Notify,
}

/// Queues a follower's request for the partition `key`, which this shard leads.
pub(crate) fn handle_log_start_request(shard: &Shard, key: LogKey, offset: i64) {
    queue(shard, (key, false), offset);
}

pub(super) fn queue(shard: &Shard, key: (LogKey, bool), offset: i64) {
    let requests = &shard.state().room_orders().from_followers;
    let mut offsets = requests.offsets.borrow_mut();
    let highest = offsets.entry(key).or_insert(offset);
    *highest = offset.max(*highest);
    requests.added.notify();
}

/// Serves the requests of followers until the broker stops.
pub(super) async fn run(shard: Rc<Shard>) {
    let requests = &shard.state().room_orders().from_followers;
    let (mut unlogged_records, mut next_warning_at) = (0, Duration::ZERO);
    while !shard.is_stopping() {
        requests.added.wait().await;
        for ((key, passes_holds), offset) in requests.offsets.take() {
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
                    "a follower has reached storage.bytes.max: deleting the oldest records on all \
                     replicas; raise storage.bytes.max on every node to keep more"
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
    let drops_held = passes_holds && holds::when_full(shard, partition) != Unmirrored::Stays;
    if !drops_held {
        offset = offset.min(holds::local_hold_from(shard, partition).unwrap_or(i64::MAX));
    }
    if partition.tier_state().is_some() && !eviction::may_drop(shard, partition) {
        let end = offset.min(eviction::evictable_end(shard, partition));
        // What is uploaded is read back first. A later request takes the rest.
        if !drops_held || end > partition.log().log_start_offset() {
            return eviction::request(shard, partition, end).await;
        }
    }
    partition.set_log_start_offset(offset).await?;
    shard.state().engine().handle_space_freed();
    Ok(())
}

/// Waits until a log starts at `offset` and the segments below are removed. `deadline`
/// is a time of the shard's clock.
pub(super) async fn wait_for_start(
    shard: &Shard,
    partition: &Partition,
    offset: i64,
    deadline: Duration,
) -> Result<(), String> {
    let log = partition.log();
    while log.log_start_offset() < offset {
        let left = deadline.saturating_sub(shard.clock().now());
        if left.is_zero() || partition.replica().leader().is_none() {
            return Err(format!(
                "the leader has not moved the log start to {offset}: it is unreachable, or the \
                 records are not mirrored yet"
            ));
        }
        let signal = ReadSignal::new();
        partition.watch(&signal);
        task::select! {
            () = task::sleep(left) => {}
            () = signal.raised() => {}
        }
    }
    // The start moves before the files are removed; this call ends after their removal.
    let removed = log.set_log_start_offset(offset).await;
    removed.map_err(|error| error.to_string())
}
