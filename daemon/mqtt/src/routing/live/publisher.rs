//! Announces the messages that a shard appends, and reports what has become of their batches.
//!
//! A message that no live subscriber wants costs a copy of its topic, and no allocation.
//!
//! Invariants:
//! 1. [`release`] precedes the append of a batch, and nothing is added to that batch after it.
//! 2. Each batch from [`open`] ends with [`close`] or [`close_unstored`].
//! 3. A message for a transform or a schema gets its content only from [`checked`].

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchBuilder, BatchHeader, BatchOptions};
use mqtt::filter_set::FilterSet;
use mqtt::live::{Boundary, CutId, Fingerprint, OpenCuts, Outcome, RefusedTopics, Ticket};
use mqtt::message::{Message, Qos};
use mqtt::record::{Provenance, RecordParts, StoredMessage};
use mqtt::session::PartitionName;
use node::append::Location;
use node::ingest::{DISCARDED_OFFSET, judges_records};
use node::partition::{AppendFault, AppendResult, Author};
use node::shard::{Shard, ShardId};
use smallvec::SmallVec;

use super::inbox::Complete;
use super::{
    Announcement, Inbox, checked, fingerprint, is_wanted, payload_bytes_max, receive, state,
};
use crate::base::limits::{
    MQTT_LIVE_MESSAGE_BYTES, MQTT_LIVE_PARTITIONS_MAX, MQTT_SHARED_BATCH_BYTES,
};
use crate::base::partitions::name_of;
use crate::base::spares::Spares;
use crate::base::{live_setting, notices, now_ms, stall};
use crate::log::fetch::for_each_record;
use crate::log::messages::Deliverable;
use crate::log::topics;
use crate::routing::{RoutingState, flush_batches, request_flush};
use crate::state::retained::{self, Retaining};

/// Ends each topic in [`Batch::topics`]. No topic name contains it.
const SEPARATOR: char = '\0';

/// Stands for the partition of a message whose topic is missing.
pub(crate) const NO_PARTITION: Location = Location {
    shard: 0,
    topic_id: Uuid([0; 16]),
    index: 0,
};

/// A batch in flight. It is unique in the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchId(i64);

/// The batches of one shard.
#[derive(Default)]
pub(super) struct Publisher {
    pub(super) batches: BTreeMap<BatchId, Batch>,
    opened_count: i64,
    /// After the last batch that each partition has stored.
    end_offsets: BTreeMap<PartitionName, i64>,
    refused: RefusedTopics,
    /// Of the shards that have had a subscriber.
    inboxes: BTreeMap<ShardId, Arc<Inbox>>,
    /// One of those has taken announcements.
    has_had_listener: bool,
    pub(super) cuts: OpenCuts,
    unreleased: BTreeMap<ShardId, Vec<Arc<Announcement>>>,
    spare_topics: Spares<String>,
    spare_records: Spares<Vec<u8>>,
    /// When a batch was last stored whose acceptance was awaited and not reported.
    pub(super) unreported_ms: Option<u64>,
    /// The shards that want the message at hand.
    pub(super) targets: Vec<ShardId>,
    /// The unreleased announcement for which these were found. A burst shares its names.
    previous: Option<Arc<Announcement>>,
}

/// How far a batch is with its transform and its schema. If it has either, it has one message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    /// It has passed them, or has none.
    Passed,
    /// Its message comes from the log.
    Unobserved,
    /// The leader is to report the batch when it has passed.
    Awaited,
}

/// An encoded batch, for [`super::replay`].
enum Records {
    /// A small one is copied, because the batcher reuses its buffer.
    Copied(Vec<u8>),
    Shared(Bytes),
}

pub(super) struct Batch {
    pub(super) place: Location,
    /// It cannot be stored below this offset.
    offset_min: i64,
    pub(super) check: Check,
    last_cut: CutId,
    /// The retained publish that takes effect when the batch has passed.
    pub(super) unchecked_retained: Option<retained::Ticket>,
    /// A publisher sends one of its messages again after a refusal.
    has_retried: bool,
    records: Option<Records>,
    /// The size above which its topic refuses it.
    bytes_max: OnceCell<usize>,
    /// For the subscriptions that begin while it is in flight.
    topics: String,
    count: u32,
    pub(super) announced: Option<Box<Announced>>,
}

