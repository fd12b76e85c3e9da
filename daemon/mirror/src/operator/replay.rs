//! `sluice mirror replay`: the leader of each partition sets its lanes back.
//!
//! Invariants        1. a partition is reported as queued only when its request is durable.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_config::remote_cause::STILL_CONFIRMING;
use daemon_node::leader_call::{Answered, LeaderCall, LeaderError, serve_leader};
use daemon_node::partition::Partition;
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_node_base::limits::PARTITIONS_PER_STEP;
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, TopicId};
use mirror::Resend;
use mirror_state::SourceKey;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;
use tracing::info;

use crate::base::limits::{
    MIRROR_CALL_TIMEOUT, MIRROR_DESCRIBE_TIMEOUT, MIRROR_LEADER_TIMEOUT, MIRROR_REPLAY_TIMEOUT,
};
use crate::base::{now, source_key};
use crate::forward::Forwarders;
use crate::forward::retry::wait_for_loading;
use crate::forward::runner::Runner;

const NOT_FORWARDED: &str = "its leader does not forward it";

const UNKNOWN_OUTCOME: &str =
    "no confirmation in time; `sluice mirror status` shows whether it has started";

/// Where a replay starts in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplayStart {
    /// At this offset, or at the log start if that is higher.
    Offset(i64),
    /// At the first record with at least this corrected time, ms since 1970.
    Timestamp(i64),
}

/// The request for one partition.
#[derive(Clone, Serialize, Deserialize)]
pub struct Replay {
    /// The name of the mirror.
    pub mirror: String,
    /// The source topic.
    pub topic_id: TopicId,
    /// Its partition.
    pub partition: i32,
    /// Where it starts.
    pub from: ReplayStart,
    /// Only the amount is wanted.
    pub is_dry_run: bool,
}

/// What a request adds to the records that the mirror sends.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Queued {
    /// First offset that the gateway still has.
    pub log_start_offset: i64,
    /// First offset that is sent again.
    pub first_offset: i64,
    /// Exclusive end of those.
    pub end_offset: i64,
    /// Their stored size, estimated.
    pub bytes: u64,
    /// The offsets between the first and the end that are not sent. Between nodes this is the
    /// payload of the response, which release 0.7.0 does not have.
    #[serde(skip)]
    pub skipped_count: i64,
}

impl Call for Replay {
    const ID: u16 = 67;
    type Response = Result<Queued, String>;
}

impl LeaderCall for Replay {
    const LEADER_TIMEOUT: Duration = MIRROR_LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = MIRROR_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = false;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(LogKey {
            topic_id: self.topic_id,
            partition: self.partition,
        })
    }

    async fn handle(self, shard: &Rc<Shard>, led: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let queued = self.queue(shard, led).await;
        let skipped_count = queued.as_ref().map_or(0, |queued| queued.skipped_count);
        (
            queued,
            vec![Bytes::copy_from_slice(&skipped_count.to_be_bytes())],
        )
    }
}

impl Replay {
    async fn queue(self, shard: &Rc<Shard>, partition: &Rc<Partition>) -> Result<Queued, String> {
        let resend = match self.from == ReplayStart::LOST {
            true => Resend::Lost,
            false => Resend::From(self.from.find(partition).await?),
        };
        let (forwarders, key) = (Forwarders::of(shard), source_key(partition));
        let forwarding = wait_for_loading(|| {
            let runner = forwarders.runner(&self.mirror)?;
            let source = runner.sources.active(key)?;
            runner.inspect(|mirror, _| mirror.replay_ranges(key, resend))?;
            Some((runner, source.leadership))
        });
        let (runner, leadership) = forwarding.await.ok_or(NOT_FORWARDED)?;
        if resend == Resend::Lost {
            check_target(shard, &runner, key).await?;
        }
        let ranges = runner.inspect(|mirror, _| mirror.replay_ranges(key, resend));
        let ranges = ranges.ok_or(NOT_FORWARDED)?;
        let queued = Queued::of(partition, resend, &ranges);
        if self.is_dry_run || ranges.is_empty() {
            return Ok(queued);
        }
        info!(mirror = %self.mirror, ?partition, offsets = ?ranges, "replaying");
        runner.input(|mirror, now| mirror.handle_replay(now, key, resend));
        let stored = wait_for_loading(|| {
            let is_stored = runner.inspect(|mirror, _| mirror.is_replay_stored(key));
            (is_stored && partition.leadership() == Some(leadership)).then_some(queued)
        });
        stored.await.ok_or_else(|| UNKNOWN_OUTCOME.to_owned())
    }
}

