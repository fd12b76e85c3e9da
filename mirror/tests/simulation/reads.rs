//! How often a backlog is read, above all by the lanes that share it by key.

use std::collections::BTreeMap;

use mirror::PartitionMapping;

use crate::centre::Faults;
use crate::world::cluster::State;
use crate::world::{ClockKind, TOPIC, Weather, World};

/// About 10 MB, which is several shared reads.
const RECORD_COUNT: i64 = 50_000;

fn by_key(seed: u64, target_count: i32, weather: Weather) -> World {
    let mut world = World::new(seed, 1, weather, |options| {
        options.mapping = PartitionMapping::Key;
    });
    world.set_clock(ClockKind::ALL[0]);
    world.centre.partitions = target_count;
    world.centre.recreate_topic(TOPIC);
    world
}

fn add_backlog(world: &mut World) {
    for _ in 0..RECORD_COUNT.div_euclid(100) {
        world.append(0, 100);
    }
}

/// Every record arrives once, and those of each key in order.
fn drain(world: &mut World) {
    world.finish(3_600_000);
    world.judge_once();
    let mut last_offsets = BTreeMap::new();
    for seen in world.centre.seen(TOPIC) {
        let last = last_offsets.insert((seen.partition, seen.key), seen.offset);
        assert!(
            last < Some(seen.offset),
            "{last:?} precedes {}",
            seen.offset
        );
    }
}

/// The target partitions that lack records of the first source partition.
fn lagging(world: &World) -> Vec<i32> {
    let lanes = world.mirror.status().lanes.into_iter();
    let lagging = lanes.filter(|lane| lane.cursor < lane.high_watermark);
    lagging.map(|lane| lane.key.lane).collect()
}

fn assert_reads(world: &World, percent_max: usize) {
    let percent = world.read_percent();
    println!("{percent} % read, {} bytes sent", world.wire_bytes);
    assert!(percent <= percent_max, "{percent} % were read");
}

#[test]
fn a_backlog_is_read_about_once_whatever_the_number_of_target_partitions() {
    // The widest target needs two reads of each range.
    for (target_count, percent_max) in [(1, 150), (2, 150), (6, 150), (60, 150), (200, 300)] {
        for seed in crate::seeds(0..2) {
            println!("{target_count} partitions, seed {seed}");
            let mut world = by_key(seed, target_count, Weather::CALM);
            add_backlog(&mut world);
            drain(&mut world);
            assert_reads(&world, percent_max);
        }
    }
}

#[test]
fn lanes_stay_together_on_thin_and_long_links() {
    for (latency_ms, bytes_per_second) in [(50, 1_250), (50, 50_000), (1_500, 0)] {
        for seed in crate::seeds(0..2) {
            println!("{latency_ms} ms, {bytes_per_second} bytes a second, seed {seed}");
            let weather = Weather {
                latency_ms,
                bytes_per_second,
                ..Weather::CALM
            };
            let mut world = by_key(seed, 24, weather);
            // Old records go one batch at a time.
            world.write_old(if seed % 2 == 0 { 0 } else { 86_400_000 });
            add_backlog(&mut world);
            drain(&mut world);
            // Responses that are seconds apart separate the lanes for a while.
            assert_reads(&world, if latency_ms > 1_000 { 400 } else { 200 });
        }
    }
}

#[test]
fn a_partition_without_a_leader_stops_no_other_and_catches_up_alone() {
    for seed in crate::seeds(0..3) {
        println!("seed {seed}");
        let mut world = by_key(seed, 12, Weather::CALM);
        // The first lane would request the reads.
        let blocked = i32::try_from(seed % 3).expect("few");
        world.centre.leaderless.insert(blocked);
        add_backlog(&mut world);
        world.run_until(5_000);
        assert_eq!(lagging(&world), [blocked]);
        // New records do not wait for it at all.
        world.append(0, 100);
        world.run_until(world.now_ms + 200);
        assert_eq!(lagging(&world), [blocked]);
        world.centre.leaderless.clear();
        drain(&mut world);
        assert_reads(&world, 250);
    }
}

#[test]
fn a_broker_that_fails_in_a_backlog_stops_no_other() {
    for state in [State::Down, State::Frozen, State::Isolated] {
        for seed in crate::seeds(0..2) {
            println!("{state:?}, seed {seed}");
            let mut world = World::with_brokers(seed, &[2, 2, 1, 2, 3, 2]);
            world.set_clock(ClockKind::ALL[0]);
            world.reconfigure(|options| options.mapping = PartitionMapping::Key);
            // Until the window is so large that the failed broker cannot fill it.
            add_backlog(&mut world);
            world.finish(60_000);
            // With old records, a lane of that broker stops reading after two batches.
            world.write_old(86_400_000);
            add_backlog(&mut world);
            add_backlog(&mut world);
            world.run_until(world.now_ms + 30);
            world.set_state(2, state);
            world.run_until(world.now_ms + 5_000);
            assert_eq!(lagging(&world), [0, 1, 3, 5]);
            world.elect();
            drain(&mut world);
            assert_reads(&world, 250);
        }
    }
}

#[test]
fn after_a_restart_the_lanes_rebuild_together_and_meet_again() {
    for seed in crate::seeds(0..4) {
        println!("seed {seed}");
        let mut world = by_key(seed, 60, Weather::CALM);
        add_backlog(&mut world);
        add_backlog(&mut world);
        world.run_while(60_000, |world| world.read_percent() < 30);
        // The responses to the batches in flight are lost.
        world.run_until(world.now_ms + 5 * seed);
        world.restart();
        drain(&mut world);
        // Most of this backlog is in flight, and the first rebuilds do not all fit one read.
        assert_reads(&world, 400);
    }
}

#[test]
fn a_shared_backlog_arrives_once_and_in_order_through_storms() {
    for seed in crate::seeds(0..12) {
        println!("seed {seed}");
        let mut world = World::new(seed, 2, Weather::STORM, |options| {
            options.mapping = PartitionMapping::Key;
            options.batch_bytes = 10_000;
            options.kept_bytes_max = 60_000;
        });
        world.centre.partitions = 16;
        world.centre.recreate_topic(TOPIC);
        world.centre.faults = Faults::BAD_DAY;
        world.takes_orders = seed % 2 == 0;
        for _ in 0..40 {
            world.append(0, 50);
            world.append(1, 50);
        }
        world.start_appends(100);
        world.run_until(6_000);
        world.centre.leaderless.insert(3);
        world.run_until(12_000);
        world.centre.leaderless.clear();
        drain(&mut world);
        assert!(world.kept_bytes_most <= 60_000, "{}", world.kept_bytes_most);
    }
}
