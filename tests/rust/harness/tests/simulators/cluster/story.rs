//! The course of a run: one node alone, then a cluster, both under load and faults. After healing
//! come progress, convergence, sleep, and a failover out of that sleep.

use std::rc::Rc;
use std::time::Duration;

use test_sim::disk::Loss;

use crate::cluster::node::{Ending, Hosted};
use crate::cluster::scenario::{GROWING_PARTITION, ms, node_id};
use crate::cluster::transactions::FIRST_PRODUCER_ID;
use crate::cluster::world::World;
use crate::cluster::{audit, damage, faults, fence, operator};

/// The time that a healed cluster has for each step. It is virtual, so a busy machine cannot
/// exceed it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// From the death of a sleeping leader to the next: one silent second, and a few elections.
const FAILOVER_MAX: Duration = Duration::from_secs(8);

pub(crate) async fn run(world: Rc<World>) {
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    fence::start(&world);
    disturb(&world).await;
    damage::wait_for_strikes(&world).await;
    heal(&world).await;
    converge(&world).await;
    fall_asleep(&world).await;
    fail_over(&world).await;
    converge(&world).await;
    fall_asleep(&world).await;
}

pub(crate) async fn disturb(world: &Rc<World>) {
    let start = |number: usize| {
        world.spawn(|world| async move { world.nodes[number].supervise(&world).await });
    };
    let founder = world.scenario.partitions[GROWING_PARTITION].founders[0];
    start(founder);
    world.spawn(faults::run);
    world.sleep(world.between_ms(1000, 4000)).await;
    world.is_clustered.set(true);
    world.nodes[founder].crash(Ending::Kill, ms(1));
    for number in (0..world.nodes.len()).filter(|number| *number != founder) {
        start(number);
    }
    world.spawn(faults::run);
    world.sleep(world.between_ms(1, 2000)).await;
    operator::grow(world);
    world.spawn(operator::run);
    crate::cluster::corruption::start(world);
    for _ in 0..2 {
        world.sleep(world.between_ms(3000, 6000)).await;
        if world.happens(40) {
            // Faults also strike groups that sleep.
            world.is_loaded.set(false);
            world.sleep(world.between_ms(2000, 5000)).await;
            world.is_loaded.set(true);
        }
    }
}

pub(crate) async fn heal(world: &World) {
    world.is_healing.set(true);
    // Without load nothing but the protocol itself repairs what the faults have left.
    world.is_loaded.set(world.happens(50));
    wait_until(world, PATIENCE, "the faults end", || {
        let is_up = world.nodes.iter().all(|node| node.process().is_some());
        is_up && world.active_faults.get() == 0
    })
    .await;
    world.note(format_args!("healed"));
    if !world.is_loaded.get() {
        converge(world).await;
    }
    produce_more(world, PATIENCE, 1, |_| true).await;
}

/// Waits until each producer of the chosen partitions has `count` more batches acknowledged.
pub(crate) async fn produce_more(
    world: &World,
    patience: Duration,
    count: u64,
    is_chosen: impl Fn(usize) -> bool,
) {
    let producers = world
        .producers
        .iter()
        .filter(|one| is_chosen(one.partition));
    let goals: Vec<_> = producers
        .map(|one| (one, one.acknowledged() + count))
        .collect();
    world.is_loaded.set(true);
    wait_until(world, patience, "the producers get batches in", || {
        goals
            .iter()
            .all(|(producer, goal)| producer.acknowledged() >= *goal)
    })
    .await;
    world.is_loaded.set(false);
}

pub(crate) async fn converge(world: &World) {
    wait_until(world, PATIENCE, "all batches are acknowledged", || {
        world.producers.iter().all(|producer| producer.is_idle())
    })
    .await;
    for partition in 0..world.models.len() {
        let what = format!("the replicas of p{partition} are as wanted, in sync and equal");
        wait_until(world, PATIENCE, &what, || is_converged(world, partition)).await;
        for hosted in members(world, partition).unwrap() {
            while !audit::read_and_compare(world, &hosted, 0).await {
                world.sleep(ms(100)).await;
            }
            check_producers(world, &hosted);
        }
    }
}

/// The wanted replicas, if all are open.
fn members(world: &World, partition: usize) -> Option<Vec<Rc<Hosted>>> {
    let placement = world.placements[partition].borrow();
    let nodes = placement.nodes();
    nodes
        .map(|node| world.nodes[node].hosted(partition))
        .collect()
}

pub(crate) fn is_converged(world: &World, partition: usize) -> bool {
    let (Some(leader), Some(members)) = (world.leader_of(partition), members(world, partition))
    else {
        return false;
    };
    let placement = world.placements[partition].borrow();
    let ids = |nodes: &[usize]| nodes.iter().copied().map(node_id).collect();
    let wanted = replication::VoterSet::new(ids(&placement.voters), ids(&placement.learners));
    let (wanted, leading) = (wanted.unwrap(), leader.view());
    let status = leader.replica.status();
    let is_equal = |hosted: &Rc<Hosted>| {
        let view = hosted.view();
        view.voters == wanted
            && hosted.waiting.get() == 0
            && hosted.replica.leader() == Some(node_id(leader.node))
            && (view.log_start == leading.log_start || hosted.replica.is_witness())
            && view.next_index == leading.next_index
            && view.high_watermark == leading.log_end
    };
    status.is_some_and(|status| wanted.voters().iter().all(|id| status.in_sync.contains(id)))
        && members.iter().all(is_equal)
}

