//! Runs in which the real catalog and its planners decide where replicas are: nodes die for good
//! and are replaced, join, are drained and removed, and partitions are reassigned and cancelled,
//! all under the other faults. A node deletes the log of a partition that has left it.
//!
//! The controller's log is a list of snapshots, which each node applies in order and late.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::control::{JoinRequest, Operation, admit, finish_removals, plan_operation};
use cluster::{Members, voters_version};
use kafka_lite::catalog::{
    Applied, Availability, Catalog, CatalogSnapshot, Command, FinishedMove, NodeRegistration,
    PartitionAssignment, Planner, Replica, Topic,
};
use kafka_lite::topic_config::ConfigMap;
use replication::planted::{Bug, plant};

use crate::node::{Ending, Process};
use crate::operator::Placement;
use crate::scenario::{Scenario, log_key, ms, node_id};
use crate::signal::{Signal, unless};
use crate::world::{Counters, World};
use crate::{Run, faults, play, story};

/// The first members, and all machines that a run may use.
const MEMBERS: usize = 3;
const MACHINES: usize = 6;

const TOPIC: &str = "sim";
const PATIENCE: Duration = Duration::from_secs(60);
const DEFAULT_SEEDS: std::ops::Range<u64> = 0..3;
/// A run has six machines, so it takes only the first seeds of a long range.
const SEEDS_MAX: usize = 150;

pub(crate) struct Moves {
    catalog: RefCell<Catalog>,
    /// The catalog after each change.
    history: RefCell<Vec<Arc<CatalogSnapshot>>>,
    machines: Vec<Machine>,
    machines_used: Cell<usize>,
}

#[derive(Default)]
struct Machine {
    /// Its position in the history, which survives a crash.
    applied: Cell<usize>,
    is_retired: Cell<bool>,
    retired: Signal,
}

impl Moves {
    fn new(scenario: &Scenario) -> Self {
        let mut catalog = Catalog::new();
        for number in 0..MEMBERS {
            let request = join_request(number, u16::try_from(number).unwrap());
            let admission = admit(&catalog, &ConfigMap::new(), &request, &[]).unwrap();
            for command in &admission.commands {
                catalog.apply(command);
            }
        }
        let partitions = scenario.partitions.iter().map(|plan| {
            let replicas = plan.founders.iter().map(|node| Replica {
                node_id: id(*node),
                shard: 0,
            });
            PartitionAssignment {
                replicas: replicas.collect(),
            }
        });
        catalog.apply(&Command::CreateTopic {
            name: TOPIC.to_owned(),
            topic_id: log_key(0).topic_id,
            partitions: partitions.collect(),
            configs: ConfigMap::new(),
        });
        Self {
            history: RefCell::new(vec![catalog.snapshot()]),
            catalog: RefCell::new(catalog),
            machines: (0..MACHINES).map(|_| Machine::default()).collect(),
            machines_used: Cell::new(MEMBERS),
        }
    }

    fn view(&self) -> Arc<CatalogSnapshot> {
        self.catalog.borrow().snapshot()
    }
}

fn id(number: usize) -> i32 {
    i32::try_from(number).unwrap()
}

fn number(node_id: i32) -> usize {
    usize::try_from(node_id).unwrap()
}

fn moves(world: &World) -> &Moves {
    world.moves.as_ref().unwrap()
}

fn topic(view: &CatalogSnapshot) -> &Topic {
    view.topic(TOPIC).unwrap()
}

fn join_request(machine: usize, rpc_port: u16) -> JoinRequest {
    JoinRequest {
        registration: NodeRegistration {
            node_id: id(machine),
            incarnation: [u8::try_from(machine).unwrap(); 16],
            shards: 1,
            kafka_host: TOPIC.to_owned(),
            kafka_port: 0,
            rpc_host: TOPIC.to_owned(),
            rpc_port,
            rack: Some((machine & 1).to_string()),
        },
        is_id_required: true,
        replicas_max: 100,
        is_witness: false,
    }
}

fn commit(world: &World, commands: &[Command]) {
    let moves = moves(world);
    for command in commands {
        world.note(format_args!("catalog: {command:?}"));
        let applied = moves.catalog.borrow_mut().apply(command);
        assert!(
            !matches!(applied, Applied::Rejected(_)),
            "[catalog] {applied:?}"
        );
    }
    moves.catalog.borrow().check_invariants();
    let view = moves.view();
    for (placement, target) in world.placements.iter().zip(topic(&view).partitions.iter()) {
        let voters: Vec<usize> = target.node_ids().into_iter().map(number).collect();
        placement.replace(Placement::of(&voters));
    }
    if !commands.is_empty() {
        moves.history.borrow_mut().push(view);
    }
}

