//! What the controller and an operator ask for: growth, moves of replicas, other leaders.

use std::rc::Rc;

use cluster::Members;

use crate::cluster::scenario::node_id;
use crate::cluster::world::World;

/// Where the replicas of a partition are wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placement {
    /// The preferred leader first.
    pub(crate) voters: Vec<usize>,
    pub(crate) learners: Vec<usize>,
}

impl Placement {
    pub(crate) fn of(voters: &[usize]) -> Self {
        Self {
            voters: voters.to_vec(),
            learners: Vec::new(),
        }
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = usize> {
        self.voters.iter().chain(&self.learners).copied()
    }

    pub(crate) fn members(&self) -> Members {
        Members {
            voters: self.voters.iter().copied().map(node_id).collect(),
            learners: self.learners.iter().copied().map(node_id).collect(),
            ..Members::default()
        }
    }
}

/// Raises each partition that has one replica to three.
pub(crate) fn grow(world: &Rc<World>) {
    for (partition, placement) in world.placements.iter().enumerate() {
        let voters = placement.borrow().voters.clone();
        if let [founder] = voters[..] {
            let voters = [0, 1, 2].map(|step| (founder + step) % world.nodes.len());
            world.count("growths");
            place(world, partition, Placement::of(&voters));
        }
    }
}

pub(crate) async fn run(world: Rc<World>) {
    loop {
        world.sleep(world.between_ms(100, 2000)).await;
        if world.is_healing.get() {
            return;
        }
        let partition = world.between(0, world.placements.len() - 1);
        if world.scenario.moves_replicas && world.happens(50) {
            move_replicas(&world, partition);
        } else if let Some(leader) = world.leader_of(partition) {
            let heir = node_id(world.between(0, world.nodes.len() - 1));
            world.report("transfers", (&leader, heir));
            world.nodes[leader.node].executor().spawn(async move {
                // Refused if the heir has no vote.
                let _outcome = leader.replica.transfer_leadership(heir);
            });
        }
    }
}

fn move_replicas(world: &Rc<World>, partition: usize) {
    let mut unused: Vec<usize> = (0..world.nodes.len()).collect();
    let voter_count = *world.choose(&[1, 2, 3, 3, 3, world.nodes.len()]);
    // Corruption is survived only with three.
    let voter_count = voter_count.max(if crate::cluster::corruption::is_enabled() {
        3
    } else {
        1
    });
    let learner_count = world.between(0, 1).min(unused.len() - voter_count);
    let mut draw = |count| {
        let drawn = (0..count).map(|_| unused.swap_remove(world.between(0, unused.len() - 1)));
        drawn.collect()
    };
    let placement = Placement {
        voters: draw(voter_count),
        learners: draw(learner_count),
    };
    world.count("moves");
    place(world, partition, placement);
}

/// Changes the catalog. Each node applies the change in its own time.
pub(crate) fn place(world: &Rc<World>, partition: usize, placement: Placement) {
    world.note(format_args!("p{partition} is wanted on {placement:?}"));
    *world.placements[partition].borrow_mut() = placement;
    world.catalog_version.set(world.catalog_version.get() + 1);
    for process in world.nodes.iter().filter_map(|node| node.process()) {
        let world = world.clone();
        process.executor.clone().spawn(async move {
            world.sleep(world.spread_ms(1000)).await;
            process.apply_catalog(&world);
        });
    }
}
