//! Publishes that would be refused however often they are sent. A client before MQTT 5 gets an
//! acknowledgement for them, and the operator a warning that names it. The loss list counts them.
//!
//! Invariant: nothing is dropped for a fault that passes, or for another message of its batch.

use std::fmt::Display;
use std::rc::Rc;

use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::refusals;
use daemon_mqtt_storage::log::topics;
use daemon_node::losses;
use daemon_node::shard::Shard;
use daemon_node_base::append::AppendFault;
use kafka_lite::error_code::ErrorCode;
use mqtt_wire::framing::FramingError;
use mqtt_wire::reason::ReasonCode;
use storage_policy::losses::{Cause, Recipient, RecipientKind};
use storage_segments::disk::Clock as _;

use crate::intake::IntakeState;
use crate::intake::faults::is_rejected;
use crate::intake::publisher::PublishingClient;

/// Reports a message that is dropped. False if the client gets a refusal instead.
pub(crate) fn drop_message(
    shard: &Shard,
    connection: &dyn PublishingClient,
    why: impl Display,
) -> bool {
    let is_dropped = connection.drops_unstorable();
    if is_dropped {
        report(shard, connection, why);
    }
    is_dropped
}

/// Counts a dropped message in the loss list, because its client takes it for stored.
pub(crate) fn count_acknowledged(shard: &Shard, connection: &dyn PublishingClient, cause: Cause) {
    let user = connection.proven_user(shard).unwrap_or_default();
    losses::count_refusal(shard, Recipient::new(RecipientKind::MqttUser, user), cause);
}

/// The cause in the loss list of a packet that was discarded.
pub(crate) fn cause_of(fault: &FramingError) -> Cause {
    match matches!(
        fault.reason(),
        ReasonCode::PacketTooLarge | ReasonCode::QuotaExceeded
    ) {
        true => Cause::TooLarge,
        false => Cause::Invalid,
    }
}

/// Names the client of a discarded message in the log and in the verdict.
pub(crate) fn report(shard: &Shard, connection: &dyn PublishingClient, why: impl Display) {
    let client_id = connection.client_id();
    let why = match connection.proven_user(shard) {
        Some(user) => format!("user {user:?}, {why}"),
        None => why.to_string(),
    };
    refusals::REJECTED.reached(format_args!("client {client_id:?}, {why}"));
    let mut drops = IntakeState::of(shard).drops.borrow_mut();
    drops.handle_dropped(shard.clock().now(), &client_id, &why);
}

/// As [`drop_message`], after the append of a batch with just that message has failed.
pub(crate) fn is_dropped(
    shard: &Rc<Shard>,
    (connection, is_acknowledged): (&dyn PublishingClient, bool),
    place: PartitionRef,
    fault: &AppendFault,
) -> bool {
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic_by_id(&place.topic_id().0) else {
        return false;
    };
    // Raising it has failed, and is tried again.
    if fault.error == ErrorCode::MessageTooLarge
        && topics::may_raise_limit(shard, topic)
        && !is_rejected(shard, &topic.name, fault)
    {
        return false;
    }
    let (topic, code) = (&topic.name, fault.error);
    // The fault's own text may quote the message.
    let (loss, cause) = if matches!(
        code,
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge
    ) {
        (
            Cause::TooLarge,
            "the message exceeds its max.message.bytes or segment.bytes",
        )
    } else if code == ErrorCode::InvalidRecord {
        (
            Cause::Rejected,
            "its schema or its transform on ingest rejects the message",
        )
    } else if code == ErrorCode::InvalidTopicException {
        (Cause::NoTopic, "clients cannot write to it")
    } else {
        return false;
    };
    let is_dropped = drop_message(shard, connection, format_args!("topic {topic}: {cause}"));
    if is_dropped && is_acknowledged {
        count_acknowledged(shard, connection, loss);
    }
    if !is_dropped && is_rejected(shard, topic, fault) {
        let client_id = connection.client_id();
        refusals::REJECTED.reached(format_args!("client {client_id:?}, topic {topic}: {cause}"));
    }
    is_dropped
}
