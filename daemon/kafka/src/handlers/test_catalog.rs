//! Catalogs for the tests of handlers.

use kafka_lite::catalog::{Catalog, Command, PartitionAssignment, Replica};
use kafka_lite::topic_config::ConfigMap;

/// A catalog with topics of these names and ids, each with so many partitions on node 1.
pub(super) fn with_topics(topics: &[(&str, u8)], partitions_count: usize) -> Catalog {
    let mut catalog = Catalog::new();
    for (name, id) in topics {
        catalog.apply(&create_topic(name, *id, partitions_count, ConfigMap::new()));
    }
    catalog
}

/// The command that makes a topic on node 1.
pub(super) fn create_topic(
    name: &str,
    id: u8,
    partitions_count: usize,
    configs: ConfigMap,
) -> Command {
    let replica = Replica {
        node_id: 1,
        shard: 0,
    };
    let partition = PartitionAssignment {
        replicas: Box::new([replica]),
    };
    Command::CreateTopic {
        name: name.to_owned(),
        topic_id: [id; 16],
        partitions: vec![partition; partitions_count],
        configs,
    }
}
