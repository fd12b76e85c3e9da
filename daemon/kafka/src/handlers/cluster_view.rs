//! What several answers say of the cluster: brokers, leaders, allowed operations.
//!
//! Source            Metadata, DescribeCluster, DescribeTopicPartitions, FindCoordinator.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::HostPort;
use daemon_node::route::{self, Leader, Leadership, UNKNOWN_EPOCH};
use daemon_node::shard::Shard;
use daemon_node::{controller, peers};
use daemon_node_base::ShardId;
use daemon_runtime::task;
use kafka_lite::catalog::{PartitionAssignment, TRANSACTIONS_TOPIC, Topic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use storage_segments::disk::Clock;
use tracing::debug;

use super::Reply;
use crate::connection::Connection;
use crate::limits::{
    CATALOG_REFRESH_TIMEOUT, DOWN_BROKER_LISTED, NEW_LEADER_INTERVAL, NEW_LEADER_TIMEOUT,
    SMALL_ANSWER_BYTES,
};
use crate::relay;

/// All operations on a topic (bits of `AclOperation`): read, write, create, delete, alter,
/// describe, describe configs, alter configs.
pub(super) const TOPIC_OPERATIONS: i32 =
    (1 << 3) | (1 << 4) | (1 << 5) | (1 << 6) | (1 << 7) | (1 << 8) | (1 << 10) | (1 << 11);

/// All operations on the cluster: create, alter, describe, cluster action, describe configs, alter
/// configs, idempotent write.
pub(super) const CLUSTER_OPERATIONS: i32 =
    (1 << 5) | (1 << 7) | (1 << 8) | (1 << 9) | (1 << 10) | (1 << 11) | (1 << 12);

/// Bytes that a partition takes in an answer that describes it, with one replica.
const PARTITION_ANSWER_BYTES: usize = 48;
/// Bytes of each further replica: in the replica list, and among the in-sync or offline ones.
pub(super) const REPLICA_ANSWER_BYTES: usize = 8;
/// Bytes that a topic takes beside its name and its partitions.
const TOPIC_ANSWER_BYTES: usize = 64;

/// A broker as clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Broker {
    pub(super) node_id: i32,
    pub(super) host: String,
    pub(super) port: i32,
    pub(super) rack: Option<String>,
}

/// A partition as Metadata and DescribeTopicPartitions describe it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PartitionView {
    /// LEADER_NOT_AVAILABLE without a leader: clients ask again.
    pub(super) error_code: ErrorCode,
    pub(super) leader_id: Option<i32>,
    /// Without a leader, that of the latest one.
    pub(super) leader_epoch: i32,
    /// The preferred leader first.
    pub(super) replicas: Vec<i32>,
    pub(super) in_sync: Vec<i32>,
    pub(super) offline: Vec<i32>,
}

impl PartitionView {
    /// `live` are the ids of the nodes that are up. A leader that is not among them is none.
    pub(super) fn new(
        assignment: &PartitionAssignment,
        leadership: Leadership,
        live: &[i32],
    ) -> Self {
        let replicas: Vec<i32> = assignment.replicas.iter().map(|one| one.node_id).collect();
        let leader_epoch = leadership.epoch();
        let leader = leadership
            .into_leader()
            .filter(|leader| live.contains(&leader.node));
        // A leader reports a dead follower as in sync for a moment, and one that is being removed.
        let is_in_sync = |node: &i32| match &leader {
            Some(leader) => leader.in_sync.contains(node) && live.contains(node),
            None => replicas.len() == 1,
        };
        Self {
            error_code: match leader {
                Some(_) => ErrorCode::None,
                None => ErrorCode::LeaderNotAvailable,
            },
            leader_id: leader.as_ref().map(|leader| leader.node),
            leader_epoch,
            in_sync: replicas.iter().copied().filter(is_in_sync).collect(),
            offline: replicas
                .iter()
                .copied()
                .filter(|node| !live.contains(node))
                .collect(),
            replicas,
        }
    }

    /// Clients do not see a witness, which is never among the live nodes.
    pub(super) fn without(mut self, witnesses: &[i32]) -> Self {
        self.replicas.retain(|node| !witnesses.contains(node));
        self.offline.retain(|node| !witnesses.contains(node));
        self
    }
}

/// The replicas that clients see: as in Kafka, those that a partition is leaving follow its target.
pub(super) fn with_leaving<'a>(
    topic: &Topic,
    index: i32,
    target: &'a PartitionAssignment,
) -> Cow<'a, PartitionAssignment> {
    match topic.moving(index) {
        None => Cow::Borrowed(target),
        Some(_) => Cow::Owned(PartitionAssignment {
            replicas: topic.holders(index).copied().collect(),
        }),
    }
}

