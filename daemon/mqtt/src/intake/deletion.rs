//! Deletes a retained message for an operator.
//!
//! As with an MQTT client, that is the publish of an empty retained message. So subscribers,
//! bridges and compacted topics learn of it, and it is ordered with the topic's other publishes.

use std::rc::Rc;
use std::sync::Arc;

use cluster::forward::Sequence;
use daemon_mqtt_storage::base::role;
use daemon_mqtt_storage::log::rules;
use daemon_mqtt_storage::state::retained::{admit, current, retain, wait_until_loaded};
use daemon_node::shard::Shard;
use daemon_node_base::append::Author;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use mqtt_mapping::mapping::Publisher;
use mqtt_wire::message::{Message, Qos};
use serde::{Deserialize, Serialize};
use storage_journal::flush::Urgency;

use crate::intake::direct::DirectBatch;
use crate::intake::own_record::{OwnRecord, place_of, retaining};

/// The client identifier in the record, and `{client}` in the rules.
const CLIENT_ID: &str = "sluice-page";

/// The outcome of [`delete_retained`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Deletion {
    /// The deletion is committed.
    Deleted,
    /// The topic has no retained message.
    Absent,
    /// It has one afterwards: a transform has changed the deletion, or a client was faster.
    StillRetained,
    /// With the name of the error. The message may or may not be deleted.
    Failed(String),
}

/// Deletes the retained message of a topic, on the home node. The caller has checked the rights of
/// `user`.
pub async fn delete_retained(shard: &Rc<Shard>, topic: Arc<str>, user: Option<&str>) -> Deletion {
    if !role::is_here(shard) || !wait_until_loaded(shard).await {
        return Deletion::Failed(ErrorCode::NotLeaderOrFollower.name().to_owned());
    }
    if current(shard, Arc::clone(&topic)).await.is_none() {
        return Deletion::Absent;
    }
    let message = Message {
        topic,
        qos: Qos::AtLeastOnce,
        retain: true,
        ..Message::default()
    };
    if let Err(code) = publish(shard, &message, user).await {
        return Deletion::Failed(code.name().to_owned());
    }
    match current(shard, message.topic).await {
        Some(_) => Deletion::StillRetained,
        None => Deletion::Deleted,
    }
}

async fn publish(
    shard: &Rc<Shard>,
    message: &Message,
    user: Option<&str>,
) -> Result<(), ErrorCode> {
    let _appending = rules::enter(shard).await;
    let publisher = Publisher {
        client_id: CLIENT_ID,
        user,
    };
    let (place, target) = place_of(shard, publisher, message).await?;
    let admission = admit(shard, message).await;
    let retained = retaining(shard, admission, message, &CLIENT_ID.into())
        .ok_or(ErrorCode::KafkaStorageError)?;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.set_clock_tag(shard.clock_tag());
    let batch = OwnRecord::new(shard, place, message, &target, CLIENT_ID)
        .append_to(&mut builder, shard.wall_clock_ms())
        .and_then(|()| builder.finish())
        .map_err(|_| ErrorCode::RecordListTooLarge)?;
    let batch = DirectBatch {
        place,
        author: Author::MqttClient,
        sequence: Sequence::default(),
        bytes: batch.into(),
        urgency: Urgency::Prompt,
        retained: vec![retained.ticket()],
    };
    let appended = batch.append(shard);
    let offset = appended.await.map_err(|fault| fault.error)?.base_offset;
    retain(shard, place, vec![(offset, retained)]).await
}
