//! Transforms on ingest: the batches of clients wait here, per topic, for their module.
//!
//! Invariants        1. batches leave in the order in which they came, also across a replacement or
//!                   deletion of the transform. 2. a batch that came while a transform was deployed
//!                   is stored only as that transform has made it.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::ProducerCheck;
use kafka_lite::record_batch::{BatchHeader, DecompressLimits};
use node::append::OWN_API_VERSION;
use node::ingest::Incoming;
use node::partition::{AppendFault, Author};
use node::shard::Shard;
use runtime::memory_budget::Reservation;
use runtime::task;
use storage::disk::Clock;
use transform::ingest::{Ingest, Verdict};
use transform::limits::TURN;
use transform::{Builtin, PassError, Unavailable};

use super::limits::{PREVIEW_WAIT_MAX, WAIT_MAX};
use super::running::{Backoff, Running};
use super::undecided::Undecided;
use super::{TransformService, metrics};

struct Waiting {
    incoming: Incoming,
    /// `None` for a batch that came while the shard knew no transform of its topic.
    running: Option<Rc<Running>>,
    /// It came before the leadership was confirmed.
    is_early: bool,
    /// When it has waited too long, on the shard's clock.
    deadline: Duration,
    _memory: Option<Reservation>,
}

/// The queues of a shard. A topic has one, and a task, only while a batch waits or is transformed.
#[derive(Default)]
pub(super) struct IngestQueues(RefCell<BTreeMap<Arc<str>, VecDeque<Waiting>>>);

impl IngestQueues {
    pub(super) fn has(&self, topic: &str) -> bool {
        self.0.borrow().contains_key(topic)
    }

    pub(super) fn push(&self, shard: &Rc<Shard>, running: Option<Rc<Running>>, incoming: Incoming) {
        // As in the queue of a partition: a producer's request may time out and stop counting.
        let bytes = u64::try_from(incoming.request.batch.len()).unwrap_or(u64::MAX);
        let memory = shard.budgets().waiting_appends.try_reserve(bytes);
        let topic = Arc::clone(incoming.partition.topic());
        if memory.is_none() && incoming.request.author == Author::Producer {
            let fault = unavailable(&topic, "too many batches wait for it");
            return incoming.refuse(fault);
        }
        let takeovers = &shard.service::<TransformService>().takeovers;
        let is_early = takeovers
            .unconfirmed_since(shard, &incoming.partition)
            .is_some();
        if !self.has(&topic) {
            task::spawn_unboxed(drain(Rc::clone(shard), Arc::clone(&topic)));
        }
        self.0
            .borrow_mut()
            .entry(topic)
            .or_default()
            .push_back(Waiting {
                incoming,
                running,
                is_early,
                deadline: shard.clock().now() + WAIT_MAX,
                _memory: memory,
            });
    }

    fn pop(&self, topic: &str) -> Option<Waiting> {
        let mut queues = self.0.borrow_mut();
        let next = queues.get_mut(topic)?.pop_front();
        if next.is_none() {
            queues.remove(topic);
        }
        next
    }
}

async fn drain(shard: Rc<Shard>, topic: Arc<str>) {
    let service = shard.service::<TransformService>();
    let (queues, clock) = (&service.queues, shard.clock());
    let mut turn_end = clock.now() + TURN;
    while let Some(waiting) = queues.pop(&topic) {
        let incoming = waiting.incoming;
        let (takeovers, partition) = (&service.takeovers, &incoming.partition);
        let was_unconfirmed = takeovers.unconfirmed_since(&shard, partition).is_some();
        if let Err(reason) = takeovers.confirm(&shard, partition, waiting.deadline).await {
            metrics::STALLED.reached(format_args!("topic {topic} cannot take records: {reason}"));
            incoming.refuse_as_follower();
            continue;
        }
        // The shard may have caught up with a deployment since the batch came.
        let is_known = !was_unconfirmed && !waiting.is_early;
        let running = match waiting.running {
            Some(running) if is_known => Some(running),
            known => service.ingest_transform(&shard, &topic).or(known),
        };
        let Some(running) = running else {
            incoming.append();
            continue;
        };
        if let Some(undecided) = running.undecided.take()
            && !undecided.may_affect(&incoming.request.batch).await
        {
            running.forget();
        }
        let verdict = transform(&shard, &running, &incoming, waiting.deadline).await;
        conclude(running, incoming, verdict);
        if clock.now() >= turn_end {
            shard.yield_now().await;
            turn_end = clock.now() + TURN;
        }
    }
}