/// The address of a node on the client's listener. Every address in a response comes from here.
pub(super) fn broker(shard: &Shard, client: &Connection, node_id: i32) -> Option<Broker> {
    let catalog = shard.catalog();
    let registered = catalog.nodes().get(&node_id);
    let listener = &client.session().listener;
    let HostPort { host, port } = match listener.is_table() {
        true => listener.address_of(shard, node_id, relay::advertised(shard, node_id)?)?,
        false => relay::address_for(shard, client, node_id)?,
    };
    Some(Broker {
        node_id,
        host,
        port: i32::from(port),
        rack: registered.and_then(|node| node.rack.clone()),
    })
}

/// This node and the registered ones that serve clients, in rising order.
fn known_nodes(shard: &Shard) -> Vec<i32> {
    let catalog = shard.catalog();
    let mut nodes: Vec<i32> = catalog.nodes().keys().copied().collect();
    nodes.retain(|node| !catalog.is_witness(*node));
    if let Err(position) = nodes.binary_search(&shard.node_id()) {
        nodes.insert(position, shard.node_id());
    }
    nodes
}

/// The ids of the nodes that are up, in rising order.
pub(super) fn live_nodes(shard: &Shard) -> Vec<i32> {
    let mut nodes = known_nodes(shard);
    nodes.retain(|node| *node == shard.node_id() || peers::is_up(shard, *node));
    nodes
}

/// The brokers that are up, in the order of their ids. A node that sees no controller, or whose
/// view `is_partial`, may be the one that is cut off, so it lists all brokers.
pub(super) fn brokers(shard: &Shard, client: &Connection, is_partial: bool) -> Vec<Broker> {
    let nodes = match is_partial || route::controller(shard).is_none() {
        true => known_nodes(shard),
        false => live_nodes(shard),
    };
    nodes
        .into_iter()
        .filter_map(|node| broker(shard, client, node))
        .collect()
}

/// The brokers of a Metadata response. Where transactions are in use, they include those that have
/// just gone down, as in Kafka until a broker's session expires.
///
/// librdkafka looks for a group's new coordinator only while it reconnects to the old one. If that
/// is no longer listed, `send_offsets_to_transaction` blocks for ever (librdkafka #5511).
pub(super) fn metadata_brokers(
    shard: &Shard,
    client: &Connection,
    is_partial: bool,
) -> Vec<Broker> {
    let (mut listed, catalog) = (brokers(shard, client, is_partial), shard.catalog());
    if catalog.topic(TRANSACTIONS_TOPIC).is_none() {
        return listed;
    }
    let is_recent = |at| shard.clock().now().saturating_sub(at) < DOWN_BROKER_LISTED;
    for node in known_nodes(shard) {
        if let Err(position) = listed.binary_search_by_key(&node, |one| one.node_id)
            && peers::disconnected_at(shard, node).is_some_and(is_recent)
            && !catalog.is_removed(node)
            && let Some(down) = broker(shard, client, node)
        {
            listed.insert(position, down);
        }
    }
    listed
}

/// The controller, or this node if there is none: every node accepts administrative requests.
pub(super) fn controller_id(shard: &Shard) -> i32 {
    let leader = route::controller(shard).filter(|node| live_nodes(shard).contains(node));
    leader.unwrap_or_else(|| shard.node_id())
}

/// Where a client finds the leader after this error (KIP-951); `None` if that is not known.
pub(super) fn leader_hint(
    shard: &Shard,
    topic: Option<&Arc<Topic>>,
    index: i32,
    error_code: ErrorCode,
) -> Option<Leader> {
    if !shard.is_clustered() {
        return None;
    }
    let leader = || route::leader(shard, topic?, index);
    if error_code == ErrorCode::NotLeaderOrFollower {
        leader().filter(|leader| leader.node != shard.node_id())
    } else {
        (error_code == ErrorCode::FencedLeaderEpoch).then(leader)?
    }
}

/// Waits briefly until this node has applied the changes that were acknowledged by other nodes, so
/// that a client reads what it wrote there. Without a controller the local catalog has to do.
pub(super) async fn refresh_catalog(shard: &Rc<Shard>) {
    if shard.is_clustered() && route::controller(shard).is_some() {
        let caught_up = task::timeout(CATALOG_REFRESH_TIMEOUT, controller::catch_up(shard));
        if !matches!(caught_up.await, Ok(Ok(()))) {
            debug!("failed to catch up with the controller; responding from the local catalog");
        }
    }
}

/// Waits briefly until the partitions of new topics have elected their leaders. On a single node
/// they have before the topic is visible.
pub(super) async fn wait_for_leaders(shard: &Shard, names: &[String]) {
    let deadline = shard.clock().now() + NEW_LEADER_TIMEOUT;
    let has_leader = |topic: &Topic, index| route::leader(shard, topic, index).is_some();
    for name in names.iter().filter(|_| shard.is_clustered()) {
        let Some(topic) = shard.catalog().topic(name).cloned() else {
            continue;
        };
        for (index, _) in (0..).zip(topic.partitions.iter()) {
            while !has_leader(&topic, index) {
                if shard.clock().now() >= deadline {
                    return;
                }
                task::sleep(NEW_LEADER_INTERVAL).await;
            }
        }
    }
}

