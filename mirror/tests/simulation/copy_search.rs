//! The search for another copy of the data directory finds a restored image, and never the gateway.

use mirror::{Options, PartitionMapping};
use mirror_policy::topic_names::TargetName;

use crate::random::Random;
use crate::seeds;
use crate::world::{TOPIC, Weather, World};

fn finds_copy(world: &mut World) -> bool {
    world.mirror.search_for_copy(&world.now());
    world.carry_out();
    world.run_while(world.now_ms + 600_000, |world| {
        world.mirror.is_searching_for_copy()
    });
    assert!(!world.mirror.is_searching_for_copy());
    world.mirror.found_copy_ms().is_some()
}

fn with_ten_records() -> World {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.finish(1_000);
    world
}

fn change(options: &mut Options, random: &mut Random) {
    match random.below(6) {
        0 => options.target = TargetName::new("second").expect("a pattern"),
        1 => options.target = TargetName::default(),
        2 => (options.mapping, options.rekeys) = (PartitionMapping::Key, true),
        _ => {}
    }
}

#[test]
fn no_reload_or_restart_with_unconfirmed_batches_shows_a_copy() {
    for seed in seeds(0..4) {
        let mut random = Random::new(seed, 9);
        let mut world = World::new(seed, 2, Weather::CALM, |_| {});
        for turn in 0..20 {
            for partition in 0..2 {
                world.append(partition, random.between(1, 20));
            }
            let stored_count = world.centre.seen(TOPIC).len();
            world.run_while(world.now_ms + 2_000, |world| {
                world.centre.seen(TOPIC).len() == stored_count
            });
            world.cut_for(random.below(3_000));
            for _ in 0..random.between(1, 3) {
                match random.below(4) {
                    0 => world.restart(),
                    _ => world.reload(20, |options| change(options, &mut random)),
                }
            }
            assert!(!finds_copy(&mut world), "seed {seed}, turn {turn}");
        }
    }
}

#[test]
fn a_mirror_without_progress_does_not_take_the_records_of_its_predecessor_for_a_copy() {
    let mut world = with_ten_records();
    world.journal.clear();
    world.reload(0, |_| {});
    assert!(!finds_copy(&mut world));
}

#[test]
fn an_image_is_found_also_after_new_records_and_a_reload() {
    for is_reloaded in [false, true] {
        let mut world = with_ten_records();
        let image = world.back_up();
        world.append(0, 3);
        world.finish(10_000);
        world.go_offline(30_000);
        world.restore(image);
        world.append(0, 20);
        world.run_until(world.now_ms + 5_000);
        if is_reloaded {
            world.reload(100, |_| {});
        }
        assert!(finds_copy(&mut world), "reloaded: {is_reloaded}");
    }
}

fn rename(world: &mut World, name: &str) {
    world.reload(100, |options| name.clone_into(&mut options.name));
}

#[test]
fn a_renamed_mirror_accounts_for_what_it_has_sent_under_each_name() {
    let mut world = with_ten_records();
    let mut first_name = String::new();
    world.reload(100, |options| first_name.clone_from(&options.name));
    world.restart();
    rename(&mut world, "second");
    world.append(0, 5);
    world.run_until(world.now_ms + 60_000);
    assert_eq!(world.centre.seen(TOPIC).len(), 10 + 15);
    assert_eq!(world.mirror.status().counters.conflicts, 0);

    world.go_offline(30_000);
    rename(&mut world, &first_name);
    assert!(!finds_copy(&mut world));
    world.run_until(world.now_ms + 60_000);
    assert_eq!(world.mirror.status().counters.conflicts, 0);
}
