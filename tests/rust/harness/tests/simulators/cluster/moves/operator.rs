//! What an operator does to the machines and asks of the controller, and when that is complete.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use cluster::control::{Operation, admit, plan_operation, witness_obstacle};
use cluster::link::VERSIONS;
use kafka_lite::catalog::{
    Availability, Catalog, CatalogSnapshot, Command, PartitionAssignment, Planner, Replica,
};
use kafka_lite::topic_config::ConfigMap;
use storage_segments::notify::unless;

use super::{Controller, FOUNDER, TOPIC, id, join_request, losses, moves, number, topic};
use crate::cluster::calls::call;
use crate::cluster::node::{Ending, Process};
use crate::cluster::scenario::{DATA_PARTITIONS, log_key, ms};
use crate::cluster::world::World;
use crate::cluster::{faults, fence, story};

const PATIENCE: Duration = Duration::from_secs(60);

/// Asks one node after another for a change, until one confirms it.
async fn change<T: 'static>(
    world: &Rc<World>,
    plan: impl Fn(&World, &Catalog) -> (Vec<Command>, T) + 'static,
) -> T {
    let (moves, plan, deadline) = (moves(world), Rc::new(plan), world.now() + PATIENCE * 5);
    moves.open_requests.set(moves.open_requests.get() + 1);
    loop {
        assert!(
            world.now() < deadline,
            "[progress] the catalog takes no change\n{}",
            story::describe(world)
        );
        let members: Vec<i32> = moves.view().nodes().keys().copied().collect();
        let node = match members.is_empty() {
            true => FOUNDER,
            false => number(*world.choose(&members)),
        };
        let Some(controller) = Controller::of(world, node) else {
            world.sleep(ms(10)).await;
            continue;
        };
        let (plan, is_wanted) = (plan.clone(), Rc::new(Cell::new(true)));
        let is_waiting = is_wanted.clone();
        let handler = async move |_: Rc<Process>| {
            let plan = |catalog: &Catalog| plan(&controller.world, catalog);
            controller.change(|| is_wanted.get(), plan).await
        };
        let changed = call(world, (node, node), handler).await;
        is_waiting.set(false);
        if let Some(Some(value)) = changed {
            moves.open_requests.set(moves.open_requests.get() - 1);
            return value;
        }
        world.sleep(ms(10)).await;
    }
}

fn switch_on(world: &Rc<World>, machine: usize) {
    world.spawn(|world| async move {
        let retired = moves(&world).machines[machine].retired.wait();
        unless(retired, world.nodes[machine].supervise(&world)).await;
    });
}

pub(super) fn switch_off(world: &World, machine: usize) {
    let state = &moves(world).machines[machine];
    if !state.is_retired.replace(true) {
        state.retired.notify();
        world.nodes[machine].crash(Ending::Kill, ms(1000));
        world.site.bar(machine);
        for partition in 0..world.models.len() {
            world.corruption.forget(partition, machine);
        }
    }
}

fn nodes_down(world: &World) -> Vec<i32> {
    let is_down = |machine: &usize| world.nodes[*machine].process().is_none();
    (0..world.nodes.len()).filter(is_down).map(id).collect()
}

/// Starts the next machine with an empty disk at this address.
pub(super) async fn join(world: &Rc<World>, rpc_port: u16, is_witness: bool) {
    let moves = moves(world);
    let machine = moves.machines_used.get();
    let request = join_request(machine, rpc_port, is_witness);
    if let Some(response) = witness_obstacle(&moves.view(), &request) {
        return world.report("refusals", response);
    }
    moves.machines_used.set(machine + 1);
    if is_witness {
        world.add_witness(machine);
    }
    let admitted = change(world, move |world, catalog| {
        if witness_obstacle(catalog.view(), &request).is_some() {
            return (Vec::new(), None);
        }
        let admission = admit(catalog, &ConfigMap::new(), &request, &nodes_down(world)).unwrap();
        (admission.commands, Some(admission.replaces))
    });
    match unless(visit_members(world, rpc_port), admitted)
        .await
        .unwrap()
    {
        None => return world.report("refusals", machine),
        Some(Some(replaced)) => world.report("replacements", (replaced, machine)),
        Some(None) => world.report("added nodes", machine),
    }
    switch_on(world, machine);
}

/// An empty directory asks again and again, and so tells the members that its predecessor is lost.
async fn visit_members(world: &World, rpc_port: u16) {
    let view = moves(world).view();
    loop {
        for node in view.nodes().values().filter(|one| one.rpc_port == rpc_port) {
            losses::announce_loss(world, number(node.node_id));
        }
        world.sleep(ms(500)).await;
    }
}

