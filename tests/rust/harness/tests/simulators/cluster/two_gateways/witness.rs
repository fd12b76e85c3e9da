//! Two data nodes and a witness. After the usual faults come the two outages that it exists for.

use std::rc::Rc;

use replication::planted::Bug;
use test_sim::disk::Loss;

use super::{DEFAULT_SEEDS, run_seeds};
use crate::cluster::faults::Fault;
use crate::cluster::model::View;
use crate::cluster::node::{Ending, Hosted};
use crate::cluster::scenario::{Scenario, ms};
use crate::cluster::story::{self, PATIENCE, converge, produce_more, wait_until};
use crate::cluster::world::World;
use crate::cluster::{Run, corruption, play};

pub(crate) const WITNESS: usize = 2;

/// Puts the partitions on two data nodes and a witness.
pub(crate) fn arrange(scenario: &mut Scenario) {
    (scenario.nodes, scenario.moves_replicas) = (3, false);
    let founders = [vec![0, 1, WITNESS], vec![1, WITNESS, 0], vec![0]];
    for (plan, founders) in scenario.partitions.iter_mut().zip(founders) {
        plan.founders = founders;
    }
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let mut scenario = Scenario::new(seed);
    arrange(&mut scenario);
    if corruption::is_enabled() {
        leave_out_full_disks(&mut scenario);
    }
    let world = World::of(scenario, is_traced);
    world.add_witness(WITNESS);
    play(&world, run(world.clone()))
}

/// A full witness leaves records with a single copy, which must not become corrupt.
pub(crate) fn leave_out_full_disks(scenario: &mut Scenario) {
    scenario.faults.retain(|fault| *fault != Fault::FullDisk);
}

/// A witness that joins a partition of one replica gets none of its records. They have a single
/// copy, which must not become corrupt, until the second data node has them.
pub(crate) fn has_single_copy(world: &World, partition: usize) -> bool {
    // With replaced machines, the roles have no fixed numbers.
    if world.moves.is_some()
        && !crate::cluster::moves::losses::has_reached_witness(world, partition)
    {
        return true;
    }
    let has_grown = world.scenario.partitions[partition].founders.len() == 1;
    if !has_grown || !world.site.is_witness(WITNESS) {
        return false;
    }
    let log_ends = world.site.log_ends.borrow();
    let held = log_ends.get(&(partition, 1)).copied().unwrap_or(0);
    let witness = world.nodes[WITNESS].hosted(partition);
    witness.is_none_or(|witness| witness.view().log_start > held)
}

/// A witness never serves, and drops only what both data nodes have had, unless it is full.
pub(super) fn check(world: &World, hosted: &Hosted, old: &View, new: &View) {
    assert!(!new.is_ready, "[roles] {hosted:?} is a witness and {new}");
    if new.leads && !old.leads {
        world.count("elected witnesses");
    }
    let is_install = new.generation != old.generation;
    if old.next_index == 0 || new.log_start == old.log_start || is_install {
        return;
    }
    let log_ends = world.site.log_ends.borrow();
    let end_of = |node| {
        log_ends
            .get(&(hosted.partition, node))
            .copied()
            .unwrap_or(0)
    };
    let deleted = world.models[hosted.partition].borrow().start_allowed;
    // The first two gateways, or the replacements that have taken their votes.
    let voters = new.voters.voters().iter().map(|id| id.0 as usize);
    let is_data_node = |node: &usize| !world.site.is_witness(*node) && !world.site.is_barred(*node);
    let held = voters.chain([0, 1]).filter(is_data_node).map(end_of).min();
    if held.is_none_or(|held| new.log_start <= held.max(deleted)) {
        return world.count("trimmed witnesses");
    }
    assert!(
        hosted.replica.engine().full_since().is_some(),
        "[loss] {hosted:?} is a witness and drops what a data node lacks: {new}"
    );
}

async fn run(world: Rc<World>) {
    story::run(world.clone()).await;
    let first = world.between(0, 1);
    take_turns(&world, first, 1 - first).await;
    overflow(&world, first).await;
    wait_until(&world, PATIENCE, "the witness keeps no records", || {
        let mut views = (0..world.models.len())
            .map(|partition| world.nodes[WITNESS].hosted(partition).unwrap().view());
        views.all(|view| view.log_start == view.log_end)
    })
    .await;
}

pub(crate) fn set_cut_off(world: &World, node: usize, is_cut_off: bool) {
    for other in (0..world.nodes.len()).filter(|other| *other != node) {
        world.link(node, other).set_blocked(is_cut_off);
        world.link(other, node).set_blocked(is_cut_off);
        world.reset(node, other);
    }
}

/// One data node misses records; then the other one and the witness's memory are lost. Only the
/// witness's disk can bring the first up to date.
async fn take_turns(world: &World, first: usize, second: usize) {
    set_cut_off(world, first, true);
    produce_more(world, PATIENCE * 4, 30, |_| true).await;
    world.sleep(ms(2500)).await;
    set_cut_off(world, second, true);
    // A torn write would make the witness suspect, and it would wait for the node that is cut off.
    world.nodes[WITNESS].crash(Ending::PowerCut(Loss::RandomSubset), ms(100));
    set_cut_off(world, first, false);
    produce_more(world, PATIENCE, 3, |_| true).await;
    world.count("catch-ups from the witness");
    set_cut_off(world, second, false);
    converge(world).await;
}

/// A long outage fills the witness. Writes go on, and it knows until when there is a single copy.
async fn overflow(world: &World, absent: usize) {
    let process = world.nodes[WITNESS].process().unwrap();
    let (groups, before) = (&process.groups, process.groups.overflow_count());
    world.sleep(ms(3000)).await;
    set_cut_off(world, absent, true);
    world.nodes[WITNESS].disk().leave_room(Some(60_000));
    world.is_loaded.set(true);
    wait_until(world, PATIENCE * 10, "the witness overflows", || {
        groups.overflow_count() > before && groups.may_lack_needed_records()
    })
    .await;
    produce_more(world, PATIENCE * 4, 30, |_| true).await;
    world.count("full witnesses");
    world.nodes[WITNESS].disk().leave_room(None);
    set_cut_off(world, absent, false);
    converge(world).await;
    wait_until(world, PATIENCE, "two copies", || {
        !groups.may_lack_needed_records()
    })
    .await;
}

#[test]
fn two_data_nodes_and_a_witness_lose_nothing() {
    run_seeds(
        simulate,
        &["elected witnesses", "trimmed witnesses", "full witnesses"],
    );
}

#[test]
fn corrupt_files_are_repaired_beside_a_witness() {
    corruption::IS_ENABLED.set(true);
    run_seeds(simulate, &["full witnesses"]);
    corruption::IS_ENABLED.set(false);
}

#[test]
fn the_planted_bugs_of_a_witness_are_found() {
    let bugs = [
        (Bug::WitnessDropsCommitted, "[loss]", 0),
        (Bug::WitnessSharesLogStart, "[loss]", 0),
        (Bug::WitnessServes, "[roles]", 0),
    ];
    crate::cluster::planted::assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
