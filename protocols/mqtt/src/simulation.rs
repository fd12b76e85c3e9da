//! What the model tests share: a seeded random source, and names for partitions and messages.

use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::message::{Message, Qos};

pub(crate) fn partition(index: usize) -> PartitionName {
    PartitionName {
        topic_id: [1; 16],
        partition: i32::try_from(index).unwrap(),
    }
}

/// A retained message that was published at time 0.
pub(crate) fn retained_message(topic: &str, payload: &str) -> StoredMessage {
    StoredMessage {
        provenance: mqtt_mapping::record::Provenance::Local,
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
