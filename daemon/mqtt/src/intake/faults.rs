//! What a failed append means for its client.

use std::rc::Rc;

use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::refusals;
use daemon_node::ingest::{is_name_transformed, judges_records};
use daemon_node::shard::Shard;
use daemon_node_base::append::AppendFault;
use kafka_lite::error_code::ErrorCode;
use mqtt::store::Outcome;
use mqtt_wire::reason::ReasonCode;

/// Whether a batch whose append failed may be in the log after all.
pub(crate) fn outcome_of(fault: &AppendFault) -> Outcome {
    match fault.is_unknown {
        true => Outcome::Unknown,
        false => Outcome::Absent,
    }
}

/// Whether a schema or a transform on ingest has refused a message that it would refuse again.
pub fn is_rejected(shard: &Rc<Shard>, topic: &str, fault: &AppendFault) -> bool {
    fault.error == ErrorCode::InvalidRecord
        || (fault.error == ErrorCode::MessageTooLarge && is_name_transformed(shard, topic))
}

/// Logs a failed append and returns the reason for the client.
pub(crate) fn report(shard: &Rc<Shard>, place: PartitionRef, fault: &AppendFault) -> ReasonCode {
    let catalog = shard.catalog();
    let topic = catalog
        .topic_by_id(&place.topic_id().0)
        .map_or("", |topic| &topic.name);
    let cause = fault
        .message
        .as_deref()
        .unwrap_or_else(|| fault.error.name());
    let is_too_large = matches!(
        fault.error,
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge
    );
    let is_storage = matches!(
        fault.error,
        ErrorCode::NotEnoughReplicas | ErrorCode::KafkaStorageError
    );
    let is_of_transform =
        !is_storage && !fault.is_unknown && judges_records(shard, place.topic_id());
    // The partition reports its size limit itself, and a transform its refusals.
    if !is_too_large && !is_of_transform {
        refusals::APPEND.reached(format_args!("topic {topic}: {cause}"));
    }
    // A refusal would tell the client that the message is not stored, and its library would not
    // send it again when the disk has space.
    if fault.is_temporary() {
        ReasonCode::ServerUnavailable
    } else if is_too_large {
        ReasonCode::QuotaExceeded
    } else {
        ReasonCode::ImplementationSpecific
    }
}

/// Whether a topic was not created only because a cluster has no controller for the moment.
pub(crate) fn is_without_controller(shard: &Shard, code: ErrorCode) -> bool {
    shard.is_clustered() && matches!(code, ErrorCode::NotController | ErrorCode::RequestTimedOut)
}
