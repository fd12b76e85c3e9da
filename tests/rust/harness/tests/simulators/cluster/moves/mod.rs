//! Runs in which the real controller, its catalog and its planners decide where replicas are. The
//! controller's log is one more partition, under the same faults and checks as the others.
//!
//! Reading order     `controller` and `replicas` (a node), `history` (the checks), `operator`, then
//!                   the courses: `contention`, `operations`, `unattended`.

mod contention;
mod controller;
mod history;
pub(crate) mod losses;
mod operations;
mod operator;
mod replicas;
mod unattended;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use cluster::control::{JoinRequest, controller_members};
use kafka_lite::catalog::{CatalogSnapshot, NodeRegistration, NodeRole, Topic};
use storage_segments::notify::Changes;

use self::controller::Controller;
pub(crate) use self::controller::start;
use self::history::History;
use crate::cluster::operator::Placement;
use crate::cluster::scenario::{DATA_PARTITIONS, PartitionPlan, Scenario};
use crate::cluster::world::World;

const TOPIC: &str = "sim";
/// The partition that is the controller's log.
const CONTROLLER: usize = DATA_PARTITIONS;
const FOUNDER: usize = 0;

pub(crate) struct Moves {
    history: History,
    machines: Vec<Machine>,
    machines_used: Cell<usize>,
    /// Longest pause between two changes that each node makes beside the operator's.
    change_interval_ms: usize,
    /// Changes of the operator whose outcome is not known yet.
    open_requests: Cell<usize>,
    losses: losses::Losses,
}

#[derive(Default)]
struct Machine {
    controller: RefCell<Weak<Controller>>,
    /// What `sluice.progress` says of the controller's log.
    committed_end: Cell<i64>,
    is_retired: Cell<bool>,
    retired: Changes,
}

impl Moves {
    fn view(&self) -> Arc<CatalogSnapshot> {
        self.history.view()
    }

    /// Applies what the last event has committed to the true catalog.
    pub(crate) fn follow_commits(&self, world: &World) {
        self.history.follow(world);
    }
}

/// A world in which the first `members` machines found a cluster.
fn new_world(
    mut scenario: Scenario,
    members: usize,
    change_interval_ms: usize,
    is_traced: bool,
) -> Rc<World> {
    scenario.moves_replicas = true;
    scenario.partitions.push(PartitionPlan::controller(FOUNDER));
    let moves = Moves {
        history: History::default(),
        machines: (0..scenario.nodes).map(|_| Machine::default()).collect(),
        machines_used: Cell::new(members),
        change_interval_ms,
        open_requests: Cell::new(0),
        losses: losses::Losses::default(),
    };
    let mut world = World::of(scenario, is_traced);
    Rc::get_mut(&mut world).unwrap().moves = Some(moves);
    world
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

/// The role that all nodes are configured to give to the second of two.
fn second_role(world: &World) -> NodeRole {
    match world.scenario.seed % 3 {
        0 => NodeRole::Partner,
        _ => NodeRole::Standby,
    }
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
    if partition == CONTROLLER {
        let members = controller_members(view, id(FOUNDER));
        return Placement {
            voters: members.voters.into_iter().map(number).collect(),
            learners: members.learners.into_iter().map(number).collect(),
        };
    }
    let nodes = topic(view).partitions[partition].node_ids();
    let standby = view.standby().filter(|_| nodes.len() > 1).map(number);
    let nodes = nodes.into_iter().map(number);
    let (learners, voters) = nodes.partition(|node| Some(*node) == standby);
    Placement { voters, learners }
}
