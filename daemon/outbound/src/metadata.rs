//! Topics and their leaders, as the blocking Kafka clients look them up.

use kafka_lite::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponseTopic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::StableSort;

/// A topic as metadata tells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Name.
    pub name: String,
    /// Made by the broker for itself.
    pub is_internal: bool,
    /// By rising number; empty if the topic has an error.
    pub partitions: Vec<Partition>,
    /// Why the topic cannot be used.
    pub error: ErrorCode,
}

/// A partition as metadata tells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Number.
    pub id: i32,
    /// Node id of the leader.
    pub leader: Option<i32>,
    /// Epoch of the leader.
    pub leader_epoch: Option<i32>,
    /// Node ids.
    pub replicas: Vec<i32>,
    /// Node ids of replicas in sync.
    pub in_sync_replicas: Vec<i32>,
}

impl Topic {
    /// The partition of a number.
    #[must_use]
    pub fn partition(&self, id: i32) -> Option<&Partition> {
        let has_id = |partition: &&Partition| partition.id == id;
        let usual = self
            .partitions
            .get(usize::try_from(id).ok()?)
            .filter(has_id);
        usual.or_else(|| self.partitions.iter().find(has_id))
    }

    /// How many partitions there are.
    #[must_use]
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).unwrap_or(i32::MAX)
    }
}

/// Asks for these topics, or with `None` for all.
pub fn request(names: Option<&[String]>, may_create: bool) -> MetadataRequest<'_> {
    MetadataRequest {
        topics: names.map(|names| names.iter().map(|name| by_name(name)).collect()),
        allow_auto_topic_creation: may_create,
        ..MetadataRequest::default()
    }
}

fn by_name(name: &str) -> MetadataRequestTopic<'_> {
    MetadataRequestTopic {
        name: Some(name.into()),
        ..MetadataRequestTopic::default()
    }
}

/// Reads a topic of the response.
pub fn topic_of(topic: &MetadataResponseTopic<'_>) -> Topic {
    let partition_of = |one: &kafka_lite::api::metadata::MetadataResponsePartition| Partition {
        id: one.partition_index,
        leader: one.leader_id,
        leader_epoch: one.leader_epoch,
        replicas: one.replica_nodes.clone(),
        in_sync_replicas: one.isr_nodes.clone(),
    };
    let mut partitions: Vec<Partition> = topic.partitions.iter().map(partition_of).collect();
    partitions.stable_sort_by_key(|partition| partition.id);
    Topic {
        name: topic.name.as_deref().unwrap_or_default().to_owned(),
        is_internal: topic.is_internal,
        partitions,
        error: topic.error_code,
    }
}
