//! The catalog as it changes: committed commands in, what happened out.
//!
//! What it is        deterministic application, the same on every node.
//! What it is not    trusting: a command that lost a race against an earlier one is rejected, the
//!                   same everywhere.
//! Invariants        1. names, ids and collision keys of topics agree.
//!                   2. every topic has a partition and every partition a replica.
//!                   3. the load per shard is the number of replicas that live there.
//!                   4. producer ids are never handed out twice.
//!                   5. the bytes of configs are those of all topics; only plans are bounded.
//!                   6. the id of a removed node is never registered again.
//!                   7. the count of moves is that of all topics.
//! Ownership         only the controller changes the catalog, by applying committed commands.

use std::collections::BTreeMap;
use std::ops::Range;
use std::slice;
use std::sync::Arc;

use thiserror::Error;

use super::command::{
    Availability, Command, FinishedMove, NodeRegistration, NodeState, PartitionAssignment, TopicId,
};
use super::load::Load;
use super::snapshot::{CatalogSnapshot, Topic};
use super::topic_name::collision_key;
use crate::error_code::ErrorCode;
use crate::limits;
use crate::topic_config::{ConfigEdit, ConfigFault, ConfigMap, apply_edits};

/// Why a request or a command is refused, as the answer says it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct CatalogFault {
    /// Kafka error code.
    pub error_code: ErrorCode,
    /// Sentence for the client.
    pub message: String,
}

impl CatalogFault {
    pub(super) fn new(error_code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            error_code,
            message: message.into(),
        }
    }

    pub(super) fn unknown_topic() -> Self {
        Self::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic.",
        )
    }

    pub(super) fn unknown_partition(name: &str, partition: impl std::fmt::Display) -> Self {
        let message = format!("Topic '{name}' has no partition {partition}.");
        Self::new(ErrorCode::UnknownTopicOrPartition, message)
    }

    pub(super) fn unknown_topic_id() -> Self {
        Self::new(
            ErrorCode::UnknownTopicId,
            "This server does not host this topic ID.",
        )
    }

    pub(super) fn topic_exists(name: &str) -> Self {
        Self::new(
            ErrorCode::TopicAlreadyExists,
            format!("Topic '{name}' already exists."),
        )
    }

    pub(super) fn collision(name: &str, existing: &str) -> Self {
        let message = format!("Topic '{name}' collides with existing topic: {existing}");
        Self::new(ErrorCode::InvalidTopicException, message)
    }
}

impl From<ConfigFault> for CatalogFault {
    fn from(fault: ConfigFault) -> Self {
        Self::new(fault.error_code(), fault.to_string())
    }
}

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// A node is registered, or its registration or state has changed.
    NodeRegistered {
        /// Its id.
        node_id: i32,
    },
    /// A topic exists: its partitions are to be opened.
    TopicCreated(Arc<Topic>),
    /// A topic is gone: its partitions are to be removed; this is what it was.
    TopicDeleted(Arc<Topic>),
    /// A topic has more partitions.
    PartitionsCreated {
        /// The topic as it is now.
        topic: Arc<Topic>,
        /// Number of the first new partition.
        first_partition: u32,
    },
    /// Configs of a topic are changed.
    TopicConfigsAltered(Arc<Topic>),
    /// Configs of brokers are changed; they may change what topics resolve to.
    BrokerConfigsAltered,
    /// A block of producer ids belongs to the node that asked.
    ProducerIds {
        /// Node that asked.
        node_id: i32,
        /// The block.
        block: Range<i64>,
    },
    /// An entry is set or removed.
    EntryChanged,
    /// Partitions of a topic have other replicas; this is the topic as it is now.
    ReplicasChanged(Arc<Topic>),
    /// A node is no member any more.
    NodeRemoved {
        /// Its id.
        node_id: i32,
    },
    /// The command came too late; nothing is changed.
    Rejected(CatalogFault),
}

/// The state machine.
#[derive(Clone, Debug)]
pub struct Catalog {
    current: Arc<CatalogSnapshot>,
    /// Topic names by collision key.
    collisions: BTreeMap<String, Arc<str>>,
    load: Load,
    /// Of all topics, by [`config_bytes`].
    config_bytes: usize,
}

impl Default for Catalog {
    fn default() -> Self {
        Self::new()
    }
}

