//! Every record arrives once, in calm weather and in storms, and a refused one holds up no other.

use std::collections::BTreeSet;

use mirror::PartitionMapping;

use crate::centre::Faults;
use crate::world::{TOPIC, Weather, World};

#[test]
fn every_record_arrives_once_and_in_order_through_storms() {
    let (mut crashes, mut cuts, mut records) = (0, 0, 0);
    for seed in crate::seeds(0..40) {
        println!("seed {seed}");
        let world = World::after_storm(seed, PartitionMapping::Sticky);
        records += world.judge(&BTreeSet::new());
        crashes += world.crashes;
        cuts += world.cuts;
    }
    assert!(
        crashes > 300 && cuts > 300 && records > 100_000,
        "{crashes} {cuts} {records}"
    );
}

#[test]
fn in_calm_weather_a_batch_is_sent_once() {
    let weather = Weather {
        latency_ms: 30,
        ..Weather::CALM
    };
    let mut world = World::new(1, 1, weather, |_| {});
    world.start_appends(100);
    world.run_until(10_000);
    world.finish(20_000);
    world.judge(&BTreeSet::new());
    let status = world.mirror.status();
    assert_eq!(status.counters.batches, world.centre.produced_requests);
    assert_eq!(
        (status.counters.retries, status.counters.tail_checks),
        (0, 0)
    );
    assert_eq!(status.lanes[0].possible_duplicates, 0);
}

#[test]
fn a_refused_record_goes_to_the_dead_letters_and_blocks_nothing() {
    let mut world = World::new(3, 1, Weather::CALM, |_| {});
    let poison: BTreeSet<u64> = [17, 18, 250].into();
    world.centre.poison = poison.clone();
    for _ in 0..10 {
        world.append(0, 40);
    }
    world.run_until(60_000);
    world.finish(600_000);
    assert_eq!(world.judge(&poison), 397);
    assert_eq!(world.dead_letters.len(), 3);
    assert_eq!(world.mirror.status().lanes[0].dead_letters, 3);
}

#[test]
fn a_refused_record_is_put_aside_once_whatever_stands_before_it() {
    for (count, mapping) in [(1, PartitionMapping::Sticky), (9, PartitionMapping::Key)] {
        let mut world = World::new(3, 3, Weather::CALM, |options| options.mapping = mapping);
        // They came from here and are passed over.
        world.append_from(0, 20, [7; 8]);
        world.append(0, count);
        let last = 20 + count;
        world.centre.poison = [last].into();
        world.append(0, 5);
        world.run_until(60_000);
        world.finish(600_000);
        let seen = world.centre.seen(TOPIC);
        let mut offsets: Vec<i64> = seen.iter().map(|one| one.offset).collect();
        offsets.sort_unstable();
        let end = world.sources[&0].end;
        let poison = i64::try_from(last).expect("few") - 1;
        let expected = (20..end).filter(|offset| *offset != poison);
        assert_eq!(offsets, expected.collect::<Vec<i64>>(), "{mapping:?}");
        let lanes = world.mirror.status().lanes;
        let counted: u64 = lanes.iter().map(|lane| lane.dead_letters).sum();
        assert_eq!((world.dead_letters.len(), counted), (1, 1), "{mapping:?}");
    }
}

#[test]
fn old_timestamps_and_a_forgetful_centre_make_no_duplicates() {
    for seed in crate::seeds(0..15) {
        println!("seed {seed}");
        let mut world = World::new(seed, 2, Weather::STORM, |options| {
            options.batch_bytes = 3_000;
        });
        world.centre.faults = Faults {
            forget_producers: 400,
            ..Faults::BAD_DAY
        };
        world.write_old(48 * 3_600_000);
        world.start_appends(80);
        world.run_until(8_000);
        world.finish(900_000);
        world.judge(&BTreeSet::new());
    }
}

#[test]
fn without_the_right_to_look_possible_duplicates_are_counted() {
    let mut counted = 0;
    for seed in crate::seeds(0..20) {
        let mut world = World::new(seed, 1, Weather::STORM, |options| {
            options.batch_bytes = 3_000;
        });
        world.centre.may_read = false;
        world.start_appends(80);
        world.run_until(8_000);
        world.finish(900_000);
        // The centre forgets nobody here, so that resends are recognised all the same.
        world.judge(&BTreeSet::new());
        counted += world.mirror.status().lanes[0].possible_duplicates;
    }
    assert!(counted > 0);
}
