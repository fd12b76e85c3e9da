//! Retained publishes on the shard of the index. The reports of one round of tasks, from all
//! shards, share their batches in `__mqtt_retained`.
//!
//! Invariants:
//! 1. The writes of a topic take effect in the order in which the core has asked for them. Within a
//!    batch, which is committed whole, only the last one is stored.
//! 2. The core gets the outcome of a publish only after that of its early write.
//! 3. The index changes in the callback of a commit, and so in the order of the log.
//! 4. On a full disk, the write of a committed message and the undoing of a refused one wait.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use cluster::forward::Sequence;
use daemon_node::append::own_request;
use daemon_node::health;
use daemon_node::peers::Order;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_node_base::append::{AppendFault, AppendRequest, AppendResult, Author};
use daemon_runtime::task;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::error_code::ErrorCode;
use mqtt::live::CutId;
use mqtt::retained::{AcceptedValue, Key, Table, Ticket, Undo};
use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;
use storage_journal::flush::Urgency;

use super::publisher::{Written, handle_results};
use super::{index, pack, place};
use crate::base::limits::{
    MQTT_FULL_DISK_RETRY_INTERVAL, MQTT_RETAINED_BATCH_BYTES, MQTT_SPARE_BATCHES,
    MQTT_SPARE_LISTS_MAX, MQTT_UNSTORED_WRITE_BYTES,
};
use crate::base::partitions::PartitionRef;
use crate::base::{refusals, role, stall};
use crate::log::appender::{Appender, Handler};
use crate::log::fetch::scan;
use crate::log::forward;

/// A step of a publish.
pub(super) enum Report {
    /// Another shard has admitted it.
    Reserved {
        topic: Bytes,
        clears: bool,
    },
    /// See [`mqtt::retained::Retained::handle_accepted`].
    Accepted(CutId, Option<AcceptedValue>),
    /// It is being appended, and is to be written at the same time.
    Ahead(PackedMessage, Urgency),
    Committed(Commit),
    /// It has failed, or was never appended.
    Abandoned,
}

/// A message that is committed in its partition.
pub(super) struct Commit {
    pub(super) term: Option<u32>,
    pub(super) position: (PartitionName, i64),
    pub(super) message: PackedMessage,
    /// A transform has changed it since its early write.
    pub(super) is_transformed: bool,
    pub(super) urgency: Urgency,
}

#[derive(Default)]
pub(super) struct Writer {
    open: RefCell<VecDeque<Batch>>,
    spare: RefCell<Vec<Batch>>,
    appender: Appender<Batch>,
    early: RefCell<Table<Ticket, EarlyWrite>>,
    /// [`write_when_possible`] is running.
    is_retrying: Cell<bool>,
    /// By shard, the tickets that have succeeded in this round.
    succeeded: RefCell<Vec<Vec<Ticket>>>,
}

#[derive(Default)]
struct Batch {
    /// With the digests of their topics, which are distinct.
    messages: Vec<(usize, PackedMessage)>,
    purposes: Vec<(Ticket, Purpose)>,
    size_bytes: usize,
    urgency: Urgency,
    term: Option<u32>,
}

#[derive(Clone, Copy)]
enum Purpose {
    Ahead,
    /// For a publisher on this shard.
    Commit(ShardId),
    Undo,
    /// A value that its partition has refused.
    Unstored,
}

#[derive(Default)]
struct EarlyWrite {
    is_committed: Option<bool>,
    /// The last report of its publish, if that came first.
    deferred: Option<(ShardId, Report)>,
}

fn writer(shard: &Shard) -> &Writer {
    &index(shard).writer
}

/// Only queues appends and results, so the caller may hold the state of the batcher.
pub(super) fn handle_report(shard: &Rc<Shard>, from: ShardId, ticket: Ticket, report: Report) {
    let (index, mut early) = (index(shard), writer(shard).early.borrow_mut());
    let mut is_written = None;
    if matches!(report, Report::Committed(_) | Report::Abandoned) {
        if let Some(write) = early
            .get_mut(&ticket)
            .filter(|write| write.is_committed.is_none())
        {
            write.deferred = Some((from, report));
            return;
        }
        is_written = early.remove(&ticket).and_then(|write| write.is_committed);
    }
    index.finished.notify();
    match report {
        Report::Reserved { topic, clears } => {
            index.core().handle_reserved(ticket, &topic, clears);
        }
        Report::Accepted(last_cut, value) => index.core().handle_accepted(ticket, last_cut, value),
        Report::Ahead(message, urgency) => {
            // The index of a later home does not know the ticket.
            if index.core().write_ahead(ticket, &message) {
                early.insert(ticket, EarlyWrite::default());
                add(shard, message, urgency, (ticket, Purpose::Ahead));
            }
        }
        Report::Committed(commit) if commit.term != role::term(shard) => {
            complete(shard, (from, ticket), Err(ErrorCode::NotLeaderOrFollower));
        }
        Report::Committed(commit) => {
            let own = (ticket, is_written == Some(true) && !commit.is_transformed);
            let newest = index
                .core()
                .handle_committed(own, commit.position, commit.message);
            match newest {
                Some(newest) => add(
                    shard,
                    newest,
                    commit.urgency,
                    (ticket, Purpose::Commit(from)),
                ),
                None => complete(shard, (from, ticket), Ok(())),
            }
        }
        Report::Abandoned => handle_abandoned(shard, ticket, is_written.is_some()),
    }
}