impl Catalog {
    /// Makes an empty catalog.
    #[must_use]
    pub fn new() -> Self {
        Self::restore(CatalogSnapshot::new())
    }

    /// Goes on from a picture, with what follows from it computed anew.
    pub(super) fn restore(snapshot: CatalogSnapshot) -> Self {
        let mut catalog = Self {
            current: Arc::new(snapshot),
            collisions: BTreeMap::new(),
            load: Load::default(),
            config_bytes: 0,
        };
        let topics: Vec<Arc<Topic>> = catalog.current.topics().cloned().collect();
        for topic in topics {
            catalog.note_name(&topic.name);
            catalog.load.count_partitions(&topic.partitions, 1);
            catalog.config_bytes += config_bytes(&topic.configs);
        }
        catalog
    }

    /// Applies a committed command.
    ///
    /// Copies what the command changes and readers still hold, nothing else: a few hundred pointers
    /// and one of the shelf's small maps.
    pub fn apply(&mut self, command: &Command) -> Applied {
        let version = self.current.version + 1;
        Arc::make_mut(&mut self.current).version = version;
        let applied = match command {
            Command::RegisterNode(node) => self.register_node(node),
            Command::CreateTopic {
                name,
                topic_id,
                partitions,
                configs,
            } => self.create_topic(name, *topic_id, partitions, configs),
            Command::DeleteTopic { topic_id } => self.delete_topic(topic_id),
            Command::CreatePartitions {
                topic_id,
                first_partition,
                partitions,
            } => self.create_partitions(topic_id, *first_partition, partitions),
            Command::AlterTopicConfigs { topic_id, edits } => {
                self.alter_topic_configs(topic_id, edits)
            }
            Command::AlterBrokerConfigs { node_id, edits } => {
                Ok(self.alter_broker_configs(*node_id, edits))
            }
            Command::AllocateProducerIds { node_id } => self.allocate_producer_ids(*node_id),
            Command::SetEntry { space, key, value } => {
                let entries = &mut self.change().entries;
                entries.set(space, key, value.as_deref(), version);
                Ok(Applied::EntryChanged)
            }
            Command::SetReplicas {
                topic_id,
                partitions,
            } => self.set_replicas(topic_id, partitions, false),
            Command::MoveReplicas {
                topic_id,
                partitions,
            } => self.set_replicas(topic_id, partitions, true),
            Command::FinishMoves {
                topic_id,
                partitions,
            } => self.finish_moves(topic_id, partitions),
            Command::SetAvailability {
                node_id,
                availability,
            } => self.set_availability(*node_id, *availability),
            Command::SetNodeState { node_id, state } => self.set_node_state(*node_id, *state),
            Command::RemoveNode { node_id } => self.remove_node(*node_id),
            Command::SetProtocolVersion { version } => {
                self.change().set_protocol_version(*version);
                Ok(Applied::EntryChanged)
            }
            Command::SetRole { node_id, role } => {
                self.change().set_role(*node_id, *role);
                Ok(Applied::EntryChanged)
            }
        };
        if let Ok(
            Applied::TopicCreated(topic)
            | Applied::TopicConfigsAltered(topic)
            | Applied::TopicDeleted(topic),
        ) = &applied
        {
            self.change().follow_tiering(&topic.topic_id);
        }
        applied.unwrap_or_else(Applied::Rejected)
    }

    /// Returns the picture after the last command, to be published to other threads.
    #[must_use]
    pub fn snapshot(&self) -> Arc<CatalogSnapshot> {
        Arc::clone(&self.current)
    }

    /// Returns the picture after the last command, to look at here.
    #[must_use]
    pub fn view(&self) -> &CatalogSnapshot {
        &self.current
    }

    /// Returns how many replicas are assigned to a node.
    #[must_use]
    pub fn replicas_on_node(&self, node_id: i32) -> u64 {
        self.load.replicas_on_node(node_id)
    }

    pub(super) fn load(&self) -> &Load {
        &self.load
    }

    pub(super) fn config_bytes(&self) -> usize {
        self.config_bytes
    }

    /// Returns the topic whose name collides with this one.
    pub(super) fn collision(&self, name: &str) -> Option<&Arc<str>> {
        self.collisions.get(&collision_key(name)?)
    }

