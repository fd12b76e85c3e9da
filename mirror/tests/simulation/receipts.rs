//! A centre that loses what it has acknowledged is noticed, and one that does not is never blamed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::catch_unwind;

use kafka_lite::api::ApiKey;
use mirror::{PartitionMapping, Resend};
use mirror_policy::planted::{Bug, plant};
use mirror_state::progress::StateKey;

use crate::centre::Faults;
use crate::random::Random;
use crate::world::{TOPIC, Weather, World};

const HOUR_MS: u64 = 3_600_000;

fn wait(world: &mut World, time_ms: u64) {
    world.run_until(world.now_ms + time_ms);
}

/// Forty batches of five records, between those of other sites.
fn mirrored() -> World {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    for _ in 0..40 {
        world.append(0, 5);
        wait(&mut world, 1_000);
        world.centre.append_foreign(TOPIC, 0, 1, 10);
    }
    wait(&mut world, 10_000);
    world
}

fn lost(world: &World) -> Option<Range<i64>> {
    world.mirror.status().lanes[0].centre_lost.clone()
}

fn replay_lost(world: &mut World) {
    for partition in Vec::from_iter(world.sources.keys().copied()) {
        let now = world.now();
        world
            .mirror
            .handle_replay(&now, World::key(partition), Resend::Lost);
    }
    world.carry_out();
    wait(world, 20_000);
}

/// The source partitions and offsets that the centre lacks.
fn absent(world: &World) -> BTreeSet<(i32, i64)> {
    let all = world
        .sources
        .iter()
        .flat_map(|(index, one)| (0..one.end).map(|offset| (*index, offset)));
    let seen = world
        .centre
        .seen(TOPIC)
        .into_iter()
        .map(|one| (one.partition, one.offset));
    &BTreeSet::from_iter(all) - &seen.collect()
}

fn refilled(interrupt: fn(&mut World)) {
    let mut world = mirrored();
    world.centre.lose_end(TOPIC, 0, 46);
    world.centre.append_foreign(TOPIC, 0, 300, 10);
    world.centre.forget_producers();
    interrupt(&mut world);
    wait(&mut world, 10_000);
    assert_eq!(lost(&world), Some(85..200));
    assert!(world.has_warned("sluice mirror replay m --topic sensors --from lost"));
    world.restart();
    assert_eq!(lost(&world), Some(85..200));
    replay_lost(&mut world);
    world.restart();
    wait(&mut world, HOUR_MS);
    assert_eq!((lost(&world), absent(&world).len()), (None, 0));
}

fn reconnect_and_send(world: &mut World) {
    world.cut_at_once();
    world.append(0, 5);
}

#[test]
fn a_restored_and_refilled_target_is_noticed_whatever_the_lane_does() {
    refilled(reconnect_and_send);
    refilled(World::cut_at_once);
    refilled(World::restart);
    refilled(|world| wait(world, HOUR_MS));
}

#[test]
fn the_planted_bugs_of_a_receipt_check_are_found() {
    for bug in [Bug::SkipsReceiptCheck, Bug::TrustsTargetEnd] {
        plant(Some(bug));
        catch_unwind(|| refilled(reconnect_and_send)).expect_err("found");
    }
}

#[test]
fn a_deleted_target_is_replayed_as_far_as_possible_and_the_rest_is_listed() {
    let mut world = mirrored();
    world.trim(0, 50);
    world.centre.delete_topic(TOPIC);
    wait(&mut world, HOUR_MS);
    for gone in [0..50, 50..120] {
        world.trim(0, gone.end);
        world.restart();
        assert_eq!(lost(&world), Some(gone.end..200));
        assert_eq!(
            world.mirror.unrecoverable(),
            Some((World::key(0), gone.clone()))
        );
        let now = world.now();
        world.mirror.handle_loss_listed(&now, World::key(0), &gone);
        world.carry_out();
        wait(&mut world, 1_000);
    }
    replay_lost(&mut world);
    assert_eq!((lost(&world), world.mirror.unrecoverable()), (None, None));
    assert_eq!(world.seen_with_gaps(), ((120..200).collect(), vec![]));
}

#[test]
fn a_new_cluster_lacks_only_what_was_not_migrated() {
    for (batches, expected) in [(0, None), (4, Some(190..200)), (80, Some(0..200))] {
        let mut world = mirrored();
        world.centre.cluster_id = "successor".to_owned();
        world.centre.lose_end(TOPIC, 0, batches);
        world.restart();
        wait(&mut world, 10_000);
        assert_eq!(lost(&world), expected);
    }
}

#[test]
fn a_second_restore_that_undoes_the_replay_is_noticed() {
    let mut world = mirrored();
    world.centre.lose_end(TOPIC, 0, 2);
    reconnect_and_send(&mut world);
    wait(&mut world, 10_000);
    replay_lost(&mut world);
    world.centre.lose_end(TOPIC, 0, 1);
    world.restart();
    wait(&mut world, 10_000);
    assert_eq!(lost(&world), Some(195..205));
}

