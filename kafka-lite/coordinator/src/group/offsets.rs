//! The committed offsets of one group.
//!
//! What it is        what is durable per topic and partition, and how many changes are on their
//!                   way.
//! What it is not    the rules of who may commit; those are in `commit.rs`.
//! Invariants        1. an entry holds an offset, or a change of it is on its way or in an open
//!                      transaction.
//!                   2. `count` and `bytes` are those of the entries.
//!                   3. the later record in the log wins, as in compaction: whatever takes effect
//!                      drops the undecided offsets that precede it.
//!                   4. `by_producer` lists exactly the undecided offsets.

use std::collections::{BTreeMap, BTreeSet};

use super::limits;
use super::records::CommittedOffset;
use super::request::CommitTopic;

/// One partition.
#[derive(Clone, Debug, Default)]
pub(super) struct OffsetEntry {
    /// What a fetch returns: the last durable or early commit.
    pub(super) committed: Option<CommittedOffset>,
    /// Commits and deletions in the log's queue.
    pub(super) pending: u32,
    /// Durable offsets of open transactions with their producer ids, in log order.
    undecided: Vec<(i64, CommittedOffset)>,
}

impl OffsetEntry {
    /// Whether nothing is known that could replace `committed`.
    pub(super) const fn is_stable(&self) -> bool {
        self.pending == 0 && self.undecided.is_empty()
    }
}

/// By partition. Boxed, because even a map with one entry allocates eleven.
pub(super) type Entries = BTreeMap<i32, Box<OffsetEntry>>;

/// Offsets by topic and partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Offsets {
    topics: BTreeMap<String, Entries>,
    by_producer: BTreeSet<(i64, String, i32)>,
    count: usize,
    bytes: usize,
}

