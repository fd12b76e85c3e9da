//! ElectLeaders: moves leaderships to the preferred replicas.
//!
//! Raft never elects a replica that lacks committed records, so an unclean election moves nothing.
//!
//! Source            Kafka 4.3 `ReplicationControlManager.electLeaders`: without a list of
//!                   partitions, only those that needed an election are in the response.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::append::Location;
use daemon_node::peers::{self, Call};
use daemon_node::route;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use kafka_lite::catalog::{Topic, TopicId};
use kafka_lite::error_code::ErrorCode;
use replication::NodeId;
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use tracing::debug;

use super::measured::{self, Built};
use super::{Reply, RequestContext};
use crate::limits::{ELECTION_TIMEOUT, NEW_LEADER_INTERVAL, TRANSFERS_PER_CALL};

/// Election types of the request.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// Asks a node to hand these partitions to their preferred leaders.
#[derive(Debug, Serialize, Deserialize)]
struct TransferToPreferred(Vec<(TopicId, i32)>);

impl Call for TransferToPreferred {
    const ID: u16 = 40;
    type Response = ();
}

/// The partitions whose leaders were asked to hand over.
type Transfers = BTreeMap<(TopicId, i32), Arc<Topic>>;

/// Where the leadership of a partition is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Absent,
    Leaderless,
    AtPreferred,
    /// The preferred replica is in sync, and this node leads.
    Movable(i32),
    PreferredOutOfSync,
}

/// Lets this shard hand leaderships over when another node asks.
pub(crate) fn serve_transfers(shard: &Rc<Shard>) {
    peers::serve::<TransferToPreferred, _, _>(
        shard,
        |shard, _from, request, _payload| async move {
            for (topic_id, index) in request.0 {
                transfer(&shard, &topic_id, index);
            }
            ((), Bytes::new())
        },
    );
}

fn transfer(shard: &Rc<Shard>, topic_id: &TopicId, index: i32) -> Option<()> {
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(topic_id)?;
    let preferred = NodeId(u32::try_from(preferred_leader(topic, index)?).ok()?);
    let location = Location::find(shard, topic, index)?;
    shard.send(location.shard, move |owner| {
        if let Some(partition) = owner.state().partitions().get(location.topic_id, index)
            && let Err(error) = partition.transfer_leadership(preferred)
        {
            debug!(?partition, ?error, "failed to transfer the leadership");
        }
    });
    Some(())
}

/// Answers ElectLeaders.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: ElectLeadersRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    if ![PREFERRED, UNCLEAN].contains(&body.election_type) {
        return reply.send(&ElectLeadersResponse {
            error_code: ErrorCode::InvalidRequest,
            ..ElectLeadersResponse::default()
        });
    }
    let transfers = movable(shard, &body);
    let timeout = u64::try_from(body.timeout_ms).ok().filter(|ms| *ms > 0);
    let timeout = timeout.map_or(ELECTION_TIMEOUT, Duration::from_millis);
    let (shard, kept) = (Rc::clone(shard), request.clone());
    request.connection.spawn(async move {
        move_leaders(&shard, &transfers, timeout.min(ELECTION_TIMEOUT)).await;
        measured::answer(&shard, &kept, reply, async move |shard, request| {
            build(shard, request, &transfers)
        });
    });
}

fn preferred_leader(topic: &Topic, index: i32) -> Option<i32> {
    Some(topic.partition(index)?.replicas.first()?.node_id)
}

fn state(shard: &Shard, topic: &Topic, index: i32) -> State {
    let Some(preferred) = preferred_leader(topic, index) else {
        return State::Absent;
    };
    match route::leader(shard, topic, index) {
        None => State::Leaderless,
        Some(leader) if leader.node == preferred => State::AtPreferred,
        Some(leader) if leader.in_sync.contains(&preferred) => State::Movable(leader.node),
        Some(_) => State::PreferredOutOfSync,
    }
}

fn indexes(topic: &Topic) -> impl Iterator<Item = i32> {
    (0..).take(topic.partitions.len())
}

/// The partitions of the request whose preferred replica can take over.
fn movable(shard: &Shard, body: &ElectLeadersRequest<'_>) -> Transfers {
    let catalog = shard.catalog();
    let mut transfers = Transfers::new();
    let mut add = |topic: &Arc<Topic>, index: i32| {
        if body.election_type == PREFERRED
            && matches!(state(shard, topic, index), State::Movable(_))
        {
            transfers.insert((topic.topic_id, index), Arc::clone(topic));
        }
    };
    match &body.topic_partitions {
        None => {
            for topic in catalog.topics() {
                indexes(topic).for_each(|index| add(topic, index));
            }
        }
        Some(topics) => {
            for wanted in topics {
                if let Some(topic) = catalog.topic(&wanted.topic) {
                    wanted
                        .partitions
                        .iter()
                        .for_each(|index| add(topic, *index));
                }
            }
        }
    }
    transfers
}

