//! Forwarded batches at their leader, and the calls that bring them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use cluster::forward::{ChainPosition, Sequence};
use daemon_node_base::ShardId;
use daemon_node_base::append::{
    AppendFault, AppendObserver, AppendRequest, AppendResult, AppendedBatch, Author,
};
use daemon_runtime::promise::Promise;
use kafka_lite::error_code::ErrorCode;
use serde::{Deserialize, Serialize};
use storage_journal::flush::Urgency;
use storage_segments::log_key::LogKey;

use super::accepted::{self, WANTS_REPORTS, key_of};
use super::not_leader;
use crate::append::{Appends, Location, own_request, verdict};
use crate::peers::{Call, serve};
use crate::shard::{CallAnswer, Shard};

/// A node and one of its shards.
pub(super) type Sender = (i32, ShardId);

/// The author of a batch, and its fence if it has one.
pub(super) type Origin = (Author, Option<u64>);

/// Batches for one partition; the payload holds them one after the other.
#[derive(Serialize, Deserialize)]
pub(super) struct ForwardedAppend {
    pub(super) key: LogKey,
    /// Author, fence and size of each.
    pub(super) batches: Vec<(Origin, usize)>,
}

/// A [`ForwardedAppend`] that may be sent before the previous one has its response.
#[derive(Serialize, Deserialize)]
pub(super) struct ChainedAppend {
    pub(super) append: ForwardedAppend,
    pub(super) shard: ShardId,
    pub(super) position: ChainPosition,
    pub(super) urgency: Urgency,
}

impl Call for ChainedAppend {
    const ID: u16 = 2;
    type Response = Vec<Outcome>;
}

/// An [`AppendResult`] on the wire.
#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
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

/// Serves the forwarded appends of other nodes.
pub(in crate::peers) fn register(shard: &Shard) {
    accepted::register(shard);
    serve(shard, |shard, from, request: ChainedAppend, payload| {
        let chain = ((from, request.shard), request.position);
        respond(
            request
                .append
                .append(&shard, chain, payload, request.urgency),
        )
    });
}

async fn respond(results: Promise<Vec<AppendResult>>) -> (Vec<Outcome>, Bytes) {
    (
        results.await.into_iter().map(Outcome::of).collect(),
        Bytes::new(),
    )
}

impl ForwardedAppend {
    fn append(
        self,
        shard: &Rc<Shard>,
        chain: (Sender, ChainPosition),
        mut payload: Bytes,
        urgency: Urgency,
    ) -> Promise<Vec<AppendResult>> {
        let batches = self.batches.into_iter();
        let batches =
            batches.map(|(origin, size)| (origin, payload.split_to(size.min(payload.len()))));
        let batches = batches.collect();
        let wants_reports = payload.starts_with(WANTS_REPORTS);
        append_all(shard, self.key, chain, batches, urgency, wants_reports)
    }
}

/// Appends to this node's replica, in the order of the calls.
pub(super) fn append_all(
    shard: &Rc<Shard>,
    key: LogKey,
    chain: (Sender, ChainPosition),
    batches: Vec<(Origin, Bytes)>,
    urgency: Urgency,
    wants_reports: bool,
) -> Promise<Vec<AppendResult>> {
    let location = shard.state().try_catalog().and_then(|catalog| {
        Location::find(shard, catalog.topic_by_id(&key.topic_id)?, key.partition)
    });
    let location = location.filter(|_| !batches.is_empty());
    shard.call_with(
        location.map_or_else(|| shard.id(), |one| one.shard),
        move |owner, answer| {
            let results = vec![Err(not_leader()); batches.len()];
            let chains = &owner.peers().forwards.chains;
            let (sender, position) = chain;
            let sequence =
                location.and_then(|_| chains.borrow_mut().admit((sender, key), position));
            let Some((location, sequence)) = location.zip(sequence) else {
                return answer.send(owner, results);
            };
            let collector = Rc::new(Collector {
                shard: Rc::clone(owner),
                sequence: sequence.clone(),
                reported_call: wants_reports.then_some(chain),
                missing: Cell::new(batches.len()),
                results: RefCell::new(results),
                answer: Cell::new(Some(answer)),
            });
            let mut appends = Appends::new(owner, collector);
            for (number, ((author, fence), batch)) in batches.into_iter().enumerate() {
                let request = AppendRequest {
                    fence,
                    urgency,
                    sequence: Some(sequence.clone()),
                    ..own_request(owner, author, batch)
                };
                appends.add(number, location, request);
            }
            appends.send();
        },
    )
}

/// Collects the results of one call. It runs on the partition's shard, so that a failure aborts the
/// chain before the next batch is appended.
struct Collector {
    shard: Rc<Shard>,
    sequence: Sequence,
    reported_call: Option<(Sender, ChainPosition)>,
    missing: Cell<usize>,
    results: RefCell<Vec<AppendResult>>,
    answer: Cell<Option<CallAnswer<Vec<AppendResult>>>>,
}

impl AppendObserver for Collector {
    fn handle_accepted(&self, number: usize, batch: &Bytes) {
        if let Some((sender, position)) = self.reported_call {
            accepted::report(&self.shard, sender, key_of(position, number), batch.clone());
        }
    }

    fn handle_append(&self, number: usize, result: AppendResult) {
        self.sequence.handle_verdict(verdict(&result));
        if let Some(slot) = self.results.borrow_mut().get_mut(number) {
            *slot = result;
        }
        if self.missing.replace(self.missing.get() - 1) == 1
            && let Some(answer) = self.answer.take()
        {
            answer.send(&self.shard, self.results.take());
        }
    }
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

    pub(super) fn into_result(self) -> AppendResult {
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
