//! What other threads read of the catalog.
//!
//! What it is        an immutable picture after some command; cheap to copy and to keep.
//! What it is not    the place where changes are decided.
//! Invariants        1. `topics` and `names` hold the same topics.
//! Ownership         one shard writes the catalog; the others read published snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::command::{
    Availability, NodeRegistration, NodeState, PartitionAssignment, Replica, TopicId,
};
use super::entries::{Entries, EntryKeys};
use super::moves::{History, Move, Moves};
use super::shelf::Shelf;
use super::topic_name::{INTERNAL_TOPICS, is_internal};
use crate::limits;
use crate::topic_config::{ConfigLayers, ConfigMap, TopicConfig};

/// A registered node.
pub type Node = NodeRegistration;

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Id; a topic of the same name created again has another one.
    pub topic_id: TopicId,
    /// Name.
    pub name: Arc<str>,
    /// Partitions from 0.
    pub partitions: Arc<[PartitionAssignment]>,
    /// Configs that differ from the layer below.
    pub configs: Arc<ConfigMap>,
    /// Version of the catalog when the newest partitions were made.
    pub partitions_made_at: u64,
    /// The original nodes of the partitions whose replicas have changed, by partition number.
    pub(super) founders: Arc<BTreeMap<u32, Box<[i32]>>>,
    /// `None` until a partition moves.
    pub(super) moves: Option<Arc<Moves>>,
}

impl Topic {
    /// Returns whether the topic belongs to the broker.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name)
    }

    /// Returns where a partition lives; `None` for a number that does not exist.
    #[must_use]
    pub fn partition(&self, partition: i32) -> Option<&PartitionAssignment> {
        self.partitions.get(usize::try_from(partition).ok()?)
    }

    /// Returns the nodes with which a partition was created: the voters of a log that has no voter
    /// set. Empty for a number that does not exist.
    #[must_use]
    pub fn founders(&self, partition: i32) -> Vec<i32> {
        let index = u32::try_from(partition).ok();
        if let Some(founders) = index.and_then(|index| self.founders.get(&index)) {
            return founders.to_vec();
        }
        let assignment = self.partition(partition);
        let replicas = assignment.into_iter().flat_map(|one| &one.replicas);
        replicas.map(|replica| replica.node_id).collect()
    }

    /// Returns the move of a partition, if one is in progress.
    #[must_use]
    pub fn moving(&self, partition: i32) -> Option<&Move> {
        let index = u32::try_from(partition).ok()?;
        self.moves.as_ref()?.active.get(&index)
    }

    /// Iterates over the moves in progress, by partition number.
    pub fn moves(&self) -> impl Iterator<Item = (i32, &Move)> {
        let moves = self.moves.iter().flat_map(|moves| &moves.active);
        moves.map(|(index, one)| (index.cast_signed(), one))
    }

    pub(super) fn moves_count(&self) -> usize {
        self.moves.as_ref().map_or(0, |moves| moves.active.len())
    }

    /// Iterates over the replicas that keep a log of a partition: the assigned ones, then those
    /// that it is leaving.
    pub fn holders(&self, partition: i32) -> impl Iterator<Item = &Replica> {
        let assigned = self.partition(partition).into_iter();
        let leaving = self.moving(partition).into_iter();
        let assigned = assigned.flat_map(|one| &one.replicas);
        assigned.chain(leaving.flat_map(|one| &one.leaving))
    }

    /// Returns the term in which the last move of a partition finished; 0 if none has.
    #[must_use]
    pub fn moved_in_term(&self, partition: i32) -> u32 {
        self.history(partition).map_or(0, |history| history.term)
    }

    /// Returns whether a partition has moved off a node, which has to delete its log.
    #[must_use]
    pub fn has_left(&self, partition: i32, node_id: i32) -> bool {
        let is_there = |one: &Replica| one.node_id == node_id;
        let history = self.history(partition);
        history.is_some_and(|history| history.former.iter().any(is_there))
            && !self.holders(partition).any(is_there)
    }

    /// The holders of a partition, then its former replicas.
    pub(super) fn known_replicas(&self, partition: i32) -> Vec<Replica> {
        let history = self.history(partition).into_iter();
        let former = history.flat_map(|history| &history.former);
        self.holders(partition).chain(former).copied().collect()
    }

    fn history(&self, partition: i32) -> Option<&History> {
        let index = u32::try_from(partition).ok()?;
        self.moves.as_ref()?.past.get(&index)
    }
}

