//! Appends to a partition's leader, whichever node that is: the tasks and calls around
//! [`cluster::forward`], which keeps their order.

mod accepted;
mod leader;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cluster::forward::{ChainPosition, Chains, Forwarded, Pipeline, Step, Verdict};
use daemon_node_base::append::{AppendFault, AppendRequest, AppendResult, Author};
use daemon_runtime::notify::Notify;
use daemon_runtime::promise::{Promise, promise};
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use self::accepted::{BatchKey, WANTS_REPORTS, key_of};
pub(super) use self::leader::register;
use self::leader::{ChainedAppend, ForwardedAppend, Origin, Outcome, Sender, append_all};
use super::fence::{FencedWriter, OnAccepted, Order, count_unknown_outcome, current_fence};
use super::limits::{
    FORWARD_TIMEOUT, FRAME_OVERHEAD_BYTES, IDLE_FORWARD_BATCHES_MAX, IDLE_FORWARD_QUEUES_MAX,
    LEADER_WAIT,
};
use super::{CallError, call};
use crate::append::{Location, append_request, own_request, verdict};
use crate::ingest::judges_records;
use crate::route::{Route, route};
use crate::shard::Shard;

/// What one shard forwards, and what is forwarded to its partitions.
#[derive(Default)]
pub(super) struct Forwards {
    /// A partition is listed while its task runs.
    queues: RefCell<BTreeMap<LogKey, Rc<Queue>>>,
    /// The queues whose next call waits for this shard's commit.
    deferred: RefCell<Vec<Rc<Queue>>>,
    last_chain: Cell<Option<u64>>,
    chains: RefCell<Chains<(Sender, LogKey)>>,
    /// The batches in flight whose writers want a report.
    unaccepted: RefCell<BTreeMap<BatchKey, OnAccepted>>,
}

#[derive(Default)]
struct Queue {
    pipeline: RefCell<Pipeline<Waiting>>,
    changed: Notify,
    /// The size of the unsent batches that are announced to the journal.
    announced_bytes: Cell<usize>,
    /// The least urgency of the next call, whose batches have waited already.
    deadline: Cell<Option<Urgency>>,
}

impl Queue {
    /// Ends the wait of the unsent batches, and returns the urgency that it asks for.
    fn take_deadline(&self, shard: &Shard) -> Option<Urgency> {
        let announced = Some(self.announced_bytes.take()).filter(|bytes| *bytes > 0);
        let early = announced.and_then(|bytes| shard.state().engine().withdraw(0, bytes));
        self.deadline.take().or(early)
    }
}

struct Waiting {
    shard: Rc<Shard>,
    author: Author,
    batch: Bytes,
    urgency: Urgency,
    /// Until when it waits for a leader.
    deadline: Duration,
    writer: Option<FencedWriter>,
    then: Box<dyn FnOnce(AppendResult)>,
}

impl Forwards {
    fn await_reports<'a>(&self, position: ChainPosition, call: impl Iterator<Item = &'a Waiting>) {
        for (number, waiting) in call.enumerate() {
            let handler = waiting
                .writer
                .as_ref()
                .and_then(|it| it.on_accepted.clone());
            let entry = handler.map(|handler| (key_of(position, number), handler));
            self.unaccepted.borrow_mut().extend(entry);
        }
    }

    fn awaits_reports(&self, position: ChainPosition) -> bool {
        let call = key_of(position, 0)..key_of(position, usize::MAX);
        self.unaccepted.borrow().range(call).next().is_some()
    }

    fn forget_reports(&self, position: ChainPosition, count: usize) {
        for number in 0..count {
            self.unaccepted
                .borrow_mut()
                .remove(&key_of(position, number));
        }
    }

    fn new_chain(&self) -> u64 {
        let random = || uuid::Uuid::new_v4().as_u64_pair().1;
        let chain = self
            .last_chain
            .get()
            .map_or_else(random, |last| last.wrapping_add(1));
        self.last_chain.set(Some(chain));
        chain
    }
}

impl Forwarded for Waiting {
    type Result = AppendResult;

    fn verdict(result: &AppendResult) -> Verdict {
        verdict(result)
    }

    fn size_bytes(&self) -> usize {
        self.batch.len() + FRAME_OVERHEAD_BYTES
    }

    fn may_retry(&self, now: Duration) -> bool {
        now < self.deadline && !self.shard.is_stopping()
    }

    fn prepare(&mut self) -> bool {
        self.writer
            .as_ref()
            .is_none_or(|writer| match &writer.order {
                Order::Sequence(sequence) => !sequence.is_aborted(),
                Order::Shared(withdraw) => withdraw(&mut self.batch),
            })
    }
}

