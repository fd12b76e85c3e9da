//! Announces the messages that a shard appends, and reports what has become of their batches.
//!
//! A message that no live subscriber wants costs a copy of its topic, and no allocation.
//!
//! Invariants:
//! 1. [`release`] precedes the append of a batch, and nothing is added to that batch after it.
//! 2. Each batch from [`open`] ends with [`close`].
//! 3. A message for a transform or a schema gets its content only from [`handle_accepted`].

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchHeader, BatchOptions};
use mqtt::filter_set::FilterSet;
use mqtt::live::{Fingerprint, Outcome, Ticket};
use mqtt::message::Qos;
use mqtt::record::{DELIVERY, Provenance, RecordParts, StoredMessage};
use mqtt::session::PartitionName;
use node::append::Location;
use node::ingest::{DISCARDED_OFFSET, judges_records};
use node::partition::AppendResult;
use node::shard::{Shard, ShardId};

use super::{Announcement, Inbox, fingerprint, is_wanted, payload_bytes_max, receive, state};
use crate::batcher::{self, Spares};
use crate::fetch::for_each_record;
use crate::limits::{MQTT_LIVE_MESSAGE_BYTES, MQTT_READY_TOPICS_MAX};
use crate::messages::Deliverable;
use crate::sessions::name_of;
use crate::{MqttService, topics};

/// Ends each topic in [`Batch::topics`]. No topic name contains it.
const SEPARATOR: char = '\0';

/// A batch in flight. It is unique in the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchId(i64);

/// The batches of one shard.
#[derive(Default)]
pub(super) struct Publisher {
    batches: BTreeMap<BatchId, Batch>,
    opened_count: i64,
    partitions: BTreeMap<PartitionName, LastResult>,
    /// Of the shards that have had a live subscriber.
    inboxes: BTreeMap<ShardId, Arc<Inbox>>,
    unreleased: BTreeMap<ShardId, Vec<Arc<Announcement>>>,
    spare_topics: Spares<String>,
    /// The shards that want the message at hand.
    targets: Vec<ShardId>,
}

/// What the earlier batches say about a partition.
#[derive(Clone, Copy, Default)]
struct LastResult {
    end_offset: i64,
    is_failing: bool,
}

struct Batch {
    place: Location,
    earlier: LastResult,
    /// A transform or a schema has to accept it. It then has one message.
    is_checked: bool,
    /// For the subscriptions that begin while it is in flight.
    topics: String,
    count: u32,
    announced: Option<Box<Announced>>,
}

/// The part of a batch that exists once a subscriber knows of it.
struct Announced {
    ticket: Arc<Ticket>,
    shards: Vec<ShardId>,
    /// Only in a cluster, where outcomes can be unknown while the node runs on.
    fingerprints: Vec<Fingerprint>,
    /// The message that gets its content when the batch is accepted.
    unaccepted: Option<Arc<Announcement>>,
}

/// A message that may have to be announced.
struct Candidate<'a> {
    record: &'a RecordParts<'a>,
    /// The size of its batch so far.
    batch_bytes: usize,
    is_retried: bool,
    needs_commit: bool,
}

impl Batch {
    /// These shards get to know it.
    fn announce(&mut self, id: BatchId, shards: &[ShardId]) -> &mut Announced {
        let announced = self.announced.get_or_insert_with(|| {
            let ticket = Ticket::new(id.0, name_of(self.place), self.earlier.end_offset);
            Box::new(Announced {
                ticket: Arc::new(ticket),
                shards: Vec::new(),
                fingerprints: Vec::new(),
                unaccepted: None,
            })
        });
        for shard in shards {
            if !announced.shards.contains(shard) {
                announced.shards.push(*shard);
            }
        }
        announced
    }

    /// Whether a message may be sent before its commit, given that its batch is accepted.
    fn may_be_live(&self, shard: &Shard, candidate: &Candidate<'_>) -> bool {
        let message = &candidate.record.message;
        // Each retry would deliver it again.
        let would_repeat = candidate.is_retried && self.earlier.is_failing;
        !would_repeat
            && !candidate.needs_commit
            && message.qos != Qos::ExactlyOnce
            && message.payload.len() <= payload_bytes_max(shard)
            && candidate.batch_bytes <= topics::accepted_bytes_max(shard, self.place)
    }
}