/// What the daemon does with the catalog, from the start of a process.
pub(crate) fn start(world: &Rc<World>, process: &Rc<Process>) {
    let executor = &process.executor;
    executor.spawn(follow(world.clone(), process.clone()));
    executor.spawn(report_moves(world.clone(), process.clone()));
}

async fn follow(world: Rc<World>, process: Rc<Process>) {
    let moves = moves(&world);
    let applied = &moves.machines[process.node].applied;
    loop {
        let view = moves.history.borrow()[applied.get()].clone();
        apply(&world, &process, &view).await;
        while applied.get() + 1 == moves.history.borrow().len() {
            world.sleep(ms(50)).await;
        }
        world.sleep(world.spread_ms(1000)).await;
        applied.set(applied.get() + 1);
    }
}

async fn apply(world: &Rc<World>, process: &Process, view: &CatalogSnapshot) {
    let (topic, own) = (topic(view), id(process.node));
    for partition in 0..world.models.len() {
        if topic.holders(id(partition)).all(|one| one.node_id != own) {
            continue;
        }
        let wanted = Members::of_partition(topic, id(partition), own);
        if let Some(hosted) = world.nodes[process.node].hosted(partition) {
            hosted.replica.set_members(wanted);
            continue;
        }
        if process.engine.log(log_key(partition)).is_none()
            && world.models[partition].borrow_mut().forget(process.node)
        {
            world.report("returned replicas", (partition, own));
        }
        process.open(world, partition, wanted);
    }
    process.groups.set_catalog_version(view.version());
    let nodes = view.nodes().keys().copied();
    let drained = nodes.filter(|node| view.availability(*node) != Availability::Active);
    let drained = drained.map(|node| node_id(number(node))).collect();
    process.groups.set_drained_nodes(drained);
    for partition in 0..world.models.len() {
        let log = process.engine.log(log_key(partition));
        let is_current = log.is_some_and(|log| voters_version(&log) <= view.version());
        if is_current && topic.has_left(id(partition), own) {
            world.report("deleted replicas", (partition, own));
            process.close(partition);
            world.models[partition]
                .borrow_mut()
                .allow_deletion(process.node);
            if process.engine.delete_log(log_key(partition)).await.is_err() {
                // The next start tries again.
                process.executor.stop();
                std::future::pending::<()>().await;
            }
        }
    }
}

async fn report_moves(world: Rc<World>, process: Rc<Process>) {
    loop {
        world.sleep(ms(200)).await;
        for partition in 0..world.models.len() {
            let Some(hosted) = world.nodes[process.node].hosted(partition) else {
                continue;
            };
            let Some((moving, term)) = hosted.replica.completed_move() else {
                continue;
            };
            world.sleep(world.spread_ms(500)).await;
            world.count("reported moves");
            let finished = Command::FinishMoves {
                topic_id: log_key(0).topic_id,
                partitions: vec![FinishedMove {
                    partition: id(partition).unsigned_abs(),
                    changed_at: moving.changed_at,
                    term,
                }],
            };
            commit(&world, &[finished]);
            hosted.replica.transfer_to_preferred();
            let applied = &moves(&world).machines[process.node].applied;
            let end = moves(&world).history.borrow().len();
            while applied.get() + 1 < end {
                world.sleep(ms(50)).await;
            }
        }
    }
}

fn switch_on(world: &Rc<World>, machine: usize) {
    world.spawn(|world| async move {
        let retired = moves(&world).machines[machine].retired.wait();
        unless(retired, world.nodes[machine].supervise(&world)).await;
    });
}

fn switch_off(world: &World, machine: usize) {
    let state = &moves(world).machines[machine];
    if !state.is_retired.replace(true) {
        state.retired.raise();
        world.nodes[machine].crash(Ending::Kill, ms(1000));
    }
}

fn nodes_down(world: &World) -> Vec<i32> {
    let is_down = |machine: &usize| world.nodes[*machine].process().is_none();
    (0..MACHINES).filter(is_down).map(id).collect()
}

