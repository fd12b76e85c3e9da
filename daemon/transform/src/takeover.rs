//! Asks the other replicas for their transforms, by the rules of [`transform::takeover`].

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use bytes::Bytes;
use daemon_node::partition::Partition;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kafka_lite::primitive::Uuid;
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use transform::Place;
use transform::takeover::{self, Report};

use super::limits::{BACKOFF, REPORT_TIMEOUT};
use super::{TransformService, status};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct ReportCall;

impl Call for ReportCall {
    const ID: u16 = 82;
    type Response = Report;
}

/// Serves the calls of other nodes.
pub(crate) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, ReportCall, _| async move {
        let version = status::version(&shard);
        let all = shard.service::<TransformService>().all();
        let definitions = all.iter().map(|running| running.definition());
        let inline = definitions.filter(|it| it.on != Place::Topic || it.removes_members());
        let topics = inline.map(|definition| definition.input_topic.clone());
        let topics = topics.collect();
        (Report { version, topics }, Bytes::new())
    });
}

/// The leaderships of a shard that have other replicas.
pub(super) struct Takeovers {
    state: RefCell<takeover::Takeovers>,
    /// Held while reports are requested.
    lock: Rc<MemoryBudget>,
}

impl Default for Takeovers {
    fn default() -> Self {
        Self {
            state: RefCell::default(),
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
        let mut state = self.state.borrow_mut();
        state.unconfirmed_since(key(partition), term, || {
            partition.has_peers().then(|| shard.clock().now())
        })
    }

    pub(super) fn forget(&self, partition: &Partition) {
        let mut state = self.state.borrow_mut();
        state.handle_leadership_lost(key(partition));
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
                self.state.borrow_mut().handle_confirmed(key(partition));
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
        let (state, topic) = (self.state.borrow(), &**partition.topic());
        state.wanted_version((topic, since), shard.node_id(), &partition.voters())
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
                self.state
                    .borrow_mut()
                    .handle_report(node, asked_at, report);
            }
        }
    }
}

fn key(partition: &Partition) -> (Uuid, i32) {
    (partition.topic_id(), partition.index())
}