    /// Checks the numbered invariants of the module, from scratch.
    ///
    /// # Panics
    /// When one does not hold.
    pub fn check_invariants(&self) {
        let view = self.view();
        let mut load = Load::default();
        let mut partitions_count = 0;
        for topic in view.topics() {
            let found = view.topic(&topic.name).map(|found| found.topic_id);
            assert_eq!(found, Some(topic.topic_id), "invariant 1");
            assert!(!topic.partitions.is_empty(), "invariant 2");
            partitions_count += topic.partitions.len();
            for partition in topic.partitions.iter() {
                assert!(!partition.replicas.is_empty(), "invariant 2");
            }
            load.count_partitions(&topic.partitions, 1);
        }
        assert_eq!(view.names.len(), view.topics_count(), "invariant 1");
        let keyed = view
            .topics()
            .filter(|topic| collision_key(&topic.name).is_some())
            .count();
        assert_eq!(keyed, self.collisions.len(), "invariant 1");
        assert_eq!(load, self.load, "invariant 3");
        assert_eq!(partitions_count, view.partitions_count, "invariant 2");
        let moves = view.topics().map(|topic| topic.moves_count());
        assert_eq!(moves.sum::<usize>(), view.moves_count, "invariant 7");
        let bytes = view.topics().map(|topic| config_bytes(&topic.configs));
        assert_eq!(bytes.sum::<usize>(), self.config_bytes, "invariant 5");
    }

    fn register_node(&mut self, node: &NodeRegistration) -> Result<Applied, CatalogFault> {
        let node_id = node.node_id;
        if self.current.is_removed(node_id) {
            let message = format!("Broker {node_id} was removed; its id cannot be used again.");
            return Err(CatalogFault::new(ErrorCode::InvalidRequest, message));
        }
        Arc::make_mut(&mut self.change().nodes).insert(node_id, node.clone());
        Ok(Applied::NodeRegistered { node_id })
    }

    fn set_node_state(&mut self, node_id: i32, state: NodeState) -> Result<Applied, CatalogFault> {
        if !self.current.nodes.contains_key(&node_id) {
            let message = format!("Broker {node_id} is not registered.");
            return Err(CatalogFault::new(ErrorCode::InvalidRequest, message));
        }
        Arc::make_mut(&mut self.change().node_states).insert(node_id, state);
        Ok(Applied::NodeRegistered { node_id })
    }

    fn set_availability(
        &mut self,
        node_id: i32,
        availability: Availability,
    ) -> Result<Applied, CatalogFault> {
        if !self.current.nodes.contains_key(&node_id) {
            let message = format!("Broker {node_id} is not registered.");
            return Err(CatalogFault::new(ErrorCode::InvalidRequest, message));
        }
        let all = Arc::make_mut(&mut self.change().availabilities);
        all.insert(node_id, availability);
        all.retain(|_, one| *one != Availability::Active);
        Ok(Applied::NodeRegistered { node_id })
    }

    fn remove_node(&mut self, node_id: i32) -> Result<Applied, CatalogFault> {
        let replicas = self.load.replicas_on_node(node_id);
        if let Some(message) = self.current.removal_obstacle(node_id, replicas) {
            return Err(CatalogFault::new(ErrorCode::InvalidRequest, message));
        }
        let change = self.change();
        Arc::make_mut(&mut change.nodes).remove(&node_id);
        Arc::make_mut(&mut change.node_states).remove(&node_id);
        Arc::make_mut(&mut change.availabilities).remove(&node_id);
        Arc::make_mut(&mut change.broker_configs).remove(&Some(node_id));
        Arc::make_mut(&mut change.removed_nodes).insert(node_id);
        Ok(Applied::NodeRemoved { node_id })
    }

