//! What an operator does to the machines and asks of the controller, and when that is complete.

use std::rc::Rc;
use std::time::Duration;

use cluster::control::{Operation, admit, finish_removals, plan_operation, witness_obstacle};
use kafka_lite::catalog::{Availability, CatalogSnapshot, Command, Planner};
use kafka_lite::topic_config::ConfigMap;
use storage::notify::unless;

use super::{TOPIC, commit, id, join_request, moves, number, topic};
use crate::node::Ending;
use crate::scenario::{log_key, ms};
use crate::world::World;
use crate::{faults, story};

const PATIENCE: Duration = Duration::from_secs(60);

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
pub(super) fn join(world: &Rc<World>, rpc_port: u16, is_witness: bool) {
    let (moves, down) = (moves(world), nodes_down(world));
    let machine = moves.machines_used.get();
    let request = join_request(machine, rpc_port, is_witness);
    if let Some(response) = witness_obstacle(&moves.view(), &request) {
        return world.report("refusals", response);
    }
    moves.machines_used.set(machine + 1);
    if is_witness {
        world.add_witness(machine);
    }
    let admission = admit(&moves.catalog.borrow(), &ConfigMap::new(), &request, &down).unwrap();
    match admission.replaces {
        Some(replaced) => world.report("replacements", (replaced, machine)),
        None => world.report("added nodes", machine),
    }
    commit(world, &admission.commands);
    switch_on(world, machine);
}

/// Moves a partition to random nodes, as many as one of `counts` says, or cancels its move.
pub(super) fn reassign(world: &World, view: &CatalogSnapshot, counts: &[usize]) {
    let mut unused: Vec<i32> = view.staying_nodes().collect();
    let count = unused.len().min(*world.choose(counts));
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

pub(super) fn operate(world: &World, what: &'static str, operation: &Operation) {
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
    let may_lead = |node: i32| !view.is_witness(node) && view.standby() != Some(node);
    let is_active = |node: i32| may_lead(node) && view.availability(node) == Availability::Active;
    let mut partitions = topic(&view).partitions.iter().enumerate();
    partitions.all(|(partition, target)| {
        let leader = world.leader_of(partition);
        leader.is_some_and(|leader| is_active(id(leader.node)))
            || !target.node_ids().into_iter().any(is_active)
    })
}

/// Starts the producers, the first members and the faults.
pub(super) fn begin(world: &Rc<World>) {
    world.is_clustered.set(true);
    for number in 0..world.producers.len() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    for machine in 0..moves(world).machines_used.get() {
        switch_on(world, machine);
    }
    world.spawn(faults::run);
    world.spawn(bar_empty_nodes);
}

/// Ends the faults. The cluster must then become whole by itself.
pub(super) async fn finish(world: &World) {
    world.is_healing.set(true);
    let is_healed = || world.active_faults.get() == 0 && is_settled(world);
    story::wait_until(world, PATIENCE, "all moves end", is_healed).await;
    story::produce_more(world, PATIENCE, 1, |_| true).await;
    story::converge(world).await;
    let is_done = || drained_nodes_follow(world);
    story::wait_until(world, PATIENCE, "drained nodes hand over", is_done).await;
}
