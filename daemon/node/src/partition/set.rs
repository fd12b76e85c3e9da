//! All partitions of a shard, and the receiver of the log engine's events.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use cluster::Settings;
use daemon_node_base::ShardId;
use kafka_lite::primitive::Uuid;
use replication::NodeId;
use storage::{AppendError, LogEvents};
use tracing::error;

use super::changes::Changes;
use super::{Groups, Partition, Replica, ShardHost};
use crate::shard::{Process, Shard};

/// Topic id and partition number.
type Name = ([u8; 16], i32);

/// The partitions of one shard.
pub struct PartitionSet {
    process: Arc<Process>,
    shard: ShardId,
    groups: Rc<Groups>,
    by_name: RefCell<BTreeMap<Name, Rc<Partition>>>,
    pub(super) changes: Changes,
}

impl PartitionSet {
    /// An empty set.
    pub(crate) fn new(shard: &Shard) -> Rc<Self> {
        let settings = Settings {
            is_clustered: shard.is_clustered(),
            is_witness: shard.config().is_witness,
            ..Settings::new(NodeId(shard.node_id().unsigned_abs()))
        };
        Rc::new(Self {
            process: Arc::clone(shard.process()),
            shard: shard.id(),
            groups: Groups::new(ShardHost, shard.clock(), settings),
            by_name: RefCell::default(),
            changes: Changes::default(),
        })
    }

    /// The replicas of these partitions.
    pub(crate) fn groups(&self) -> &Rc<Groups> {
        &self.groups
    }

    /// Adds a partition.
    pub(crate) fn insert(&self, partition: Rc<Partition>) {
        let key = (partition.topic_id().0, partition.index());
        self.by_name.borrow_mut().insert(key, partition);
    }

    /// Takes a partition out and tells those who wait for it.
    pub(crate) fn remove(&self, topic_id: Uuid, index: i32) -> Option<Rc<Partition>> {
        let partition = self.by_name.borrow_mut().remove(&(topic_id.0, index))?;
        self.groups.close(partition.log().key());
        partition.handle_closed();
        self.changes.remove(&partition);
        Some(partition)
    }

    /// The partition of that topic and number.
    pub fn get(&self, topic_id: Uuid, index: i32) -> Option<Rc<Partition>> {
        self.by_name.borrow().get(&(topic_id.0, index)).cloned()
    }

    /// All partitions, in the order of topic id and number.
    pub fn all(&self) -> Vec<Rc<Partition>> {
        self.by_name.borrow().values().cloned().collect()
    }

    /// How many partitions take no records.
    pub(crate) fn stopped_count(&self) -> usize {
        let partitions = self.by_name.borrow();
        let stopped = partitions.values().filter(|one| one.failure().is_some());
        stopped.count()
    }

    /// A disk that failed ends the process: what its files hold is known only to a recovery.
    fn fatal_reason(&self, partition: &Replica, error: &AppendError) -> Option<String> {
        let AppendError::Poisoned(failure) = error else {
            return None;
        };
        let shard = self.shard;
        Some(match partition.engine().journal_failure() {
            Some(failure) => format!("journal of shard {shard} failed: {failure}"),
            None => format!("log {partition:?} of shard {shard} failed: {failure}"),
        })
    }
}

impl LogEvents for PartitionSet {
    fn handle_persisted(&self, slot: u32, last_index: u64, term: u32) {
        self.groups.handle_persisted(slot, last_index, term);
        // A follower hears of a commit only with the next append, so its readers are not woken.
        if self.changes.is_watched()
            && let Some(replica) = self.groups.of_slot(slot)
            && replica.leadership().is_none()
            && let key = replica.log().key()
            && let Some(partition) = self.get(Uuid(key.topic_id), key.partition)
        {
            self.changes.note(&partition);
        }
    }

    fn handle_hard_state_persisted(&self, slot: u32, term: u32, vote: Option<i32>) {
        self.groups.handle_hard_state_persisted(slot, term, vote);
    }

    fn handle_failed(&self, slot: u32, error: &AppendError) {
        if let Some(partition) = self.groups.of_slot(slot) {
            if let Some(reason) = self.fatal_reason(&partition, error) {
                if self.process.failure.note(reason.clone()) {
                    error!(
                        %reason,
                        "storage failed; stopping the broker, the next start runs recovery"
                    );
                }
            } else {
                error!(?partition, %error, "log failed and accepts no more records");
            }
            self.groups.handle_failed(slot, error);
        }
    }
}
