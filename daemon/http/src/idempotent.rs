//! Appends with an `Idempotency-Key`, which the leader compares with the device's watermark.
//!
//! Invariant         a leader has one batch of a device in progress. Until it is appended, its
//!                   watermark is not in the log: it may wait for a transform or for disk space.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::append::{Location, append_request, own_request};
use daemon_node::leader_call::{Answered, LeaderCall, LeaderError};
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, AppendRequest, Author};
use daemon_runtime::promise::promise;
use daemon_runtime::task;
use http_api::idempotency::{Admission, Comparison, admit};
use http_api::outcome::Outcome;
use kafka_lite::catalog::{CatalogSnapshot, Topic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchHeader, DecompressLimits};
use kafka_lite::wall_clock::ClockTag;
use serde::{Deserialize, Deserializer, Serialize};
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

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
    /// The client has set the timestamps of the batch.
    #[serde(deserialize_with = "false_if_absent")]
    has_own_timestamps: bool,
}

/// The call of an older node ends before that field.
fn false_if_absent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(bool::deserialize(deserializer).unwrap_or_default())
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
                    return Box::pin(self.compare(shard, partition, offset, &batch)).await;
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

    /// The outcome of a batch whose counter is that of the batch at `offset`. It is a success only
    /// if the log shows its records, because a sensor may have lost its counter.
    async fn compare(
        &self,
        shard: &Rc<Shard>,
        partition: &Partition,
        offset: i64,
        batch: &Bytes,
    ) -> Outcome {
        if offset < partition.first_offset() {
            return Outcome::Stale(self.counter);
        }
        let transformed = match daemon_node::ingest::preview(shard, partition.topic(), batch) {
            Some(preview) => preview.await.ok().flatten(),
            None => None,
        };
        let _memory = shard.budgets().reserve_first_batch(0, 1).await;
        let read = partition.try_read(offset..offset + 1, Isolation::ReadUncommitted, 1);
        let stored = match read.await {
            Ok(Some(records)) => records.pieces.into_iter().next().unwrap_or_default(),
            Ok(None) => {
                return Outcome::Unknown("the earlier batch is being downloaded".to_owned());
            }
            Err(_) => return Outcome::Stale(self.counter),
        };
        let catalog = shard.catalog();
        let topic = catalog.topic(partition.topic());
        let partition_count = topic.map_or(1, |topic| topic.partitions.len());
        let comparison = Comparison {
            producer_id: self.producer_id,
            partition: self.key.partition,
            partition_count: i32::try_from(partition_count).unwrap_or(i32::MAX),
            has_own_timestamps: self.has_own_timestamps,
            limits: DecompressLimits {
                output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
            },
        };
        // The transform may be newer than the stored batch.
        let mut forms = transformed.iter().chain([batch]);
        match forms.any(|form| comparison.is_retry(form, &stored)) {
            true => Outcome::Duplicate(offset),
            false => Outcome::Stale(self.counter),
        }
    }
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
        has_own_timestamps: BatchHeader::decode(&batch)
            .is_ok_and(|header| header.clock_tag() == ClockTag::NONE),
    };
    match daemon_node::call_leader(shard, call, batch).await {
        Ok((outcome, _)) => outcome,
        Err(LeaderError::Absent) => refused(ErrorCode::UnknownTopicOrPartition),
        Err(LeaderError::NotSent) => refused(ErrorCode::NotLeaderOrFollower),
        Err(error @ LeaderError::Unknown(_)) => Outcome::Unknown(error.to_string()),
    }
}

fn refused(code: ErrorCode) -> Outcome {
    outcome_of(Err(AppendFault::code(code)))
}