impl Announced {
    fn set_content(&mut self, shard: &Shard, message: &Announcement, stored: StoredMessage) {
        if shard.is_clustered() {
            self.fingerprints.push(fingerprint(&stored));
        }
        message
            .content
            .get_or_init(|| Arc::new(Deliverable { stored, tail: None }));
    }
}

impl Publisher {
    fn find_targets(&mut self, shard: &Shard, topic: &str) {
        self.targets.clear();
        if state(shard).inbox.shared.has_listeners() && is_wanted(shard, topic) {
            self.targets.push(shard.id());
        }
        let router = &shard.service::<MqttService>().router;
        router.visit_other_shards(topic, &mut |other| {
            let is_listening = self
                .inboxes
                .get(&other)
                .is_some_and(|it| it.has_listeners());
            if is_listening && !self.targets.contains(&other) {
                self.targets.push(other);
            }
        });
    }

    fn add(&mut self, shard: &Shard, id: BatchId, candidate: &Candidate<'_>) {
        let record = candidate.record;
        if !self.inboxes.is_empty() {
            self.find_targets(shard, record.message.topic);
        }
        let Some(batch) = self.batches.get_mut(&id) else {
            debug_assert!(false, "a batch is open until it has its result");
            return;
        };
        let index = batch.count;
        batch.count += 1;
        batch.topics.push_str(record.message.topic);
        batch.topics.push(SEPARATOR);
        if self.targets.is_empty() {
            return;
        }
        let is_checked = batch.is_checked;
        let content = batch
            .may_be_live(shard, candidate)
            .then(|| as_stored(record))
            .flatten();
        let announced = batch.announce(id, &self.targets);
        let message = Arc::new(announcement(
            candidate,
            (&announced.ticket, index),
            content.as_ref(),
        ));
        match content {
            Some(_) if is_checked => announced.unaccepted = Some(Arc::clone(&message)),
            Some(stored) => announced.set_content(shard, &message, stored),
            None => {}
        }
        for target in &self.targets {
            self.unreleased
                .entry(*target)
                .or_default()
                .push(Arc::clone(&message));
        }
    }

    fn remove(&mut self, id: BatchId) -> Option<Batch> {
        let mut batch = self.batches.remove(&id)?;
        let mut topics = std::mem::take(&mut batch.topics);
        topics.clear();
        let heap_bytes = topics.capacity();
        self.spare_topics.keep(topics, heap_bytes);
        Some(batch)
    }

    /// Wakes the subscribers that wait for a batch. The fence pairs with theirs.
    fn wake(&self, shard: &Rc<Shard>, targets: &[ShardId]) {
        fence(Ordering::SeqCst);
        for target in targets {
            let inbox = self.inboxes.get(target);
            if inbox.is_some_and(|it| it.waiting_count.load(Ordering::Relaxed) > 0) {
                shard.send(*target, |there| state(there).resolved.notify());
            }
        }
    }
}

/// An announcement that has no content yet, and shares its strings with `content`.
fn announcement(
    candidate: &Candidate<'_>,
    (ticket, index): (&Arc<Ticket>, u32),
    content: Option<&StoredMessage>,
) -> Announcement {
    let record = candidate.record;
    let topic = content.map(|stored| Arc::clone(&stored.message.topic));
    let publisher = content.and_then(|stored| stored.client_id.clone());
    let name_bytes = record.message.topic.len() + record.client_id.len();
    Announcement {
        ticket: Arc::clone(ticket),
        index,
        topic: topic.unwrap_or_else(|| record.message.topic.into()),
        publisher: publisher.unwrap_or_else(|| record.client_id.into()),
        is_retained: record.message.retain,
        is_retried: candidate.is_retried,
        size_bytes: MQTT_LIVE_MESSAGE_BYTES + content.map_or(name_bytes, StoredMessage::size_bytes),
        content: OnceLock::new(),
    }
}

