//! The one way to append: from a writer on any shard to a partition, and the result back.
//!
//! Kafka producers, MQTT clients and the broker's own records all pass through this file, so what
//! must hold for every writer belongs here.
//!
//! Invariants
//! 1. Batches that one shard sends to one partition are appended in the order of the calls.
//! 2. Every batch gets exactly one result, on the writer's shard, possibly before the call returns.
//! 3. One [`Appends`] sends at most one message to each other shard.
//! 4. A temporary failure aborts its batch's sequence before the partition takes the next batch.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use cluster::Leadership;
use cluster::forward::Verdict;
use daemon_node_base::ShardId;
use daemon_node_base::append::{
    AppendFault, AppendObserver, AppendRequest, AppendResult, AppendedBatch, Author,
};
use daemon_runtime::promise::{Promise, promise};
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::BatchHeader;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use crate::controller;
use crate::ingest::Incoming;
use crate::partition::Partition;
use crate::shard::{CallAnswer, Shard};

/// Produce version whose rules apply to batches that the broker builds.
pub const OWN_API_VERSION: i16 = 9;

/// A partition and the shard that owns it on this node. Other crates cannot make one up: a
/// partition that may be elsewhere has only a name, such as a
/// [`storage_segments::log_key::LogKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The owner.
    pub shard: ShardId,
    /// Id of the topic.
    pub topic_id: Uuid,
    /// Number of the partition in its topic.
    pub index: i32,
}

impl Location {
    /// Finds a partition of a topic; `None` if this node does not have it.
    pub fn find(shard: &Shard, topic: &Topic, index: i32) -> Option<Self> {
        Some(Self {
            shard: controller::place(shard, topic, index)?,
            topic_id: Uuid(topic.topic_id),
            index,
        })
    }

    /// The location of a partition that `shard` owns.
    pub fn of(shard: &Shard, partition: &Partition) -> Self {
        Self {
            shard: shard.id(),
            topic_id: partition.topic_id(),
            index: partition.index(),
        }
    }
}

/// One batch with its number in the writer's request.
struct Append {
    number: usize,
    location: Location,
    request: AppendRequest,
}

/// The batches of one request. Those for this shard are appended at once, the others by
/// [`Appends::send`].
#[must_use = "batches for other shards leave only with `send`"]
pub struct Appends<'a> {
    shard: &'a Rc<Shard>,
    observer: Rc<dyn AppendObserver>,
    remote: BTreeMap<ShardId, Vec<Append>>,
}

impl<'a> Appends<'a> {
    /// No batches yet; `observer` gets the result of each.
    pub fn new(shard: &'a Rc<Shard>, observer: Rc<dyn AppendObserver>) -> Self {
        Self {
            shard,
            observer,
            remote: BTreeMap::new(),
        }
    }

    /// Adds a batch; its result is reported under `number`.
    pub fn add(&mut self, number: usize, location: Location, request: AppendRequest) {
        let append = Append {
            number,
            location,
            request,
        };
        if location.shard == self.shard.id() {
            append_on_owner(self.shard, append, Rc::clone(&self.observer));
        } else {
            self.remote.entry(location.shard).or_default().push(append);
        }
    }

    /// Sends the batches for other shards.
    pub fn send(self) {
        for (owner, appends) in self.remote {
            let results = self.shard.call_with(owner, move |there, answer| {
                let collector = Rc::new(RemoteResults {
                    shard: Rc::clone(there),
                    expected: appends.len(),
                    results: RefCell::new(Vec::with_capacity(appends.len())),
                    answer: Cell::new(Some(answer)),
                });
                for append in appends {
                    let collector = Rc::clone(&collector);
                    if append.request.sequence.is_some() {
                        let number = append.number;
                        append_in_sequence(there, append, move |result| {
                            collector.handle_append(number, result);
                        });
                    } else {
                        append_on_owner(there, append, collector);
                    }
                }
            });
            let observer = Rc::clone(&self.observer);
            task::spawn_unboxed(async move {
                for (number, result) in results.await {
                    observer.handle_append(number, result);
                }
            });
        }
    }
}

/// Appends one batch that the broker has built for `author`; `then` gets the result.
pub fn append(
    shard: &Rc<Shard>,
    location: Location,
    author: Author,
    batch: impl Into<Bytes>,
    then: impl FnOnce(AppendResult) + 'static,
) {
    append_request(shard, location, own_request(shard, author, batch), then);
}

/// The request for a batch that the broker has built for `author`.
pub fn own_request(shard: &Shard, author: Author, batch: impl Into<Bytes>) -> AppendRequest {
    AppendRequest {
        batch: batch.into(),
        api_version: OWN_API_VERSION,
        now_ms: shard.wall_clock_ms(),
        author,
        term: None,
        // As in Kafka, committed offsets and the like are as safe as the safest records.
        acks_all: true,
        has_gaps: false,
        fence: None,
        urgency: storage_journal::flush::Urgency::Prompt,
        sequence: None,
    }
}

/// Appends one batch; `then` gets the result.
pub fn append_request(
    shard: &Rc<Shard>,
    location: Location,
    request: AppendRequest,
    then: impl FnOnce(AppendResult) + 'static,
) {
    let mut appends = Appends::new(shard, Rc::new(Callback(Cell::new(Some(then)))));
    appends.add(0, location, request);
    appends.send();
}

/// As [`append_request`], for a partition of another shard. `then` travels with the batch and back,
/// which saves a task and most allocations.
pub fn append_remote(
    shard: &Rc<Shard>,
    location: Location,
    request: AppendRequest,
    then: impl FnOnce(&Rc<Shard>, AppendResult) + Send + 'static,
) {
    let (writer, number) = (shard.id(), 0);
    shard.send(location.shard, move |there| {
        let owner = Rc::clone(there);
        let reply = move |result: AppendResult| owner.send(writer, |back| then(back, result));
        let append = Append {
            number,
            location,
            request,
        };
        append_in_sequence(there, append, reply);
    });
}