fn handle_abandoned(shard: &Rc<Shard>, ticket: Ticket, has_early_write: bool) {
    let stays = index(shard).core().handle_failed(ticket);
    if has_early_write && !stays {
        return task::spawn(undo(Rc::clone(shard), ticket));
    }
    finish(shard, ticket);
    if stays && !writer(shard).is_retrying.replace(true) {
        task::spawn(write_when_possible(Rc::clone(shard)));
    }
}

/// Writes the values that the log lacks. It leaves the reserve of a full disk to the sessions.
async fn write_when_possible(shard: Rc<Shard>) {
    while index(&shard).core().has_unstored() {
        task::sleep(MQTT_FULL_DISK_RETRY_INTERVAL).await;
        stall::wait_for_end(&shard).await;
        if health::has_space(&shard, 0) {
            write_unstored(&shard, MQTT_UNSTORED_WRITE_BYTES);
        }
    }
    writer(&shard).is_retrying.set(false);
}

/// Writes those values now, even into the reserve: the next start would serve outdated ones.
pub fn write_before_stop(shard: &Rc<Shard>) {
    let Some(place) = place(shard).filter(|_| index(shard).core().has_unstored()) else {
        return;
    };
    if let Some(partition) = shard
        .state()
        .partitions()
        .get(place.topic_id(), place.index())
    {
        partition.open_reserve_for_stop();
    }
    let bytes_max = match health::has_space(shard, 0) {
        true => usize::MAX,
        false => MQTT_UNSTORED_WRITE_BYTES,
    };
    write_unstored(shard, bytes_max);
    flush(shard);
}

/// Queues the writes of about this many bytes of those values.
fn write_unstored(shard: &Shard, bytes_max: usize) {
    let values = index(shard)
        .core()
        .poll_unstored(shard.wall_clock_ms(), bytes_max);
    for (ticket, message) in values {
        add(shard, message, Urgency::Prompt, (ticket, Purpose::Unstored));
    }
}

/// Queues a write, in a batch that is small enough to read for one of its messages.
fn add(shard: &Shard, message: PackedMessage, urgency: Urgency, purpose: (Ticket, Purpose)) {
    let (mut open, term) = (writer(shard).open.borrow_mut(), role::term(shard));
    let (digest, size_bytes) = (message.topic().digest(), message.size_bytes());
    let fits = |last: &Batch| {
        last.term == term && last.size_bytes + size_bytes <= MQTT_RETAINED_BATCH_BYTES
    };
    if !open.back().is_some_and(fits) {
        let spare = writer(shard).spare.borrow_mut().pop().unwrap_or_default();
        open.push_back(Batch {
            size_bytes: 0,
            urgency,
            term,
            ..spare
        });
        index(shard).has_work.notify();
    }
    let Some(batch) = open.back_mut() else { return };
    batch.size_bytes += size_bytes;
    batch.urgency = batch.urgency.max(urgency);
    batch.purposes.push(purpose);
    let mut messages = batch.messages.iter_mut();
    match messages.find(|one| one.0 == digest && one.1.topic() == message.topic()) {
        Some((_, older)) => batch.size_bytes -= std::mem::replace(older, message).size_bytes(),
        None => batch.messages.push((digest, message)),
    }
}

/// Appends the queued writes, and sends the queued results.
pub(super) fn flush(shard: &Rc<Shard>) {
    let writer = writer(shard);
    let next = || writer.open.borrow_mut().pop_front();
    while let Some(batch) = next() {
        append(shard, batch);
    }
    for (to, tickets) in (0..).zip(&mut *writer.succeeded.borrow_mut()) {
        if !tickets.is_empty() {
            let copy = tickets.clone();
            tickets.clear();
            shard.send(to, move |there| handle_results(there, copy, Ok(())));
        }
    }
}

