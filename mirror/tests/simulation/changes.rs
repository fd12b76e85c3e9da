//! Settings that change, and change back, by a reload or a crash.

use std::collections::BTreeSet;

use mirror::{Options, PartitionMapping};
use mirror_policy::topic_names::TargetName;
use mirror_state::origin::Site;

use crate::centre::{Centre, Faults};
use crate::random::Random;
use crate::seeds;
use crate::world::{TOPIC, Weather, World};

fn target(pattern: &str) -> impl FnOnce(&mut Options) {
    move |options| options.target = TargetName::new(pattern).expect("a pattern")
}

fn centre(host: &str) -> impl FnOnce(&mut Options) {
    move |options| host.clone_into(&mut options.bootstrap[0].host)
}

fn add_other_centre(world: &mut World) {
    let mut other = Centre::new(Random::new(1, 3), 3);
    (other.cluster_id, other.advertised_host) = ("other".to_owned(), "other".to_owned());
    world.strangers.insert("other".to_owned(), other);
}

/// Applies `change` again and again under load, with the number of the turn.
fn storm(seed: u64, change: impl Fn(&mut Options, usize)) -> World {
    println!("seed {seed}");
    let mut world = World::new(seed, 3, Weather::STORM, |options| {
        options.batch_bytes = 3_000;
        if seed.is_multiple_of(3) {
            options.mapping = PartitionMapping::Key;
        }
    });
    add_other_centre(&mut world);
    let mut random = Random::new(seed, 9);
    for partition in 0..3 {
        world.append(partition, 40);
    }
    world.finish(60_000);
    (world.weather, world.centre.faults) = (Weather::STORM, Faults::BAD_DAY);
    world.start_appends(200);
    world.cut();
    for turn in 1..=12 {
        let longest_ms = if random.below(3) == 0 { 30 } else { 2_500 };
        world.run_until(world.now_ms + random.below(longest_ms));
        match random.below(2) {
            0 => world.reconfigure(|options| change(options, turn)),
            _ => world.reload(random.below(100), |options| change(options, turn)),
        }
    }
    world.calm();
    world.run_until(world.now_ms + 5_000);
    world.finish(900_000);
    world
}

#[test]
fn every_target_gets_every_record_once() {
    let patterns = ["{topic}", "second", "third"];
    for seed in seeds(0..6) {
        let mut world = storm(seed, |options, turn| target(patterns[turn % 3])(options));
        world.judge_once();
        let values = |world: &World, topic| {
            let mut values = Vec::from_iter(world.centre.seen(topic).iter().map(|one| one.value));
            values.sort_unstable();
            values
        };
        for topic in &patterns[1..] {
            world.reload(0, target(topic));
            world.finish(60_000);
            assert!(values(&world, topic) == values(&world, TOPIC), "{topic}");
        }
        assert!(world.has_warned("all stored records are sent again"));
        world.assert_no_centre_loss();
    }
}

#[test]
fn a_centre_that_is_configured_again_has_no_hole_and_no_duplicate() {
    for seed in seeds(0..12) {
        storm(seed, |options, turn| {
            centre(["centre", "other"][turn % 2])(options)
        })
        .judge_once();
    }
}

#[test]
fn a_renamed_site_recognises_its_batches() {
    for seed in seeds(0..12) {
        let site = |turn| Site::new(&format!("site-{turn}"), [7; 8]).expect("a site");
        storm(seed, |options, turn| options.site = site(turn)).judge_once();
    }
}

#[test]
fn batches_are_recognised_across_changes_of_the_codec_and_the_headers() {
    use kafka_lite::record_batch::Compression::{Gzip, Zstd};
    use mirror_state::origin::HeaderFormat::{Binary, Text};
    for seed in seeds(0..12) {
        let world = storm(seed, |options, turn| {
            let (format, codec) = [(Binary, Zstd), (Text, Gzip)][turn % 2];
            options.site = options.site.clone().with_header_format(format);
            options.compression = codec;
        });
        world.judge_once();
    }
}

fn with_ten_records() -> World {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.finish(1_000);
    world
}

#[test]
fn what_a_new_centre_lacks_is_reported_until_the_old_one_returns() {
    let mut world = with_ten_records();
    add_other_centre(&mut world);
    for _ in 0..2 {
        world.reload(100, centre("other"));
        world.run_until(world.now_ms + 60_000);
        assert_eq!(world.mirror.status().lanes[0].centre_lost, Some(0..10));
        world.reload(100, centre("centre"));
        world.run_until(world.now_ms + 5_000);
        assert_eq!(world.judge(&BTreeSet::new()), 10);
    }
}

#[test]
fn a_replaced_centre_has_lost_its_records_and_one_that_the_site_has_left_has_not() {
    for (is_move, expected) in [(true, None), (false, Some(0))] {
        let mut world = with_ten_records();
        add_other_centre(&mut world);
        if is_move {
            world.reload(100, centre("other"));
        } else {
            world.centre = Centre::new(Random::new(1, 3), 3);
            world.centre.cluster_id = "rebuilt".to_owned();
            world.cut_once(1_000);
        }
        world.append(0, 10);
        for _ in 0..2 {
            world.run_until(world.now_ms + 60_000);
            assert_eq!(world.mirror.status().lanes[0].centre_lost, Some(0..10));
            assert_eq!(world.mirror.first_known_lost(World::key(0)), expected);
            world.reload(100, |_| {});
        }
    }
}

#[test]
fn records_that_expired_while_another_target_got_them_are_a_gap() {
    let mut world = with_ten_records();
    world.reload(100, target("other"));
    world.append(0, 10);
    world.finish(5_000);
    world.trim(0, 20);
    world.reload(100, target("{topic}"));
    world.append(0, 1);
    world.finish(5_000);
    assert_eq!(world.seen_with_gaps().1, [(20, (10, 20))]);
}
