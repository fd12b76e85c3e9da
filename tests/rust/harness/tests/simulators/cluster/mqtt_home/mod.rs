//! MQTT's QoS 2, wills and home under every fault: the real `mqtt::ordering` and `cluster::forward`
//! in every process. One partition is `__mqtt_sessions`; the other two take messages and wills.
//!
//! Reading order     this file (the course), `history` (the checks), `clients`, then a node:
//!                   `connection`, `service` and `forwarding`.
//! Variables         `SITE_SEEDS` and `CLUSTER_TRACE`.

mod clients;
mod connection;
mod forwarding;
mod history;
mod service;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use mqtt::planted::{Bug, plant};
use storage_segments::notify::Changes;

use self::history::History;
use self::service::Service;
pub(crate) use self::service::start;
use crate::cluster::node::Ending;
use crate::cluster::scenario::{Scenario, ms};
use crate::cluster::story::{self, PATIENCE, wait_until};
use crate::cluster::two_gateways::{DEFAULT_SEEDS, run_seeds};
use crate::cluster::world::World;
use crate::cluster::{Run, planted, play};

const SESSIONS: usize = 1;
/// A client's messages go to one of them, and its wills to the other.
const TOPICS: [usize; 2] = [0, 2];

/// A bug, the check that must find it, and a seed with which it does.
const BUGS: [(Bug, &str, u64); 10] = [
    (Bug::AppendsBeforeIntent, "[intent]", 0),
    (Bug::AppendsOutOfTurn, "[order]", 1),
    (Bug::UnknownCountsAsAbsent, "[duplicate]", 1),
    (Bug::SearchesWithoutFence, "[duplicate]", 5),
    (Bug::ResumesUnsettled, "[lost message]", 0),
    (Bug::WillWithoutConfirmation, "[deposed will]", 3),
    (Bug::WillRepeatedBlindly, "[duplicate]", 17),
    (Bug::WillOvertakesMessages, "[early will]", 3),
    (Bug::AdmitsBeforeLoad, "[early client]", 0),
    (Bug::UnloadsBeforeDrained, "[early unload]", 0),
];

/// What only the runs with MQTT have.
pub(crate) struct Mqtt {
    services: Vec<RefCell<Weak<Service>>>,
    history: RefCell<History>,
    last_id: Cell<u64>,
}

impl Mqtt {
    fn of(world: &World) -> &Self {
        world.mqtt.as_ref().unwrap()
    }

    fn service(&self, node: usize) -> Option<Rc<Service>> {
        self.services[node].borrow().upgrade()
    }

    /// For a connection, a chain or a delivery.
    fn new_id(&self) -> u64 {
        self.last_id.replace(self.last_id.get() + 1) + 1
    }
}

/// A value that one task waits for.
struct Slot<T>(Cell<Option<T>>, Changes);

impl<T> Slot<T> {
    fn new() -> Rc<Self> {
        Rc::new(Self(Cell::new(None), Changes::default()))
    }

    fn put(&self, value: T) {
        self.0.set(Some(value));
        self.1.notify();
    }

    async fn take(self: Rc<Self>) -> T {
        self.1.wait().await;
        self.0.take().unwrap()
    }
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let mut scenario = Scenario::new(seed);
    for (number, plan) in scenario.partitions.iter_mut().enumerate() {
        (plan.is_compacted, plan.is_trimmed) = (number == SESSIONS, false);
    }
    let mqtt = Mqtt {
        services: (0..scenario.nodes).map(|_| RefCell::default()).collect(),
        history: RefCell::default(),
        last_id: Cell::new(0),
    };
    let mut world = World::of(scenario, is_traced);
    Rc::get_mut(&mut world).unwrap().mqtt = Some(mqtt);
    play(&world, run(world.clone()))
}

async fn run(world: Rc<World>) {
    let clients = clients::start(&world);
    story::disturb(&world).await;
    world.is_healing.set(true);
    let is_healed = || world.active_faults.get() == 0;
    wait_until(&world, PATIENCE, "the faults end", is_healed).await;
    world.is_loaded.set(false);
    let is_idle = || {
        clients
            .iter()
            .all(|client| client.idle_connection().is_some())
    };
    wait_until(
        &world,
        2 * PATIENCE,
        "all messages are acknowledged",
        is_idle,
    )
    .await;
    let last = Vec::from_iter(clients.iter().filter_map(|client| client.idle_connection()));
    if let Some(home) = world.leader_of(SESSIONS).filter(|_| world.happens(50)) {
        world.nodes[home.node].crash(Ending::Kill, ms(3000));
    }
    clients.iter().for_each(|client| client.vanish());
    let is_published = || last.iter().all(|id| History::of(&world).has_will(*id));
    wait_until(
        &world,
        2 * PATIENCE,
        "all wills are published",
        is_published,
    )
    .await;
    // Until the last delayed call has arrived.
    world.sleep(ms(8000)).await;
    story::converge(&world).await;
    History::of(&world);
}

#[test]
fn qos_2_and_wills_keep_their_guarantees_through_every_failover() {
    let required = [
        "calls refused by their chain",
        "fenced batches",
        "messages found by a search",
        "messages missed by a search",
        "pipelined calls",
        "rejected messages",
        "resignations",
        "wills of an earlier home",
    ];
    run_seeds(simulate, &required);
}

#[test]
fn the_planted_bugs_of_mqtt_are_found() {
    planted::assert_found_with(plant, &BUGS, DEFAULT_SEEDS, |seed| simulate(seed, false));
    let bugs = [(replication::planted::Bug::ChainIsNotChecked, "[order]", 1)];
    planted::assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
