//! Runs the replicas of a shard, and gives each writer the result of its append.

use std::pin::Pin;
use std::rc::Rc;

use cluster::{Host, Outcome};
use daemon_node_base::append::{AppendFault, AppendObserver, AppendedBatch};
use daemon_runtime::io::clock::ShardClock;
use daemon_runtime::io::disk::FileDisk;
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;

/// Runs replicas on a shard.
#[derive(Debug)]
pub(crate) struct ShardHost;

/// One append that is answered when its last record is committed.
pub(crate) struct CommitWaiter {
    pub(super) appended: AppendedBatch,
    pub(super) observer: Rc<dyn AppendObserver>,
    pub(super) place: usize,
}

impl Host for ShardHost {
    type Disk = FileDisk;
    type Clock = ShardClock;
    type Waiter = CommitWaiter;

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>) {
        task::spawn_unboxed(task);
    }

    fn finish(&self, waiter: CommitWaiter, outcome: Outcome) {
        let fault = match outcome {
            Outcome::Committed => None,
            Outcome::Unknown(cause) => Some(AppendFault::of_refusal(&cause)),
            Outcome::TooFewCopies => {
                Some(AppendFault::code(ErrorCode::NotEnoughReplicasAfterAppend))
            }
        };
        let result = fault.map_or(Ok(waiter.appended), |fault| {
            Err(AppendFault {
                is_unknown: true,
                ..fault
            })
        });
        waiter.observer.handle_append(waiter.place, result);
    }
}
