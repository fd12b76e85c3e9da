//! Centres with tiered storage, with quotas, or without producer ids in their fetch responses.

use std::collections::BTreeSet;

use kafka_lite::api::ApiKey;
use mirror::PartitionMapping;

use crate::world::{TOPIC, Weather, World};

fn wait(world: &mut World, time_ms: u64) {
    world.run_until(world.now_ms + time_ms);
}

fn throttle(world: &mut World, time_ms: i64) {
    world.centre.fetching.throttled_until_ms = world.now().wall_ms + time_ms;
}

fn possible_duplicates(world: &World) -> u64 {
    let lanes = world.mirror.status().lanes;
    lanes.iter().map(|lane| lane.possible_duplicates).sum()
}

/// A centre without DescribeProducers that has ten batches of five records.
fn mirrored(seed: u64) -> World {
    let mut world = World::new(seed, 1, Weather::CALM, |_| {});
    world.centre.missing_apis = vec![ApiKey::DescribeProducers];
    for _ in 0..10 {
        world.append(0, 5);
        wait(&mut world, 1_000);
    }
    wait(&mut world, 10_000);
    world
}

/// The centre stores five more records, its response is lost, and it forgets the producer.
fn lose_acknowledgement(world: &mut World) {
    let before = world.centre.seen(TOPIC).len();
    world.append(0, 5);
    while world.centre.seen(TOPIC).len() == before {
        world.step();
    }
    world.end_connections();
    world.centre.forget_producers();
}

#[test]
fn an_empty_fetch_causes_no_duplicate() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = mirrored(seed);
        lose_acknowledgement(&mut world);
        match seed & 1 {
            0 => world.centre.fetching.store_ms = 2_000,
            _ => throttle(&mut world, 90_000),
        }
        world.finish(300_000);
        assert_eq!(world.judge(&BTreeSet::new()), 55);
        assert_eq!(possible_duplicates(&world), 0);
    }
}

#[test]
fn a_centre_that_never_returns_records_gets_only_counted_duplicates() {
    let mut world = mirrored(1);
    lose_acknowledgement(&mut world);
    throttle(&mut world, 86_400_000);
    wait(&mut world, 60_000);
    assert!(world.has_warned("the centre returns no records for a fetch"));
    world.finish(600_000);
    world.judge_at_least_once();
    assert_eq!(possible_duplicates(&world), 1);
}

#[test]
fn an_empty_fetch_neither_hides_a_loss_nor_enlarges_it() {
    for (store_ms, throttle_ms, others, expected) in [
        (2_000, 0, 100, 40..50),
        (0, 5_000, 100, 40..50),
        (0, 90_000, 0, 40..50),
        (0, 86_400_000, 0, 40..50),
    ] {
        let mut world = mirrored(2);
        world.centre.lose_end(TOPIC, 0, 2);
        world.centre.append_foreign(TOPIC, 0, others, 10);
        world.centre.fetching.store_ms = store_ms;
        throttle(&mut world, throttle_ms);
        world.end_connections();
        world.append(0, 5);
        world.finish(600_000);
        assert_eq!(world.mirror.lost_ranges(World::key(0)), [expected]);
    }
}

#[test]
fn a_migrated_cluster_with_empty_fetches_has_lost_nothing() {
    for (store_ms, throttle_ms) in [(2_000, 0), (0, 90_000), (0, 86_400_000)] {
        let mut world = mirrored(3);
        world.centre.cluster_id = "successor".to_owned();
        world.centre.fetching.store_ms = store_ms;
        throttle(&mut world, throttle_ms);
        world.restart();
        world.append(0, 5);
        world.finish(900_000);
        assert_eq!(world.judge(&BTreeSet::new()), 55);
    }
}

#[test]
fn records_without_producer_ids_prove_a_delivery_and_raise_no_alarm() {
    let mut world = mirrored(4);
    world.centre.fetching.hides_producers = true;
    for restarts in [false, true] {
        lose_acknowledgement(&mut world);
        if restarts {
            world.restart();
        }
        world.finish(60_000);
    }
    assert_eq!(world.judge(&BTreeSet::new()), 60);
    assert_eq!(possible_duplicates(&world), 0);
    assert!(!world.has_warned("another copy"));
}

#[test]
fn a_storm_without_producer_ids_causes_no_uncounted_duplicate_and_no_alarm() {
    for seed in crate::seeds(0..10) {
        println!("seed {seed}");
        let mapping = [PartitionMapping::Sticky, PartitionMapping::Key][usize::from(seed & 1 == 1)];
        let mut world = World::new(seed, 2, Weather::STORM, |options| {
            (options.mapping, options.batch_bytes) = (mapping, 3_000);
        });
        world.centre.missing_apis = vec![ApiKey::DescribeProducers];
        world.centre.fetching.hides_producers = true;
        world.centre.faults = crate::centre::Faults::BAD_DAY;
        world.start_appends(60);
        world.run_until(8_000);
        world.finish(900_000);
        world.judge_at_least_once();
        assert!(!world.has_warned("another copy"), "{:?}", world.warnings);
    }
}

/// The centre has other records with the offsets of a batch that it never got.
#[test]
fn records_from_before_a_restore_prove_no_delivery_without_producer_ids() {
    let mut world = mirrored(5);
    world.centre.fetching.hides_producers = true;
    let image = world.back_up();
    world.append(0, 5);
    wait(&mut world, 10_000);
    world.restore(image);
    world.centre.drops_produce = true;
    world.append(0, 5);
    wait(&mut world, 5_000);
    world.centre.drops_produce = false;
    world.finish(300_000);
    let values = world.centre.seen(TOPIC).into_iter().map(|seen| seen.value);
    assert_eq!(Vec::from_iter(values), Vec::from_iter(1..=60));
}
