//! The form in which a will may be stored: as its topic's transform on ingest leaves it.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_mqtt_storage::base::{refusals, stall};
use daemon_mqtt_storage::log::fetch::for_each_record;
use daemon_mqtt_storage::log::{rules, topics};
use daemon_mqtt_storage::state::sessions;
use daemon_node::shard::Shard;
use daemon_node::{controller, ingest};
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use mqtt::will::LastWill;
use mqtt_mapping::mapping::{DeviceTime, Publisher};

use crate::intake::own_record::OwnRecord;

/// What is to be stored of a will, if anything. Makes sure that `__mqtt_sessions` is loaded.
pub(super) async fn form_of(
    shard: &Rc<Shard>,
    client_id: &str,
    will: &Arc<LastWill>,
) -> Option<Arc<LastWill>> {
    shard.config().mqtt_will_grace_ms?;
    prepare(shard, client_id, will)
        .await
        .unwrap_or_else(|cause| {
            refusals::WILL_UNSTORED.reached(format_args!("client {client_id:?}: {cause}"));
            None
        })
}

async fn prepare(
    shard: &Rc<Shard>,
    client_id: &str,
    will: &Arc<LastWill>,
) -> Result<Option<Arc<LastWill>>, String> {
    if !sessions::exist(shard) {
        let creating = controller::ensure_internal_topic(shard, MQTT_SESSIONS_TOPIC);
        let created = stall::unless_stalled(shard, creating)
            .await
            .ok_or("the disk stalls")?;
        created.map_err(|code| format!("creating {MQTT_SESSIONS_TOPIC}: {}", code.name()))?;
    }
    sessions::wait_until_loaded(shard).await;
    let (message, user) = (&will.message, will.user_name());
    rules::settled(shard).await;
    let target = rules::target(shard, message, Publisher { client_id, user });
    let mut target = target.ok_or("the rule for its transform is not in force yet")?;
    target.time = DeviceTime::Unwanted;
    let is_refused = topics::find(shard, &target) == topics::Found::Refused;
    if is_refused && rules::may_fall_back(shard, &target.topic) {
        target = target.fall_back();
    }
    let Some(deployment) = ingest::deployment(shard, &target.topic) else {
        return Ok(Some(Arc::clone(will)));
    };
    let catalog = shard.catalog();
    let topic = catalog.topic(&target.topic);
    let deletes = message.payload.is_empty()
        && topic.is_some_and(|one| topics::is_tombstone(shard, Uuid(one.topic_id), message.retain));
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let record = OwnRecord::of(message, &target, client_id, deletes);
    let built = record.append_to(&mut builder, shard.wall_clock_ms());
    let batch = built.and_then(|()| builder.finish());
    let batch = Bytes::from(batch.map_err(|error| error.to_string())?);
    let failed = |cause: &str| format!("the transform on topic {}: {cause}", target.topic);
    let preview = ingest::preview(shard, &target.topic, &batch);
    let output = preview.ok_or_else(|| failed("it was deleted"))?.await;
    let Some(output) = output.map_err(|cause| failed(&cause))? else {
        return Ok(None);
    };
    let mut stored = None;
    for_each_record(vec![output], 0, |record| {
        stored = will.as_transformed(deployment, record);
    });
    let stored = stored.ok_or_else(|| failed("it removes the MQTT topic"))?;
    Ok(Some(Arc::new(stored)))
}
