//! ElectLeaders: every partition is led by its preferred and only replica, so no election is
//! needed.
//!
//! Source            Kafka 4.3 `ReplicationControlManager.electLeaders`: without a list of
//!                   partitions, only those where something was done are answered.

use std::rc::Rc;

use kafka_lite::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::error_code::ErrorCode;
use node::shard::Shard;

use super::measured::{self, Built};
use super::{Reply, RequestContext};

/// Election types of the request: preferred, unclean.
const ELECTION_TYPES: [i8; 2] = [0, 1];

/// Answers ElectLeaders.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, async |shard, request| {
        build(shard, request)
    });
}

fn build(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: ElectLeadersRequest<'_> = request.decode(shard)?;
    if !ELECTION_TYPES.contains(&body.election_type) {
        return Ok(request.encode(&ElectLeadersResponse {
            error_code: ErrorCode::InvalidRequest,
            ..ElectLeadersResponse::default()
        }));
    }
    let catalog = shard.catalog();
    let topics = body
        .topic_partitions
        .iter()
        .flatten()
        .map(|topic| ReplicaElectionResult {
            topic: topic.topic.clone(),
            partition_result: topic
                .partitions
                .iter()
                .map(|index| outcome(&catalog, &topic.topic, *index))
                .collect(),
        });
    Ok(request.encode(&ElectLeadersResponse {
        replica_election_results: topics.collect(),
        ..ElectLeadersResponse::default()
    }))
}

/// The message does not name the topic: a long name would stand once for each partition.
fn outcome(catalog: &CatalogSnapshot, topic: &str, index: i32) -> PartitionResult<'static> {
    let exists = catalog
        .topic(topic)
        .is_some_and(|found| found.partition(index).is_some());
    let (error_code, message) = if exists {
        (
            ErrorCode::ElectionNotNeeded,
            "The preferred replica is already the leader.",
        )
    } else {
        (ErrorCode::UnknownTopicOrPartition, "No such partition.")
    };
    PartitionResult {
        partition_id: index,
        error_code,
        error_message: Some(message.into()),
    }
}