/// Starts the next machine with an empty disk at this address.
fn join(world: &Rc<World>, rpc_port: u16) {
    let moves = moves(world);
    let machine = moves.machines_used.replace(moves.machines_used.get() + 1);
    let (request, down) = (join_request(machine, rpc_port), nodes_down(world));
    let admission = admit(&moves.catalog.borrow(), &ConfigMap::new(), &request, &down).unwrap();
    match admission.replaces {
        Some(replaced) => world.report("replacements", (replaced, machine)),
        None => world.report("added nodes", machine),
    }
    commit(world, &admission.commands);
    switch_on(world, machine);
}

/// Destroys a node whose loss every partition survives, and replaces it.
async fn replace(world: &Rc<World>, node: i32) {
    let view = moves(world).view();
    let mut partitions = topic(&view).partitions.iter();
    if view.moves_count() > 0 || partitions.any(|one| one.has_node(node) && one.replicas.len() < 3)
    {
        return;
    }
    switch_off(world, number(node));
    world.sleep(world.between_ms(1, 2000)).await;
    join(world, view.nodes()[&node].rpc_port);
}

/// Moves a partition to random nodes, or cancels its move.
fn reassign(world: &World, view: &CatalogSnapshot) {
    let mut unused: Vec<i32> = view.staying_nodes().collect();
    let count = unused.len().min(*world.choose(&[1, 2, 3, 3, 3, 4]));
    let drawn = (0..count).map(|_| unused.swap_remove(world.between(0, unused.len() - 1)));
    let node_ids: Vec<i32> = drawn.collect();
    let partition = id(world.between(0, world.models.len() - 1));
    let is_cancelled = topic(view).moving(partition).is_some() && world.happens(50);
    let planned = {
        let (catalog, none) = (moves(world).catalog.borrow(), ConfigMap::new());
        let planner = Planner::new(&catalog, view.layers(0, &none));
        let mut planner = planner.with_nodes_down(&nodes_down(world));
        match is_cancelled {
            true => planner.cancel_move(TOPIC, partition),
            false => planner.reassign(TOPIC, partition, &node_ids),
        }
    };
    match planned {
        Ok(command) => {
            world.count(if is_cancelled {
                "cancelled moves"
            } else {
                "reassignments"
            });
            commit(world, &[command]);
        }
        Err(fault) => world.report("refusals", fault),
    }
}

fn operate(world: &World, what: &'static str, operation: &Operation) {
    let planned = plan_operation(
        &moves(world).catalog.borrow(),
        0,
        &nodes_down(world),
        operation,
    );
    match planned {
        Ok(plan) => {
            world.report(what, operation);
            commit(world, &plan.commands);
        }
        Err(reason) => world.report("refusals", reason),
    }
}

async fn run_operator(world: &Rc<World>) {
    world.sleep(world.between_ms(100, 1500)).await;
    let view = moves(world).view();
    let members: Vec<i32> = view.staying_nodes().collect();
    let (node, used) = (*world.choose(&members), moves(world).machines_used.get());
    let transfer = Operation::Transfer {
        topic: TOPIC.to_owned(),
        partition: Some(id(world.between(0, world.models.len() - 1))),
        to: node,
    };
    match world.between(0, 11) {
        0..=3 if used < MACHINES && view.moves_count() == 0 => replace(world, node).await,
        4 | 5 if used < MACHINES && members.len() < 5 => join(world, u16::try_from(used).unwrap()),
        6 if view.availability(node) == Availability::Drained => {
            operate(world, "undrained nodes", &Operation::Undrain(node));
        }
        6 => operate(world, "drained nodes", &Operation::Drain(node)),
        7 if members.len() > MEMBERS => operate(world, "removals", &Operation::Remove(node)),
        8 => operate(world, "preferred leaders", &transfer),
        _ => reassign(world, &view),
    }
}

async fn bar_empty_nodes(world: Rc<World>) {
    loop {
        world.sleep(ms(200)).await;
        let commands = finish_removals(&moves(&world).catalog.borrow(), &[]);
        commit(&world, &commands);
        for command in commands {
            if let Command::RemoveNode { node_id } = command {
                world.report("barred nodes", node_id);
                switch_off(&world, number(node_id));
            }
        }
    }
}

/// Whether every move has ended, and exactly the wanted nodes have a log of each partition.
fn is_settled(world: &World) -> bool {
    let view = moves(world).view();
    let has_right_logs = |node: &i32| {
        world.nodes[number(*node)].process().is_some_and(|process| {
            let mut partitions = topic(&view).partitions.iter().enumerate();
            partitions.all(|(partition, target)| {
                process.engine.log(log_key(partition)).is_some() == target.has_node(*node)
            })
        })
    };
    view.moves_count() == 0
        && view.staying_nodes().count() == view.nodes().len()
        && view.nodes().keys().all(has_right_logs)
}

