//! Joins the messages that a shard has read in one round of its tasks into one batch per partition.
//!
//! The task that appends them is queued after the readers that are ready. Only on a large node does
//! it [`linger`]. Its buffers are reused, so a message allocates nothing here.
//!
//! Invariants:
//! 1. Batches are appended in the order in which they were opened.
//! 2. A message that a schema or a transform may reject has a batch of its own.
//! 3. A connection that has failed takes its messages out of unsent batches, and no others.
//! 4. No message overtakes one of its connection and partition that the client has to send again.
//!    The partition refuses the batches in flight, and the others wait for these results.
//! 5. A batch has the times of devices or those of the broker, never both: it has one clock tag.

mod full_disk;
pub(crate) mod retaining;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use backpressure::memory_budget::Reservation;
use bytes::{Bytes, BytesMut};
use cluster::forward::{LocalChains, Released};
use daemon_mqtt_storage::base::limits::{
    MQTT_LINGER_BATCHES_MIN, MQTT_LINGER_MAX, MQTT_SHARED_BATCH_BYTES, MQTT_SPARE_BATCHES,
};
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::{BaseState, notices, stall};
use daemon_mqtt_storage::log::appender::{Handler, LocalRoute, append_observed};
use daemon_mqtt_storage::log::fetch::for_each_record;
use daemon_mqtt_storage::log::rules::Appending;
use daemon_mqtt_storage::log::{forward, topics};
use daemon_mqtt_storage::state::retained;
use daemon_mqtt_storage::state::retained::Retaining;
use daemon_node::append::{own_request, verdict};
use daemon_node::ingest::{DISCARDED_OFFSET, is_transformed, judges_records};
use daemon_node::peers::Order;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, AppendRequest, AppendResult, Author};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use health::writers::{WriterKind, WriterName};
use kafka_lite::catalog::TopicId;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BuildError};
use mqtt::inbound::PublishToken;
use mqtt::live::BatchId;
use mqtt::retained::{Table, Ticket};
use mqtt::spares::Spares;
use mqtt_mapping::record::RecordParts;
use mqtt_wire::reason::ReasonCode;
use storage_journal::flush::Urgency;

pub(crate) use self::full_disk::withdraw_closed;
use crate::intake::IntakeState;
use crate::intake::exact::Worker;
use crate::intake::faults::report;
use crate::intake::publisher::PublishingClient;
use crate::intake::unstorable::is_dropped;
use crate::routing::live::checked;
use crate::routing::live::publisher as live;
use crate::routing::router::spread;

/// The batches of one shard.
#[derive(Default)]
pub(crate) struct Batcher {
    state: RefCell<State>,
    opened: Notify,
    /// A batch has its result.
    completed: Notify,
    route: LocalRoute,
}

#[derive(Default)]
struct State {
    open: VecDeque<OpenBatch>,
    /// The newest of `open` for each partition, sorted by partition.
    newest: Vec<((TopicId, i32), usize)>,
    /// The batches that wait for their result, by the number of their append.
    sent: Vec<Option<Batch>>,
    free_numbers: Vec<usize>,
    /// On a single node. In a cluster, forwarding keeps the chains.
    chains: LocalChains<(TopicId, i32), (usize, Bytes)>,
    /// The batches that their chain has released, by their number. They precede `open`.
    released: VecDeque<(usize, Bytes)>,
    /// The partitions that refuse messages for lack of space.
    full_partitions: Vec<PartitionRef>,
    /// The committed messages that wait for their write to `__mqtt_retained`.
    retaining: Table<Ticket, Member>,
    spare_builders: Spares<BatchBuilder>,
    spare_members: Spares<Vec<Member>>,
    /// Reused when the log has copied the last batch.
    encoded: BytesMut,
}

struct OpenBatch {
    builder: BatchBuilder,
    bytes_max: usize,
    /// It takes no message after a further [notice](notices), which may be a cut.
    last_notice: u64,
    batch: Batch,
}

