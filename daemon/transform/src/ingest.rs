//! Transforms on ingest: the batches of clients wait here, per topic, for their chain.
//!
//! Invariants        1. batches leave in the order in which they came, also across a replacement or
//!                   deletion of the transform. 2. a batch that came while a transform was deployed
//!                   is stored only as that transform has made it.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_node::append::OWN_API_VERSION;
use daemon_node::ingest::Incoming;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, Author};
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::ProducerCheck;
use kafka_lite::record_batch::{BatchHeader, DecompressLimits};
use storage_segments::disk::Clock;
use transform::ingest::{Ingest, Verdict};
use transform::limits::TURN;
use transform::{Builtin, PassError, Unavailable};

use super::chains::Chain;
use super::limits::{PREVIEW_WAIT_MAX, WAIT_MAX};
use super::running::{Backoff, Running};
use super::undecided::Undecided;
use super::{TransformService, metrics};

struct Waiting {
    incoming: Incoming,
    /// `None` for a batch that came while the shard knew no transform of its topic.
    chain: Option<Chain>,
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

    pub(super) fn push(&self, shard: &Rc<Shard>, chain: Option<Chain>, incoming: Incoming) {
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
                chain,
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
        let chain = match waiting.chain {
            Some(chain) if is_known => Some(chain),
            known => service.ingest_chain(&shard, &topic).or(known),
        };
        let Some(chain) = chain else {
            incoming.append();
            continue;
        };
        for running in chain.iter() {
            if let Some(undecided) = running.undecided.take()
                && !undecided.may_affect(&incoming.request.batch).await
            {
                running.forget();
            }
        }
        let transformed = transform(&shard, &chain, &incoming, waiting.deadline).await;
        conclude(chain, incoming, transformed);
        if clock.now() >= turn_end {
            shard.yield_now().await;
            turn_end = clock.now() + TURN;
        }
    }
}

/// The batch to store in the place of the client's; `None` if nothing has to be stored.
async fn transform(
    shard: &Rc<Shard>,
    chain: &[Rc<Running>],
    incoming: &Incoming,
    deadline: Duration,
) -> Result<Option<Vec<u8>>, AppendFault> {
    let (topic, request) = (incoming.partition.topic(), &incoming.request);
    for running in chain {
        let loaded = running.wait_until_loaded(shard, deadline).await;
        loaded.map_err(|reason| unavailable(topic, &reason))?;
    }
    let (mut backoff, mut reason) = (Backoff::new(), "it is too slow".to_owned());
    'attempts: while shard.clock().now() < deadline {
        let ingest = Ingest::new(request.batch.clone(), request.api_version, limits(shard));
        let mut ingest = ingest.map_err(|fault| incoming.fault_of(&fault))?;
        for (index, running) in chain.iter().enumerate() {
            ingest.pass.set_partition(incoming.partition.index());
            let lock = running.lock().await;
            let is_cancelled = || !running.may_run() && shard.clock().now() >= deadline;
            let result = running.run(shard, &lock, &mut ingest.pass, is_cancelled);
            match result
                .await
                .ok_or_else(|| unavailable(topic, "it was stopped"))?
            {
                Ok(()) => drop(lock),
                Err(error @ PassError::Unavailable(Unavailable::Memory)) => {
                    reason = error.to_string();
                    drop(lock);
                    forget(chain);
                    backoff.wait().await;
                    continue 'attempts;
                }
                Err(error) => return Err(unavailable(topic, &error.to_string())),
            }
            if index + 1 == chain.len() {
                let header = BatchHeader::decode(&request.batch);
                let work_bytes = header.map_or(0, |header| header.estimated_record_bytes());
                let verdict = shard.helper().compute(work_bytes, move || ingest.finish());
                return outcome(running, verdict.await);
            }
            if let Err(verdict) = ingest.next_transform() {
                return outcome(running, verdict);
            }
        }
    }
    Err(unavailable(topic, &reason))
}

