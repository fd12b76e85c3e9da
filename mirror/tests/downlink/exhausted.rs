//! Partitions whose fetches stay empty below the centre's end.

use crate::{Random, World};

/// Partition 0 has five records, of which the centre does not return the last two.
fn world_with_hidden_tail(seed: u64) -> World {
    let mut world = World::new(seed);
    world.centre.fill(&mut Random(1), 0, 5, 100);
    world.centre.partitions[0].hidden = 3..5;
    world
}

fn run(world: &mut World, seconds: u64) {
    let end_ms = world.now_ms + seconds * 1000;
    while world.now_ms < end_ms {
        world.now_ms += 20;
        world.step();
    }
}

fn lag_records(world: &World) -> u64 {
    let lanes = world.downlink.status().lanes;
    lanes.iter().map(|lane| lane.lag_records()).sum()
}

#[test]
fn a_removed_tail_is_reported_once_also_beside_a_busy_partition() {
    for seed in crate::seeds(0..10) {
        let mut world = world_with_hidden_tail(seed);
        world.centre.fill(&mut Random(1), 1, 3000, 8);
        run(&mut world, 8);
        assert_eq!(
            (
                world.exhausted.len(),
                world.brought(0, world.centre.topic_id).len()
            ),
            (0, 3)
        );
        run(&mut world, 30);
        assert_eq!(world.exhausted, [0], "seed {seed}");
        assert_eq!(lag_records(&world), 0, "seed {seed}");
    }
}

#[test]
fn records_that_come_after_all_are_copied() {
    let mut world = world_with_hidden_tail(1);
    run(&mut world, 30);
    assert_eq!(world.exhausted, [0]);
    world.centre.partitions[0].hidden = 0..0;
    world.finish();
    world.judge();
}

#[test]
fn a_quota_or_a_lost_connection_is_no_evidence() {
    let mut world = world_with_hidden_tail(1);
    for _ in 0..5 {
        run(&mut world, 8);
        world.cut();
    }
    world.centre.throttle_time_ms = 1;
    run(&mut world, 30);
    assert_eq!((world.exhausted.len(), lag_records(&world)), (0, 2));
}

#[test]
fn a_partition_that_the_centre_lacks_is_reported_once() {
    let mut world = World::new(1);
    run(&mut world, 5);
    world.centre.partitions.pop();
    world.crash();
    run(&mut world, 30);
    assert_eq!(world.exhausted, [1]);
}