/// The leaders of all partitions of `topics`.
pub(super) async fn leaders(shard: &Rc<Shard>, topics: &[Arc<Topic>]) -> Vec<Vec<Leadership>> {
    match peers::report_leaders(shard, topics).await {
        Some(leaders) => leaders,
        None => local_leaders(shard, topics).await,
    }
}

/// As [`leaders`] on a single node, where only the partitions know their epochs.
async fn local_leaders(shard: &Rc<Shard>, topics: &[Arc<Topic>]) -> Vec<Vec<Leadership>> {
    let mut leaders: Vec<Vec<Leadership>> = topics
        .iter()
        .map(|topic| vec![Leadership::UNKNOWN; topic.partitions.len()])
        .collect();
    let mut by_shard: BTreeMap<ShardId, Vec<(usize, Uuid, i32)>> = BTreeMap::new();
    for (number, topic) in topics.iter().enumerate() {
        for (index, _) in (0_i32..).zip(topic.partitions.iter()) {
            if let Some(owner) = controller::place(shard, topic, index) {
                let asked = by_shard.entry(owner).or_default();
                asked.push((number, Uuid(topic.topic_id), index));
            }
        }
    }
    let calls: Vec<_> = by_shard
        .into_iter()
        .map(|(owner, asked)| shard.call(owner, move |there| leaders_here(there, asked)))
        .collect();
    for call in calls {
        for (number, index, leadership) in call.await {
            let partitions = leaders.get_mut(number);
            let place = usize::try_from(index).ok();
            if let Some(slot) = partitions
                .zip(place)
                .and_then(|(of, place)| of.get_mut(place))
            {
                *slot = leadership;
            }
        }
    }
    leaders
}

fn leaders_here(
    shard: &Rc<Shard>,
    asked: Vec<(usize, Uuid, i32)>,
) -> Vec<(usize, i32, Leadership)> {
    let partitions = shard.state().partitions();
    let node = shard.node_id();
    let held = |epoch| {
        Leadership::Held(Leader {
            node,
            epoch,
            in_sync: vec![node],
        })
    };
    let describe = |(number, topic_id, index)| {
        let leadership = match partitions.get(topic_id, index) {
            Some(found) if found.is_ready() => held(found.leader_epoch()),
            Some(found) => Leadership::Vacant {
                epoch: found.leader_epoch(),
            },
            // It was deleted after the catalog was read, and the response describes that catalog.
            None => held(UNKNOWN_EPOCH),
        };
        (number, index, leadership)
    };
    asked.into_iter().map(describe).collect()
}

/// Bytes of an answer that describes this many partitions of topics whose names have these lengths.
pub(super) fn answer_bytes(
    topic_names: impl Iterator<Item = usize>,
    partitions_count: usize,
) -> usize {
    let names: usize = topic_names.map(|bytes| bytes + TOPIC_ANSWER_BYTES).sum();
    names.saturating_add(partitions_count.saturating_mul(PARTITION_ANSWER_BYTES))
}

/// Waits for the turn of an answer without records, and for its memory or what there is of it,
/// which stays reserved until the answer is written: clients may read slowly. It does not wait for
/// answers that hold records, and a small one waits for nobody.
pub(super) async fn make_room(shard: &Shard, reply: &Reply, bytes: usize) {
    reply.turn().await;
    if bytes <= SMALL_ANSWER_BYTES {
        return;
    }
    let budgets = shard.budgets();
    let wanted = u64::try_from(bytes).unwrap_or(u64::MAX);
    let memory = match budgets.responses.try_reserve(wanted) {
        Some(memory) => memory,
        None => budgets.small_responses.reserve(wanted).await,
    };
    reply.hold(memory);
    budgets.large_answers.admit(shard.yield_now(), wanted).await;
}

#[cfg(test)]
mod tests {
    use kafka_lite::catalog::{PartitionAssignment, Replica};
    use kafka_lite::error_code::ErrorCode;

    use super::{Leader, Leadership, PartitionView};

    fn view(node: i32, in_sync: &[i32], live: &[i32]) -> PartitionView {
        let replicas = [3, 1, 2]
            .map(|node_id| Replica { node_id, shard: 0 })
            .into();
        let in_sync = in_sync.to_vec();
        let leader = Leader {
            node,
            epoch: 7,
            in_sync,
        };
        PartitionView::new(
            &PartitionAssignment { replicas },
            Leadership::Held(leader),
            live,
        )
    }

    #[test]
    fn only_live_replicas_are_in_sync() {
        let view = view(1, &[1, 2, 3, 4], &[1, 3, 4]);
        assert_eq!((view.leader_id, view.leader_epoch), (Some(1), 7));
        assert_eq!((view.in_sync, view.offline), (vec![3, 1], vec![2]));
    }

    #[test]
    fn a_leader_that_is_down_is_no_leader() {
        let view = view(2, &[1, 2, 3], &[1, 3]);
        assert_eq!(view.error_code, ErrorCode::LeaderNotAvailable);
        assert_eq!((view.leader_id, view.in_sync), (None, Vec::new()));
        assert_eq!(view.leader_epoch, 7);
    }
}
