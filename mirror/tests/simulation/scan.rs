//! A tail check that reads much of what others wrote, over a thin link.

use std::collections::BTreeSet;

use crate::world::{TOPIC, Weather, World};

/// Ten minutes and more of what others wrote stand behind a batch that was not answered, and the
/// centre has forgotten the producer.
fn before_a_long_scan(seed: u64) -> World {
    let weather = Weather {
        bytes_per_second: 1250,
        ..Weather::CALM
    };
    let mut world = World::new(seed, 1, weather, |_| {});
    world.append(0, 10);
    world.run_until(20_000);
    // One batch is on the link, another behind it.
    world.append(0, 10);
    world.run_until(20_060);
    world.append(0, 10);
    world.run_until(20_500);
    world.cut_once(3_600_000);
    world.run_until(25_000);
    world.centre.forget_producers();
    world.centre.append_foreign(TOPIC, 0, 150, 8_000);
    world.calm();
    world
}

#[test]
fn a_long_scan_ends_whatever_the_watchdog_and_the_link_do() {
    let (mut landed, seeds) = (0, crate::seeds(0..8));
    for seed in seeds.clone() {
        for cut_every_ms in [0, 60_000] {
            println!("seed {seed}, a cut every {cut_every_ms} ms");
            let mut world = before_a_long_scan(seed);
            landed += world.centre.seen(TOPIC).len() - 10;
            world.weather.outage_ms = 1_000;
            world.weather.cut_every_ms = cut_every_ms;
            world.cut();
            world.run_until(2 * 3_600_000);
            assert!(world.is_caught_up(), "{:#?}", world.mirror.status());
            assert_eq!(world.judge(&BTreeSet::new()), 30);
            assert_eq!(world.mirror.status().counters.watchdog_resets, 0);
        }
    }
    assert!((1..40 * seeds.count()).contains(&landed), "{landed}");
}

/// Each partition has a batch at the centre whose acknowledgement is lost. Others have written so
/// many batches of such a size before it, and 10 MB after it. Returns when all is forwarded.
fn after_an_outage(
    partitions: i32,
    (batches_before, batch_bytes): (u64, usize),
    month_bytes_max: Option<u64>,
) -> World {
    let mut world = World::new(1, partitions, Weather::CALM, |options| {
        options.month_bytes_max = month_bytes_max;
    });
    for partition in 0..partitions {
        world.append(partition, 1);
    }
    world.finish(10_000);
    for partition in 0..partitions {
        world
            .centre
            .append_foreign(TOPIC, partition, batches_before, batch_bytes);
        world.append(partition, 1);
    }
    world.run_while(u64::MAX, |world| {
        let seen = world.centre.seen(TOPIC);
        seen.iter().filter(|record| record.partition == 0).count() < 2
    });
    world.cut_for(60_000);
    world.run_until(world.now_ms + 5_000);
    world.centre.forget_producers();
    for partition in 0..partitions {
        world.centre.append_foreign(TOPIC, partition, 100, 100_000);
    }
    world.finish(600_000);
    world
}

#[test]
fn a_batch_near_the_start_of_a_long_tail_is_found() {
    let world = after_an_outage(1, (10, 100_000), None);
    assert_eq!(world.judge(&BTreeSet::new()), 2);
    let status = world.mirror.status();
    assert_eq!(status.lanes[0].possible_duplicates, 0);
    assert!((1_000_000..1_400_000).contains(&status.counters.received_bytes));
}

#[test]
fn a_search_ends_at_its_budget_and_counts_a_possible_duplicate() {
    for (partitions, cap, bytes_max) in [
        (1, None, 2_500_000),
        (4, None, 5_500_000),
        (1, Some(8_000_000), 400_000),
    ] {
        let world = after_an_outage(partitions, (60, 100_000), cap);
        world.judge_at_least_once();
        let status = world.mirror.status();
        assert!(status.counters.received_bytes < bytes_max, "{status:#?}");
        assert_eq!(status.lanes[0].possible_duplicates, 1);
    }
}

#[test]
fn a_search_ends_at_a_batch_that_is_too_large_to_fetch() {
    let world = after_an_outage(1, (1, 10_000_000), None);
    world.judge_at_least_once();
    let status = world.mirror.status();
    assert!(status.counters.connects <= 3, "{status:#?}");
    assert_eq!(status.lanes[0].possible_duplicates, 1);
}

#[test]
fn the_searches_for_the_start_of_a_loss_share_the_budget() {
    let mut world = World::new(1, 6, Weather::CALM, |_| {});
    for batches_after in [100, 0] {
        for partition in 0..6 {
            world.append(partition, 1);
        }
        // Long enough for the cursors to be stored.
        world.run_until(world.now_ms + 10_000);
        for partition in 0..6 {
            world
                .centre
                .append_foreign(TOPIC, partition, batches_after, 20_000);
        }
    }
    for partition in 0..6 {
        world.centre.lose_end(TOPIC, partition, 1);
    }
    world.restart();
    world.run_until(world.now_ms + 600_000);
    let status = world.mirror.status();
    assert!(
        status.lanes.iter().all(|lane| lane.centre_lost.is_some()),
        "{status:#?}"
    );
    assert!(status.counters.received_bytes < 2_500_000, "{status:#?}");
}
