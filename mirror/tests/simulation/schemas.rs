//! Schema ids are translated for a central registry whose ids conflict with the gateway's.

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use mirror::PartitionMapping;
use mirror_policy::planted::{Bug, plant};
use mirror_state::schemas::SchemaOptions;

use crate::centre::Faults;
use crate::world::{TOPIC, Weather, World};

fn world(seed: u64, weather: Weather, mapping: PartitionMapping) -> World {
    let mut world = World::new(seed, 2, weather, |options| {
        (options.mapping, options.batch_bytes) = (mapping, 3_000);
        let (registry, topics) = ("registry".to_owned(), vec!["*".to_owned()]);
        options.schemas = Some(SchemaOptions { registry, topics });
    });
    world.registries.is_used = true;
    world
}

fn storm(seed: u64) {
    println!("seed {seed}");
    let is_by_key = seed & 1 == 1;
    let mapping = if is_by_key {
        PartitionMapping::Key
    } else {
        PartitionMapping::Sticky
    };
    let mut world = world(seed, Weather::STORM, mapping);
    (world.centre.faults, world.registries.deletions) = (Faults::BAD_DAY, 500);
    world.start_appends(40);
    world.run_until(30_000);
    world.finish(1_800_000);
    match is_by_key {
        true => world.judge_once(),
        false => drop(world.judge(&BTreeSet::new())),
    }
    world.judge_schemas();
}

#[test]
fn every_record_arrives_once_with_the_centres_id_over_cuts_and_crashes() {
    crate::seeds(0..12).for_each(storm);
}

/// One crash during the first registrations, each of which gives a new id.
fn crash_while_registering(seed: u64) {
    let weather = Weather {
        latency_ms: 40,
        ..Weather::CALM
    };
    let mut world = world(seed, weather, PartitionMapping::Sticky);
    world.registries.deletions = 1000;
    world.append(0, 10);
    while world.centre.produced_requests == 0 {
        world.step();
    }
    world.restart();
    world.append(0, 10);
    world.finish(60_000);
    world.judge_schemas();
}

#[test]
fn an_intent_before_its_mapping_is_found() {
    plant(Some(Bug::IntentBeforeMapping));
    let run = |seed| Some((seed, catch_unwind(|| crash_while_registering(seed)).err()?));
    let (seed, failure) = (0..100).find_map(run).expect("the planted bug is found");
    plant(None);
    crash_while_registering(seed);
    assert!(
        failure
            .downcast_ref::<String>()
            .expect("a message")
            .contains("has two ids")
    );
}

#[test]
fn a_refused_schema_holds_its_partition_at_its_first_record() {
    let mut world = world(3, Weather::CALM, PartitionMapping::Sticky);
    world.append(0, 30);
    world.append(1, 30);
    let refused = i32::try_from(world.registries.local.len()).expect("few") + 1;
    world.registries.refused = Some(refused);
    let mut count = 60;
    while !world.registries.local.contains(&refused) {
        world.append(0, 1);
        count += 1;
    }
    world.run_until(3_600_000);
    assert_eq!(world.centre.seen(TOPIC).len(), count - 1);
    assert!(world.has_warned(&format!(
        "schema {refused} has no id at the centre: HTTP 409"
    )));
    assert!(
        world.registries.requests < 40,
        "{}",
        world.registries.requests
    );
    world.registries.refused = None;
    world.finish(600_000);
    assert_eq!(world.judge(&BTreeSet::new()), count);
    world.judge_schemas();
}