impl Offsets {
    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) const fn count(&self) -> usize {
        self.count
    }

    pub(super) fn topic_count(&self) -> usize {
        self.topics.len()
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = (&str, &Entries)> {
        self.topics
            .iter()
            .map(|(name, partitions)| (name.as_str(), partitions))
    }

    /// Every durable commit.
    pub(super) fn committed_mut(&mut self) -> impl Iterator<Item = &mut CommittedOffset> {
        let partitions = self.topics.values_mut();
        let entries = partitions.flat_map(|partitions| partitions.values_mut());
        entries.filter_map(|entry| entry.committed.as_mut())
    }

    pub(super) fn partitions(&self, topic: &str) -> Option<&Entries> {
        self.topics.get(topic)
    }

    pub(super) fn get(&self, topic: &str, partition: i32) -> Option<&OffsetEntry> {
        self.topics.get(topic)?.get(&partition).map(Box::as_ref)
    }

    /// Returns every partition with an entry.
    pub(super) fn keys(&self) -> Vec<(String, i32)> {
        let one = |(topic, partitions): (&String, &Entries)| {
            partitions
                .keys()
                .map(|partition| (topic.clone(), *partition))
                .collect::<Vec<_>>()
        };
        self.topics.iter().flat_map(one).collect()
    }

    /// Returns the bytes that a commit would add: entries and topics that are not there yet, and
    /// metadata that gets longer.
    pub(super) fn growth_bytes(&self, topics: &[CommitTopic]) -> usize {
        let one = |topic: &CommitTopic| {
            let known = self.partitions(&topic.name);
            let partitions = topic.partitions.iter().map(|one| {
                let entry = known.and_then(|known| known.get(&one.partition));
                let committed = entry.and_then(|entry| entry.committed.as_ref());
                let before_bytes = committed.map_or(0, |committed| committed.metadata.len());
                let new_bytes = entry.map_or(limits::OFFSET_OVERHEAD_BYTES, |_| 0);
                new_bytes + one.metadata.len().saturating_sub(before_bytes)
            });
            known.map_or_else(|| topic_bytes(&topic.name), |_| 0) + partitions.sum::<usize>()
        };
        topics.iter().map(one).sum()
    }

    /// A change of the partition goes to the log.
    pub(super) fn begin(&mut self, topic: &str, partition: i32) {
        if !self.topics.contains_key(topic) {
            self.topics.insert(topic.to_owned(), BTreeMap::new());
            self.bytes += topic_bytes(topic);
        }
        let Some(partitions) = self.topics.get_mut(topic) else {
            return;
        };
        let entry = partitions.entry(partition).or_insert_with(|| {
            self.count += 1;
            self.bytes += limits::OFFSET_OVERHEAD_BYTES;
            Box::default()
        });
        entry.pending += 1;
    }

    /// A change that went to the log has ended, durable or not.
    pub(super) fn end(&mut self, topic: &str, partition: i32) {
        if let Some(entry) = self.entry_mut(topic, partition) {
            entry.pending = entry.pending.saturating_sub(1);
        }
        self.drop_if_unused(topic, partition);
    }

    /// The commit is durable.
    pub(super) fn set(&mut self, topic: &str, partition: i32, committed: CommittedOffset) {
        self.take_undecided(topic, partition, |_| true);
        self.replace(topic, partition, committed);
    }

    /// A commit in a transaction is durable. It takes effect with the producer's marker.
    pub(super) fn set_undecided(
        &mut self,
        producer_id: i64,
        topic: &str,
        partition: i32,
        offset: CommittedOffset,
    ) {
        self.begin(topic, partition);
        self.take_undecided(topic, partition, |id| id == producer_id);
        self.bytes += undecided_bytes(topic, &offset.metadata);
        self.by_producer
            .insert((producer_id, topic.to_owned(), partition));
        if let Some(entry) = self.entry_mut(topic, partition) {
            entry.undecided.reserve_exact(1);
            entry.undecided.push((producer_id, offset));
        }
        self.end(topic, partition);
    }

    /// Applies or drops the offsets of a producer's transaction.
    pub(super) fn end_transaction(&mut self, producer_id: i64, is_commit: bool) {
        let keys = (self.by_producer).range((producer_id, String::new(), i32::MIN)..);
        let keys: Vec<_> = keys
            .take_while(|key| key.0 == producer_id)
            .cloned()
            .collect();
        for (_, topic, partition) in keys {
            let mut is_reached = false;
            let mut taken = self.take_undecided(&topic, partition, |id| {
                let is_earlier = !is_reached;
                is_reached |= id == producer_id;
                id == producer_id || (is_commit && is_earlier)
            });
            match taken.pop().filter(|_| is_commit) {
                Some(committed) => self.replace(&topic, partition, committed),
                None => self.drop_if_unused(&topic, partition),
            }
        }
    }

    /// Removes the undecided offsets of the selected producers, and returns them in log order.
    fn take_undecided(
        &mut self,
        topic: &str,
        partition: i32,
        mut is_selected: impl FnMut(i64) -> bool,
    ) -> Vec<CommittedOffset> {
        let Some(entry) = self.entry_mut(topic, partition) else {
            return Vec::new();
        };
        let taken = entry.undecided.extract_if(.., |(id, _)| is_selected(*id));
        let taken: Vec<_> = taken.collect();
        entry.undecided.shrink_to_fit();
        let release = |(id, offset): (i64, CommittedOffset)| {
            self.by_producer.remove(&(id, topic.to_owned(), partition));
            self.bytes -= undecided_bytes(topic, &offset.metadata);
            offset
        };
        taken.into_iter().map(release).collect()
    }

    fn replace(&mut self, topic: &str, partition: i32, committed: CommittedOffset) {
        self.begin(topic, partition);
        self.bytes += committed.metadata.len();
        let before = self
            .entry_mut(topic, partition)
            .and_then(|entry| entry.committed.replace(committed));
        self.bytes -= before.map_or(0, |committed| committed.metadata.len());
        self.end(topic, partition);
    }

    /// The deletion is durable.
    pub(super) fn clear(&mut self, topic: &str, partition: i32) {
        self.take_undecided(topic, partition, |_| true);
        let before = self
            .entry_mut(topic, partition)
            .and_then(|entry| entry.committed.take());
        self.bytes -= before.map_or(0, |committed| committed.metadata.len());
        self.drop_if_unused(topic, partition);
    }

    fn entry_mut(&mut self, topic: &str, partition: i32) -> Option<&mut OffsetEntry> {
        self.topics
            .get_mut(topic)?
            .get_mut(&partition)
            .map(Box::as_mut)
    }

    fn drop_if_unused(&mut self, topic: &str, partition: i32) {
        let Some(partitions) = self.topics.get_mut(topic) else {
            return;
        };
        let unused = partitions
            .get(&partition)
            .is_some_and(|entry| entry.committed.is_none() && entry.is_stable());
        if unused {
            partitions.remove(&partition);
            self.count -= 1;
            self.bytes -= limits::OFFSET_OVERHEAD_BYTES;
        }
        if partitions.is_empty() {
            self.topics.remove(topic);
            self.bytes -= topic_bytes(topic);
        }
    }
}

/// Bytes that an offset in an open transaction is counted with.
pub(super) const fn undecided_bytes(topic: &str, metadata: &str) -> usize {
    limits::UNDECIDED_OFFSET_OVERHEAD_BYTES + topic.len() + metadata.len()
}

const fn topic_bytes(topic: &str) -> usize {
    topic.len() + 96
}
