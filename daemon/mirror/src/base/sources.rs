//! The partitions that one mirror or downlink works on, each for one leadership.
//!
//! A partition is claimed at the state keeper before anything is sent. When its leadership ends,
//! its place stays taken until its reads and writes have finished, so that none of their results
//! reaches the lanes of a later leadership.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster::Leadership;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use mirror_state::SourceKey;
use mirror_state::progress::{Claimed, StateRequest, StateResponse};
use storage_segments::notify::unless;
use tracing::warn;

use crate::base::BaseState;
use crate::base::limits::{MIRROR_CLAIM_RETRY, MIRROR_WATCH_PAUSE};
use crate::base::state;

/// One partition during one leadership. A task that works on it holds a reference.
pub(crate) struct Source {
    pub(crate) key: SourceKey,
    pub(crate) partition: Rc<Partition>,
    pub(crate) leadership: Leadership,
    /// The state machine has it.
    pub(crate) is_active: Cell<bool>,
    /// Its mirror has stopped.
    pub(crate) stop: Step,
    /// Whether the next read waits for a check of its schema ids.
    pub(crate) pacing: Cell<Pacing>,
}

/// Whether the next read of a partition waits, so that more records share a check.
#[derive(Clone, Copy, Default)]
pub(crate) enum Pacing {
    /// The last read needed no check, or was part of a backlog.
    #[default]
    Immediate,
    /// The last read needed a check for a few records, those below `end`. Reading them again, as
    /// after a registration, does not wait.
    Paused { end: i64 },
    /// A read has waited and then found no slot. Its records are those below `end`.
    Waited { end: i64, committed_by: Duration },
}

/// The sources of one state machine.
#[derive(Default)]
pub(crate) struct Sources(RefCell<BTreeMap<SourceKey, Rc<Source>>>);

impl Source {
    /// Whether the leadership has ended, or the mirror has stopped.
    pub(crate) fn is_deposed(&self) -> bool {
        self.stop.is_taken() || self.partition.leadership() != Some(self.leadership)
    }

    pub(crate) async fn wait_until_deposed(&self) {
        unless(
            self.stop.taken(),
            self.partition.wait_until_deposed(self.leadership),
        )
        .await;
    }

    pub(crate) fn epoch(&self) -> i32 {
        i32::try_from(self.leadership.term).unwrap_or(i32::MAX)
    }

    /// The offset at which the first leader epoch after `epoch` begins; `None` if all are later.
    pub(crate) fn end_of_epoch(&self, epoch: u32) -> Option<i64> {
        let is_known = self.partition.end_offset_of_term(epoch).is_some();
        let may_be_evicted = self.partition.tier_state().is_some();
        (is_known || may_be_evicted).then(|| self.partition.end_of_epoch(epoch))
    }

    /// Fences earlier leaders and returns how far they got; `None` if the leadership ends first.
    pub(crate) async fn claim(
        &self,
        shard: &Rc<Shard>,
        mirror: &str,
        centre_topic: Option<String>,
    ) -> Option<Claimed> {
        let claim = StateRequest::Claim {
            mirror: mirror.to_owned(),
            source: (self.key.topic_id.0, self.key.partition),
            epoch: self.epoch(),
            centre_topic,
        };
        loop {
            let response = state::request(shard, claim.clone()).await;
            if self.is_deposed() {
                return None;
            }
            if let Some(StateResponse::Claimed {
                records,
                is_downlink,
                may_be_outdated,
                sent_by_others,
            }) = response
            {
                let claimed = Claimed {
                    may_be_outdated,
                    sent_by_others,
                    ..Claimed::decode(&records, is_downlink)
                };
                for fault in &claimed.faults {
                    warn!(mirror, partition = ?self.partition, "{fault}");
                }
                return Some(claimed);
            }
            task::sleep(MIRROR_CLAIM_RETRY).await;
        }
    }
}

impl Sources {
    /// Takes the place of `key`, if this shard leads the partition and the place is free.
    pub(crate) fn reserve(&self, key: SourceKey, partition: &Rc<Partition>) -> Option<Rc<Source>> {
        if self.0.borrow().contains_key(&key) {
            return None;
        }
        let source = Rc::new(Source {
            key,
            partition: Rc::clone(partition),
            leadership: partition.leadership()?,
            is_active: Cell::new(false),
            stop: Step::default(),
            pacing: Cell::default(),
        });
        self.0.borrow_mut().insert(key, Rc::clone(&source));
        Some(source)
    }

    /// Frees a place when no task refers to the source any more.
    pub(crate) async fn release(&self, shard: &Shard, source: Rc<Source>) {
        // This reference and the map's.
        while Rc::strong_count(&source) > 2 {
            // Boxed, because a timer would double the task of each partition.
            Box::pin(task::sleep(MIRROR_WATCH_PAUSE)).await;
        }
        self.0.borrow_mut().remove(&source.key);
        if source.is_deposed() {
            // This shard may lead it again, and another partition may wait for its lanes.
            BaseState::of(shard).changed.notify();
        }
    }

    /// The source that the state machine has under `key`.
    pub(crate) fn active(&self, key: SourceKey) -> Option<Rc<Source>> {
        let sources = self.0.borrow();
        sources.get(&key).filter(|one| one.is_active.get()).cloned()
    }

    pub(crate) fn contains(&self, key: SourceKey) -> bool {
        self.0.borrow().contains_key(&key)
    }

    /// Ends the work on all sources.
    pub(crate) fn stop(&self) {
        self.0.borrow().values().for_each(|one| one.stop.take());
    }

    /// Ends the work on one source.
    pub(crate) fn stop_one(&self, key: SourceKey) {
        if let Some(source) = self.0.borrow().get(&key) {
            source.stop.take();
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.borrow().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// The partitions of the active sources.
    pub(crate) fn partitions(&self) -> Vec<Rc<Partition>> {
        let sources = self.0.borrow();
        let active = sources.values().filter(|one| one.is_active.get());
        active.map(|one| Rc::clone(&one.partition)).collect()
    }
}
