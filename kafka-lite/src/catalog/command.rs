//! The commands of the controller's log.
//!
//! What it is        facts to apply: everything that was chosen (ids, shards, replicas, checked
//!                   values) is in the command, so that applying needs no choice.
//! What it is not    requests.
//! Layout            docs/formats/catalog.md. Variants and fields are only ever added at the end.
//! Source            our own; Kafka's `TopicRecord`, `PartitionRecord`, `ConfigRecord` say the
//!                   same.

use serde::{Deserialize, Serialize};

use super::roles::NodeRole;
use crate::topic_config::{ConfigEdit, ConfigMap};

/// Topic id, a random UUID.
pub type TopicId = [u8; 16];

/// One replica: a node and the shard there that owns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    /// Node id.
    pub node_id: i32,
    /// Shard of that node, from 0; the node maps it when it runs fewer shards.
    pub shard: u16,
}

/// Where a partition lives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionAssignment {
    /// Replicas, the preferred leader first; never empty, no node twice.
    pub replicas: Box<[Replica]>,
}

impl PartitionAssignment {
    /// Returns whether a node has one of the replicas.
    #[must_use]
    pub fn has_node(&self, node_id: i32) -> bool {
        self.replicas.iter().any(|one| one.node_id == node_id)
    }

    /// Returns the nodes of the replicas, the preferred leader first.
    #[must_use]
    pub fn node_ids(&self) -> Vec<i32> {
        self.replicas.iter().map(|one| one.node_id).collect()
    }
}

/// A leader's report that the target of a move is its committed voter set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedMove {
    /// Number of the partition.
    pub partition: u32,
    /// Version of the catalog that set the target.
    pub changed_at: u64,
    /// The leader's term.
    pub term: u32,
}

/// Whether a node takes work. In the order of preference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Availability {
    /// It takes replicas and leaderships.
    #[default]
    Active,
    /// It takes only what no active node can.
    Drained,
    /// It takes nothing, and is removed once its replicas and its vote have moved.
    Removing,
}

/// What a node says of itself when it joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRegistration {
    /// Node id, not negative.
    pub node_id: i32,
    /// Identity of its data directory: changes when that is wiped.
    pub incarnation: [u8; 16],
    /// Shards it runs, at least 1.
    pub shards: u16,
    /// Where Kafka clients connect.
    pub kafka_host: String,
    /// Port there.
    pub kafka_port: u16,
    /// Where other nodes connect.
    pub rpc_host: String,
    /// Port there.
    pub rpc_port: u16,
    /// Rack, when it has one.
    pub rack: Option<String>,
}

/// What the members of a cluster record of each node beside its registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// Replicas that its memory allows.
    pub replicas_max: u32,
    /// Starts of its data directory that the cluster has seen. A directory that has counted fewer
    /// was restored from a copy.
    pub starts: u64,
}

/// One change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds a node or replaces what it said before.
    RegisterNode(NodeRegistration),
    /// Creates a topic.
    CreateTopic {
        /// Checked name.
        name: String,
        /// New id.
        topic_id: TopicId,
        /// Partitions from 0; never empty.
        partitions: Vec<PartitionAssignment>,
        /// Checked configs that differ from the layer below.
        configs: ConfigMap,
    },
    /// Deletes a topic.
    DeleteTopic {
        /// Its id.
        topic_id: TopicId,
    },
    /// Adds partitions to a topic.
    CreatePartitions {
        /// Its id.
        topic_id: TopicId,
        /// Number of the first new partition: how many there are before.
        first_partition: u32,
        /// New partitions; never empty.
        partitions: Vec<PartitionAssignment>,
    },
    /// Changes configs of a topic.
    AlterTopicConfigs {
        /// Its id.
        topic_id: TopicId,
        /// Checked edits.
        edits: Vec<ConfigEdit>,
    },
    /// Changes configs of one broker or of all.
    AlterBrokerConfigs {
        /// Node id; `None` is the default of all brokers.
        node_id: Option<i32>,
        /// Checked edits.
        edits: Vec<ConfigEdit>,
    },
    /// Hands out the next block of producer ids.
    AllocateProducerIds {
        /// Node that asked; only it uses the block.
        node_id: i32,
    },
    /// Sets or removes an entry.
    SetEntry {
        /// The feature that the entry belongs to.
        space: String,
        /// Key inside the space.
        key: String,
        /// New value; `None` removes the entry.
        value: Option<Vec<u8>>,
    },
    /// Changes the replicas of partitions of one topic.
    SetReplicas {
        /// Its id.
        topic_id: TopicId,
        /// Number and new replicas of each partition that changes.
        partitions: Vec<(u32, PartitionAssignment)>,
    },
    /// Records the state of a registered node. Only a cluster writes it.
    SetNodeState {
        /// Its id.
        node_id: i32,
        /// Its state.
        state: NodeState,
    },
    /// Removes a node that has no replicas; its id is never used again.
    RemoveNode {
        /// Its id.
        node_id: i32,
    },
    /// Starts to move partitions of one topic, or changes where they move.
    MoveReplicas {
        /// Its id.
        topic_id: TopicId,
        /// Number and target of each partition.
        partitions: Vec<(u32, PartitionAssignment)>,
    },
    /// Ends moves; the nodes that the partitions have left delete their logs.
    FinishMoves {
        /// Id of the topic.
        topic_id: TopicId,
        /// The reports of the leaders.
        partitions: Vec<FinishedMove>,
    },
    /// Drains a node, puts it back into service, or begins its removal.
    SetAvailability {
        /// Its id.
        node_id: i32,
        /// What it is from now on.
        availability: Availability,
    },
    /// Raises the protocol version, once all members read the new one.
    SetProtocolVersion {
        /// The new version.
        version: u16,
    },
    /// Gives a node a role.
    SetRole {
        /// Its id.
        node_id: i32,
        /// `None` makes it an ordinary member.
        role: Option<NodeRole>,
    },
}
