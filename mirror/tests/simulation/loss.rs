//! What the centre or the gateway has lost of its log.

use std::collections::BTreeSet;

use crate::world::{TOPIC, Weather, World};

#[test]
fn what_no_replica_has_is_sent_again_to_the_next_leader() {
    let mut world = World::new(14, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(5_000);
    world.centre.is_alone = true;
    world.append(0, 10);
    world.run_until(10_000);
    assert_eq!(world.centre.seen(TOPIC).len(), 20);
    world.centre.lose_end(TOPIC, 0, 1);
    world.centre.is_alone = false;
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 20);
}

#[test]
fn what_no_replica_has_stands_there_once_though_the_centre_forgets_who_sent_it() {
    for seed in crate::seeds(0..10) {
        println!("seed {seed}");
        let mut world = World::new(seed, 1, Weather::CALM, |_| {});
        world.append(0, 10);
        world.run_until(5_000);
        world.centre.is_alone = true;
        world.append(0, 10);
        // It is sent again and again, with pauses of many seconds in the end.
        world.run_until(60_000);
        world.cut_once(1_000);
        world.run_until(61_000);
        world.centre.forget_producers();
        world.centre.is_alone = false;
        world.finish(60_000);
        assert_eq!(world.judge(&BTreeSet::new()), 20);
    }
}

#[test]
fn what_a_restored_gateway_takes_under_offsets_that_were_used_before_arrives() {
    let mut world = World::new(15, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(20_000);
    let backup = world.back_up();
    for turn in 1..8 {
        world.append(0, 5);
        world.run_until(20_000 + turn * 1_000);
    }
    world.cut_once(3_600_000);
    world.run_until(30_000);
    world.restore(backup);
    world.append(0, 10);
    world.append(0, 10);
    world.run_until(40_000);
    world.finish(600_000);
    let seen = world.centre.seen(TOPIC);
    let values: Vec<u64> = seen.iter().map(|one| one.value).collect();
    let new: Vec<u64> = (10..30)
        .filter_map(|offset| world.value_at(0, offset))
        .collect();
    assert_eq!(new.len(), 20);
    assert!(values.ends_with(&new), "{values:?}");
    assert_eq!(values.len(), 10 + 35 + 20);
}

#[test]
fn what_takes_the_offsets_of_lost_records_arrives() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = World::new(seed, 1, Weather::CALM, |_| {});
        world.append(0, 10);
        world.run_until(20_000);
        let mut backup = world.back_up();
        world.append(0, 10);
        // Some of it may be acknowledged, and some of that written down.
        world.run_until(20_000 + 400 * (seed % 20));
        world.append(0, 10);
        world.run_until(20_050 + 400 * (seed % 20));
        backup.journal = world.journal.clone();
        world.restore(backup);
        world.append(0, 15);
        world.append(0, 15);
        world.finish(600_000);
        let new = (10..40).filter_map(|offset| world.value_at(0, offset));
        let new: Vec<u64> = new.collect();
        let seen = world.centre.seen(TOPIC);
        let values: Vec<u64> = seen.iter().map(|one| one.value).collect();
        assert!(new.len() == 30 && values.ends_with(&new), "{values:?}");
        assert!(
            values.is_sorted_by(|left, right| left < right),
            "{values:?}"
        );
    }
}

#[test]
fn what_the_centre_has_lost_after_all_is_counted() {
    let mut world = World::new(16, 1, Weather::CALM, |_| {});
    for turn in 1..4 {
        world.append(0, 10);
        world.run_until(turn * 5_000);
    }
    world.centre.lose_end(TOPIC, 0, 2);
    world.append(0, 10);
    world.finish(60_000);
    let expected = (0..10).chain(30..40).collect();
    assert_eq!(world.seen_with_gaps(), (expected, vec![]));
    assert_eq!(world.mirror.status().lanes[0].centre_lost, Some(10..30));
    assert_eq!(world.centre.fetch_requests, 1, "the topic may be long");
    // The next check begins behind what stands there now, not behind what stood there.
    world.append(0, 10);
    while world.centre.seen(TOPIC).len() < 30 {
        world.run_until(world.now_ms + 1);
    }
    world.cut_once(1_000);
    world.centre.append_foreign(TOPIC, 0, 5, 10);
    world.centre.forget_producers();
    world.finish(60_000);
    let expected = (0..10).chain(30..50).collect();
    assert_eq!(world.seen_with_gaps(), (expected, vec![]));
}
