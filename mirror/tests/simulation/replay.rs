//! A replay after the centre has lost records: they arrive once more, in order, whatever crashes.

use std::panic::catch_unwind;

use mirror::{PartitionMapping, Resend};
use mirror_policy::planted::{Bug, plant};
use mirror_state::progress::StateKey;

use crate::centre::Faults;
use crate::world::{TOPIC, Weather, World};

/// Asks as the operator does: again, if the gateway crashes before it has confirmed the request.
fn request(world: &mut World, first_offset: i64) {
    let key = World::key(0);
    let is_replaying = |world: &World| {
        let lanes = world.mirror.status().lanes;
        lanes.iter().any(|lane| lane.replay.is_some())
    };
    while !is_replaying(world) {
        let now = world.now();
        world
            .mirror
            .handle_replay(&now, key, Resend::From(first_offset));
        world.carry_out();
        while !world.mirror.is_replay_stored(key) {
            world.run_until(world.now_ms + 1);
        }
    }
}

fn replayable(world: &World, first_offset: i64) -> Vec<(i64, i64)> {
    let ranges = (world.mirror).replay_ranges(World::key(0), Resend::From(first_offset));
    let ranges = ranges.expect("a source").into_iter();
    ranges.map(|range| (range.start, range.end)).collect()
}

fn offsets(world: &World) -> Vec<i64> {
    let seen = world.centre.seen(TOPIC);
    seen.iter().map(|one| one.offset).collect()
}

/// The centre loses all it has; the replay and new records go through a storm.
fn replay_in_a_storm(seed: u64) {
    let mut world = World::new(seed, 1, Weather::CALM, |options| {
        options.batch_bytes = 2_000;
    });
    world.start_appends(20);
    world.finish(60_000);
    world.run_until(world.now_ms + 10_000);
    world.centre.lose_end(TOPIC, 0, usize::MAX);
    (world.weather, world.centre.faults) = (Weather::STORM, Faults::BAD_DAY);
    // Slow enough that a crash can come between any two steps.
    world.weather.write_ms = 300;
    world.crash();
    request(&mut world, 0);
    world.cut();
    world.start_appends(20);
    world.run_until(world.now_ms + 20_000);
    world.finish(900_000);
    assert_eq!(offsets(&world), Vec::from_iter(0..world.sources[&0].end));
    assert!(world.mirror.status().lanes[0].replay.is_none());
    assert!(!world.has_warned("another copy"), "{:?}", world.warnings);
}

#[test]
fn what_the_centre_has_lost_arrives_once_and_in_order_through_storms() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        replay_in_a_storm(seed);
    }
}

/// The mark of the rewind cannot be stored, and then the gateway crashes.
fn crash_without_the_mark() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(10_000);
    request(&mut world, 4);
    world.fails_write = |key| matches!(StateKey::decode(key), Ok(StateKey::Replay(..)));
    world.run_until(20_000);
    world.fails_write = |_| false;
    world.restart();
    world.run_until(40_000);
    assert_eq!(offsets(&world), Vec::from_iter((0..10).chain(4..10)));
}

#[test]
fn a_crash_before_the_rewind_is_marked_repeats_nothing() {
    crash_without_the_mark();
}

/// The centre is restored to a shorter log, takes the first batch, and its answer is lost.
fn cut_after_a_restore() {
    let mut world = World::new(4, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(10_000);
    world.centre.lose_end(TOPIC, 0, usize::MAX);
    request(&mut world, 0);
    world.run_while(u64::MAX, |world| world.centre.seen(TOPIC).is_empty());
    world.cut_for(1_000);
    world.centre.append_foreign(TOPIC, 0, 5, 10);
    world.centre.forget_producers();
    world.run_until(100_000);
    assert_eq!(world.seen_with_gaps(), (Vec::from_iter(0..10), vec![]));
}

#[test]
fn a_batch_is_looked_for_from_the_end_of_the_restored_target() {
    cut_after_a_restore();
}

#[test]
fn the_planted_bugs_of_a_replay_are_found() {
    plant(Some(Bug::RewindIsNotMarked));
    catch_unwind(crash_without_the_mark).expect_err("found");
    plant(Some(Bug::ReplayKeepsTargetOffset));
    catch_unwind(cut_after_a_restore).expect_err("found");
}

#[test]
fn batches_in_flight_are_completed_first_and_the_range_is_held_meanwhile() {
    let mut world = World::new(2, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(10_000);
    world.centre.is_alone = true;
    world.append(0, 5);
    world.run_until(11_000);
    let key = World::key(0);
    assert_eq!(replayable(&world, 3), [(3, 15)]);
    request(&mut world, 3);
    world.append(0, 5);
    world.restart();
    world.run_until(20_000);
    assert_eq!(world.mirror.hold_from(key), Some(3));
    assert_eq!(replayable(&world, 3), [], "queued");
    let replay = world.mirror.status().lanes[0].replay.expect("a replay");
    assert_eq!((replay.next_offset, replay.end_offset), (3, 15));
    world.centre.is_alone = false;
    world.run_until(200_000);
    assert_eq!(offsets(&world), Vec::from_iter((0..15).chain(3..20)));
    assert_eq!(world.mirror.hold_from(key), Some(20));
}

#[test]
fn a_replay_starts_at_the_log_start_and_reaches_a_new_topic_by_key() {
    let mut world = World::new(3, 3, Weather::CALM, |options| {
        options.mapping = PartitionMapping::Key;
    });
    world.append(0, 30);
    world.append(0, 30);
    world.run_until(10_000);
    world.trim(0, 30);
    world.centre.delete_topic(TOPIC);
    assert_eq!(replayable(&world, 0), [(30, 60)]);
    request(&mut world, 0);
    world.run_until(100_000);
    let (mut offsets, gaps) = world.seen_with_gaps();
    offsets.sort_unstable();
    assert_eq!((offsets, gaps), (Vec::from_iter(30..60), vec![]));
}
