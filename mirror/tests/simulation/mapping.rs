//! Which partition of the target a record goes to, also when that is configured anew.

use std::collections::BTreeSet;

use mirror::{Options, PartitionMapping};
use mirror_state::progress::StateKey;

use crate::centre::Faults;
use crate::world::{TOPIC, Weather, World};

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

fn rekey(options: &mut Options) {
    options.mapping = PartitionMapping::Key;
    options.rekeys = true;
}

/// The partitions of the target that the lanes of source partition 0 write to.
fn used_partitions(world: &World) -> Vec<i32> {
    let mut lanes = world.mirror.status().lanes;
    lanes.retain(|lane| lane.key.source == World::key(0));
    lanes
        .iter()
        .filter_map(|lane| lane.target_partition)
        .collect()
}

#[test]
fn rekey_loses_and_doubles_nothing_through_storms() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = World::new(seed, 3, Weather::STORM, |options| {
            options.batch_bytes = 3_000
        });
        world.centre.faults = Faults::BAD_DAY;
        world.start_appends(200);
        world.run_until(3_000);
        world.reconfigure(rekey);
        world.append(0, 10);
        world.run_until(8_000);
        world.finish(900_000);
        world.judge_once();
        assert_eq!(
            used_partitions(&world),
            Vec::from_iter(0..world.centre.partitions)
        );
    }
}

#[test]
fn a_crash_during_rekey_sends_nothing_again_whichever_start_is_missing() {
    fn is_of_lane<const LANE: i32>(key: &[u8]) -> bool {
        matches!(StateKey::decode(key), Ok(StateKey::Lane(_, key)) if key.lane == LANE)
    }
    for fails_write in [is_of_lane::<0>, is_of_lane::<1>] {
        let mut world = World::new(1, 1, Weather::CALM, |_| {});
        world.centre.partitions = 3;
        world.centre.recreate_topic(TOPIC);
        world.append(0, 40);
        world.run_until(5_000);
        world.reconfigure(rekey);
        world.fails_write = fails_write;
        world.append(0, 40);
        world.run_until(20_000);
        world.restart();
        world.fails_write = |_| false;
        world.finish(600_000);
        world.judge_once();
        let lanes = world.mirror.status().lanes;
        assert!(lanes.len() > 1 && lanes.iter().all(|lane| lane.possible_duplicates == 0));
    }
}

#[test]
fn keys_use_all_partitions_as_far_as_memory_allows() {
    for (lanes_max, used_count) in [(200, 100), (199, 64)] {
        let mut world = World::new(1, 1, Weather::CALM, |options| {
            options.mapping = PartitionMapping::Key;
            options.lanes_max = lanes_max;
        });
        world.centre.partitions = 100;
        world.centre.recreate_topic(TOPIC);
        world.append(0, 40);
        world.finish(600_000);
        world.judge_once();
        assert_eq!(used_partitions(&world), Vec::from_iter(0..used_count));
        assert_eq!(world.mirror.misplaced_keys().is_empty(), used_count == 100);
    }
}