struct Batch {
    place: PartitionRef,
    urgency: Urgency,
    /// Its records, unless live delivery keeps them.
    bytes: Option<Bytes>,
    /// Its memory, once a full disk has refused it.
    kept_memory: Option<Reservation>,
    /// It waits for space, and is not in flight.
    is_waiting: bool,
    /// One for each record.
    members: Vec<Member>,
    /// Those that were taken out again.
    withdrawn: Vec<Member>,
    /// The positions that these had in the whole batch, ascending.
    withdrawn_indexes: Vec<u32>,
    live_id: BatchId,
    appending: Appending,
}

/// A message in a batch.
pub(crate) struct Member {
    pub(crate) connection: Rc<dyn PublishingClient>,
    pub(crate) token: Option<PublishToken>,
    pub(crate) retained: Option<Retaining>,
    /// The task of a QoS 2 publish, which gets the outcome and holds the token.
    pub(crate) worker: Option<Rc<Worker>>,
    pub(crate) memory: Option<Reservation>,
    /// A full disk has refused it, and it waits for space.
    pub(crate) is_kept: bool,
}

impl Member {
    /// Whether its client waits for a response, and sends the message again without one.
    const fn is_acknowledged(&self) -> bool {
        self.token.is_some() || self.worker.is_some()
    }

    /// Whether it must not be appended, because its client sends it or an earlier one again.
    fn has_failed(&self) -> bool {
        let connection = &self.connection;
        if self.is_kept {
            return connection.is_closed();
        }
        connection.publishes().sequence.is_aborted()
            && (self.is_acknowledged() || !connection.publishes().must_resend.get())
    }

    /// Counts it as under way for its connection, until [`respond`].
    fn begin(&self, shard: &Shard) -> Urgency {
        let connection = &self.connection;
        connection.publishes().appends.begin();
        if let Some(worker) = &self.worker {
            return worker.urgency().max(connection.publishes().cadence.step());
        }
        match self.token {
            Some(_) => {
                let address = connection.peer().ip();
                let name =
                    || WriterName::of_client(WriterKind::Mqtt, &connection.client_id(), address);
                connection
                    .publishes()
                    .cadence
                    .begin(shard, address, 1, &name)
            }
            None => connection.publishes().cadence.one_way(shard),
        }
    }
}

fn state(shard: &Shard) -> &RefCell<State> {
    &IntakeState::of(shard).batcher.state
}

const fn key_of(place: PartitionRef) -> (TopicId, i32) {
    (place.topic_id().0, place.index())
}

impl Batcher {
    /// Adds a message after the others of its partition. Its connection gets the outcome later.
    pub(crate) fn add(
        &self,
        shard: &Rc<Shard>,
        place: PartitionRef,
        record: &RecordParts<'_>,
        member: Member,
    ) -> Result<(), BuildError> {
        notices::follow(shard);
        let state = &mut *self.state.borrow_mut();
        let key = key_of(place);
        let clock_tag = record.clock_tag(shard.clock_tag());
        let found = state.newest.binary_search_by_key(&key, |(key, _)| *key);
        let newest = found.ok().and_then(|at| state.newest.get_mut(at));
        if let Some(open) = newest
            .as_ref()
            .and_then(|(_, index)| state.open.get_mut(*index))
            && open.last_notice == notices::followed()
            && open.builder.clock_tag() == clock_tag
            && record.append_within(&mut open.builder, open.bytes_max)?
        {
            open.push(shard, record, member);
            return Ok(());
        }
        let spare = state.spare_builders.take();
        let mut builder = spare.unwrap_or_else(|| BatchBuilder::new(BatchOptions::default()));
        builder.set_clock_tag(clock_tag);
        record.append_to(&mut builder)?;
        if let Some((_, index)) = newest {
            *index = state.open.len();
        } else if let Err(at) = found {
            state.newest.insert(at, (key, state.open.len()));
        }
        let is_checked = judges_records(shard, place.topic_id());
        let live_id = live::open(shard, place, is_checked);
        let bytes_max = match is_checked {
            true => 0,
            false => topics::batch_bytes_max(shard, place),
        };
        let batch = Batch {
            place,
            urgency: Urgency::Prompt,
            bytes: None,
            kept_memory: None,
            is_waiting: false,
            members: state.spare_members.take().unwrap_or_default(),
            withdrawn: Vec::new(),
            withdrawn_indexes: Vec::new(),
            live_id,
            appending: Appending::new(shard),
        };
        let mut open = OpenBatch {
            builder,
            bytes_max,
            last_notice: notices::followed(),
            batch,
        };
        open.push(shard, record, member);
        state.open.push_back(open);
        self.opened.notify();
        Ok(())
    }
}

