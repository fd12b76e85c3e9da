//! Transactions under every fault: the real coordinator and verifier in every process, producers of
//! both protocol versions, delayed and duplicated requests, and a wall clock that jumps. One
//! partition is `__transaction_state`; idempotent producers share the other two.
//!
//! Reading order     this file (the course), `service` (a node), `clients`, `history` (the checks).
//!                   `pipeline` is a second course, with `offsets` and a mirror.
//! Variables         `SITE_SEEDS`, `CLUSTER_TRACE` and `CLUSTER_BUG`.

mod clients;
mod history;
mod offsets;
mod pipeline;
mod service;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use kafka_coordinator::transaction::{Transaction, records};
use replication::planted::Bug;

pub(crate) use self::history::History;
use self::service::Service;
pub(crate) use self::service::start;
use crate::cluster::scenario::{DATA_PARTITIONS, GROWING_PARTITION, Scenario, ms};
use crate::cluster::story::{self, PATIENCE, wait_until};
use crate::cluster::two_gateways::{DEFAULT_SEEDS, run_seeds, witness};
use crate::cluster::world::World;
use crate::cluster::{Run, audit, corruption, planted, play};

/// Producer ids from here on are transactional.
pub(crate) const FIRST_PRODUCER_ID: i64 = 1000;
/// `__consumer_offsets`, in the runs that have it. It follows the mirror's state partition.
pub(crate) const OFFSETS_PARTITION: usize = DATA_PARTITIONS + 1;

const BUGS: &[planted::Planted] = &[
    (Bug::StableBeforeMarkerCommits, "[stable offset]", 0),
    (Bug::TruncatedMarkerNotUndone, "[aborted read]", 54),
    (Bug::GrantSurvivesMarker, "[late batch]", 17),
    (Bug::StaleMarkerAccepted, "[atomicity]", 12),
    (Bug::MarkerBeforeDecision, "[early marker]", 0),
    (Bug::EndBeforeFlush, "[early response]", 0),
    (
        Bug::AcknowledgedBeforeRegistration,
        "[early acknowledgement]",
        0,
    ),
    (Bug::MarkersNotResent, "[atomicity]", 12),
    (Bug::GrantWithoutMarker, "[atomicity]", 0),
];

/// What only the runs with transactions have.
pub(crate) struct Transactions {
    state_partition: usize,
    has_offsets: bool,
    services: Vec<RefCell<Weak<Service>>>,
    next_producer_id: Cell<i64>,
    pub(crate) history: RefCell<History>,
}

impl Transactions {
    fn of(world: &World) -> &Self {
        world.transactions.as_ref().unwrap()
    }

    /// The last committed state of a transactional id.
    fn committed_state(&self, world: &World, id: &str) -> Option<Transaction> {
        let (model, key) = (
            world.models[self.state_partition].borrow(),
            records::encode_key(id),
        );
        let newest_first = model.committed.iter().rev();
        let mut stored = newest_first.map(|one| &one.batch.records[one.index_in_batch]);
        let (_, value) = stored.find(|(stored, _)| stored.as_ref() == Some(&key))?;
        Some(records::decode_value(value.as_ref()?).unwrap())
    }

    fn data_partitions(&self) -> Vec<usize> {
        let all = 0..DATA_PARTITIONS;
        all.filter(|one| *one != self.state_partition).collect()
    }

    /// The partitions that a transaction may write to.
    fn written_partitions(&self) -> Vec<usize> {
        let mut partitions = self.data_partitions();
        partitions.extend(self.has_offsets.then_some(OFFSETS_PARTITION));
        partitions
    }
}

fn simulate(seed: u64, is_traced: bool) -> Run {
    let has_witness = seed % 5 == 4;
    corruption::IS_ENABLED.set(seed % 3 == 2 && !has_witness);
    let world = new_world(seed, has_witness, is_traced);
    play(&world, run(world.clone()))
}

fn new_world(seed: u64, has_witness: bool, is_traced: bool) -> Rc<World> {
    let mut scenario = Scenario::new(seed);
    // Few aborted transactions are remembered, so that readers search the log for the others.
    scenario.producers_maximum = 20;
    let state_partition = if seed.is_multiple_of(2) {
        GROWING_PARTITION
    } else {
        1
    };
    let state = &mut scenario.partitions[state_partition];
    (state.is_compacted, state.is_trimmed) = (true, false);
    if has_witness {
        witness::arrange(&mut scenario);
    }
    let transactions = Transactions {
        state_partition,
        has_offsets: false,
        services: (0..scenario.nodes).map(|_| RefCell::default()).collect(),
        next_producer_id: Cell::new(FIRST_PRODUCER_ID),
        history: RefCell::default(),
    };
    let mut world = World::of(scenario, is_traced);
    Rc::get_mut(&mut world).unwrap().transactions = Some(transactions);
    if has_witness {
        world.add_witness(witness::WITNESS);
    }
    world
}

async fn run(world: Rc<World>) {
    let transactions = Transactions::of(&world);
    for number in transactions.data_partitions() {
        world.spawn(|world| async move { world.producers[number].run(&world).await });
    }
    let clients = clients::start(&world);
    story::disturb(&world).await;
    world.is_healing.set(true);
    let is_healed = || world.active_faults.get() == 0;
    wait_until(&world, PATIENCE, "the faults end", is_healed).await;
    clients.iter().for_each(|client| client.commits.set(0));
    let is_served = || clients.iter().all(|client| client.commits.get() > 0);
    wait_until(&world, 2 * PATIENCE, "all producers commit", is_served).await;
    world.is_loaded.set(false);
    let is_stable = || {
        let has_ended = transactions.history.borrow().is_stable();
        has_ended && clients.iter().all(|client| client.is_idle.get())
    };
    wait_until(&world, 2 * PATIENCE, "all transactions end", is_stable).await;
    // Until the last delayed request has arrived, and what it began has timed out.
    world.sleep(ms(8000)).await;
    wait_until(&world, PATIENCE, "all transactions end", is_stable).await;
    story::converge(&world).await;
    transactions.history.borrow().check_final();
    for partition in transactions.written_partitions() {
        let nodes: Vec<usize> = world.placements[partition].borrow().nodes().collect();
        for node in nodes {
            let hosted = world.nodes[node].hosted(partition).unwrap();
            let (replica, view) = (&hosted.replica, hosted.view());
            let stable_end = replica.last_stable_offset();
            assert!(
                stable_end == view.high_watermark && replica.log().open_transactions().is_empty(),
                "[hanging] {hosted:?} is stable up to {stable_end}: {view}"
            );
            while !audit::read_stable_and_compare(&world, &hosted, 0).await {
                world.sleep(ms(100)).await;
            }
        }
    }
}

#[test]
fn transactions_are_atomic_and_isolated_through_every_fault() {
    let required = [
        "aborted transactions",
        "committed transactions",
        "compactions",
        "copies",
        "duplicated requests",
        "fenced producers",
        "ignored markers",
        "searches for markers",
        "timed out transactions",
        "truncations",
    ];
    planted::plant_from_environment(BUGS);
    run_seeds(simulate, &required);
}

#[test]
fn the_planted_bugs_of_transactions_are_found() {
    planted::assert_found(BUGS, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
