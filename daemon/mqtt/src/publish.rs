//! Publishes of one connection on their way into the log.
//!
//! What it is        the publishes that are ready in one read become one batch per partition. A
//!                   publish whose topic has to be made, or whose memory is not there, waits, and
//!                   everything behind it does.
//! Invariants        1. messages of one connection to one partition keep their order.
//!                   2. memory is reserved from the requests budget before a batch is built, and
//!                      goes back when its outcome is known.
//!                   3. a retained message is admitted before it is appended, so that one which
//!                      cannot be retained is refused whole. If its client cannot hear of that, it
//!                      is only not retained.

use std::rc::Rc;
use std::sync::Arc;

use access::limits::READ_BUFFER_BYTES;
use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, RecordHeader};
use mqtt::connection::Output;
use mqtt::inbound::PublishToken;
use mqtt::mapping::{Publisher, Target};
use runtime::task;

use mqtt::message::{Message, Qos};
use mqtt::reason::ReasonCode;
use mqtt::record::{Headers, StoredMessage};
use mqtt::store::Outcome;
use node::append::Location;
use node::ingest::{is_name_transformed, judges_records};
use node::partition::{AppendFault, AppendResult};
use node::peers::Sequence;
use node::shard::Shard;
use runtime::memory_budget::Reservation;
use runtime::promise::{Promise, promise};
use storage::AppendError;
use tracing::warn;

use super::connection::MqttConnection;
use super::exact;
use super::retained::{self, Admission, Retaining};
use super::topics::{self, Found};
use super::unstorable::{drop_message, is_dropped};
use super::{home, refusals, rules};
use crate::MqttService;
use crate::limits::MQTT_MESSAGE_OVERHEAD_BYTES;

/// The error of [`place_of`] for a message that has to wait for a change of rules.
pub(super) const RULES_POSTPONED: ErrorCode = ErrorCode::ReassignmentInProgress;

/// Whether a publish was taken.
pub(super) enum Taken {
    /// It is on its way, or dropped.
    Yes,
    /// It is given back, to be tried again.
    MustWait(Output),
}

/// Publishes that are ready, by partition.
pub(super) struct PublishBatch {
    now_ms: i64,
    groups: Vec<Group>,
}

/// The messages to one partition.
struct Group {
    place: Location,
    /// A transform refuses a batch whole, so each message then has its own.
    is_judged: bool,
    builder: BatchBuilder,
    tokens: Vec<PublishToken>,
    /// Each with its index in the batch.
    retained: Vec<(i64, Retaining)>,
    memory: Vec<Reservation>,
}

/// A message that can be appended.
pub(super) struct Ready {
    pub(super) place: Location,
    pub(super) record: OwnRecord,
    pub(super) retained: Option<Retaining>,
    pub(super) memory: Reservation,
}

impl PublishBatch {
    pub(super) fn new(shard: &Shard) -> Self {
        Self {
            now_ms: shard.wall_clock_ms(),
            groups: Vec::new(),
        }
    }

