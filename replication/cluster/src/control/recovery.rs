//! The catalog of a survivor that becomes a cluster of its own.

use kafka_lite::catalog::{
    Availability, CatalogSnapshot, Command, PartitionAssignment, Replica, Topic,
};

/// Blocks of producer ids that are skipped. The lost nodes may have given out ids that the survivor
/// has not heard of, and a new producer with such an id would have its batches taken for retries.
const SKIPPED_PRODUCER_ID_BLOCKS: usize = 256;

/// Moves every partition to the survivor alone and removes all other nodes, which bars their data
/// directories. A partition that had no replica there starts again empty. Empty if that is done.
pub fn plan_recovery(catalog: &CatalogSnapshot, survivor: i32) -> Vec<Command> {
    let others = catalog.nodes().keys().filter(|id| **id != survivor);
    let removals: Vec<Command> = others
        .map(|id| Command::RemoveNode { node_id: *id })
        .collect();
    if removals.is_empty() {
        return removals;
    }
    let alone = |topic: &Topic, index: u32| {
        // A replica that the partition was leaving still has its log.
        let mut holders = topic.holders(index.cast_signed());
        let own = holders.find(|one| one.node_id == survivor);
        let replica = Replica {
            node_id: survivor,
            shard: own.map_or(0, |own| own.shard),
        };
        PartitionAssignment {
            replicas: Box::new([replica]),
        }
    };
    let moves = catalog.topics().map(|topic| Command::SetReplicas {
        topic_id: topic.topic_id,
        partitions: (0..)
            .take(topic.partitions.len())
            .map(|index| (index, alone(topic, index)))
            .collect(),
    });
    let skip = Command::AllocateProducerIds { node_id: survivor };
    let skips = std::iter::repeat_n(skip, SKIPPED_PRODUCER_ID_BLOCKS);
    let resets = reset_survivor(catalog, survivor);
    resets.chain(moves).chain(removals).chain(skips).collect()
}

/// Makes the survivor an ordinary, active member. One that stayed a standby would become the
/// standby of the next node to join, which is empty. A cluster of version 1 needs neither command.
fn reset_survivor(catalog: &CatalogSnapshot, node_id: i32) -> impl Iterator<Item = Command> {
    let has_role = catalog.assigned_roles().any(|(id, _)| id == node_id);
    let role = has_role.then_some(Command::SetRole {
        node_id,
        role: None,
    });
    let is_inactive = catalog.availability(node_id) != Availability::Active;
    let availability = is_inactive.then_some(Command::SetAvailability {
        node_id,
        availability: Availability::Active,
    });
    role.into_iter().chain(availability)
}
