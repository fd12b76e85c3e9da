//! The mirror reports a target that replaces timestamps, and does not take a duplicate for one.
//!
//! Every world fails on a false report. These tests make the centre recognise a resent backlog.

use std::collections::BTreeSet;

use crate::world::{ClockKind, TOPIC, Weather, World};

/// The centre has stored a backlog of ten minutes, and its response is lost.
fn after_lost_response(clock: ClockKind, has_append_time: bool) -> World {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.set_clock(clock);
    world.centre.has_append_time = has_append_time;
    // Otherwise a tail check could find the batch.
    world.centre.may_read = false;
    world.correct_clock(0);
    for minutes in (1..=10).rev() {
        world.write_old(minutes * 60_000);
        world.append(0, 2);
    }
    while world.centre.seen(TOPIC).is_empty() {
        world.step();
    }
    world.cut_at_once();
    world
}

fn finish(world: &mut World) {
    world.finish(120_000);
    assert_eq!(world.judge(&BTreeSet::new()), 20);
    assert_eq!(world.centre.duplicate_batches, 1);
}

#[test]
fn a_resent_backlog_is_reported_only_if_the_target_has_replaced_its_times() {
    for clock in ClockKind::ALL {
        for has_append_time in [false, true] {
            let mut world = after_lost_response(clock, has_append_time);
            finish(&mut world);
            assert_eq!(world.has_reported_append_time, has_append_time, "{clock:?}");
        }
    }
}

#[test]
fn a_backlog_that_is_resent_after_a_restart_is_not_reported() {
    let mut world = after_lost_response(ClockKind::Synchronised, false);
    world.restart();
    finish(&mut world);
}

#[test]
fn a_backlog_that_is_resent_with_corrected_times_is_not_reported() {
    for shift_ms in [-3_600_000, 5_000] {
        let mut world = after_lost_response(ClockKind::Synchronised, false);
        world.correct_clock(shift_ms);
        finish(&mut world);
    }
}