    /// Takes a publish of the core.
    pub(super) fn take(
        &mut self,
        shard: &Rc<Shard>,
        connection: &Rc<MqttConnection>,
        mut output: Output,
    ) -> Taken {
        let service = shard.service::<MqttService>();
        if let Output::Publish { message, .. } = &mut output {
            let history = rules::history(shard);
            history.rules().incoming.remove_forged_properties(message);
        }
        let Output::Publish {
            token,
            exactly_once_id,
            message,
        } = &output
        else {
            return Taken::Yes;
        };
        // A session that ends with its connection has no use for an intent.
        let exact_id = exactly_once_id.filter(|_| connection.expiry_seconds.get() > 0);
        if exact_id.is_none() && exact::must_wait(shard, connection) {
            return Taken::MustWait(output);
        }
        let client_id = connection.client_id();
        let (place, target) = match route(shard, connection, (message, &client_id)) {
            Route::Place(place, target) => (place, target),
            Route::Wait => return Taken::MustWait(output),
            Route::Refused(reason) => {
                self.refuse(shard, connection, *token, reason);
                return Taken::Yes;
            }
        };
        let Some(memory) = self.reserve(shard, connection, message, token.is_some()) else {
            if token.is_some() {
                return Taken::MustWait(output);
            }
            // At most once: dropped under load, and counted.
            service.metrics.count_dropped();
            refusals::BACKPRESSURE.reached(format_args!("client {client_id:?}"));
            return Taken::Yes;
        };
        let Some(admission) = admission(shard, connection, message) else {
            *connection.granted.borrow_mut() = Some(memory);
            return Taken::MustWait(output);
        };
        let is_refused = match admission {
            Admission::Admitted(_) | Admission::Unneeded => false,
            Admission::Full => !connection.core.borrow().drops_unstorable(),
            Admission::Refused => true,
        };
        if token.is_some() && is_refused {
            self.refuse(shard, connection, *token, ReasonCode::QuotaExceeded);
            return Taken::Yes;
        }
        service.metrics.count_publish(message.qos, target.rule);
        let ready = Ready {
            place,
            record: OwnRecord::new(shard, place, message, &target, &client_id),
            retained: retaining(shard, admission, message, &client_id),
            memory,
        };
        match (*token, exact_id) {
            (Some(token), Some(id)) => exact::start(shard, connection, (token, id), ready),
            (token, _) => self.add(shard, connection, token, ready),
        }
        Taken::Yes
    }

    /// Reserves memory for a message; if there is none and it may wait, asks to be tried again.
    fn reserve(
        &self,
        shard: &Rc<Shard>,
        connection: &Rc<MqttConnection>,
        message: &Message,
        may_wait: bool,
    ) -> Option<Reservation> {
        let granted = connection.granted.take();
        if granted.is_some() {
            return granted;
        }
        let length = message.topic.len() + message.payload.len();
        let bytes = u64::try_from(length).unwrap_or(u64::MAX) + MQTT_MESSAGE_OVERHEAD_BYTES;
        let budget = Rc::clone(&shard.budgets().requests);
        let memory = match may_wait {
            true => budget.try_reserve(bytes),
            false => budget.try_reserve_perishable(bytes),
        };
        let memory = memory.or_else(|| {
            let small = &shard.budgets().small_requests;
            (length <= READ_BUFFER_BYTES).then(|| small.try_reserve_leaving_half(bytes))?
        });
        if memory.is_none() && may_wait {
            connection.wait();
            let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
            task::spawn(async move {
                let memory = budget.reserve(bytes).await;
                if !connection.is_closed() {
                    *connection.granted.borrow_mut() = Some(memory);
                    connection.go_on(&shard);
                }
            });
        }
        memory
    }

    fn add(
        &mut self,
        shard: &Rc<Shard>,
        connection: &Rc<MqttConnection>,
        token: Option<PublishToken>,
        ready: Ready,
    ) {
        let Ready {
            place,
            record,
            retained,
            memory,
        } = ready;
        let is_full = |group: &Group| {
            group.builder.uncompressed_bytes() + record.size_bytes()
                > topics::batch_bytes_max(shard, place)
                || group.is_judged
        };
        let mut number = self.groups.iter().position(|group| group.place == place);
        if let Some(full) = number.filter(|number| self.groups.get(*number).is_some_and(is_full)) {
            let group = self.groups.swap_remove(full);
            send_group(shard, connection, group);
            number = None;
        }
        let number = number.unwrap_or(self.groups.len());
        if number == self.groups.len() {
            self.groups.push(Group {
                place,
                is_judged: judges_records(shard, place.topic_id),
                builder: BatchBuilder::new(BatchOptions::default()),
                tokens: Vec::new(),
                retained: Vec::new(),
                memory: Vec::new(),
            });
        }
        let Some(group) = self.groups.get_mut(number) else {
            return;
        };
        group.tokens.extend(token);
        let index = i64::from(group.builder.records_count());
        group
            .retained
            .extend(retained.map(|message| (index, message)));
        group.memory.push(memory);
        if let Err(error) = record.append_to(&mut group.builder, self.now_ms) {
            // A packet has less than a batch can say.
            warn!(%error, "failed to encode an MQTT message as a record");
        }
    }

