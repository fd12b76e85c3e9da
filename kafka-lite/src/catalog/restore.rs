//! The commands that rebuild a catalog on a single node of a new cluster.

use super::command::{Command, PartitionAssignment, Replica};
use super::snapshot::{CatalogSnapshot, Topic};
use super::topic_name::TRANSACTIONS_TOPIC;
use crate::limits::PRODUCER_ID_BLOCK_COUNT;
use crate::topic_config::ConfigEdit;

/// Blocks of producer ids that may have been given out after the snapshot was taken.
const SKIPPED_ID_BLOCKS: i64 = 1_000;

/// The entries that describe the old nodes, or count versions of the old catalog.
const SPACES_LEFT_OUT: [&str; 9] = [
    "client-listeners",
    "cluster",
    "disconnects",
    "hosts",
    "listeners",
    "roles",
    "settings-2",
    "settings-3",
    "witness.overflow",
];

impl CatalogSnapshot {
    /// Returns the commands that give an empty catalog these topics with their ids, the configs and
    /// the entries. `node_id` gets the only replica of each partition. No producer id is repeated.
    #[must_use]
    pub fn restore_commands(&self, node_id: i32) -> Vec<Command> {
        let mut commands = Vec::new();
        for node_id in [None, Some(node_id)] {
            let edit = |(name, value): (&String, &String)| ConfigEdit {
                name: name.clone(),
                value: Some(value.clone()),
            };
            let edits: Vec<_> = self.broker_configs(node_id).iter().map(edit).collect();
            if !edits.is_empty() {
                commands.push(Command::AlterBrokerConfigs { node_id, edits });
            }
        }
        let topics = self.topics_by_name().into_iter();
        // No transaction continues, and its coordinator creates this topic when it needs it.
        let topics = topics.filter(|topic| &*topic.name != TRANSACTIONS_TOPIC);
        commands.extend(topics.map(|topic| create_on(node_id, topic)));
        // After the topics, whose creation sets entries of its own.
        for (space, _, values) in self.entries.image() {
            if !SPACES_LEFT_OUT.contains(&space.as_str()) {
                commands.extend(values.into_iter().map(|(key, value)| Command::SetEntry {
                    space: space.clone(),
                    key,
                    value: Some(value),
                }));
            }
        }
        let blocks = self.next_producer_id.div_euclid(PRODUCER_ID_BLOCK_COUNT) + SKIPPED_ID_BLOCKS;
        commands.extend((0..blocks).map(|_| Command::AllocateProducerIds { node_id: -1 }));
        commands
    }
}

fn create_on(node_id: i32, topic: &Topic) -> Command {
    let assign = |old: &PartitionAssignment| {
        let shard = old.replicas.first().map_or(0, |replica| replica.shard);
        let replicas = Box::new([Replica { node_id, shard }]);
        PartitionAssignment { replicas }
    };
    Command::CreateTopic {
        name: topic.name.to_string(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(assign).collect(),
        configs: (*topic.configs).clone(),
    }
}