#[test]
fn records_from_before_a_restore_of_the_gateway_do_not_hide_a_loss() {
    for (others, restarts) in [(0, false), (3, false), (3, true)] {
        let mut world = mirrored();
        let image = world.back_up();
        world.restart();
        world.append(0, 8);
        wait(&mut world, 10_000);
        world.centre.append_foreign(TOPIC, 0, others, 10);
        world.restore(image);
        world.append(0, 10);
        wait(&mut world, 10_000);
        world.centre.lose_end(TOPIC, 0, 1);
        match restarts {
            true => world.restart(),
            false => world.cut_at_once(),
        }
        wait(&mut world, 60_000);
        assert_eq!(lost(&world), Some(200..210));
    }
}

#[test]
fn a_shorter_target_is_noticed_without_the_right_to_read() {
    let mut world = mirrored();
    world.centre.may_read = false;
    reconnect_and_send(&mut world);
    wait(&mut world, 10_000);
    assert_eq!(lost(&world), None);
    world.centre.lose_end(TOPIC, 0, 5);
    reconnect_and_send(&mut world);
    wait(&mut world, 10_000);
    assert_eq!(lost(&world), Some(0..205));
}

#[test]
fn retention_and_compaction_at_the_centre_are_no_loss() {
    for (is_retention, others) in [(true, 0), (true, 5), (false, 0), (false, 5)] {
        let mut world = mirrored();
        world.centre.clean(TOPIC, 0, is_retention);
        world.centre.append_foreign(TOPIC, 0, others, 10);
        world.restart();
        world.append(0, 5);
        world.finish(5_000);
        assert_eq!((lost(&world), world.mirror.unrecoverable()), (None, None));
    }
}

#[test]
fn records_from_before_a_lost_replay_do_not_vouch_for_it() {
    let mut world = mirrored();
    world.end_connections();
    world.centre.recreate_topic(TOPIC);
    for _ in 0..2 {
        world.append(0, 5);
        wait(&mut world, 20_000);
    }
    // The second loss removes the record at which the replay was requested.
    world.end_connections();
    world.centre.lose_end(TOPIC, 0, 1);
    replay_lost(&mut world);
    assert_eq!(absent(&world), BTreeSet::new());
    world.end_connections();
    while world.centre.seen(TOPIC).len() > 5 {
        world.centre.lose_end(TOPIC, 0, 1);
    }
    wait(&mut world, HOUR_MS);
    assert_eq!(lost(&world), Some(0..210));
}

#[test]
fn the_progress_of_an_older_release_is_enough_to_notice_a_shorter_target() {
    let mut world = mirrored();
    (world.journal).retain(|key, _| !matches!(StateKey::decode(key), Ok(StateKey::Receipts(..))));
    world.centre.lose_end(TOPIC, 0, 4);
    world.restart();
    wait(&mut world, 10_000);
    assert_eq!(lost(&world), Some(190..200));
}

#[test]
fn a_centre_that_closes_idle_connections_costs_a_bounded_amount() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.centre.missing_apis = vec![ApiKey::DescribeProducers];
    world.append_large(0, 20_000);
    for _ in 0..31 * 24 * 6 {
        wait(&mut world, 600_000);
        world.cut_at_once();
    }
    let counters = world.mirror.status().counters;
    let bytes = counters.sent_bytes + counters.received_bytes;
    assert!((1_000_000..2_200_000).contains(&bytes), "{bytes}");
}

/// Storms with losses and replays in between. The findings cover every absent record.
fn lose_in_a_storm(seed: u64) {
    let mut random = Random::new(seed, 9);
    let mapping = [PartitionMapping::Sticky, PartitionMapping::Key][usize::from(seed & 1 == 1)];
    let mut world = World::new(seed, 2, Weather::CALM, |options| {
        (options.mapping, options.batch_bytes) = (mapping, 2_000);
    });
    world.centre.create_topic(TOPIC);
    (world.weather, world.centre.faults) = (Weather::STORM, Faults::BAD_DAY);
    world.crash();
    world.cut();
    world.append_records_max = 8;
    for _ in 0..4 {
        world.start_appends(30);
        wait(&mut world, random.between(500, 9_000));
        world.end_connections();
        let partition = i32::from(random.below(2) == 0);
        match random.below(4) {
            0 => drop(world.centre.recreate_topic(TOPIC)),
            _ => world.centre.lose_end(
                TOPIC,
                partition,
                usize::try_from(random.below(30)).expect("small"),
            ),
        }
        world
            .centre
            .append_foreign(TOPIC, partition, random.below(2) * 100, 10);
        if random.below(3) == 0 {
            replay_lost(&mut world);
        }
    }
    world.finish(900_000);
    wait(&mut world, 48 * HOUR_MS);
    for (partition, offset) in absent(&world) {
        let known = world.mirror.lost_ranges(World::key(partition));
        assert!(
            known.iter().any(|one| one.contains(&offset)),
            "{partition}/{offset} is not in {known:?}"
        );
    }
    replay_lost(&mut world);
    world.finish(900_000);
    assert_eq!(absent(&world), BTreeSet::new());
    world.assert_no_centre_loss();
}

#[test]
fn batches_that_were_acknowledged_behind_a_failed_one_are_sent_again_after_a_loss() {
    lose_in_a_storm(149_019);
}

#[test]
fn every_loss_in_a_storm_is_found_and_replayed() {
    for seed in crate::seeds(0..12) {
        println!("seed {seed}");
        lose_in_a_storm(seed);
    }
}
