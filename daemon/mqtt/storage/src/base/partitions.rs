//! The place and the name of a partition.

use kafka_lite::catalog::Topic;
use kafka_lite::primitive::Uuid;
use mqtt::session::PartitionName;
use node::append::Location;
use node::shard::Shard;

/// Finds a partition. In a cluster each access finds the leader anew, so the shard is always 0.
pub fn locate(shard: &Shard, topic: &Topic, index: i32) -> Option<Location> {
    if !shard.is_clustered() {
        return Location::find(shard, topic, index);
    }
    topic.partition(index).map(|_| Location {
        shard: 0,
        topic_id: Uuid(topic.topic_id),
        index,
    })
}

/// Name of a partition in a session.
#[inline]
pub fn name_of(place: Location) -> PartitionName {
    PartitionName {
        topic_id: place.topic_id.0,
        partition: place.index,
    }
}
