//! Brokers that refuse messages or deny topics, with a reason code or by closing the connection.

use std::time::Duration;

use super::{ForwardOptions, Message, World, key};
use crate::limits::BRIDGE_DENIED_TOPICS_MAX;

const CODES: [Option<u8>; 4] = [Some(0x87), Some(0x80), Some(0x83), None];

fn world(seed: u64, code: Option<u8>, accepts: fn(&Message) -> bool) -> World {
    World {
        code,
        accepts,
        ..World::new(seed, ForwardOptions::default())
    }
}

impl World {
    pub(super) fn held_from(&self) -> i64 {
        self.forwarder.hold(&self.now, key(0)).unwrap().hold_from
    }

    /// With duplicates.
    pub(super) fn offsets_of(&self, topic: &str) -> Vec<i64> {
        self.received
            .iter()
            .filter(|one| &*one.topic == topic)
            .map(|one| one.offset)
            .collect()
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        self.now.monotonic += Duration::from_secs(seconds - 1);
        self.run(1);
    }
}

#[test]
fn a_refused_message_becomes_a_dead_letter_wherever_it_is() {
    for code in CODES.into_iter().chain([Some(0x95)]) {
        for (places, bytes) in [
            (0..1, 2 << 20),
            (1..2, 11),
            (57..58, 2 << 20),
            (20..22, 5000),
        ] {
            let mut world = world(1, code, |message| message.payload.len() == 10);
            for number in 0..100 {
                world.append(0, "a", if places.contains(&number) { bytes } else { 10 });
            }
            world.run(20);
            assert_eq!(
                world.letter_offsets(),
                Vec::from_iter(places.clone()),
                "{code:?}"
            );
            let others = Vec::from_iter((0..100).filter(|number| !places.contains(number)));
            assert_eq!(
                (world.offsets_of("a"), world.held_from()),
                (others, 100),
                "{code:?}"
            );
        }
    }
}

#[test]
fn a_run_of_refused_messages_does_not_hold_the_later_ones() {
    for (code, delay) in [(Some(0x83), 0), (Some(0x83), 20), (None, 0), (None, 20)] {
        let mut world = world(1, code, |message| message.offset >= 20);
        (0..20).for_each(|_| world.append(0, "a", 10));
        world.run(delay);
        (0..5).for_each(|_| world.append(0, "a", 10));
        world.run(90);
        assert_eq!(world.letter_offsets(), Vec::from_iter(0..20), "{code:?}");
        assert!(world.offsets_of("a").ends_with(&[20, 21, 22, 23, 24]));
    }
}

#[test]
fn a_lone_refused_message_does_not_delay_the_next_of_its_topic() {
    for code in CODES {
        let mut world = world(1, code, |message| message.offset > 0);
        world.append(0, "a", 10);
        (0..100).for_each(|_| world.pass(60));
        world.append(0, "a", 10);
        world.run(10);
        assert_eq!(
            (world.letter_offsets(), world.arrived(0)),
            (vec![0], vec![1]),
            "{code:?}"
        );
    }
}

#[test]
fn a_refusal_for_size_or_the_retain_flag_spares_the_other_messages_of_the_topic() {
    let mut world = world(1, None, |message| {
        message.payload.len() < 1000 && !message.is_retained
    });
    for number in 0..91 {
        world.append(0, "a", [500, 1000, 10][number % 3]);
        world.logs[0][number].is_retained = number % 3 == 2;
    }
    world.run(120);
    assert_eq!(world.arrived(0), Vec::from_iter((0..91).step_by(3)));
    assert_eq!(world.letters.len(), 60);
}

#[test]
fn a_denied_topic_waits_while_the_others_pass_and_then_arrives_once_and_in_order() {
    for code in CODES {
        let mut world = world(1, code, |message| &*message.topic == "a");
        (0..6000).for_each(|number| world.append(0, ["a", "b", "c"][number % 3], 10));
        for _ in 0..2 {
            world.restart();
            world.run(15);
            assert_eq!(
                (world.received.len(), world.held_from()),
                (2000, 1),
                "{code:?}"
            );
            assert_eq!(world.forwarder.status().denied_topics, 2);
        }
        world.accepts = |_| true;
        (6000..6003).for_each(|number| world.append(0, ["a", "b", "c"][number % 3], 10));
        world.run(30);
        for (first, topic) in (0..).zip(["a", "b", "c"]) {
            assert!(
                world
                    .offsets_of(topic)
                    .into_iter()
                    .eq((first..6003).step_by(3)),
                "{code:?}"
            );
        }
        assert_eq!((world.held_from(), world.stored.len()), (6003, 1));
        assert_eq!(
            (world.forwarder.status().fault, world.letters),
            (None, Vec::new())
        );
    }
}

