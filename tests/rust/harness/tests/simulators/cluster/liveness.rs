//! After the usual faults a minority dies for good, and the power keeps failing on the others. They
//! must commit, and forward to the centre, within a bound.
//!
//! Variables         `SITE_SEEDS=first..end` chooses the seeds; `CLUSTER_TRACE` as in `main`.

use std::rc::Rc;
use std::time::Duration;

use replication::planted::Bug;
use test_sim::disk::LOSSES;

use crate::cluster::node::Ending;
use crate::cluster::planted::assert_found;
use crate::cluster::producer::Producer;
use crate::cluster::scenario::{DATA_PARTITIONS, Scenario, ms};
use crate::cluster::story::{self, PATIENCE, produce_more, wait_until};
use crate::cluster::two_gateways::{DEFAULT_SEEDS, run_seeds, witness};
use crate::cluster::world::World;
use crate::cluster::{Run, damage, mirroring, play};

/// By then the others have seen that a node is down, and have stored that.
const DETECTION_TIME: Duration = ms(2500);
const POWER_CUTS: usize = 3;

/// What strikes the survivors.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    TornWrites,
    /// A survivor first loses its journal head.
    LostHead {
        has_copy: bool,
    },
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    simulate_with(seed, is_traced, Fault::TornWrites)
}

/// In turn: five nodes, two and a witness, and three.
fn simulate_with(seed: u64, is_traced: bool, fault: Fault) -> Run {
    let mut scenario = Scenario::new(seed);
    witness::arrange(&mut scenario);
    let (has_five, has_witness) = (seed.is_multiple_of(3), seed % 3 == 1);
    if has_five {
        (scenario.nodes, scenario.moves_replicas) = (5, true);
        scenario.partitions[0].founders = (0..5).collect();
    }
    let mut world = World::of(scenario, is_traced);
    let mirrored = (0..DATA_PARTITIONS).collect();
    mirroring::add(Rc::get_mut(&mut world).unwrap(), mirrored, None);
    if has_witness {
        world.add_witness(witness::WITNESS);
        world.count("sites with a witness");
    }
    let has_copies = fault == Fault::LostHead { has_copy: true };
    world.damage.keeps_head_copies.set(has_copies);
    play(&world, run(world.clone(), fault))
}

async fn run(world: Rc<World>, fault: Fault) {
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    story::disturb(&world).await;
    story::heal(&world).await;
    // Every partition gets all nodes, so that any minority may die.
    for placement in &world.placements {
        let mut placement = placement.borrow_mut();
        placement.voters = (0..world.nodes.len()).collect();
        placement.learners.clear();
    }
    world.catalog_version.update(|version| version + 1);
    for node in &world.nodes {
        node.process().unwrap().apply_catalog(&world);
    }
    wait_until(
        &world,
        PATIENCE * 4,
        "all nodes have all partitions",
        || (0..world.models.len()).all(|partition| story::is_converged(&world, partition)),
    )
    .await;
    lose_minority(&world, fault).await;
    wait_until(&world, PATIENCE, "all batches are acknowledged", || {
        world.producers.iter().all(Producer::is_idle)
    })
    .await;
    mirroring::check_centre(&world).await;
}

async fn lose_minority(world: &World, fault: Fault) {
    if world.nodes.len() == 5 {
        lose_node(world).await;
        let node = *world.choose(&survivors(world));
        let image = damage::image_of(world, node);
        produce_more(world, PATIENCE, 2, |_| true).await;
        damage::restore(world, node, image);
        expect_service(world).await;
    }
    lose_node(world).await;
    if fault != Fault::TornWrites {
        produce_more(world, PATIENCE, 2, |_| true).await;
        damage::lose_head(world, *world.choose(&survivors(world)));
        expect_service(world).await;
    }
    for _ in 0..POWER_CUTS {
        world.is_loaded.set(world.happens(60));
        world.sleep(world.spread_ms(1000)).await;
        for node in survivors(world).into_iter().filter(|_| world.happens(80)) {
            damage::tear(world, node, false);
        }
        // Otherwise the next cut may strike during the recovery.
        if world.happens(50) {
            expect_service(world).await;
        }
    }
    expect_service(world).await;
    produce_more(world, PATIENCE, 2, |_| true).await;
}

fn survivors(world: &World) -> Vec<usize> {
    (0..world.nodes.len())
        .filter(|node| !world.site.is_barred(*node))
        .collect()
}

/// A node dies for good: alone, or in a power cut that interrupts a write on all others.
async fn lose_node(world: &World) {
    world.is_loaded.set(world.happens(50));
    world.sleep(world.spread_ms(1000)).await;
    let node = *world.choose(&survivors(world));
    world.site.bar(node);
    world.nodes[node].crash(Ending::PowerCut(*world.choose(&LOSSES)), ms(1));
    world.report("dead nodes", node);
    if world.happens(40) {
        world.count("deaths in a power cut of all nodes");
        for other in survivors(world) {
            damage::tear(world, other, true);
        }
    }
    world.is_loaded.set(false);
    expect_service(world).await;
    world.sleep(DETECTION_TIME).await;
}

/// Waits until no replica is suspect, and every partition has a leader that has committed.
async fn expect_service(world: &World) {
    world.sleep(ms(10)).await;
    let serves = |partition| {
        let is_trusted = |node: usize| {
            let hosted = world.nodes[node].hosted(partition);
            hosted.is_some_and(|one| one.replica.suspect_status().is_none())
        };
        world.leader_of(partition).is_some() && survivors(world).into_iter().all(is_trusted)
    };
    wait_until(world, PATIENCE, "the majority serves", || {
        (0..world.models.len()).all(serves)
    })
    .await;
}

#[test]
fn a_living_majority_commits_and_forwards() {
    let required = [
        "deaths in a power cut of all nodes",
        "mirrored records",
        "older images",
        "sites with a witness",
        "suspect replicas",
    ];
    run_seeds(simulate, &required);
}

#[test]
fn a_bare_majority_serves_after_the_loss_of_a_journal_head() {
    run_seeds(
        |seed, is_traced| simulate_with(seed, is_traced, Fault::LostHead { has_copy: true }),
        &["missing heads", "sites with a witness"],
    );
}

#[test]
fn without_a_copy_of_its_lost_head_a_node_waits_for_the_dead_one() {
    let run = simulate_with(2, false, Fault::LostHead { has_copy: false });
    let failure = run.failure.unwrap_or_default();
    assert!(failure.contains("the majority serves"), "{failure}");
}

#[test]
fn a_needless_wait_for_a_dead_node_is_found() {
    let check = "[progress] not within 30s: the majority serves";
    let bugs = [
        (Bug::DeadNodeStaysContact, check, 1),
        (Bug::IntactMajorityIgnored, check, 0),
    ];
    assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
