//! What goes over the link and when: idle, paused, thin, metered and shut.

use std::collections::BTreeSet;

use mirror_client::LinkState;

use crate::world::{TOPIC, Weather, World};

#[test]
fn an_idle_mirror_only_checks_its_receipts() {
    let mut world = World::new(1, 2, Weather::default(), |_| {});
    world.append(0, 10);
    world.run_until(60_000);
    let before = world.mirror.status().counters;
    world.run_until(24 * 3_600_000);
    let after = world.mirror.status().counters;
    let bytes = after.sent_bytes + after.received_bytes - before.sent_bytes - before.received_bytes;
    assert!(bytes < 10_000, "{bytes}");
    assert_eq!(after.connects, before.connects);
    assert!(before.sent_bytes > 0);
}

#[test]
fn a_link_that_had_nothing_to_do_for_long_is_not_taken_for_a_stuck_one() {
    let mut world = World::new(2, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(400_000);
    world.append(0, 10);
    world.finish(60_000);
    let counters = world.mirror.status().counters;
    assert_eq!((counters.connects, counters.watchdog_resets), (1, 0));
}

#[test]
fn a_paused_mirror_sends_nothing_and_goes_on_where_it_stood() {
    let weather = Weather {
        latency_ms: 20,
        ..Weather::CALM
    };
    let mut world = World::new(5, 1, weather, |_| {});
    world.append(0, 10);
    world.run_until(2_000);
    let now = world.now();
    world.mirror.handle_paused(&now, true);
    world.append(0, 10);
    world.run_until(10_000);
    assert_eq!(world.centre.seen(TOPIC).len(), 10);
    let now = world.now();
    world.mirror.handle_paused(&now, false);
    world.append(0, 10);
    world.run_until(12_000);
    world.finish(20_000);
    assert_eq!(world.judge(&BTreeSet::new()), 30);
}

#[test]
fn what_is_wrong_with_the_link_is_told_as_long_as_it_is() {
    let mut world = World::cut_behind_ten_records();
    world.append(0, 10);
    world.run_until(8_000);
    let status = world.mirror.status();
    let refused = Some("centre:9092: refused".to_owned());
    assert_eq!(
        (status.link, &status.link_fault),
        (LinkState::Down, &refused)
    );
    assert_eq!(status.lanes[0].fault, refused);
    world.finish(600_000);
    let status = world.mirror.status();
    assert_eq!((status.link, &status.link_fault), (LinkState::Up, &None));
    assert_eq!(status.lanes[0].fault, None);
}

#[test]
fn an_alarm_does_not_wait_for_the_bulk_on_a_thin_link() {
    for (bytes_per_second, rate) in [(1250, None), (0, Some(1250))] {
        let weather = Weather {
            bytes_per_second,
            ..Weather::CALM
        };
        let mut world = World::new(8, 2, weather, |options| {
            options.rate_bytes_per_second = rate;
            options.compression = kafka_lite::record_batch::Compression::None;
        });
        let arrived = |world: &World| {
            let seen = world.centre.seen(TOPIC);
            seen.iter().filter(|one| one.partition == 0).count()
        };
        world.append(0, 1);
        world.run_until(10_000);
        // Partition 1 is the less urgent one: ten minutes on this link.
        for _ in 0..100 {
            world.append(1, 40);
        }
        for alarm in 1..10 {
            world.run_until(60_000 * alarm);
            world.append(0, 1);
            let sent_at = world.now_ms;
            world.run_until(sent_at + 10_000);
            let expected = usize::try_from(alarm).expect("few") + 1;
            assert_eq!(arrived(&world), expected, "rate {rate:?}");
        }
        let lanes = world.mirror.status().lanes;
        assert!(lanes[1].lag_records() > 0, "the bulk has passed: {lanes:?}");
        let is_limited = world.has_warned("mirror.rate.bytes.per.second reached");
        assert_eq!(is_limited, rate.is_some());
        // It goes on beside the alarms, though in small pieces.
        assert!(lanes[1].cursor > 1_000, "{lanes:?}");
    }
}

#[test]
fn a_thin_link_is_never_taken_for_a_dead_one() {
    let weather = Weather {
        bytes_per_second: 1250,
        ..Weather::CALM
    };
    let mut world = World::new(9, 1, weather, |options| {
        options.compression = kafka_lite::record_batch::Compression::None;
    });
    for _ in 0..40 {
        world.append(0, 100);
    }
    world.finish(3_600_000);
    let counters = world.mirror.status().counters;
    let faults = (
        counters.connects,
        counters.retries,
        counters.watchdog_resets,
    );
    assert_eq!(faults, (1, 0, 0));
}

#[test]
fn the_bytes_of_a_month_are_never_exceeded_and_a_closed_link_is_silent() {
    const MONTH_BYTES: u64 = 1 << 20;
    let mut world = World::new(10, 2, Weather::CALM, |options| {
        options.month_bytes_max = Some(MONTH_BYTES);
        options.compression = kafka_lite::record_batch::Compression::None;
    });
    for _ in 0..100 {
        world.append(0, 100);
        world.append(1, 100);
    }
    world.run_until(60_000);
    let used = world.mirror.status();
    assert_eq!(used.link, LinkState::Waiting);
    assert_eq!(
        used.limits_reached[&mirror_policy::warnings::Limit::Month],
        1
    );
    assert!(world.has_warned("mirror.month.bytes.max reached"));
    let range = (MONTH_BYTES >> 5) * 31..=MONTH_BYTES;
    assert!(range.contains(&used.month_bytes), "{}", used.month_bytes);
    // Brokers close what is silent.
    world.weather.cut_every_ms = 1_000;
    world.cut();
    world.run_until(24 * 3_600_000);
    assert_eq!(world.mirror.status().month_bytes, used.month_bytes);
}

#[test]
fn a_link_that_was_shut_by_its_windows_is_not_taken_for_a_dead_one() {
    let mut world = World::new(12, 1, Weather::CALM, |options| {
        // The world begins at six; the pause is longer than the patience of the watchdog.
        options.windows = vec![(360, 362), (370, 1440)];
    });
    world.append(0, 10);
    world.run_until(3 * 60_000);
    world.append(0, 10);
    world.run_until(9 * 60_000);
    let status = world.mirror.status();
    assert_eq!(
        (status.link, status.counters.records),
        (LinkState::Waiting, 10)
    );
    world.run_until(11 * 60_000);
    let counters = world.mirror.status().counters;
    let seen = (
        counters.records,
        counters.connects,
        counters.watchdog_resets,
    );
    assert_eq!(seen, (20, 1, 0));
}

#[test]
fn a_connection_that_carries_nothing_is_given_up_within_40_seconds() {
    let mut world = World::new(13, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(10_000);
    world.is_silent = true;
    // Further requests do not put the timeout off.
    for turn in 1..=5 {
        world.append(0, 10);
        world.run_until(10_000 + turn * 8_000);
    }
    assert_eq!(world.mirror.status().link, LinkState::Down);
    assert!(world.mirror.is_cut_off(&world.now()));
    world.is_silent = false;
    world.finish(200_000);
    assert_eq!(world.judge(&BTreeSet::new()), 60);
}

#[test]
fn a_link_that_is_slower_than_the_first_timeout_still_delivers() {
    let mut world = World::new(14, 1, Weather::CALM, |options| {
        options.compression = kafka_lite::record_batch::Compression::None;
    });
    world.append(0, 10);
    world.run_until(10_000);
    // A batch takes two minutes.
    world.weather.bytes_per_second = 70;
    world.append(0, 60);
    world.finish(3_600_000);
    assert_eq!(world.judge(&BTreeSet::new()), 70);
    assert!(world.mirror.status().counters.connects <= 4);
}

#[test]
fn an_uplink_is_checked_on_request_and_an_idle_connection_proves_nothing() {
    let mut world = World::new(15, 1, Weather::CALM, |_| {});
    let check = |world: &mut World| {
        world.run_until(world.now_ms + 60_000);
        let now = world.now();
        assert!(!world.mirror.has_uplink(&now));
        world.mirror.check_uplink(&now);
        world.carry_out();
        world.run_until(world.now_ms + 1_000);
        world.mirror.has_uplink(&world.now())
    };
    assert!(check(&mut world) && check(&mut world));
    assert_eq!(world.mirror.status().counters.connects, 1);
    world.is_silent = true;
    assert!(!check(&mut world));
}
