//! Chooses nodes and shards for replicas: the least loaded, or as the client says.
//!
//! Rules             in this order: nodes that are up, nodes that are not drained, racks that the
//!                   partition does not have yet, the fewest replicas. A node at its limit is never
//!                   chosen. Preferred leaders are spread within the topic first, then over all
//!                   topics. A witness is chosen last and joins every pair of replicas; neither it
//!                   nor a standby is a preferred leader. Within a node, replicas and leaders are
//!                   spread over the shards in the same way.
//! Source            Kafka 4.3 `StripedReplicaPlacer`. A replica lives on exactly one shard.

use std::slice;

use super::{CatalogLimit, Planner};
use crate::catalog::command::{Availability, PartitionAssignment, Replica};
use crate::catalog::load::Load;
use crate::catalog::snapshot::Node;
use crate::catalog::state::CatalogFault;
use crate::error_code::ErrorCode;
use crate::limits;

impl Planner<'_> {
    pub(super) fn check_factor(&self, factor: usize) -> Result<(), CatalogFault> {
        let nodes = self.view().staying_nodes().count();
        if factor <= nodes && factor <= limits::REPLICAS_PER_PARTITION_MAX {
            return Ok(());
        }
        let message = format!(
            "Unable to replicate the partition {factor} time(s): The target replication factor of \
             {factor} cannot be reached because only {nodes} broker(s) are registered."
        );
        Err(CatalogFault::new(
            ErrorCode::InvalidReplicationFactor,
            message,
        ))
    }

    /// Undoes the load that `step` has counted if it fails.
    pub(super) fn all_or_nothing<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, CatalogFault>,
    ) -> Result<T, CatalogFault> {
        let before = self.load.clone();
        step(self).inspect_err(|_| self.load = before)
    }

    pub(super) fn place_many(
        &mut self,
        existing: &[PartitionAssignment],
        count: usize,
        factor: usize,
    ) -> Result<Vec<PartitionAssignment>, CatalogFault> {
        let mut topic = Load::default();
        topic.count_partitions(existing, 1);
        self.all_or_nothing(|planner| {
            (0..count)
                .map(|_| planner.place(&[], factor, &mut topic))
                .collect()
        })
    }

    /// Adds replicas to `kept` until there are `factor`, and counts the partition into the load.
    /// `topic` is the load of the topic's partitions so far.
    pub(super) fn place(
        &mut self,
        kept: &[Replica],
        factor: usize,
        topic: &mut Load,
    ) -> Result<PartitionAssignment, CatalogFault> {
        let mut replicas = kept.to_vec();
        while replicas.len() < factor {
            let node = self.next_node(&replicas)?;
            replicas.push(self.replica_among(node, topic));
        }
        self.add_witness(&mut replicas)?;
        let rank = |(_, replica): &(usize, &Replica)| {
            (
                self.never_leads(replica.node_id),
                self.nodes_down.contains(&replica.node_id),
                self.view().availability(replica.node_id),
                topic.leaders_on_node(replica.node_id),
                topic.leaders_on_shard(**replica),
                self.load.leaders_on_node(replica.node_id),
            )
        };
        if let Some((position, _)) = replicas.iter().enumerate().min_by_key(rank) {
            replicas.rotate_left(position);
        }
        let replicas = replicas.into_boxed_slice();
        let assignment = PartitionAssignment { replicas };
        self.load.count_partitions(slice::from_ref(&assignment), 1);
        topic.count_partitions(slice::from_ref(&assignment), 1);
        Ok(assignment)
    }

    pub(super) fn never_leads(&self, node_id: i32) -> bool {
        self.view().is_witness(node_id) || self.view().standby() == Some(node_id)
    }

    /// Gives a pair of replicas the witness as its third voter, if there is one. Clients do not see
    /// the witness, so they ask for two replicas.
    fn add_witness(&self, replicas: &mut Vec<Replica>) -> Result<(), CatalogFault> {
        let view = self.view();
        let has_witness = replicas.iter().any(|one| view.is_witness(one.node_id));
        let witness = view
            .witnesses()
            .filter(|id| view.availability(*id) != Availability::Removing)
            .min_by_key(|id| self.nodes_down.contains(id));
        if let Some(witness) = witness.and_then(|node_id| view.nodes().get(&node_id))
            && replicas.len() == 2
            && !has_witness
        {
            self.check_node_limit(witness.node_id)?;
            replicas.push(self.replica_on(witness));
        }
        Ok(())
    }

    /// The best node for one more replica of a partition that has `chosen`.
    fn next_node(&self, chosen: &[Replica]) -> Result<&Node, CatalogFault> {
        let nodes = self.view().nodes();
        let in_same_rack = |node: &Node| {
            let others = chosen.iter().filter_map(|one| nodes.get(&one.node_id));
            others
                .filter(|other| other.rack.is_some() && other.rack == node.rack)
                .count()
        };
        let rank = |node: &&Node| {
            (
                self.never_leads(node.node_id),
                self.limit_reached(node.node_id).is_some() || self.is_quota_reached(node.node_id),
                self.nodes_down.contains(&node.node_id),
                self.view().availability(node.node_id),
                in_same_rack(node),
                self.load.replicas_on_node(node.node_id),
            )
        };
        let is_free = |node: &&Node| {
            chosen.iter().all(|one| one.node_id != node.node_id)
                && self.view().availability(node.node_id) != Availability::Removing
        };
        let best = nodes.values().filter(is_free).min_by_key(rank);
        let best = best.ok_or_else(|| {
            let message = "Too few brokers are registered.";
            CatalogFault::new(ErrorCode::InvalidReplicationFactor, message)
        })?;
        self.check_node_limit(best.node_id)?;
        Ok(best)
    }

    /// The node's limit, if it is enforced and one more replica would exceed it.
    pub(super) fn limit_reached(&self, node_id: i32) -> Option<u32> {
        let limit = self.view().node_state(node_id)?.replicas_max;
        let is_reached = self.load.replicas_on_node(node_id) >= u64::from(limit);
        (self.enforces_node_limits && is_reached).then_some(limit)
    }

    fn check_node_limit(&self, node_id: i32) -> Result<(), CatalogFault> {
        let Some(limit) = self.limit_reached(node_id) else {
            return self.check_node_quota(node_id);
        };
        let message = format!(
            "Broker {node_id} is limited to {limit} partition replicas, and the request needs \
             more. {}",
            self.memory_advice
        );
        (self.on_limit)(CatalogLimit::Partitions, &message);
        Err(CatalogFault::new(ErrorCode::InvalidPartitions, message))
    }

    /// A replica on the node's least loaded shard.
    pub(super) fn replica_on(&self, node: &Node) -> Replica {
        self.replica_among(node, &Load::default())
    }

    /// The same among the shards that have the fewest replicas of a topic.
    fn replica_among(&self, node: &Node, topic: &Load) -> Replica {
        let node_id = node.node_id;
        let load =
            |shard: &u16| [topic, &self.load].map(|one| one.replicas_on_shard(node_id, *shard));
        let shard = (0..node.shards.max(1)).min_by_key(load).unwrap_or(0);
        Replica { node_id, shard }
    }

    pub(super) fn place_as_told<'b>(
        &mut self,
        assignments: impl Iterator<Item = &'b [i32]>,
    ) -> Result<Vec<PartitionAssignment>, CatalogFault> {
        self.all_or_nothing(|planner| {
            let place = |node_ids: &[i32]| {
                let assignment = planner.assign(node_ids, &[])?;
                planner
                    .load
                    .count_partitions(slice::from_ref(&assignment), 1);
                Ok(assignment)
            };
            assignments.map(place).collect()
        })
    }

    /// Checks the nodes that a client has chosen for a partition that has or had `current`.
    pub(super) fn assign(
        &self,
        node_ids: &[i32],
        current: &[Replica],
    ) -> Result<PartitionAssignment, CatalogFault> {
        let refusal = |message| CatalogFault::new(ErrorCode::InvalidReplicaAssignment, message);
        if node_ids.is_empty() || node_ids.len() > limits::REPLICAS_PER_PARTITION_MAX {
            return Err(refusal(format!(
                "The manual partition assignment has {} replicas.",
                node_ids.len()
            )));
        }
        let mut replicas: Vec<Replica> = Vec::with_capacity(node_ids.len());
        for node_id in node_ids {
            if replicas.iter().any(|replica| replica.node_id == *node_id) {
                return Err(refusal(format!(
                    "The manual partition assignment includes the broker {node_id} more than once."
                )));
            }
            let node = self.view().nodes().get(node_id).ok_or_else(|| {
                refusal(format!(
                    "The manual partition assignment includes broker {node_id}, but no such \
                     broker is registered."
                ))
            })?;
            if self.view().availability(*node_id) == Availability::Removing {
                return Err(refusal(format!("Broker {node_id} is being removed.")));
            }
            if let Some(kept) = current.iter().find(|one| one.node_id == *node_id) {
                replicas.push(*kept);
            } else {
                self.check_node_limit(*node_id)?;
                replicas.push(self.replica_on(node));
            }
        }
        let mut witnesses = (0..)
            .zip(node_ids)
            .filter(|(_, id)| self.view().is_witness(**id));
        if let Some((_, witness)) = witnesses.find(|(place, _)| *place == 0 || node_ids.len() < 3) {
            return Err(refusal(format!(
                "Broker {witness} is a witness: it needs two other replicas, and cannot be the first."
            )));
        }
        self.add_witness(&mut replicas)?;
        let replicas = replicas.into_boxed_slice();
        Ok(PartitionAssignment { replicas })
    }
}
