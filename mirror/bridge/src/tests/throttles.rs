//! Brokers with a quota for the retained messages of each topic.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{ForwardOptions, World};

fn world(seed: u64, interval_ms: u64) -> World {
    let mut world = World::new(seed, ForwardOptions::default());
    (world.code, world.quota.0) = (Some(0x97), Duration::from_millis(interval_ms));
    world
}

#[test]
fn a_backlog_drains_in_order_at_nearly_the_quota() {
    for (interval_ms, count, seconds) in [(1000, 30, 40), (100, 200, 30), (20_000, 4, 100)] {
        let mut world = world(1, interval_ms);
        (0..5 * count).for_each(|number| world.retain(&format!("t/{}", number % 5)));
        world.run(seconds);
        for topic in 0..5 {
            let expected = Vec::from_iter((topic..5 * count).step_by(5));
            assert_eq!(
                world.offsets_of(&format!("t/{topic}")),
                expected,
                "{interval_ms}"
            );
        }
        world.run(3);
        let status = world.forwarder.status();
        assert_eq!((status.throttled_topics, status.fault), (0, None));
        assert_eq!((world.held_from(), world.letters.len()), (5 * count, 0));
    }
}

#[test]
fn a_throttled_backlog_above_the_queue_delays_no_other_topic() {
    let mut world = world(1, 10);
    (0..4000).for_each(|_| world.retain("slow"));
    world.run(1);
    for count in 1..=10 {
        (0..50).for_each(|_| world.append(0, "fast", 10));
        world.run(1);
        assert_eq!(world.offsets_of("fast").len(), 50 * count);
    }
    let mut seen = BTreeSet::new();
    let mut first_arrivals = world.offsets_of("slow");
    first_arrivals.retain(|offset| seen.insert(*offset));
    assert!(first_arrivals.len() > 300, "{}", first_arrivals.len());
    assert_eq!(world.forwarder.status().denied_topics, 0);
}

#[test]
fn changing_quotas_with_losses_and_crashes_release_nothing_that_has_not_arrived() {
    for seed in test_seeds::shifted(0..12) {
        let mut world = world(seed, 0);
        world.loss = 5;
        for _ in 0..20 {
            world.quota.0 = Duration::from_millis(world.random.below(3) * 150);
            for _ in 0..world.random.below(300) {
                let topic = ["a", "a", "b", "c"][usize::try_from(world.random.below(4)).unwrap()];
                world.retain(topic);
            }
            world.run(2);
            let arrived = BTreeSet::from_iter(world.received.iter().map(|message| message.offset));
            assert!(
                (0..world.held_from()).all(|offset| arrived.contains(&offset)),
                "{seed}"
            );
            if world.random.below(5) == 0 {
                world.restart();
            }
        }
        (world.loss, world.quota.0) = (0, Duration::ZERO);
        world.run(40);
        let arrived = BTreeSet::from_iter(world.received.iter().map(|message| message.offset));
        assert_eq!(
            (arrived.len(), world.letters.len()),
            (world.logs[0].len(), 0),
            "{seed}"
        );
        for topic in ["a", "b", "c"] {
            let offsets = world.offsets_of(topic);
            assert_eq!(offsets.last(), offsets.iter().max(), "{seed}");
        }
    }
}

#[test]
fn a_quota_that_never_ends_becomes_a_denial() {
    let mut world = world(1, 0);
    world.accepts = |message| message.offset > 0;
    (0..3).for_each(|_| world.append(0, "a", 10));
    world.run(60);
    assert_eq!((world.received.len(), world.letters.len()), (0, 0));
    (0..40).for_each(|_| world.pass(20));
    assert_eq!(
        (world.letter_offsets(), world.arrived(0)),
        (vec![0], vec![1, 2])
    );
}