    /// Without `is_move` the change takes effect at once, and a move in progress is abandoned.
    fn set_replicas(
        &mut self,
        topic_id: &TopicId,
        changes: &[(u32, PartitionAssignment)],
        is_move: bool,
    ) -> Result<Applied, CatalogFault> {
        let topic = self.existing(topic_id)?;
        let mut partitions = topic.partitions.to_vec();
        let mut founders = BTreeMap::clone(&topic.founders);
        let mut moves = topic.moves.clone();
        for (index, assignment) in changes {
            check_partitions(slice::from_ref(assignment))?;
            let position = usize::try_from(*index).unwrap_or(usize::MAX);
            let current = partitions
                .get_mut(position)
                .ok_or_else(|| CatalogFault::unknown_partition(&topic.name, index))?;
            let nodes = current.replicas.iter().map(|replica| replica.node_id);
            founders.entry(*index).or_insert_with(|| nodes.collect());
            if is_move {
                let moves = Arc::make_mut(moves.get_or_insert_default());
                moves.start(*index, current, assignment, self.current.version);
            } else if let Some(moves) = &mut moves {
                Arc::make_mut(moves).active.remove(index);
            }
            current.clone_from(assignment);
        }
        self.load.count_partitions(&topic.partitions, -1);
        self.load.count_partitions(&partitions, 1);
        Ok(Applied::ReplicasChanged(self.replace(&topic, |topic| {
            topic.partitions = Arc::from(partitions);
            topic.founders = Arc::new(founders);
            topic.moves = moves;
        })))
    }

    fn finish_moves(
        &mut self,
        topic_id: &TopicId,
        reports: &[FinishedMove],
    ) -> Result<Applied, CatalogFault> {
        let (topic, nodes) = (self.existing(topic_id)?, Arc::clone(&self.current.nodes));
        Ok(Applied::ReplicasChanged(self.replace(&topic, |topic| {
            if let Some(moves) = topic.moves.as_mut().map(Arc::make_mut) {
                for report in reports {
                    moves.finish(report, |node_id| nodes.contains_key(&node_id));
                }
            }
        })))
    }

    fn create_topic(
        &mut self,
        name: &str,
        topic_id: TopicId,
        partitions: &[PartitionAssignment],
        configs: &ConfigMap,
    ) -> Result<Applied, CatalogFault> {
        if self.current.topic(name).is_some() || self.current.topic_by_id(&topic_id).is_some() {
            return Err(CatalogFault::topic_exists(name));
        }
        if let Some(existing) = self.collision(name) {
            return Err(CatalogFault::collision(name, existing));
        }
        check_partitions(partitions)?;
        let topic = Arc::new(Topic {
            topic_id,
            name: Arc::from(name),
            partitions: Arc::from(partitions),
            configs: Arc::new(configs.clone()),
            partitions_made_at: self.current.version,
            founders: self.with_new_founders(&Arc::default(), 0, partitions),
            moves: None,
        });
        self.note_name(&topic.name);
        self.config_bytes += config_bytes(configs);
        self.load.count_partitions(partitions, 1);
        let change = self.change();
        change.partitions_count += partitions.len();
        change.names.insert(Box::from(name.as_bytes()), topic_id);
        change.topics.insert(topic_id, Arc::clone(&topic));
        Ok(Applied::TopicCreated(topic))
    }

    fn delete_topic(&mut self, topic_id: &TopicId) -> Result<Applied, CatalogFault> {
        let change = self.change();
        let topic = change
            .topics
            .remove(topic_id)
            .ok_or_else(CatalogFault::unknown_topic_id)?;
        change.names.remove(topic.name.as_bytes());
        change.partitions_count -= topic.partitions.len();
        change.moves_count -= topic.moves_count();
        self.load.count_partitions(&topic.partitions, -1);
        self.config_bytes -= config_bytes(&topic.configs);
        if let Some(key) = collision_key(&topic.name) {
            self.collisions.remove(&key);
        }
        Ok(Applied::TopicDeleted(topic))
    }

    fn create_partitions(
        &mut self,
        topic_id: &TopicId,
        first_partition: u32,
        partitions: &[PartitionAssignment],
    ) -> Result<Applied, CatalogFault> {
        let topic = self.existing(topic_id)?;
        if u32::try_from(topic.partitions.len()).ok() != Some(first_partition) {
            let message = format!(
                "Topic currently has {} partition(s).",
                topic.partitions.len()
            );
            return Err(CatalogFault::new(ErrorCode::InvalidPartitions, message));
        }
        check_partitions(partitions)?;
        let all: Arc<[PartitionAssignment]> =
            topic.partitions.iter().chain(partitions).cloned().collect();
        self.load.count_partitions(partitions, 1);
        self.change().partitions_count += partitions.len();
        let version = self.current.version;
        let founders = self.with_new_founders(&topic.founders, first_partition, partitions);
        let topic = self.replace(&topic, |topic| {
            topic.partitions = all;
            topic.founders = founders;
            topic.partitions_made_at = version;
        });
        Ok(Applied::PartitionsCreated {
            topic,
            first_partition,
        })
    }

