//! After the loss of a majority: this node becomes a cluster of its own.
//!
//! Invariants        1. the decision is in `sluice.progress` before anything changes, so the next
//!                      start completes a recovery that was interrupted.
//!                   2. from the decision on, old nodes get no link: their beats are refused.
//!                   3. no node is admitted before every replica is alone in its group.

use std::rc::Rc;
use std::time::Duration;

use cluster::control::plan_recovery;
use daemon_runtime::task;
use kafka_lite::catalog::{METADATA_TOPIC, Topic, is_internal};
use kafka_lite::primitive::Uuid;
use serde::Serialize;
use storage_policy::losses::{Cause, Certainty, Loss, LostFrom, Recipient};
use storage_segments::log_key::LogKey;
use tracing::warn;

use super::{Controller, change};
use crate::losses;
use crate::peers;
use crate::shard::Shard;

/// Pause between two attempts at a step.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// What a recovery on this node keeps and gives up. Field names are part of the admin interface.
#[derive(Clone, Debug, Serialize)]
pub struct RecoveryReport {
    /// The survivor.
    pub node_id: i32,
    /// The nodes that can never return with their data directories.
    pub barred: Vec<i32>,
    /// All partitions.
    pub partitions: Vec<RecoveredPartition>,
}

/// What is left of one partition.
#[derive(Clone, Debug, Serialize)]
pub struct RecoveredPartition {
    /// As `topic-index`.
    pub partition: String,
    /// The end of this node's log; `None` if it has no replica.
    pub end_offset: Option<i64>,
    /// What may be lost, in words.
    pub may_be_lost: String,
    /// The same for the loss list.
    #[serde(skip)]
    loss: Option<Loss>,
}

/// Describes what [`recover`] would do; to be called on shard 0.
///
/// # Errors
/// Why this node cannot or need not be recovered.
#[inline(never)]
pub fn describe_recovery(
    shard: &Rc<Shard>,
) -> impl Future<Output = Result<RecoveryReport, String>> {
    task::boxed(async move {
        check(shard)?;
        let (catalog, node_id) = (shard.catalog(), shard.node_id());
        let mut partitions = Vec::new();
        for topic in catalog.topics_by_name() {
            for index in (0..).take(topic.partitions.len()) {
                let topic_id = Uuid(topic.topic_id);
                let found = match super::place(shard, topic, index) {
                    Some(owner) => {
                        shard
                            .call(owner, move |there| loss(there, topic_id, index))
                            .await
                    }
                    None => None,
                };
                let end_offset = found.as_ref().map(|(end, ..)| *end);
                let absent = || {
                    (
                        0,
                        Some(0),
                        "ALL records: this node has no replica".to_owned(),
                    )
                };
                let (_, lost_from, may_be_lost) = found.unwrap_or_else(absent);
                let lost_from = lost_from.filter(|_| !is_internal(&topic.name));
                partitions.push(RecoveredPartition {
                    partition: format!("{}-{index}", topic.name),
                    end_offset,
                    may_be_lost,
                    loss: lost_from.map(|start| possible_loss(topic, index, start)),
                });
            }
        }
        let others = catalog.nodes().keys().copied();
        Ok(RecoveryReport {
            node_id,
            barred: others.filter(|id| *id != node_id).collect(),
            partitions,
        })
    })
}

fn possible_loss(topic: &Topic, partition: i32, start: i64) -> Loss {
    let source = LostFrom {
        key: LogKey {
            topic_id: topic.topic_id,
            partition,
        },
        topic: topic.name.to_string(),
    };
    let loss = Loss::new(source, Recipient::all(), start..start, Cause::Recovery);
    loss.with_certainty(Certainty::Possible)
}

/// The end offset of a replica of this shard, the first offset that may be lost, and that in words.
fn loss(shard: &Shard, topic_id: Uuid, index: i32) -> Option<(i64, Option<i64>, String)> {
    let partition = shard.state().partitions().get(topic_id, index)?;
    let (replica, end) = (partition.replica(), partition.log().log_end_offset());
    // No entry is committed without a voter that is needed for every majority.
    let has_all = replica.with_raft(|raft| {
        let voters = raft.voters();
        let is_needed = voters.set.is_voter(raft.node()) && voters.set.voters().len() <= 2;
        is_needed && !voters.set.is_joint() && voters.index <= raft.commit_index()
    });
    let (lost_from, text) = match partition.failure() {
        Some(failure) => (
            Some(0),
            format!("ALL records: this replica stays offline ({failure})"),
        ),
        None if has_all => (None, "nothing".to_owned()),
        None => (Some(end), format!("records from offset {end} on")),
    };
    Some((end, lost_from, text))
}