/// Asks the leaders to hand over, and waits until the preferred replicas lead or `timeout` ends.
async fn move_leaders(shard: &Rc<Shard>, transfers: &Transfers, timeout: Duration) {
    let deadline = shard.clock().now() + timeout;
    let left = || deadline.saturating_sub(shard.clock().now());
    let mut by_leader: BTreeMap<i32, Vec<(TopicId, i32)>> = BTreeMap::new();
    for (key, topic) in transfers {
        if let State::Movable(leader) = state(shard, topic, key.1) {
            by_leader.entry(leader).or_default().push(*key);
        }
    }
    for (leader, keys) in by_leader {
        for keys in keys.chunks(TRANSFERS_PER_CALL) {
            let request = TransferToPreferred(keys.to_vec());
            // The response reports each partition that has not moved.
            if let Err(error) = peers::call(shard, leader, request, Bytes::new(), left()).await {
                debug!(leader, ?error, "failed to request a leadership transfer");
            }
        }
    }
    for ((_, index), topic) in transfers {
        while state(shard, topic, *index) != State::AtPreferred && !left().is_zero() {
            task::sleep(NEW_LEADER_INTERVAL).await;
        }
    }
}

fn build(shard: &Rc<Shard>, request: &RequestContext, transfers: &Transfers) -> Built {
    let body: ElectLeadersRequest<'_> = request.decode(shard)?;
    let catalog = shard.catalog();
    let result = |topic: Option<&Arc<Topic>>, index: i32| {
        let state = topic.map_or(State::Absent, |topic| state(shard, topic, index));
        let was_asked = topic.is_some_and(|one| transfers.contains_key(&(one.topic_id, index)));
        let (error_code, message) = outcome(body.election_type, state, was_asked);
        PartitionResult {
            partition_id: index,
            error_code,
            error_message: message.map(Into::into),
        }
    };
    let of_all = |topic: &Arc<Topic>| {
        let results = indexes(topic).map(|index| result(Some(topic), index));
        let needed = results.filter(|one| one.error_code != ErrorCode::ElectionNotNeeded);
        let partition_result: Vec<_> = needed.collect();
        (!partition_result.is_empty()).then(|| ReplicaElectionResult {
            topic: topic.name.to_string().into(),
            partition_result,
        })
    };
    let replica_election_results = match &body.topic_partitions {
        None => catalog.topics().filter_map(of_all).collect(),
        Some(topics) => topics
            .iter()
            .map(|wanted| {
                let (topic, indexes) = (catalog.topic(&wanted.topic), wanted.partitions.iter());
                ReplicaElectionResult {
                    topic: wanted.topic.clone(),
                    partition_result: indexes.map(|index| result(topic, *index)).collect(),
                }
            })
            .collect(),
    };
    Ok(request.encode(&ElectLeadersResponse {
        replica_election_results,
        ..ElectLeadersResponse::default()
    }))
}

/// The message does not name the topic: a long name would stand once for each partition.
fn outcome(election_type: i8, state: State, was_asked: bool) -> (ErrorCode, Option<&'static str>) {
    let (error_code, message) = match (state, election_type) {
        (State::Absent, _) => (ErrorCode::UnknownTopicOrPartition, "No such partition."),
        (State::AtPreferred, _) if was_asked => return (ErrorCode::None, None),
        (State::AtPreferred, _) => (
            ErrorCode::ElectionNotNeeded,
            "The preferred replica is already the leader.",
        ),
        (State::Leaderless, UNCLEAN) => (
            ErrorCode::EligibleLeadersNotAvailable,
            "A leader needs a majority of the replicas; unclean elections are not supported.",
        ),
        (_, UNCLEAN) => (ErrorCode::ElectionNotNeeded, "The partition has a leader."),
        (State::Movable(_), _) => (
            ErrorCode::RequestTimedOut,
            "The preferred replica has not taken over in time.",
        ),
        (State::Leaderless | State::PreferredOutOfSync, _) => (
            ErrorCode::PreferredLeaderNotAvailable,
            "The preferred replica is not in sync.",
        ),
    };
    (error_code, Some(message))
}
