//! Takes a client's PUBLISH from its connection to a batch of its partition.
//!
//! [`super::connection`] makes one [`Intake`] for the packets of a read, and calls [`Intake::take`]
//! with each message:
//! 1. [`route`] checks the ACLs, and applies the mapping rules. They give the *target* (Kafka
//!    topic, key and headers), which gives the *place* (partition and owner shard).
//! 2. `store` reserves memory. A retained message also needs an *admission*: space in the index of
//!    retained messages.
//! 3. The message joins a batch in [`crate::intake::batcher`], which reports the commit. With QoS 2
//!    in a persistent session, it goes to [`exact`] first, which commits an intent.
//!
//! A *token* identifies a publish that needs an acknowledgement, so QoS 0 has none. If a step has
//! to wait, for example for a new topic, `take` returns [`Taken::MustWait`] and the connection
//! repeats the call later. While the disk *stalls* (it is full, or a flush takes too long), such a
//! message is postponed instead, or with QoS 0 delivered without being stored. Otherwise QoS 0
//! waits for memory like any message, and TCP slows its sender.
//!
//! Invariants:
//! 1. Messages of one connection to one partition keep their order.
//! 2. Memory is reserved from the requests budget before a batch is built, and is released when its
//!    outcome is known.
//! 3. A retained message is admitted before it is appended, so that one which cannot be retained is
//!    refused whole. If its client cannot be informed of that, it is stored but not retained.

use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use daemon_access::limits::READ_BUFFER_BYTES;
use daemon_mqtt_storage::base::limits::MQTT_MESSAGE_OVERHEAD_BYTES;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::{BaseState, refusals, stall};
use daemon_mqtt_storage::log::topics::Found;
use daemon_mqtt_storage::log::{device_time, rules, topics};
use daemon_mqtt_storage::state::retained::Admission;
use daemon_mqtt_storage::state::{StoredState, retained};
use daemon_node::ingest::is_name_transformed;
use daemon_node::shard::Shard;
use mqtt::connection::{Obtained, Wait};
use mqtt::inbound::PublishToken;
use mqtt_mapping::mapping::{Publisher, Target};
use mqtt_mapping::record::RecordParts;
use mqtt_wire::message::{Message, Qos};
use mqtt_wire::reason::ReasonCode;
use mqtt_wire::view::MessageView;
use storage_policy::losses::Cause;
use tracing::warn;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::intake::batcher::Member;
use crate::intake::faults::is_without_controller;
use crate::intake::own_record::retaining;
use crate::intake::unstorable::{count_acknowledged, drop_message};
use crate::intake::{IntakeState, exact};
use crate::routing::live;

/// Whether a publish was taken.
#[derive(PartialEq, Eq)]
pub(crate) enum Taken {
    /// It is on its way, or dropped.
    Yes,
    /// It is to be tried again.
    MustWait,
}

/// Takes the publishes of one read. Nothing waits meanwhile, so rights, rules and topics stay.
pub(crate) struct Intake<'a> {
    shard: &'a Rc<Shard>,
    pub(crate) base: &'a BaseState,
    connection: &'a Rc<MqttConnection>,
    client_id: Arc<str>,
    now_ms: Option<i64>,
    cache: Option<Box<RouteCache>>,
}

/// Where the previous message of a read went. Later reads reuse only its memory.
#[derive(Default)]
pub(crate) struct RouteCache {
    topic: String,
    target: Target,
    place: Option<PartitionRef>,
}

impl Drop for Intake<'_> {
    fn drop(&mut self) {
        if let Some(mut cache) = self.cache.take() {
            cache.place = None;
            ClientState::of(self.shard).route_cache.set(Some(cache));
        }
    }
}

impl<'a> Intake<'a> {
    pub(crate) fn new(shard: &'a Rc<Shard>, connection: &'a Rc<MqttConnection>) -> Self {
        Self {
            shard,
            base: BaseState::of(shard),
            connection,
            client_id: connection.client_id(),
            now_ms: None,
            cache: None,
        }
    }

