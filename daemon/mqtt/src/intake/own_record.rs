//! The partition and the record of a message that comes from no connection, such as a will.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::log::topics::Found;
use daemon_mqtt_storage::log::{device_time, rules, topics};
use daemon_mqtt_storage::state::StoredState;
use daemon_mqtt_storage::state::retained::{Admission, Retaining};
use daemon_node::shard::Shard;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BuildError};
use mqtt_mapping::mapping::{Publisher, Target};
use mqtt_mapping::record::RecordParts;
use mqtt_wire::message::Message;

use crate::intake::faults::is_without_controller;

/// The error of [`place_of`] for a message that has to wait for a change of rules.
pub(crate) const RULES_POSTPONED: ErrorCode = ErrorCode::ReassignmentInProgress;

/// Finds where a message goes; makes its topic, or takes the catch-all if that cannot be.
/// The caller holds the result of [`rules::enter`].
///
/// # Errors
/// Why not even the catch-all can be made.
pub async fn place_of(
    shard: &Rc<Shard>,
    publisher: Publisher<'_>,
    message: &Message,
) -> Result<(PartitionRef, Target), ErrorCode> {
    let mut target = rules::target(shard, message, publisher).ok_or(RULES_POSTPONED)?;
    let mut refused = ErrorCode::InvalidTopicException;
    for is_last in [false, false, true] {
        match topics::find(shard, &target) {
            Found::Place(place) => {
                if topics::is_limit_too_low(shard, place, &message.payload) {
                    topics::raise_limit(shard, place).await;
                }
                device_time::check(shard, place.topic_id().0, &mut target, || {
                    shard.wall_clock_ms()
                });
                return Ok((place, target));
            }
            Found::Missing => match topics::make(shard, target.topic.clone()).await {
                Ok(()) => continue,
                Err(code) if is_without_controller(shard, code) => return Err(code),
                Err(code) => refused = code,
            },
            Found::Refused => {}
        }
        if !rules::may_fall_back(shard, &target.topic) {
            break;
        }
        if !is_last {
            target = target.fall_back();
        }
    }
    Err(refused)
}

/// What is kept of an admitted message until its batch is committed.
pub fn retaining(
    shard: &Shard,
    admission: Admission,
    message: &Message,
    client_id: &Arc<str>,
) -> Option<Retaining> {
    let admitted = admission.into_admitted()?;
    let mut packer = StoredState::of(shard).packer.borrow_mut();
    Some(admitted.with_message(packer.pack(
        &message.view(),
        Some(client_id),
        shard.wall_clock_ms(),
    )))
}

/// A message in the form of a record.
pub struct OwnRecord {
    message: Message,
    target: Target,
    client_id: String,
    is_tombstone: bool,
    pub(crate) delivery: Option<[u8; 16]>,
}

impl OwnRecord {
    /// The record of a message that goes to this partition.
    pub fn new(
        shard: &Rc<Shard>,
        place: PartitionRef,
        message: &Message,
        target: &Target,
        client_id: &str,
    ) -> Self {
        let deletes = message.payload.is_empty()
            && topics::is_tombstone(shard, place.topic_id(), message.retain);
        Self::of(message, target, client_id, deletes)
    }

    /// With `deletes` it is a tombstone.
    pub(crate) fn of(message: &Message, target: &Target, client_id: &str, deletes: bool) -> Self {
        Self {
            message: message.clone(),
            target: target.clone(),
            client_id: client_id.to_owned(),
            is_tombstone: deletes,
            delivery: None,
        }
    }

    /// Whether its timestamp is that of its device.
    pub fn has_device_time(&self) -> bool {
        self.target.time.found_ms().is_some()
    }

    /// Adds the record to a batch, whose clock tag must fit [`Self::has_device_time`].
    ///
    /// # Errors
    /// The batch cannot take it.
    pub fn append_to(&self, builder: &mut BatchBuilder, now_ms: i64) -> Result<(), BuildError> {
        let parts = RecordParts {
            message: self.message.view(),
            client_id: &self.client_id,
            target: Some(&self.target),
            is_tombstone: self.is_tombstone,
            delivery: self.delivery.as_ref(),
            timestamp_ms: now_ms,
        };
        parts.append_to(builder)
    }
}