impl Waiting {
    fn origin(&self) -> Origin {
        let writer = self.writer.as_ref();
        (
            self.author,
            writer.map(|one| current_fence(&self.shard, one.term)),
        )
    }

    fn finish(self, result: AppendResult) {
        if let Some(writer) = &self.writer {
            if verdict(&result) == Verdict::Unknown {
                count_unknown_outcome(&self.shard);
            }
            if let Order::Sequence(sequence) = &writer.order {
                sequence.handle_verdict(verdict(&result));
            }
        }
        (self.then)(result);
    }
}

fn not_leader() -> AppendFault {
    AppendFault::code(ErrorCode::NotLeaderOrFollower)
}

/// Appends a batch that the broker has built for `author`. The batch takes its turn at the call,
/// not when the result is awaited. Without a leader it is refused after a few seconds with
/// `NOT_LEADER_OR_FOLLOWER`. The caller bounds the memory of its waiting batches.
pub fn append_to_leader(
    shard: &Rc<Shard>,
    topic: &Topic,
    index: i32,
    author: Author,
    batch: impl Into<Bytes>,
    urgency: Urgency,
) -> Promise<AppendResult> {
    let (result, awaited) = promise();
    if !shard.is_clustered() {
        match Location::find(shard, topic, index) {
            Some(location) => {
                let request = AppendRequest {
                    urgency,
                    ..own_request(shard, author, batch)
                };
                append_request(shard, location, request, |one| result.fulfil(one));
            }
            None => result.fulfil(Err(not_leader())),
        }
        return awaited;
    }
    let key = LogKey {
        topic_id: topic.topic_id,
        partition: index,
    };
    let waiting = Waiting {
        shard: Rc::clone(shard),
        author,
        batch: batch.into(),
        urgency,
        deadline: shard.clock().now() + LEADER_WAIT,
        writer: None,
        then: Box::new(|one| result.fulfil(one)),
    };
    enqueue(shard, key, waiting);
    awaited
}

/// Like [`append_to_leader`], for MQTT messages in a cluster. The results of one partition arrive
/// in the order of its log.
pub fn append_fenced(
    shard: &Rc<Shard>,
    key: LogKey,
    writer: FencedWriter,
    batch: Bytes,
    urgency: Urgency,
    then: impl FnOnce(AppendResult) + 'static,
) {
    let waiting = Waiting {
        shard: Rc::clone(shard),
        author: writer.author,
        batch,
        urgency,
        deadline: shard.clock().now() + LEADER_WAIT,
        writer: Some(writer),
        then: Box::new(then),
    };
    enqueue(shard, key, waiting);
}

fn enqueue(shard: &Rc<Shard>, key: LogKey, waiting: Waiting) {
    let mut queues = shard.peers().forwards.queues.borrow_mut();
    let queue = queues.entry(key).or_insert_with(|| {
        let queue = Rc::default();
        task::spawn_unboxed(forward_all(Rc::clone(shard), key, Rc::clone(&queue)));
        queue
    });
    if may_defer(shard, key, &waiting) {
        let (bytes, before) = (waiting.batch.len(), queue.announced_bytes.get());
        shard.state().engine().announce(0, bytes, waiting.urgency);
        queue.announced_bytes.set(before + bytes);
        let mut deferred = shard.peers().forwards.deferred.borrow_mut();
        deferred.extend((before == 0).then(|| Rc::clone(queue)));
    } else {
        queue.changed.notify();
    }
    queue.pipeline.borrow_mut().push(waiting);
}

/// Whether the leader would only join this batch with others. A follower commits together with its
/// leader, so it can send them in one call. A transform or a schema needs the time until then.
fn may_defer(shard: &Rc<Shard>, key: LogKey, waiting: &Waiting) -> bool {
    let topic_id = Uuid(key.topic_id);
    let replica = shard.state().partitions().get(topic_id, key.partition);
    replica.is_some_and(|it| !it.is_ready() && it.joins(shard, waiting.author, waiting.urgency))
        && !judges_records(shard, topic_id)
}

/// The shard's commit is about to start: sends the batches that have waited for it.
pub(crate) fn send_deferred(shard: &Shard, deadline: Option<Urgency>) {
    for queue in shard.peers().forwards.deferred.borrow_mut().drain(..) {
        if queue.announced_bytes.take() > 0 {
            queue.deadline.set(deadline);
            queue.changed.notify();
        }
    }
}