/// The catalog after some command.
#[derive(Clone, Debug)]
pub struct CatalogSnapshot {
    pub(super) version: u64,
    pub(super) topics: Shelf<TopicId, Arc<Topic>>,
    pub(super) names: Shelf<Box<[u8]>, TopicId>,
    pub(super) nodes: Arc<BTreeMap<i32, Node>>,
    pub(super) node_states: Arc<BTreeMap<i32, NodeState>>,
    pub(super) removed_nodes: Arc<BTreeSet<i32>>,
    /// Of the nodes that are not active.
    pub(super) availabilities: Arc<BTreeMap<i32, Availability>>,
    pub(super) moves_count: usize,
    pub(super) entries: Entries,
    pub(super) broker_configs: Arc<BTreeMap<Option<i32>, ConfigMap>>,
    pub(super) broker_configs_changed_at: u64,
    pub(super) partitions_count: usize,
    pub(super) next_producer_id: i64,
}

impl CatalogSnapshot {
    pub(super) fn new() -> Self {
        Self {
            version: 0,
            topics: Shelf::new(),
            names: Shelf::new(),
            nodes: Arc::default(),
            node_states: Arc::default(),
            removed_nodes: Arc::default(),
            availabilities: Arc::default(),
            moves_count: 0,
            entries: Entries::default(),
            broker_configs: Arc::default(),
            broker_configs_changed_at: 0,
            partitions_count: 0,
            next_producer_id: 0,
        }
    }

