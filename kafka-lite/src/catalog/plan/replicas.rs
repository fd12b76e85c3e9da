//! Plans changes of the replicas of existing partitions, and the removal of a node.
//!
//! What it is not    the move itself: each partition's leader changes its voters to match.

use std::collections::BTreeMap;
use std::slice;

use super::Planner;
use crate::catalog::command::Command;
use crate::catalog::snapshot::Topic;
use crate::catalog::state::CatalogFault;
use crate::error_code::ErrorCode;

impl Planner<'_> {
    /// Plans to move one partition to these nodes, the preferred leader first. A replica that
    /// stays on its node keeps its shard.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, INVALID_REPLICA_ASSIGNMENT; INVALID_PARTITIONS when a node is at
    /// its limit.
    pub fn reassign(
        &mut self,
        name: &str,
        partition: i32,
        node_ids: &[i32],
    ) -> Result<Command, CatalogFault> {
        let topic = self.view().topic(name);
        let topic = topic.ok_or_else(CatalogFault::unknown_topic)?;
        let (index, current) = u32::try_from(partition)
            .ok()
            .zip(topic.partition(partition))
            .ok_or_else(|| CatalogFault::unknown_partition(name, partition))?;
        let assignment = self.assign(node_ids, &current.replicas)?;
        self.load.count_partitions(slice::from_ref(current), -1);
        self.load.count_partitions(slice::from_ref(&assignment), 1);
        Ok(Command::SetReplicas {
            topic_id: topic.topic_id,
            partitions: vec![(index, assignment)],
        })
    }

    /// Plans more replicas for the partitions of a topic that have fewer than `factor`, and spreads
    /// their preferred leaders. No replica moves. `None` if all have enough.
    ///
    /// # Errors
    /// INVALID_REPLICATION_FACTOR with too few nodes, INVALID_PARTITIONS when they are at their
    /// limits.
    pub fn raise_replicas(
        &mut self,
        topic: &Topic,
        factor: usize,
    ) -> Result<Option<Command>, CatalogFault> {
        self.check_factor(factor)?;
        let partitions = self.all_or_nothing(|planner| {
            let (mut raised, mut leaders) = (Vec::new(), BTreeMap::new());
            for (index, current) in (0..).zip(topic.partitions.iter()) {
                if current.replicas.len() < factor {
                    planner.load.count_partitions(slice::from_ref(current), -1);
                    let assignment = planner.place(&current.replicas, factor, &mut leaders)?;
                    raised.push((index, assignment));
                }
            }
            Ok(raised)
        })?;
        Ok((!partitions.is_empty()).then_some(Command::SetReplicas {
            topic_id: topic.topic_id,
            partitions,
        }))
    }

    /// Plans the removal of a node that has no replicas, after what this planner has moved. Its id
    /// is never used again.
    ///
    /// # Errors
    /// INVALID_REQUEST for a node that is not registered, has replicas, or is the last one.
    pub fn remove_node(&self, node_id: i32) -> Result<Command, CatalogFault> {
        let replicas = self.load.replicas_on_node(node_id);
        match self.view().removal_obstacle(node_id, replicas) {
            Some(message) => Err(CatalogFault::new(ErrorCode::InvalidRequest, message)),
            None => Ok(Command::RemoveNode { node_id }),
        }
    }
}
