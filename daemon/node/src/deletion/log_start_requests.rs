//! The leader's queue of log starts that followers have requested, and a follower's wait for one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use daemon_runtime::notify::Notify;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use crate::partition::Partition;
use crate::shard::Shard;

/// The highest log start that followers have requested for each partition of a shard.
#[derive(Default)]
pub struct LogStartRequests {
    /// By partition, and by whether the request may pass holds.
    offsets: RefCell<BTreeMap<(LogKey, bool), i64>>,
    added: Notify,
}

impl LogStartRequests {
    /// Queues a follower's request for a partition that this shard leads.
    pub fn add(&self, key: LogKey, passes_holds: bool, offset: i64) {
        let mut offsets = self.offsets.borrow_mut();
        let highest = offsets.entry((key, passes_holds)).or_insert(offset);
        *highest = offset.max(*highest);
        self.added.notify();
    }

    /// Waits for requests, and takes them all.
    pub fn take(&self) -> impl Future<Output = BTreeMap<(LogKey, bool), i64>> {
        task::outlined(async move {
            self.added.wait().await;
            self.offsets.take()
        })
    }
}

/// Waits until a log starts at `offset` and the segments below are removed. `deadline`
/// is a time of the shard's clock.
///
/// # Errors
/// The log start has not moved in time, or the files cannot be removed.
#[inline(never)]
pub fn wait_for_start<'a>(
    shard: &'a Shard,
    partition: &'a Partition,
    offset: i64,
    deadline: Duration,
) -> impl Future<Output = Result<(), String>> {
    task::boxed(async move {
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
    })
}