    /// Returns how many commands have been applied; rises with every one.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the topic with this name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.names
            .get(name.as_bytes())
            .and_then(|topic_id| self.topic_by_id(topic_id))
    }

    /// Returns the topic with this id.
    #[must_use]
    pub fn topic_by_id(&self, topic_id: &TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(topic_id)
    }

    /// Returns all topics in the order of their names. Cost: a sort.
    #[must_use]
    pub fn topics_by_name(&self) -> Vec<&Arc<Topic>> {
        let mut topics: Vec<_> = self.topics.values().collect();
        topics.sort_unstable_by(|first, second| first.name.cmp(&second.name));
        topics
    }

    /// Iterates over all topics, in no useful order.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// Returns how many topics there are.
    #[must_use]
    pub fn topics_count(&self) -> usize {
        self.topics.len()
    }

    /// Returns how many topics there are beside those that belong to the broker.
    #[must_use]
    pub fn user_topics_count(&self) -> usize {
        let internal = INTERNAL_TOPICS
            .iter()
            .filter(|name| self.topic(name).is_some());
        self.topics_count() - internal.count()
    }

    /// Returns how many partitions all topics have together.
    #[must_use]
    pub fn partitions_count(&self) -> usize {
        self.partitions_count
    }

    /// Returns the registered nodes by id.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<i32, Node> {
        &self.nodes
    }

    /// Returns the state of a member of a cluster; a single node has none.
    #[must_use]
    pub fn node_state(&self, node_id: i32) -> Option<NodeState> {
        self.node_states.get(&node_id).copied()
    }

    /// Returns whether a node takes work.
    #[must_use]
    pub fn availability(&self, node_id: i32) -> Availability {
        let availability = self.availabilities.get(&node_id);
        availability.copied().unwrap_or_default()
    }

    /// Iterates over the ids of the nodes that are not being removed.
    pub fn staying_nodes(&self) -> impl Iterator<Item = i32> {
        let nodes = self.nodes.keys().copied();
        nodes.filter(|node_id| self.availability(*node_id) != Availability::Removing)
    }

    /// Returns how many partitions are moving.
    #[must_use]
    pub fn moves_count(&self) -> usize {
        self.moves_count
    }

    /// Returns how many moving partitions still have a log on a node that they are leaving.
    #[must_use]
    pub fn replicas_leaving(&self, node_id: i32) -> u64 {
        let moves = self.topics().flat_map(|topic| topic.moves());
        let leaving = moves.flat_map(|(_, one)| &one.leaving);
        leaving.filter(|one| one.node_id == node_id).count() as u64
    }

    /// Returns whether a node was removed from the cluster.
    #[must_use]
    pub fn is_removed(&self, node_id: i32) -> bool {
        self.removed_nodes.contains(&node_id)
    }

    /// Returns how many nodes the cluster has and has ever had.
    #[must_use]
    pub fn nodes_ever_count(&self) -> usize {
        let present = self.nodes.keys().filter(|node| !self.is_removed(**node));
        present.count() + self.removed_nodes.len()
    }

    /// Returns whether a node has or ever had this id.
    #[must_use]
    pub fn is_node_id_used(&self, node_id: i32) -> bool {
        self.nodes.contains_key(&node_id) || self.is_removed(node_id)
    }

    /// Says why a node with this many replicas cannot be removed, if it cannot.
    pub(super) fn removal_obstacle(&self, node_id: i32, replicas: u64) -> Option<String> {
        let replicas = replicas + self.replicas_leaving(node_id);
        if !self.nodes.contains_key(&node_id) {
            Some(format!("Broker {node_id} is not registered."))
        } else if self.nodes.len() == 1 {
            Some(format!("Broker {node_id} is the last one of the cluster."))
        } else if replicas > 0 {
            Some(format!("Broker {node_id} still has {replicas} replica(s)."))
        } else {
            None
        }
    }

    /// Returns the replication factor of a topic whose creator names none: the configured one, or
    /// else 3 from three nodes on, 2 with a standby or partner, and 1 before.
    #[must_use]
    pub fn default_replication_factor(&self, topic: &str, layers: &ConfigLayers<'_>) -> usize {
        let name = if is_internal(topic) {
            "offsets.topic.replication.factor"
        } else {
            "default.replication.factor"
        };
        let is_configured = layers.static_broker.contains_key(name);
        if !is_configured && self.staying_nodes().count() >= limits::CLUSTER_REPLICATION_FACTOR {
            return limits::CLUSTER_REPLICATION_FACTOR;
        }
        if !is_configured && self.second_node().is_some() {
            return 2;
        }
        usize::try_from(layers.broker_number(name)).unwrap_or(1)
    }

    /// Returns the value of an entry.
    #[must_use]
    pub fn entry(&self, space: &str, key: &str) -> Option<&[u8]> {
        self.entries.get(space, key)
    }

    /// Iterates over the keys and values of a space, in the order of the keys.
    pub fn entries<'a>(
        &'a self,
        space: &str,
    ) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
        self.entries.iter(space)
    }

    /// Returns the keys of a space, to compare them with those of another version.
    #[must_use]
    pub fn entry_keys(&self, space: &str) -> EntryKeys {
        self.entries.keys(space)
    }

    /// Returns the version at the last change in a space; 0 if there was none.
    #[must_use]
    pub fn entries_changed_at(&self, space: &str) -> u64 {
        self.entries.changed_at(space)
    }

    /// Returns configs set on one broker, or with `None` on all, while running.
    #[must_use]
    pub fn broker_configs(&self, node_id: Option<i32>) -> &ConfigMap {
        self.broker_configs
            .get(&node_id)
            .unwrap_or(const { &ConfigMap::new() })
    }

    /// Returns the version at the last change of broker configs: resolved topic configs may differ
    /// then.
    #[must_use]
    pub fn broker_configs_changed_at(&self) -> u64 {
        self.broker_configs_changed_at
    }

    /// Returns the layers below topics, as node `node_id` with this static part sees them.
    #[must_use]
    pub fn layers<'a>(&'a self, node_id: i32, static_broker: &'a ConfigMap) -> ConfigLayers<'a> {
        ConfigLayers {
            dynamic_broker: self.broker_configs(Some(node_id)),
            dynamic_default: self.broker_configs(None),
            static_broker,
        }
    }

    /// Resolves the configs of a topic on node `node_id`.
    #[must_use]
    pub fn topic_config(
        &self,
        topic: &Topic,
        node_id: i32,
        static_broker: &ConfigMap,
    ) -> TopicConfig {
        let layers = self.layers(node_id, static_broker);
        if topic.is_internal() {
            return TopicConfig::resolve_internal(&topic.configs, &layers);
        }
        let mut config = TopicConfig::resolve(&topic.configs, &layers);
        config.tiering.series = self.tier_series(&topic.topic_id);
        if config.tiering.is_enabled() && config.cleanup_policy.is_compact {
            // The broker's default has changed since; objects cannot be compacted.
            (
                config.cleanup_policy.is_compact,
                config.cleanup_policy.is_delete,
            ) = (false, true);
        }
        config
    }
}
