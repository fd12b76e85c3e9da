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
