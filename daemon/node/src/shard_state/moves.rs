//! The part of a shard in reassignments: its leaders report the moves that are complete, and the
//! logs of partitions that have left are deleted.
//!
//! What it is not    the rules: those are in `cluster::Replica` and the catalog.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster::control::replaced_peers;
use cluster::voters_version;
use daemon_runtime::task;
use kafka_lite::catalog::{
    Applied, Availability, Catalog, CatalogSnapshot, Command, FinishedMove, Topic, TopicId,
};
use kafka_lite::primitive::Uuid;
use replication::NodeId;
use storage_segments::log_key::LogKey;
use tracing::info;

use super::ShardState;
use crate::controller::{self, CONTROLLER_SHARD};
use crate::partition::Partition;
use crate::shard::Shard;

/// Interval at which the moves in progress are checked. There is no timer without any.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Interval at which a returning partition checks whether its earlier log is gone.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The broker config that limits copies.
const RATE_CONFIG: &str = "leader.replication.throttled.rate";

/// The state of one shard.
#[derive(Default)]
pub(super) struct Moves {
    is_watching: Cell<bool>,
}

impl ShardState {
    /// Follows what the catalog says about the throttle, drained nodes and moves.
    pub(super) fn follow_moves(&self, shard: &Rc<Shard>) {
        if !shard.is_clustered() {
            return;
        }
        let catalog = self.catalog();
        let layers = catalog.layers(shard.node_id(), &self.static_configs);
        let rate = layers.broker_number(RATE_CONFIG).unsigned_abs();
        self.groups()
            .set_copy_rate(rate.div_ceil(shard.shard_count().into()));
        let nodes = catalog.nodes().keys();
        let drained = nodes.filter(|node| catalog.availability(**node) != Availability::Active);
        let drained = drained.map(|node| NodeId(node.unsigned_abs()));
        self.groups().set_drained_nodes(drained.collect());
        let nodes = catalog.nodes().keys();
        let leaving = nodes.filter(|node| catalog.availability(**node) == Availability::Removing);
        let leaving = leaving.map(|node| NodeId(node.unsigned_abs()));
        self.groups().set_leaving_nodes(leaving.collect());
        if has_work(&catalog) && !self.moves.is_watching.replace(true) {
            task::spawn(watch(Rc::clone(shard)));
        }
    }

    /// Closes and deletes the partitions of a topic that have moved off this node.
    pub(super) fn close_departed(&self, shard: &Rc<Shard>, topic: &Topic) {
        for index in (0..).take(topic.partitions.len()) {
            let key = LogKey {
                topic_id: topic.topic_id,
                partition: index,
            };
            if self.has_departed(shard, key)
                && let Some(partition) = self.partitions.remove(Uuid(key.topic_id), index)
            {
                info!(
                    ?partition,
                    "the partition has moved to other nodes; deleting its log"
                );
                drop(partition.update_services(shard));
                self.queue_deletion(shard, key);
            }
        }
    }

    /// Whether this shard has a log that the partition no longer needs. A log that is ahead of the
    /// catalog belongs to a later move back to this node.
    pub(super) fn has_departed(&self, shard: &Shard, key: LogKey) -> bool {
        let catalog = self.catalog();
        let topic = catalog.topic_by_id(&key.topic_id);
        topic.is_some_and(|topic| topic.has_left(key.partition, shard.node_id()))
            && (self.engine().log(key)).is_some_and(|log| voters_version(&log) <= catalog.version())
    }

    /// Waits until no partition that a change brings back has its earlier log here.
    pub(super) async fn wait_for_deletions(&self, shard: &Shard, applied: &[Applied]) {
        let returns = |key: &LogKey| {
            applied.iter().any(|change| {
                matches!(change, Applied::ReplicasChanged(topic) if topic.topic_id == key.topic_id
                    && controller::home(shard, topic, key.partition).is_some())
            })
        };
        while self.deleting.borrow().iter().any(returns) {
            task::sleep(DELETION_POLL_INTERVAL).await;
        }
    }
}

fn has_work(catalog: &CatalogSnapshot) -> bool {
    catalog.moves_count() > 0 || catalog.staying_nodes().count() < catalog.nodes().len()
}

async fn watch(shard: Rc<Shard>) {
    while has_work(&shard.catalog()) && !shard.is_stopping() {
        task::sleep(CHECK_INTERVAL).await;
        continue_without_replaced(&shard);
        finish_moves(&shard).await;
        if shard.id() == CONTROLLER_SHARD {
            controller::finish_removals(&shard).await;
        }
    }
    shard.state().moves.is_watching.set(false);
}

/// The partitions of this shard that are moving.
pub(crate) fn moving_partitions(shard: &Shard) -> Vec<Rc<Partition>> {
    let (catalog, partitions) = (shard.catalog(), shard.state().partitions());
    let moving = catalog.topics().flat_map(|topic| {
        let indexes = topic.moves().map(|(index, _)| index);
        indexes.filter_map(move |index| partitions.get(Uuid(topic.topic_id), index))
    });
    moving.collect()
}

/// Lets each partition go on whose only other voter was replaced.
fn continue_without_replaced(shard: &Shard) {
    let catalog = shard.catalog();
    for partition in moving_partitions(shard) {
        let Some(topic) = catalog.topic_by_id(&partition.topic_id().0) else {
            continue;
        };
        for lost in replaced_peers(&catalog, topic, partition.index(), shard.node_id()) {
            let replica = partition.replica();
            replica.continue_without(NodeId(lost.unsigned_abs()));
        }
    }
}

/// Records the moves that this shard's leaders have completed, and then gives those partitions to
/// their preferred leaders.
async fn finish_moves(shard: &Rc<Shard>) {
    let mut reports: BTreeMap<TopicId, Vec<FinishedMove>> = BTreeMap::new();
    let mut completed = moving_partitions(shard);
    completed.retain(|partition| {
        let completed = partition.replica().completed_move();
        if let Some((moving, term)) = completed {
            let of_topic = reports.entry(partition.topic_id().0).or_default();
            of_topic.push(FinishedMove {
                partition: partition.index().unsigned_abs(),
                changed_at: moving.changed_at,
                term,
            });
        }
        completed.is_some()
    });
    if reports.is_empty() {
        return;
    }
    let plan = move |_: &Catalog, _: &controller::PlanContext| {
        let command = |(topic_id, partitions)| Command::FinishMoves {
            topic_id,
            partitions,
        };
        (reports.clone().into_iter().map(command).collect(), ())
    };
    // Without a quorum the moves stay in the catalog, and the next check reports them again.
    if controller::change(shard, plan).await.is_ok() {
        for partition in completed {
            partition.replica().transfer_to_preferred();
        }
    }
}
