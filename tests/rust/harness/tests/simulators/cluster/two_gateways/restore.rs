//! A founder returns on an image from its time as the only voter.

use std::rc::Rc;
use std::time::Duration;

use replication::planted::{Bug, plant};

use super::run_seeds;
use crate::cluster::node::{Ending, Process};
use crate::cluster::operator::{self, Placement};
use crate::cluster::planted::assert_found;
use crate::cluster::scenario::{Scenario, ms};
use crate::cluster::story::{PATIENCE, converge, produce_more, wait_until};
use crate::cluster::world::World;
use crate::cluster::{Run, damage, play};

const FOUNDER: usize = 0;
/// Ends before a compacted log that gets no copy would patch itself.
const COPY_PATIENCE: Duration = ms(15_000);

fn founded(seed: u64, is_traced: bool) -> Rc<World> {
    let mut scenario = Scenario::new(seed);
    (scenario.nodes, scenario.moves_replicas) = (3, true);
    for plan in &mut scenario.partitions {
        plan.founders = vec![FOUNDER];
    }
    World::of(scenario, is_traced)
}

/// Takes an image of the founder, and then gives every partition the replicas of `nodes`.
async fn grow(world: &Rc<World>, nodes: &[usize]) -> damage::Files {
    world.is_clustered.set(true);
    world.is_healing.set(true);
    for number in 0..world.nodes.len() {
        world.spawn(|world| async move { world.nodes[number].supervise(&world).await });
    }
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    world.sleep(world.between_ms(1000, 3000)).await;
    let image = damage::image_of(world, FOUNDER);
    for partition in 0..world.models.len() {
        operator::place(world, partition, Placement::of(nodes));
    }
    world.sleep(world.between_ms(2000, 4000)).await;
    world.is_loaded.set(false);
    // Until all replicas have flushed everything.
    world.sleep(ms(10_000)).await;
    image
}

/// The primary must not lead a partition of which its standby has more.
fn primary(seed: u64, is_traced: bool) -> Run {
    let world = founded(seed, is_traced);
    let there = world.clone();
    play(&world, async move {
        there.site.standby.set(Some(1));
        let image = grow(&there, &[FOUNDER, 1]).await;
        damage::restore(&there, FOUNDER, image);
        there.sleep(ms(30_000)).await;
        let replica = there.nodes[FOUNDER].hosted(0).unwrap().replica.clone();
        assert!(replica.suspect_status().is_some(), "[unnoticed loss]");
    })
}

/// The image has lost its segments too, so the founder needs a copy from voters that it lacks.
fn corrupt_founder(seed: u64, is_traced: bool) -> Run {
    repair_founder(seed, is_traced, COPY_PATIENCE)
}

/// The planted bug keeps the copy away, so the founder patches its compacted logs too.
fn patched_founder(seed: u64, is_traced: bool) -> Run {
    plant(Some(Bug::FailureReportedToOldMembers));
    let run = repair_founder(seed, is_traced, PATIENCE * 3);
    plant(None);
    run
}

fn repair_founder(seed: u64, is_traced: bool, patience: Duration) -> Run {
    let world = founded(seed, is_traced);
    let there = world.clone();
    play(&world, async move {
        let mut image = grow(&there, &[FOUNDER, 1, 2]).await;
        image.retain(|path, _| !path.ends_with(".log"));
        damage::restore(&there, FOUNDER, image);
        for (partition, model) in there.models.iter().enumerate() {
            let offsets = 0..model.borrow().committed_end();
            (there.corruption.patched_offsets).handle_damage(partition, FOUNDER, offsets);
        }
        // The first copy fails, and the idle leader must be reminded of the next.
        let founder = &there.nodes[FOUNDER];
        let is_receiving = |process: Rc<Process>| process.groups.stats().copies_receiving > 0;
        for _ in (0..50_000).take_while(|_| !founder.process().is_some_and(is_receiving)) {
            there.sleep(Duration::from_micros(200)).await;
        }
        there.sleep(ms(3)).await;
        founder.crash(Ending::Kill, ms(1));
        there.sleep(ms(1000)).await;
        let is_whole = |partition| {
            let hosted = there.nodes[FOUNDER].hosted(partition);
            hosted.is_some_and(|hosted| hosted.replica.failure().is_none())
        };
        let are_whole = || (0..there.models.len()).all(is_whole);
        wait_until(&there, patience, "the founder is repaired", are_whole).await;
        produce_more(&there, PATIENCE, 1, |_| true).await;
        converge(&there).await;
    })
}

#[test]
fn a_restored_primary_does_not_lead_its_standby_back() {
    run_seeds(primary, &["older images"]);
}

#[test]
fn a_restored_founder_is_repaired_by_voters_that_its_log_lacks() {
    run_seeds(corrupt_founder, &["repairs"]);
}

#[test]
fn a_restored_founder_that_gets_no_copy_patches_its_logs() {
    run_seeds(patched_founder, &["patches"]);
}

#[test]
fn planted_bugs_of_restored_founders_are_found() {
    let bugs = [(Bug::PrimaryIgnoresStandby, "[loss]", 0)];
    assert_found(&bugs, 0..0, |seed| primary(seed, false));
    let check = "[progress] not within 15s: the founder is repaired";
    let bugs = [(Bug::FailureReportedToOldMembers, check, 0)];
    assert_found(&bugs, 0..0, |seed| corrupt_founder(seed, false));
}