impl OpenBatch {
    /// The builder has taken a message, which takes effect now.
    fn push(&mut self, shard: &Rc<Shard>, record: &RecordParts<'_>, member: Member) {
        let batch = &mut self.batch;
        let urgency = member.begin(shard);
        batch.urgency = match batch.members.is_empty() {
            true => urgency,
            false => batch.urgency.max(urgency),
        };
        let batch_bytes = self.builder.uncompressed_bytes();
        live::add(shard, batch.live_id, record, batch_bytes);
        if let Some(retaining) = &member.retained {
            live::add_retained(shard, batch.live_id, retaining.ticket(), batch_bytes);
        }
        batch.members.push(member);
    }
}

impl State {
    fn encode(&mut self, mut builder: BatchBuilder) -> Result<Bytes, BuildError> {
        let length = builder.uncompressed_bytes();
        if length > MQTT_SHARED_BATCH_BYTES {
            return builder.finish().map(Bytes::from);
        }
        if !self.encoded.try_reclaim(length) {
            self.encoded = BytesMut::with_capacity(length);
        }
        let encoded = builder.drain_into(&mut self.encoded);
        let heap_bytes = builder.capacity_bytes();
        self.spare_builders.keep(builder, heap_bytes);
        encoded
    }

    fn insert_sent(&mut self, batch: Batch) -> usize {
        let number = self.free_numbers.pop().unwrap_or(self.sent.len());
        match self.sent.get_mut(number) {
            Some(slot) => *slot = Some(batch),
            None => self.sent.push(Some(batch)),
        }
        number
    }

    fn batch(&mut self, number: usize) -> Option<&mut Batch> {
        self.sent.get_mut(number)?.as_mut()
    }

    fn remove_sent(&mut self, number: usize) -> Option<Batch> {
        let batch = self.sent.get_mut(number)?.take()?;
        self.free_numbers.push(number);
        if self.free_numbers.len() == self.sent.len() && self.sent.len() > MQTT_SPARE_BATCHES {
            (self.sent, self.free_numbers) = Default::default();
        }
        Some(batch)
    }
}

/// Appends the batches of each round, for ever.
pub(crate) async fn run(shard: Rc<Shard>) {
    loop {
        IntakeState::of(&shard).batcher.opened.wait().await;
        linger(&shard).await;
        flush(&shard);
        // Early writes share the flush of these batches.
        retained::flush(&shard);
    }
}

/// Lets the batches grow while earlier ones are in flight, if many shards write to few partitions.
/// Shards with spare time would send each message alone, and a partition's shard pays per batch.
async fn linger(shard: &Shard) {
    let batcher = &IntakeState::of(shard).batcher;
    let may_send = || {
        let state = batcher.state.borrow();
        state.sent.len() - state.free_numbers.len() < MQTT_LINGER_BATCHES_MIN
    };
    if !may_send() && !stall::is_stalled(shard) && spread::current(shard).has_spare_shards() {
        let completed = batcher.completed.until(may_send);
        let _elapsed: Result<(), _> = task::timeout(MQTT_LINGER_MAX, completed).await;
    }
}

/// Has [`flush`] run after this round of tasks.
pub(crate) fn request_flush(shard: &Shard) {
    IntakeState::of(shard).batcher.opened.notify();
}

