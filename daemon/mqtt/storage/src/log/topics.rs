//! The Kafka topics that messages go to: found in the catalog, or made.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_node::shard_state::partitions_max;
use kafka_lite::catalog::TopicId;
use kafka_lite::catalog::{NewTopic, Planner, Topic, is_internal};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::partitioner::partition_of;
use kafka_lite::primitive::Uuid;
use kafka_lite::topic_config::{ConfigChange, ConfigOperation};
use mqtt_mapping::mapping::{CATCH_ALL_TOPIC, Target};
use mqtt_wire::limits::PROPERTY_BYTES_MAX;
use tracing::{info, warn};

use crate::base::limits::{
    MQTT_ORDINARY_PAYLOAD_BYTES, MQTT_RECORD_OVERHEAD_BYTES, MQTT_SHARED_BATCH_BYTES,
};
use crate::base::partitions::{PartitionRef, locate};
use crate::base::{refusals, stall};
use crate::log::LogState;

/// The topic config that must allow the largest packet.
const SIZE_LIMIT: &str = "max.message.bytes";

/// The number of partitions that stands for `num.partitions`.
const DEFAULT_PARTITIONS: i32 = -1;

/// What is known of the topic of a message.
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    /// It is there.
    Place(PartitionRef),
    /// It can be made, or is being made.
    Missing,
    /// It may not be made or written: the message goes to the catch-all.
    Refused,
}

/// Finds the partition of a message.
pub fn find(shard: &Rc<Shard>, target: &Target) -> Found {
    let (catalog, name) = (shard.catalog(), target.topic.as_str());
    if shard.settings().mqtt_events_topic.as_deref() == Some(name) {
        return Found::Refused;
    }
    let Some(topic) = catalog.topic(name) else {
        let may_make = name == CATCH_ALL_TOPIC || !is_internal(name) && has_room(shard);
        return if may_make {
            Found::Missing
        } else {
            Found::Refused
        };
    };
    // The catalog knows a topic before all of its partitions take records.
    let applied_version = &shard.process().applied_catalog_version;
    let is_ready = topic.partitions_made_at <= applied_version.load(Ordering::Acquire);
    // In a cluster the append waits for a leader instead.
    // In a stall, the controller may not respond.
    if !is_ready && !topic.is_internal() && !shard.is_clustered() && !stall::is_stalled(shard) {
        return Found::Missing;
    }
    let count = daemon_node::mqtt_partitions::count(shard, &catalog, topic);
    let index = partition_of(target.hashed(), count);
    match locate(shard, topic, index) {
        Some(place) if !topic.is_internal() => Found::Place(place),
        _ => Found::Refused,
    }
}

/// Whether rules may make another topic; says once that they may not.
fn has_room(shard: &Rc<Shard>) -> bool {
    let catalog = shard.catalog();
    let layers = catalog.layers(shard.node_id(), shard.static_configs());
    let added = usize::try_from(layers.broker_number("num.partitions")).unwrap_or(usize::MAX);
    let topics = catalog.user_topics_count();
    let limit = if topics >= shard.config().mqtt_topics_max {
        Some("mqtt.topics.max")
    } else if catalog.partitions_count().saturating_add(added) > partitions_max(shard) {
        Some("the number of partitions that the memory allows")
    } else {
        None
    };
    let told = &shard.process().mqtt_topics_full;
    let was_told = told.swap(limit.is_some(), Ordering::Relaxed);
    if let Some(limit) = limit.filter(|_| !was_told) {
        warn!(
            "{limit} is reached: the broker has {topics} topics, and messages for further ones go \
             to the topic {CATCH_ALL_TOPIC}{}",
            shard.pool().largest_user()
        );
    }
    if limit.is_some() {
        refusals::TOPICS.count();
    }
    limit.is_none()
}

/// Makes a topic with the broker's defaults, unless somebody else was faster; returns when it takes
/// records: the controller makes one change at a time, and ends each on every shard.
///
/// # Errors
/// Why the controller has refused.
pub async fn make(shard: &Rc<Shard>, name: String) -> Result<(), ErrorCode> {
    let known_version = shard.catalog().version();
    create(shard, name, DEFAULT_PARTITIONS, size_limit(shard)).await?;
    // After a start, the controller has applied no change yet.
    let applied_version = &shard.process().applied_catalog_version;
    applied_version.fetch_max(known_version, Ordering::AcqRel);
    Ok(())
}

/// As [`make`], for small records that have one order.
///
/// # Errors
/// Why the controller has refused.
pub async fn make_with_one_partition(shard: &Rc<Shard>, name: String) -> Result<(), ErrorCode> {
    create(shard, name, 1, None).await
}

async fn create(
    shard: &Rc<Shard>,
    name: String,
    partitions_count: i32,
    size_limit: Option<String>,
) -> Result<(), ErrorCode> {
    let topic_id = uuid::Uuid::new_v4().into_bytes();
    controller::change(shard, move |catalog, context| {
        let layers = catalog
            .view()
            .layers(context.node_id, &context.static_configs);
        let config = size_limit.as_deref().map(|bytes| (SIZE_LIMIT, Some(bytes)));
        let new = NewTopic {
            name: &name,
            partitions_count,
            replication_factor: -1,
            assignments: &[],
            configs: config.as_slice(),
        };
        let mut planner = Planner::new(catalog, layers);
        // Where messages go that have no other place is made whatever there is.
        if name != CATCH_ALL_TOPIC {
            planner = planner
                .with_partitions_max(context.partitions_max)
                .with_metadata_scale(context.metadata_scale);
        }
        match planner.create_topic(&new, topic_id) {
            Ok(command) => (vec![command], Ok(())),
            Err(fault) if fault.error_code == ErrorCode::TopicAlreadyExists => (Vec::new(), Ok(())),
            Err(fault) => (Vec::new(), Err(fault.error_code)),
        }
    })
    .await?
}

