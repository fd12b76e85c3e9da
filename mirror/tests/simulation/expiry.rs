//! A backlog that the centre deletes on arrival is noticed after a restart or an outage too.
//!
//! The centre does not describe its retention, so the mirror assumes seven days.

use std::ops::Range;

use crate::world::{ClockKind, TOPIC, Weather, World};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;

fn wait(world: &mut World, time_ms: u64) {
    world.run_until(world.now_ms + time_ms);
}

/// The centre has just acknowledged three batches of ten records that are so many days old.
fn after_backlog(days: u64) -> World {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.set_clock(ClockKind::Synchronised);
    world.correct_clock(0);
    world.write_old((days * DAY_MS).cast_signed());
    for _ in 0..3 {
        world.append(0, 10);
        wait(&mut world, 10_000);
    }
    assert_eq!(world.centre.seen(TOPIC).len(), 30);
    world
}

fn lost_after_retention(world: &mut World, outage_ms: u64) -> Option<Range<i64>> {
    world.centre.clean(TOPIC, 0, true);
    wait(world, outage_ms + DAY_MS);
    world.mirror.status().lanes[0].centre_lost.clone()
}

#[test]
fn a_deletion_after_restarts_is_noticed() {
    for restart_count in 0..3 {
        let mut world = after_backlog(10);
        for _ in 0..restart_count {
            world.restart();
            wait(&mut world, MINUTE_MS);
        }
        let lost = lost_after_retention(&mut world, 0);
        assert_eq!(lost, Some(0..30), "{restart_count} restarts");
    }
}

#[test]
fn only_a_backlog_beyond_the_retention_is_lost_in_a_long_outage() {
    for (days, expected) in [(10, Some(0..30)), (2, None)] {
        for must_restart in [false, true] {
            let mut world = after_backlog(days);
            world.cut_for(8 * DAY_MS);
            wait(&mut world, MINUTE_MS);
            if must_restart {
                world.restart();
            }
            wait(&mut world, 60 * MINUTE_MS);
            let lost = lost_after_retention(&mut world, 8 * DAY_MS);
            assert_eq!(lost, expected, "{days} days, restart {must_restart}");
        }
    }
}

#[test]
fn a_backlog_that_the_centre_has_kept_is_not_lost_when_it_expires_later() {
    let mut world = after_backlog(10);
    for _ in 0..2 {
        world.restart();
        wait(&mut world, 20 * MINUTE_MS);
    }
    world.restart();
    assert_eq!(lost_after_retention(&mut world, 0), None);
}