/// The message that a subscriber would read from this record.
fn as_stored(record: &RecordParts<'_>) -> Option<StoredMessage> {
    let has_headers = record
        .target
        .is_some_and(|it| it.headers.iter().next().is_some());
    if has_headers || record.message.may_have_properties() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        record.append_to(&mut builder).ok()?;
        return first_message(builder.finish().ok()?.into());
    }
    Some(StoredMessage {
        message: record.message.to_message(),
        client_id: Some(record.client_id.into()),
        timestamp_ms: record.timestamp_ms,
        provenance: Provenance::Local,
    })
}

fn first_message(batch: Bytes) -> Option<StoredMessage> {
    let mut first = None;
    for_each_record(vec![batch], 0, |record| {
        first.get_or_insert_with(|| StoredMessage::read(record));
    });
    first.flatten()
}

/// Begins a batch. `is_checked` if a transform or a schema has to accept it.
pub(crate) fn open(shard: &Shard, place: Location, is_checked: bool) -> BatchId {
    let mut publisher = state(shard).publisher.borrow_mut();
    publisher.opened_count += 1;
    let id =
        BatchId(publisher.opened_count * i64::from(shard.shard_count()) + i64::from(shard.id()));
    let batch = Batch {
        place,
        earlier: publisher
            .partitions
            .get(&name_of(place))
            .copied()
            .unwrap_or_default(),
        is_checked,
        topics: publisher.spare_topics.take().unwrap_or_default(),
        count: 0,
        announced: None,
    };
    publisher.batches.insert(id, batch);
    id
}

/// Adds a client's message, with which the batch has `batch_bytes`.
pub(crate) fn add(shard: &Shard, id: BatchId, record: &RecordParts<'_>, batch_bytes: usize) {
    let candidate = Candidate {
        record,
        batch_bytes,
        is_retried: record.message.qos != Qos::AtMostOnce,
        needs_commit: false,
    };
    state(shard)
        .publisher
        .borrow_mut()
        .add(shard, id, &candidate);
}

/// Announces a QoS 0 message that will not be appended. No transform or schema would see it, so it
/// is not announced if its topic has one.
pub(crate) fn add_unstored(shard: &Rc<Shard>, place: Location, record: &RecordParts<'_>) {
    if state(shard).publisher.borrow().inboxes.is_empty() || judges_records(shard, place.topic_id) {
        return;
    }
    let id = open(shard, place, false);
    add(shard, id, record, record.message.payload.len());
    let batch = state(shard).publisher.borrow_mut().remove(id);
    if let Some(announced) = batch.and_then(|batch| batch.announced) {
        announced.ticket.resolve(Outcome::Absent);
        shard.service::<MqttService>().batcher.request_flush();
    }
}

/// Announces a finished batch of a bridge or a will. `None` if subscribers only find it in the log.
pub(crate) fn announce_batch(shard: &Rc<Shard>, place: Location, bytes: &Bytes) -> Option<BatchId> {
    let is_internal = shard
        .catalog()
        .topic_by_id(&place.topic_id.0)?
        .is_internal();
    let count = BatchHeader::decode(bytes).ok()?.records_count;
    let is_checked = !is_internal && judges_records(shard, place.topic_id);
    if is_internal || (is_checked && count > 1) {
        return None;
    }
    // Closes the open batches, whose announcements are released with these.
    batcher::flush(shard);
    let id = open(shard, place, is_checked);
    for_each_record(vec![bytes.clone()], 0, |record| {
        let Some(stored) = StoredMessage::read(record) else {
            debug_assert_eq!(count, 1, "only a transformed will can lack its topic");
            return;
        };
        let mut headers = record.headers;
        let is_will = headers.any(|header| header.key == DELIVERY);
        let candidate = Candidate {
            record: &RecordParts {
                message: stored.message.view(),
                client_id: stored.client_id.as_deref().unwrap_or_default(),
                target: None,
                is_tombstone: false,
                delivery: None,
                timestamp_ms: stored.timestamp_ms,
            },
            batch_bytes: bytes.len(),
            is_retried: true,
            needs_commit: is_will || is_checked,
        };
        state(shard)
            .publisher
            .borrow_mut()
            .add(shard, id, &candidate);
    });
    release(shard);
    Some(id)
}