/// The `max.message.bytes` that lets a topic take the largest packet. `None` if the broker's
/// default does, or if the operator has chosen that default.
fn size_limit(shard: &Shard) -> Option<String> {
    const DEFAULT: &str = "message.max.bytes";
    let catalog = shard.catalog();
    let layers = catalog.layers(shard.node_id(), shard.static_configs());
    let chosen = [
        layers.dynamic_broker,
        layers.dynamic_default,
        layers.static_broker,
    ];
    let is_chosen = chosen.iter().any(|layer| layer.contains_key(DEFAULT));
    let packet_bytes = usize::try_from(shard.config().mqtt_packet_max_bytes).ok()?;
    let needed = i64::try_from(packet_bytes + MQTT_RECORD_OVERHEAD_BYTES).ok()?;
    (!is_chosen && needed > layers.broker_number(DEFAULT)).then(|| needed.to_string())
}

/// The size up to which messages share a batch, so that the topic refuses none for the others.
pub fn batch_bytes_max(shard: &Shard, place: PartitionRef) -> usize {
    // Half, which leaves space for the batch's header and for a codec that expands it.
    MQTT_SHARED_BATCH_BYTES.min(accepted_bytes_max(shard, place.topic_id().0) >> 1)
}

/// The size of the largest batch that a topic takes.
pub fn accepted_bytes_max(shard: &Shard, topic_id: TopicId) -> usize {
    let mut known = LogState::of(shard).batch_limits.borrow_mut();
    *known.entry(topic_id).or_insert_with(|| {
        let catalog = shard.catalog();
        let limit = catalog.topic_by_id(&topic_id).and_then(|topic| {
            let config = catalog.topic_config(topic, shard.node_id(), shard.static_configs());
            usize::try_from(config.max_message_bytes.min(config.segment_bytes)).ok()
        });
        limit.unwrap_or(usize::MAX)
    })
}

/// Whether a message may be too large for a topic whose limit nobody has chosen.
#[inline]
pub fn is_limit_too_low(shard: &Shard, place: PartitionRef, payload: &[u8]) -> bool {
    if payload.len() <= MQTT_ORDINARY_PAYLOAD_BYTES {
        return false;
    }
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic_by_id(&place.topic_id().0) else {
        return false;
    };
    let config = catalog.topic_config(topic, shard.node_id(), shard.static_configs());
    let limit = usize::try_from(config.max_message_bytes).unwrap_or(usize::MAX);
    let most = payload.len() + PROPERTY_BYTES_MAX + 2 * MQTT_RECORD_OVERHEAD_BYTES;
    most > limit && may_raise_limit(shard, topic)
}

/// Whether nobody has chosen a topic's limit, and it does not allow the largest packet.
pub fn may_raise_limit(shard: &Shard, topic: &Topic) -> bool {
    !topic.configs.contains_key(SIZE_LIMIT) && size_limit(shard).is_some()
}

/// Lets an existing topic take the largest packet. It is a config of the topic, and no exception
/// for MQTT, so that operators and mirrors see how large its records are.
pub async fn raise_limit(shard: &Rc<Shard>, place: PartitionRef) {
    let catalog = shard.catalog();
    let name = catalog
        .topic_by_id(&place.topic_id().0)
        .map(|topic| topic.name.to_string());
    let (Some(name), Some(bytes)) = (name, size_limit(shard)) else {
        return;
    };
    let (topic, value) = (name.clone(), bytes.clone());
    let changed = controller::change(shard, move |catalog, context| {
        let layers = catalog
            .view()
            .layers(context.node_id, &context.static_configs);
        let change = ConfigChange {
            name: SIZE_LIMIT,
            operation: ConfigOperation::Set,
            value: Some(&value),
        };
        match Planner::new(catalog, layers).alter_topic_configs(&topic, &[change]) {
            Ok(command) => (vec![command], true),
            Err(_) => (Vec::new(), false),
        }
    });
    // After a failure the append reports the limit.
    if changed.await == Ok(true) {
        info!(
            topic = name,
            bytes, "raised {SIZE_LIMIT} for a large MQTT message"
        );
    }
}

/// Whether an empty payload deletes: the topic is compacted, or the message clears a retained one,
/// and the topic's schema would refuse an empty value.
pub fn is_tombstone(shard: &Rc<Shard>, topic_id: Uuid, retain: bool) -> bool {
    let catalog = shard.catalog();
    let config =
        |topic: &Topic| catalog.topic_config(topic, shard.node_id(), shard.static_configs());
    let topic = catalog.topic_by_id(&topic_id.0);
    topic.is_some_and(|topic| {
        let config = config(topic);
        config.cleanup_policy.is_compact || (retain && config.validation.is_some())
    })
}
