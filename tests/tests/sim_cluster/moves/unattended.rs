//! Directories are lost and segments corrupt while the cluster grows and an operator works on it,
//! all under the other faults. Nobody repairs anything.

use std::rc::Rc;

use cluster::control::{Operation, controller_members, plan_roles};
use kafka_lite::catalog::{Availability, Command, NodeRole};
use kafka_lite::topic_config::ConfigMap;

use super::operator::{begin, finish, join, operate, reassign};
use super::{Moves, TOPIC, commit, id, losses, moves};
use crate::scenario::{Scenario, ms};
use crate::two_gateways::{run_seeds, witness};
use crate::world::World;
use crate::{Run, corruption, play};

const MACHINES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// Three nodes from the start, with partitions of one, two and three replicas.
    Mixed,
    /// One node grows to three.
    Growing,
    /// One node gets a second one, and then a witness.
    Witness,
}

fn simulate(seed: u64, is_traced: bool, layout: Layout) -> Run {
    let mut scenario = Scenario::new(seed);
    (scenario.nodes, scenario.moves_replicas) = (MACHINES, true);
    let (members, founders) = match layout {
        Layout::Mixed => (3, [vec![0, 1], vec![1, 2, 0], vec![2]]),
        Layout::Growing | Layout::Witness => (1, [vec![0], vec![0], vec![0]]),
    };
    for (plan, founders) in scenario.partitions.iter_mut().zip(founders) {
        plan.founders = founders;
    }
    // A corrupt segment is survived only while its partition keeps three voters.
    corruption::IS_ENABLED.set(layout != Layout::Mixed && seed % 2 == 1);
    if layout == Layout::Witness && corruption::is_enabled() {
        witness::leave_out_full_disks(&mut scenario);
    }
    let moves = Moves::new(&scenario, members);
    let mut world = World::of(scenario, is_traced);
    Rc::get_mut(&mut world).unwrap().moves = Some(moves);
    play(&world, story(world.clone(), layout))
}

async fn story(world: Rc<World>, layout: Layout) {
    commit(&world, &[Command::SetProtocolVersion { version: 2 }]);
    begin(&world);
    world.spawn(assign_roles);
    world.spawn(losses::run);
    corruption::start(&world);
    if layout != Layout::Mixed {
        for is_witness in [false, layout == Layout::Witness] {
            world.sleep(world.between_ms(500, 5000)).await;
            add_node(&world, is_witness);
        }
    }
    while world.now() < ms(30_000) {
        world.sleep(world.between_ms(100, 4000)).await;
        run_operator(&world, layout);
    }
    finish(&world).await;
}

/// One machine is kept for a replacement.
fn add_node(world: &Rc<World>, is_witness: bool) {
    let used = moves(world).machines_used.get();
    if used + 1 < MACHINES {
        join(world, u16::try_from(used).unwrap(), is_witness);
    }
}

fn run_operator(world: &Rc<World>, layout: Layout) {
    let view = moves(world).view();
    let members: Vec<i32> = view.staying_nodes().collect();
    let node = *world.choose(&members);
    let counts: &[usize] = match layout {
        _ if corruption::is_enabled() => &[3, 3, 4],
        Layout::Mixed => &[2, 2, 3],
        Layout::Growing | Layout::Witness => &[1, 2, 3, 3, 4],
    };
    let transfer = Operation::Transfer {
        topic: TOPIC.to_owned(),
        partition: Some(id(world.between(0, world.models.len() - 1))),
        to: node,
    };
    let is_removable = members.len() > 3 || view.is_witness(node) && !corruption::is_enabled();
    match world.between(0, 7) {
        _ if members.len() < 3 => add_node(world, layout == Layout::Witness),
        0 if members.len() < 4 && layout != Layout::Witness => add_node(world, false),
        1..=3 if is_removable && view.is_witness(node) => {
            operate(world, "removed witnesses", &Operation::Remove(node));
        }
        1 if is_removable => operate(world, "removals", &Operation::Remove(node)),
        2 if view.availability(node) == Availability::Drained => {
            operate(world, "undrained nodes", &Operation::Undrain(node));
        }
        2 => operate(world, "drained nodes", &Operation::Drain(node)),
        3 | 4 => operate(world, "preferred leaders", &transfer),
        _ => reassign(world, &view, counts),
    }
}

/// What the controller's leader does when the number of nodes has changed.
async fn assign_roles(world: Rc<World>) {
    let role = *world.choose(&[NodeRole::Standby, NodeRole::Standby, NodeRole::Partner]);
    loop {
        world.sleep(world.between_ms(100, 1000)).await;
        let leader = controller_members(&moves(&world).view(), 0).voters[0];
        let none = ConfigMap::new();
        let plan = plan_roles(&moves(&world).catalog.borrow(), &none, leader, true, role);
        commit(&world, &plan.commands);
    }
}

#[test]
fn lost_directories_of_partitions_with_two_replicas_are_replaced() {
    let required = ["rebuilds", "takeovers by one of two replicas"];
    run_seeds(
        |seed, is_traced| simulate(seed, is_traced, Layout::Mixed),
        &required,
    );
}

#[test]
fn corrupt_directories_are_rebuilt_while_a_cluster_grows() {
    let required = ["rebuilds", "dead machines", "repairs"];
    run_seeds(
        |seed, is_traced| simulate(seed, is_traced, Layout::Growing),
        &required,
    );
}

#[test]
fn gateways_and_their_witness_are_replaced() {
    let required = [
        "rebuilds",
        "lost witnesses",
        "lost gateways beside a witness",
    ];
    run_seeds(
        |seed, is_traced| simulate(seed, is_traced, Layout::Witness),
        &required,
    );
}
