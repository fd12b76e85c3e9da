//! From requests to commands: every check and every choice.
//!
//! What it is        [`Planner`], made anew for each request: it knows what the same request has
//!                   planned before, so that its topics do not collide and its load is spread.
//! What it is not    a change of the catalog. `validate_only` means: plan and throw away.
//! Invariants        1. a planned command applies unless another one came first.
//! Source            Kafka 4.3 `ReplicationControlManager.createTopics`, `createPartitions`,
//!                   `deleteTopics`; `Topic.hasCollision`.
//! Reading order     here: topics and partitions; `placement`: on which nodes; `configs`,
//!                   `replicas`, `balance`, `entries`, `quota`.

mod balance;
mod configs;
mod entries;
mod placement;
mod quota;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};

pub use self::balance::Evacuation;
pub use self::entries::ACCESS_SPACES;
pub use self::quota::{CREATORS_SPACE, PartitionQuota};
use super::command::{Command, PartitionAssignment, TopicId};
use super::load::Load;
use super::snapshot::{CatalogSnapshot, Topic};
use super::state::{Catalog, CatalogFault, config_bytes};
use super::topic_name::{
    AUDIT_TOPIC, METADATA_TOPIC, MIRROR_TOPIC, MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC,
    OFFSETS_TOPIC, ROLLBACK_TOPIC, SCHEMA_REGISTRY_CONFIG, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC,
    TRANSFORMS_TOPIC, check_topic_name, collision_key, is_internal,
};
use crate::error_code::ErrorCode;
use crate::limits;
use crate::order::CollectByInsert;
use crate::topic_config::{
    ConfigEdit, ConfigLayers, ConfigMap, apply_edits, replace_topic_configs,
};

/// A topic that a client wants.
#[derive(Clone, Copy, Debug)]
pub struct NewTopic<'a> {
    /// Name.
    pub name: &'a str,
    /// Partitions; -1 is the broker's default.
    pub partitions_count: i32,
    /// Replicas; -1 is the broker's default.
    pub replication_factor: i16,
    /// Partition number and nodes, when the client chooses; else empty.
    pub assignments: &'a [(i32, &'a [i32])],
    /// Configs; `None` is null.
    pub configs: &'a [(&'a str, Option<&'a str>)],
}

/// Partitions that a client wants to add.
#[derive(Clone, Copy, Debug)]
pub struct NewPartitions<'a> {
    /// Name of the topic.
    pub name: &'a str,
    /// Partitions that it shall have.
    pub partitions_count: i32,
    /// Nodes of each new partition, when the client chooses.
    pub assignments: Option<&'a [&'a [i32]]>,
}

/// Plans the commands of one request.
#[derive(Debug)]
pub struct Planner<'a> {
    catalog: &'a Catalog,
    layers: ConfigLayers<'a>,
    load: Load,
    nodes_down: Vec<i32>,
    enforces_node_limits: bool,
    planned_names: BTreeSet<String>,
    planned_keys: BTreeMap<String, String>,
    planned_partitions: usize,
    planned_config_bytes: usize,
    planned_entry_bytes: usize,
    planned_access_bytes: usize,
    partitions_max: usize,
    memory_advice: String,
    quota: Option<PartitionQuota>,
    metadata_scale: Option<usize>,
    on_limit: fn(CatalogLimit, &str),
}

/// A limit that made the planner refuse a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogLimit {
    /// Partitions of all topics, or replicas on one node.
    Partitions,
    /// Partitions of one topic.
    PartitionsPerTopic,
    /// Partitions that one user has created.
    PartitionsPerUser,
    /// Bytes of the configs of all topics.
    ConfigBytes,
    /// Bytes of one entry or of all.
    EntryBytes,
}

impl<'a> Planner<'a> {
    /// Starts from the catalog as it is; `layers` as the controller's node sees them.
    #[must_use]
    pub fn new(catalog: &'a Catalog, layers: ConfigLayers<'a>) -> Self {
        Self {
            catalog,
            layers,
            load: catalog.load().clone(),
            nodes_down: Vec::new(),
            enforces_node_limits: false,
            planned_names: BTreeSet::new(),
            planned_keys: BTreeMap::new(),
            planned_partitions: 0,
            planned_config_bytes: 0,
            planned_entry_bytes: 0,
            planned_access_bytes: 0,
            partitions_max: limits::PARTITIONS_MAX,
            memory_advice: "Raise `memory`.".to_owned(),
            quota: None,
            metadata_scale: None,
            on_limit: |_, _| {},
        }
    }