    /// Takes a publish of the core, with its token and, for QoS 2, its packet identifier.
    pub(crate) fn take(
        &mut self,
        (token, exact_id): (Option<PublishToken>, Option<u16>),
        message: MessageView<'_>,
    ) -> Taken {
        // A session that ends with its connection has no use for an intent.
        let exact_id = exact_id.filter(|_| self.connection.expiry_seconds.get() > 0);
        if stall::is_stalled(self.shard) && self.connection.must_postpone(&message) {
            self.connection
                .postpone(self.shard, (token, exact_id), &message);
            return Taken::Yes;
        }
        if exact_id.is_none() && must_wait_for_qos2(self.shard, self.connection) {
            return Taken::MustWait;
        }
        let cleaned = self.without_forged_properties(&message);
        let message = cleaned.as_ref().map_or(message, Message::view);
        let cache = self
            .cache
            .take()
            .or_else(|| ClientState::of(self.shard).route_cache.take());
        let mut cache = cache.unwrap_or_default();
        let routed = self.route(&mut cache, &message);
        let stored =
            routed.and_then(|place| self.store((token, exact_id), message, (place, &cache.target)));
        if matches!(stored, Err(Obstacle::DiskStalls)) && token.is_none() {
            self.skip_log(message, &cache);
        }
        self.cache = Some(cache);
        match stored {
            Err(Obstacle::DiskStalls) if token.is_some() => {
                self.connection
                    .postpone(self.shard, (token, exact_id), &message);
                return Taken::Yes;
            }
            Ok(()) | Err(Obstacle::DiskStalls) => {}
            Err(Obstacle::Wait) => return Taken::MustWait,
            Err(Obstacle::Refused(reason)) => {
                self.base.metrics.count_refused();
                if token.is_some() {
                    self.connection.handle_published(self.shard, token, reason);
                }
            }
        }
        self.base
            .metrics
            .count_received_publish(message.payload.len());
        Taken::Yes
    }

    /// A copy without them, if the message has any.
    fn without_forged_properties(&self, message: &MessageView<'_>) -> Option<Message> {
        let history = message
            .may_have_properties()
            .then(|| rules::history(self.shard))?;
        let mapping = &history.rules().incoming;
        let mut copy = mapping
            .has_forged_properties(message)
            .then(|| message.to_message())?;
        mapping.remove_forged_properties(&mut copy);
        Some(copy)
    }

    fn route(
        &mut self,
        cache: &mut RouteCache,
        message: &MessageView<'_>,
    ) -> Result<PartitionRef, Obstacle> {
        let (shard, connection) = (self.shard, self.connection);
        let place = if let Some(place) = cache.place.take()
            && cache.topic == message.topic
            && rules::reuse_target(shard, &mut cache.target, message.payload)
        {
            place
        } else {
            message.topic.clone_into(&mut cache.topic);
            route(
                shard,
                connection,
                (message, &self.client_id),
                &mut cache.target,
            )?
        };
        cache.place = Some(place);
        let now_ms = || *self.now_ms.get_or_insert_with(|| shard.wall_clock_ms());
        device_time::check(shard, place.topic_id().0, &mut cache.target, now_ms);
        if message.retain && stall::is_stalled(shard) && !retained::exists(shard) {
            return Err(Obstacle::DiskStalls);
        }
        let has_raised_limit = connection.waiting.borrow_mut().take_raised_limit();
        if !has_raised_limit && topics::is_limit_too_low(shard, place, message.payload) {
            if stall::is_stalled(shard) {
                return Err(Obstacle::DiskStalls);
            }
            connection.wait_for(shard, Wait::SizeLimit, async move |shard, _| {
                let raised = stall::unless_stalled(&shard, topics::raise_limit(&shard, place));
                raised
                    .await
                    .map_or(Obtained::Nothing, |_| Obtained::RaisedLimit)
            });
            return Err(Obstacle::Wait);
        }
        Ok(place)
    }

    fn store(
        &mut self,
        (token, exact_id): (Option<PublishToken>, Option<u16>),
        message: MessageView<'_>,
        (place, target): (PartitionRef, &Target),
    ) -> Result<(), Obstacle> {
        let (shard, connection, client_id) = (self.shard, self.connection, &self.client_id);
        let may_wait = token.is_some() || !stall::is_stalled(shard);
        let Some(memory) = self.reserve(&message, may_wait) else {
            return self.handle_no_memory(message, (place, target));
        };
        let now_ms = *self.now_ms.get_or_insert_with(|| shard.wall_clock_ms());
        let mut admitted = None;
        if message.retain {
            let Some(admission) = admission(shard, connection, &message) else {
                connection.waiting.borrow_mut().keep_memory(memory);
                return Err(Obstacle::Wait);
            };
            let is_refused = match admission {
                Admission::Admitted(_) | Admission::Unneeded => false,
                Admission::Full => !connection.core.borrow().drops_unstorable(),
                Admission::Refused => true,
            };
            if token.is_some() && is_refused {
                return Err(Obstacle::Refused(ReasonCode::QuotaExceeded));
            }
            admitted = admission.into_admitted();
        }
        (self.base.metrics).count_publish(message.qos, message.topic, target);
        // Only what outlives its batch, or waits for its intent, is copied.
        let packer = &StoredState::of(shard).packer;
        let copy = || packer.borrow_mut().pack(&message, Some(client_id), now_ms);
        let is_tombstone = message.payload.is_empty()
            && topics::is_tombstone(shard, place.topic_id(), message.retain);
        if let Some(ids) = token.zip(exact_id) {
            let message = copy();
            let retained = admitted.map(|one| one.with_message(message.clone()));
            let ready = exact::Ready {
                place,
                message,
                is_tombstone,
                retained,
            };
            let connection = Rc::clone(connection);
            exact::start(shard, connection, ids, (ready, target), memory);
            return Ok(());
        }
        let retained = admitted.map(|one| one.with_message(copy()));
        let record = RecordParts {
            message,
            client_id,
            target: Some(target),
            is_tombstone,
            delivery: None,
            timestamp_ms: now_ms,
        };
        let (connection, memory) = (Rc::clone(connection), Some(memory));
        let member = Member {
            is_kept: false,
            connection,
            token,
            retained,
            worker: None,
            memory,
        };
        let added = IntakeState::of(shard)
            .batcher
            .add(shard, place, &record, member);
        added.map_err(|error| {
            warn!(%error, "failed to encode an MQTT message as a record");
            Obstacle::Refused(ReasonCode::ImplementationSpecific)
        })
    }