/// Announces and appends all open batches now.
pub(crate) fn flush(shard: &Rc<Shard>) {
    loop {
        // A live delivery, or an append that is refused at once, lets connections add messages.
        state(shard).borrow_mut().newest.clear();
        if live::release(shard) {
            continue;
        }
        let mut state = state(shard).borrow_mut();
        if let Some((number, mut bytes)) = state.released.pop_front() {
            drop(state);
            if withdraw_or_end(shard, number, &mut bytes) {
                append_locally(shard, number, bytes);
            }
            continue;
        }
        let Some(open) = state.open.pop_front() else {
            state.newest.shrink_to(MQTT_SPARE_BATCHES);
            return state.open.shrink_to(MQTT_SPARE_BATCHES);
        };
        drop(state);
        if shard.is_clustered() {
            forward(shard, open);
        } else if let Some((number, bytes)) = prepare(shard, open) {
            append_locally(shard, number, bytes);
        }
    }
}

fn forward(shard: &Rc<Shard>, open: OpenBatch) {
    let place = open.batch.place;
    let urgency = open.batch.urgency;
    let live_id = open.batch.live_id;
    let Some((number, bytes)) = prepare(shard, open) else {
        return;
    };
    let (own, back) = (Rc::clone(shard), Rc::clone(shard));
    let order = Order::Shared(Box::new(move |bytes| withdraw(&own, number, bytes)));
    let then = move |result: AppendResult| {
        if result.as_ref().is_err_and(AppendFault::is_temporary) {
            full_disk::watch_home_disk(&back);
        }
        handle_result(&back, number, result);
    };
    let on_accepted = checked::on_accepted(shard, live_id);
    forward::append(
        shard,
        place,
        (Author::MqttClient, order, on_accepted),
        bytes,
        urgency,
        then,
    );
}

fn append_locally(shard: &Rc<Shard>, number: usize, bytes: Bytes) {
    let mut state = state(shard).borrow_mut();
    let Some(&mut Batch {
        place: place @ PartitionRef::Local(location),
        urgency,
        live_id,
        ..
    }) = state.batch(number)
    else {
        return;
    };
    let Some(((_, bytes), sequence)) = state.chains.handle_batch(key_of(place), (number, bytes))
    else {
        return;
    };
    drop(state);
    let request = AppendRequest {
        urgency,
        sequence: Some(sequence),
        ..own_request(shard, Author::MqttClient, bytes)
    };
    if location.shard != shard.id() && live::of(shard).is_awaited(live_id) {
        return append_observed(shard, location, request, (HANDLER, number));
    }
    let route = &IntakeState::of(shard).batcher.route;
    route.append(shard, location, request, (HANDLER, number));
}

/// Returns the number and the bytes of a batch's append; `None` if it has its result already.
fn prepare(shard: &Rc<Shard>, mut open: OpenBatch) -> Option<(usize, Bytes)> {
    let encoded = state(shard).borrow_mut().encode(open.builder);
    if let Ok(bytes) = &encoded {
        live::handle_encoded(shard, open.batch.live_id, bytes);
        let is_checked = open.bytes_max == 0;
        open.batch.bytes = is_checked.then(|| bytes.clone());
    }
    let number = state(shard).borrow_mut().insert_sent(open.batch);
    let mut bytes = match encoded {
        Ok(bytes) => bytes,
        Err(error) => {
            let fault = AppendFault::with_message(ErrorCode::RecordListTooLarge, error.to_string());
            handle_result(shard, number, Err(fault));
            return None;
        }
    };
    if !withdraw_or_end(shard, number, &mut bytes) {
        return None;
    }
    if let Some(Some(batch)) = state(shard).borrow_mut().sent.get_mut(number) {
        let members = batch.members.iter_mut();
        let retaining = members.filter_map(|member| member.retained.as_mut());
        retained::write_ahead(shard, batch.place, batch.urgency, retaining);
    }
    Some((number, bytes))
}

/// As [`withdraw`], and ends the batch if no message is left.
fn withdraw_or_end(shard: &Rc<Shard>, number: usize, bytes: &mut Bytes) -> bool {
    let has_messages = withdraw(shard, number, bytes);
    if !has_messages {
        handle_result(
            shard,
            number,
            Err(AppendFault::code(ErrorCode::UnknownServerError)),
        );
    }
    has_messages
}

