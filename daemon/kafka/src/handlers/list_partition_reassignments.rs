//! ListPartitionReassignments: the partitions that are moving, whoever started that.
//!
//! Source            Kafka 4.3 `ReplicationControlManager.listPartitionReassignments`: only what
//!                   moves is answered, also where partitions are asked for by name.

use std::collections::BTreeSet;
use std::rc::Rc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use kafka_lite::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_lite::catalog::{CatalogSnapshot, Move, Topic};

use super::deadline::within;
use super::measured::{self, Built};
use super::{Reply, RequestContext};

/// Answers ListPartitionReassignments, with every move that any node has accepted before.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let timeout_ms = match request.decode::<ListPartitionReassignmentsRequest<'_>>(shard) {
        Ok(body) => body.timeout_ms,
        Err(error) => return reply.close_undecodable(&error),
    };
    let (shard, kept) = (Rc::clone(shard), request.clone());
    request.connection.spawn(async move {
        if let Err(error_code) = within(timeout_ms, controller::catch_up(&shard)).await {
            return reply.send(&ListPartitionReassignmentsResponse {
                error_code,
                error_message: controller::explain(error_code).map(Into::into),
                ..ListPartitionReassignmentsResponse::default()
            });
        }
        measured::answer(&shard, &kept, reply, async move |shard, request| {
            build(shard, request)
        });
    });
}

fn build(shard: &Shard, request: &RequestContext) -> Built {
    let body: ListPartitionReassignmentsRequest<'_> = request.decode(shard)?;
    let mut named: BTreeSet<(&str, i32)> = BTreeSet::new();
    for topic in body.topics.iter().flatten() {
        let indexes = topic.partition_indexes.iter();
        named.extend(indexes.map(|index| (&*topic.name, *index)));
    }
    let catalog = shard.catalog();
    let mut response = ListPartitionReassignmentsResponse::default();
    for topic in catalog.topics_by_name() {
        let partitions: Vec<_> = topic
            .moves()
            .filter(|(index, _)| body.topics.is_none() || named.contains(&(&*topic.name, *index)))
            .map(|(index, moving)| describe(&catalog, topic, index, moving))
            .collect();
        if !partitions.is_empty() {
            let name = topic.name.to_string().into();
            let ongoing = OngoingTopicReassignment { name, partitions };
            response.topics.push(ongoing);
        }
    }
    Ok(request.encode(&response))
}

fn describe(
    catalog: &CatalogSnapshot,
    topic: &Topic,
    index: i32,
    moving: &Move,
) -> OngoingPartitionReassignment {
    let mut replicas: Vec<i32> = topic.holders(index).map(|one| one.node_id).collect();
    let mut removing_replicas: Vec<i32> = moving.leaving.iter().map(|one| one.node_id).collect();
    // Clients do not see a witness.
    replicas.retain(|node| !catalog.is_witness(*node));
    removing_replicas.retain(|node| !catalog.is_witness(*node));
    let is_added = |node: &i32| moving.is_new(*node) && !removing_replicas.contains(node);
    OngoingPartitionReassignment {
        partition_index: index,
        adding_replicas: replicas.iter().copied().filter(is_added).collect(),
        replicas,
        removing_replicas,
    }
}
