//! Nodes die for good and are replaced, join, are drained and removed, and partitions are
//! reassigned and cancelled, all under the other faults.

use std::rc::Rc;

use cluster::control::Operation;
use kafka_lite::catalog::Availability;
use replication::planted::Bug;

use super::operator::{begin, finish, join, operate, reassign, switch_off};
use super::{CONTROLLER, TOPIC, id, losses, moves, new_world, number, topic};
use crate::cluster::scenario::{DATA_PARTITIONS, Scenario, ms};
use crate::cluster::world::{Counters, World};
use crate::cluster::{Run, play};

/// The first members, and all machines that a run may use.
const MEMBERS: usize = 3;
const MACHINES: usize = 6;

const DEFAULT_SEEDS: std::ops::Range<u64> = 0..3;
/// A run has six machines, so it takes only the first seeds of a long range.
const SEEDS_MAX: usize = 150;

/// Destroys a node whose loss every partition survives, and replaces it.
async fn replace(world: &Rc<World>, node: i32) {
    let view = moves(world).view();
    let mut partitions = topic(&view).partitions.iter();
    if view.moves_count() > 0 || partitions.any(|one| one.has_node(node) && one.replicas.len() < 3)
    {
        return;
    }
    losses::note_settled_partitions(world);
    // A node that was replaced before may still have a vote in the controller's group.
    let is_whole = view.staying_nodes().count() == view.nodes().len();
    if !is_whole || !losses::has_majority_without(world, CONTROLLER, number(node)) {
        return;
    }
    switch_off(world, number(node));
    world.sleep(world.between_ms(1, 2000)).await;
    join(world, view.nodes()[&node].rpc_port, false).await;
}

async fn run_operator(world: &Rc<World>) {
    world.sleep(world.between_ms(20, 1000)).await;
    let view = moves(world).view();
    let members: Vec<i32> = view.staying_nodes().collect();
    let (node, used) = (*world.choose(&members), moves(world).machines_used.get());
    let transfer = Operation::Transfer {
        topic: TOPIC.to_owned(),
        partition: Some(id(world.between(0, DATA_PARTITIONS - 1))),
        to: node,
    };
    match world.between(0, 11) {
        0..=3 if used < MACHINES && view.moves_count() == 0 => replace(world, node).await,
        4 | 5 if used < MACHINES && members.len() < 5 => {
            join(world, u16::try_from(used).unwrap(), false).await;
        }
        6 if view.availability(node) == Availability::Drained => {
            operate(world, "undrained nodes", &Operation::Undrain(node)).await;
        }
        6 => operate(world, "drained nodes", &Operation::Drain(node)).await,
        7 if members.len() > MEMBERS => operate(world, "removals", &Operation::Remove(node)).await,
        8 => operate(world, "preferred leaders", &transfer).await,
        _ => reassign(world, &view, &[1, 2, 3, 3, 3, 4]).await,
    }
}

async fn story(world: Rc<World>) {
    begin(&world).await;
    while world.now() < ms(20_000) {
        run_operator(&world).await;
    }
    finish(&world).await;
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let mut scenario = Scenario::new(seed);
    scenario.nodes = MACHINES;
    for (first, plan) in scenario.partitions.iter_mut().enumerate() {
        let count = plan.founders.len().min(MEMBERS);
        plan.founders = (0..count).map(|step| (first + step) % MEMBERS).collect();
    }
    let world = new_world(scenario, MEMBERS, 5000, is_traced);
    play(&world, story(world.clone()))
}

#[test]
#[expect(clippy::print_stdout, reason = "the counters, for --nocapture")]
fn nodes_are_replaced_drained_and_removed_under_every_fault() {
    crate::cluster::planted::plant_from_environment(crate::cluster::planted::BUGS);
    let seeds = crate::cluster::cluster_seeds(DEFAULT_SEEDS);
    let is_chosen = seeds != DEFAULT_SEEDS;
    let (mut total, mut failed) = (Counters::new(), Vec::new());
    let is_long = seeds.clone().count() >= 30;
    // Few runs have a returned replica, so more follow until one does.
    let end = seeds.end;
    for seed in seeds.take(SEEDS_MAX).chain(end..end + 30) {
        if seed >= end && (is_chosen || total.contains_key("returned replicas")) {
            break;
        }
        let run = simulate(seed, false);
        for (what, count) in run.counters {
            *total.entry(what).or_default() += count;
        }
        if let Some(failure) = run.failure {
            println!("seed {seed} {failure}");
            failed.push(seed);
        }
    }
    println!("{total:?}");
    if let Some(seed) = failed.first() {
        let trace = simulate(*seed, true).trace;
        let lines = std::env::var("CLUSTER_TRACE").map_or(60, |lines| lines.parse().unwrap());
        let end = trace[trace.len().saturating_sub(lines)..].join("\n");
        panic!("{end}\nseeds that fail: {failed:?}");
    }
    assert!(is_chosen || total.contains_key("returned replicas"));
    let required = [
        "added nodes",
        "barred nodes",
        "cancelled moves",
        "deleted replicas",
        "drained nodes",
        "refusals",
        "replacements",
        "returned replicas",
    ];
    let missing = required.iter().filter(|what| !total.contains_key(*what));
    let missing: Vec<_> = missing.collect();
    assert!(
        !is_long || missing.is_empty(),
        "never occurred: {missing:?}"
    );
}

#[test]
fn a_returned_replica_that_votes_at_once_is_found() {
    let bugs = [(Bug::ReturnedReplicaVotes, "[loss]", 34)];
    crate::cluster::planted::assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
