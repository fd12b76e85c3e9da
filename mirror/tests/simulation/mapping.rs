//! Which partition of the target a record goes to, also when that is configured anew.

use std::collections::BTreeSet;

use mirror::PartitionMapping;

use crate::centre::Faults;
use crate::world::{Weather, World};

#[test]
fn partition_numbers_are_preserved_through_storms() {
    for seed in crate::seeds(0..10) {
        println!("seed {seed}");
        let world = World::after_storm(seed, PartitionMapping::Preserve);
        world.judge(&BTreeSet::new());
    }
}

#[test]
fn records_go_by_key_through_storms() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let world = World::after_storm(seed, PartitionMapping::Key);
        world.judge_once();
    }
}

#[test]
fn a_change_of_the_mapping_between_starts_loses_and_doubles_nothing() {
    let (sticky, preserve) = (PartitionMapping::Sticky, PartitionMapping::Preserve);
    let key = PartitionMapping::Key;
    for (before, after) in [
        (key, sticky),
        (key, preserve),
        (sticky, key),
        (preserve, key),
    ] {
        for seed in crate::seeds(0..4) {
            println!("seed {seed}, {before:?} to {after:?}");
            let mut world = World::new(seed, 3, Weather::STORM, |options| {
                options.mapping = before;
                options.batch_bytes = 3_000;
            });
            world.centre.faults = Faults::BAD_DAY;
            world.start_appends(200);
            world.run_until(3_000);
            world.reconfigure(|options| options.mapping = after);
            assert!(world.mirror.keeps_mappings(), "it is told");
            world.run_until(6_000);
            world.reconfigure(|options| options.mapping = before);
            world.run_until(8_000);
            world.finish(900_000);
            world.judge_once();
        }
    }
}

#[test]
fn what_was_never_sent_takes_the_mapping_that_is_configured_now() {
    for (before, after) in [
        (PartitionMapping::Sticky, PartitionMapping::Key),
        (PartitionMapping::Key, PartitionMapping::Sticky),
    ] {
        let mut world = World::cut_from_the_start(before);
        world.append(0, 10);
        world.run_until(2_000);
        world.reconfigure(|options| options.mapping = after);
        assert!(!world.mirror.keeps_mappings());
        world.finish(600_000);
        world.judge_once();
    }
}
