//! A replay of lost records sends those once, and no others, whatever crashes.

use std::ops::Range;

use mirror::{PartitionMapping, Resend};
use mirror_client::creation::TopicSettings;

use crate::centre::Faults;
use crate::world::{TOPIC, Weather, World};

fn wait(world: &mut World, time_ms: u64) {
    world.run_until(world.now_ms + time_ms);
}

fn forward(world: &mut World, count: u64) {
    world.append(0, count);
    wait(world, 20_000);
}

/// The centre has lost the offsets 10 to 19 and 50 to 59 of 90.
fn with_two_losses(seed: u64) -> World {
    let mut world = World::new(seed, 1, Weather::CALM, |_| {});
    forward(&mut world, 10);
    for _ in 0..2 {
        forward(&mut world, 10);
        world.end_connections();
        world.centre.lose_end(TOPIC, 0, 1);
        forward(&mut world, 30);
    }
    assert_eq!(world.mirror.lost_ranges(World::key(0)), [10..20, 50..60]);
    world
}

fn request(world: &mut World, resend: Resend) {
    let now = world.now();
    world.mirror.handle_replay(&now, World::key(0), resend);
    world.carry_out();
}

fn assert_centre_has(world: &World, ranges: &[Range<i64>]) {
    let expected = Vec::from_iter(ranges.iter().cloned().flatten());
    assert_eq!(world.seen_with_gaps(), (expected, vec![]));
    world.assert_no_centre_loss();
}

#[test]
fn only_the_lost_ranges_are_sent_again_through_storms() {
    for seed in crate::seeds(0..40) {
        println!("seed {seed}");
        let mut world = with_two_losses(seed);
        (world.weather, world.centre.faults) = (Weather::STORM, Faults::BAD_DAY);
        // Slow enough that a crash can come between any two steps.
        world.weather.write_ms = 300;
        world.crash();
        world.cut();
        world.start_appends(20);
        wait(&mut world, seed * 50);
        // The operator repeats the command for as long as the status shows it.
        for _ in 0..40 {
            request(&mut world, Resend::Lost);
            wait(&mut world, 500);
        }
        world.calm();
        wait(&mut world, 5_000);
        request(&mut world, Resend::Lost);
        wait(&mut world, 60_000);
        world.finish(900_000);
        world.judge_once();
    }
}

#[test]
fn a_batch_in_flight_at_the_request_is_not_repeated() {
    let mut world = with_two_losses(1);
    world.centre.is_alone = true;
    forward(&mut world, 5);
    request(&mut world, Resend::Lost);
    forward(&mut world, 5);
    world.centre.is_alone = false;
    wait(&mut world, 600_000);
    assert_centre_has(&world, &[0..10, 20..50, 60..95, 10..20, 50..60, 95..100]);
}

#[test]
fn a_compacted_topic_gets_everything_after_the_first_loss() {
    for is_source in [true, false] {
        let mut world = with_two_losses(1);
        if is_source {
            let settings = TopicSettings {
                compaction: Some("compact"),
                ..TopicSettings::default()
            };
            world.mirror.set_topic_settings(TOPIC, settings);
        } else {
            world.centre.configs.cleanup_policy = Some("compact");
            wait(&mut world, 3 * 3_600_000);
        }
        request(&mut world, Resend::Lost);
        wait(&mut world, 20_000);
        assert_centre_has(&world, &[0..10, 20..50, 60..90, 10..90]);
    }
}

#[test]
fn a_request_after_a_start_without_a_link_follows_the_targets_policy() {
    for policy in [Some("compact"), Some("delete"), None] {
        let mut world = with_two_losses(1);
        world.centre.configs.cleanup_policy = policy;
        world.cut_for(60_000);
        world.restart();
        wait(&mut world, 1_000);
        request(&mut world, Resend::Lost);
        wait(&mut world, 200_000);
        match policy {
            Some("delete") => assert_centre_has(&world, &[0..10, 20..50, 60..90, 10..20, 50..60]),
            _ => assert_centre_has(&world, &[0..10, 20..50, 60..90, 10..90]),
        }
    }
}

#[test]
fn a_replay_from_an_offset_includes_what_an_earlier_one_skips() {
    for is_finished in [false, true] {
        let mut world = with_two_losses(1);
        world.cut_for(if is_finished { 0 } else { 60_000 });
        request(&mut world, Resend::Lost);
        wait(&mut world, 20_000);
        request(&mut world, Resend::From(70));
        wait(&mut world, 200_000);
        assert_centre_has(&world, &[0..10, 20..50, 60..90, 10..20, 50..60, 70..90]);
    }
}

#[test]
fn records_that_the_centre_loses_during_the_replay_are_not_skipped() {
    let mut world = with_two_losses(1);
    world.cut_for(60_000);
    request(&mut world, Resend::Lost);
    wait(&mut world, 1_000);
    world.centre.lose_end(TOPIC, 0, 1);
    wait(&mut world, 200_000);
    request(&mut world, Resend::Lost);
    wait(&mut world, 20_000);
    let mut offsets = world.seen_with_gaps().0;
    offsets.sort_unstable();
    offsets.dedup();
    assert_eq!(offsets, Vec::from_iter(0..90));
}

#[test]
fn new_records_at_skipped_offsets_are_sent_after_the_gateway_has_lost_its_end() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    forward(&mut world, 10);
    forward(&mut world, 10);
    world.end_connections();
    world.centre.lose_end(TOPIC, 0, 1);
    let image = world.back_up();
    forward(&mut world, 30);
    request(&mut world, Resend::Lost);
    wait(&mut world, 20_000);
    // The log is that of the image, and the progress is the latest.
    let journal = world.journal.clone();
    world.restore(image);
    world.journal = journal;
    world.restart();
    forward(&mut world, 30);
    wait(&mut world, 60_000);
    let seen = Vec::from_iter(world.centre.seen(TOPIC).iter().map(|record| record.value));
    let stored = world.values_below(0, 50);
    assert!(stored.iter().all(|value| seen.contains(value)), "{seen:?}");
}

#[test]
fn a_partition_that_is_spread_by_key_repairs_only_the_lane_that_has_lost_records() {
    let mut world = World::new(3, 3, Weather::CALM, |options| {
        options.mapping = PartitionMapping::Key;
    });
    forward(&mut world, 30);
    forward(&mut world, 30);
    world.end_connections();
    world.centre.lose_end(TOPIC, 1, 1);
    forward(&mut world, 30);
    assert!(world.centre.seen(TOPIC).len() < 90);
    request(&mut world, Resend::Lost);
    wait(&mut world, 20_000);
    world.judge_once();
}
