//! Where the leader of a partition is.
//!
//! In a cluster the answer comes from the leaders' announcements and may be slightly out of date:
//! the partition itself has the last word. A single node leads all its partitions.

use daemon_node_base::ShardId;
use kafka_lite::catalog::Topic;
use storage_segments::log_key::LogKey;

use crate::controller;
use crate::peers::leader_of;
use crate::shard::Shard;

/// The controller's log: Kafka's id of the metadata topic.
pub const CONTROLLER_KEY: LogKey = LogKey {
    topic_id: [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1],
    partition: 0,
};

/// Below the epoch of every leader, so clients keep the epoch that they have. At -1, librdkafka
/// assumes a broker without epochs (KIP-320) and forgets its own.
pub const UNKNOWN_EPOCH: i32 = 0;

/// Where requests for a partition's leader go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node leads it, on that shard.
    Here(ShardId),
    /// Another node leads it.
    At(i32),
    /// No node that is up is known to lead it.
    NoLeader,
    /// The topic has no such partition.
    Absent,
}

/// The leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its node id.
    pub node: i32,
    /// Its leader epoch, which is its Raft term; -1 on a single node, where only the partition
    /// knows it.
    pub epoch: i32,
    /// The replicas that are in sync.
    pub in_sync: Vec<i32>,
}

/// Whether a partition has a leader, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// It has this one.
    Held(Leader),
    /// It has none.
    Vacant {
        /// The epoch of the latest known leader, or [`UNKNOWN_EPOCH`].
        epoch: i32,
    },
}

impl Leadership {
    /// No leader has ever been known.
    pub const UNKNOWN: Self = Self::Vacant {
        epoch: UNKNOWN_EPOCH,
    };

    /// The epoch of the present leader, or else of the latest one.
    pub fn epoch(&self) -> i32 {
        match self {
            Self::Held(leader) => leader.epoch,
            Self::Vacant { epoch } => *epoch,
        }
    }

    /// The present leader.
    pub fn into_leader(self) -> Option<Leader> {
        match self {
            Self::Held(leader) => Some(leader),
            Self::Vacant { .. } => None,
        }
    }
}

/// Finds the leader of a partition.
pub fn route(shard: &Shard, topic: &Topic, index: i32) -> Route {
    let here = || controller::place(shard, topic, index).map(Route::Here);
    let Some(endpoint) = &shard.process().endpoint else {
        return here().unwrap_or(Route::Absent);
    };
    if topic.partition(index).is_none() {
        return Route::Absent;
    }
    match leader_of(shard, endpoint, key(topic, index)) {
        Some((node, _)) if node == shard.node_id() => here().unwrap_or(Route::NoLeader),
        Some((node, _)) => Route::At(node),
        None => Route::NoLeader,
    }
}

/// [`Leader::node`] and [`Leader::epoch`] of a partition, for the path of a record.
pub fn leader_and_epoch(shard: &Shard, topic: &Topic, index: i32) -> Option<(i32, i32)> {
    topic.partition(index)?;
    let Some(endpoint) = &shard.process().endpoint else {
        return Some((shard.node_id(), -1));
    };
    let (node, term) = leader_of(shard, endpoint, key(topic, index))?;
    Some((node, i32::try_from(term).unwrap_or(i32::MAX)))
}

/// The leader of a partition with its epoch and in-sync set; `None` if there is none. It takes a
/// lock that all shards share.
pub fn leader(shard: &Shard, topic: &Topic, index: i32) -> Option<Leader> {
    topic.partition(index)?;
    leadership(shard, key(topic, index)).into_leader()
}

/// As [`leader`], with the epoch of a log that has no leader.
pub fn leadership(shard: &Shard, key: LogKey) -> Leadership {
    let Some(endpoint) = &shard.process().endpoint else {
        return Leadership::Held(Leader {
            node: shard.node_id(),
            epoch: -1,
            in_sync: vec![shard.node_id()],
        });
    };
    let leaders = endpoint.leaders();
    let epoch = i32::try_from(leaders.term(&key)).unwrap_or(i32::MAX);
    match leaders.leader(&key) {
        Some((node, claim)) => Leadership::Held(Leader {
            node,
            epoch,
            in_sync: claim.in_sync.to_vec(),
        }),
        None => Leadership::Vacant { epoch },
    }
}

/// The node that leads the controller's log, on any shard.
pub fn controller(shard: &Shard) -> Option<i32> {
    let Some(endpoint) = &shard.process().endpoint else {
        return Some(shard.node_id());
    };
    leader_of(shard, endpoint, CONTROLLER_KEY).map(|(node, _)| node)
}

/// The key of a partition's log.
pub fn key(topic: &Topic, partition: i32) -> LogKey {
    LogKey {
        topic_id: topic.topic_id,
        partition,
    }
}
