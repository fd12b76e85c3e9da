//! What retention takes before it is mirrored is announced as a gap, and what is kept from it.

use kafka_lite::record_batch::{BatchView, DecompressLimits};
use mirror::PartitionMapping;
use mirror_state::progress::{Progress, StateKey};

use crate::world::{Weather, World};

#[test]
fn what_was_removed_unmirrored_is_announced() {
    let mut world = World::cut_behind_ten_records();
    for _ in 0..3 {
        world.append(0, 10);
    }
    world.run_until(8_000);
    world.trim(0, 30);
    let lane = world.mirror.status().lanes[0].clone();
    let expected = (0, 20, 10);
    assert_eq!(
        (lane.gaps, lane.missing_records, lane.lag_records()),
        expected,
        "told before it is announced"
    );
    world.run_until(9_000);
    world.finish(600_000);
    let (offsets, gaps) = world.seen_with_gaps();
    assert_eq!(offsets, (0..10).chain(30..40).collect::<Vec<i64>>());
    assert_eq!(gaps, [(30, (10, 30))]);
    let lane = &world.mirror.status().lanes[0];
    assert_eq!((lane.gaps, lane.missing_records), (1, 20));
}

#[test]
fn a_gap_before_a_refused_record_is_counted_and_stands_with_it_among_the_dead_letters() {
    let mut world = World::cut_behind_ten_records();
    world.append(0, 10);
    // The first record behind the gap.
    world.centre.poison = [21].into();
    world.append(0, 10);
    world.run_until(8_000);
    world.trim(0, 20);
    world.finish(600_000);
    let (offsets, gaps) = world.seen_with_gaps();
    assert_eq!(offsets, (0..10).chain(21..30).collect::<Vec<i64>>());
    assert_eq!(gaps, []);
    let lane = &world.mirror.status().lanes[0];
    let counted = (lane.gaps, lane.missing_records, lane.dead_letters);
    assert_eq!(counted, (1, 10, 1));
    let (gap, dead_letters) = ([10_i64, 20].map(i64::to_be_bytes), &world.dead_letters);
    assert_eq!(dead_letters.len(), 1);
    let (view, _) = BatchView::split_first(&dead_letters[0])
        .expect("a batch")
        .expect("one");
    let mut scratch = Vec::new();
    let limits = DecompressLimits::default();
    let mut records = view.records(&limits, &mut scratch).expect("records");
    let mut headers = records.next().expect("one").expect("a record").headers;
    let header = headers.find(|header| header.key == b"_gap").expect("a gap");
    assert_eq!(header.value, Some(gap.as_flattened()));
}

#[test]
fn what_a_partition_lost_before_it_sent_anything_is_announced_after_restarts() {
    let mappings = [PartitionMapping::Sticky, PartitionMapping::Key];
    for (mapping, is_paused) in mappings
        .into_iter()
        .flat_map(|one| [(one, false), (one, true)])
    {
        let mut world = World::cut_from_the_start(mapping);
        let now = world.now();
        world.mirror.handle_paused(&now, is_paused);
        for _ in 0..4 {
            world.append(0, 10);
        }
        world.run_until(2_000);
        world.trim(0, 20);
        world.restart();
        world.trim(0, 30);
        world.restart();
        world.finish(600_000);
        let (offsets, gaps) = world.seen_with_gaps();
        assert_eq!(offsets, (30..40).collect::<Vec<i64>>(), "{mapping:?}");
        assert_eq!(gaps, [(30, (0, 30))], "{mapping:?}, paused {is_paused}");
        let lane = &world.mirror.status().lanes[0];
        assert_eq!((lane.gaps, lane.missing_records), (1, 30));
    }
}

#[test]
fn a_mirror_that_is_new_begins_where_the_log_does_and_writes_that_down_once() {
    let mut world = World::cut_from_the_start(PartitionMapping::Sticky);
    assert!(
        world.journal.is_empty(),
        "nothing for a partition that is empty"
    );
    world.append(0, 20);
    world.trim(0, 10);
    world.run_until(2_000);
    world.journal.clear();
    world.restart();
    world.run_until(4_000);
    let written = lanes_written(&world);
    assert_eq!(written.len(), 1);
    world.append(0, 10);
    world.run_until(6_000);
    assert_eq!(lanes_written(&world), written);
    world.finish(600_000);
    let (offsets, gaps) = world.seen_with_gaps();
    assert_eq!(offsets, (10..30).collect::<Vec<i64>>());
    assert_eq!(gaps, []);
}

/// Progress of lanes as it was written down.
fn lanes_written(world: &World) -> Vec<Progress> {
    let records = world.journal.iter();
    let lanes = records.filter(|(key, _)| matches!(StateKey::decode(key), Ok(StateKey::Lane(..))));
    lanes
        .map(|(_, value)| Progress::decode(value).expect("progress"))
        .collect()
}

#[test]
fn a_gap_up_to_the_end_is_announced_with_the_next_record_however_late_it_comes() {
    for restarts in [false, true] {
        let mut world = World::cut_behind_ten_records();
        world.append(0, 10);
        world.run_until(8_000);
        world.trim(0, 20);
        world.calm();
        world.run_until(120_000);
        let lane = world.mirror.status().lanes[0].clone();
        let told = (lane.gaps, lane.missing_records, lane.lag_records());
        assert_eq!(told, (0, 10, 0), "nothing waits");
        assert_eq!(world.mirror.hold_from(lane.key.source), Some(10));
        if restarts {
            world.restart();
        }
        world.append(0, 1);
        world.run_until(130_000);
        world.finish(600_000);
        let (offsets, gaps) = world.seen_with_gaps();
        assert_eq!(offsets, (0..10).chain(20..21).collect::<Vec<i64>>());
        assert_eq!(gaps, [(20, (10, 20))], "restarts {restarts}");
        let lane = &world.mirror.status().lanes[0];
        assert_eq!((lane.gaps, lane.missing_records), (1, 10));
    }
}

#[test]
fn what_was_mirrored_stays_for_its_time_over_restarts_and_may_go_at_once_for_room() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::new(4, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.run_until(60_000);
    let source = world.mirror.status().lanes[0].key.source;
    let kept = |world: &World| {
        let mirror = &world.mirror;
        (
            mirror.keep_from(&world.now(), source),
            mirror.hold_from(source),
        )
    };
    assert_eq!(kept(&world), (Some(0), Some(10)), "only retention waits");
    world.append(0, 10);
    world.run_until(30 * 60_000);
    world.restart();
    world.run_until(HOUR_MS - 10_000);
    assert_eq!(kept(&world), (Some(0), Some(20)));
    world.run_until(HOUR_MS + 60_000);
    assert_eq!(
        kept(&world),
        (Some(10), Some(20)),
        "counted over the restart"
    );
    world.run_until(HOUR_MS + 30 * 60_000);
    assert_eq!(kept(&world), (Some(20), Some(20)), "at most a third longer");
    // What is not mirrored stays however old it is.
    world.cut_once(1000 * HOUR_MS);
    world.append(0, 10);
    world.run_until(12 * HOUR_MS);
    assert_eq!(kept(&world), (Some(20), Some(20)));
}
