//! A new leader finds out whether it has missed a transform of its topic.
//!
//! A deployment succeeds only when the leader and a majority of the replicas of each input
//! partition have it. A later leader asks a majority of its voters, so one of them knows. That
//! needs no controller, and a topic without a transform waits for one round trip at most.
//!
//! Invariants        1. a report counts only if it was requested after the leadership began.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kafka_lite::primitive::Uuid;
use node::partition::Partition;
use node::peers::{self, Call};
use node::shard::Shard;
use runtime::memory_budget::MemoryBudget;
use runtime::task;
use serde::{Deserialize, Serialize};
use storage::disk::Clock;
use transform::Place;

use super::limits::{BACKOFF, REPORT_TIMEOUT};
use super::{TransformService, status};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct ReportCall;

impl Call for ReportCall {
    const ID: u16 = 82;
    type Response = Report;
}

/// The transforms that a node has applied.
#[derive(Debug, Serialize, Deserialize)]
struct Report {
    /// Version of its catalog at the last change of a transform.
    version: u64,
    /// The topics with a transform on ingest or on a mirror.
    topics: Vec<String>,
}

/// Serves the calls of other nodes.
pub(crate) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, ReportCall, _| async move {
        let version = status::version(&shard);
        let all = shard.service::<TransformService>().all();
        let inline = all.iter().filter(|one| one.definition().on != Place::Topic);
        let topics = inline.map(|one| one.definition().input_topic.clone());
        let topics = topics.collect();
        (Report { version, topics }, Bytes::new())
    });
}

/// One leadership.
#[derive(Clone, Copy)]
struct Takeover {
    term: u32,
    /// When it was first seen, on the shard's clock; `None` once it is confirmed.
    unconfirmed_since: Option<Duration>,
}

/// The leaderships of a shard that have other replicas.
pub(super) struct Takeovers {
    partitions: RefCell<BTreeMap<(Uuid, i32), Takeover>>,
    /// The last report of each node, and when it was requested. One serves many partitions.
    reports: RefCell<BTreeMap<i32, (Duration, Report)>>,
    /// Held while reports are requested.
    lock: Rc<MemoryBudget>,
}

impl Default for Takeovers {
    fn default() -> Self {
        Self {
            partitions: RefCell::default(),
            reports: RefCell::default(),
            lock: MemoryBudget::new("transform_reports", 1),
        }
    }
}

impl Takeovers {
    /// Since when this shard leads the partition and may lack one of its transforms.
    pub(super) fn unconfirmed_since(
        &self,
        shard: &Shard,
        partition: &Partition,
    ) -> Option<Duration> {
        if !shard.is_clustered() {
            return None;
        }
        let term = partition.leadership()?.term;
        let mut partitions = self.partitions.borrow_mut();
        if let Some(known) = partitions
            .get(&key(partition))
            .filter(|one| one.term == term)
        {
            return known.unconfirmed_since;
        }
        // A build of protocol version 1 does not report, and must not stop writes in an upgrade.
        let must_ask = partition.has_peers() && shard.catalog().protocol_version() > 1;
        let unconfirmed_since = must_ask.then(|| shard.clock().now());
        let takeover = Takeover {
            term,
            unconfirmed_since,
        };
        partitions.insert(key(partition), takeover);
        unconfirmed_since
    }

    pub(super) fn forget(&self, partition: &Partition) {
        self.partitions.borrow_mut().remove(&key(partition));
    }

    /// Waits until this shard has the transforms of the partition, or does not lead it.
    ///
    /// Errors: what is missing at the deadline, which is on the shard's clock.
    pub(super) async fn confirm(
        &self,
        shard: &Rc<Shard>,
        partition: &Partition,
        deadline: Duration,
    ) -> Result<(), &'static str> {
        let mut has_asked = false;
        while let Some(since) = self.unconfirmed_since(shard, partition) {
            let wanted = self.wanted_version(shard, partition, since);
            if wanted.is_some_and(|version| version <= status::version(shard)) {
                if let Some(takeover) = self.partitions.borrow_mut().get_mut(&key(partition)) {
                    takeover.unconfirmed_since = None;
                }
            } else if shard.clock().now() >= deadline {
                return Err(match wanted {
                    Some(_) => {
                        "this node has not received the latest deployment from the controller"
                    }
                    None => "the other replicas have not reported their transforms",
                });
            } else if wanted.is_some() || std::mem::take(&mut has_asked) {
                task::sleep(BACKOFF.0).await;
            } else {
                self.request_reports(shard, partition, since).await;
                has_asked = true;
            }
        }
        Ok(())
    }

    /// The version that this shard needs; `None` until a majority of the voters has reported.
    fn wanted_version(&self, shard: &Shard, partition: &Partition, since: Duration) -> Option<u64> {
        let reports = self.reports.borrow();
        let fresh = || reports.iter().filter(|(_, (at, _))| *at >= since);
        let is_known = |node: &&i32| {
            **node == shard.node_id() || fresh().any(|(reporter, _)| reporter == *node)
        };
        let has_majority = |side: &Vec<i32>| {
            side.is_empty() || 2 * side.iter().filter(is_known).count() > side.len()
        };
        let topic: &str = partition.topic();
        let versions = fresh()
            .filter(|(_, (_, report))| report.topics.iter().any(|one| one == topic))
            .map(|(_, (_, report))| report.version);
        let is_complete = partition.voters().iter().all(has_majority);
        is_complete.then(|| versions.max().unwrap_or(0))
    }

    /// Asks the other voters, until a majority has responded.
    async fn request_reports(&self, shard: &Rc<Shard>, partition: &Partition, since: Duration) {
        let _lock = self.lock.reserve(1).await;
        let (asked_at, mut nodes) = (shard.clock().now(), partition.voters().concat());
        nodes.sort_unstable();
        nodes.dedup();
        let ask = |node: i32| async move {
            let called = peers::call(shard, node, ReportCall, Bytes::new(), REPORT_TIMEOUT);
            (node, called.await)
        };
        let others = nodes.into_iter().filter(|node| *node != shard.node_id());
        let mut calls: FuturesUnordered<_> = others.map(ask).collect();
        while self.wanted_version(shard, partition, since).is_none()
            && let Some((node, outcome)) = calls.next().await
        {
            if let Ok((report, _)) = outcome {
                self.reports.borrow_mut().insert(node, (asked_at, report));
            }
        }
    }
}

fn key(partition: &Partition) -> (Uuid, i32) {
    (partition.topic_id(), partition.index())
}
