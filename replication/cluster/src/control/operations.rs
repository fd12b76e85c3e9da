//! What an operator asks of a cluster, and when it is refused.
//!
//! Invariant         no accepted operation leaves a partition or the controller without a majority
//!                   of nodes that are up.

use kafka_lite::catalog::{
    Availability, Catalog, CatalogSnapshot, Command, PartitionAssignment, Planner,
};
use kafka_lite::order::StableSort;
use kafka_lite::topic_config::ConfigMap;

use super::voters::controller_members;

/// A request of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Moves a node's leaderships away, and the replicas that other nodes can take.
    Drain(i32),
    /// Puts a drained node back into service, with its share.
    Undrain(i32),
    /// Moves everything off a node, and then bars it.
    Remove(i32),
    /// Evens out racks, replicas and preferred leaders.
    Rebalance,
    /// Makes a node the preferred leader of partitions.
    Transfer {
        /// Name of the topic.
        topic: String,
        /// `None` for all partitions.
        partition: Option<i32>,
        /// A node that has a replica of each.
        to: i32,
    },
}

/// An accepted operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// To be committed together.
    pub commands: Vec<Command>,
    /// Replicas that stay on a drained node, because no other node can take them.
    pub staying: usize,
}

/// Plans an operation. `founder` is the cluster's.
///
/// # Errors
/// Why it is refused, as a sentence for the operator.
pub fn plan_operation(
    catalog: &Catalog,
    founder: i32,
    nodes_down: &[i32],
    operation: &Operation,
) -> Result<Plan, String> {
    let mut draft = Draft {
        catalog: catalog.clone(),
        nodes_down,
        plan: Plan::default(),
    };
    match operation {
        Operation::Drain(node_id) => draft.vacate(*node_id, Availability::Drained, founder)?,
        Operation::Remove(node_id) => draft.vacate(*node_id, Availability::Removing, founder)?,
        Operation::Undrain(node_id) => {
            draft.set_availability(*node_id, Availability::Active)?;
            draft.rebalance();
        }
        Operation::Rebalance => draft.rebalance(),
        Operation::Transfer {
            topic,
            partition,
            to,
        } => draft.transfer(topic, *partition, *to)?,
    }
    Ok(draft.plan)
}

/// The commands that bar the nodes whose removal is complete. `voters` are those of the
/// controller's committed voter set, both sides of a joint one.
pub fn finish_removals(catalog: &Catalog, voters: &[i32]) -> Vec<Command> {
    let view = catalog.view();
    let is_empty = |node_id: &i32| {
        view.availability(*node_id) == Availability::Removing
            && !voters.contains(node_id)
            && catalog.replicas_on_node(*node_id) + view.replicas_leaving(*node_id) == 0
    };
    let empty = view.nodes().keys().copied().filter(is_empty);
    empty
        .map(|node_id| Command::RemoveNode { node_id })
        .collect()
}

/// A catalog with the commands that are planned so far.
struct Draft<'a> {
    catalog: Catalog,
    nodes_down: &'a [i32],
    plan: Plan,
}

