//! The protocol version that all nodes read, and the roles of nodes in a small cluster.
//!
//! Both are kept as entries, so the snapshot needs no new layout.
//!
//! Layout            docs/formats/catalog.md
//! Invariants        1. the protocol version never falls.
//!                   2. a standby or partner is one only while the cluster is a pair.

use serde::{Deserialize, Serialize};

use super::command::{Availability, Command};
use super::snapshot::CatalogSnapshot;

/// The space of the protocol version.
const CLUSTER_SPACE: &str = "cluster";
const PROTOCOL_KEY: &str = "protocol";

/// The space of the roles. The key is a node id in decimal.
const ROLES_SPACE: &str = "roles";

/// The version of a cluster that has agreed on no other.
const FIRST_PROTOCOL_VERSION: u16 = 1;

/// The protocol version of release 0.8.0. No member is older, whatever the catalog has stored.
pub const OLDEST_MEMBER_VERSION: u16 = 3;

/// How a node differs from an ordinary member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRole {
    /// It votes, serves no clients, and keeps only the records that a data node lacks.
    Witness,
    /// The second of two nodes. Its replicas follow without a vote.
    Standby,
    /// The second of two nodes. It votes, so every write needs both.
    Partner,
}

impl NodeRole {
    const ALL: [Self; 3] = [Self::Witness, Self::Standby, Self::Partner];

    /// The role as operators see it, and as its entry stores it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Witness => "witness",
            Self::Standby => "standby",
            Self::Partner => "partner",
        }
    }

    fn from_entry(value: &[u8]) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|role| role.name().as_bytes() == value)
    }
}

impl Command {
    /// Returns the oldest protocol version whose nodes can apply the command.
    #[must_use]
    pub fn protocol_version(&self) -> u16 {
        if self.enables_tiering() {
            return super::tiers::TIER_VERSION;
        }
        let is_of_first_version = matches!(
            self,
            Self::RegisterNode(_)
                | Self::CreateTopic { .. }
                | Self::DeleteTopic { .. }
                | Self::CreatePartitions { .. }
                | Self::AlterTopicConfigs { .. }
                | Self::AlterBrokerConfigs { .. }
                | Self::AllocateProducerIds { .. }
                | Self::SetEntry { .. }
                | Self::SetReplicas { .. }
                | Self::SetNodeState { .. }
                | Self::RemoveNode { .. }
        );
        FIRST_PROTOCOL_VERSION + u16::from(!is_of_first_version)
    }
}

impl CatalogSnapshot {
    /// Returns the protocol version that the cluster has stored.
    #[must_use]
    pub fn protocol_version(&self) -> u16 {
        let stored = self.entry(CLUSTER_SPACE, PROTOCOL_KEY);
        let stored = stored.and_then(|bytes| bytes.try_into().ok());
        stored.map_or(FIRST_PROTOCOL_VERSION, u16::from_be_bytes)
    }

    /// Returns whether all members have a protocol version, so that its calls may be sent and its
    /// commands committed.
    #[must_use]
    pub fn all_members_support(&self, version: u16) -> bool {
        version <= self.protocol_version().max(OLDEST_MEMBER_VERSION)
    }

    /// Returns the epoch of the features that ApiVersions names.
    #[must_use]
    pub fn features_epoch(&self) -> i64 {
        i64::try_from(self.version()).unwrap_or(i64::MAX)
    }

    /// Returns whether all members can apply these commands.
    #[must_use]
    pub fn is_readable_by_all(&self, commands: &[Command]) -> bool {
        let mut versions = commands.iter().map(Command::protocol_version);
        versions.all(|version| self.all_members_support(version))
    }

    /// Iterates over the roles that were given to members, also those that are not in force.
    pub fn assigned_roles(&self) -> impl Iterator<Item = (i32, NodeRole)> + '_ {
        self.entries(ROLES_SPACE).filter_map(|(key, value)| {
            let node_id = key
                .parse::<i32>()
                .ok()
                .filter(|id| self.nodes.contains_key(id))?;
            Some((node_id, NodeRole::from_entry(value)?))
        })
    }

    /// Returns the role of a node; `None` for an ordinary member.
    #[must_use]
    pub fn role(&self, node_id: i32) -> Option<NodeRole> {
        let (_, role) = self.assigned_roles().find(|(id, _)| *id == node_id)?;
        (role == NodeRole::Witness || self.second_node() == Some((node_id, role))).then_some(role)
    }

    /// Returns whether a node is a witness.
    #[must_use]
    pub fn is_witness(&self, node_id: i32) -> bool {
        self.witnesses().any(|witness| witness == node_id)
    }

    /// Iterates over the witnesses. There are two only while one replaces the other.
    pub fn witnesses(&self) -> impl Iterator<Item = i32> + '_ {
        let roles = self.assigned_roles();
        roles.filter_map(|(node_id, role)| (role == NodeRole::Witness).then_some(node_id))
    }

    /// Returns whether the nodes that are not being removed are two data nodes.
    #[must_use]
    pub fn is_pair(&self) -> bool {
        self.staying_nodes().count() == 2 && !self.staying_nodes().any(|id| self.is_witness(id))
    }

    /// Returns the standby or the partner of a cluster of two nodes.
    #[must_use]
    pub fn second_node(&self) -> Option<(i32, NodeRole)> {
        let mut roles = self.assigned_roles();
        let stays = |node_id| self.availability(node_id) != Availability::Removing;
        let second = roles.find(|(node_id, role)| *role != NodeRole::Witness && stays(*node_id));
        second.filter(|_| self.is_pair())
    }

    /// Returns the node whose replicas have no vote.
    #[must_use]
    pub fn standby(&self) -> Option<i32> {
        let (node_id, role) = self.second_node()?;
        (role == NodeRole::Standby).then_some(node_id)
    }

    pub(super) fn set_protocol_version(&mut self, version: u16) {
        let value = version.max(self.protocol_version()).to_be_bytes();
        self.entries
            .set(CLUSTER_SPACE, PROTOCOL_KEY, Some(&value), self.version);
    }

    pub(super) fn set_role(&mut self, node_id: i32, role: Option<NodeRole>) {
        let value = role.map(|role| role.name().as_bytes());
        self.entries
            .set(ROLES_SPACE, &node_id.to_string(), value, self.version);
    }
}
