//! Plans changes of the replicas of existing partitions, and the removal of a node.
//!
//! What it is not    the move itself: each partition's leader changes its voters to match.

use std::slice;

use super::Planner;
use crate::catalog::command::Command;
use crate::catalog::load::Load;
use crate::catalog::snapshot::Topic;
use crate::catalog::state::CatalogFault;
use crate::error_code::ErrorCode;

impl Planner<'_> {
    /// Plans to move one partition to these nodes, the preferred leader first. A replica that
    /// stays on its node keeps its shard.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, INVALID_REPLICA_ASSIGNMENT, also if too many of the nodes are
    /// down; INVALID_PARTITIONS when a node is at its limit.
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
        let assignment = self.assign(node_ids, &topic.known_replicas(partition))?;
        let is_down = |node_id: &&i32| self.nodes_down.contains(node_id);
        let down: Vec<&i32> = node_ids.iter().filter(is_down).collect();
        if 2 * down.len() >= node_ids.len() {
            let message = format!(
                "Partition {name}-{partition} would have no majority: of the brokers \
                 {node_ids:?}, {down:?} are down."
            );
            return Err(CatalogFault::new(
                ErrorCode::InvalidReplicaAssignment,
                message,
            ));
        }
        self.load.count_partitions(slice::from_ref(current), -1);
        self.load.count_partitions(slice::from_ref(&assignment), 1);
        Ok(Command::MoveReplicas {
            topic_id: topic.topic_id,
            partitions: vec![(index, assignment)],
        })
    }

    /// Plans to move a partition back to the replicas that it had before its present move.
    ///
    /// # Errors
    /// NO_REASSIGNMENT_IN_PROGRESS, else as [`Planner::reassign`].
    pub fn cancel_move(&mut self, name: &str, partition: i32) -> Result<Command, CatalogFault> {
        let topic = self.view().topic(name);
        let topic = topic.ok_or_else(CatalogFault::unknown_topic)?;
        if topic.partition(partition).is_none() {
            return Err(CatalogFault::unknown_partition(name, partition));
        }
        let moving = topic.moving(partition).ok_or_else(|| {
            let message = format!("Partition {name}-{partition} is not being reassigned.");
            CatalogFault::new(ErrorCode::NoReassignmentInProgress, message)
        })?;
        let node_ids: Vec<i32> = moving.from.iter().map(|one| one.node_id).collect();
        self.reassign(name, partition, &node_ids)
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
        let partitions: Vec<_> = self.all_or_nothing(|planner| {
            let (mut raised, mut placed) = (Vec::new(), Load::default());
            for (index, current) in (0..).zip(topic.partitions.iter()) {
                if current.replicas.len() < factor {
                    planner.load.count_partitions(slice::from_ref(current), -1);
                    let mut assignment = planner.place(&current.replicas, factor, &mut placed)?;
                    let known = topic.known_replicas(u32::cast_signed(index));
                    for replica in &mut assignment.replicas {
                        let earlier = known.iter().find(|one| one.node_id == replica.node_id);
                        *replica = earlier.copied().unwrap_or(*replica);
                    }
                    raised.push((index, assignment));
                }
            }
            Ok(raised)
        })?;
        let topic_id = topic.topic_id;
        Ok(match topic.moves {
            _ if partitions.is_empty() => None,
            // A new replica may have had a log before, which only a move takes into account.
            Some(_) => Some(Command::MoveReplicas {
                topic_id,
                partitions,
            }),
            None => Some(Command::SetReplicas {
                topic_id,
                partitions,
            }),
        })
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
