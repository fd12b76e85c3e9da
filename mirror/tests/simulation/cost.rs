//! What a day costs on a metered link.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_lite::error_code::ErrorCode;
use mirror::PartitionMapping;

use crate::centre::Centre;
use crate::world::{Weather, World};

const DAY_MS: u64 = 86_400_000;

/// Removes or adds the cause of a refusal.
type Cause = fn(&mut Centre, bool);

fn denial(centre: &mut Centre, is_on: bool) {
    centre.refusal = is_on.then_some(ErrorCode::TopicAuthorizationFailed);
}

/// A day of a refusal, which costs under two megabytes, and the recovery from it.
fn refuse(name: &str, size: (i32, usize), minutes_max: u64, cause: Cause) {
    let cost = cost_of_a_day(name, size, minutes_max, cause);
    assert!(cost < 2_000_000, "{name}: {cost}");
}

fn cost_of_a_day(
    name: &str,
    (partitions, bytes): (i32, usize),
    minutes_max: u64,
    cause: impl Fn(&mut Centre, bool),
) -> u64 {
    let mut world = World::new(1, partitions, Weather::CALM, |options| {
        options.mapping = PartitionMapping::Preserve;
    });
    cause(&mut world.centre, true);
    for partition in 0..partitions {
        world.append_large(partition, bytes);
    }
    world.run_until(DAY_MS);
    let cost = world.wire_bytes;
    assert!(world.centre.seen(crate::world::TOPIC).is_empty(), "{name}");
    assert!(world.mirror.status().link_fault.is_some(), "{name}");
    cause(&mut world.centre, false);
    world.finish(minutes_max * 60_000);
    println!(
        "{name}: {cost} bytes, recovered in {} ms",
        world.now_ms - DAY_MS
    );
    world.judge(&BTreeSet::new());
    cost
}

#[test]
fn a_standing_refusal_costs_under_two_megabytes_a_day() {
    refuse("denied", (1, 200_000), 2, denial);
    refuse("100 denied", (100, 100), 3, denial);
    refuse("leaderless", (1, 100), 3, |centre, is_on| {
        centre.leaderless = is_on.then_some(0).into_iter().collect();
    });
    refuse("closed", (1, 100), 25, |centre, is_on| {
        centre.drops_produce = is_on
    });
    refuse("handshake", (1, 100), 25, |centre, is_on| {
        centre.cluster_id = if is_on { "own" } else { "centre" }.to_owned();
    });
}

/// Kafka rejects a probe before it checks the leader and the replicas. So the first record itself
/// is repeated, and the retry budget pays for 200 kB once in ten hours. Metadata ends that pause.
#[test]
fn a_refusal_that_no_probe_shows_costs_a_few_copies_of_the_first_record() {
    for (code, minutes_max) in [
        (ErrorCode::NotEnoughReplicas, 6),
        (ErrorCode::LeaderNotAvailable, 6),
        (ErrorCode::from_code(999), 11 * 60),
    ] {
        let cause = |centre: &mut Centre, is_on: bool| centre.refusal = is_on.then_some(code);
        let small = cost_of_a_day(code.name(), (1, 100), 15, cause);
        let large = cost_of_a_day(code.name(), (1, 200_000), minutes_max, cause);
        assert!(small < 2_000_000, "{code}: {small}");
        assert!(large < 20 * 200_000, "{code}: {large}");
    }
}

#[test]
fn a_long_linger_costs_less_than_the_default() {
    let [default, long] = [500, 300_000].map(|linger_ms| {
        let mut world = World::new(1, 1, Weather::CALM, |options| {
            options.linger = Duration::from_millis(linger_ms);
        });
        while world.now_ms < DAY_MS {
            world.append(0, 1);
            world.run_until(world.now_ms + 60_000);
        }
        world.finish(301_000);
        assert_eq!(world.mirror.status().counters.connects, 1);
        println!("linger {linger_ms}: {} bytes", world.wire_bytes);
        world.wire_bytes
    });
    assert!(long * 3 < default, "{long} against {default}");
}

#[test]
fn many_partitions_share_their_round_trips_and_produce_requests() {
    let weather = Weather {
        latency_ms: 300,
        ..Weather::CALM
    };
    let mut world = World::new(1, 250, weather, |_| {});
    for partition in 0..250 {
        world.append(partition, 1);
    }
    world.restart();
    world.finish(600_000);
    let (time_ms, requests) = (world.now_ms, world.centre.produced_requests);
    println!("{time_ms} ms, {requests} requests");
    assert!(time_ms < 40_000 && requests < 100);
    assert_eq!(world.judge(&BTreeSet::new()), 250);
}
