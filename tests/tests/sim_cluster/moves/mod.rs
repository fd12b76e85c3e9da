//! Runs in which the real catalog and its planners decide where replicas are. This file does what
//! the daemon does with the catalog; a node deletes the log of a partition that has left it.
//!
//! The controller's log is a list of snapshots, which each node applies in order and late.

pub(crate) mod losses;
mod operations;
mod operator;
mod unattended;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use cluster::control::{JoinRequest, admit, replaced_peers, roles};
use cluster::{Members, voters_version};
use kafka_lite::catalog::{
    Applied, Availability, Catalog, CatalogSnapshot, Command, FinishedMove, NodeRegistration,
    PartitionAssignment, Replica, Topic,
};
use kafka_lite::topic_config::ConfigMap;
use storage::notify::Changes;

use crate::node::{Hosted, Process};
use crate::operator::Placement;
use crate::scenario::{Scenario, log_key, ms, node_id};
use crate::world::World;

const TOPIC: &str = "sim";

pub(crate) struct Moves {
    catalog: RefCell<Catalog>,
    /// The catalog after each change.
    history: RefCell<Vec<Arc<CatalogSnapshot>>>,
    machines: Vec<Machine>,
    machines_used: Cell<usize>,
    losses: losses::Losses,
}

#[derive(Default)]
struct Machine {
    /// Its position in the history, which survives a crash.
    applied: Cell<usize>,
    is_retired: Cell<bool>,
    retired: Changes,
}

impl Moves {
    fn new(scenario: &Scenario, members: usize) -> Self {
        let mut catalog = Catalog::new();
        for number in 0..members {
            let request = join_request(number, u16::try_from(number).unwrap(), false);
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
            machines: (0..scenario.nodes).map(|_| Machine::default()).collect(),
            machines_used: Cell::new(members),
            losses: losses::Losses::default(),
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

fn join_request(machine: usize, rpc_port: u16, is_witness: bool) -> JoinRequest {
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
        is_witness,
    }
}

fn placement(view: &CatalogSnapshot, partition: usize) -> Placement {
    let nodes = topic(view).partitions[partition].node_ids();
    let standby = view.standby().filter(|_| nodes.len() > 1).map(number);
    let nodes = nodes.into_iter().map(number);
    let (learners, voters) = nodes.partition(|node| Some(*node) == standby);
    Placement { voters, learners }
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
    for (partition, wanted) in world.placements.iter().enumerate() {
        wanted.replace(placement(&view, partition));
    }
    if !commands.is_empty() {
        moves.history.borrow_mut().push(view);
    }
}

/// What the daemon does with the catalog, from the start of a process.
pub(crate) fn start(world: &Rc<World>, process: &Rc<Process>) {
    let executor = &process.executor;
    executor.spawn(follow(world.clone(), process.clone()));
    executor.spawn(watch_moves(world.clone(), process.clone()));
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
    process.groups.set_roles(roles(view));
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
            world.corruption.forget(partition, process.node);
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

fn continue_without_replaced(world: &World, hosted: &Hosted) {
    let moves = moves(world);
    let view = moves.history.borrow()[moves.machines[hosted.node].applied.get()].clone();
    for lost in replaced_peers(&view, topic(&view), id(hosted.partition), id(hosted.node)) {
        let term = hosted.replica.term();
        hosted.replica.continue_without(node_id(number(lost)));
        if hosted.replica.term() > term {
            world.report("takeovers by one of two replicas", hosted);
        }
    }
}

async fn watch_moves(world: Rc<World>, process: Rc<Process>) {
    loop {
        world.sleep(ms(200)).await;
        for partition in 0..world.models.len() {
            let Some(hosted) = world.nodes[process.node].hosted(partition) else {
                continue;
            };
            continue_without_replaced(&world, &hosted);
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