/// Removes the messages of failed connections from an unsent batch. False if none is left.
fn withdraw(shard: &Shard, number: usize, bytes: &mut Bytes) -> bool {
    let mut state = state(shard).borrow_mut();
    let Some(Some(batch)) = state.sent.get_mut(number) else {
        return false;
    };
    let has_failed = Member::has_failed;
    if !batch.members.iter().any(has_failed) {
        return true;
    }
    let (mut builder, mut built) = (BatchBuilder::new(BatchOptions::default()), true);
    if let Ok(header) = kafka_lite::record_batch::BatchHeader::decode(bytes) {
        builder.set_clock_tag(header.clock_tag());
    }
    let mut members = batch.members.iter();
    for_each_record(vec![bytes.clone()], 0, |record| {
        if !members.next().is_some_and(has_failed) {
            let headers = Vec::from_iter(record.headers);
            built &= builder
                .append(record.timestamp, record.key, record.value, &headers)
                .is_ok();
        }
    });
    let mut members = batch.members.iter();
    let indexes = (0..).take(batch.members.len() + batch.withdrawn_indexes.len());
    batch.withdrawn_indexes = Vec::from_iter(indexes.filter(|index| {
        batch.withdrawn_indexes.contains(index) || members.next().is_some_and(has_failed)
    }));
    batch
        .withdrawn
        .extend(batch.members.extract_if(.., |one| has_failed(one)));
    let is_whole = built && usize::try_from(builder.records_count()) == Ok(batch.members.len());
    let rebuilt = builder.finish().map(|rebuilt| *bytes = rebuilt.into());
    batch.bytes = Some(bytes.clone());
    rebuilt.is_ok() && is_whole && !batch.members.is_empty()
}

const HANDLER: Handler = Handler {
    accepted: handle_accepted,
    result: handle_local_result,
};

fn handle_accepted(shard: &Rc<Shard>, number: usize, bytes: &Bytes) {
    if let Some(Some(batch)) = state(shard).borrow().sent.get(number) {
        checked::handle_accepted(shard, batch.live_id, bytes);
    }
    if shard.process().is_on_flash
        && let Some(Some(batch)) = state(shard).borrow().sent.get(number)
        && let [member] = batch.members.as_slice()
        && let Some(retaining) = &member.retained
    {
        retained::write_accepted(shard, batch.place, retaining, bytes);
    }
}

/// Gives a result to its chain. The batch ends, unless it can wait for a full disk.
fn handle_local_result(shard: &Rc<Shard>, number: usize, result: AppendResult) {
    let Some(place) = state(shard)
        .borrow_mut()
        .batch(number)
        .map(|batch| batch.place)
    else {
        return;
    };
    let is_kept = result
        .as_ref()
        .is_err_and(|fault| full_disk::keep(shard, number, place, fault));
    let released = state(shard)
        .borrow_mut()
        .chains
        .handle_result(&key_of(place), verdict(&result));
    release(shard, place, released);
    if !is_kept {
        handle_result(shard, number, result);
    }
}

/// Has the batches appended that a chain has held, after those that have waited for space.
fn release(shard: &Shard, place: PartitionRef, released: Released<(usize, Bytes)>) {
    let mut state = state(shard).borrow_mut();
    let mut batches = released.held;
    if released.resumes {
        batches.splice(..0, full_disk::take_waiting(&mut state, place));
    }
    for batch in batches.into_iter().rev() {
        state.released.push_front(batch);
        IntakeState::of(shard).batcher.opened.notify();
    }
}

