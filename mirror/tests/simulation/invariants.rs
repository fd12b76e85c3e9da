//! Each invariant that `Mirror::check_invariants` asserts fails under a planted bug.

use std::panic::catch_unwind;

use mirror_policy::planted::{Bug, plant};

use crate::centre::Faults;
use crate::world::{Weather, World};

/// A storm with many small batches.
fn storm(seed: u64) {
    let weather = Weather {
        crash_every_ms: 5_000,
        ..Weather::STORM
    };
    let mut world = World::new(seed, 1, weather, |options| options.batch_bytes = 500);
    world.centre.faults = Faults::BAD_DAY;
    world.start_appends(100);
    world.run_until(15_000);
}

/// A batch with a refused record loses its connection, and is split while it may be stored.
fn split_in_doubt(seed: u64) {
    let mut world = World::new(seed, 1, Weather::CALM, |_| {});
    world.append(0, 3);
    world.run_until(5_000);
    world.centre.poison = [6].into();
    let requests = world.centre.produced_requests;
    world.append(0, 5);
    while world.centre.produced_requests == requests {
        world.step();
    }
    world.cut_at_once();
    world.run_until(30_000);
}

fn backlog_in_many_partitions(seed: u64) {
    let mut world = World::new(seed, 20, Weather::default(), |_| {});
    (0..20).for_each(|partition| world.append(partition, 5));
    world.run_until(5_000);
}

#[test]
fn the_invariants_hold_without_a_planted_bug() {
    crate::seeds(0..10).for_each(storm);
    split_in_doubt(0);
    backlog_in_many_partitions(0);
}

#[test]
fn each_invariant_fails_under_a_planted_bug() {
    let many: fn(u64) = backlog_in_many_partitions;
    for (bug, run, invariant) in [
        (Bug::IgnoresReadLimit, many, "[mirror outputs]"),
        (Bug::ForgetsWrittenLane, storm, "[mirror driven]"),
        (
            Bug::KeepsIntentsWithoutBatches,
            split_in_doubt,
            "[lane batches]",
        ),
        (Bug::SendsBeforeIntent, storm, "[lane intent]"),
        (Bug::SendsNewestFirst, storm, "[lane order]"),
        (Bug::ResendsWhileUnanswered, storm, "[lane resend]"),
        (
            Bug::ReusesDoubtfulSequences,
            split_in_doubt,
            "[lane sequence]",
        ),
    ] {
        plant(Some(bug));
        let is_found = |seed: &u64| {
            let panic = catch_unwind(|| run(*seed)).err();
            let message = panic
                .as_ref()
                .and_then(|panic| panic.downcast_ref::<String>());
            message.is_some_and(|message| message.contains(invariant))
        };
        let found = (0..10).find(is_found);
        plant(None);
        println!("{bug:?}: seed {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