fn append(shard: &Rc<Shard>, batch: Batch) {
    let (appender, urgency) = (&writer(shard).appender, batch.urgency);
    let encoded = appender.encode(|builder| {
        batch
            .messages
            .iter()
            .try_for_each(|(_, one)| one.retained_record().append_to(builder))
    });
    let place = place(shard).filter(|_| batch.term == role::term(shard));
    let may_fail =
        |(_, purpose): &(Ticket, Purpose)| matches!(purpose, Purpose::Ahead | Purpose::Unstored);
    let author = match batch.purposes.iter().all(may_fail) {
        true => Author::MqttClient,
        false => Author::Retainer,
    };
    let number = appender.begin(batch);
    let refuse = |code| handle_result(shard, number, Err(AppendFault::code(code)));
    match (place, encoded) {
        (Some(place @ PartitionRef::Named(_)), Ok(bytes)) => {
            let own = Rc::clone(shard);
            let then = move |result| handle_result(&own, number, result);
            let order = Order::Sequence(Sequence::default());
            forward::append(
                shard,
                place,
                (Author::MqttClient, order, None),
                bytes,
                urgency,
                then,
            );
        }
        (Some(PartitionRef::Local(place)), Ok(bytes)) => {
            let request = AppendRequest {
                urgency,
                ..own_request(shard, author, bytes)
            };
            appender
                .route
                .append(shard, place, request, (Handler::of(handle_result), number));
        }
        (None, _) => refuse(ErrorCode::NotLeaderOrFollower),
        (_, Err(_)) => refuse(ErrorCode::RecordListTooLarge),
    }
}

fn handle_result(shard: &Rc<Shard>, number: usize, result: AppendResult) {
    let writer = writer(shard);
    let Some(mut batch) = writer.appender.end(number) else {
        return;
    };
    if let Some(appended) = result
        .as_ref()
        .ok()
        .filter(|_| batch.term == role::term(shard))
    {
        let mut core = index(shard).core();
        for (offset, (_, message)) in (appended.base_offset..).zip(&batch.messages) {
            core.handle_written(message, offset);
        }
    }
    batch.messages.clear();
    let result = result.map(drop).map_err(|fault| fault.error);
    for (ticket, purpose) in batch.purposes.drain(..) {
        match purpose {
            Purpose::Ahead => {
                let deferred = writer
                    .early
                    .borrow_mut()
                    .get_mut(&ticket)
                    .and_then(|write| {
                        write.is_committed = Some(result.is_ok());
                        write.deferred.take()
                    });
                if let Some((from, report)) = deferred {
                    handle_report(shard, from, ticket, report);
                }
            }
            Purpose::Commit(from) => complete(shard, (from, ticket), result),
            Purpose::Unstored => index(shard)
                .core()
                .handle_unstored_result(ticket, result.is_ok()),
            Purpose::Undo => finish_undo(shard, ticket, result.is_ok()),
        }
    }
    let mut spare = writer.spare.borrow_mut();
    if spare.len() < MQTT_SPARE_LISTS_MAX {
        batch.purposes.shrink_to(MQTT_SPARE_BATCHES);
        spare.push(batch);
    }
}

/// Finishes a committed publish, and gives its shard the result.
fn complete(shard: &Rc<Shard>, (to, ticket): (ShardId, Ticket), result: Written) {
    index(shard).core().finish_committed(ticket);
    index(shard).finished.notify();
    if let Err(code) = result {
        refusals::APPEND.reached(format_args!("topic {MQTT_RETAINED_TOPIC}: {}", code.name()));
    }
    if to == shard.id() || result.is_err() {
        return shard.send(to, move |there| handle_results(there, [ticket], result));
    }
    let mut succeeded = writer(shard).succeeded.borrow_mut();
    succeeded.resize_with(shard.shard_count().into(), Vec::new);
    if let Some(tickets) = succeeded.get_mut(usize::from(to)) {
        tickets.push(ticket);
    }
    index(shard).has_work.notify();
}

fn finish(shard: &Shard, ticket: Ticket) {
    index(shard).core().finish(ticket);
    index(shard).finished.notify();
}

/// Replaces the early write of a publish that has failed.
async fn undo(shard: Rc<Shard>, ticket: Ticket) {
    let (mut undo, mut before) = (index(&shard).core().undo(ticket), None);
    if let Some(Undo::Copy(offset)) = undo
        && let Some(place) = place(&shard)
    {
        let scanned = scan(&shard, place, offset, |record| {
            before = StoredMessage::read(record).filter(|_| record.offset == offset);
            true
        });
        let _leaves_none: Result<i64, _> = scanned.await;
        // Another publish may have succeeded meanwhile.
        undo = index(&shard).core().undo(ticket);
    }
    let message = match (undo, before) {
        (None, _) => return finish(&shard, ticket),
        (Some(Undo::Write(message)), _) => message,
        (Some(Undo::Copy(_)), Some(before)) => pack(&shard, &before),
        (Some(Undo::Copy(_)), None) => return finish_undo(&shard, ticket, false),
    };
    index(&shard).core().handle_undoing(ticket);
    add(&shard, message, Urgency::Steady, (ticket, Purpose::Undo));
}

fn finish_undo(shard: &Shard, ticket: Ticket, has_succeeded: bool) {
    if !has_succeeded && role::is_loaded(shard) {
        refusals::APPEND.reached("a failed publish may have replaced a retained message");
    }
    finish(shard, ticket);
}
