//! Plans moves that empty a node, and moves that even out racks, replicas and preferred leaders.
//!
//! Invariants        1. no move puts a replica on a node that is down, drained or at its limit,
//!                      except that a replacement takes over everything from its predecessor.
//!                   2. balancing never puts more replicas of a partition into one rack.
//!                   3. balancing moves nothing to or from a witness, and nothing to a standby.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;

use super::Planner;
use crate::catalog::command::{Availability, Command, PartitionAssignment, Replica, TopicId};
use crate::catalog::snapshot::{Node, Topic};
use crate::order::StableSort;

/// One partition while its target is being chosen.
struct Draft<'a> {
    topic: &'a Arc<Topic>,
    index: i32,
    target: PartitionAssignment,
}

/// The moves that take replicas off a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evacuation {
    /// One for each topic that changes.
    pub commands: Vec<Command>,
    /// Partitions that no other node can take, by topic name and number.
    pub staying: Vec<(Arc<str>, i32)>,
}

impl<'a> Planner<'a> {
    /// Plans to move every replica of a node: to `heir` if there is one, else to the best node.
    pub fn evacuate(&mut self, node_id: i32, heir: Option<i32>) -> Evacuation {
        let heir = heir.and_then(|heir| self.view().nodes().get(&heir));
        let (mut drafts, mut staying) = (self.drafts(), Vec::new());
        for draft in &mut drafts {
            let mut replicas = draft.target.replicas.iter();
            let Some(position) = replicas.position(|one| one.node_id == node_id) else {
                continue;
            };
            let heir = heir.filter(|heir| !draft.target.has_node(heir.node_id));
            match heir.or_else(|| self.best_receiver(draft, position)) {
                Some(receiver) => self.substitute(draft, position, receiver),
                None => staying.push((Arc::clone(&draft.topic.name), draft.index)),
            }
        }
        staying.stable_sort();
        let commands = commands(drafts);
        Evacuation { commands, staying }
    }

    /// Plans the moves that spread each partition over racks, and make the counts of replicas and
    /// of preferred leaders even. Partitions with a replica on a node that is down do not move.
    pub fn rebalance(&mut self) -> Vec<Command> {
        let mut drafts = self.drafts();
        drafts.retain(|draft| {
            let mut holders = draft.topic.holders(draft.index);
            holders.all(|one| !self.nodes_down.contains(&one.node_id))
        });
        // Each step lowers a sum of squares, so the loops end.
        for is_from_fullest_shard in [true, false] {
            while self.sweep(&mut drafts, |planner, draft| {
                planner.move_one_replica(draft, is_from_fullest_shard)
            }) {}
        }
        while self.sweep(&mut drafts, Self::move_preferred_leader) {}
        commands(drafts)
    }

