//! Appends with an `Idempotency-Key`, which the leader compares with the device's watermark.
//!
//! Invariant         a leader has one batch of a device in progress. Until it is appended, its
//!                   watermark is not in the log: it may wait for a transform or for disk space.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http_api::idempotency::{Admission, admit, has_other_keys};
use http_api::outcome::Outcome;
use kafka_lite::catalog::{CatalogSnapshot, Topic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::DecompressLimits;
use node::append::{Location, append_request, own_request};
use node::leader_call::{Answered, LeaderCall, LeaderError};
use node::partition::{AppendFault, AppendRequest, Author, Partition};
use node::peers::Call;
use node::shard::Shard;
use runtime::promise::promise;
use runtime::task;
use serde::{Deserialize, Serialize};
use storage::disk::Clock;
use storage::{LogKey, Urgency};

use crate::HttpService;
use crate::limits::{COMMIT_TIMEOUT, LEADER_TIMEOUT, RETRY_PAUSE};
use crate::write::{is_not_leader, outcome_of};

/// The devices that have a batch in progress on this shard, with its partition.
#[derive(Default)]
pub(crate) struct Appending(RefCell<BTreeSet<(LogKey, i64)>>);

/// The payload is the batch.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AppendOnce {
    key: LogKey,
    producer_id: i64,
    counter: i64,
    #[serde(deserialize_with = "Urgency::if_present")]
    urgency: Urgency,
}

impl Call for AppendOnce {
    const ID: u16 = 180;
    type Response = Outcome;
}

impl LeaderCall for AppendOnce {
    const LEADER_TIMEOUT: Duration = LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = COMMIT_TIMEOUT;
    /// It is, but the client repeats it: a later refusal must not hide an attempt that may commit.
    const IS_IDEMPOTENT: bool = false;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(self.key)
    }

    async fn handle(
        self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        batch: Bytes,
    ) -> Answered<Self> {
        (self.append(shard, partition, batch).await, Vec::new())
    }

    /// Each response rests on a batch that is committed.
    fn needs_confirmation(&self) -> bool {
        false
    }

    fn is_not_leader(outcome: &Outcome) -> bool {
        is_not_leader(outcome)
    }
}

impl AppendOnce {
    async fn append(&self, shard: &Rc<Shard>, partition: &Rc<Partition>, batch: Bytes) -> Outcome {
        let appending = &shard.service::<HttpService>().appending.0;
        let (id, deadline) = (self.producer_id, shard.clock().now() + LEADER_TIMEOUT);
        let term = loop {
            let Some(leadership) = partition.leadership() else {
                return refused(ErrorCode::NotLeaderOrFollower);
            };
            let (stored, base_offset) = (
                partition.producer_watermark(id),
                partition.last_base_offset(id),
            );
            match admit(self.counter, stored, partition.high_watermark()) {
                Admission::Duplicate => {
                    let offset = base_offset.unwrap_or(-1);
                    return match Box::pin(differs(shard, partition, offset, &batch)).await {
                        true => Outcome::Stale(self.counter),
                        false => Outcome::Duplicate(offset),
                    };
                }
                Admission::Stale(counter) => return Outcome::Stale(counter),
                Admission::Append if appending.borrow_mut().insert((self.key, id)) => {
                    break leadership.term;
                }
                Admission::Append | Admission::Pending if shard.clock().now() >= deadline => {
                    let cause = "an earlier request of this device is not committed yet";
                    return Outcome::Unknown(cause.to_owned());
                }
                Admission::Append | Admission::Pending => task::sleep(RETRY_PAUSE).await,
            }
        };
        let request = AppendRequest {
            term: Some(term),
            urgency: self.urgency,
            ..own_request(shard, Author::HttpClient, batch)
        };
        let (fulfil, result) = promise();
        append_request(shard, Location::of(shard, partition), request, |one| {
            fulfil.fulfil(one)
        });
        let result = result.await;
        appending.borrow_mut().remove(&(self.key, id));
        outcome_of(result)
    }
}

/// Whether a retry is known to have records that the batch at this offset lacks. Only records of a
/// topic with several partitions can have moved, and a transform may have changed the stored ones.
async fn differs(shard: &Rc<Shard>, partition: &Partition, offset: i64, retry: &[u8]) -> bool {
    let name = partition.topic();
    let has_several = shard
        .catalog()
        .topic(name)
        .is_some_and(|one| one.partitions.len() > 1);
    if !has_several
        || offset < partition.first_offset()
        || node::ingest::is_name_transformed(shard, name)
    {
        return false;
    }
    let _memory = shard.budgets().reserve_first_batch(0, 1).await;
    let limits = DecompressLimits {
        output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
    };
    let read = partition.try_read_stable(offset..offset + 1, 1).await;
    let pieces = read.ok().flatten().unwrap_or_default();
    pieces
        .first()
        .is_some_and(|stored| has_other_keys(retry, stored, &limits))
}

/// Appends a batch that carries this producer id and counter, unless its partition has it.
pub(crate) async fn append(
    shard: &Rc<Shard>,
    (topic, partition): (&Topic, i32),
    (producer_id, counter): (i64, i64),
    batch: Bytes,
    urgency: Urgency,
) -> Outcome {
    let key = LogKey {
        topic_id: topic.topic_id,
        partition,
    };
    let call = AppendOnce {
        key,
        producer_id,
        counter,
        urgency,
    };
    match node::call_leader(shard, call, batch).await {
        Ok((outcome, _)) => outcome,
        Err(LeaderError::Absent) => refused(ErrorCode::UnknownTopicOrPartition),
        Err(LeaderError::NotSent) => refused(ErrorCode::NotLeaderOrFollower),
        Err(error @ LeaderError::Unknown(_)) => Outcome::Unknown(error.to_string()),
    }
}

fn refused(code: ErrorCode) -> Outcome {
    outcome_of(Err(AppendFault::code(code)))
}
