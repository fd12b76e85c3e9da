//! How many replicas and preferred leaders each shard has.

use std::collections::BTreeMap;

use super::command::{PartitionAssignment, Replica};

/// Counts that placement keeps even. A count of zero has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    replicas: BTreeMap<Replica, u64>,
    leaders: BTreeMap<Replica, u64>,
}

impl Load {
    /// Counts partitions in, with `by` 1, or out, with -1.
    pub(super) fn count_partitions(&mut self, partitions: &[PartitionAssignment], by: i64) {
        for partition in partitions {
            for replica in &partition.replicas {
                count(&mut self.replicas, *replica, by);
            }
            if let Some(leader) = partition.replicas.first() {
                count(&mut self.leaders, *leader, by);
            }
        }
    }

    pub(super) fn replicas_on_shard(&self, node_id: i32, shard: u16) -> u64 {
        let place = Replica { node_id, shard };
        self.replicas.get(&place).copied().unwrap_or(0)
    }

    pub(super) fn replicas_on_node(&self, node_id: i32) -> u64 {
        on_node(&self.replicas, node_id)
    }

    pub(super) fn leaders_on_shard(&self, place: Replica) -> u64 {
        self.leaders.get(&place).copied().unwrap_or(0)
    }

    pub(super) fn leaders_on_node(&self, node_id: i32) -> u64 {
        on_node(&self.leaders, node_id)
    }
}

fn on_node(counts: &BTreeMap<Replica, u64>, node_id: i32) -> u64 {
    let place = |shard| Replica { node_id, shard };
    let shards = counts.range(place(0)..=place(u16::MAX));
    shards.map(|(_, count)| *count).sum()
}

fn count(counts: &mut BTreeMap<Replica, u64>, key: Replica, by: i64) {
    let count = counts.entry(key).or_default();
    *count = count.saturating_add_signed(by);
    if *count == 0 {
        counts.remove(&key);
    }
}
