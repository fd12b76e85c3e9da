//! The same producers and faults in a pipeline: transactions also commit offsets, and the real
//! mirror forwards both data partitions. The mirror's state and the offsets have a partition each.

use std::rc::Rc;

use replication::planted::Bug;

use super::offsets::fetch_and_check;
use super::{OFFSETS_PARTITION, new_world};
use crate::cluster::mirroring::{self, Mistake};
use crate::cluster::node::Ending;
use crate::cluster::scenario::ms;
use crate::cluster::story::PATIENCE;
use crate::cluster::two_gateways::{DEFAULT_SEEDS, run_seeds};
use crate::cluster::world::World;
use crate::cluster::{Run, corruption, planted, play};

const BUGS: &[planted::Planted] = &[
    (Bug::AbortedOffsetLoaded, "[aborted offset]", 0),
    (Bug::MarkersNotLoaded, "[lost offset]", 1),
];

fn simulate(seed: u64, mistake: Option<Mistake>, is_traced: bool) -> Run {
    corruption::IS_ENABLED.set(false);
    let mut world = new_world(seed, false, is_traced);
    let new = Rc::get_mut(&mut world).unwrap();
    let transactions = new.transactions.as_mut().unwrap();
    transactions.has_offsets = true;
    let partitions = transactions.data_partitions();
    mirroring::add(new, partitions, mistake);
    assert_eq!(new.models.len(), OFFSETS_PARTITION);
    new.add_state_partition(seed + 1);
    play(&world, run(world.clone()))
}

async fn run(world: Rc<World>) {
    world.spawn(run_consumer);
    super::run(world.clone()).await;
    mirroring::check_centre(&world).await;
    // The coordinator's memory, and then what its successor loads.
    wait_for_stable_offsets(&world).await;
    let node = world.leader_of(OFFSETS_PARTITION).unwrap().node;
    world.nodes[node].crash(Ending::Kill, ms(1));
    wait_for_stable_offsets(&world).await;
}

async fn run_consumer(world: Rc<World>) {
    while world.is_loaded.get() || !world.is_healing.get() {
        world.sleep(world.between_ms(1, 150)).await;
        // A request that gets no response must not delay the next.
        world.spawn(|world| async move {
            fetch_and_check(&world, world.happens(70)).await;
        });
    }
}

async fn wait_for_stable_offsets(world: &Rc<World>) {
    let deadline = world.now() + PATIENCE;
    while !fetch_and_check(world, true).await {
        assert!(
            world.now() < deadline,
            "[hanging] the offsets do not become stable"
        );
        world.sleep(ms(100)).await;
    }
}

#[test]
fn offsets_and_the_centre_get_exactly_what_is_committed() {
    let required = [
        "aborted transactions",
        "compactions",
        "fetched offsets",
        "loads of undecided offsets",
        "mirrored records",
        "unstable offsets",
    ];
    planted::plant_from_environment(&[BUGS, super::BUGS].concat());
    run_seeds(|seed, is_traced| simulate(seed, None, is_traced), &required);
}

#[test]
fn the_planted_bugs_of_offsets_are_found() {
    planted::assert_found(BUGS, DEFAULT_SEEDS, |seed| simulate(seed, None, false));
}

#[test]
fn a_mirror_that_reads_aborted_records_is_found() {
    let mistake = Mistake::ReadsAborted;
    let run = |seed| simulate(seed, Some(mistake), false);
    assert!(planted::search(mistake, "[mirror aborted]", 2, run).is_some());
}
