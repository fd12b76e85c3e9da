//! Retained publishes on the shard of their publisher.
//!
//! The index gets their steps as one list of [`Report`]s for each round of tasks, and returns one
//! list of tickets for each batch that it has written.
//!
//! Invariants:
//! 1. Reports keep their order. Only those from before the append wait, briefly, for others.
//! 2. Each ticket ends with one report: `Committed`, which gets a result, or `Abandoned`.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use daemon_node::health;
use daemon_node::ingest::{DISCARDED_OFFSET, is_transformed, judges_records};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::promise::{Fulfil, promise};
use kafka_lite::error_code::ErrorCode;
use mqtt::live::CutId;
use mqtt::retained::{AcceptedValue, Table, Ticket};
use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::record::StoredMessage;
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;

use super::writer::{self, Commit, Report};
use super::{index, index_shard, pack};
use crate::base::limits::{
    MQTT_ADMISSION_DELAY, MQTT_RETAINED_AHEAD_BYTES_MAX, MQTT_RETAINED_AHEAD_SPACE_BYTES,
    MQTT_SPARE_BATCHES,
};
use crate::base::partitions::{PartitionRef, name_of};
use crate::base::{notices, role};
use crate::log::fetch::{Unreadable, for_each_record, scan};

/// Whether a message is retained.
pub(super) type Written = Result<(), ErrorCode>;

/// The unfinished retained publishes of one shard.
#[derive(Default)]
pub(super) struct Publishes {
    /// The shard of the index, which is the same for all tickets.
    owner: Cell<ShardId>,
    /// Not in [`Retaining`], which has a place in each member of a batch.
    messages: RefCell<Table<Ticket, Publish>>,
    reports: RefCell<Vec<(Ticket, Report)>>,
    /// When these have to be sent.
    due: Cell<Option<Duration>>,
    /// The calls of [`retain`].
    waiters: RefCell<Table<Ticket, Fulfil<Written>>>,
    results: RefCell<VecDeque<(Ticket, Written)>>,
}

struct Publish {
    message: PackedMessage,
    /// That of its batch.
    urgency: Urgency,
    is_written_ahead: bool,
    /// The last cut before its batch, once it has joined one.
    last_cut: Option<CutId>,
}

/// A ticket of the index. Dropping it abandons the publish.
pub struct Admitted {
    /// Until its commit is reported.
    shard: Option<Rc<Shard>>,
    pub(super) ticket: Ticket,
    /// The home's term; the index of another one does not know the ticket.
    term: Option<u32>,
}

/// An admitted message on its way into the partition of its topic.
pub struct Retaining {
    admitted: Admitted,
    /// In that partition, once it is committed.
    pub offset: i64,
}

fn publishes(shard: &Shard) -> &Publishes {
    &index(shard).publishes
}

impl Admitted {
    pub(super) fn new(shard: &Rc<Shard>, place: PartitionRef, ticket: Ticket) -> Self {
        publishes(shard).owner.set(index_shard(place));
        Self {
            shard: Some(Rc::clone(shard)),
            ticket,
            term: role::term(shard),
        }
    }

    /// Adds the message that was admitted.
    pub fn with_message(self, message: PackedMessage) -> Retaining {
        if let Some(shard) = &self.shard {
            publishes(shard).messages.borrow_mut().insert(
                self.ticket,
                Publish {
                    message,
                    urgency: Urgency::Prompt,
                    is_written_ahead: false,
                    last_cut: None,
                },
            );
        }
        Retaining {
            admitted: self,
            offset: 0,
        }
    }
}

impl Retaining {
    /// Names the publish.
    #[inline]
    pub const fn ticket(&self) -> Ticket {
        self.admitted.ticket
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if let Some(shard) = &self.shard {
            publishes(shard).messages.borrow_mut().remove(&self.ticket);
            report(shard, self.ticket, Report::Abandoned);
        }
    }
}

pub(super) fn report(shard: &Rc<Shard>, ticket: Ticket, report: Report) {
    if publishes(shard).owner.get() == shard.id() {
        return writer::handle_report(shard, shard.id(), ticket, report);
    }
    let (publishes, known) = (publishes(shard), publishes(shard).due.get());
    let due = match matches!(report, Report::Reserved { .. } | Report::Accepted(..)) {
        true => known.unwrap_or_else(|| shard.clock().now() + MQTT_ADMISSION_DELAY),
        false => Duration::ZERO,
    };
    publishes.reports.borrow_mut().push((ticket, report));
    if publishes.due.replace(Some(due)) != Some(due) {
        index(shard).has_work.notify();
    }
}