    /// A standby is no founder of new partitions, so they elect a leader while it is down.
    fn with_new_founders(
        &self,
        founders: &Arc<BTreeMap<u32, Box<[i32]>>>,
        first_partition: u32,
        partitions: &[PartitionAssignment],
    ) -> Arc<BTreeMap<u32, Box<[i32]>>> {
        let mut founders = Arc::clone(founders);
        let Some(standby) = self.current.standby() else {
            return founders;
        };
        for (index, partition) in (first_partition..).zip(partitions) {
            if partition.replicas.len() > 1 {
                let nodes = partition.replicas.iter().map(|replica| replica.node_id);
                let voters = nodes.filter(|node_id| *node_id != standby).collect();
                Arc::make_mut(&mut founders).insert(index, voters);
            }
        }
        founders
    }

    fn alter_topic_configs(
        &mut self,
        topic_id: &TopicId,
        edits: &[ConfigEdit],
    ) -> Result<Applied, CatalogFault> {
        let topic = self.existing(topic_id)?;
        let edit = |topic: &mut Topic| apply_edits(Arc::make_mut(&mut topic.configs), edits);
        let altered = self.replace(&topic, edit);
        self.config_bytes -= config_bytes(&topic.configs);
        self.config_bytes += config_bytes(&altered.configs);
        Ok(Applied::TopicConfigsAltered(altered))
    }

    fn alter_broker_configs(&mut self, node_id: Option<i32>, edits: &[ConfigEdit]) -> Applied {
        let change = self.change();
        change.broker_configs_changed_at = change.version;
        let all = Arc::make_mut(&mut change.broker_configs);
        let configs = all.entry(node_id).or_default();
        apply_edits(configs, edits);
        if configs.is_empty() {
            all.remove(&node_id);
        }
        Applied::BrokerConfigsAltered
    }

    fn allocate_producer_ids(&mut self, node_id: i32) -> Result<Applied, CatalogFault> {
        let start = self.current.next_producer_id;
        let end = start
            .checked_add(limits::PRODUCER_ID_BLOCK_COUNT)
            .ok_or_else(|| {
                CatalogFault::new(ErrorCode::UnknownServerError, "Producer ids are exhausted.")
            })?;
        self.change().next_producer_id = end;
        Ok(Applied::ProducerIds {
            node_id,
            block: start..end,
        })
    }

    /// The picture to change; copied first when readers hold it.
    fn change(&mut self) -> &mut CatalogSnapshot {
        Arc::make_mut(&mut self.current)
    }

    fn existing(&self, topic_id: &TopicId) -> Result<Arc<Topic>, CatalogFault> {
        self.current
            .topic_by_id(topic_id)
            .cloned()
            .ok_or_else(CatalogFault::unknown_topic_id)
    }

    /// Puts a changed copy of a topic in its place.
    fn replace(&mut self, topic: &Topic, edit: impl FnOnce(&mut Topic)) -> Arc<Topic> {
        let mut changed = topic.clone();
        edit(&mut changed);
        let changed = Arc::new(changed);
        let change = self.change();
        change.moves_count = change.moves_count + changed.moves_count() - topic.moves_count();
        change.topics.insert(topic.topic_id, Arc::clone(&changed));
        changed
    }

    fn note_name(&mut self, name: &Arc<str>) {
        if let Some(key) = collision_key(name) {
            self.collisions.insert(key, Arc::clone(name));
        }
    }
}

/// Bytes that are counted for the configs of one topic.
pub(super) fn config_bytes(configs: &ConfigMap) -> usize {
    configs
        .iter()
        .map(|(name, value)| limits::CONFIG_OVERHEAD_BYTES + name.len() + value.len())
        .sum()
}

/// Checks what a command from the log must have (invariant 2).
fn check_partitions(partitions: &[PartitionAssignment]) -> Result<(), CatalogFault> {
    if partitions.is_empty()
        || partitions
            .iter()
            .any(|partition| partition.replicas.is_empty())
    {
        let message = "A topic needs at least one partition, and a partition at least one replica.";
        return Err(CatalogFault::new(ErrorCode::InvalidPartitions, message));
    }
    Ok(())
}
