//! DescribeQuorum: the controller's Raft group, as its leader sees it.
//!
//! Leaders push, and idle groups sleep, so there are no fetch times. A replica whose node is up has
//! the present time instead, and one whose node is down has none.
//!
//! Source            Kafka 4.3 `KafkaRaftClient.handleDescribeQuorumRequest`.

use std::rc::Rc;

use daemon_node::controller::{self, Quorum, QuorumMember};
use daemon_node::route::{self, CONTROLLER_KEY, UNKNOWN_EPOCH};
use daemon_node::shard::Shard;
use kafka_lite::api::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, QuorumListener, QuorumNode,
    QuorumPartitionResult, QuorumTopic, QuorumTopicResult, ReplicaState,
};
use kafka_lite::catalog::{METADATA_TOPIC, Node};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;

use super::{Reply, RequestContext};

/// Answers DescribeQuorum.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: DescribeQuorumRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let is_metadata = |topic: &QuorumTopic<'_>| {
        let indexes = topic.partitions.iter().map(|one| one.partition_index);
        topic.topic_name == METADATA_TOPIC && indexes.eq([0])
    };
    if !matches!(body.topics.as_slice(), [topic] if is_metadata(topic)) {
        return reply.send(&DescribeQuorumResponse {
            topics: body.topics.iter().map(unknown).collect(),
            ..DescribeQuorumResponse::default()
        });
    }
    let shard = Rc::clone(shard);
    request.connection.spawn(async move {
        let partition = match controller::describe_quorum(&shard).await {
            Some(quorum) => describe(&shard, &quorum),
            None => QuorumPartitionResult {
                error_code: ErrorCode::NotLeaderOrFollower,
                error_message: Some(
                    "The controller has no leader that this broker reaches.".into(),
                ),
                leader_epoch: route::leadership(&shard, CONTROLLER_KEY)
                    .epoch()
                    .max(UNKNOWN_EPOCH),
                ..QuorumPartitionResult::default()
            },
        };
        reply.send(&DescribeQuorumResponse {
            topics: vec![QuorumTopicResult {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![partition],
            }],
            nodes: shard.catalog().nodes().values().map(addresses).collect(),
            ..DescribeQuorumResponse::default()
        });
    });
}

fn unknown<'a>(topic: &QuorumTopic<'a>) -> QuorumTopicResult<'a> {
    let partitions = topic.partitions.iter().map(|one| QuorumPartitionResult {
        partition_index: one.partition_index,
        error_code: ErrorCode::UnknownTopicOrPartition,
        ..QuorumPartitionResult::default()
    });
    QuorumTopicResult {
        topic_name: topic.topic_name.clone(),
        partitions: partitions.collect(),
    }
}

fn describe(shard: &Shard, quorum: &Quorum) -> QuorumPartitionResult<'static> {
    let catalog = shard.catalog();
    // A mirror sets its clock by these times.
    let confirmed_ms = shard.expiry_clock().confirmed_now_ms();
    let now_ms = confirmed_ms.unwrap_or_else(|| shard.wall_clock_ms());
    let state = |member: &QuorumMember| {
        let node = catalog.nodes().get(&member.node_id);
        let is_caught_up = member.is_up && member.end_offset >= Some(quorum.high_watermark);
        ReplicaState {
            replica_id: member.node_id,
            replica_directory_id: node.map(|node| Uuid(node.incarnation)).unwrap_or_default(),
            log_end_offset: member.end_offset,
            last_fetch_timestamp: member.is_up.then_some(now_ms),
            last_caught_up_timestamp: is_caught_up.then_some(now_ms),
        }
    };
    QuorumPartitionResult {
        leader_id: Some(quorum.leader),
        leader_epoch: i32::try_from(quorum.term).unwrap_or(i32::MAX),
        high_watermark: quorum.high_watermark,
        current_voters: quorum.voters.iter().map(state).collect(),
        observers: quorum.learners.iter().map(state).collect(),
        ..QuorumPartitionResult::default()
    }
}

/// A node that runs alone has no RPC address.
fn addresses(node: &Node) -> QuorumNode<'static> {
    let listener = (node.rpc_port != 0).then(|| QuorumListener {
        name: "RPC".into(),
        host: node.rpc_host.clone().into(),
        port: node.rpc_port,
    });
    QuorumNode {
        node_id: node.node_id,
        listeners: listener.into_iter().collect(),
    }
}
