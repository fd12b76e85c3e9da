//! What the model tests share: a seeded random source, and names for partitions and messages.

pub(crate) use mqtt_wire::testing::{Random, offset, random_filter, random_topic};

use crate::message::{Message, Qos};
use crate::record::StoredMessage;
use crate::session::PartitionName;

pub(crate) fn partition(index: usize) -> PartitionName {
    PartitionName {
        topic_id: [1; 16],
        partition: i32::try_from(index).unwrap(),
    }
}

/// A retained message that was published at time 0.
pub(crate) fn retained_message(topic: &str, payload: &str) -> StoredMessage {
    StoredMessage {
        provenance: crate::record::Provenance::Local,
        message: Message {
            topic: topic.into(),
            payload: payload.to_owned().into(),
            qos: Qos::AtLeastOnce,
            retain: true,
            properties: None,
        },
        client_id: Some("device".into()),
        timestamp_ms: 0,
    }
}