#[test]
fn changing_rights_with_losses_and_crashes_release_nothing_that_has_not_arrived() {
    let policies: [fn(&Message) -> bool; 4] = [
        |_| true,
        |_| false,
        |one| &*one.topic == "a",
        |one| &*one.topic != "a",
    ];
    let (seeds, mut seeds_with_dead_letters) = (test_seeds::shifted(0..40), Vec::new());
    for (seed, code) in seeds.clone().zip(CODES.into_iter().cycle()) {
        let mut world = world(seed, code, |_| true);
        world.loss = 20;
        for _ in 0..30 {
            world.accepts = policies[usize::try_from(world.random.below(4)).unwrap()];
            (0..20).for_each(|number| world.append(0, ["a", "b", "c", "other"][number % 4], 10));
            let seconds = 1 + world.random.below(4);
            world.run(seconds);
            let safe = std::collections::BTreeSet::from_iter(
                world
                    .received
                    .iter()
                    .chain(&world.letters)
                    .map(|one| one.offset),
            );
            assert!(
                (0..world.held_from()).all(|one| one % 4 == 3 || safe.contains(&one)),
                "{seed}"
            );
            if world.random.below(4) == 0 {
                world.restart();
            }
        }
        world.accepts = |_| true;
        world.loss = 0;
        (0..20).for_each(|_| world.pass(60));
        let mut safe = std::collections::BTreeSet::from_iter(world.arrived(0));
        safe.extend(world.letter_offsets());
        if !world.letters.is_empty() {
            seeds_with_dead_letters.push(seed);
        }
        assert_eq!((safe.len(), world.held_from()), (450, 600), "{seed}");
        assert_eq!(world.offsets_of("c").last(), Some(&598), "{seed}");
    }
    // Rights that change twice within one trial look like a bad message, in about 1 of 300 seeds.
    assert!(
        seeds_with_dead_letters.len() <= 1 + seeds.count().div_ceil(100),
        "{seeds_with_dead_letters:?}"
    );
}

#[test]
fn more_denied_topics_than_are_told_apart_lose_nothing() {
    let mut world = world(1, Some(0x87), |message| &*message.topic == "a");
    let count = BRIDGE_DENIED_TOPICS_MAX + 100;
    (0..2 * count).for_each(|number| world.append(0, &format!("b/{}", number % count), 10));
    world.append(0, "a", 10);
    world.run(3);
    assert_eq!((world.received.len(), world.held_from()), (1, 0));
    world.accepts = |_| true;
    (0..6).for_each(|_| world.pass(100));
    assert_eq!(
        (world.arrived(0).len(), world.forwarder.status().fault),
        (2 * count + 1, None)
    );
}

#[test]
fn a_standing_denial_is_cheap() {
    for (code, topics, bytes) in [
        (Some(0x87), 1, 100),
        (Some(0x87), 50, 100),
        (Some(0x87), 1, 200_000),
        (None, 3, 100),
    ] {
        let mut world = world(1, code, |_| false);
        let count = if bytes > 100 { 1 } else { 20 * topics };
        (0..count).for_each(|number| world.append(0, &format!("a/{}", number % topics), bytes));
        (0..1440).for_each(|_| world.pass(60));
        assert!(
            world.refused_bytes < 1_400_000,
            "{code:?} {topics}: {}",
            world.refused_bytes
        );
    }
}

#[test]
fn large_messages_of_many_denied_topics_are_rarely_repeated() {
    let mut world = world(1, Some(0x87), |_| false);
    for number in 0..60 {
        world.append(0, &format!("camera/{number}"), 200_000);
        world.pass(60);
    }
    assert!(world.refused_bytes < 66 * 200_000);
    world.accepts = |_| true;
    (0..8).for_each(|_| world.pass(4 * 3600));
    assert_eq!(world.arrived(0).len(), 60);
}

#[test]
fn a_topic_that_is_denied_for_days_becomes_dead_letters_unless_all_are() {
    for (other, letters) in [("a", 30), ("b", 0)] {
        let mut world = world(1, Some(0x87), |message| &*message.topic == "a");
        (0..30).for_each(|_| world.append(0, "secret", 10));
        for hour in 0..76 {
            assert!(hour > 72 || world.letters.is_empty(), "{hour}");
            world.append(0, other, 10);
            world.pass(3600);
        }
        assert_eq!(world.letter_offsets(), Vec::from_iter(0..letters));
        assert_eq!(world.held_from() > 0, letters > 0);
    }
}

#[test]
fn deleted_messages_of_a_denied_topic_do_not_count_as_delivered() {
    let mut world = world(1, Some(0x87), |_| false);
    (0..30).for_each(|_| world.append(0, "a", 10));
    world.run(2);
    world.log_start = 10;
    world.accepts = |_| true;
    world.run(5);
    let outcomes = world.forwarder.poll_outcomes().into_ranges();
    let outcomes = Vec::from_iter(outcomes.map(|(_, outcome, offsets)| (outcome, offsets)));
    assert_eq!(
        outcomes,
        [
            (mirror::Outcome::Skipped, 0..10),
            (mirror::Outcome::Delivered, 10..30)
        ]
    );
}
