//! CreatePartitions: more partitions for topics, or a check whether they could be made.
//!
//! Source            Kafka 4.3 `ReplicationControlManager.createPartitions`; one result for each
//!                   topic of the request, in its order.

use std::rc::Rc;

use daemon_node::controller::{self, PlanContext};
use daemon_node::mqtt_partitions;
use daemon_node::shard::Shard;
use kafka_lite::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use kafka_lite::catalog::{Catalog, CatalogFault, Command, NewPartitions};
use kafka_lite::error_code::ErrorCode;
use security::partition_quota::Creator;

use super::deadline::within;
use super::{Reply, RequestContext, each_name_once};

/// What a client wants, free of its frame.
#[derive(Clone, Debug)]
struct Wanted {
    name: String,
    partitions_count: i32,
    assignments: Option<Vec<Vec<i32>>>,
    takes_mqtt_messages: bool,
}

/// Answers CreatePartitions.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: CreatePartitionsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let wanted: Vec<Wanted> = body
        .topics
        .iter()
        .map(|one| Wanted::new(shard, one))
        .collect();
    let names: Vec<String> = wanted.iter().map(|topic| topic.name.clone()).collect();
    let (validate_only, timeout_ms) = (body.validate_only, body.timeout_ms);
    let creator = request.connection.session().creator(shard);
    let created = controller::change(shard, move |catalog, context| {
        plan(catalog, context, &creator, &wanted, validate_only)
    });
    request.connection.spawn(async move {
        let faults = within(timeout_ms, created).await;
        let results = each_name_once(&names).map(|(place, name)| {
            let (error_code, message) = match &faults {
                Err(code) => (*code, controller::explain(*code)),
                Ok(faults) => match faults.get(place).and_then(Option::as_ref) {
                    Some(fault) => (fault.error_code, Some(fault.message.as_str())),
                    None => (ErrorCode::None, None),
                },
            };
            CreatePartitionsTopicResult {
                name: name.as_str().into(),
                error_code,
                error_message: message.map(Into::into),
            }
        });
        reply.send(&CreatePartitionsResponse {
            results: results.collect(),
            ..CreatePartitionsResponse::default()
        });
    });
}

impl Wanted {
    fn new(shard: &Shard, topic: &CreatePartitionsTopic<'_>) -> Self {
        let assignments = topic.assignments.as_ref().map(|assignments| {
            assignments
                .iter()
                .map(|assignment| assignment.broker_ids.clone())
                .collect()
        });
        Self {
            name: topic.name.clone().into_owned(),
            partitions_count: topic.count,
            assignments,
            takes_mqtt_messages: mqtt_partitions::is_affected(shard, &topic.name),
        }
    }
}

/// Commands, and for each topic why it is refused.
fn plan(
    catalog: &Catalog,
    context: &PlanContext,
    creator: &Creator,
    wanted: &[Wanted],
    validate_only: bool,
) -> (Vec<Command>, Vec<Option<CatalogFault>>) {
    let assignments: Vec<Option<Vec<&[i32]>>> = wanted
        .iter()
        .map(|topic| {
            let assignments = topic.assignments.as_ref()?;
            Some(assignments.iter().map(Vec::as_slice).collect())
        })
        .collect();
    let requests: Vec<NewPartitions<'_>> = wanted
        .iter()
        .zip(&assignments)
        .map(|(topic, assignments)| NewPartitions {
            name: &topic.name,
            partitions_count: topic.partitions_count,
            assignments: assignments.as_deref(),
        })
        .collect();
    let layers = catalog
        .view()
        .layers(context.node_id, &context.static_configs);
    let mut planner = creator.restrict(context.planner(catalog, layers), catalog);
    let planned = planner.create_partitions(&requests);
    let faults = planned
        .iter()
        .map(|result| result.as_ref().err().cloned())
        .collect();
    let mut commands = Vec::new();
    for (topic, result) in wanted.iter().zip(planned).filter(|_| !validate_only) {
        if topic.takes_mqtt_messages && result.is_ok() {
            let view = catalog.view();
            commands.extend(mqtt_partitions::keep_count(&mut planner, view, &topic.name));
        }
        commands.extend(result);
    }
    (creator.with_entries(commands, catalog.view()), faults)
}