/// The time until the queued reports have to be sent.
pub(super) fn time_left(shard: &Shard) -> Option<Duration> {
    Some(
        publishes(shard)
            .due
            .get()?
            .saturating_sub(shard.clock().now()),
    )
}

pub(super) fn send_reports(shard: &Rc<Shard>) {
    let (publishes, from) = (publishes(shard), shard.id());
    let count = publishes.reports.borrow().len();
    if publishes.due.take().is_some() {
        let reports = publishes
            .reports
            .replace(Vec::with_capacity(count.min(MQTT_SPARE_BATCHES)));
        shard.send(publishes.owner.get(), move |there| {
            notices::follow(there);
            for (ticket, report) in reports {
                writer::handle_report(there, from, ticket, report);
            }
        });
    }
}

/// Returns when the index has all reports that this shard has made so far.
pub async fn confirm_reports(shard: &Rc<Shard>) {
    send_reports(shard);
    let owner = publishes(shard).owner.get();
    if owner != shard.id() && index(shard).tickets.get().is_some() {
        shard.call(owner, |_| ()).await;
    }
}

/// A publish has just joined a batch. It takes effect now, or else with its commit.
pub fn accept(shard: &Rc<Shard>, ticket: Ticket, takes_effect: bool) {
    let mut messages = publishes(shard).messages.borrow_mut();
    if let Some(publish) = messages.get_mut(&ticket).filter(|it| it.last_cut.is_none()) {
        let last_cut = *publish.last_cut.insert(notices::followed());
        let value = takes_effect.then(|| numbered(publish.message.clone()));
        report(shard, ticket, Report::Accepted(last_cut, value));
    }
}

fn numbered(message: PackedMessage) -> AcceptedValue {
    static ACCEPTED_COUNT: AtomicU64 = AtomicU64::new(0);
    AcceptedValue {
        number: ACCEPTED_COUNT.fetch_add(1, Ordering::Relaxed),
        message,
    }
}

/// An accepted publish has passed its transform and schema, and takes effect in this form.
pub fn accept_checked(shard: &Rc<Shard>, ticket: Ticket, stored: &StoredMessage) {
    let messages = publishes(shard).messages.borrow();
    if let Some(last_cut) = messages.get(&ticket).and_then(|publish| publish.last_cut) {
        report(
            shard,
            ticket,
            Report::Accepted(last_cut, Some(numbered(pack(shard, stored)))),
        );
    }
}

/// To be called right before the batch with these messages is appended to `partition`. On flash
/// they are written beside it, so that both share a flush.
pub fn write_ahead<'a>(
    shard: &Rc<Shard>,
    partition: PartitionRef,
    urgency: Urgency,
    messages: impl Iterator<Item = &'a mut Retaining>,
) {
    let mut tickets = messages.map(|one| one.admitted.ticket).peekable();
    if tickets.peek().is_none() {
        return;
    }
    let is_early = may_write_ahead(shard) && !judges_records(shard, partition.topic_id());
    for ticket in tickets {
        if let Some(publish) = publishes(shard).messages.borrow_mut().get_mut(&ticket) {
            publish.urgency = urgency;
            if is_early {
                report_ahead(shard, ticket, publish);
            }
        }
    }
}

/// The same for a message that had to pass a transform or a schema first, and is now `batch`.
pub fn write_accepted(shard: &Rc<Shard>, partition: PartitionRef, one: &Retaining, batch: &Bytes) {
    let (mut messages, ticket) = (publishes(shard).messages.borrow_mut(), one.admitted.ticket);
    let publish = messages.get_mut(&ticket);
    let Some(publish) = publish.filter(|one| !one.is_written_ahead && may_write_ahead(shard))
    else {
        return;
    };
    if is_transformed(shard, partition.topic_id()) {
        let mut first = None;
        for_each_record(vec![batch.clone()], 0, |record| {
            first.get_or_insert_with(|| StoredMessage::read(record));
        });
        match first.flatten() {
            Some(stored) if stored.message.topic.as_bytes() == publish.message.topic() => {
                publish.message = pack(shard, &stored)
            }
            Some(_) | None => return,
        }
    }
    report_ahead(shard, ticket, publish);
}

