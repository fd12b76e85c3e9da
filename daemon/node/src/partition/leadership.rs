//! Leaderships of a partition, and the services that start and stop with them.

use std::rc::Rc;

use cluster::Leadership;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;

use super::Partition;
use crate::shard::Shard;
use crate::shard::service::Loading;

impl Partition {
    /// Whether `node` could take this leadership over now.
    pub fn can_hand_over_to(&self, node: i32) -> bool {
        let is_node = |other: replication::NodeId| other.0.cast_signed() == node;
        self.replica().undrained_successor(is_node).is_some()
    }

    /// Starts to transfer this leadership to the best of `nodes`, and returns it.
    pub fn hand_over_to(&self, nodes: &[i32]) -> Option<i32> {
        let replica = self.replica();
        let heir = replica.undrained_successor(|node| nodes.contains(&node.0.cast_signed()))?;
        replica.transfer_leadership(heir).ok()?;
        Some(heir.0.cast_signed())
    }

    /// The current leadership of this replica.
    pub fn leadership(&self) -> Option<Leadership> {
        self.replica.leadership()
    }

    /// Whether this replica leads and has committed an entry of its term.
    pub fn is_ready(&self) -> bool {
        self.leadership().is_some()
    }

    /// First offset that the current leadership has given to a record, or will.
    pub fn own_offset(&self) -> i64 {
        let own_offset = self.leadership().map(|leadership| leadership.own_offset);
        own_offset.unwrap_or_else(|| self.log().log_end_offset())
    }

    /// Waits until a majority has confirmed that this replica still led at the call.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER.
    #[inline(never)]
    pub fn confirm_leadership(&self) -> impl Future<Output = Result<(), ErrorCode>> {
        task::outlined(async move {
            let leadership = self.leadership().ok_or(ErrorCode::NotLeaderOrFollower)?;
            let confirmed = self.replica.confirm_leadership(leadership).await;
            confirmed.map_err(|_| ErrorCode::NotLeaderOrFollower)
        })
    }

    /// Waits until this replica leads and has committed an entry of its term, or never will.
    #[inline(never)]
    pub fn wait_until_ready(&self) -> impl Future<Output = ()> {
        task::outlined(async move {
            self.wait_until(|| self.is_ready() || self.failure().is_some() || self.is_deleted())
                .await;
        })
    }

    /// Waits until a leadership is over.
    #[inline(never)]
    pub fn wait_until_deposed(&self, leadership: Leadership) -> impl Future<Output = ()> {
        task::outlined(async move {
            self.wait_until(|| self.served_leadership() != Some(leadership))
                .await;
        })
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            let signal = ReadSignal::new();
            self.watch(&signal);
            signal.raised().await;
        }
    }

    /// Lets services know of the partition from now on. A single node waits for what they load.
    pub(crate) async fn attach(self: &Rc<Self>, shard: &Rc<Shard>) {
        self.is_attached.set(true);
        for loading in self.update_services(shard) {
            if shard.is_clustered() {
                // It may need other nodes, or the catalog change that the caller is applying.
                task::spawn(loading);
            } else {
                loading.await;
            }
        }
    }

    /// Updates the services in a task of its own, because they may call into the replica.
    pub(super) fn handle_leadership_changed(&self) {
        let Some(shard) = self.shard.upgrade().filter(|_| self.is_attached.get()) else {
            return;
        };
        let (topic_id, index) = (self.topic_id(), self.index());
        task::spawn(async move {
            if let Some(partition) = shard.state().partitions().get(topic_id, index) {
                partition.attach(&shard).await;
            }
        });
    }

    /// Reports the end of the last leadership and the start of the current one, if they differ.
    pub(crate) fn update_services(self: &Rc<Self>, shard: &Rc<Shard>) -> Vec<Loading> {
        shard.readers.changed.notify();
        let current = self.served_leadership();
        let before = self.served.replace(current);
        if before == current {
            return Vec::new();
        }
        if before.is_some() {
            for service in shard.services() {
                service.handle_leadership_lost(shard, self);
            }
        }
        let Some(leadership) = current else {
            return Vec::new();
        };
        shard
            .services()
            .filter_map(|service| service.handle_leadership_gained(shard, self, leadership))
            .collect()
    }

    /// No other node can take over from an only replica that was corrupt at the start, so its
    /// services still load what can be read, and report the rest.
    fn served_leadership(&self) -> Option<Leadership> {
        self.leadership().or_else(|| {
            let is_last_copy = !self.replica.has_peers() && !self.is_deleted();
            (is_last_copy && self.failure().is_some()).then(|| Leadership {
                term: self.replica.term(),
                own_offset: self.log().log_end_offset(),
            })
        })
    }
}
