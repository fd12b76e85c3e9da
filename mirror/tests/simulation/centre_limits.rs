//! The centre's limits on the size of a batch and on the rate.

use std::collections::BTreeSet;

use crate::world::{Weather, World};

/// Forwards a backlog of records of 2,000 bytes; returns its bytes on the link and its requests.
fn drain(world: &mut World, records: u64) -> (u64, u64) {
    let before = (world.wire_bytes, world.centre.produced_requests);
    let now = world.now();
    world.mirror.handle_paused(&now, true);
    for _ in 0..records {
        world.append_large(0, 2_000);
    }
    world.mirror.handle_paused(&now, false);
    world.carry_out();
    world.finish(600_000);
    (
        world.wire_bytes - before.0,
        world.centre.produced_requests - before.1,
    )
}

#[test]
fn a_low_size_limit_costs_a_few_refusals_and_is_left_behind_when_it_is_raised() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.centre.batch_bytes_max = 20_000;
    let (bytes, _) = drain(&mut world, 2_000);
    assert!(bytes < 5_000_000, "{bytes}");
    world.centre.batch_bytes_max = usize::MAX;
    drain(&mut world, 3_000);
    let (_, requests) = drain(&mut world, 1_000);
    assert!(requests < 10, "{requests}");
    assert!(world.dead_letters.is_empty());
    assert_eq!(world.centre.seen(crate::world::TOPIC).len(), 6_000);
}

#[test]
fn only_the_records_above_the_size_limit_become_dead_letters() {
    for seed in crate::seeds(0..12) {
        println!("seed {seed}");
        let mut world = World::new(seed, 2, Weather::STORM, |_| {});
        world.centre.batch_bytes_max = 3_000;
        world.start_appends(60);
        let mut oversized = BTreeSet::new();
        for partition in [0, 1, 0] {
            world.run_until(world.now_ms + 600);
            oversized.insert(world.append_large(partition, 4_000));
            world.append_large(partition, 2_500);
        }
        world.finish(900_000);
        world.judge(&oversized);
    }
}

#[test]
fn an_oversized_record_does_not_shrink_later_batches() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.centre.batch_bytes_max = 1_048_588;
    drain(&mut world, 2_000);
    let (_, usual) = drain(&mut world, 2_000);
    world.append_large(0, 1_100_000);
    world.finish(60_000);
    assert_eq!(world.dead_letters.len(), 1);
    assert!(drain(&mut world, 2_000).1 <= usual + 1);
}

/// The time until a record of partition 0, the urgent one, is acknowledged.
fn alarm_delay_ms(world: &mut World) -> u64 {
    let sent_at = world.now_ms;
    world.append(0, 1);
    while world.mirror.status().lanes[0].lag_records() > 0 {
        world.run_until(world.now_ms + 100);
    }
    world.now_ms - sent_at
}

#[test]
fn a_quota_delays_no_alarm_for_long_and_is_left_behind_when_it_is_raised() {
    for seed in crate::seeds(9..12) {
        let mut world = World::with_brokers(seed, &[1, 1]);
        world.broker(1).quota = Some(20_000);
        for _ in 0..3_000 {
            world.append_large(1, 4_000);
        }
        world.run_until(90_000);
        let before = world.mirror.status().lanes[1].cursor;
        while world.now_ms < 290_000 {
            let delay_ms = alarm_delay_ms(&mut world);
            assert!(delay_ms < 10_000, "seed {seed}: {delay_ms} ms");
            world.run_until(world.now_ms + 3_000);
        }
        // The quota allows 1,000 records in that time.
        let status = world.mirror.status();
        assert!(status.lanes[1].cursor - before > 850, "{status:?}");
        assert_eq!(
            (status.counters.retries, status.counters.watchdog_resets),
            (0, 0)
        );
        world.broker(1).quota = None;
        world.finish(120_000);
    }
}

#[test]
fn a_neighbours_throttle_time_delays_nothing_after_its_end() {
    for throttle_ms in [50, 6_000, 60_000] {
        let mut world = World::new(1, 2, Weather::CALM, |_| {});
        world.centre.throttle_ms = throttle_ms;
        alarm_delay_ms(&mut world);
        world.centre.throttle_ms = 0;
        world.run_until(world.now_ms + u64::from(throttle_ms.unsigned_abs()));
        world.append_large(1, 300_000);
        world.append(1, 1);
        world.finish(3_000);
        assert_eq!(world.judge(&BTreeSet::new()), 3);
    }
}

#[test]
fn a_site_keeps_up_while_a_neighbour_uses_up_the_quota() {
    for seed in crate::seeds(0..3) {
        let mut world = World::with_brokers(seed, &[1, 1]);
        world.broker(1).neighbours_throttle_ms = 3_000;
        for _ in 0..3_000 {
            world.append_large(1, 1_000);
            world.run_until(world.now_ms + 100);
        }
        assert!(alarm_delay_ms(&mut world) < 25_000);
        world.finish(30_000);
        assert_eq!(world.mirror.status().counters.retries, 0);
    }
}

#[test]
fn a_quiet_site_waits_at_most_two_long_throttle_times() {
    const THROTTLE_MS: u16 = 20_000;
    for (seed, partitions) in crate::seeds(0..6).zip([2, 2, 4, 4, 16, 16]) {
        let mut world = World::with_brokers(seed, &vec![1; partitions]);
        for partition in (0..).take(partitions) {
            world.append(partition, 1);
        }
        world.finish(10_000);
        world.broker(1).neighbours_throttle_ms = THROTTLE_MS;
        // Five readings a second, in all partitions but the first.
        let readings = (1..).take(partitions - 1).cycle();
        for (partition, count) in readings.zip(0..3_000) {
            world.append_large(partition, 100);
            world.run_until(world.now_ms + 200);
            let lanes = world.mirror.status().lanes;
            let lag: u64 = lanes.iter().map(|lane| lane.lag_records()).sum();
            // The send window needs a few requests to grow.
            assert!(count < 1_000 || lag <= 210, "seed {seed}: {lag} at {count}");
        }
        assert!(alarm_delay_ms(&mut world) < u64::from(THROTTLE_MS) + 2_000);
        world.finish(3 * u64::from(THROTTLE_MS));
        assert_eq!(world.judge(&BTreeSet::new()), 3_001 + partitions);
        assert_eq!(world.mirror.status().counters.retries, 0);
    }
}

#[test]
fn a_quota_at_one_broker_delays_nothing_at_another() {
    let mut world = World::with_brokers(1, &[2, 1]);
    world.broker(1).quota = Some(2_000);
    world.append_large(1, 400_000);
    world.append_large(1, 1_000);
    world.run_until(5_000);
    assert!(alarm_delay_ms(&mut world) < 1_000);
    // The second record waits for longer than any timeout.
    world.finish(400_000);
    assert_eq!(world.mirror.status().counters.retries, 0);
    assert_eq!(world.judge(&BTreeSet::new()), 3);
}
