//! A record that the link cannot carry becomes a dead letter, and no other record does.

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use mirror_policy::planted::{Bug, plant};

use crate::random::Random;
use crate::world::{ClockKind, Weather, World};

/// A site whose clock and settings are drawn independently of each other.
fn draw_site(seed: u64, weather: Weather) -> World {
    println!("seed {seed}");
    let mut random = Random::new(seed, 5);
    let mut world = World::new(seed, 2, weather, |_| {});
    world.takes_orders = random.below(2) == 0;
    world.centre.may_read = random.below(4) > 0;
    if random.below(2) == 0 {
        world.send_status();
    }
    world
}

#[test]
fn a_record_on_which_the_centre_closes_the_connection_blocks_nothing() {
    for clock in ClockKind::ALL {
        let mut world = World::new(4, 1, Weather::CALM, |_| {});
        world.set_clock(clock);
        world.centre.request_bytes_max = 50_000;
        for _ in 0..30 {
            world.append_large(0, 10_000);
        }
        let large = world.append_large(0, 60_000);
        world.append(0, 10);
        world.finish(120_000);
        assert_eq!(world.judge(&[large].into()), 40, "{clock:?}");
        assert_eq!(world.dead_letters.len(), 1, "{clock:?}");
    }
}

fn forward_beside_oversized_records(seed: u64) {
    let mut world = draw_site(seed, Weather::CALM);
    world.centre.request_bytes_max = 50_000;
    world.start_appends(10);
    let mut oversized = BTreeSet::new();
    for partition in [0, 1, 0] {
        oversized.insert(world.append_large(partition, 60_000));
        world.append_large(1 - partition, 30_000);
        world.append(partition, 5);
        world.run_until(world.now_ms + 3_000);
    }
    world.finish(900_000);
    world.judge(&oversized);
    assert_eq!(world.dead_letters.len(), oversized.len());
}

#[test]
fn only_the_records_above_the_request_limit_become_dead_letters() {
    crate::seeds(0..24).for_each(forward_beside_oversized_records);
}

#[test]
fn a_mirror_that_repeats_a_rebuilt_record_is_found() {
    plant(Some(Bug::ResendsRebuiltOversize));
    let is_found =
        (0..24).any(|seed| catch_unwind(|| forward_beside_oversized_records(seed)).is_err());
    plant(None);
    assert!(is_found);
}

#[test]
fn small_batches_that_exceed_the_request_limit_only_together_all_arrive() {
    for seed in crate::seeds(0..6) {
        let mut world = World::new(seed, 20, Weather::CALM, |_| {});
        world.centre.request_bytes_max = 20_000;
        for partition in (0..20).cycle().take(60) {
            world.append_large(partition, 4_000);
        }
        world.finish(300_000);
        assert_eq!(world.judge(&BTreeSet::new()), 60, "seed {seed}");
    }
}

#[test]
fn a_centre_that_closes_the_connection_on_every_produce_makes_no_dead_letter() {
    for seed in crate::seeds(0..8) {
        let mut world = draw_site(seed, Weather::CALM);
        world.centre.drops_produce = true;
        world.append_large(0, 60_000);
        world.run_until(120_000);
        world.centre.drops_produce = false;
        world.finish(120_000);
        assert_eq!(world.judge(&BTreeSet::new()), 1);
    }
}

#[test]
fn a_link_that_carries_only_small_requests_for_a_while_costs_few_records() {
    for seed in crate::seeds(0..4) {
        let mut world = World::new(seed, 1, Weather::CALM, |_| {});
        world.centre.request_bytes_max = 1_400;
        for _ in 0..30 {
            world.append_large(0, 20_000);
        }
        world.run_until(120_000);
        assert!(world.dead_letters.len() <= 3, "seed {seed}");
    }
}

#[test]
fn an_unreliable_link_makes_no_dead_letter() {
    for seed in crate::seeds(0..8) {
        let mut world = draw_site(seed, Weather::STORM);
        for _ in 0..10 {
            world.append_large(0, 60_000);
            world.run_until(world.now_ms + 2_000);
        }
        world.finish(900_000);
        assert_eq!(world.judge(&BTreeSet::new()), 10);
    }
}
