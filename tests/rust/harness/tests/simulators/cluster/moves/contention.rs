//! All nodes read and change the catalog at once, under every fault and without other load.

use std::rc::Rc;

use replication::planted::Bug;

use super::new_world;
use super::operator::{begin, finish};
use crate::cluster::scenario::{Scenario, ms};
use crate::cluster::two_gateways::{DEFAULT_SEEDS, run_seeds};
use crate::cluster::world::World;
use crate::cluster::{Run, corruption, planted, play};

fn simulate(seed: u64, is_traced: bool) -> Run {
    let scenario = Scenario::new(seed);
    corruption::IS_ENABLED.set(seed % 2 == 1);
    let members = scenario.nodes;
    let world = new_world(scenario, members, 400, is_traced);
    play(&world, story(world.clone()))
}

async fn story(world: Rc<World>) {
    world.is_loaded.set(false);
    begin(&world).await;
    world.spawn(crate::cluster::faults::run);
    corruption::start(&world);
    world.sleep(ms(15_000)).await;
    finish(&world).await;
}

#[test]
fn competing_changes_of_the_catalog_are_made_one_after_another() {
    let required = [
        "changes of unknown outcome",
        "repeated plans",
        "replayed catalogs",
    ];
    run_seeds(simulate, &required);
}

#[test]
fn the_planted_bugs_of_the_controller_are_found() {
    let bugs = [
        (Bug::ControllerAppendsStalePlan, "[catalog plan]", 1),
        (Bug::ControllerSkipsConfirmation, "[catalog stale]", 35),
        (Bug::ControllerRetriesUnknown, "[catalog refusal]", 136),
        (Bug::ControllerReplaysUncommitted, "[catalog apply]", 8),
    ];
    planted::assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
