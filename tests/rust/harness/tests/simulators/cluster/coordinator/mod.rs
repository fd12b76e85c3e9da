//! The real group coordinator in every process, on state logs under every fault. The three
//! partitions are those of `__consumer_offsets`; they are compacted, grow from one node and move.
//!
//! Reading order     this file (a node and the course), then `clients` (the checks).
//! Variables         `SITE_SEEDS` and `CLUSTER_TRACE`.

mod clients;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use cluster::{GroupCoordinator, GroupHost};
use kafka_coordinator::group::{Coordinator, Now, Options};
use kafka_lite::catalog::TopicId;
use replication::planted::Bug;
use storage_segments::disk::Clock;
use test_sim::executor::Executor;

use crate::cluster::node::Process;
use crate::cluster::scenario::{DATA_PARTITIONS, Scenario, ms};
use crate::cluster::state_log::follow_leaderships;
use crate::cluster::story::{self, PATIENCE};
use crate::cluster::two_gateways::{DEFAULT_SEEDS, run_seeds};
use crate::cluster::world::World;
use crate::cluster::{Run, corruption, planted, play};

pub(crate) const TOPIC_ID: TopicId = [9; 16];

/// The coordinators of all nodes.
pub(crate) struct Coordinators(Vec<RefCell<Weak<Service>>>);

/// What the daemon's `group_service` does for one process.
struct Service {
    coordinator: Rc<GroupCoordinator>,
    /// By partition: the term of the last leadership.
    terms: [Cell<u32>; DATA_PARTITIONS],
}

impl Service {
    fn of(world: &World, node: usize) -> Option<Rc<Self>> {
        world.coordinators.as_ref()?.0[node].borrow().upgrade()
    }
}

pub(crate) struct Host(pub(crate) Executor);

impl GroupHost for Host {
    fn now(&self) -> Now {
        Now {
            monotonic_ms: u64::try_from(self.0.now().as_millis()).unwrap(),
            timestamp_ms: 1_000,
        }
    }

    fn topic_id(&self, _: &str) -> Option<TopicId> {
        Some(TOPIC_ID)
    }

    fn handle_input(&self, coordinator: &mut Coordinator) {
        coordinator.check_invariants();
    }
}

fn partition_count() -> i32 {
    i32::try_from(DATA_PARTITIONS).unwrap()
}

/// Starts the coordinator of a process, if this run has them.
pub(crate) fn start(world: &Rc<World>, process: &Process) {
    let Some(coordinators) = &world.coordinators else {
        return;
    };
    let (node, executor) = (process.node, &process.executor);
    let options = Options {
        initial_rebalance_delay_ms: 100,
        session_timeout_min_ms: 100,
        ..Options::default()
    };
    let service = Rc::new(Service {
        coordinator: GroupCoordinator::new(options, Host(executor.clone())),
        terms: Default::default(),
    });
    coordinators.0[node].replace(Rc::downgrade(&service));
    for partition in 0..DATA_PARTITIONS {
        let (world, service, tasks) = (world.clone(), service.clone(), executor.clone());
        executor.spawn(async move {
            let coordinator = &service.coordinator;
            let following = follow_leaderships(&world, (node, partition), |log| match log {
                Some(log) => {
                    world.report("loads of groups", (partition, node));
                    service.terms[partition].set(log.term());
                    tasks.spawn(coordinator.clone().load(log, partition_count()));
                }
                None => coordinator.unload(i32::try_from(partition).unwrap()),
            });
            following.await;
        });
    }
    let host = Host(executor.clone());
    executor.spawn(async move {
        loop {
            host.0.sleep(ms(100)).await;
            let due_ms = service.coordinator.inspect(Coordinator::poll_timeout);
            if due_ms.is_some_and(|due_ms| due_ms <= host.now().monotonic_ms) {
                service.coordinator.input(Coordinator::handle_timeout);
            }
        }
    });
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let mut scenario = Scenario::new(seed);
    scenario.moves_replicas = true;
    for plan in &mut scenario.partitions {
        (plan.is_compacted, plan.is_trimmed) = (true, false);
    }
    corruption::IS_ENABLED.set(seed % 3 == 2);
    let coordinators = (0..scenario.nodes).map(|_| RefCell::default()).collect();
    let mut world = World::of(scenario, is_traced);
    Rc::get_mut(&mut world).unwrap().coordinators = Some(Coordinators(coordinators));
    play(&world, run(world.clone()))
}

async fn run(world: Rc<World>) {
    let successes = clients::start(&world);
    story::disturb(&world).await;
    world.is_healing.set(true);
    let is_healed = || world.active_faults.get() == 0;
    story::wait_until(&world, PATIENCE, "the faults end", is_healed).await;
    for count in &successes {
        count.set(0);
    }
    let is_served = || successes.iter().all(|count| count.get() >= 2);
    story::wait_until(&world, PATIENCE, "all group clients are served", is_served).await;
    world.is_loaded.set(false);
    story::converge(&world).await;
}

#[test]
fn groups_keep_their_offsets_and_generations_through_every_failover() {
    let required = [
        "compactions",
        "fetched offsets",
        "heartbeats",
        "pauses",
        "requests to deposed coordinators",
        "transient read errors",
    ];
    run_seeds(simulate, &required);
}

#[test]
fn the_planted_bugs_of_a_state_log_are_found() {
    let bugs = [
        (Bug::ServesPartialLoad, "[partial state]", 1),
        (Bug::AnswersAfterDeposed, "[deposed leader]", 87),
    ];
    planted::assert_found(&bugs, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
