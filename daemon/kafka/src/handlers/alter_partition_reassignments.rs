//! AlterPartitionReassignments: starts, redirects or cancels moves of partitions.
//!
//! Source            Kafka 4.3 `ReplicationControlManager.alterPartitionReassignments`. Unlike
//!                   Kafka, a target without a majority of brokers that are up is refused.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use daemon_node::controller::{self, PlanContext};
use daemon_node::shard::Shard;
use kafka_lite::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_lite::catalog::{Catalog, CatalogFault, Command, PartitionAssignment, Planner, Topic};
use kafka_lite::error_code::ErrorCode;

use super::deadline::within;
use super::{Reply, RequestContext};

/// The partitions of each topic of a request.
type Wanted = [(String, Vec<ReassignablePartition>)];

/// Answers AlterPartitionReassignments.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: AlterPartitionReassignmentsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let (timeout_ms, may_change_factor) = (body.timeout_ms, body.allow_replication_factor_change);
    let topics = body.topics.into_iter();
    let wanted: Arc<Wanted> = topics
        .map(|topic| (topic.name.into_owned(), topic.partitions))
        .collect();
    let changed = controller::change(shard, move |catalog, context| {
        plan(catalog, context, &wanted, may_change_factor)
    });
    request.connection.spawn(async move {
        let mut response = AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: may_change_factor,
            ..AlterPartitionReassignmentsResponse::default()
        };
        match within(timeout_ms, changed).await {
            Ok(responses) => response.responses = responses,
            Err(code) => {
                response.error_code = code;
                response.error_message = controller::explain(code).map(Into::into);
            }
        }
        reply.send(&response);
    });
}

/// One command for each topic that changes, and the results.
fn plan(
    catalog: &Catalog,
    context: &PlanContext,
    wanted: &Wanted,
    may_change_factor: bool,
) -> (Vec<Command>, Vec<ReassignableTopicResponse<'static>>) {
    let view = catalog.view();
    let layers = view.layers(context.node_id, &context.static_configs);
    let mut planner = context.planner(catalog, layers);
    let (mut commands, mut responses, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (name, partitions) in wanted {
        let (mut moved, mut results) = (Vec::new(), Vec::new());
        for partition in partitions {
            let partition_index = partition.partition_index;
            let planned = match view.topic(name) {
                None => Err(fault(ErrorCode::UnknownTopicOrPartition, "Unknown topic.")),
                Some(_) if !seen.insert((name, partition_index)) => {
                    Err(fault(ErrorCode::InvalidRequest, "Duplicate partition."))
                }
                Some(topic) => plan_one(&mut planner, topic, partition, may_change_factor),
            };
            let refusal = planned.map(|targets| moved.extend(targets)).err();
            results.push(ReassignablePartitionResponse {
                partition_index,
                error_code: refusal
                    .as_ref()
                    .map_or(ErrorCode::None, |one| one.error_code),
                error_message: refusal.map(|one| one.message.into()),
            });
        }
        if let Some(topic) = view.topic(name).filter(|_| !moved.is_empty()) {
            commands.push(Command::MoveReplicas {
                topic_id: topic.topic_id,
                partitions: moved,
            });
        }
        responses.push(ReassignableTopicResponse {
            name: name.clone().into(),
            partitions: results,
        });
    }
    (commands, responses)
}

/// The new target of a partition; none if it has that target already.
fn plan_one(
    planner: &mut Planner<'_>,
    topic: &Topic,
    wanted: &ReassignablePartition,
    may_change_factor: bool,
) -> Result<Vec<(u32, PartitionAssignment)>, CatalogFault> {
    let index = wanted.partition_index;
    let command = match &wanted.replicas {
        Some(node_ids) => planner.reassign(&topic.name, index, node_ids)?,
        None => planner.cancel_move(&topic.name, index)?,
    };
    let (Command::MoveReplicas { mut partitions, .. }, Some(current)) =
        (command, topic.partition(index))
    else {
        return Ok(Vec::new());
    };
    partitions.retain(|(_, target)| target != current);
    let factor = current.replicas.len();
    let is_changed = partitions
        .iter()
        .any(|(_, one)| one.replicas.len() != factor);
    if is_changed && wanted.replicas.is_some() && !may_change_factor {
        let message =
            format!("The request does not allow a replication factor other than {factor}.");
        return Err(fault(ErrorCode::InvalidReplicationFactor, &message));
    }
    Ok(partitions)
}

fn fault(error_code: ErrorCode, message: &str) -> CatalogFault {
    CatalogFault {
        error_code,
        message: message.to_owned(),
    }
}
