//! Topics of the centre that are deleted or made anew under the mirror.

use std::collections::BTreeSet;

use kafka_lite::api::ApiKey;
use mirror::PartitionMapping;
use mirror_client::creation::TopicSettings;

use crate::centre::{Faults, Seen};
use crate::world::{TOPIC, Weather, World};

#[test]
fn a_recreated_target_topic_gets_what_was_not_acknowledged() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = World::new(seed, 1, Weather::STORM, |options| {
            options.batch_bytes = 3_000;
        });
        world.start_appends(60);
        world.run_until(2_500);
        let before: BTreeSet<i64> = {
            let seen = world.centre.recreate_topic(TOPIC);
            seen.iter().map(|one| one.offset).collect()
        };
        world.run_until(6_000);
        world.finish(900_000);
        let after: Vec<i64> = world
            .centre
            .seen(TOPIC)
            .iter()
            .map(|one| one.offset)
            .collect();
        let set: BTreeSet<i64> = after.iter().copied().collect();
        assert_eq!(set.len(), after.len(), "a duplicate in the new topic");
        assert!(after.is_sorted(), "out of order");
        let all: BTreeSet<i64> = before.union(&set).copied().collect();
        assert_eq!(all, (0..world.sources[&0].end).collect());
    }
}

#[test]
fn a_target_that_is_made_anew_with_fewer_partitions_takes_all_keys() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = World::new(seed, 3, Weather::STORM, |options| {
            options.mapping = PartitionMapping::Key;
            options.batch_bytes = 3_000;
        });
        world.centre.faults = Faults::BAD_DAY;
        world.start_appends(150);
        world.run_until(3_000);
        world.centre.partitions = 2;
        let before = world.centre.recreate_topic(TOPIC);
        world.run_until(8_000);
        world.finish(900_000);
        let after = world.centre.seen(TOPIC);
        let place = |one: &Seen| (one.partition, one.offset);
        let there: BTreeSet<(i32, i64)> = after.iter().map(place).collect();
        assert_eq!(there.len(), after.len(), "a duplicate in the new topic");
        let all: BTreeSet<(i32, i64)> = before.iter().map(place).chain(there).collect();
        let ends = world.sources.values().map(|source| source.end);
        let count: i64 = ends.sum();
        assert_eq!(i64::try_from(all.len()), Ok(count));
    }
}

#[test]
fn a_target_that_was_deleted_is_there_again_with_the_next_record() {
    // After a cut the centre says it before anything is sent to it.
    for is_cut in [false, true] {
        let mut world = World::new(6, 1, Weather::CALM, |_| {});
        world.append(0, 10);
        world.run_until(5_000);
        assert_eq!(world.centre.delete_topic(TOPIC).len(), 10);
        world.run_until(10_000);
        assert!(!world.centre.has_topic(TOPIC), "nothing goes there");
        if is_cut {
            world.weather.cut_every_ms = 1_000_000;
            world.cut();
            world.run_until(11_000);
        }
        world.append(0, 10);
        world.run_until(15_000);
        assert_eq!(world.seen_with_gaps(), ((10..20).collect(), vec![]));
    }
}

#[test]
fn a_target_partition_without_a_leader_holds_up_no_other_and_is_told() {
    let mut world = World::new(7, 3, Weather::CALM, |options| {
        options.mapping = PartitionMapping::Preserve;
    });
    for partition in 0..3 {
        world.append(partition, 10);
    }
    world.run_until(20_000);
    world.centre.leaderless = [0].into();
    for partition in 0..3 {
        world.append(partition, 10);
    }
    world.restart();
    // An election may take this long.
    world.run_until(45_000);
    assert_eq!(world.mirror.status().lanes[0].fault, None);
    world.run_until(60_000);
    let lanes = world.mirror.status().lanes;
    let lags: Vec<u64> = lanes.iter().map(mirror::LaneStatus::lag_records).collect();
    assert_eq!(lags, [10, 0, 0]);
    let told = "partition 0 of sensors has no leader at the centre";
    assert_eq!(lanes[0].fault.as_deref(), Some(told));
    world.centre.leaderless.clear();
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 60);
}