async fn transform(
    shard: &Rc<Shard>,
    running: &Running,
    incoming: &Incoming,
    deadline: Duration,
) -> Result<Verdict, AppendFault> {
    let (topic, request) = (incoming.partition.topic(), &incoming.request);
    let loaded = running.wait_until_loaded(shard, deadline).await;
    loaded.map_err(|reason| unavailable(topic, &reason))?;
    let limits = DecompressLimits {
        output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
    };
    let (mut backoff, mut reason) = (Backoff::new(), "it is too slow".to_owned());
    while shard.clock().now() < deadline {
        let ingest = Ingest::new(request.batch.clone(), request.api_version, limits);
        let mut ingest = ingest.map_err(|fault| incoming.fault_of(&fault))?;
        ingest.pass.set_partition(incoming.partition.index());
        let lock = running.lock().await;
        let is_cancelled = || !running.may_run() && shard.clock().now() >= deadline;
        let result = running
            .run(shard, &lock, &mut ingest.pass, is_cancelled)
            .await;
        match result.ok_or_else(|| unavailable(topic, "it was stopped"))? {
            Ok(()) => return Ok(ingest.finish()),
            Err(error @ PassError::Unavailable(Unavailable::Memory)) => reason = error.to_string(),
            Err(error) => return Err(unavailable(topic, &error.to_string())),
        }
        drop(lock);
        backoff.wait().await;
    }
    Err(unavailable(topic, &reason))
}

/// What the module makes of a batch that is not stored now. It starts from an empty state and
/// leaves one, so that a filter drops neither this batch nor the same records when they do come.
pub(super) async fn preview(
    shard: Rc<Shard>,
    running: Rc<Running>,
    batch: Bytes,
) -> Result<Option<Bytes>, String> {
    let deadline = shard.clock().now() + PREVIEW_WAIT_MAX;
    running.wait_until_loaded(&shard, deadline).await?;
    // The result is known, so the keys of all other clients need not be forgotten.
    if running.definition().builtin.is_some_and(Builtin::has_state) {
        return Ok(Some(batch));
    }
    let limits = DecompressLimits {
        output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
    };
    let ingest = Ingest::new(batch, OWN_API_VERSION, limits);
    let mut ingest = ingest.map_err(|fault| fault.to_string())?;
    let lock = running.lock().await;
    running.forget();
    let is_late = || shard.clock().now() >= deadline;
    let result = running.run(&shard, &lock, &mut ingest.pass, is_late).await;
    running.forget();
    let result = result.ok_or("it is too slow")?;
    result.map_err(|error| error.to_string())?;
    match ingest.finish() {
        Verdict::Append(batch) => Ok(Some(batch.into())),
        Verdict::Dropped => Ok(None),
        Verdict::Refused { cause, .. } => Err(cause),
    }
}

fn conclude(running: Rc<Running>, incoming: Incoming, verdict: Result<Verdict, AppendFault>) {
    match verdict {
        Err(fault) => {
            if Undecided::of(&incoming.partition, &incoming.request.batch).is_some() {
                running.forget();
            }
            incoming.refuse(fault);
        }
        Ok(Verdict::Dropped) => incoming.discard(),
        Ok(Verdict::Append(batch)) => {
            // A retry is acknowledged without being stored, so the module must not remember it.
            let partition = &incoming.partition;
            let check = BatchHeader::decode(&batch).map(|header| partition.check_producer(&header));
            if check != Ok(ProducerCheck::Append) {
                running.forget();
            }
            let undecided = Undecided::of(&incoming.partition, &batch);
            running.undecided.set(undecided.clone());
            incoming.append_instead(batch.into(), move |offset| match (offset, undecided) {
                (None, _) => running.forget(),
                (offset, Some(undecided)) => undecided.offset.set(offset),
                (Some(_), None) => {}
            });
        }
        Ok(Verdict::Refused {
            code,
            record_number,
            cause,
        }) => {
            running.forget();
            let message = format!("transform {} refused the record: {cause}", running.name());
            let mut fault = AppendFault::with_message(code, message.clone());
            fault.record_errors = Vec::from_iter(record_number.map(|number| (number, message)));
            incoming.refuse(fault);
        }
    }
}

/// An error that Kafka clients retry, and after which MQTT clients reconnect and send again.
fn unavailable(topic: &str, reason: &str) -> AppendFault {
    let message = format!("the transform on topic {topic} cannot take records: {reason}");
    metrics::STALLED.reached(&message);
    AppendFault::with_message(ErrorCode::RequestTimedOut, message)
}