/// Applies the verdict that was reached at the transform `running`.
fn outcome(running: &Running, verdict: Verdict) -> Result<Option<Vec<u8>>, AppendFault> {
    match verdict {
        Verdict::Append(batch) => Ok(Some(batch)),
        Verdict::Dropped => Ok(None),
        Verdict::Refused {
            code,
            record_number,
            cause,
        } => {
            let message = format!("transform {} refused the record: {cause}", running.name());
            let mut fault = AppendFault::with_message(code, message.clone());
            fault.record_errors = Vec::from_iter(record_number.map(|number| (number, message)));
            Err(fault)
        }
    }
}

fn limits(shard: &Shard) -> DecompressLimits {
    DecompressLimits {
        output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
    }
}

/// What a chain makes of a batch that is not stored now. Each module starts from an empty state and
/// leaves one, so that a filter drops neither this batch nor the same records when they do come.
pub(super) async fn preview(
    shard: Rc<Shard>,
    chain: Chain,
    batch: Bytes,
) -> Result<Option<Bytes>, String> {
    let deadline = shard.clock().now() + PREVIEW_WAIT_MAX;
    let mut previous: Option<Ingest> = None;
    for running in chain.iter() {
        running.wait_until_loaded(&shard, deadline).await?;
        // The result is known, so the keys of all other clients need not be forgotten.
        if running.definition().builtin.is_some_and(Builtin::has_state) {
            continue;
        }
        let mut ingest = match previous {
            None => Ingest::new(batch.clone(), OWN_API_VERSION, limits(&shard))
                .map_err(|fault| fault.to_string())?,
            Some(mut ingest) => match ingest.next_transform() {
                Ok(()) => ingest,
                Err(refusal) => return previewed(refusal),
            },
        };
        let lock = running.lock().await;
        running.forget();
        let is_late = || shard.clock().now() >= deadline;
        let result = running.run(&shard, &lock, &mut ingest.pass, is_late).await;
        running.forget();
        let result = result.ok_or("it is too slow")?;
        result.map_err(|error| error.to_string())?;
        previous = Some(ingest);
    }
    previous.map_or(Ok(Some(batch)), |ingest| previewed(ingest.finish()))
}

fn previewed(verdict: Verdict) -> Result<Option<Bytes>, String> {
    match verdict {
        Verdict::Append(batch) => Ok(Some(batch.into())),
        Verdict::Dropped => Ok(None),
        Verdict::Refused { cause, .. } => Err(cause),
    }
}

/// Resets every member, because each may have seen records that were not stored and come again.
fn forget(chain: &[Rc<Running>]) {
    chain.iter().for_each(|running| running.forget());
}

fn conclude(chain: Chain, incoming: Incoming, transformed: Result<Option<Vec<u8>>, AppendFault>) {
    match transformed {
        Err(fault) => {
            forget(&chain);
            incoming.refuse(fault);
        }
        Ok(None) => incoming.discard(),
        Ok(Some(batch)) => {
            // A retry is acknowledged without being stored, so no module must remember it.
            let partition = &incoming.partition;
            let check = BatchHeader::decode(&batch).map(|header| partition.check_producer(&header));
            if check != Ok(ProducerCheck::Append) {
                forget(&chain);
            }
            let undecided = Undecided::of(&incoming.partition, &batch);
            for running in chain.iter() {
                running.undecided.set(undecided.clone());
            }
            incoming.append_instead(batch.into(), move |offset| match (offset, undecided) {
                (None, _) => forget(&chain),
                (offset, Some(undecided)) => undecided.offset.set(offset),
                (Some(_), None) => {}
            });
        }
    }
}

/// An error that Kafka clients retry, and after which MQTT clients reconnect and send again.
fn unavailable(topic: &str, reason: &str) -> AppendFault {
    let message = format!("the transform on topic {topic} cannot take records: {reason}");
    metrics::STALLED.reached(&message);
    AppendFault::with_message(ErrorCode::RequestTimedOut, message)
}
