//! Live delivery of the messages that a transform or a schema has to accept.
//!
//! The partition's leader reports each such batch in the form in which it appends it.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use cluster::forward::Sequence;
use daemon_mqtt_storage::base::limits::MQTT_DEFERRED_WRITE_BYTES;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::stall::Purpose;
use daemon_mqtt_storage::base::{now_ms, stall};
use daemon_mqtt_storage::log::fetch::for_each_record;
use daemon_mqtt_storage::log::{messages, topics};
use daemon_mqtt_storage::state::retained;
use daemon_mqtt_storage::state::retained::Retaining;
use daemon_node::append::{Appends, Location, own_request, verdict};
use daemon_node::peers::OnAccepted;
use daemon_node::shard::{CallAnswer, Shard};
use daemon_node_base::ShardId;
use daemon_node_base::append::{AppendObserver, AppendRequest, AppendResult, Author};
use daemon_runtime::promise::Promise;
use daemon_runtime::task;
use mqtt::live::{BatchId, encode};
use mqtt_mapping::record::{RecordParts, StoredMessage};

use super::{Announcement, Receiver, payload_bytes_max, publisher};
use crate::routing::{flush_batches, request_flush};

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

/// The callback that reports a batch to [`handle_accepted`] in a cluster, if it needs one.
pub(crate) fn on_accepted(shard: &Rc<Shard>, id: BatchId) -> Option<OnAccepted> {
    if !publisher::of(shard).is_awaited(id) {
        return None;
    }
    let shard = Rc::clone(shard);
    Some(Rc::new(move |bytes: &Bytes| {
        handle_accepted(&shard, id, bytes)
    }))
}

/// Appends a batch whose report is awaited, on a single node.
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
    place: PartitionRef,
    record: &RecordParts<'_>,
    retaining: Option<Retaining>,
) {
    let (PartitionRef::Local(location), true) = (place, stall::is_watched(shard)) else {
        return;
    };
    let bytes = record.message.payload.len() + MQTT_DEFERRED_WRITE_BYTES;
    let Some(memory) = stall::try_reserve(shard, Purpose::Transit, bytes) else {
        return;
    };
    let Some(batch) = encode(record) else {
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
        let _refused: AppendResult = submit(&shard, location, id, request, true).await;
        flush_batches(&shard);
        publisher::close_unstored(&shard, id);
        drop((memory, retaining));
    });
}

/// A batch has passed its transform and its schema, and is now `bytes`.
pub(crate) fn handle_accepted(shard: &Rc<Shard>, id: BatchId, bytes: &Bytes) {
    let mut publisher = publisher::of(shard);
    let Some(batch) = publisher.handle_passed(id) else {
        return;
    };
    if bytes.len() > topics::accepted_bytes_max(shard, batch.name.topic_id) {
        return;
    }
    match first_message(bytes.clone()) {
        Some(stored) if batch.is_renamed_to(&stored.message.topic) => {
            publisher::find_targets(shard, &mut publisher, &stored.message.topic);
            publisher.handle_renamed(now_ms(shard), id, stored, payload_bytes_max(shard));
            request_flush(shard);
        }
        stored => {
            if let Some((ticket, stored)) = batch.unchecked_retained.zip(stored.as_ref()) {
                retained::accept_checked(shard, ticket, stored);
            }
            if let Some(shards) = publisher.handle_accepted(id, stored, payload_bytes_max(shard)) {
                publisher::wake(shard, &publisher, shards);
            }
        }
    }
    drop(publisher);
    publisher::handle_encoded(shard, id, bytes);
}

fn first_message(batch: Bytes) -> Option<StoredMessage> {
    let mut first = None;
    for_each_record(vec![batch], 0, |record| {
        first.get_or_insert_with(|| StoredMessage::read(record));
    });
    first.flatten()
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