/// Fails unless the centre says whether the target is compacted. Only then is it known whether the
/// records after the lost ones must be sent again too.
async fn check_target(shard: &Shard, runner: &Rc<Runner>, key: SourceKey) -> Result<(), String> {
    if let Some(target) = runner.inspect(|mirror, _| mirror.unconfirmed_target(key)) {
        return Err(format!(
            "nothing is sent, because {STILL_CONFIRMING} what the centre has of topic {target}; \
             repeat the command when the link has been up for 15 seconds"
        ));
    }
    let Some(target) = runner.inspect(|mirror, _| mirror.target_of_lost_records(key)) else {
        return Ok(());
    };
    let is_denied =
        |since| runner.inspect(|mirror, _| mirror.is_description_denied(&target, since));
    let asked_at = now(shard).monotonic;
    let described = wait_for_loading(|| {
        let mut is_open = false;
        runner.input(|mirror, now| is_open = mirror.describe_target(now, &target, asked_at));
        (!is_open || is_denied(asked_at).is_some()).then_some(())
    });
    // During a pause or an outage, the last response counts.
    let _is_in_time = task::timeout(MIRROR_DESCRIBE_TIMEOUT, described)
        .await
        .is_ok();
    let (obstacle, remedy) = match is_denied(Duration::ZERO) {
        Some(false) => return Ok(()),
        Some(true) => (
            "the site lacks the right describe-configs on",
            "grant it there",
        ),
        None => ("the centre has not described", "wait until the link is up"),
    };
    let first_lost = runner.inspect(|mirror, _| mirror.first_lost(key));
    Err(format!(
        "nothing is sent, because {obstacle} topic {target}, which may be compacted; {remedy} and \
         repeat the command, or use `--partition {} --from offset:{}`, which also repeats all \
         later records",
        key.partition,
        first_lost.unwrap_or(0),
    ))
}

impl ReplayStart {
    /// Stands for the records that the centre has lost.
    pub const LOST: Self = Self::Offset(i64::MAX);

    pub(crate) async fn find(self, partition: &Rc<Partition>) -> Result<i64, String> {
        let end = partition.high_watermark();
        match self {
            Self::Offset(offset) => Ok(offset.min(end)),
            Self::Timestamp(timestamp) => {
                let found = partition.offset_at_true_time(timestamp, end).await;
                found.map_err(|error| format!("failed to search the log: {error}"))
            }
        }
    }
}

impl Queued {
    fn of(partition: &Partition, resend: Resend, ranges: &[Range<i64>]) -> Self {
        let start = match resend {
            Resend::From(offset) => offset.max(partition.first_offset()),
            Resend::Lost => partition.high_watermark(),
        };
        let first_offset = ranges.first().map_or(start, |range| range.start);
        let end_offset = ranges.last().map_or(start, |range| range.end);
        let count: i64 = ranges.iter().map(|range| range.end - range.start).sum();
        let bytes = |range: &Range<i64>| {
            let later_bytes = partition.bytes_from(range.end);
            partition
                .bytes_from(range.start)
                .saturating_sub(later_bytes)
        };
        Self {
            log_start_offset: partition.first_offset(),
            first_offset,
            end_offset,
            bytes: ranges.iter().map(bytes).sum(),
            skipped_count: end_offset - first_offset - count,
        }
    }

    /// The number of offsets that are sent again.
    #[must_use]
    pub fn record_count(&self) -> u64 {
        u64::try_from(self.end_offset - self.first_offset - self.skipped_count).unwrap_or(0)
    }
}

/// Serves the requests of other nodes.
pub(crate) fn serve(shard: &Shard) {
    serve_leader::<Replay>(shard);
}

/// Sends the requests to their leaders at once; returns each partition and its outcome.
pub async fn queue(shard: &Rc<Shard>, requests: Vec<Replay>) -> Vec<(i32, Result<Queued, String>)> {
    let start = |request: Replay| {
        let (shard, partition) = (Rc::clone(shard), request.partition);
        task::spawn_joinable(async move {
            let called = daemon_node::call_leader(&shard, request, Bytes::new());
            let outcome = match task::timeout(MIRROR_REPLAY_TIMEOUT, called).await {
                Ok(Ok((queued, payload))) => queued.map(|queued| Queued {
                    skipped_count: payload.concat().try_into().map_or(0, i64::from_be_bytes),
                    ..queued
                }),
                Ok(Err(LeaderError::Unknown(_))) | Err(_) => Err(UNKNOWN_OUTCOME.to_owned()),
                Ok(Err(error)) => Err(error.to_string()),
            };
            (partition, outcome)
        })
    };
    let mut calls = Vec::with_capacity(requests.len());
    for (request, number) in requests.into_iter().zip(1_usize..) {
        calls.push(start(request));
        if number.is_multiple_of(PARTITIONS_PER_STEP) {
            shard.yield_now().await;
        }
    }
    let mut outcomes = Vec::new();
    for call in calls {
        outcomes.push(call.await);
    }
    outcomes
}
