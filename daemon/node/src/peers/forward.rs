//! Appends to a partition's leader, whichever node that is.
//!
//! Each shard has one call in flight per partition, with all the batches that were waiting. That
//! keeps their order across a change of leader, when refused batches are sent again.
//!
//! Invariant         a batch whose outcome is unknown is never sent again.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::catalog::Topic;
use kafka_lite::error_code::ErrorCode;
use runtime::promise::{Promise, promise};
use runtime::task;
use serde::{Deserialize, Serialize};
use storage::LogKey;
use storage::disk::Clock;

use super::fence::{FencedWriter, count_unknown_outcome, current_fence};
use super::limits::{
    FORWARD_TIMEOUT, FRAME_OVERHEAD_BYTES, LEADER_RETRY_PAUSE, LEADER_WAIT, WRITE_BYTES_MAX,
};
use super::{Call, CallError, call, serve};
use crate::append::{Location, append_request, own_request};
use crate::partition::{AppendFault, AppendRequest, AppendResult, AppendedBatch, Author};
use crate::route::{Route, route};
use crate::shard::Shard;

/// The batches of one shard that wait for their turn. A partition is listed while its task runs.
#[derive(Default)]
pub(super) struct Forwards(RefCell<BTreeMap<LogKey, VecDeque<Waiting>>>);

struct Waiting {
    author: Author,
    batch: Bytes,
    /// Until when it waits for a leader.
    deadline: Duration,
    writer: Option<FencedWriter>,
    then: Box<dyn FnOnce(AppendResult)>,
}

impl Waiting {
    fn is_aborted(&self) -> bool {
        (self.writer.as_ref()).is_some_and(|writer| writer.sequence.is_aborted())
    }

    fn origin(&self, shard: &Shard) -> Origin {
        let writer = self.writer.as_ref();
        (
            self.author,
            writer.map(|one| current_fence(shard, one.term)),
        )
    }

    fn finish(self, shard: &Shard, result: AppendResult) {
        if let (Some(writer), Err(fault)) = (&self.writer, &result) {
            if fault.is_unknown {
                count_unknown_outcome(shard);
            }
            if fault.is_unknown || fault.error == ErrorCode::NotLeaderOrFollower {
                writer.sequence.abort();
            }
        }
        (self.then)(result);
    }
}

/// The author of a batch, and its fence if it has one.
type Origin = (Author, Option<u64>);

/// Batches for one partition; the payload holds them one after the other.
#[derive(Serialize, Deserialize)]
struct ForwardedAppend {
    key: LogKey,
    /// Author, fence and size of each.
    batches: Vec<(Origin, usize)>,
}

impl Call for ForwardedAppend {
    const ID: u16 = 1;
    type Response = Vec<Outcome>;
}