    /// Lowers the number of partitions that all topics may have, to what the memory allows, and
    /// with it the bytes of their configs ([`limits::CONFIG_BYTES_PER_PARTITION`]). In a cluster
    /// the replica limit of each node takes the place of the first of these.
    #[must_use]
    pub fn with_partitions_max(mut self, partitions_max: usize) -> Self {
        self.partitions_max = partitions_max.min(limits::PARTITIONS_MAX);
        self.enforces_node_limits = true;
        self
    }

    /// Sets the sentences that end a refusal at that limit.
    #[must_use]
    pub fn with_memory_advice(mut self, advice: &str) -> Self {
        advice.clone_into(&mut self.memory_advice);
        self
    }

    /// Sizes the limits on configs, users and ACLs as for so many partitions, whatever the limit on
    /// partitions is now.
    #[must_use]
    pub fn with_metadata_scale(mut self, partitions: usize) -> Self {
        self.metadata_scale = Some(partitions.min(limits::PARTITIONS_MAX));
        self
    }

    fn metadata_scale(&self) -> usize {
        self.metadata_scale.unwrap_or(self.partitions_max)
    }

    /// Names the nodes that are down: they get replicas only where the others do not suffice.
    #[must_use]
    pub fn with_nodes_down(mut self, node_ids: &[i32]) -> Self {
        self.nodes_down = node_ids.to_vec();
        self
    }

    /// Calls `on_limit` with the error message whenever a limit refuses a change. The error code
    /// does not tell such a refusal from an invalid request.
    #[must_use]
    pub fn with_limit_observer(mut self, on_limit: fn(CatalogLimit, &str)) -> Self {
        self.on_limit = on_limit;
        self
    }

    /// Plans all topics of a CreateTopics request: one result for each, in its order.
    ///
    /// A name that stands twice is refused both times. `topic_ids` are random; one is used for
    /// each.
    pub fn create_topics(
        &mut self,
        topics: &[NewTopic<'_>],
        mut topic_ids: impl Iterator<Item = TopicId>,
    ) -> Vec<Result<Command, CatalogFault>> {
        let repeated = repeated(topics.iter().map(|topic| topic.name));
        let plan = |topic: &NewTopic<'_>| {
            if repeated.contains(topic.name) {
                let message = "Duplicate topic name.";
                return Err(CatalogFault::new(ErrorCode::InvalidRequest, message));
            }
            let topic_id = topic_ids.next().ok_or_else(|| {
                CatalogFault::new(ErrorCode::UnknownServerError, "No topic id was given.")
            })?;
            self.create_topic(topic, topic_id)
        };
        topics.iter().map(plan).collect()
    }

    /// Plans one topic.
    ///
    /// # Errors
    /// [`CatalogFault`] with the code and sentence of the answer.
    pub fn create_topic(
        &mut self,
        topic: &NewTopic<'_>,
        topic_id: TopicId,
    ) -> Result<Command, CatalogFault> {
        self.check_new_name(topic.name)?;
        if self.is_own(topic.name) || topic.name == METADATA_TOPIC {
            let message = format!(
                "Topic '{}' is internal and is created by the broker.",
                topic.name
            );
            return Err(CatalogFault::new(ErrorCode::InvalidTopicException, message));
        }
        let edits = replace_topic_configs(&ConfigMap::new(), topic.configs, &self.layers)?;
        self.check_config_room(&ConfigMap::new(), &edits)?;
        let partitions = if topic.assignments.is_empty() {
            self.choose_partitions(topic)?
        } else {
            self.chosen_partitions(topic)?
        };
        Ok(self.planned(topic.name, topic_id, partitions, &edits))
    }

    /// Plans a topic that a client asked about, with the broker's defaults (Metadata).
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION when `auto.create.topics.enable` is false, else as
    /// `create_topic`.
    pub fn auto_create_topic(
        &mut self,
        name: &str,
        topic_id: TopicId,
    ) -> Result<Command, CatalogFault> {
        // Only the first transactional producer creates it, once all nodes can serve it.
        if name == TRANSACTIONS_TOPIC {
            return Err(CatalogFault::unknown_topic());
        }
        if self.is_own(name) {
            let quota = self.quota.take();
            let planned = self.create_internal_topic(name, topic_id);
            self.quota = quota;
            return planned;
        }
        if !self.layers.broker_flag("auto.create.topics.enable") {
            return Err(CatalogFault::unknown_topic());
        }
        let defaults = NewTopic {
            name,
            partitions_count: -1,
            replication_factor: -1,
            assignments: &[],
            configs: &[],
        };
        self.create_topic(&defaults, topic_id)
    }