    fn refuse(
        &self,
        shard: &Rc<Shard>,
        connection: &Rc<MqttConnection>,
        token: Option<PublishToken>,
        reason: ReasonCode,
    ) {
        shard.service::<MqttService>().metrics.count_refused();
        if let Some(token) = token {
            connection.handle_published(shard, &[token], reason);
        }
    }

    /// Appends what was taken.
    pub(super) fn send(self, shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
        for group in self.groups {
            send_group(shard, connection, group);
        }
    }
}

/// Whether a message may be retained; `None` when the connection has to wait for the answer.
fn admission(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    message: &Message,
) -> Option<Admission> {
    if !message.retain {
        return Some(Admission::Unneeded);
    }
    let known = connection.admission.take().map(|admission| *admission);
    let admission = known.or_else(|| retained::try_admit(shard, message));
    if admission.is_none() {
        let message = message.clone();
        connection.carry_out_later(shard, async move |shard, connection| {
            let admission = retained::admit(&shard, &message).await;
            if !connection.is_closed() {
                *connection.admission.borrow_mut() = Some(Box::new(admission));
            }
        });
    }
    admission
}

/// What the rights, the rules and the topics say of a message.
enum Route {
    Place(Location, Target),
    /// The connection tries again by itself.
    Wait,
    /// With this response, which is a success for a message that is dropped.
    Refused(ReasonCode),
}

/// Where a message goes by the rules, or by the catch-all when its own topic cannot be.
fn route(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    (message, client_id): (&Message, &str),
) -> Route {
    let topic = &message.topic;
    let refuse = |is_final: bool, reason, cause: &str| {
        let is_dropped = is_final
            && message.qos != Qos::AtMostOnce
            && drop_message(shard, connection, format_args!("topic {topic:?}: {cause}"));
        Route::Refused(if is_dropped {
            ReasonCode::Success
        } else {
            reason
        })
    };
    if rules::is_changing(shard) {
        connection.carry_out_later(shard, async |shard, connection| {
            connection.unless_closed(rules::settled(&shard)).await;
        });
        return Route::Wait;
    }
    if !connection.may_publish(shard, "PUBLISH", client_id, topic) {
        // With its new password, the client may send the message after all.
        let is_final = !connection.session.is_revoked(shard);
        return refuse(is_final, ReasonCode::NotAuthorized, "the ACLs deny it");
    }
    let user = connection.proven_user(shard);
    let user = user.as_deref();
    let Some(mut target) = rules::target(shard, topic, Publisher { client_id, user }) else {
        refusals::APPEND.reached(format_args!("{topic:?}: its new rule is not in force yet"));
        return Route::Refused(ReasonCode::ServerUnavailable);
    };
    let mut found = topics::find(shard, &target);
    if found == Found::Refused || connection.falls_back.replace(false) {
        if !rules::may_fall_back(shard, &target.topic) {
            let cause = "mqtt.topics.max or memory allows no Kafka topic for it";
            return refuse(found == Found::Refused, ReasonCode::QuotaExceeded, cause);
        }
        target = target.fall_back();
        found = topics::find(shard, &target);
    }
    let place = match found {
        Found::Place(place) => place,
        Found::Missing => {
            make_topic(shard, connection, target.topic);
            return Route::Wait;
        }
        Found::Refused => return Route::Refused(ReasonCode::QuotaExceeded),
    };
    if !connection.has_raised_limit.replace(false)
        && topics::is_limit_too_low(shard, place, message)
    {
        connection.carry_out_later(shard, async move |shard, connection| {
            topics::raise_limit(&shard, place).await;
            connection.has_raised_limit.set(true);
        });
        return Route::Wait;
    }
    Route::Place(place, target)
}