/// An [`AppendResult`] on the wire.
#[derive(Serialize, Deserialize)]
enum Outcome {
    Committed {
        base_offset: i64,
        log_append_time_ms: Option<i64>,
        log_start_offset: i64,
    },
    Failed {
        error: i16,
        message: Option<String>,
        is_unknown: bool,
    },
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
) -> Promise<AppendResult> {
    if !shard.is_clustered() {
        return append_here(
            shard,
            Location::find(shard, topic, index),
            (author, None),
            batch.into(),
        );
    }
    let (result, awaited) = promise();
    let key = LogKey {
        topic_id: topic.topic_id,
        partition: index,
    };
    let waiting = Waiting {
        author,
        batch: batch.into(),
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
    location: Location,
    writer: FencedWriter,
    batch: Bytes,
    then: impl FnOnce(AppendResult) + 'static,
) {
    let key = LogKey {
        topic_id: location.topic_id.0,
        partition: location.index,
    };
    let waiting = Waiting {
        author: writer.author,
        batch,
        deadline: shard.clock().now() + LEADER_WAIT,
        writer: Some(writer),
        then: Box::new(then),
    };
    enqueue(shard, key, waiting);
}

fn enqueue(shard: &Rc<Shard>, key: LogKey, waiting: Waiting) {
    let mut queues = shard.peers().forwards.0.borrow_mut();
    let queue = queues.entry(key).or_insert_with(|| {
        task::spawn_unboxed(forward_all(Rc::clone(shard), key));
        VecDeque::new()
    });
    queue.push_back(waiting);
}

fn append_here(
    shard: &Rc<Shard>,
    location: Option<Location>,
    (author, fence): Origin,
    batch: Bytes,
) -> Promise<AppendResult> {
    let (result, awaited) = promise();
    let request = AppendRequest {
        fence,
        ..own_request(shard, author, batch)
    };
    match location {
        Some(location) => append_request(shard, location, request, |one| result.fulfil(one)),
        None => result.fulfil(Err(AppendFault::code(ErrorCode::NotLeaderOrFollower))),
    }
    awaited
}

/// Works on the queue of a partition until it is empty.
async fn forward_all(shard: Rc<Shard>, key: LogKey) {
    let queues = &shard.peers().forwards.0;
    let mut turn: Vec<Waiting> = Vec::new();
    loop {
        let is_retry = !turn.is_empty();
        if is_retry {
            task::sleep(LEADER_RETRY_PAUSE).await;
        } else if let Some(queue) = queues.borrow_mut().get_mut(&key) {
            let mut bytes = 0;
            while bytes < WRITE_BYTES_MAX
                && let Some(waiting) = queue.pop_front()
            {
                bytes += waiting.batch.len() + FRAME_OVERHEAD_BYTES;
                turn.push(waiting);
            }
        }
        if turn.is_empty() {
            queues.borrow_mut().remove(&key);
            return;
        }
        let aborted: Vec<Waiting>;
        (aborted, turn) = turn.into_iter().partition(Waiting::is_aborted);
        for waiting in aborted {
            let fault = AppendFault::code(ErrorCode::NotLeaderOrFollower);
            waiting.finish(&shard, Err(fault));
        }
        if turn.is_empty() {
            continue;
        }
        let results = attempt(&shard, key, &turn).await;
        let now = shard.clock().now();
        // Only the end of a turn can be sent again without overtaking.
        let is_refused = |result: &AppendResult| {
            let fault = result.as_ref().err();
            fault.is_some_and(|one| one.error == ErrorCode::NotLeaderOrFollower && !one.is_unknown)
        };
        let settled = results.iter().rposition(|result| !is_refused(result));
        let attempted = std::mem::take(&mut turn).into_iter().zip(results);
        for (number, (waiting, result)) in attempted.enumerate() {
            if Some(number) > settled && now < waiting.deadline && !shard.is_stopping() {
                turn.push(waiting);
            } else {
                waiting.finish(&shard, result);
            }
        }
    }
}

/// Sends batches to the present leader; returns one result for each.
async fn attempt(shard: &Rc<Shard>, key: LogKey, turn: &[Waiting]) -> Vec<AppendResult> {
    let fail_all = |error, is_unknown| {
        let fault = AppendFault {
            is_unknown,
            ..AppendFault::code(error)
        };
        vec![Err(fault); turn.len()]
    };
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&key.topic_id);
    let node = match topic.map_or(Route::Absent, |topic| route(shard, topic, key.partition)) {
        Route::Absent => return fail_all(ErrorCode::UnknownTopicOrPartition, false),
        Route::NoLeader => return fail_all(ErrorCode::NotLeaderOrFollower, false),
        Route::Here(_) => {
            let batches = turn
                .iter()
                .map(|one| (one.origin(shard), one.batch.clone()));
            return append_all(shard, key, batches).await;
        }
        Route::At(node) => node,
    };
    let batches = turn.iter().map(|one| (one.origin(shard), one.batch.len()));
    let request = ForwardedAppend {
        key,
        batches: batches.collect(),
    };
    let payload = match turn {
        [only] => only.batch.clone(),
        _ => turn
            .iter()
            .map(|one| &one.batch[..])
            .collect::<Vec<_>>()
            .concat()
            .into(),
    };
    match call(shard, node, request, payload, FORWARD_TIMEOUT).await {
        Ok((outcomes, _)) if outcomes.len() == turn.len() => {
            outcomes.into_iter().map(Outcome::into_result).collect()
        }
        Err(CallError::NotSent) => fail_all(ErrorCode::NotLeaderOrFollower, false),
        Ok(_) | Err(CallError::Unknown) => fail_all(ErrorCode::RequestTimedOut, true),
    }
}

/// Appends to this node's replica.
async fn append_all(
    shard: &Rc<Shard>,
    key: LogKey,
    batches: impl Iterator<Item = (Origin, Bytes)>,
) -> Vec<AppendResult> {
    let location = shard.state().try_catalog().and_then(|catalog| {
        Location::find(shard, catalog.topic_by_id(&key.topic_id)?, key.partition)
    });
    let started = batches.map(|(origin, batch)| append_here(shard, location, origin, batch));
    let started: Vec<_> = started.collect();
    let mut results = Vec::with_capacity(started.len());
    for result in started {
        results.push(result.await);
    }
    results
}

/// Serves the forwarded appends of other nodes.
pub(super) fn register(shard: &Shard) {
    serve(
        shard,
        |shard, _from, request: ForwardedAppend, mut payload: Bytes| async move {
            let batches = request.batches.into_iter();
            let batches =
                batches.map(|(origin, size)| (origin, payload.split_to(size.min(payload.len()))));
            let results = append_all(&shard, request.key, batches).await;
            (results.into_iter().map(Outcome::of).collect(), Bytes::new())
        },
    );
}

impl Outcome {
    fn of(result: AppendResult) -> Self {
        match result {
            Ok(appended) => Self::Committed {
                base_offset: appended.base_offset,
                log_append_time_ms: appended.log_append_time_ms,
                log_start_offset: appended.log_start_offset,
            },
            Err(fault) => Self::Failed {
                error: fault.error.code(),
                message: fault.message,
                is_unknown: fault.is_unknown,
            },
        }
    }

    fn into_result(self) -> AppendResult {
        match self {
            Self::Committed {
                base_offset,
                log_append_time_ms,
                log_start_offset,
            } => Ok(AppendedBatch {
                base_offset,
                log_append_time_ms,
                log_start_offset,
            }),
            Self::Failed {
                error,
                message,
                is_unknown,
            } => Err(AppendFault {
                message,
                is_unknown,
                ..AppendFault::code(ErrorCode::from_code(error))
            }),
        }
    }
}
