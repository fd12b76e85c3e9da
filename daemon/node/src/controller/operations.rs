//! An operator's changes of the cluster, their progress, and the last step of a node's removal.
//!
//! What it is not    the rules: those are in `cluster::control`.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cluster::CopyProgress;
use cluster::control::{self, Operation, Plan, plan_operation};
use daemon_runtime::task;
use kafka_lite::catalog::Command;
use kafka_lite::error_code::ErrorCode;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::change;
use crate::peers::{self, Call};
use crate::shard::Shard;
use crate::shard_state::moving_partitions;

/// Time for a node to report its progress; without it the sum is only too low.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// Why an operation was not started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationError {
    /// The cluster's state forbids it, for this reason.
    Refused(String),
    /// The controller did not confirm it; a retry may succeed.
    Unavailable(ErrorCode),
}

/// Starts an operation. It continues in the background, also across restarts.
///
/// # Errors
/// [`OperationError`].
#[inline(never)]
pub fn operate(
    shard: &Rc<Shard>,
    operation: Operation,
) -> impl Future<Output = Result<Plan, OperationError>> {
    task::boxed(async move {
        let Some(founder) = shard.process().identity.founder else {
            let reason = "this broker runs alone, not in a cluster";
            return Err(OperationError::Refused(reason.to_owned()));
        };
        if operation == Operation::Remove(shard.node_id()) {
            let reason = "a node stops when it is removed, so it cannot report the result; send this \
                          command to another node with --admin";
            return Err(OperationError::Refused(reason.to_owned()));
        }
        let planned = operation.clone();
        let plan = change(shard, move |catalog, context| {
            let plan = plan_operation(
                catalog,
                founder.cast_signed(),
                &context.nodes_down,
                &planned,
            );
            let commands = plan.as_ref().map(|plan| plan.commands.clone());
            (commands.unwrap_or_default(), plan)
        });
        let plan = plan.await.map_err(OperationError::Unavailable)?;
        let plan = plan.map_err(OperationError::Refused)?;
        info!(?operation, "started an operation on the cluster");
        Ok(plan)
    })
}

/// Bars the nodes that have no replica and no vote left, if this node leads the controller.
pub(crate) async fn finish_removals(shard: &Rc<Shard>) {
    let Some(controller) = shard.controller() else {
        return;
    };
    let Some(voters) = controller.log.committed_voters() else {
        return;
    };
    if control::finish_removals(&controller.log.catalog(), &voters).is_empty() {
        return;
    }
    let removed = change(shard, move |catalog, _context| {
        let commands = control::finish_removals(catalog, &voters);
        (commands.clone(), commands)
    });
    for command in removed.await.unwrap_or_default() {
        if let Command::RemoveNode { node_id } = command {
            info!(node_id, "removed a node from the cluster");
        }
    }
}

/// Asks a node how far the new replicas of the partitions that it leads have come.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct ReportProgress;

impl Call for ReportProgress {
    const ID: u16 = 100;
    type Response = CopyProgress;
}

/// Serves [`copy_progress`] of other nodes on this shard.
pub(super) fn serve_progress(shard: &Shard) {
    peers::serve::<ReportProgress, _, _>(shard, |shard, _from, _request, _payload| async move {
        (own_progress(&shard).await, Bytes::new())
    });
}

/// The progress of all copies in the cluster that have begun and whose replicas do not vote yet.
#[inline(never)]
pub fn copy_progress(shard: &Rc<Shard>) -> impl Future<Output = CopyProgress> {
    task::boxed(async move {
        let mut progress = own_progress(shard).await;
        for (_, outcome) in peers::call_others(shard, ReportProgress, PROGRESS_TIMEOUT).await {
            progress += outcome.map(|(other, _)| other).unwrap_or_default();
        }
        progress
    })
}

async fn own_progress(shard: &Rc<Shard>) -> CopyProgress {
    let mut progress = CopyProgress::default();
    for target in 0..shard.shard_count() {
        let of_shard = shard.call(target, |there| {
            let mut progress = CopyProgress::default();
            for partition in moving_partitions(there) {
                progress += partition.replica().copy_progress();
            }
            progress
        });
        progress += of_shard.await;
    }
    progress
}
