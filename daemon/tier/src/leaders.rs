//! What the leaders of the tiered logs say about their histories.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::leader_call::{Answered, LeaderCall, LeaderError};
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tier::TierError;
use tier::history::{Candidate, Fingerprint, Presence, Probe};
use tier::key::LogId;

use crate::limits::{CALL_TIMEOUT, LEADERS_PATIENCE, POLL_TICK};

/// Asks for the batch with an offset.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ProbeLog {
    log: LogId,
    offset: i64,
}

impl Call for ProbeLog {
    const ID: u16 = 205;
    type Response = Probe;
}

impl LeaderCall for ProbeLog {
    const LEADER_TIMEOUT: Duration = Duration::ZERO;
    const RESPONSE_TIMEOUT: Duration = CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(key_of(self.log))
    }

    async fn handle(self, _: &Rc<Shard>, partition: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        (probe(partition, self.offset).await, Vec::new())
    }
}

async fn probe(partition: &Partition, offset: i64) -> Probe {
    let mut batch = None;
    if (partition.local_start_offset()..partition.high_watermark()).contains(&offset) {
        let read = partition.read_parts(offset..offset + 1, Isolation::ReadUncommitted, 1, true);
        let pieces = read
            .await
            .map(|read| storage::join_parts(read.pieces))
            .unwrap_or_default();
        batch = pieces
            .first()
            .and_then(|piece| Fingerprint::of(piece, offset));
    }
    Probe {
        state: partition.tier_state().unwrap_or_default(),
        end_offset: partition.high_watermark(),
        batch,
    }
}

pub(crate) const fn key_of(log: LogId) -> LogKey {
    LogKey {
        topic_id: log.topic_id,
        partition: log.partition,
    }
}

/// The partitions of all tiered topics.
pub(crate) fn tiered_logs(catalog: &CatalogSnapshot) -> Vec<LogId> {
    let mut logs = Vec::new();
    for topic in catalog.topics_by_name() {
        let (topic_id, series) = (topic.topic_id, catalog.tier_series(&topic.topic_id));
        let partitions = (0..)
            .take(topic.partitions.len())
            .filter(|_| series % 2 == 1);
        logs.extend(partitions.map(|partition| LogId {
            topic_id,
            series,
            partition,
        }));
    }
    logs
}

/// `TOPIC-PARTITION`, or the id of a topic that this site does not have.
pub(crate) fn name_of(shard: &Shard, log: LogId) -> String {
    match shard.catalog().topic_by_id(&log.topic_id) {
        Some(topic) => format!("{}-{}", topic.name, log.partition),
        None => format!(
            "the topic with the id {:032x}",
            u128::from_be_bytes(log.topic_id)
        ),
    }
}

/// All logs of this broker or cluster.
pub(crate) struct Leaders<'a> {
    shard: &'a Rc<Shard>,
    /// Until when a log without a leader is waited for.
    deadline: Duration,
    /// Such a log is an error then, rather than left out.
    needs_all: bool,
}

impl<'a> Leaders<'a> {
    pub(crate) fn new(shard: &'a Rc<Shard>, needs_all: bool) -> Self {
        Self {
            shard,
            deadline: shard.clock().now() + LEADERS_PATIENCE,
            needs_all,
        }
    }
}

impl Candidate for Leaders<'_> {
    fn presence(&self, log: LogId) -> Presence {
        Presence::of(&self.shard.catalog(), log)
    }

    async fn probe(&self, log: LogId, offset: i64) -> Result<Option<Probe>, TierError> {
        loop {
            match daemon_node::call_leader(self.shard, ProbeLog { log, offset }, Bytes::new()).await
            {
                Ok((probe, _)) => return Ok(Some(probe)),
                Err(LeaderError::Absent) => return Ok(None),
                Err(_) if self.shard.clock().now() < self.deadline => task::sleep(POLL_TICK).await,
                Err(_) if !self.needs_all => return Ok(None),
                Err(error) => {
                    let name = name_of(self.shard, log);
                    return Err(TierError::Local(format!("{name}: {error}")));
                }
            }
        }
    }
}

/// One log, on its leader.
pub(crate) struct OwnLog<'a>(pub(crate) &'a Partition);

impl Candidate for OwnLog<'_> {
    fn presence(&self, _log: LogId) -> Presence {
        Presence::Live
    }

    async fn probe(&self, _log: LogId, offset: i64) -> Result<Option<Probe>, TierError> {
        Ok(Some(probe(self.0, offset).await))
    }
}