/// Appends one batch of the broker's own and waits until it is committed.
///
/// # Errors
/// Why the partition refused it.
pub async fn append_and_wait(
    shard: &Rc<Shard>,
    location: Location,
    batch: impl Into<Bytes>,
) -> Result<AppendedBatch, ErrorCode> {
    let (fulfil, result) = promise();
    append(shard, location, Author::Broker, batch, move |result| {
        fulfil.fulfil(result.map_err(|fault| fault.error));
    });
    result.await
}

/// Appends a batch of a service to a partition of this shard, only while `leadership` lasts. The
/// batch takes its turn at the call, not when the result is awaited.
pub fn append_in(
    shard: &Rc<Shard>,
    partition: &Partition,
    leadership: Leadership,
    urgency: storage_journal::flush::Urgency,
    batch: impl Into<Bytes>,
) -> Promise<AppendResult> {
    let request = AppendRequest {
        term: Some(leadership.term),
        urgency,
        ..own_request(shard, Author::Broker, batch)
    };
    let (fulfil, result) = promise();
    let location = Location::of(shard, partition);
    append_request(shard, location, request, |result| fulfil.fulfil(result));
    result
}

/// What a result means for the batches that follow.
pub fn verdict(result: &AppendResult) -> Verdict {
    match result {
        Err(fault) if fault.is_unknown => Verdict::Unknown,
        Err(fault) if fault.error == ErrorCode::NotLeaderOrFollower => Verdict::Refused,
        Err(fault) if fault.is_temporary() => Verdict::Unavailable,
        Ok(_) | Err(_) => Verdict::Final,
    }
}

/// Appends for a writer on another shard, which would get a failure too late to abort the sequence.
fn append_in_sequence(
    shard: &Rc<Shard>,
    append: Append,
    reply: impl FnOnce(AppendResult) + 'static,
) {
    let sequence = append.request.sequence.clone();
    let then = move |result: AppendResult| {
        if let Some(sequence) = sequence {
            sequence.handle_verdict(verdict(&result));
        }
        reply(result);
    };
    append_on_owner(shard, append, Rc::new(Callback(Cell::new(Some(then)))));
}

/// Every batch of every writer passes here, on the shard that owns its partition.
fn append_on_owner(shard: &Rc<Shard>, append: Append, observer: Rc<dyn AppendObserver>) {
    let Location {
        topic_id, index, ..
    } = append.location;
    let partition = shard.state().partitions().get(topic_id, index);
    let observer = observe_first_batch(shard, partition.as_deref(), &append, observer);
    match partition {
        Some(partition) => {
            let is_of_client = append.request.author != Author::Broker;
            let transform = (shard.transforms())
                .filter(|all| is_of_client && all.transforms_ingest(shard, &partition));
            let incoming = Incoming {
                partition,
                request: append.request,
                observer,
                number: append.number,
            };
            match transform {
                None => incoming.append(),
                Some(service) if incoming.partition.is_ready() => {
                    service.handle_ingest(shard, incoming)
                }
                Some(_) => incoming.refuse_as_follower(),
            }
        }
        None => {
            let fault = AppendFault::code(ErrorCode::NotLeaderOrFollower);
            observer.handle_append(append.number, Err(fault));
        }
    }
}

/// Reports the result to [`cluster::FirstBatches`] too, if the batch's producer is unknown.
fn observe_first_batch(
    shard: &Rc<Shard>,
    partition: Option<&Partition>,
    append: &Append,
    observer: Rc<dyn AppendObserver>,
) -> Rc<dyn AppendObserver> {
    if append.request.author != Author::Producer {
        return observer;
    }
    let header = BatchHeader::decode(&append.request.batch).ok();
    let producer = header.and_then(|header| header.producer());
    let is_unknown = |id| partition.is_none_or(|partition| !partition.knows_producer(id));
    let Some(producer) = producer.filter(|producer| is_unknown(producer.id)) else {
        return observer;
    };
    let log = LogKey {
        topic_id: append.location.topic_id.0,
        partition: append.location.index,
    };
    let (shard, number) = (Rc::clone(shard), append.number);
    Rc::new(Callback(Cell::new(Some(move |result: AppendResult| {
        let outcome = result
            .as_ref()
            .err()
            .map_or(ErrorCode::None, |fault| fault.error);
        let (batches, now) = (&shard.state().first_batches, shard.clock().now());
        batches
            .borrow_mut()
            .handle_outcome(now, log, producer, outcome);
        observer.handle_append(number, result);
    }))))
}

/// A closure as the observer of one batch.
pub(crate) struct Callback<F>(pub(crate) Cell<Option<F>>);

impl<F: FnOnce(AppendResult)> AppendObserver for Callback<F> {
    fn handle_append(&self, _number: usize, result: AppendResult) {
        if let Some(then) = self.0.take() {
            then(result);
        }
    }
}

type NumberedResults = Vec<(usize, AppendResult)>;

/// Collects results on the owner's shard and returns them to the writer's in one message.
struct RemoteResults {
    shard: Rc<Shard>,
    expected: usize,
    results: RefCell<NumberedResults>,
    answer: Cell<Option<CallAnswer<NumberedResults>>>,
}

impl AppendObserver for RemoteResults {
    fn handle_append(&self, number: usize, result: AppendResult) {
        self.results.borrow_mut().push((number, result));
        if self.results.borrow().len() == self.expected
            && let Some(answer) = self.answer.take()
        {
            answer.send(&self.shard, self.results.take());
        }
    }
}