    fn handle_no_memory(
        &self,
        message: MessageView<'_>,
        (place, target): (PartitionRef, &Target),
    ) -> Result<(), Obstacle> {
        if !stall::is_stalled(self.shard) {
            Err(Obstacle::Wait)
        } else if message.qos == Qos::AtMostOnce {
            self.base.metrics.count_dropped();
            refusals::BACKPRESSURE.reached(format_args!("client {:?}", self.client_id));
            self.deliver_unstored(message, place, target);
            Ok(())
        } else {
            Err(Obstacle::DiskStalls)
        }
    }

    /// Takes a QoS 0 message whose append would need a change of the catalog, in a stall.
    fn skip_log(&self, message: MessageView<'_>, route: &RouteCache) {
        let name = &route.target.topic;
        self.base.metrics.count_not_stored();
        refusals::APPEND.reached(format_args!("topic {name}: the disk stalls"));
        // A transform runs only at a partition.
        if route.place.is_some() || !is_name_transformed(self.shard, name) {
            let place = route.place.unwrap_or(live::publisher::NO_PARTITION);
            self.deliver_unstored(message, place, &route.target);
        }
    }

    /// A stalled disk must neither stop live subscribers nor leave an outdated retained value.
    fn deliver_unstored(&self, message: MessageView<'_>, place: PartitionRef, target: &Target) {
        let record = RecordParts {
            message,
            client_id: &self.client_id,
            target: Some(target),
            is_tombstone: false,
            delivery: None,
            timestamp_ms: self.shard.wall_clock_ms(),
        };
        let admission = message
            .retain
            .then(|| retained::try_admit(self.shard, &message))
            .flatten();
        let retaining = admission
            .and_then(|it| retaining(self.shard, it, &message.to_message(), &self.client_id));
        live::publisher::add_unstored(self.shard, place, &record, retaining);
    }

    /// Reserves memory for a message; if there is none and it may wait, asks to be tried again.
    fn reserve(&self, message: &MessageView<'_>, may_wait: bool) -> Option<Reservation> {
        let (shard, connection) = (self.shard, self.connection);
        let granted = connection.waiting.borrow_mut().take_memory();
        if granted.is_some() {
            return granted;
        }
        let length = message.topic.len() + message.payload.len();
        let bytes = u64::try_from(length).unwrap_or(u64::MAX) + MQTT_MESSAGE_OVERHEAD_BYTES;
        if let Some(memory) = connection.take_backlog_memory(bytes) {
            return Some(memory);
        }
        let budget = &shard.budgets().requests;
        let memory = match may_wait {
            true => budget.try_reserve(bytes),
            false => budget.try_reserve_perishable(bytes),
        };
        let memory = memory.or_else(|| {
            let small = &shard.budgets().small_requests;
            let is_quiet = !may_wait || connection.is_quiet(length);
            (length <= READ_BUFFER_BYTES).then(|| small.try_reserve_as_guest(bytes, is_quiet))?
        });
        if memory.is_none() && !stall::is_stalled(shard) {
            connection.wait_for(shard, Wait::Memory, async move |shard, this| {
                let memory = this.reserve_publish(&shard, bytes).await;
                memory.map_or(Obtained::Nothing, Obtained::Memory)
            });
        }
        memory
    }
}