    /// Plans a topic of the broker itself, compacted, by the `offsets.topic.*` configs:
    /// `__consumer_offsets`, or one of the mirror's and MQTT's, which have one partition. The
    /// audit topic has one too, and keeps its newest records by size.
    ///
    /// # Errors
    /// [`CatalogFault`] when it exists, is not one of the broker's, or cannot be placed.
    pub fn create_internal_topic(
        &mut self,
        name: &str,
        topic_id: TopicId,
    ) -> Result<Command, CatalogFault> {
        self.check_new_name(name)?;
        let number = |name| self.layers.broker_number(name);
        let count = match name {
            OFFSETS_TOPIC => number("offsets.topic.num.partitions"),
            TRANSACTIONS_TOPIC => limits::TRANSACTION_PARTITION_COUNT.into(),
            MIRROR_TOPIC | MQTT_SESSIONS_TOPIC | MQTT_RETAINED_TOPIC | TRANSFORMS_TOPIC => 1,
            AUDIT_TOPIC | ROLLBACK_TOPIC | SCHEMAS_TOPIC => 1,
            _ => return Err(CatalogFault::unknown_topic()),
        };
        let count = usize::try_from(count).unwrap_or(1);
        let factor = self.view().default_replication_factor(name, &self.layers);
        let segment_bytes = number("offsets.topic.segment.bytes").to_string();
        let configs = [
            ("cleanup.policy", Some("compact")),
            ("segment.bytes", Some(&*segment_bytes)),
        ];
        let retention_bytes = limits::AUDIT_RETENTION_BYTES_MIN.to_string();
        let of_audit = [
            ("cleanup.policy", Some("delete")),
            ("retention.bytes", Some(&*retention_bytes)),
            ("retention.ms", Some("-1")),
            ("segment.bytes", Some("4194304")),
        ];
        // To the rest of the broker it is an ordinary topic, so defaults for clients would apply.
        let of_schemas = [
            ("compression.type", Some("producer")),
            ("flush.messages", Some("1")),
            ("max.message.bytes", Some("1048588")),
        ];
        let of_schemas = [&configs[..], &of_schemas].concat();
        let configs: &[_] = match name {
            AUDIT_TOPIC => &of_audit,
            SCHEMAS_TOPIC => &of_schemas,
            _ => &configs,
        };
        let edits = replace_topic_configs(&ConfigMap::new(), configs, &self.layers)?;
        self.check_factor(factor)?;
        self.check_room(count)?;
        let partitions = self.place_many(&[], count, factor)?;
        Ok(self.planned(name, topic_id, partitions, &edits))
    }

    /// Plans the deletion of a topic by name.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, TOPIC_DELETION_DISABLED, INVALID_TOPIC_EXCEPTION for an internal
    /// topic.
    pub fn delete_topic(&self, name: &str) -> Result<Command, CatalogFault> {
        let topic = self
            .view()
            .topic(name)
            .ok_or_else(CatalogFault::unknown_topic)?;
        self.delete(topic)
    }

    /// Plans the deletion of a topic by id (DeleteTopics 6).
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_ID, else as [`Planner::delete_topic`].
    pub fn delete_topic_by_id(&self, topic_id: &TopicId) -> Result<Command, CatalogFault> {
        let topic = self
            .view()
            .topic_by_id(topic_id)
            .ok_or_else(CatalogFault::unknown_topic_id)?;
        self.delete(topic)
    }

    /// Plans more partitions for topics: one result for each, in its order.
    pub fn create_partitions(
        &mut self,
        requests: &[NewPartitions<'_>],
    ) -> Vec<Result<Command, CatalogFault>> {
        let repeated = repeated(requests.iter().map(|request| request.name));
        let plan = |request: &NewPartitions<'_>| {
            if repeated.contains(request.name) {
                let message = "Duplicate topic name.";
                return Err(CatalogFault::new(ErrorCode::InvalidRequest, message));
            }
            self.more_partitions(request)
        };
        requests.iter().map(plan).collect()
    }

