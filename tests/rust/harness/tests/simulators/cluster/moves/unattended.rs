//! Directories are lost and segments corrupt while the cluster grows and an operator works on it,
//! all under the other faults. Nobody repairs anything.

use std::rc::Rc;

use cluster::control::Operation;
use kafka_lite::catalog::Availability;

use super::operator::{begin, finish, join, operate, reassign};
use super::{TOPIC, id, losses, moves, new_world};
use crate::cluster::scenario::{DATA_PARTITIONS, Scenario, ms};
use crate::cluster::two_gateways::{run_seeds, witness};
use crate::cluster::world::World;
use crate::cluster::{Run, corruption, play};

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
    scenario.nodes = MACHINES;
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
    let world = new_world(scenario, members, 5000, is_traced);
    play(&world, story(world.clone(), layout))
}

async fn story(world: Rc<World>, layout: Layout) {
    begin(&world).await;
    world.spawn(losses::run);
    corruption::start(&world);
    if layout != Layout::Mixed {
        for is_witness in [false, layout == Layout::Witness] {
            world.sleep(world.between_ms(500, 5000)).await;
            add_node(&world, is_witness).await;
        }
    }
    while world.now() < ms(30_000) {
        world.sleep(world.between_ms(100, 4000)).await;
        run_operator(&world, layout).await;
    }
    finish(&world).await;
}

/// One machine is kept for a replacement.
async fn add_node(world: &Rc<World>, is_witness: bool) {
    let used = moves(world).machines_used.get();
    if used + 1 < MACHINES {
        join(world, u16::try_from(used).unwrap(), is_witness).await;
    }
}

async fn run_operator(world: &Rc<World>, layout: Layout) {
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
        partition: Some(id(world.between(0, DATA_PARTITIONS - 1))),
        to: node,
    };
    let is_removable = members.len() > 3 || view.is_witness(node) && !corruption::is_enabled();
    match world.between(0, 7) {
        _ if members.len() < 3 => add_node(world, layout == Layout::Witness).await,
        0 if members.len() < 4 && layout != Layout::Witness => add_node(world, false).await,
        1..=3 if is_removable && view.is_witness(node) => {
            operate(world, "removed witnesses", &Operation::Remove(node)).await;
        }
        1 if is_removable => operate(world, "removals", &Operation::Remove(node)).await,
        2 if view.availability(node) == Availability::Drained => {
            operate(world, "undrained nodes", &Operation::Undrain(node)).await;
        }
        2 => operate(world, "drained nodes", &Operation::Drain(node)).await,
        3 | 4 => operate(world, "preferred leaders", &transfer).await,
        _ => reassign(world, &view, counts).await,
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
