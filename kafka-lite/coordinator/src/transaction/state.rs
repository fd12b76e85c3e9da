//! The stored state of one transactional id.

use kafka_lite::catalog::TopicId;
use serde::{Deserialize, Serialize};

use super::request::{Producer, TopicPartition};

/// Kafka's names of all states, in the order of their codes.
pub const STATE_NAMES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// Where the newest transaction of an id stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// The producer has not begun one.
    Empty,
    /// It is open.
    Ongoing,
    /// It was committed. Its markers are written unless there is a [`Decision`].
    Committed,
    /// It was aborted, likewise.
    Aborted,
}

/// The partitions of one topic, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPartitions {
    /// Identifies the topic.
    pub topic_id: TopicId,
    /// Its name.
    pub topic: String,
    /// The numbers.
    pub indexes: Vec<i32>,
}

/// A set of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(pub Vec<TopicPartitions>);

/// An outcome whose markers may not all be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The producer and the epoch of the markers.
    pub producer: Producer,
    /// Commit or abort.
    pub is_commit: bool,
    /// The epoch is one above that of the transaction's batches.
    pub raises_epoch: bool,
    /// Where the markers go.
    pub partitions: Partitions,
}

/// What `__transaction_state` holds about a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The only producer that may use the id.
    pub producer: Producer,
    /// What that producer had before, as long as it may not have learned of the change.
    pub previous: Option<Producer>,
    /// The epoch began with a version 2 EndTxn, so it will have only one transaction.
    pub is_v2: bool,
    /// Time after which a transaction is aborted.
    pub timeout_ms: i32,
    /// The newest transaction.
    pub status: Status,
    /// Its partitions while it is open.
    pub partitions: Partitions,
    /// Its outcome or, if it is open or was abandoned, that of the one before.
    pub decision: Option<Box<Decision>>,
    /// When it began, in ms since 1970; -1 before the first.
    pub start_timestamp_ms: i64,
    /// The last change, in ms since 1970.
    pub update_timestamp_ms: i64,
}

impl Partitions {
    /// Whether the partition is in the set.
    #[must_use]
    pub fn contains(&self, partition: &TopicPartition) -> bool {
        let topic = self.0.iter().find(|one| one.topic_id == partition.topic_id);
        topic.is_some_and(|topic| topic.indexes.binary_search(&partition.index).is_ok())
    }

    pub(super) fn insert(&mut self, partition: &TopicPartition) {
        let is_its_topic = |one: &&mut TopicPartitions| one.topic_id == partition.topic_id;
        match self.0.iter_mut().find(is_its_topic) {
            Some(topic) => {
                if let Err(position) = topic.indexes.binary_search(&partition.index) {
                    topic.indexes.insert(position, partition.index);
                }
            }
            None => self.0.push(TopicPartitions {
                topic_id: partition.topic_id,
                topic: partition.topic.clone(),
                indexes: vec![partition.index],
            }),
        }
    }

    /// Topic id and number of each partition.
    #[must_use]
    pub fn keys(&self) -> Vec<(TopicId, i32)> {
        let topics = self.0.iter();
        let keys = topics.flat_map(|one| one.indexes.iter().map(|index| (one.topic_id, *index)));
        keys.collect()
    }

    fn heap_bytes(&self) -> usize {
        let of_topic = |one: &TopicPartitions| one.topic.len() + 4 * one.indexes.capacity();
        let topics: usize = self.0.iter().map(of_topic).sum();
        topics + self.0.capacity() * size_of::<TopicPartitions>()
    }
}

impl Decision {
    /// Whether its marker will end what a producer has open in a partition.
    pub(super) fn ends(&self, open: Producer, partition: &TopicPartition) -> bool {
        let is_later = self.raises_epoch && open.epoch >= self.producer.epoch;
        open.id == self.producer.id && !is_later && self.partitions.contains(partition)
    }
}

impl Transaction {
    /// Kafka's code of the state.
    #[must_use]
    pub const fn state_code(&self) -> u8 {
        match (self.status, self.decision.is_some()) {
            (Status::Empty, _) => 0,
            (Status::Ongoing, _) => 1,
            (Status::Committed, true) => 2,
            (Status::Aborted, true) => 3,
            (Status::Committed, false) => 4,
            (Status::Aborted, false) => 5,
        }
    }

    /// Kafka's name of the state.
    #[must_use]
    pub fn state_name(&self) -> &'static str {
        let name = STATE_NAMES.get(usize::from(self.state_code()));
        name.copied().unwrap_or_default()
    }

    /// The partitions of the newest transaction that may lack its marker.
    #[must_use]
    pub fn unfinished_partitions(&self) -> &Partitions {
        match &self.decision {
            Some(decision) if self.status != Status::Ongoing => &decision.partitions,
            Some(_) | None => &self.partitions,
        }
    }

    /// Whether no partition waits for a marker.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.status != Status::Ongoing && self.decision.is_none()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let decision = self.decision.as_ref();
        let decision =
            decision.map_or(0, |one| size_of::<Decision>() + one.partitions.heap_bytes());
        decision + self.partitions.heap_bytes()
    }
}