fn send_group(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, group: Group) {
    let Group {
        place,
        builder,
        tokens,
        retained,
        memory,
        ..
    } = group;
    connection.appends.begin();
    let sequence = connection.sequence.clone();
    let publisher = Rc::clone(connection);
    let (own, connection) = (Rc::clone(shard), Rc::clone(connection));
    let finish = move |outcome: ReasonCode| {
        drop(memory);
        connection.appends.end();
        if outcome.is_error() {
            own.service::<MqttService>().metrics.count_refused();
        }
        if !tokens.is_empty() || connection.sequence.is_aborted() {
            connection.handle_published(&own, &tokens, outcome);
        }
    };
    let is_alone = builder.records_count() == 1;
    let batch = match builder.finish() {
        Ok(batch) => Bytes::from(batch),
        Err(error) => {
            warn!(%error, "failed to build a batch of MQTT messages");
            return finish(ReasonCode::ImplementationSpecific);
        }
    };
    let own = Rc::clone(shard);
    home::append(shard, place, &sequence, batch, move |result| {
        if let Err(fault) = &result
            && is_alone
            && is_dropped(&own, &publisher, place, fault)
        {
            return finish(ReasonCode::Success);
        }
        if retained.is_empty() {
            return finish(
                result.map_or_else(|fault| report(&own, place, &fault), |_| ReasonCode::Success),
            );
        }
        task::spawn_unboxed(async move {
            finish(retain_all(&own, place, result, retained).await);
        });
    });
}

/// Retains the messages at these indexes of a batch, if it was committed.
async fn retain_all(
    shard: &Rc<Shard>,
    place: Location,
    result: AppendResult,
    mut messages: Vec<(i64, Retaining)>,
) -> ReasonCode {
    let base_offset = match result {
        Ok(appended) => appended.base_offset,
        Err(fault) => return report(shard, place, &fault),
    };
    for (offset, _) in &mut messages {
        *offset += base_offset;
    }
    match retained::retain(shard, place, messages).await {
        Ok(()) => ReasonCode::Success,
        Err(_logged) => home::failure_reason(shard, ReasonCode::QuotaExceeded),
    }
}