impl Draft<'_> {
    fn planner(&self) -> Planner<'_> {
        // No broker config affects these plans.
        let layers = self.catalog.view().layers(0, const { &ConfigMap::new() });
        Planner::new(&self.catalog, layers)
            .with_partitions_max(usize::MAX)
            .with_nodes_down(self.nodes_down)
    }

    fn push(&mut self, commands: Vec<Command>) {
        for command in commands {
            self.catalog.apply(&command);
            self.plan.commands.push(command);
        }
    }

    fn rebalance(&mut self) {
        let commands = self.planner().rebalance();
        self.push(commands);
    }

    fn set_availability(&mut self, node_id: i32, availability: Availability) -> Result<(), String> {
        let view = self.catalog.view();
        check_member(view, node_id)?;
        match view.availability(node_id) {
            current if current == availability => {}
            Availability::Removing if availability == Availability::Drained => {
                return Err(format!("node {node_id} is already being removed"));
            }
            // Balancing gives a witness nothing, so it would stay without replicas.
            Availability::Removing if view.is_witness(node_id) => {
                return Err(format!(
                    "the removal of witness {node_id} cannot be cancelled; start it on an empty \
                     data directory to add it again"
                ));
            }
            Availability::Active | Availability::Drained | Availability::Removing => {
                self.push(vec![Command::SetAvailability {
                    node_id,
                    availability,
                }]);
            }
        }
        Ok(())
    }

    /// Empties a node as far as possible, so that it can be switched off.
    fn vacate(&mut self, node_id: i32, to: Availability, founder: i32) -> Result<(), String> {
        let before = self.catalog.snapshot();
        self.set_availability(node_id, to)?;
        if to == Availability::Removing && before.is_witness(node_id) {
            self.drop_witness_replicas(node_id);
        }
        let evacuation = self.planner().evacuate(node_id, None);
        if let Some((topic, index)) = evacuation.staying.first()
            && to == Availability::Removing
        {
            return Err(format!(
                "no node can take over {} replica(s) of node {node_id}, first {topic}-{index}: \
                 every other node has a replica already, or is down, drained or at its partition \
                 limit; add a node first",
                evacuation.staying.len()
            ));
        }
        self.plan.staying = evacuation.staying.len();
        self.push(evacuation.commands);
        self.check_partitions(&before, node_id)?;
        self.check_controller(&before, node_id, founder)
    }

    /// Takes a witness out of the partitions that all other nodes have already.
    fn drop_witness_replicas(&mut self, witness: i32) {
        let view = self.catalog.snapshot();
        for topic in view.topics_by_name() {
            let mut partitions = Vec::new();
            for (index, current) in (0..).zip(topic.partitions.iter()) {
                if current.has_node(witness) && view.staying_nodes().all(|id| current.has_node(id))
                {
                    let others = current.replicas.iter().filter(|one| one.node_id != witness);
                    let replicas = others.copied().collect();
                    partitions.push((index, PartitionAssignment { replicas }));
                }
            }
            if !partitions.is_empty() {
                self.push(vec![Command::MoveReplicas {
                    topic_id: topic.topic_id,
                    partitions,
                }]);
            }
        }
    }

    fn check_partitions(&self, before: &CatalogSnapshot, node_id: i32) -> Result<(), String> {
        for topic in self.catalog.view().topics_by_name() {
            let earlier = before.topic_by_id(&topic.topic_id).unwrap_or(topic);
            for (index, target) in (0..).zip(topic.partitions.iter()) {
                if earlier.holders(index).all(|one| one.node_id != node_id) {
                    continue;
                }
                let what = || format!("partition {}-{index}", topic.name);
                let voters = topic
                    .moving(index)
                    .map_or(&target.replicas, |one| &one.from);
                let voters: Vec<i32> = voters.iter().map(|one| one.node_id).collect();
                if let Some(count) = self.missing_majority(&voters, false) {
                    return Err(format!(
                        "{} cannot move, because it has no majority: {count}; bring those nodes \
                         back, or delete the topic",
                        what()
                    ));
                }
                if let Some(count) = self.missing_majority(&target.node_ids(), true) {
                    return Err(format!(
                        "{} would lose its majority: without node {node_id}, {count}",
                        what()
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_controller(
        &self,
        before: &CatalogSnapshot,
        node_id: i32,
        founder: i32,
    ) -> Result<(), String> {
        let voters = controller_members(self.catalog.view(), founder).voters;
        if let Some(count) = self.missing_majority(&voters, true) {
            return Err(format!(
                "the controller would lose its majority: without node {node_id}, {count}"
            ));
        }
        let earlier = controller_members(before, founder).voters;
        let mut promoted = voters.iter().filter(|voter| !earlier.contains(voter));
        match promoted.find(|voter| self.nodes_down.contains(voter)) {
            Some(voter) => Err(format!(
                "node {voter} has to take over the controller vote of node {node_id}, but is down"
            )),
            None => Ok(()),
        }
    }

    /// Says how many of `voters` are up, unless they are a majority. A drained node may be switched
    /// off at any time, so `active_only` does not count it.
    fn missing_majority(&self, voters: &[i32], active_only: bool) -> Option<String> {
        let standby = self.catalog.view().standby().filter(|_| voters.len() > 1);
        let mut voters = voters.to_vec();
        voters.retain(|voter| Some(*voter) != standby);
        let is_active = |voter| self.catalog.view().availability(voter) == Availability::Active;
        let is_down =
            |voter: &&i32| self.nodes_down.contains(voter) || active_only && !is_active(**voter);
        let down: Vec<String> = voters.iter().filter(is_down).map(i32::to_string).collect();
        (2 * down.len() >= voters.len()).then(|| {
            let (all, names) = (voters.len(), down.join(", "));
            let up = all - down.len();
            format!("{up} of {all} voters remain (missing: {names})")
        })
    }

    fn transfer(&mut self, name: &str, partition: Option<i32>, to: i32) -> Result<(), String> {
        let view = self.catalog.snapshot();
        check_member(&view, to)?;
        if self.nodes_down.contains(&to) {
            return Err(format!("node {to} is down"));
        }
        if view.availability(to) != Availability::Active {
            return Err(format!("node {to} is drained or being removed"));
        }
        if view.is_witness(to) || view.standby() == Some(to) {
            return Err(format!(
                "node {to} is a witness or a standby, and never leads"
            ));
        }
        let topic = view.topic(name);
        let topic = topic.ok_or_else(|| format!("topic {name} does not exist"))?;
        let all = || (0..).take(topic.partitions.len()).collect();
        let mut partitions = Vec::new();
        for index in partition.map_or_else(all, |index| vec![index]) {
            let target = topic.partition(index).cloned();
            let mut target = target.ok_or_else(|| format!("{name} has no partition {index}"))?;
            let node_ids = target.node_ids();
            if !target.has_node(to) {
                return Err(format!(
                    "node {to} has no replica of {name}-{index}, which is on the nodes {node_ids:?}"
                ));
            }
            if let Some(count) = self.missing_majority(&node_ids, false) {
                return Err(format!("partition {name}-{index} has no majority: {count}"));
            }
            target.replicas.stable_sort_by_key(|one| one.node_id != to);
            partitions.push((index.unsigned_abs(), target));
        }
        self.push(vec![Command::MoveReplicas {
            topic_id: topic.topic_id,
            partitions,
        }]);
        Ok(())
    }
}

fn check_member(catalog: &CatalogSnapshot, node_id: i32) -> Result<(), String> {
    match catalog.nodes().contains_key(&node_id) {
        true => Ok(()),
        false if catalog.is_removed(node_id) => Err(format!("node {node_id} was removed")),
        false => Err(format!("the cluster has no node {node_id}")),
    }
}