fn may_write_ahead(shard: &Rc<Shard>) -> bool {
    shard.process().is_on_flash && health::has_space(shard, MQTT_RETAINED_AHEAD_SPACE_BYTES)
}

fn report_ahead(shard: &Rc<Shard>, ticket: Ticket, publish: &mut Publish) {
    if publish.message.size_bytes() <= MQTT_RETAINED_AHEAD_BYTES_MAX {
        publish.is_written_ahead = true;
        report(
            shard,
            ticket,
            Report::Ahead(publish.message.clone(), publish.urgency),
        );
    }
}

/// Retains a committed message of a topic without a transform. [`poll_result`] gives the result.
pub fn start_retaining(shard: &Rc<Shard>, partition: PartitionRef, message: Retaining) {
    commit(shard, partition, message, None);
}

/// Retains messages that are committed at these offsets of a partition.
///
/// # Errors
/// Why `__mqtt_retained` did not take them.
pub async fn retain(
    shard: &Rc<Shard>,
    partition: PartitionRef,
    messages: Vec<(i64, Retaining)>,
) -> Written {
    for (offset, mut message) in messages.into_iter().filter(|one| one.0 != DISCARDED_OFFSET) {
        message.offset = offset;
        let mut transformed = None;
        if is_transformed(shard, partition.topic_id()) {
            transformed = as_stored(shard, partition, &message).await?;
            if transformed.is_none() {
                continue;
            }
        }
        // A publish that is restored has joined no batch.
        notices::follow(shard);
        accept(shard, message.ticket(), false);
        let (fulfil, written) = promise();
        publishes(shard)
            .waiters
            .borrow_mut()
            .insert(message.ticket(), fulfil);
        commit(shard, partition, message, transformed);
        written.await?;
    }
    Ok(())
}

/// The message as a transform on ingest stored it; `None` if it was dropped or lost its topic.
async fn as_stored(
    shard: &Rc<Shard>,
    partition: PartitionRef,
    published: &Retaining,
) -> Result<Option<PackedMessage>, ErrorCode> {
    let mut stored = None;
    let scanned = scan(shard, partition, published.offset, |record| {
        stored = StoredMessage::read(record).filter(|_| record.offset == published.offset);
        true
    });
    scanned
        .await
        .map_err(|Unreadable| ErrorCode::KafkaStorageError)?;
    let messages = publishes(shard).messages.borrow();
    let topic = messages
        .get(&published.admitted.ticket)
        .map(|one| one.message.topic());
    let stored = stored.filter(|one| Some(one.message.topic.as_bytes()) == topic);
    Ok(stored.map(|one| pack(shard, &one)))
}

fn commit(
    shard: &Rc<Shard>,
    partition: PartitionRef,
    mut retaining: Retaining,
    transformed: Option<PackedMessage>,
) {
    let (publishes, ticket) = (publishes(shard), retaining.admitted.ticket);
    let Some(published) = publishes.messages.borrow_mut().remove(&ticket) else {
        debug_assert!(false, "a message is kept until its ticket is dropped");
        return handle_results(shard, [ticket], Err(ErrorCode::KafkaStorageError));
    };
    retaining.admitted.shard = None;
    let commit = Commit {
        term: retaining.admitted.term,
        position: (name_of(partition), retaining.offset),
        is_transformed: transformed
            .as_ref()
            .is_some_and(|one| *one != published.message),
        message: transformed.unwrap_or(published.message),
        urgency: published.urgency,
    };
    report(shard, ticket, Report::Committed(commit));
}

/// The index has finished these tickets. Their connections go on later, after [`poll_result`].
pub(super) fn handle_results(
    shard: &Shard,
    tickets: impl IntoIterator<Item = Ticket>,
    result: Written,
) {
    let results = tickets.into_iter().map(|ticket| (ticket, result));
    publishes(shard).results.borrow_mut().extend(results);
    index(shard).has_work.notify();
}

/// The next result of [`start_retaining`]. Those of [`retain`] are passed on meanwhile.
pub fn poll_result(shard: &Shard) -> Option<(Ticket, Written)> {
    let publishes = publishes(shard);
    loop {
        let (ticket, result) = publishes.results.borrow_mut().pop_front()?;
        let waiter = publishes.waiters.borrow_mut().remove(&ticket);
        match waiter {
            Some(fulfil) => fulfil.fulfil(result),
            None => return Some((ticket, result)),
        }
    }
}
