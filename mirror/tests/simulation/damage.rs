//! Records that the gateway's disk has lost are announced as a gap, and all others arrive.

use std::collections::BTreeSet;

use crate::world::{Weather, World};

#[test]
fn lost_offsets_are_announced_with_the_next_record() {
    let mut world = World::cut_behind_ten_records();
    for _ in 0..5 {
        world.append(0, 10);
    }
    let mut image = world.back_up();
    for offset in [20, 30, 50] {
        image.lose_batch(offset);
    }
    world.restore(image);
    world.calm();
    world.run_until(120_000);
    let lane = world.mirror.status().lanes[0].clone();
    assert_eq!((lane.missing_records, lane.lag_records()), (30, 0));
    world.restart();
    world.append(0, 1);
    world.finish(600_000);
    let (offsets, gaps) = world.seen_with_gaps();
    assert_eq!(offsets, Vec::from_iter((0..20).chain(40..50).chain([60])));
    assert_eq!(gaps, [(40, (20, 40)), (60, (50, 60))]);
    assert_eq!(world.mirror.status().lanes[0].missing_records, 30);
}

/// With odd seeds the latest progress is lost too.
#[test]
fn a_loss_within_a_batch_in_flight_costs_no_other_record() {
    for seed in crate::seeds(0..16) {
        println!("seed {seed}");
        let mut world = World::new(seed, 1, Weather::CALM, |_| {});
        world.start_appends(60);
        world.run_until(800);
        let older = world.back_up().journal;
        world.run_until(1_000 + seed * 37 % 700);
        world.append(0, 1);
        let mut image = world.back_up();
        let lost = image.lose_batch(world.mirror.status().lanes[0].cursor);
        if seed % 2 == 1 {
            image.journal = older;
        }
        world.restore(image);
        world.append(0, 1);
        world.finish(900_000);
        let (offsets, lane) = (world.seen_with_gaps().0, &world.mirror.status().lanes[0]);
        let seen = BTreeSet::from_iter(offsets.iter().copied());
        let absent = Vec::from_iter((0..lane.high_watermark).filter(|one| !seen.contains(one)));
        assert!(absent.iter().all(|one| lost.contains(one)), "{absent:?}");
        assert!(absent.len() as u64 <= lane.missing_records, "{lane:?}");
        assert!(seen.len() == offsets.len() || lane.possible_duplicates > 0);
    }
}