/// Each replica would recognise the next retry of each producer, if it became the leader.
fn check_producers(world: &World, hosted: &Hosted) {
    let model = world.models[hosted.partition].borrow();
    let known = hosted.replica.log().describe_producers(0).into_iter();
    let known = known.filter(|one| one.producer_id < FIRST_PRODUCER_ID);
    let known = known.map(|one| {
        (
            usize::try_from(one.producer_id).unwrap(),
            one.last_sequence + 1,
        )
    });
    let known: std::collections::BTreeMap<usize, i32> = known.collect();
    assert!(
        known == model.next_sequences,
        "[sequence] {hosted:?} expects {known:?}, committed is {:?}",
        model.next_sequences
    );
}

async fn fall_asleep(world: &World) {
    for (partition, placement) in world.placements.iter().enumerate() {
        for process in world.nodes.iter().filter_map(|node| node.process()) {
            // A replica that was removed may never hear of it.
            if placement.borrow().nodes().all(|node| node != process.node) {
                process.close(partition);
            }
        }
    }
    let last_activity = std::cell::Cell::new((world.counted("frames"), world.now()));
    wait_until(world, PATIENCE, "all groups sleep", || {
        let mut processes = world.nodes.iter().map(|node| node.process().unwrap());
        let is_awake = processes.any(|process| process.groups.stats().awake > 0);
        if is_awake || world.counted("frames") != last_activity.get().0 {
            last_activity.set((world.counted("frames"), world.now()));
        }
        // Longer than any election timeout.
        world.now() - last_activity.get().1 > ms(4000)
    })
    .await;
    for partition in 0..world.models.len() {
        let is_converged = is_converged(world, partition);
        assert!(is_converged, "[progress] p{partition} sleeps too early");
    }
    world.count("sleeping clusters");
}

/// What happens to the node of a sleeping leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    Restart,
    Crash(Ending),
    Pause,
    Blocked { incoming: bool, outgoing: bool },
    FullDisk,
}

const OUTAGES: [Outage; 8] = [
    Outage::Restart,
    Outage::Crash(Ending::Kill),
    Outage::Crash(Ending::PowerCut(Loss::Torn)),
    Outage::Pause,
    Outage::Blocked {
        incoming: true,
        outgoing: true,
    },
    Outage::Blocked {
        incoming: true,
        outgoing: false,
    },
    Outage::Blocked {
        incoming: false,
        outgoing: true,
    },
    Outage::FullDisk,
];

/// One node fails while all groups sleep. The others go on without it.
async fn fail_over(world: &World) {
    let has_majority = |partition: usize| world.placements[partition].borrow().voters.len() >= 3;
    let Some(partition) = (0..world.models.len()).find(|partition| has_majority(*partition)) else {
        return;
    };
    let old = world.leader_of(partition).unwrap();
    let (node, term) = (old.node, old.replica.term());
    // In turn, so that a few seeds meet them all.
    let outage = OUTAGES[usize::try_from(world.scenario.seed).unwrap() % OUTAGES.len()];
    drop(old);
    world.note(format_args!("{outage:?} at n{node}"));
    set_outage(world, node, outage, true);
    // Only an append shows that a disk is full. In the other cases no client wakes the group.
    if outage != Outage::FullDisk {
        wait_until(world, FAILOVER_MAX, "a sleeping group fails over", || {
            let leader = world.leader_of(partition);
            leader.is_some_and(|leader| leader.replica.term() > term)
        })
        .await;
        world.count("failovers from sleep");
    }
    let count = if outage == Outage::FullDisk { 30 } else { 2 };
    produce_more(world, PATIENCE, count, has_majority).await;
    set_outage(world, node, outage, false);
    let is_up = || world.nodes[node].process().is_some();
    wait_until(world, PATIENCE, "the node starts", is_up).await;
}

fn set_outage(world: &World, number: usize, outage: Outage, is_on: bool) {
    let node = &world.nodes[number];
    match outage {
        Outage::Restart if is_on => node.crash(Ending::Kill, ms(1)),
        Outage::Crash(ending) if is_on => node.crash(ending, FAILOVER_MAX + ms(4000)),
        Outage::Restart | Outage::Crash(_) => {}
        Outage::Pause => node.executor().set_paused(is_on),
        Outage::Blocked { incoming, outgoing } => {
            for other in (0..world.nodes.len()).filter(|other| *other != number) {
                if incoming {
                    world.link(other, number).set_blocked(is_on);
                }
                if outgoing {
                    world.link(number, other).set_blocked(is_on);
                }
            }
        }
        Outage::FullDisk => {
            node.disk().leave_room(is_on.then_some(0));
            node.process().unwrap().engine.handle_space_freed();
        }
    }
}

pub(crate) async fn wait_until(
    world: &World,
    patience: Duration,
    what: &str,
    is_done: impl Fn() -> bool,
) {
    let deadline = world.now() + patience;
    world.note(format_args!("waiting until {what}"));
    while !is_done() {
        assert!(
            world.now() < deadline,
            "[progress] not within {patience:?}: {what}\n{}",
            describe(world)
        );
        world.sleep(ms(50)).await;
    }
}

pub(crate) fn describe(world: &World) -> String {
    let mut lines = Vec::new();
    for (partition, placement) in world.placements.iter().enumerate() {
        lines.push(format!(
            "p{partition} is wanted on {:?}",
            placement.borrow()
        ));
        for hosted in world.nodes.iter().filter_map(|node| node.hosted(partition)) {
            let (view, status) = (hosted.view(), hosted.replica.status());
            let (leader, waiting) = (hosted.replica.leader(), hosted.waiting.get());
            let suspect = hosted.replica.suspect_status();
            lines.push(format!(
                "  {hosted:?} {view}, {leader:?}, {status:?}, {suspect:?}, {waiting} waiting"
            ));
        }
    }
    for process in world.nodes.iter().filter_map(|node| node.process()) {
        lines.push(format!("n{}: {:?}", process.node, process.groups.stats()));
    }
    lines.join("\n")
}