    /// Offers each partition one step; returns whether any took it.
    fn sweep(
        &mut self,
        drafts: &mut [Draft<'a>],
        step: impl Fn(&mut Self, &mut Draft<'a>) -> bool,
    ) -> bool {
        let steps = drafts.iter_mut().map(|draft| step(self, draft));
        steps.filter(|is_taken| *is_taken).count() > 0
    }

    /// All partitions, the topics interleaved, so that each topic gives its share.
    fn drafts(&self) -> Vec<Draft<'a>> {
        let mut drafts = Vec::new();
        for topic in self.view().topics_by_name() {
            let partitions = (0..).zip(topic.partitions.iter().cloned());
            drafts.extend(partitions.map(|(index, target)| Draft {
                topic,
                index,
                target,
            }));
        }
        drafts.stable_sort_by_key(|draft| {
            let position = u64::from(draft.index.unsigned_abs()) << 16;
            position.checked_div(draft.topic.partitions.len() as u64)
        });
        drafts
    }

    /// Whether balancing may give work to a node.
    fn is_available(&self, node_id: i32) -> bool {
        self.view().availability(node_id) == Availability::Active
            && !self.nodes_down.contains(&node_id)
            && !self.never_leads(node_id)
    }

    /// How many replicas of the partition, except the one at `position`, share a node's rack.
    fn rack_mates(&self, draft: &Draft<'_>, position: usize, node_id: i32) -> usize {
        let rack = |node_id: i32| self.view().nodes().get(&node_id)?.rack.as_ref();
        let others = draft.target.replicas.iter().enumerate();
        let others = others.filter(|(other, _)| *other != position);
        let racks = others.filter_map(|(_, one)| rack(one.node_id));
        racks.filter(|other| Some(*other) == rack(node_id)).count()
    }

    /// The best node to take the replica at `position`.
    fn best_receiver(&self, draft: &Draft<'_>, position: usize) -> Option<&'a Node> {
        let candidates = self.view().nodes().values().filter(|node| {
            self.is_available(node.node_id)
                && !draft.target.has_node(node.node_id)
                && self.limit_reached(node.node_id).is_none()
        });
        candidates.min_by_key(|node| {
            let mates = self.rack_mates(draft, position, node.node_id);
            (mates, self.load.replicas_on_node(node.node_id))
        })
    }

    /// Makes the move of one replica that gains most, in racks first and then in load.
    fn move_one_replica(&mut self, draft: &mut Draft<'a>, is_from_fullest_shard: bool) -> bool {
        let load = |node_id| self.load.replicas_on_node(node_id);
        let option = |(position, donor): (usize, &Replica)| {
            if self.view().is_witness(donor.node_id)
                || is_from_fullest_shard && !self.is_on_fullest_shard(*donor)
            {
                return None;
            }
            let receiver = self.best_receiver(draft, position)?;
            let mates = |node_id| self.rack_mates(draft, position, node_id);
            let racks = mates(donor.node_id).checked_sub(mates(receiver.node_id))?;
            let replicas = load(donor.node_id).saturating_sub(load(receiver.node_id));
            (racks > 0 || replicas > 1).then_some(((racks, replicas), position, receiver))
        };
        let options = draft.target.replicas.iter().enumerate().filter_map(option);
        let Some((_, position, receiver)) = options.max_by_key(|(gain, ..)| *gain) else {
            return false;
        };
        self.substitute(draft, position, receiver);
        true
    }

    fn is_on_fullest_shard(&self, replica: Replica) -> bool {
        let node = self.view().nodes().get(&replica.node_id);
        let load = |shard| self.load.replicas_on_shard(replica.node_id, shard);
        (0..node.map_or(0, |node| node.shards)).all(|shard| load(shard) <= load(replica.shard))
    }

    fn move_preferred_leader(&mut self, draft: &mut Draft<'a>) -> bool {
        let leaders = |replica: &Replica| self.load.leaders_on_node(replica.node_id);
        let replicas = draft.target.replicas.iter().enumerate();
        let candidates = replicas.filter(|(_, one)| self.is_available(one.node_id));
        let best = candidates.min_by_key(|(_, one)| leaders(one));
        let most = draft.target.replicas.first().map_or(0, leaders);
        let Some((position, _)) = best.filter(|(_, best)| leaders(best) + 1 < most) else {
            return false;
        };
        self.edit(draft, |replicas| replicas.swap(0, position));
        true
    }

    fn substitute(&mut self, draft: &mut Draft<'_>, position: usize, receiver: &Node) {
        let mut known = draft.topic.known_replicas(draft.index).into_iter();
        let known = known.find(|one| one.node_id == receiver.node_id);
        let replica = known.unwrap_or_else(|| self.replica_on(receiver));
        self.edit(draft, |replicas| {
            if let Some(replaced) = replicas.get_mut(position) {
                *replaced = replica;
            }
        });
    }

    fn edit(&mut self, draft: &mut Draft<'_>, edit: impl FnOnce(&mut [Replica])) {
        self.load
            .count_partitions(slice::from_ref(&draft.target), -1);
        edit(&mut draft.target.replicas);
        self.load
            .count_partitions(slice::from_ref(&draft.target), 1);
    }
}

fn commands(drafts: Vec<Draft<'_>>) -> Vec<Command> {
    let mut by_topic: BTreeMap<TopicId, Vec<_>> = BTreeMap::new();
    for draft in drafts {
        if draft.topic.partition(draft.index) != Some(&draft.target) {
            let partitions = by_topic.entry(draft.topic.topic_id).or_default();
            partitions.push((draft.index.unsigned_abs(), draft.target));
        }
    }
    let command = |(topic_id, partitions)| Command::MoveReplicas {
        topic_id,
        partitions,
    };
    by_topic.into_iter().map(command).collect()
}