    fn view(&self) -> &'a CatalogSnapshot {
        self.catalog.view()
    }

    /// Whether clients must leave the topic to the broker.
    fn is_own(&self, name: &str) -> bool {
        is_internal(name)
            || name == SCHEMAS_TOPIC && self.layers.broker_flag(SCHEMA_REGISTRY_CONFIG)
    }

    fn refuse_own(&self, topic: &Topic, what: &str) -> Result<(), CatalogFault> {
        if !self.is_own(&topic.name) {
            return Ok(());
        }
        let message = format!("Topic '{}' is internal and cannot be {what}.", topic.name);
        Err(CatalogFault::new(ErrorCode::InvalidTopicException, message))
    }

    fn delete(&self, topic: &Topic) -> Result<Command, CatalogFault> {
        if !self.layers.broker_flag("delete.topic.enable") {
            let message = "Topic deletion is disabled.";
            return Err(CatalogFault::new(ErrorCode::TopicDeletionDisabled, message));
        }
        self.refuse_own(topic, "deleted")?;
        Ok(Command::DeleteTopic {
            topic_id: topic.topic_id,
        })
    }

    fn more_partitions(&mut self, request: &NewPartitions<'_>) -> Result<Command, CatalogFault> {
        let topic = self
            .view()
            .topic(request.name)
            .ok_or_else(CatalogFault::unknown_topic)?;
        self.refuse_own(topic, "given partitions")?;
        let current = topic.partitions.len();
        let added = partitions_to_add(current, request)?;
        self.check_topic_size(current + added)?;
        self.check_room(added)?;
        let factor = topic
            .partitions
            .first()
            .map_or(1, |partition| partition.replicas.len());
        let partitions = self.place_added(&topic.partitions, added, factor, request)?;
        self.count_planned(added);
        let first_partition = u32::try_from(current).unwrap_or(u32::MAX);
        Ok(Command::CreatePartitions {
            topic_id: topic.topic_id,
            first_partition,
            partitions,
        })
    }

    /// Replicas of the partitions that come, as the client tells or as we choose.
    fn place_added(
        &mut self,
        existing: &[PartitionAssignment],
        added: usize,
        factor: usize,
        request: &NewPartitions<'_>,
    ) -> Result<Vec<PartitionAssignment>, CatalogFault> {
        let partitions = match request.assignments {
            Some(assignments) if assignments.len() != added => {
                let given = assignments.len();
                let message = format!(
                    "Attempted to add {added} additional partition(s), but only {given} assignment(s) \
                     were specified."
                );
                return Err(CatalogFault::new(
                    ErrorCode::InvalidReplicaAssignment,
                    message,
                ));
            }
            Some(assignments) => self.place_as_told(assignments.iter().copied())?,
            None => {
                self.check_factor(factor)?;
                self.place_many(existing, added, factor)?
            }
        };
        if partitions
            .iter()
            .any(|partition| partition.replicas.len() != factor)
        {
            let message = format!("The topic has {factor} replica(s) per partition.");
            return Err(CatalogFault::new(
                ErrorCode::InvalidReplicaAssignment,
                message,
            ));
        }
        Ok(partitions)
    }

    fn check_new_name(&self, name: &str) -> Result<(), CatalogFault> {
        check_topic_name(name)
            .map_err(|message| CatalogFault::new(ErrorCode::InvalidTopicException, message))?;
        if self.view().topic(name).is_some() || self.planned_names.contains(name) {
            return Err(CatalogFault::topic_exists(name));
        }
        if let Some(existing) = self.catalog.collision(name) {
            return Err(CatalogFault::collision(name, existing));
        }
        let key = collision_key(name);
        match key.and_then(|key| self.planned_keys.get(&key)) {
            Some(existing) => Err(CatalogFault::collision(name, existing)),
            None => Ok(()),
        }
    }

    /// Partitions where the client leaves the choice to us.
    fn choose_partitions(
        &mut self,
        topic: &NewTopic<'_>,
    ) -> Result<Vec<PartitionAssignment>, CatalogFault> {
        let count = match i64::from(topic.partitions_count) {
            -1 => self.layers.broker_number("num.partitions"),
            count => count,
        };
        let count = usize::try_from(count)
            .ok()
            .filter(|count| *count > 0)
            .ok_or_else(|| {
                let message = "Number of partitions was set to an invalid non-positive value.";
                CatalogFault::new(ErrorCode::InvalidPartitions, message)
            })?;
        let factor = match topic.replication_factor {
            -1 => Some(
                self.view()
                    .default_replication_factor(topic.name, &self.layers),
            ),
            factor => usize::try_from(factor).ok(),
        };
        let factor = factor.filter(|factor| *factor > 0).ok_or_else(|| {
            let message =
                "Replication factor must be larger than 0, or -1 to use the default value.";
            CatalogFault::new(ErrorCode::InvalidReplicationFactor, message)
        })?;
        self.check_topic_size(count)?;
        self.check_room(count)?;
        self.check_factor(factor)?;
        self.place_many(&[], count, factor)
    }

    /// Partitions where the client has chosen.
    fn chosen_partitions(
        &mut self,
        topic: &NewTopic<'_>,
    ) -> Result<Vec<PartitionAssignment>, CatalogFault> {
        let given = [
            (topic.partitions_count != -1, "numPartitions"),
            (topic.replication_factor != -1, "replication factor"),
        ];
        if let Some((_, what)) = given.iter().find(|(is_given, _)| *is_given) {
            let message = format!(
                "A manual partition assignment was specified, but {what} was not set to -1."
            );
            return Err(CatalogFault::new(ErrorCode::InvalidRequest, message));
        }
        let mut sorted: Vec<&(i32, &[i32])> = topic.assignments.iter().collect();
        sorted.sort_unstable_by_key(|(partition, _)| *partition);
        if !sorted
            .iter()
            .map(|(partition, _)| *partition)
            .eq((0..).take(sorted.len()))
        {
            let message = "Partitions should be a consecutive 0-based integer sequence.";
            return Err(CatalogFault::new(
                ErrorCode::InvalidReplicaAssignment,
                message,
            ));
        }
        self.check_topic_size(sorted.len())?;
        self.check_room(sorted.len())?;
        let partitions = self.place_as_told(sorted.iter().map(|(_, nodes)| *nodes))?;
        let factor = partitions
            .first()
            .map_or(0, |partition| partition.replicas.len());
        if partitions
            .iter()
            .any(|partition| partition.replicas.len() != factor)
        {
            let message = "All partitions should have the same number of replicas.";
            return Err(CatalogFault::new(
                ErrorCode::InvalidReplicaAssignment,
                message,
            ));
        }
        Ok(partitions)
    }

    fn check_topic_size(&self, count: usize) -> Result<(), CatalogFault> {
        if count <= limits::PARTITIONS_PER_TOPIC_MAX {
            return Ok(());
        }
        let max = limits::PARTITIONS_PER_TOPIC_MAX;
        let message = format!("A topic is limited to {max} partitions; {count} were requested.");
        (self.on_limit)(CatalogLimit::PartitionsPerTopic, &message);
        Err(CatalogFault::new(ErrorCode::InvalidPartitions, message))
    }

    /// Returns how many partitions all topics may have. In a cluster, each node also limits its
    /// replicas.
    #[must_use]
    pub fn total_partitions_max(&self) -> usize {
        if self.view().node_states.is_empty() {
            self.partitions_max
        } else {
            limits::PARTITIONS_MAX
        }
    }

    fn check_room(&self, added: usize) -> Result<(), CatalogFault> {
        let present = self.view().partitions_count() + self.planned_partitions;
        let partitions_max = self.total_partitions_max();
        if present.saturating_add(added) <= partitions_max {
            return self.check_quota(added);
        }
        let message = format!(
            "The cluster is limited to {partitions_max} partitions; it has {present} and {added} \
             more were requested. {}",
            self.memory_advice
        );
        (self.on_limit)(CatalogLimit::Partitions, &message);
        Err(CatalogFault::new(ErrorCode::InvalidPartitions, message))
    }

    /// Notes a planned topic and makes its command.
    fn planned(
        &mut self,
        name: &str,
        topic_id: TopicId,
        partitions: Vec<PartitionAssignment>,
        edits: &[ConfigEdit],
    ) -> Command {
        self.planned_names.insert(name.to_owned());
        if let Some(key) = collision_key(name) {
            self.planned_keys.insert(key, name.to_owned());
        }
        self.count_planned(partitions.len());
        let mut configs = ConfigMap::new();
        apply_edits(&mut configs, edits);
        self.planned_config_bytes += config_bytes(&configs);
        Command::CreateTopic {
            name: name.to_owned(),
            topic_id,
            partitions,
            configs,
        }
    }
}

/// How many partitions a topic lacks of those that it is to have.
fn partitions_to_add(current: usize, request: &NewPartitions<'_>) -> Result<usize, CatalogFault> {
    let wanted = usize::try_from(request.partitions_count).unwrap_or(0);
    let refusal = |message| Err(CatalogFault::new(ErrorCode::InvalidPartitions, message));
    if request.partitions_count <= 0 {
        return refusal("Number of partitions must be larger than 0.".to_owned());
    }
    if wanted == current {
        return refusal(format!("Topic already has {current} partition(s)."));
    }
    if wanted < current {
        return refusal(format!(
            "The topic {} currently has {current} partition(s); {wanted} would not be an increase.",
            request.name
        ));
    }
    Ok(wanted - current)
}

/// The names that stand more than once.
fn repeated<'n>(names: impl Iterator<Item = &'n str>) -> BTreeSet<&'n str> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).collect_by_insert()
}
