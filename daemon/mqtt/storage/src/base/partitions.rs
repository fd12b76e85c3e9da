//! How MQTT refers to a partition.

use daemon_node::append::Location;
use daemon_node::shard::Shard;
use kafka_lite::catalog::Topic;
use kafka_lite::primitive::Uuid;
use mqtt_mapping::partition::PartitionName;
use storage_segments::log_key::LogKey;

/// A partition that is read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionRef {
    /// On a single node, it has an address: the shard that owns it.
    Local(Location),
    /// In a cluster it has only its name, and each access finds the leader anew.
    Named(PartitionName),
}

impl PartitionRef {
    /// The id of its topic.
    #[inline]
    pub const fn topic_id(self) -> Uuid {
        Uuid(name_of(self).topic_id)
    }

    /// Its number in its topic.
    #[inline]
    pub const fn index(self) -> i32 {
        name_of(self).partition
    }

    /// Its name in calls to its leader.
    #[inline]
    pub const fn key(self) -> LogKey {
        LogKey {
            topic_id: self.topic_id().0,
            partition: self.index(),
        }
    }
}

/// Finds a partition of a topic.
pub fn locate(shard: &Shard, topic: &Topic, index: i32) -> Option<PartitionRef> {
    if !shard.is_clustered() {
        return Location::find(shard, topic, index).map(PartitionRef::Local);
    }
    let name = PartitionName {
        topic_id: topic.topic_id,
        partition: index,
    };
    topic.partition(index).map(|_| PartitionRef::Named(name))
}

/// Name of a partition in a session.
#[inline]
pub const fn name_of(place: PartitionRef) -> PartitionName {
    match place {
        PartitionRef::Local(location) => PartitionName {
            topic_id: location.topic_id.0,
            partition: location.index,
        },
        PartitionRef::Named(name) => name,
    }
}
