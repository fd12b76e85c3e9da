//! Produce: batches go to their partitions in order, the answer waits for what `acks` asks.
//!
//! What it is        the fan-out to partitions and shards.
//! Invariants        1. all appends of a request are queued before [`handle`] returns, so that a
//!                   connection's requests reach a partition in their order. 2. one message per
//!                   other shard. 3. the answer leaves when every partition has told its outcome,
//!                   or the time that the client gives is over.
//! Source            Kafka 4.x Produce 3–13; acks=0 has no answer, its faults close the connection.
//! Reading order     [`handle`], [`outcomes`], [`pending`].

mod outcomes;
mod pending;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::api::produce::ProduceRequest;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use storage::disk::Clock;

use self::outcomes::Outcomes;
pub(crate) use self::pending::{PendingProduces, expire_produces};
use node::controller;
use node::partition::{AppendFault, AppendObserver, AppendRequest, AppendResult, Author};
use node::shard::{CallAnswer, Shard, ShardId};

use super::{Reply, RequestContext};
use crate::kafka_server::KafkaService;

/// Where one batch goes.
struct Target {
    shard: ShardId,
    topic_id: Uuid,
    index: i32,
}

/// One batch on its way to another shard.
struct RemoteAppend {
    place: usize,
    topic_id: Uuid,
    index: i32,
    batch: Bytes,
}

/// Takes a Produce request.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: ProduceRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let deadline = pending::deadline(shard.clock().now(), body.timeout_ms);
    let outcomes = shard
        .service::<KafkaService>()
        .pending_produces
        .add(deadline);
    outcomes.begin(&body, reply);
    let now_ms = shard.wall_clock_ms();
    let remote = append_all(shard, request, &body, now_ms, &outcomes);
    for (owner, appends) in remote {
        send_to(shard, owner, appends, (request.version, now_ms), &outcomes);
    }
    // The guard of the count: without it the last local append could answer too early.
    outcomes.count_down();
}

/// Queues the batches of this shard, and hands back those of others.
fn append_all(
    shard: &Rc<Shard>,
    request: &RequestContext,
    body: &ProduceRequest<'_>,
    now_ms: i64,
    outcomes: &Rc<Outcomes>,
) -> BTreeMap<ShardId, Vec<RemoteAppend>> {
    let fault = request_fault(body);
    let mut remote: BTreeMap<ShardId, Vec<RemoteAppend>> = BTreeMap::new();
    let topics = body.topic_data.iter();
    let partitions =
        topics.flat_map(|topic| topic.partition_data.iter().map(move |it| (topic, it)));
    for (place, (topic, partition)) in partitions.enumerate() {
        let target = match fault {
            Some(code) => Err(code),
            None => resolve(
                shard,
                request.version,
                &topic.name,
                topic.topic_id,
                partition.index,
            ),
        };
        let batch = partition
            .records
            .map(|part| request.bytes_of(part))
            .unwrap_or_default();
        match target {
            Err(code) => outcomes.handle_append(place, Err(AppendFault::code(code))),
            Ok(target) if target.shard == shard.id() => {
                let append = AppendRequest {
                    batch,
                    api_version: request.version,
                    now_ms,
                    author: Author::Producer,
                };
                let observer = Rc::clone(outcomes) as Rc<dyn AppendObserver>;
                let key = (target.topic_id, target.index);
                append_here(shard, key, append, observer, place);
            }
            Ok(target) => {
                let append = RemoteAppend {
                    place,
                    topic_id: target.topic_id,
                    index: target.index,
                    batch,
                };
                remote.entry(target.shard).or_default().push(append);
            }
        }
    }
    remote
}

/// What is wrong with the request as a whole.
fn request_fault(body: &ProduceRequest<'_>) -> Option<ErrorCode> {
    if body.transactional_id.is_some() {
        // Transactions are not served: no transactional id is authorised to write.
        return Some(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    (!matches!(body.acks, -1..=1)).then_some(ErrorCode::InvalidRequiredAcks)
}

fn resolve(
    shard: &Rc<Shard>,
    version: i16,
    name: &str,
    topic_id: Uuid,
    index: i32,
) -> Result<Target, ErrorCode> {
    let catalog = shard.catalog();
    let (topic, unknown) = if version >= 13 {
        (catalog.topic_by_id(&topic_id.0), ErrorCode::UnknownTopicId)
    } else {
        (catalog.topic(name), ErrorCode::UnknownTopicOrPartition)
    };
    let topic = topic.ok_or(unknown)?;
    if topic.is_internal() {
        return Err(ErrorCode::InvalidTopicException);
    }
    let place = controller::place(shard, topic, index);
    let owner = place.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok(Target {
        shard: owner,
        topic_id: Uuid(topic.topic_id),
        index,
    })
}

fn append_here(
    shard: &Rc<Shard>,
    (topic_id, index): (Uuid, i32),
    append: AppendRequest,
    observer: Rc<dyn AppendObserver>,
    place: usize,
) {
    match shard.state().partitions().get(topic_id, index) {
        Some(partition) => partition.append(append, observer, place),
        None => {
            let fault = AppendFault::code(ErrorCode::NotLeaderOrFollower);
            observer.handle_append(place, Err(fault));
        }
    }
}

/// Sends the batches of one other shard in one message and brings their outcomes home.
fn send_to(
    shard: &Rc<Shard>,
    owner: ShardId,
    appends: Vec<RemoteAppend>,
    (api_version, now_ms): (i16, i64),
    outcomes: &Rc<Outcomes>,
) {
    let results = shard.call_with(owner, move |remote, answer| {
        let observer = RemoteOutcomes::new(remote, &appends, answer);
        for (place, append) in appends.into_iter().enumerate() {
            let observer = Rc::clone(&observer) as Rc<dyn AppendObserver>;
            let key = (append.topic_id, append.index);
            let request = AppendRequest {
                batch: append.batch,
                api_version,
                now_ms,
                author: Author::Producer,
            };
            append_here(remote, key, request, observer, place);
        }
    });
    let outcomes = Rc::clone(outcomes);
    drop(monoio::spawn(async move {
        for (place, result) in results.await {
            outcomes.handle_append(place, result);
        }
    }));
}

/// Outcomes by place in the request.
type PlacedResults = Vec<(usize, AppendResult)>;

/// Outcomes on the owner's shard, on their way to the shard of the connection.
struct RemoteOutcomes {
    shard: Rc<Shard>,
    results: RefCell<PlacedResults>,
    places: Vec<usize>,
    answer: RefCell<Option<CallAnswer<PlacedResults>>>,
}

impl RemoteOutcomes {
    fn new(
        shard: &Rc<Shard>,
        appends: &[RemoteAppend],
        answer: CallAnswer<PlacedResults>,
    ) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::clone(shard),
            results: RefCell::new(Vec::with_capacity(appends.len())),
            places: appends.iter().map(|append| append.place).collect(),
            answer: RefCell::new(Some(answer)),
        })
    }
}

impl AppendObserver for RemoteOutcomes {
    fn handle_append(&self, place: usize, result: AppendResult) {
        let Some(place) = self.places.get(place).copied() else {
            return;
        };
        let is_complete = {
            let mut results = self.results.borrow_mut();
            results.push((place, result));
            results.len() == self.places.len()
        };
        if !is_complete {
            return;
        }
        let results = std::mem::take(&mut *self.results.borrow_mut());
        if let Some(answer) = self.answer.borrow_mut().take() {
            answer.send(&self.shard, results);
        }
    }
}
