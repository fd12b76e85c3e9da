//! A majority is lost for good. One survivor takes over, under faults, and grows to three again.

use std::rc::Rc;

use super::{run_seeds, upgrade};
use crate::cluster::node::{Ending, Hosted};
use crate::cluster::operator::{self, Placement};
use crate::cluster::scenario::{Scenario, ms};
use crate::cluster::story::{PATIENCE, converge, produce_more, wait_until};
use crate::cluster::world::World;
use crate::cluster::{Run, faults, play};

const SURVIVOR: usize = 1;
const NEW_NODES: [usize; 2] = [3, 4];

fn simulate(seed: u64, is_traced: bool, founders: [Vec<usize>; 3]) -> Run {
    let mut scenario = Scenario::new(seed);
    (scenario.nodes, scenario.moves_replicas) = (5, true);
    let has_standby = founders.iter().all(|nodes| nodes.len() == 1);
    for (plan, founders) in scenario.partitions.iter_mut().zip(founders) {
        plan.founders = founders;
    }
    let world = World::of(scenario, is_traced);
    play(&world, run(world.clone(), has_standby))
}

async fn run(world: Rc<World>, has_standby: bool) {
    world.is_clustered.set(true);
    for number in 0..world.nodes.len() {
        world.spawn(|world| async move { world.nodes[number].supervise(&world).await });
    }
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    world.spawn(faults::run);
    if has_standby {
        world.site.standby.set(Some(upgrade::run(&world).await));
        place_all(&world, &[0, SURVIVOR]);
    }
    world.sleep(world.between_ms(3000, 8000)).await;
    lose_majority(&world).await;
    take_over(&world).await;
    heal(&world).await;
    restart_producers(&world).await;
    produce_more(&world, PATIENCE, 1, |_| true).await;

    world.is_healing.set(false);
    world.is_loaded.set(true);
    world.spawn(faults::run);
    place_all(&world, &[SURVIVOR, NEW_NODES[0], NEW_NODES[1]]);
    world.sleep(world.between_ms(2000, 6000)).await;
    heal(&world).await;
    produce_more(&world, PATIENCE, 1, |_| true).await;
    converge(&world).await;
}

fn place_all(world: &Rc<World>, nodes: &[usize]) {
    for partition in 0..world.models.len() {
        operator::place(world, partition, Placement::of(nodes));
    }
}

/// The survivor's replicas, if all are open.
fn replicas(world: &World) -> Option<Vec<Rc<Hosted>>> {
    let partitions = 0..world.models.len();
    partitions
        .map(|one| world.nodes[SURVIVOR].hosted(one))
        .collect()
}

/// Ends the old nodes, and makes what the survivor has flushed the true history.
async fn lose_majority(world: &Rc<World>) {
    for node in [0, 2] {
        world.site.bar(node);
        world.nodes[node].crash(Ending::Kill, ms(1));
        for other in 0..world.nodes.len() {
            world.link(node, other).set_blocked(true);
        }
    }
    world.is_loaded.set(false);
    for producer in &world.producers {
        producer.restart(0);
    }
    world.site.standby.set(None);
    world.sleep(ms(3000)).await;
    place_all(world, &[SURVIVOR]);
    let is_flushed = |hosted: &Rc<Hosted>| {
        let last = hosted.replica.log().next_index() - 1;
        let indexes =
            |raft: &replication::Raft| (raft.log().last_index().0, raft.log().persisted_index().0);
        hosted.replica.with_raft(indexes) == (last, last)
    };
    wait_until(
        world,
        PATIENCE * 4,
        "the survivor's logs are flushed",
        || replicas(world).is_some_and(|all| all.iter().all(is_flushed)),
    )
    .await;
    for hosted in replicas(world).unwrap() {
        let mut model = world.models[hosted.partition].borrow_mut();
        if model.keep_only(SURVIVOR, hosted.replica.log()) > 0 {
            world.count("recoveries that lose records");
        }
    }
}

/// What the daemon does, again after each start, until it is complete.
async fn take_over(world: &Rc<World>) {
    let deadline = world.now() + PATIENCE * 4;
    while world.counted("recoveries") == 0 {
        assert!(
            world.now() < deadline,
            "[progress] the recovery does not end"
        );
        if let Some(all) = replicas(world) {
            let there = world.clone();
            world.nodes[SURVIVOR].executor().spawn(async move {
                let waiting = all.iter().filter(|one| !one.replica.force_sole_voter());
                if waiting.count() == 0 {
                    there.report("recoveries", SURVIVOR);
                } else if there.happens(30) {
                    there.report("interrupted recoveries", SURVIVOR);
                    faults::cause(&there, faults::Fault::PowerCutInWrite, SURVIVOR);
                }
            });
        }
        world.sleep(world.between_ms(1, 200)).await;
    }
}

async fn heal(world: &World) {
    world.is_healing.set(true);
    wait_until(world, PATIENCE, "the faults end", || {
        let is_up = |node: &usize| world.nodes[*node].process().is_some();
        is_up(&SURVIVOR) && NEW_NODES.iter().all(is_up) && world.active_faults.get() == 0
    })
    .await;
}

/// The producers go on after the last of their batches that has survived.
async fn restart_producers(world: &World) {
    world.sleep(ms(5000)).await;
    wait_until(
        world,
        PATIENCE,
        "the survivor has committed its logs",
        || {
            let is_committed = |hosted: &Rc<Hosted>| {
                let view = hosted.view();
                view.is_ready && view.high_watermark == view.log_end
            };
            replicas(world).is_some_and(|all| all.iter().all(is_committed))
        },
    )
    .await;
    for (number, producer) in world.producers.iter().enumerate() {
        let model = world.models[producer.partition].borrow();
        producer.restart(model.next_sequences.get(&number).copied().unwrap_or(0));
    }
}

#[test]
fn a_standby_is_promoted_after_a_rolling_upgrade() {
    let simulate = |seed, is_traced| simulate(seed, is_traced, [vec![0], vec![0], vec![0]]);
    run_seeds(simulate, &["installed releases", "recoveries"]);
}

#[test]
fn one_survivor_of_three_becomes_a_cluster_again() {
    // The survivor has no replica of the last partition.
    let simulate =
        |seed, is_traced| simulate(seed, is_traced, [vec![0, 1, 2], vec![1, 2, 0], vec![0]]);
    run_seeds(simulate, &["recoveries that lose records", "recoveries"]);
}
