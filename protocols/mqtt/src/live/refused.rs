//! The MQTT topics of messages that a partition has refused, and that will be sent again.
//!
//! Each retry would repeat a live delivery. So on these topics QoS 1 waits for its commit, until
//! the partition has stored a batch. Other topics go on: one sensor must not stop all commands.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::partitioner::murmur2;
use mqtt_mapping::partition::PartitionName;

use crate::limits::LIVE_REFUSED_TOPICS_MAX;

/// The hashes of such topics on one shard.
#[derive(Debug, Default)]
pub(super) struct RefusedTopics {
    by_partition: BTreeMap<PartitionName, BTreeSet<u32>>,
    count: usize,
}

impl RefusedTopics {
    /// A batch with these topics was not stored.
    pub(super) fn insert<'a>(
        &mut self,
        name: PartitionName,
        topics: impl Iterator<Item = &'a str>,
    ) {
        let hashes = self.by_partition.entry(name).or_default();
        for topic in topics.take(LIVE_REFUSED_TOPICS_MAX - self.count) {
            self.count += usize::from(hashes.insert(murmur2(topic.as_bytes())));
        }
    }

    /// The next message of this topic counts as a new one.
    pub(super) fn remove(&mut self, topic: &str) {
        for hashes in self.by_partition.values_mut() {
            self.count -= usize::from(hashes.remove(&murmur2(topic.as_bytes())));
        }
    }

    /// The partition has stored a batch.
    pub(super) fn handle_stored(&mut self, name: PartitionName) {
        self.count -= self
            .by_partition
            .remove(&name)
            .map_or(0, |hashes| hashes.len());
    }

    /// Whether the partition has refused such a message since it last stored one.
    pub(super) fn is_failing(&self, name: PartitionName) -> bool {
        self.by_partition.contains_key(&name)
    }

    /// Whether a message may be a retry.
    pub(super) fn contains(&self, name: PartitionName, topic: &str) -> bool {
        self.by_partition.get(&name).is_some_and(|hashes| {
            self.count == LIVE_REFUSED_TOPICS_MAX || hashes.contains(&murmur2(topic.as_bytes()))
        })
    }
}