#[test]
fn partitions_that_the_centre_gets_later_are_used_without_a_restart() {
    let mut world = World::new(7, 3, Weather::CALM, |options| {
        options.mapping = PartitionMapping::Preserve;
    });
    world.centre.partitions = 2;
    for partition in 0..3 {
        world.append(partition, 10);
    }
    world.run_until(10_000);
    let lane = world.mirror.status().lanes[2].clone();
    let told = "topic sensors has 2 partitions at the centre, too few";
    assert_eq!(
        (lane.lag_records(), lane.fault.as_deref()),
        (10, Some(told))
    );
    world.centre.add_partition(TOPIC);
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 30);
}

#[test]
fn many_sources_without_a_partition_at_the_centre_share_their_questions() {
    let mut world = World::new(8, 20, Weather::CALM, |options| {
        options.mapping = PartitionMapping::Preserve;
    });
    world.centre.partitions = 2;
    for partition in 0..20 {
        world.append(partition, 10);
    }
    world.run_until(3_600_000);
    let asked = world.centre.metadata_requests;
    // The pause grows to less than two minutes.
    assert!((40..100).contains(&asked), "{asked}");
}

#[test]
fn a_created_target_gets_the_settings_that_the_centre_accepts() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    let settings = TopicSettings {
        compaction: Some("compact"),
        is_kept_forever: true,
        message_bytes_max: Some(2_000_000),
    };
    world.mirror.set_topic_settings(TOPIC, settings);
    world.centre.refused_config = Some("retention.bytes");
    world.append(0, 10);
    world.finish(10_000);
    let expected = [
        "cleanup.policy=compact",
        "retention.ms=-1",
        "max.message.bytes=2016384",
        "message.timestamp.type=CreateTime",
    ];
    assert_eq!(world.centre.created_configs, expected);
    assert!(world.has_warned("created without them: retention.bytes"));
}

#[test]
fn a_target_that_cannot_be_created_is_reported_and_used_once_it_exists() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.centre.missing_apis = vec![ApiKey::CreateTopics];
    world.append(0, 10);
    world.run_until(60_000);
    assert!(world.has_warned("does not support CreateTopics"));
    world.centre.create_topic(TOPIC);
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 10);
}

#[test]
fn a_centre_that_returns_with_fewer_partitions_gets_every_record() {
    for seed in crate::seeds(0..12) {
        println!("seed {seed}");
        let mapping = [PartitionMapping::Sticky, PartitionMapping::Key][usize::from(seed & 1 == 1)];
        let weather = [Weather::CALM, Weather::STORM][usize::from(seed & 2 == 2)];
        let mut world = World::new(seed, 3, weather, |options| options.mapping = mapping);
        world.append_records_max = 8;
        world.start_appends(60);
        world.run_until(20 + 300 * (seed % 12));
        if !world.centre.has_topic(TOPIC) {
            world.centre.create_topic(TOPIC);
        }
        world.end_connections();
        world
            .centre
            .lose_partitions(TOPIC, 1 + usize::from(seed & 4 == 4));
        world.run_until(8_000);
        world.finish(120_000);
        world.run_until(world.now_ms + 3_600_000);
        let distinct =
            |seen: &[Seen]| BTreeSet::from_iter(seen.iter().map(|seen| seen.value)).len();
        let seen = world.centre.seen(TOPIC);
        assert_eq!(distinct(&seen), seen.len(), "a duplicate before the replay");
        for partition in 0..3 {
            let now = world.now();
            world
                .mirror
                .handle_replay(&now, World::key(partition), mirror::Resend::Lost);
        }
        world.carry_out();
        world.run_until(world.now_ms + 60_000);
        world.assert_no_centre_loss();
        let count: i64 = world.sources.values().map(|source| source.end).sum();
        assert_eq!(
            i64::try_from(distinct(&world.centre.seen(TOPIC))),
            Ok(count)
        );
    }
}

#[test]
fn partitions_that_a_broker_omits_for_a_moment_are_not_left() {
    let mut world = World::new(1, 3, Weather::CALM, |_| {});
    let target_partitions = |world: &mut World| {
        (0..3).for_each(|partition| world.append(partition, 10));
        world.run_until(world.now_ms + 5_000);
        let lanes = world.mirror.status().lanes;
        Vec::from_iter(lanes.iter().map(|lane| lane.target_partition))
    };
    let before = target_partitions(&mut world);
    world.centre.listed_partitions_max = 1;
    world.end_connections();
    assert_eq!(target_partitions(&mut world), before);
    assert!(!world.is_caught_up());
    world.centre.listed_partitions_max = usize::MAX;
    world.finish(60_000);
    assert_eq!(target_partitions(&mut world), before);
    assert_eq!(world.judge(&BTreeSet::new()), 90);
}