/// Passes the announcements of all batches to their shards. Returns whether this one is among them.
pub(crate) fn release(shard: &Rc<Shard>) -> bool {
    let mut has_own = false;
    let mut publisher = state(shard).publisher.borrow_mut();
    while let Some((target, messages)) = publisher.unreleased.pop_first() {
        if target == shard.id() {
            state(shard).inbox.shared.push(messages);
            has_own = true;
        } else if publisher
            .inboxes
            .get(&target)
            .is_some_and(|inbox| inbox.push(messages))
        {
            shard.send(target, receive);
        }
    }
    drop(publisher);
    if has_own {
        receive(shard);
    }
    has_own
}

/// Whether subscribers wait for [`handle_accepted`].
pub(crate) fn awaits_acceptance(shard: &Shard, id: BatchId) -> bool {
    let publisher = state(shard).publisher.borrow();
    let announced = publisher
        .batches
        .get(&id)
        .and_then(|batch| batch.announced.as_ref());
    announced.is_some_and(|announced| announced.unaccepted.is_some())
}

/// A batch has passed its transform and its schema, and is now `bytes`.
pub(crate) fn handle_accepted(shard: &Rc<Shard>, id: BatchId, bytes: &Bytes) {
    let mut publisher = state(shard).publisher.borrow_mut();
    let Some(Batch {
        place,
        announced: Some(announced),
        ..
    }) = publisher.batches.get_mut(&id)
    else {
        return;
    };
    let Some(message) = announced.unaccepted.take() else {
        return;
    };
    match first_message(bytes.clone()).filter(|stored| stored.message.topic == message.topic) {
        Some(stored) => {
            let fits = stored.message.payload.len() <= payload_bytes_max(shard)
                && bytes.len() <= topics::accepted_bytes_max(shard, *place);
            if fits && stored.message.qos != Qos::ExactlyOnce {
                announced.set_content(shard, &message, stored);
            }
        }
        // The record is another message, for other subscribers. They read it from the log.
        None => announced.ticket.resolve(Outcome::Absent),
    }
    let shards = announced.shards.clone();
    publisher.wake(shard, &shards);
}

/// A batch has its result. The messages with the ascending indexes `withdrawn` were not in it.
pub(crate) fn close(shard: &Rc<Shard>, id: BatchId, result: &AppendResult, withdrawn: Vec<u32>) {
    let mut publisher = state(shard).publisher.borrow_mut();
    let Some(batch) = publisher.remove(id) else {
        return;
    };
    if publisher.partitions.len() >= MQTT_READY_TOPICS_MAX {
        publisher.partitions.clear();
    }
    let last = publisher
        .partitions
        .entry(name_of(batch.place))
        .or_default();
    let count = i64::from(batch.count) - i64::try_from(withdrawn.len()).unwrap_or(0);
    let mut outcome = Outcome::Absent;
    match result {
        Ok(appended) if appended.base_offset == DISCARDED_OFFSET => {}
        Ok(appended) => {
            let offsets = appended.base_offset..appended.base_offset + count;
            last.end_offset = offsets.end;
            last.is_failing = false;
            outcome = Outcome::Stored { offsets, withdrawn };
        }
        Err(fault) => last.is_failing |= fault.is_temporary(),
    }
    let Some(announced) = batch.announced else {
        return;
    };
    if result.as_ref().is_err_and(|fault| fault.is_unknown) && !announced.fingerprints.is_empty() {
        outcome = Outcome::Unknown(announced.fingerprints);
    }
    announced.ticket.resolve(outcome);
    publisher.wake(shard, &announced.shards);
}

/// A shard takes announcements. Releases the present ones, and returns the batches in flight that
/// have a message for these filters.
pub(super) fn handle_listener(
    shard: &Rc<Shard>,
    (listener, inbox): (ShardId, Arc<Inbox>),
    filters: &FilterSet,
) -> Vec<Arc<Ticket>> {
    state(shard)
        .publisher
        .borrow_mut()
        .inboxes
        .insert(listener, inbox);
    batcher::flush(shard);
    let mut tickets = Vec::new();
    for (id, batch) in &mut state(shard).publisher.borrow_mut().batches {
        if batch
            .topics
            .split_terminator(SEPARATOR)
            .any(|topic| filters.matches(topic))
        {
            tickets.push(Arc::clone(&batch.announce(*id, &[listener]).ticket));
        }
    }
    tickets
}