/// Moves a partition to random nodes, as many as one of `counts` says, or cancels its move.
pub(super) async fn reassign(world: &Rc<World>, view: &CatalogSnapshot, counts: &[usize]) {
    let mut unused: Vec<i32> = view.staying_nodes().collect();
    let count = unused.len().min(*world.choose(counts));
    let drawn = (0..count).map(|_| unused.swap_remove(world.between(0, unused.len() - 1)));
    let node_ids: Vec<i32> = drawn.collect();
    let partition = id(world.between(0, DATA_PARTITIONS - 1));
    let is_cancelled = topic(view).moving(partition).is_some() && world.happens(50);
    let planned = change(world, move |world, catalog| {
        let none = ConfigMap::new();
        let planner = Planner::new(catalog, catalog.view().layers(0, &none));
        let mut planner = planner.with_nodes_down(&nodes_down(world));
        let planned = match is_cancelled {
            true => planner.cancel_move(TOPIC, partition),
            false => planner.reassign(TOPIC, partition, &node_ids),
        };
        (planned.iter().cloned().collect(), planned.err())
    });
    match planned.await {
        None if is_cancelled => world.count("cancelled moves"),
        None => world.count("reassignments"),
        Some(fault) => world.report("refusals", fault),
    }
}

pub(super) async fn operate(world: &Rc<World>, what: &'static str, operation: &Operation) {
    let asked = operation.clone();
    let planned = change(world, move |world, catalog| {
        match plan_operation(catalog, id(FOUNDER), &nodes_down(world), &asked) {
            Ok(plan) => (plan.commands, None),
            Err(reason) => (Vec::new(), Some(reason)),
        }
    });
    match planned.await {
        None => world.report(what, operation),
        Some(reason) => world.report("refusals", reason),
    }
}

/// The links refuse a node that was removed, and it stops.
async fn bar_removed_nodes(world: Rc<World>) {
    loop {
        world.sleep(ms(200)).await;
        let (moves, view) = (moves(&world), moves(&world).view());
        for machine in (0..moves.machines_used.get()).filter(|one| view.is_removed(id(*one))) {
            if !moves.machines[machine].is_retired.get() {
                world.report("barred nodes", machine);
                switch_off(&world, machine);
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
    let may_lead = |node: i32| !view.is_witness(node) && view.standby() != Some(node);
    let is_active = |node: i32| may_lead(node) && view.availability(node) == Availability::Active;
    let mut partitions = topic(&view).partitions.iter().enumerate();
    partitions.all(|(partition, target)| {
        let leader = world.leader_of(partition);
        leader.is_some_and(|leader| is_active(id(leader.node)))
            || !target.node_ids().into_iter().any(is_active)
    })
}

/// The first members and the topic.
fn plan_founding(world: &World, catalog: &Catalog) -> (Vec<Command>, ()) {
    if catalog.view().version() > 0 {
        return (Vec::new(), ());
    }
    let (mut draft, version) = (catalog.clone(), VERSIONS.max);
    let mut commands = vec![Command::SetProtocolVersion { version }];
    for machine in 0..moves(world).machines_used.get() {
        let request = join_request(machine, u16::try_from(machine).unwrap(), false);
        for command in admit(&draft, &ConfigMap::new(), &request, &[])
            .unwrap()
            .commands
        {
            draft.apply(&command);
            commands.push(command);
        }
    }
    let partitions = world.scenario.partitions[..DATA_PARTITIONS]
        .iter()
        .map(|plan| {
            let replicas = plan.founders.iter().map(|node| Replica {
                node_id: id(*node),
                shard: 0,
            });
            PartitionAssignment {
                replicas: replicas.collect(),
            }
        });
    commands.push(Command::CreateTopic {
        name: TOPIC.to_owned(),
        topic_id: log_key(0).topic_id,
        partitions: partitions.collect(),
        configs: ConfigMap::new(),
    });
    (commands, ())
}

/// Founds the cluster, and starts the writers and the faults.
pub(super) async fn begin(world: &Rc<World>) {
    world.is_clustered.set(true);
    for machine in 0..moves(world).machines_used.get() {
        switch_on(world, machine);
    }
    change(world, plan_founding).await;
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    fence::start(world);
    world.spawn(faults::run);
    world.spawn(bar_removed_nodes);
}

/// Ends the faults. The cluster must then become whole by itself.
pub(super) async fn finish(world: &World) {
    world.is_healing.set(true);
    let is_healed = || world.active_faults.get() == 0 && is_settled(world);
    story::wait_until(world, PATIENCE, "all moves end", is_healed).await;
    story::produce_more(world, PATIENCE, 1, |_| true).await;
    story::converge(world).await;
    let has_catalog = |node: &i32| {
        let version = Controller::of(world, number(*node)).map(|one| one.view().version());
        version == Some(moves(world).view().version())
    };
    let is_applied = || moves(world).view().nodes().keys().all(has_catalog);
    story::wait_until(world, PATIENCE, "all nodes have the catalog", is_applied).await;
    let is_done = || drained_nodes_follow(world);
    story::wait_until(world, PATIENCE, "drained nodes hand over", is_done).await;
}