/// Finds where a message goes; makes its topic, or takes the catch-all if that cannot be.
/// The caller holds the result of [`rules::enter`].
///
/// Errors: why not even the catch-all can be made.
pub(super) async fn place_of(
    shard: &Rc<Shard>,
    publisher: Publisher<'_>,
    message: &Message,
) -> Result<(Location, Target), ErrorCode> {
    let mut target = rules::target(shard, &message.topic, publisher).ok_or(RULES_POSTPONED)?;
    let mut refused = ErrorCode::InvalidTopicException;
    for is_last in [false, false, true] {
        match topics::find(shard, &target) {
            Found::Place(place) => {
                if topics::is_limit_too_low(shard, place, message) {
                    topics::raise_limit(shard, place).await;
                }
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
pub(super) fn retaining(
    shard: &Shard,
    admission: Admission,
    message: &Message,
    client_id: &Arc<str>,
) -> Option<Retaining> {
    let Admission::Admitted(admitted) = admission else {
        return None;
    };
    let message = StoredMessage {
        message: message.clone(),
        client_id: Some(Arc::clone(client_id)),
        timestamp_ms: shard.wall_clock_ms(),
    };
    Some(Retaining { admitted, message })
}

/// Appends one record at once; resolves when it is committed or refused.
pub(super) fn append_alone(
    shard: &Rc<Shard>,
    place: Location,
    sequence: &Sequence,
    record: &OwnRecord,
) -> Promise<AppendResult> {
    let (fulfil, result) = promise();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let built = record.append_to(&mut builder, shard.wall_clock_ms());
    match built.and_then(|()| builder.finish()) {
        Ok(batch) => home::append(shard, place, sequence, batch, |result| {
            fulfil.fulfil(result)
        }),
        Err(_too_large) => fulfil.fulfil(Err(AppendFault::code(ErrorCode::RecordListTooLarge))),
    }
    result
}

/// Whether a batch whose append failed may be in the log after all.
pub(super) fn outcome_of(fault: &AppendFault) -> Outcome {
    let may_be_written = matches!(
        fault.error,
        ErrorCode::KafkaStorageError | ErrorCode::NotLeaderOrFollower
    );
    let is_disk_full = fault.message == Some(AppendError::DiskFull.to_string());
    match is_uncommitted(fault) || (may_be_written && !is_disk_full) {
        true => Outcome::Unknown,
        false => Outcome::Absent,
    }
}

/// The batch is in the leader's log and may still be committed.
fn is_uncommitted(fault: &AppendFault) -> bool {
    matches!(
        fault.error,
        ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicasAfterAppend
    )
}

/// Whether a schema or a transform on ingest has refused a message that it would refuse again.
pub(super) fn is_rejected(shard: &Rc<Shard>, topic: &str, fault: &AppendFault) -> bool {
    fault.error == ErrorCode::InvalidRecord
        || (fault.error == ErrorCode::MessageTooLarge && is_name_transformed(shard, topic))
}

/// Logs a failed append and returns the reason for the client.
pub(super) fn report(shard: &Rc<Shard>, place: Location, fault: &AppendFault) -> ReasonCode {
    let catalog = shard.catalog();
    let topic = catalog
        .topic_by_id(&place.topic_id.0)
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
    let is_of_transform = !is_storage && !fault.is_unknown && judges_records(shard, place.topic_id);
    // The partition reports its size limit itself, and a transform its refusals.
    if !is_too_large && !is_of_transform {
        refusals::APPEND.reached(format_args!("topic {topic}: {cause}"));
    }
    if is_uncommitted(fault) {
        ReasonCode::ServerUnavailable
    } else if is_too_large || is_storage {
        ReasonCode::QuotaExceeded
    } else {
        ReasonCode::ImplementationSpecific
    }
}

/// Whether a topic was not created only because a cluster has no controller for the moment.
pub(super) fn is_without_controller(shard: &Shard, code: ErrorCode) -> bool {
    shard.is_clustered() && matches!(code, ErrorCode::NotController | ErrorCode::RequestTimedOut)
}

/// Makes a topic and goes on; what cannot be made goes to the catch-all.
fn make_topic(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, name: String) {
    connection.wait();
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    task::spawn(async move {
        if let Err(code) = topics::make(&shard, name.clone()).await {
            refusals::APPEND.reached(format_args!("creating topic {name}: {}", code.name()));
            if is_without_controller(&shard, code) {
                return connection.give_up(&shard);
            }
            connection.falls_back.set(true);
            if name == mqtt::mapping::CATCH_ALL_TOPIC {
                connection.end(&shard, ReasonCode::QuotaExceeded);
                return;
            }
        }
        connection.go_on(&shard);
    });
}

/// A message in the form of a record.
pub(super) struct OwnRecord {
    key: String,
    value: Option<Bytes>,
    headers: Headers,
}

impl OwnRecord {
    pub(super) fn new(
        shard: &Rc<Shard>,
        place: Location,
        message: &Message,
        target: &Target,
        client_id: &str,
    ) -> Self {
        let deletes = message.payload.is_empty() && topics::is_compacted(shard, place.topic_id);
        Self::of(message, target, client_id, deletes)
    }

    /// With `deletes` it is a tombstone.
    pub(super) fn of(message: &Message, target: &Target, client_id: &str, deletes: bool) -> Self {
        let mut headers = Headers::of(message, client_id);
        for (name, value) in &target.headers {
            headers.put(name.as_bytes(), value.as_bytes());
        }
        Self {
            key: target.key.clone(),
            value: (!deletes).then(|| message.payload.clone()),
            headers,
        }
    }

    /// Adds a header behind the others.
    pub(super) fn put_header(&mut self, name: &[u8], value: &[u8]) {
        self.headers.put(name, value);
    }

    /// Bytes of the record, roughly.
    fn size_bytes(&self) -> usize {
        let headers = self.headers.iter();
        let headers: usize = headers
            .map(|one| one.key.len() + one.value.map_or(0, <[u8]>::len) + 4)
            .sum();
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + headers + 32
    }

    pub(super) fn append_to(
        &self,
        builder: &mut BatchBuilder,
        now_ms: i64,
    ) -> Result<(), kafka_lite::record_batch::BuildError> {
        let headers: Vec<RecordHeader<'_>> = self.headers.iter().collect();
        builder.append(
            now_ms,
            Some(self.key.as_bytes()),
            self.value.as_deref(),
            &headers,
        )
    }
}