fn handle_result(shard: &Rc<Shard>, number: usize, result: AppendResult) {
    let Some(mut batch) = state(shard).borrow_mut().remove_sent(number) else {
        return;
    };
    drop(batch.appending);
    IntakeState::of(shard).batcher.completed.notify();
    live::close(shard, batch.live_id, &result, batch.withdrawn_indexes);
    if result.as_ref().is_err_and(AppendFault::is_temporary) {
        count_not_stored(shard, &batch.members);
    }
    let members = &mut batch.members;
    for worker in members.iter().filter_map(|one| one.worker.as_ref()) {
        worker.handle_appended(&result);
    }
    match result {
        Ok(appended) => handle_committed(shard, (batch.place, appended.base_offset), members),
        Err(fault) => handle_failed(shard, batch.place, &fault, members),
    }
    handle_withdrawn(shard, batch.withdrawn);
    let heap_bytes = members.capacity() * size_of::<Member>();
    state(shard)
        .borrow_mut()
        .spare_members
        .keep(batch.members, heap_bytes);
}

fn handle_withdrawn(shard: &Rc<Shard>, mut members: Vec<Member>) {
    count_not_stored(shard, &members);
    for member in &members {
        if member.is_kept && member.is_acknowledged() {
            member.connection.publishes().sequence.abort();
        }
        if let Some(worker) = &member.worker {
            worker.handle_withdrawn();
        }
    }
    respond(shard, &mut members, ReasonCode::ServerUnavailable);
}

/// Counts the messages with QoS 0, which nobody sends again.
fn count_not_stored(shard: &Shard, members: &[Member]) {
    for member in members {
        if !member.is_acknowledged() {
            BaseState::of(shard).metrics.count_not_stored();
        }
    }
}

fn handle_committed(
    shard: &Rc<Shard>,
    (place, offset): (PartitionRef, i64),
    members: &mut Vec<Member>,
) {
    let offsets = (offset..).zip(&mut *members);
    for (offset, retained) in offsets.filter_map(|(at, one)| Some((at, one.retained.as_mut()?))) {
        retained.offset = offset;
    }
    for mut member in members.extract_if(.., |one| one.retained.is_some()) {
        let Some(message) = member.retained.take() else {
            continue;
        };
        let is_unchanged = offset != DISCARDED_OFFSET && !is_transformed(shard, place.topic_id());
        retaining::start(shard, place, message, member, is_unchanged);
    }
    respond(shard, members, ReasonCode::Success);
}

fn handle_failed(
    shard: &Rc<Shard>,
    place: PartitionRef,
    fault: &AppendFault,
    members: &mut Vec<Member>,
) {
    for member in &*members {
        let is_resent = member.is_acknowledged() && fault.is_temporary();
        if is_resent || (fault.is_unknown && shard.is_clustered()) {
            member.connection.publishes().sequence.abort();
        }
    }
    // Any other fault may be that of another message.
    if members.len() == 1 || fault.error == ErrorCode::InvalidTopicException {
        let dropped = members.extract_if(.., |member| {
            is_dropped(
                shard,
                (&*member.connection, member.is_acknowledged()),
                place,
                fault,
            )
        });
        respond(shard, &mut dropped.collect(), ReasonCode::Success);
    }
    if !members.is_empty() {
        respond(shard, members, report(shard, place, fault));
    }
}

/// Gives each connection the outcome of its messages, and empties `members`.
fn respond(shard: &Rc<Shard>, members: &mut Vec<Member>, outcome: ReasonCode) {
    // First, because the connections read on.
    for member in &mut *members {
        (member.memory, member.retained) = (None, None);
        member.connection.publishes().appends.end();
        if let Some(worker) = member.worker.take() {
            worker.handle_outcome(outcome);
        }
    }
    for run in members.chunk_by(|one, next| Rc::ptr_eq(&one.connection, &next.connection)) {
        if outcome.is_error() {
            BaseState::of(shard).metrics.count_refused();
        }
        let mut tokens = run.iter().filter_map(|member| member.token);
        let count = tokens.clone().count();
        if let Some(Member { connection, .. }) = run.first()
            && (count > 0 || connection.publishes().sequence.is_aborted())
        {
            connection.publishes().cadence.end(shard, count);
            Rc::clone(connection).handle_outcome(shard, &mut tokens, outcome);
        }
    }
    members.clear();
}