fn check(shard: &Shard) -> Result<(), String> {
    if shard.controller().is_none_or(|one| one.is_recovering.get()) {
        return Err("a recovery is in progress; see the node's log".to_owned());
    }
    if let Some(failure) = shard.controller().and_then(|one| one.partition.failure()) {
        return Err(format!(
            "the controller's log on this node has failed: {failure}"
        ));
    }
    if shard.config().is_witness {
        return Err("this node is a witness and lacks most records; ask a data node".to_owned());
    }
    if shard.catalog().nodes().len() < 2 {
        return Err("this node is the only member; there is nothing to recover".to_owned());
    }
    let up: Vec<String> = peers::nodes_up(shard)
        .map(|id| format!("node {id}"))
        .collect();
    if up.is_empty() {
        return Ok(());
    }
    Err(format!(
        "refused, because other nodes are up: {}. Recovery bars all other nodes and gives up what \
         only they hold; if their majority is lost for good, stop them first",
        up.join(", ")
    ))
}

/// Makes this node the only member, and returns when all its partitions have it as their leader; to
/// be called on shard 0.
///
/// # Errors
/// Why nothing was changed.
#[inline(never)]
pub fn recover(shard: &Rc<Shard>) -> impl Future<Output = Result<RecoveryReport, String>> {
    task::boxed(async move {
        let report = describe_recovery(shard).await?;
        // A node may have come up meanwhile.
        check(shard)?;
        let controller = shard.controller().ok_or("the node is starting")?;
        controller.is_recovering.set(true);
        for loss in report.partitions.iter().filter_map(|one| one.loss.clone()) {
            losses::record(shard, loss);
        }
        losses::flush(shard).await;
        controller.renew_lost_progress(shard, 0);
        if !controller.store_recovering(shard, true).await {
            controller.store_recovering(shard, false).await;
            controller.is_recovering.set(false);
            return Err("failed to write sluice.progress; see the node's log".to_owned());
        }
        Rc::clone(controller)
            .complete_recovery(Rc::clone(shard))
            .await;
        Ok(report)
    })
}

impl Controller {
    /// Whether this node is becoming a cluster of its own, and must hear no other.
    pub(crate) fn is_recovering(&self) -> bool {
        self.is_recovering.get()
    }

    async fn store_recovering(&self, shard: &Shard, is_recovering: bool) -> bool {
        self.store_progress(shard, |progress| progress.is_recovering = is_recovering)
            .await
    }

    /// Takes over the controller's group, changes the catalog, and takes over all other groups.
    /// Each step may have been taken by an earlier process.
    pub(super) async fn complete_recovery(self: Rc<Self>, shard: Rc<Shard>) {
        warn!("recovering without the other nodes: what only they hold is given up");
        let pause = || task::sleep(RETRY_PAUSE);
        while !self.partition.replica().force_sole_voter() {
            pause().await;
        }
        let survivor = shard.node_id();
        loop {
            let planned = change(&shard, move |catalog, _context| {
                (plan_recovery(catalog.view(), survivor), ())
            });
            if planned.await.is_ok() {
                break;
            }
            pause().await;
        }
        for target in 0..shard.shard_count() {
            while !shard.call(target, |there| force_all(there)).await {
                pause().await;
            }
        }
        while !self.store_recovering(&shard, false).await {
            task::sleep(Duration::from_secs(1)).await;
        }
        self.is_recovering.set(false);
        warn!("recovered: this node is the only member, and the old nodes are barred");
    }
}

/// Returns whether all replicas of the shard that work are alone in their groups.
fn force_all(shard: &Shard) -> bool {
    let partitions = shard.state().partitions().all();
    let working = partitions
        .iter()
        .filter(|one| one.failure().is_none() && one.topic().as_ref() != METADATA_TOPIC);
    let waiting = working.filter(|one| !one.replica().force_sole_voter());
    waiting.count() == 0 && shard.state().is_open()
}
