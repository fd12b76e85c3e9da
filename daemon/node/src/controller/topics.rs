//! Topics that the broker creates for itself or for its services.

use std::rc::Rc;

use daemon_runtime::task;
use kafka_lite::catalog::{
    CatalogFault, Command, NewPartitions, NewTopic, OFFSETS_TOPIC, Planner, TopicId,
};
use kafka_lite::error_code::ErrorCode;

use super::change;
use crate::shard::Shard;

/// Creates `__consumer_offsets` when it does not exist yet.
pub fn ensure_offsets_topic(
    shard: &Rc<Shard>,
) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
    ensure_internal_topic(shard, OFFSETS_TOPIC)
}

/// Creates a topic of the broker itself when it does not exist yet.
pub fn ensure_internal_topic(
    shard: &Rc<Shard>,
    name: &'static str,
) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
    ensure_topic(shard, name, move |planner, topic_id| {
        planner.create_internal_topic(name, topic_id)
    })
}

/// Makes sure that a topic exists and has at least so many partitions; returns how many it has. A
/// new one takes batches of up to `message_bytes`, and has `configs`.
///
/// # Errors
/// Why the controller refused or failed to store the change.
#[inline(never)]
pub fn ensure_partitions(
    shard: &Rc<Shard>,
    name: String,
    partitions: i32,
    message_bytes: usize,
    configs: Vec<(&'static str, String)>,
) -> impl Future<Output = Result<i32, ErrorCode>> {
    task::boxed(async move {
        let topic_id = *uuid::Uuid::new_v4().as_bytes();
        let wanted = name.clone();
        // A full pool must not stop a reader that needs a topic for its dead letters.
        let is_exempt = partitions == 1 && shard.pool().ledger().has_tolerance_left();
        let planned = change(shard, move |catalog, context| {
            let layers = catalog
                .view()
                .layers(context.node_id, &context.static_configs);
            let mut planner = match is_exempt {
                true => Planner::new(catalog, layers).with_nodes_down(&context.nodes_down),
                false => context.planner(catalog, layers),
            };
            let present = catalog
                .view()
                .topic(&wanted)
                .map(|topic| topic.partitions.len());
            let planned = match present {
                Some(count) if i32::try_from(count).is_ok_and(|count| count >= partitions) => None,
                Some(_) => {
                    let more = NewPartitions {
                        name: &wanted,
                        partitions_count: partitions,
                        assignments: None,
                    };
                    planner.create_partitions(&[more]).pop()
                }
                None => {
                    let bytes = message_bytes.to_string();
                    let mut all_configs = vec![("max.message.bytes", Some(bytes.as_str()))];
                    all_configs.extend(
                        configs
                            .iter()
                            .map(|(name, value)| (*name, Some(value.as_str()))),
                    );
                    let topic = NewTopic {
                        name: &wanted,
                        partitions_count: partitions,
                        replication_factor: -1,
                        assignments: &[],
                        configs: &all_configs,
                    };
                    Some(planner.create_topic(&topic, topic_id))
                }
            };
            match planned {
                None => (Vec::new(), Ok(())),
                Some(Ok(command)) => (vec![command], Ok(())),
                Some(Err(fault)) => (Vec::new(), Err(fault.error_code)),
            }
        });
        planned.await??;
        let catalog = shard.catalog();
        let topic = catalog.topic(&name);
        let count = topic.map_or(0, |topic| topic.partitions.len());
        Ok(i32::try_from(count).unwrap_or(i32::MAX))
    })
}

fn ensure_topic<P>(
    shard: &Rc<Shard>,
    name: &str,
    plan: P,
) -> impl Future<Output = Result<(), ErrorCode>> + use<P>
where
    P: Fn(&mut Planner<'_>, TopicId) -> Result<Command, CatalogFault> + Send + 'static,
{
    let exists = shard.catalog().topic(name).is_some();
    let topic_id = *uuid::Uuid::new_v4().as_bytes();
    let created = (!exists).then(|| {
        change(shard, move |catalog, context| {
            let layers = catalog
                .view()
                .layers(context.node_id, &context.static_configs);
            let mut planner = Planner::new(catalog, layers).with_nodes_down(&context.nodes_down);
            match plan(&mut planner, topic_id) {
                Ok(command) => (vec![command], Ok(())),
                Err(fault) if fault.error_code == ErrorCode::TopicAlreadyExists => {
                    (Vec::new(), Ok(()))
                }
                Err(fault) => (Vec::new(), Err(fault.error_code)),
            }
        })
    });
    async move {
        match created {
            None => Ok(()),
            Some(created) => created.await?,
        }
    }
}
