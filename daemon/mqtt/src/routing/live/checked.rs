//! Live delivery of the messages that a transform or a schema has to accept.
//!
//! The partition's leader reports each such batch in the form in which it appends it.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use mqtt::limits::{LIVE_ORDER_WAIT_MS, WAITING_PUBLISHES_MAX};
use mqtt::live::Outcome;
use mqtt::record::{RecordParts, StoredMessage};
use node::append::{Appends, Location, own_request, verdict};
use node::partition::{AppendObserver, AppendRequest, AppendResult, Author};
use node::peers::{OnAccepted, Sequence};
use node::shard::{CallAnswer, Shard, ShardId};
use runtime::promise::Promise;
use runtime::task;

use super::publisher::{self, BatchId, Check, Publisher};
use super::{Announcement, Receiver, state};
use crate::base::limits::MQTT_DEFERRED_WRITE_BYTES;
use crate::base::now_ms;
use crate::base::stall::{self, Purpose};
use crate::log::{messages, topics};
use crate::routing::{flush_batches, request_flush};
use crate::state::retained::{self, Retaining};

/// On the partition's shard, for one batch.
struct Observer {
    owner: Rc<Shard>,
    writer: ShardId,
    id: BatchId,
    sequence: Option<Sequence>,
    is_dry_run: bool,
    answer: Cell<Option<CallAnswer<AppendResult>>>,
}

impl AppendObserver for Observer {
    fn handle_accepted(&self, _number: usize, batch: &Bytes) {
        let id = self.id;
        let batch = batch.clone();
        self.owner
            .send(self.writer, move |back| handle_accepted(back, id, &batch));
    }

    fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    fn handle_append(&self, _number: usize, result: AppendResult) {
        if let Some(sequence) = &self.sequence {
            sequence.handle_verdict(verdict(&result));
        }
        if let Some(answer) = self.answer.take() {
            answer.send(&self.owner, result);
        }
    }
}

/// Whether a batch is to be reported to [`handle_accepted`].
pub(crate) fn is_awaited(shard: &Shard, id: BatchId) -> bool {
    let publisher = state(shard).publisher.borrow();
    publisher
        .batches
        .get(&id)
        .is_some_and(|batch| batch.check == Check::Awaited)
}

/// The callback for that in a cluster, if the batch needs one.
pub(crate) fn on_accepted(shard: &Rc<Shard>, id: BatchId) -> Option<OnAccepted> {
    if !is_awaited(shard, id) {
        return None;
    }
    let shard = Rc::clone(shard);
    Some(Rc::new(move |bytes: &Bytes| {
        handle_accepted(&shard, id, bytes)
    }))
}

/// Appends a batch that [`is_awaited`], on a single node.
pub(crate) fn append(
    shard: &Rc<Shard>,
    place: Location,
    id: BatchId,
    request: AppendRequest,
) -> Promise<AppendResult> {
    submit(shard, place, id, request, false)
}

fn submit(
    shard: &Rc<Shard>,
    place: Location,
    id: BatchId,
    request: AppendRequest,
    is_dry_run: bool,
) -> Promise<AppendResult> {
    let writer = shard.id();
    shard.call_with(place.shard, move |there, answer| {
        let observer = Observer {
            owner: Rc::clone(there),
            writer,
            id,
            sequence: request.sequence.clone(),
            is_dry_run,
            answer: Cell::new(Some(answer)),
        };
        let mut appends = Appends::new(there, Rc::new(observer));
        appends.add(0, place, request);
        appends.send();
    })
}

/// Passes a QoS 0 message that will not be stored through its transform and its schema.
pub(super) fn dry_run(
    shard: &Rc<Shard>,
    place: Location,
    record: &RecordParts<'_>,
    retaining: Option<Retaining>,
) {
    if !stall::is_watched(shard) {
        return;
    }
    let bytes = record.message.payload.len() + MQTT_DEFERRED_WRITE_BYTES;
    let Some(memory) = stall::try_reserve(shard, Purpose::Transit, bytes) else {
        return;
    };
    let Some(batch) = publisher::encode(record) else {
        return;
    };
    let id = publisher::open(shard, place, true);
    publisher::add(shard, id, record, batch.len());
    if let Some(retaining) = &retaining {
        publisher::add_retained(shard, id, retaining.ticket(), batch.len());
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        // The earlier messages reach the transform first.
        flush_batches(&shard);
        let request = own_request(&shard, Author::MqttClient, batch);
        let _refused: AppendResult = submit(&shard, place, id, request, true).await;
        flush_batches(&shard);
        publisher::close_unstored(&shard, id);
        drop((memory, retaining));
    });
}