/// Whether a packet has to wait because an earlier publish with QoS 2 is not appended yet. The
/// connection then continues by itself. In a stall, publishes are postponed instead.
pub(crate) fn must_wait_for_qos2(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) -> bool {
    if !connection.publishes.awaits_intent() || stall::is_stalled(shard) {
        return false;
    }
    let turn = connection.publishes.exact().turns.take();
    connection.wait_for(shard, Wait::EarlierQos2, async move |shard, _| {
        stall::defer(&shard, 0, async move { turn.wait().await }).await;
        Obtained::Nothing
    });
    true
}

/// Whether a message may be retained; `None` when the connection has to wait for the answer.
fn admission(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    message: &MessageView<'_>,
) -> Option<Admission> {
    let known = connection.waiting.borrow_mut().take_admission();
    let admission = known.or_else(|| retained::try_admit(shard, message));
    if admission.is_none() {
        let message = message.to_message();
        connection.wait_for(shard, Wait::Admission, async move |shard, _| {
            let admission = retained::admit_unless_stalled(&shard, &message).await;
            admission.map_or(Obtained::Nothing, Obtained::Admission)
        });
    }
    admission
}

/// Why a message is not appended now.
enum Obstacle {
    /// The connection tries again by itself.
    Wait,
    /// It would have to wait for a stalled disk.
    DiskStalls,
    /// With this response, which is a success for a message that is dropped.
    Refused(ReasonCode),
}

/// Where a message goes by the rules, or by the catch-all when its own topic cannot be.
fn route(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    (message, client_id): (&MessageView<'_>, &str),
    target: &mut Target,
) -> Result<PartitionRef, Obstacle> {
    let topic = message.topic;
    let refuse = |is_final: bool, reason, (loss, cause): (Cause, &str)| {
        let is_dropped = is_final
            && message.qos != Qos::AtMostOnce
            && drop_message(
                shard,
                &**connection,
                format_args!("topic {topic:?}: {cause}"),
            );
        if !is_dropped {
            return Err(Obstacle::Refused(reason));
        }
        count_acknowledged(shard, &**connection, loss);
        Err(Obstacle::Refused(ReasonCode::Success))
    };
    if rules::is_changing(shard) {
        connection.wait_for(shard, Wait::Rules, async |shard, connection| {
            connection.unless_closed(rules::settled(&shard)).await;
            if connection.has_given_way() {
                rules::settled(&shard).await;
            }
            Obtained::Nothing
        });
        return Err(Obstacle::Wait);
    }
    if !connection.may_publish(shard, "PUBLISH", client_id, topic) {
        daemon_mqtt_storage::log::flows::count_denied(shard, topic);
        // A client without any right has no later message to block, and may send this one after
        // all, with its first ACL or its new password.
        let is_final = connection.session.access(shard).has_mqtt_rights();
        let cause = (Cause::Denied, "the ACLs deny it");
        return refuse(is_final, ReasonCode::NotAuthorized, cause);
    }
    let user = connection.proven_user(shard);
    let user = user.as_deref();
    if !rules::fill_target(
        shard,
        target,
        topic,
        Publisher { client_id, user },
        message.payload,
    ) {
        refusals::APPEND.reached(format_args!("{topic:?}: its new rule is not in force yet"));
        return Err(Obstacle::Refused(ReasonCode::ServerUnavailable));
    }
    let mut found = topics::find(shard, target);
    if found == Found::Refused || connection.waiting.borrow_mut().take_fallback() {
        if !rules::may_fall_back(shard, &target.topic) {
            let cause = (
                Cause::NoTopic,
                "mqtt.topics.max or memory allows no Kafka topic for it",
            );
            return refuse(found == Found::Refused, ReasonCode::QuotaExceeded, cause);
        }
        *target = std::mem::take(target).fall_back();
        found = topics::find(shard, target);
    }
    match found {
        Found::Place(place) => Ok(place),
        Found::Missing if stall::is_stalled(shard) => Err(Obstacle::DiskStalls),
        Found::Missing => {
            make_topic(shard, connection, target.topic.clone());
            Err(Obstacle::Wait)
        }
        Found::Refused => Err(Obstacle::Refused(ReasonCode::QuotaExceeded)),
    }
}

/// Makes a topic and goes on; what cannot be made goes to the catch-all. It also
/// goes on when the disk stalls.
fn make_topic(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, name: String) {
    connection.wait_for(shard, Wait::Topic, async move |shard, connection| {
        let made = stall::unless_stalled(&shard, topics::make(&shard, name.clone())).await;
        let Some(Err(code)) = made else {
            return Obtained::Nothing;
        };
        refusals::APPEND.reached(format_args!("creating topic {name}: {}", code.name()));
        if is_without_controller(&shard, code) {
            connection.give_up(&shard);
        } else if name == mqtt_mapping::mapping::CATCH_ALL_TOPIC {
            connection.end(&shard, ReasonCode::QuotaExceeded);
        }
        Obtained::Fallback
    });
}