/// The part of a batch that exists once a subscriber knows of it.
pub(super) struct Announced {
    pub(super) ticket: Arc<Ticket>,
    pub(super) shards: SmallVec<[ShardId; 4]>,
    /// Only in a cluster, where outcomes can be unknown while the node runs on.
    fingerprints: Vec<Fingerprint>,
    /// The messages that subscribers get only after the commit.
    withheld: Vec<Arc<Announcement>>,
    /// A QoS 0 message waits for one of them, while the disk is full.
    delays_qos_0: bool,
    /// The message that gets its content when the batch is accepted.
    pub(super) unaccepted: Option<Arc<Announcement>>,
}

/// A message that may have to be announced.
struct Candidate<'a> {
    record: &'a RecordParts<'a>,
    /// The size of its batch so far.
    batch_bytes: usize,
    is_retried: bool,
}

impl Batch {
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.split_terminator(SEPARATOR)
    }

    /// See [`mqtt::live::EarlierBatch::topics`].
    pub(super) fn final_topics(&self) -> Vec<Option<Box<str>>> {
        if self.count > 1 {
            return self.topics().map(|topic| Some(topic.into())).collect();
        }
        // A transform adds the topic that it has set.
        let topic = self.topics().last().filter(|_| self.check == Check::Passed);
        vec![topic.map(Box::from)]
    }

    pub(super) fn add_topic(&mut self, topic: &str) {
        self.topics.push_str(topic);
        self.topics.push(SEPARATOR);
    }

    pub(super) fn matches(&self, filters: &FilterSet) -> bool {
        self.topics().any(|topic| filters.matches(topic))
    }

    pub(super) fn records(&self) -> Option<Bytes> {
        Some(match self.records.as_ref()? {
            Records::Copied(bytes) => Bytes::copy_from_slice(bytes),
            Records::Shared(bytes) => bytes.clone(),
        })
    }

    /// These shards get to know it.
    pub(super) fn announce(&mut self, id: BatchId, shards: &[ShardId]) -> &mut Announced {
        let announced = self.announced.get_or_insert_with(|| {
            let ticket = Ticket::new(id.0, name_of(self.place), self.offset_min, self.last_cut);
            Box::new(Announced {
                ticket: Arc::new(ticket),
                shards: SmallVec::new(),
                fingerprints: Vec::new(),
                withheld: Vec::new(),
                delays_qos_0: false,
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
        message.qos != Qos::ExactlyOnce
            && message.payload.len() <= payload_bytes_max(shard)
            && self.fits(shard, candidate.batch_bytes)
    }

    /// Whether its topic takes a batch of this size.
    fn fits(&self, shard: &Shard, batch_bytes: usize) -> bool {
        batch_bytes
            <= *self
                .bytes_max
                .get_or_init(|| topics::accepted_bytes_max(shard, self.place))
    }
}

impl Announced {
    pub(super) fn set_content(
        &mut self,
        shard: &Shard,
        message: &Announcement,
        stored: StoredMessage,
    ) {
        self.add_fingerprint(shard, &stored);
        message
            .content
            .get_or_init(|| Arc::new(Deliverable { stored, tail: None }));
    }

    pub(super) fn add_fingerprint(&mut self, shard: &Shard, stored: &StoredMessage) {
        if shard.is_clustered() {
            self.fingerprints.push(fingerprint(stored));
        }
    }
}

impl Publisher {
    /// A shard has a new subscriber, or new filters.
    pub(super) fn add_inbox(&mut self, listener: ShardId, inbox: &Arc<Inbox>, is_listening: bool) {
        self.inboxes.insert(listener, Arc::clone(inbox));
        self.has_had_listener |= is_listening;
        self.previous = None;
    }

    /// See [`OpenCuts::close`].
    pub(super) fn close_cut(&mut self, cut: CutId, next: &[CutId], listener: ShardId) -> Boundary {
        let mut later = Vec::new();
        let newest_first = self.batches.iter_mut().rev();
        for (id, batch) in newest_first.take_while(|(_, batch)| batch.last_cut >= cut) {
            let preceding = self.cuts.preceding(batch.last_cut, batch.topics());
            if preceding
                .iter()
                .any(|other| *other == cut || next.contains(other))
            {
                later.push(Arc::clone(&batch.announce(*id, &[listener]).ticket));
            }
        }
        let mut boundary = self.cuts.close(cut, next);
        boundary.later = later;
        boundary
    }

    /// Queues an announcement for [`release`].
    pub(super) fn queue(&mut self, message: &Arc<Announcement>) {
        for target in &self.targets {
            let messages = self.unreleased.entry(*target).or_default();
            messages.push(Arc::clone(message));
        }
    }

    pub(super) fn find_targets(&mut self, shard: &Shard, topic: &str) {
        self.targets.clear();
        self.previous = None;
        if state(shard).inbox.shared.has_listeners() && is_wanted(shard, topic) {
            self.targets.push(shard.id());
        }
        let router = &RoutingState::of(shard).router;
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
        let previous = self
            .previous
            .take()
            .filter(|it| *it.topic == *record.message.topic && *it.publisher == *record.client_id);
        if previous.is_none() && self.has_had_listener {
            self.find_targets(shard, record.message.topic);
        }
        let Some(batch) = self.batches.get_mut(&id) else {
            debug_assert!(false, "a batch is open until it has its result");
            return;
        };
        let index = batch.count;
        batch.count += 1;
        batch.add_topic(record.message.topic);
        batch.has_retried |= candidate.is_retried;
        let may_repeat = candidate.is_retried
            && self
                .refused
                .contains(name_of(batch.place), record.message.topic);
        // A transform may give it a topic that has subscribers.
        if batch.check == Check::Unobserved
            && self.has_had_listener
            && live_setting::is_enabled(shard)
            && !may_repeat
            && batch.may_be_live(shard, candidate)
        {
            batch.check = Check::Awaited;
        }
        if self.targets.is_empty() {
            return;
        }
        let is_checked = batch.check != Check::Passed;
        let content = (!may_repeat && batch.may_be_live(shard, candidate))
            .then(|| as_stored(record, previous.as_deref()))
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
            None => announced.withheld.push(Arc::clone(&message)),
        }
        if !candidate.is_retried && stall::is_disk_full(shard) {
            self.mark_predecessors(&message);
        }
        self.queue(&message);
        self.previous = Some(message);
    }

    /// Marks the batches for which subscribers hold this QoS 0 message back.
    fn mark_predecessors(&mut self, message: &Announcement) {
        let precedes = |earlier: &Arc<Announcement>| {
            earlier.topic == message.topic
                && (message.is_retained || earlier.publisher == message.publisher)
        };
        for batch in self.batches.values_mut() {
            if let Some(announced) = &mut batch.announced {
                announced.delays_qos_0 |= announced.withheld.iter().any(precedes);
            }
        }
    }

    fn remove(&mut self, id: BatchId) -> Option<Batch> {
        let mut batch = self.batches.remove(&id)?;
        let mut topics = std::mem::take(&mut batch.topics);
        topics.clear();
        let heap_bytes = topics.capacity();
        self.spare_topics.keep(topics, heap_bytes);
        if let Some(Records::Copied(bytes)) = batch.records.take() {
            let heap_bytes = bytes.capacity();
            self.spare_records.keep(bytes, heap_bytes);
        }
        Some(batch)
    }

    /// Wakes the subscribers that wait for a batch. The fence pairs with theirs.
    pub(super) fn wake(&self, shard: &Rc<Shard>, targets: &[ShardId]) {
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
        original_topic: None,
        publisher: publisher.unwrap_or_else(|| record.client_id.into()),
        is_retained: record.message.retain,
        is_retried: candidate.is_retried,
        size_bytes: MQTT_LIVE_MESSAGE_BYTES + content.map_or(name_bytes, StoredMessage::size_bytes),
        content: OnceLock::new(),
    }
}

/// Whether a message of an accepted batch may be sent before its commit.
pub(super) fn is_deliverable(shard: &Shard, stored: &StoredMessage) -> bool {
    stored.message.qos != Qos::ExactlyOnce
        && stored.message.payload.len() <= payload_bytes_max(shard)
}

/// A further announcement for a message of an accepted batch.
pub(super) fn announce_again(
    shard: &Shard,
    (ticket, index): (&Arc<Ticket>, u32),
    stored: StoredMessage,
) -> Announcement {
    let mut message = Announcement {
        ticket: Arc::clone(ticket),
        index,
        topic: Arc::clone(&stored.message.topic),
        original_topic: None,
        publisher: stored.client_id.clone().unwrap_or_default(),
        is_retained: stored.message.retain,
        is_retried: stored.message.qos != Qos::AtMostOnce,
        size_bytes: MQTT_LIVE_MESSAGE_BYTES,
        content: OnceLock::new(),
    };
    if is_deliverable(shard, &stored) {
        message.size_bytes += stored.size_bytes();
        message.content = Arc::new(Deliverable { stored, tail: None }).into();
    }
    message
}

/// The message that a subscriber would read from this record. `previous` has the same names.
fn as_stored(record: &RecordParts<'_>, previous: Option<&Announcement>) -> Option<StoredMessage> {
    let has_headers = record
        .target
        .is_some_and(|it| it.headers.iter().next().is_some());
    if has_headers || record.message.may_have_properties() {
        return first_message(encode(record)?);
    }
    let (topic, client_id) = match previous {
        Some(previous) => (Arc::clone(&previous.topic), Arc::clone(&previous.publisher)),
        None => (record.message.topic.into(), record.client_id.into()),
    };
    Some(StoredMessage {
        message: Message {
            topic,
            payload: Bytes::copy_from_slice(record.message.payload),
            qos: record.message.qos,
            retain: record.message.retain,
            properties: None,
        },
        client_id: Some(client_id),
        timestamp_ms: record.timestamp_ms,
        provenance: Provenance::Local,
    })
}

pub(super) fn encode(record: &RecordParts<'_>) -> Option<Bytes> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    record.append_to(&mut builder).ok()?;
    builder.finish().ok().map(Bytes::from)
}

pub(super) fn first_message(batch: Bytes) -> Option<StoredMessage> {
    let mut first = None;
    for_each_record(vec![batch], 0, |record| {
        first.get_or_insert_with(|| StoredMessage::read(record));
    });
    first.flatten()
}

/// Begins a batch. `is_checked` if a transform or a schema has to accept it.
pub(crate) fn open(shard: &Rc<Shard>, place: Location, is_checked: bool) -> BatchId {
    notices::follow(shard);
    let mut publisher = state(shard).publisher.borrow_mut();
    publisher.opened_count += 1;
    let id =
        BatchId(publisher.opened_count * i64::from(shard.shard_count()) + i64::from(shard.id()));
    let batch = Batch {
        place,
        offset_min: publisher
            .end_offsets
            .get(&name_of(place))
            .copied()
            .unwrap_or_default(),
        check: if is_checked {
            Check::Unobserved
        } else {
            Check::Passed
        },
        last_cut: notices::followed(),
        unchecked_retained: None,
        has_retried: false,
        records: None,
        bytes_max: OnceCell::new(),
        topics: publisher.spare_topics.take().unwrap_or_default(),
        count: 0,
        announced: None,
    };
    if publisher.batches.is_empty() {
        stall::handle_writing(shard);
    }
    publisher.batches.insert(id, batch);
    id
}

pub(crate) fn oldest_batch(shard: &Shard) -> Option<BatchId> {
    state(shard)
        .publisher
        .borrow()
        .batches
        .keys()
        .next()
        .copied()
}

/// Whether a batch is in flight for a partition whose last append has failed.
pub(crate) fn has_failing_batch(shard: &Shard) -> bool {
    let publisher = state(shard).publisher.borrow();
    let is_failing = |batch: &Batch| publisher.refused.is_failing(name_of(batch.place));
    publisher.batches.values().any(is_failing)
}

/// Messages were taken out of a refused batch, and their publishers will send them again.
pub(crate) fn handle_refused(shard: &Shard, id: BatchId) {
    let publisher = &mut *state(shard).publisher.borrow_mut();
    if let Some(batch) = publisher.batches.get(&id) {
        publisher
            .refused
            .insert(name_of(batch.place), batch.topics());
    }
}

/// A client has left or returned, so the next message on the topic of its will is no retry.
pub(crate) fn forget_refused(shard: &Shard, topic: &str) {
    state(shard).publisher.borrow_mut().refused.remove(topic);
}

/// Whether subscribers hold a QoS 0 message back until this batch has ended.
pub(crate) fn delays_qos_0(shard: &Shard, id: BatchId) -> bool {
    let publisher = state(shard).publisher.borrow();
    let announced = publisher
        .batches
        .get(&id)
        .and_then(|batch| batch.announced.as_ref());
    announced.is_some_and(|announced| announced.delays_qos_0)
}

/// What [`handle_encoded`] has kept.
pub(crate) fn records(shard: &Shard, id: BatchId) -> Option<Bytes> {
    state(shard).publisher.borrow().batches.get(&id)?.records()
}

/// A batch is complete. Keeps its records for a stalled or full disk; the memory that its messages
/// have reserved covers that.
pub(crate) fn handle_encoded(shard: &Shard, id: BatchId, bytes: &Bytes) {
    let publisher = &mut *state(shard).publisher.borrow_mut();
    let Some(batch) = publisher.batches.get_mut(&id) else {
        return;
    };
    let is_needed = publisher.has_had_listener || batch.has_retried || stall::is_stalled(shard);
    if !is_needed || batch.check != Check::Passed || !stall::is_watched(shard) {
        return;
    }
    if bytes.len() > MQTT_SHARED_BATCH_BYTES {
        batch.records = Some(Records::Shared(bytes.clone()));
        return;
    }
    let mut copy = publisher.spare_records.take().unwrap_or_default();
    copy.clear();
    copy.extend_from_slice(bytes);
    batch.records = Some(Records::Copied(copy));
}

/// Adds a client's message, with which the batch has `batch_bytes`.
pub(crate) fn add(shard: &Shard, id: BatchId, record: &RecordParts<'_>, batch_bytes: usize) {
    let candidate = Candidate {
        record,
        batch_bytes,
        is_retried: record.message.qos != Qos::AtMostOnce,
    };
    state(shard)
        .publisher
        .borrow_mut()
        .add(shard, id, &candidate);
}

/// The message that was added last is to be retained. With live delivery that takes effect now, or
/// when the message has passed its transform and schema.
pub(crate) fn add_retained(
    shard: &Rc<Shard>,
    id: BatchId,
    ticket: retained::Ticket,
    batch_bytes: usize,
) {
    let mut publisher = state(shard).publisher.borrow_mut();
    let Some(batch) = publisher.batches.get_mut(&id) else {
        return;
    };
    let is_live = live_setting::is_enabled(shard) && batch.fits(shard, batch_bytes);
    if is_live && batch.check != Check::Passed {
        batch.check = Check::Awaited;
        batch.unchecked_retained = Some(ticket);
    }
    retained::accept(shard, ticket, is_live && batch.check == Check::Passed);
}

/// Lets a QoS 0 message take effect that will not be appended.
pub(crate) fn add_unstored(
    shard: &Rc<Shard>,
    place: Location,
    record: &RecordParts<'_>,
    retaining: Option<Retaining>,
) {
    notices::follow(shard);
    let has_listeners = state(shard)
        .publisher
        .borrow()
        .inboxes
        .values()
        .any(|inbox| inbox.has_listeners());
    if !has_listeners && retaining.is_none() {
        return;
    }
    if judges_records(shard, place.topic_id) {
        return checked::dry_run(shard, place, record, retaining);
    }
    let id = open(shard, place, false);
    add(shard, id, record, record.message.payload.len());
    if let Some(retaining) = retaining {
        add_retained(shard, id, retaining.ticket(), record.message.payload.len());
    }
    close_unstored(shard, id);
    request_flush(shard);
}

/// Ends a batch that was not meant for the log.
pub(super) fn close_unstored(shard: &Rc<Shard>, id: BatchId) {
    let mut publisher = state(shard).publisher.borrow_mut();
    if let Some(announced) = publisher.remove(id).and_then(|batch| batch.announced) {
        announced.ticket.resolve(Outcome::Absent);
        publisher.wake(shard, &announced.shards);
    }
}

/// Announces a finished batch of a bridge or a will. `None` if subscribers only find it in the log.
pub(crate) fn announce_batch(
    shard: &Rc<Shard>,
    place: Location,
    author: Author,
    bytes: &Bytes,
    retained: &[retained::Ticket],
) -> Option<BatchId> {
    let count = BatchHeader::decode(bytes).ok()?.records_count;
    let is_checked = author != Author::Broker && judges_records(shard, place.topic_id);
    if is_checked && count > 1 {
        return None;
    }
    // Closes the open batches, whose announcements are released with these.
    flush_batches(shard);
    let id = open(shard, place, is_checked);
    for_each_record(vec![bytes.clone()], 0, |record| {
        let Some(stored) = StoredMessage::read(record) else {
            debug_assert_eq!(count, 1, "only a transformed will can lack its topic");
            return;
        };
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
        };
        state(shard)
            .publisher
            .borrow_mut()
            .add(shard, id, &candidate);
    });
    for ticket in retained {
        add_retained(shard, id, *ticket, bytes.len());
    }
    handle_encoded(shard, id, bytes);
    release(shard);
    Some(id)
}

/// Passes the announcements of all batches to their shards. Returns whether this one is among them.
pub(crate) fn release(shard: &Rc<Shard>) -> bool {
    let mut has_own = false;
    let mut publisher = state(shard).publisher.borrow_mut();
    publisher.previous = None;
    let complete = (publisher.unreleased.len() > 1).then(Complete::default);
    let mut sleeping = Vec::new();
    while let Some((target, messages)) = publisher.unreleased.pop_first() {
        if target == shard.id() {
            state(shard).inbox.shared.push(messages, None);
            has_own = true;
        } else if let Some(inbox) = publisher.inboxes.get(&target)
            && inbox.push(messages, complete.clone())
        {
            sleeping.push(target);
        }
    }
    if let Some(complete) = complete {
        complete.get_or_init(|| ());
    }
    for target in sleeping {
        shard.send(target, receive);
    }
    drop(publisher);
    if has_own {
        receive(shard);
    }
    has_own
}

/// A batch has its result. The messages with the ascending indexes `withdrawn` were not in it.
pub(crate) fn close(shard: &Rc<Shard>, id: BatchId, result: &AppendResult, withdrawn: Vec<u32>) {
    notices::follow(shard);
    let publisher = &mut *state(shard).publisher.borrow_mut();
    let Some(batch) = publisher.batches.get(&id) else {
        return;
    };
    let name = name_of(batch.place);
    let preceding_cuts = publisher.cuts.preceding(batch.last_cut, batch.topics());
    let is_resent = |fault: &AppendFault| fault.is_temporary() || !withdrawn.is_empty();
    if batch.has_retried && result.as_ref().is_err_and(is_resent) {
        publisher.refused.insert(name, batch.topics());
    }
    let Some(batch) = publisher.remove(id) else {
        return;
    };
    if publisher.end_offsets.len() >= MQTT_LIVE_PARTITIONS_MAX {
        publisher.end_offsets.clear();
    }
    let count = i64::from(batch.count) - i64::try_from(withdrawn.len()).unwrap_or(0);
    let mut outcome = Outcome::Absent;
    if let Ok(appended) = result
        && appended.base_offset != DISCARDED_OFFSET
    {
        let offsets = appended.base_offset..appended.base_offset + count;
        publisher.end_offsets.insert(name, offsets.end);
        publisher.refused.handle_stored(name);
        publisher
            .cuts
            .handle_stored(&preceding_cuts, name, offsets.start);
        outcome = Outcome::Stored { offsets, withdrawn };
    }
    if batch.check == Check::Awaited && outcome != Outcome::Absent {
        publisher.unreported_ms = Some(now_ms(shard));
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
        .add_inbox(listener, &inbox, true);
    flush_batches(shard);
    let mut tickets = Vec::new();
    for (id, batch) in &mut state(shard).publisher.borrow_mut().batches {
        if batch.matches(filters) {
            tickets.push(Arc::clone(&batch.announce(*id, &[listener]).ticket));
        }
    }
    tickets
}