/// A batch has passed its transform and its schema, and is now `bytes`.
pub(crate) fn handle_accepted(shard: &Rc<Shard>, id: BatchId, bytes: &Bytes) {
    let mut publisher = state(shard).publisher.borrow_mut();
    let batch = publisher.batches.get_mut(&id);
    let Some(batch) = batch.filter(|batch| batch.check == Check::Awaited) else {
        return;
    };
    batch.check = Check::Passed;
    if bytes.len() > topics::accepted_bytes_max(shard, batch.place) {
        return;
    }
    match publisher::first_message(bytes.clone()) {
        Some(stored) if batch.topics().next() != Some(&*stored.message.topic) => {
            announce_renamed(shard, &mut publisher, id, stored);
        }
        stored => {
            if let Some((ticket, stored)) = batch.unchecked_retained.zip(stored.as_ref()) {
                retained::accept_checked(shard, ticket, stored);
            }
            if let Some(announced) = &mut batch.announced {
                match (stored, announced.unaccepted.take()) {
                    // Only a publish rule can make a message of this record, from the log.
                    (None, _) => announced.ticket.resolve(Outcome::Absent),
                    (Some(stored), Some(message)) if publisher::is_deliverable(shard, &stored) => {
                        announced.set_content(shard, &message, stored);
                    }
                    (Some(_), _) => {}
                }
                let shards = announced.shards.clone();
                publisher.wake(shard, &shards);
            }
        }
    }
    drop(publisher);
    publisher::handle_encoded(shard, id, bytes);
}

/// Announces a message again, to the subscribers of its old and its new topic.
fn announce_renamed(shard: &Shard, publisher: &mut Publisher, id: BatchId, stored: StoredMessage) {
    let is_in_order = !may_overtake(shard, publisher, id);
    publisher.find_targets(shard, &stored.message.topic);
    let Some(batch) = publisher.batches.get_mut(&id) else {
        return;
    };
    let original_topic = batch.topics().next().map(Arc::from);
    batch.add_topic(&stored.message.topic);
    let announced = batch.announce(id, &publisher.targets);
    let mut message = publisher::announce_again(shard, (&announced.ticket, 0), stored);
    message.original_topic = original_topic;
    if let Some(first) = announced.unaccepted.take() {
        message.publisher = Arc::clone(&first.publisher);
        message.is_retried = first.is_retried;
    }
    if !is_in_order {
        message.content.take();
    }
    if let Some(content) = message.content.get() {
        announced.add_fingerprint(shard, &content.stored);
    }
    announced
        .shards
        .as_slice()
        .clone_into(&mut publisher.targets);
    publisher.queue(&Arc::new(message));
    request_flush(shard);
}

/// Whether the report of an earlier batch is missing, which happens only between nodes. If that
/// batch was renamed too, nothing keeps its place.
fn may_overtake(shard: &Shard, publisher: &Publisher, id: BatchId) -> bool {
    if !shard.is_clustered() {
        return false;
    }
    let place = publisher.batches.get(&id).map(|batch| batch.place);
    let mut earlier = publisher
        .batches
        .range(..id)
        .rev()
        .take(WAITING_PUBLISHES_MAX);
    earlier.any(|(_, batch)| Some(batch.place) == place && batch.check == Check::Awaited)
        || publisher
            .unreported_ms
            .is_some_and(|at_ms| now_ms(shard) < at_ms + LIVE_ORDER_WAIT_MS)
}

/// Whether a subscriber reads the partition of a message. After a change of its topic, the rules
/// may not lead there.
pub(super) fn is_in_reach(
    shard: &Rc<Shard>,
    receiver: &dyn Receiver,
    message: &Announcement,
) -> bool {
    let name = message.ticket.partition();
    let catalog = shard.catalog();
    let Some((registration, topic)) = receiver
        .registration()
        .zip(catalog.topic_by_id(&name.topic_id))
    else {
        return false;
    };
    registration.cursor(name).is_some()
        || !messages::places(shard, topic, registration.filters().iter().map(|it| &**it)).is_empty()
}