/// Whether no drained node leads a partition that has a replica on an active one.
fn drained_nodes_follow(world: &World) -> bool {
    let view = moves(world).view();
    let is_active = |node: i32| view.availability(node) == Availability::Active;
    let mut partitions = topic(&view).partitions.iter().enumerate();
    partitions.all(|(partition, target)| {
        let leader = world.leader_of(partition);
        leader.is_some_and(|leader| is_active(id(leader.node)))
            || !target.node_ids().into_iter().any(is_active)
    })
}

async fn story(world: Rc<World>) {
    world.is_clustered.set(true);
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    for machine in 0..MEMBERS {
        switch_on(&world, machine);
    }
    world.spawn(faults::run);
    world.spawn(bar_empty_nodes);
    while world.now() < ms(20_000) {
        run_operator(&world).await;
    }
    world.is_healing.set(true);
    let is_healed = || world.active_faults.get() == 0 && is_settled(&world);
    story::wait_until(&world, PATIENCE, "all moves end", is_healed).await;
    story::produce_more(&world, PATIENCE, 1, |_| true).await;
    story::converge(&world).await;
    let is_done = || drained_nodes_follow(&world);
    story::wait_until(&world, PATIENCE, "drained nodes hand over", is_done).await;
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let mut scenario = Scenario::new(seed);
    (scenario.nodes, scenario.moves_replicas) = (MACHINES, true);
    for (first, plan) in scenario.partitions.iter_mut().enumerate() {
        let count = plan.founders.len().min(MEMBERS);
        plan.founders = (0..count).map(|step| (first + step) % MEMBERS).collect();
    }
    let moves = Moves::new(&scenario);
    let mut world = World::of(scenario, is_traced);
    Rc::get_mut(&mut world).unwrap().moves = Some(moves);
    play(&world, story(world.clone()))
}

#[test]
#[expect(clippy::print_stdout, reason = "the counters, for --nocapture")]
fn nodes_are_replaced_drained_and_removed_under_every_fault() {
    crate::planted::plant_from_environment();
    let is_chosen = std::env::var("CLUSTER_SEEDS").is_ok();
    let seeds = if is_chosen {
        crate::seeds()
    } else {
        DEFAULT_SEEDS
    };
    let (mut total, mut failed) = (Counters::new(), Vec::new());
    let is_long = seeds.clone().count() >= 30;
    for seed in seeds.take(SEEDS_MAX) {
        let run = simulate(seed, false);
        for (what, count) in run.counters {
            *total.entry(what).or_default() += count;
        }
        if let Some(failure) = run.failure {
            println!("seed {seed} {failure}");
            failed.push(seed);
        }
    }
    println!("{total:?}");
    if let Some(seed) = failed.first() {
        let trace = simulate(*seed, true).trace;
        let lines = std::env::var("CLUSTER_TRACE").map_or(60, |lines| lines.parse().unwrap());
        let end = trace[trace.len().saturating_sub(lines)..].join("\n");
        panic!("{end}\nseeds that fail: {failed:?}");
    }
    assert!(is_chosen || total.contains_key("returned replicas"));
    let required = [
        "added nodes",
        "barred nodes",
        "cancelled moves",
        "deleted replicas",
        "drained nodes",
        "refusals",
        "replacements",
        "returned replicas",
    ];
    let missing = required.iter().filter(|what| !total.contains_key(*what));
    let missing: Vec<_> = missing.collect();
    assert!(
        !is_long || missing.is_empty(),
        "never occurred: {missing:?}"
    );
}

#[test]
#[expect(clippy::print_stdout, reason = "the seed, for --nocapture")]
fn a_returned_replica_that_votes_at_once_is_found() {
    plant(Some(Bug::ReturnedReplicaVotes));
    let found = (2..100).find_map(|seed| Some((seed, simulate(seed, false).failure?)));
    plant(None);
    let (seed, failure) = found.expect("a seed that finds the bug");
    println!("seed {seed} {failure}");
    // Another test runs the default seeds without the bug.
    assert!(DEFAULT_SEEDS.contains(&seed) || simulate(seed, false).failure.is_none());
}