/// Works on the queue of a partition. An empty one stays if it is small and one of few.
async fn forward_all(shard: Rc<Shard>, key: LogKey, queue: Rc<Queue>) {
    let forwards = &shard.peers().forwards;
    let mut finished_count = 0_usize;
    loop {
        let (route, leader) = find_leader(&shard, key);
        let (now, new_chain) = (shard.clock().now(), || forwards.new_chain());
        let step = queue.pipeline.borrow_mut().poll(now, leader, new_chain);
        let is_finished = matches!(step, Step::Finish(..) | Step::Withdraw(_));
        finished_count = finished_count.saturating_add(is_finished.into());
        match step {
            Step::Finish(waiting, result) => waiting.finish(result),
            Step::Withdraw(waiting) => waiting.finish(Err(not_leader())),
            Step::Send(position) => {
                let pipeline = queue.pipeline.borrow();
                forwards.await_reports(position, pipeline.last_call().iter());
                let batches = pipeline.last_call().iter();
                let batches = batches
                    .map(|one| (one.origin(), one.batch.clone()))
                    .collect();
                // A full window must not wait for other appends.
                let urgencies = pipeline.last_call().iter().map(|one| one.urgency);
                let urgency = urgencies
                    .chain(queue.take_deadline(&shard))
                    .reduce(Urgency::max)
                    .filter(|_| !pipeline.is_full());
                let batches = (batches, urgency.unwrap_or_default());
                let (shard, queue) = (Rc::clone(&shard), Rc::clone(&queue));
                // Tasks start in order. Otherwise the leader would refuse the call.
                task::spawn_unboxed(async move {
                    let results = attempt(&shard, (key, route), position, batches).await;
                    shard
                        .peers()
                        .forwards
                        .forget_reports(position, results.len());
                    queue
                        .pipeline
                        .borrow_mut()
                        .handle_results(position, results);
                    queue.changed.notify();
                });
            }
            Step::Wait(pause) => queue.changed.wait_at_most(pause).await,
            Step::Idle => {
                let is_small = std::mem::take(&mut finished_count) <= IDLE_FORWARD_BATCHES_MAX;
                if !is_small || forwards.queues.borrow().len() > IDLE_FORWARD_QUEUES_MAX {
                    break;
                }
                queue.changed.wait().await;
            }
        }
    }
    forwards.queues.borrow_mut().remove(&key);
}

fn find_leader(shard: &Shard, key: LogKey) -> (Route, Option<i32>) {
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&key.topic_id);
    let route = topic.map_or(Route::Absent, |topic| route(shard, topic, key.partition));
    let leader = match route {
        Route::Absent | Route::NoLeader => None,
        Route::Here(_) => Some(shard.node_id()),
        Route::At(node) => Some(node),
    };
    (route, leader)
}

/// Sends batches to the leader; returns one result for each.
async fn attempt(
    shard: &Rc<Shard>,
    (key, route): (LogKey, Route),
    position: ChainPosition,
    (batches, urgency): (Vec<(Origin, Bytes)>, Urgency),
) -> Vec<AppendResult> {
    let fault = match route {
        Route::Absent => AppendFault::code(ErrorCode::UnknownTopicOrPartition),
        Route::NoLeader => not_leader(),
        Route::Here(_) => {
            let chain = ((shard.node_id(), shard.id()), position);
            let reports = shard.peers().forwards.awaits_reports(position);
            return append_all(shard, key, chain, batches, urgency, reports).await;
        }
        Route::At(node) => match send(shard, (key, node), position, &batches, urgency).await {
            Ok((outcomes, _)) if outcomes.len() == batches.len() => {
                return outcomes.into_iter().map(Outcome::into_result).collect();
            }
            Err(CallError::NotSent) => not_leader(),
            Ok(_) | Err(CallError::Unknown) => AppendFault {
                is_unknown: true,
                ..AppendFault::code(ErrorCode::RequestTimedOut)
            },
        },
    };
    vec![Err(fault); batches.len()]
}

async fn send(
    shard: &Rc<Shard>,
    (key, node): (LogKey, i32),
    position: ChainPosition,
    batches: &[(Origin, Bytes)],
    urgency: Urgency,
) -> Result<(Vec<Outcome>, Bytes), CallError> {
    let sizes = batches.iter().map(|(origin, batch)| (*origin, batch.len()));
    let append = ForwardedAppend {
        key,
        batches: sizes.collect(),
    };
    let wants_reports = shard.peers().forwards.awaits_reports(position);
    let payload = match batches {
        [(_, only)] if !wants_reports => only.clone(),
        _ => {
            let mut parts = Vec::from_iter(batches.iter().map(|(_, batch)| &batch[..]));
            parts.extend(wants_reports.then_some(WANTS_REPORTS));
            parts.concat().into()
        }
    };
    let request = ChainedAppend {
        append,
        shard: shard.id(),
        position,
        urgency,
    };
    call(shard, node, request, payload, FORWARD_TIMEOUT).await
}
