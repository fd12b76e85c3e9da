//! Followers that lag, elections, missing APIs and rights: only what is committed is delivered.

use std::collections::BTreeSet;

use kafka_lite::api::ApiKey;
use kafka_lite::error_code::ErrorCode;

use crate::centre::Faults;
use crate::world::{TOPIC, Weather, World};

const LAGGING: Faults = Faults {
    lag: 200,
    elect: 100,
    any_error: 30,
    forget_at_cut: 0,
    ..Faults::BAD_DAY
};

fn storm(seed: u64, prepare: impl FnOnce(&mut World)) -> World {
    println!("seed {seed}");
    // Smaller than most source batches, so that intents end inside them.
    let mut world = World::new(seed, 1, Weather::STORM, |options| {
        options.batch_bytes = 2_000
    });
    world.centre.faults = LAGGING;
    prepare(&mut world);
    world.start_appends(60);
    world.run_until(20_000);
    world.finish(900_000);
    assert!(world.dead_letters.is_empty());
    world
}

#[test]
fn a_batch_that_only_the_leader_has_is_not_delivered() {
    for age_ms in [0, 48 * 3_600_000] {
        let mut world = World::new(1, 1, Weather::CALM, |_| {});
        world.write_old(age_ms);
        world.append(0, 10);
        world.run_until(5_000);
        world.centre.is_alone = true;
        world.append(0, 10);
        world.run_until(6_000);
        world.restart();
        world.run_until(20_000);
        assert_eq!(world.centre.seen(TOPIC).len(), 20);
        assert_eq!(world.mirror.status().lanes[0].lag_records(), 10);
        world.centre.lose_end(TOPIC, 0, 1);
        world.centre.is_alone = false;
        world.finish(120_000);
        assert_eq!(world.judge(&BTreeSet::new()), 20);
    }
}

#[test]
fn clean_elections_lose_and_duplicate_nothing() {
    for seed in crate::seeds(0..20) {
        storm(seed, |_| {}).judge(&BTreeSet::new());
    }
}

#[test]
fn a_centre_without_an_api_or_the_right_to_read_gets_each_record_once() {
    let missing: [&[ApiKey]; 3] = [
        &[ApiKey::DescribeProducers],
        &[
            ApiKey::DescribeProducers,
            ApiKey::Fetch,
            ApiKey::ListOffsets,
        ],
        &[],
    ];
    for seed in crate::seeds(0..10) {
        for apis in missing {
            let world = storm(seed, |world| {
                world.centre.missing_apis = apis.to_vec();
                world.centre.may_read = !apis.is_empty();
            });
            world.judge(&BTreeSet::new());
        }
    }
}

#[test]
fn a_lagging_centre_that_forgets_producers_loses_nothing() {
    for seed in crate::seeds(0..15) {
        let world = storm(seed, |world| {
            world.write_old(48 * 3_600_000);
            world.centre.faults.forget_producers = 200;
        });
        world.judge_at_least_once();
    }
}

#[test]
fn a_batch_that_ends_inside_a_source_batch_is_rebuilt_unchanged() {
    let mut world = World::new(2, 1, Weather::CALM, |options| options.batch_bytes = 2_000);
    world.centre.may_read = false;
    world.centre.is_alone = true;
    world.append(0, 40);
    world.run_until(5_000);
    assert!((1..40).contains(&world.centre.seen(TOPIC).len()));
    // A batch cut anew would be larger now.
    world.reconfigure(|options| options.batch_bytes = 4_000);
    world.centre.is_alone = false;
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 40);
}

#[test]
fn sequences_that_the_centre_may_hold_are_not_used_for_other_records() {
    let mut world = World::new(3, 1, Weather::CALM, |_| {});
    world.centre.may_read = false;
    world.centre.is_alone = true;
    world.append(0, 10);
    world.run_until(5_000);
    world.cut_once(3_600_000);
    world.append(0, 10);
    // As many records as the unacknowledged batch had are left.
    world.trim(0, 10);
    world.restart();
    world.centre.is_alone = false;
    world.finish(600_000);
    assert_eq!(world.seen_with_gaps().0, (0..20).collect::<Vec<i64>>());
}

#[test]
fn a_batch_that_the_leader_had_is_looked_for_again_after_a_cut_before_its_resend() {
    for delay_ms in 0..40 {
        let mut world = World::new(4, 1, Weather::CALM, |_| {});
        world.append(0, 10);
        while world.centre.seen(TOPIC).is_empty() {
            world.run_until(world.now_ms + 1);
        }
        world.restart();
        while world.mirror.status().counters.tail_checks == 0 {
            world.run_until(world.now_ms + 1);
        }
        world.run_until(world.now_ms + delay_ms);
        world.cut_at_once();
        world.centre.forget_producers();
        world.finish(60_000);
        assert_eq!(world.judge(&BTreeSet::new()), 10);
    }
}

/// Below `min.insync.replicas`, Kafka refuses new batches and keeps its high watermark.
#[test]
fn a_batch_that_waits_for_replicas_for_over_a_day_is_not_doubled() {
    for bytes in [100, 100_000] {
        let mut world = World::new(1, 1, Weather::CALM, |_| {});
        world.append(0, 10);
        world.run_until(5_000);
        world.centre.is_alone = true;
        world.append_large(0, bytes);
        world.run_while(10_000, |world| world.centre.seen(TOPIC).len() == 10);
        world.centre.refusal = Some(ErrorCode::NotEnoughReplicas);
        world.run_until(24 * 3_600_000);
        world.centre.forget_producers();
        world.run_until(26 * 3_600_000);
        (world.centre.is_alone, world.centre.refusal) = (false, None);
        world.finish(3_600_000);
        assert_eq!(world.judge(&BTreeSet::new()), 11);
    }
}
