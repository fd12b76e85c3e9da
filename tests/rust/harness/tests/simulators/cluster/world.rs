//! Everything of one run, and the loop that checks it after each event.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::{Arguments, Debug};
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;

use cluster::Outcome;
use storage_segments::disk::Clock;
use test_sim::executor::Executor;
use test_sim::random::Random;

use crate::cluster::append::Response;
use crate::cluster::coordinator::Coordinators;
use crate::cluster::corruption::Corruption;
use crate::cluster::damage::Damage;
use crate::cluster::faults::Trap;
use crate::cluster::mirroring::Mirroring;
use crate::cluster::model::PartitionModel;
use crate::cluster::moves::Moves;
use crate::cluster::mqtt_home::Mqtt;
use crate::cluster::network::Link;
use crate::cluster::node::Node;
use crate::cluster::operator::Placement;
use crate::cluster::producer::Producer;
use crate::cluster::scenario::{DATA_PARTITIONS, Scenario};
use crate::cluster::transactions::Transactions;
use crate::cluster::two_gateways::Site;

/// Events at one instant above which some task is spinning.
const EVENTS_PER_INSTANT_MAX: u64 = 50_000;

/// How often each fault and each path occurred.
pub(crate) type Counters = BTreeMap<&'static str, u64>;

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) site: Site,
    pub(crate) nodes: Vec<Node>,
    pub(crate) links: Vec<Link>,
    pub(crate) models: Vec<RefCell<PartitionModel>>,
    /// What the catalog says of each partition. Nodes learn of it late.
    pub(crate) placements: Vec<RefCell<Placement>>,
    pub(crate) catalog_version: Cell<u64>,
    /// Only in the runs with the real catalog.
    pub(crate) moves: Option<Moves>,
    /// False while one node runs alone.
    pub(crate) is_clustered: Cell<bool>,
    pub(crate) producers: Vec<Producer>,
    /// Outcomes that replicas reported during the present event.
    pub(crate) responses: RefCell<Vec<(Response, Outcome)>>,
    pub(crate) traps: RefCell<Vec<Rc<Trap>>>,
    /// Producers create batches and housekeeping changes logs.
    pub(crate) is_loaded: Cell<bool>,
    pub(crate) is_healing: Cell<bool>,
    pub(crate) active_faults: Cell<usize>,
    /// Only in the runs with a mirror.
    pub(crate) mirroring: Option<Mirroring>,
    /// Only in the runs with consumer groups.
    pub(crate) coordinators: Option<Coordinators>,
    /// Only in the runs with transactions.
    pub(crate) transactions: Option<Transactions>,
    /// Only in the runs with MQTT clients.
    pub(crate) mqtt: Option<Mqtt>,
    pub(crate) corruption: Corruption,
    pub(crate) damage: Damage,
    pub(crate) counters: RefCell<Counters>,
    pub(crate) trace: Option<RefCell<Vec<String>>>,
    pub(crate) executor: Executor,
    random: RefCell<Random>,
    fingerprint: RefCell<DefaultHasher>,
}

impl World {
    pub(crate) fn new(seed: u64, is_traced: bool) -> Rc<Self> {
        Self::of(Scenario::new(seed), is_traced)
    }

    pub(crate) fn of(scenario: Scenario, is_traced: bool) -> Rc<Self> {
        let seed = scenario.seed;
        let executor = Executor::new(seed);
        let (nodes, plans) = (scenario.nodes, &scenario.partitions);
        let models = (0..plans.len()).map(|number| PartitionModel::new(number, nodes));
        let placements = plans.iter().map(|plan| Placement::of(&plan.founders));
        Rc::new(Self {
            site: Site::default(),
            nodes: (0..nodes)
                .map(|number| Node::new(number, seed, &executor))
                .collect(),
            links: (0..nodes * nodes).map(|_| Link::default()).collect(),
            models: models.map(RefCell::new).collect(),
            placements: placements.map(RefCell::new).collect(),
            catalog_version: Cell::new(1),
            moves: None,
            is_clustered: Cell::new(false),
            producers: (0..DATA_PARTITIONS * 2)
                .map(|number| Producer::new(number, number % DATA_PARTITIONS))
                .collect(),
            responses: RefCell::default(),
            traps: RefCell::default(),
            is_loaded: Cell::new(true),
            is_healing: Cell::new(false),
            active_faults: Cell::new(0),
            mirroring: None,
            coordinators: None,
            transactions: None,
            mqtt: None,
            corruption: Corruption::default(),
            damage: Damage::default(),
            counters: RefCell::default(),
            trace: is_traced.then(RefCell::default),
            executor,
            random: RefCell::new(Random::new(seed, 11)),
            fingerprint: RefCell::default(),
            scenario,
        })
    }

    /// Adds a partition for the broker's own records, before the run: the compacted partition of
    /// the seed after `seed`, on three of these nodes.
    pub(crate) fn add_state_partition(&mut self, seed: u64) {
        let mut plan = Scenario::new(seed + 1).partitions.swap_remove(1);
        let nodes = self.nodes.len();
        let first = usize::try_from(seed).unwrap() % nodes;
        plan.founders = (0..3).map(|step| (first + step) % nodes).collect();
        plan.is_trimmed = false;
        let model = PartitionModel::new(self.models.len(), nodes);
        self.models.push(RefCell::new(model));
        self.placements.push(Placement::of(&plan.founders).into());
        self.scenario.partitions.push(plan);
    }

    /// Runs `story` to its end. Panics when a check fails.
    pub(crate) fn run(self: &Rc<Self>, story: impl Future<Output = ()> + 'static) {
        let is_over = Rc::new(Cell::new(false));
        let ended = is_over.clone();
        self.executor.spawn(async move {
            story.await;
            ended.set(true);
        });
        let (mut instant, mut events, mut events_before) = (self.now(), 0, 0);
        while !is_over.get() {
            assert!(self.executor.step(), "[progress] no task can run");
            for node in &self.nodes {
                node.check_after_event(self);
            }
            if let Some(moves) = &self.moves {
                moves.follow_commits(self);
            }
            self.deliver_responses();
            events += 1;
            if self.now() > instant {
                (instant, events_before) = (self.now(), events);
            }
            let is_spinning = events - events_before > EVENTS_PER_INSTANT_MAX;
            assert!(!is_spinning, "[progress] a task spins without waiting");
        }
        self.counters.borrow_mut().insert("events", events);
    }

    /// Frees what refers to itself.
    pub(crate) fn dismantle(&self) {
        self.executor.clear();
        for node in &self.nodes {
            node.dismantle();
        }
    }

    /// Starts a task that belongs to no node.
    pub(crate) fn spawn<F>(self: &Rc<Self>, task: impl FnOnce(Rc<Self>) -> F)
    where
        F: Future<Output = ()> + 'static,
    {
        self.executor.spawn(task(self.clone()));
    }

    pub(crate) fn now(&self) -> Duration {
        self.executor.now()
    }

    pub(crate) async fn sleep(&self, pause: Duration) {
        self.executor.sleep(pause).await;
    }

    /// A number in `lowest..=highest`.
    pub(crate) fn between(&self, lowest: usize, highest: usize) -> usize {
        lowest + self.random.borrow_mut().below(highest - lowest + 1)
    }

    pub(crate) fn offset_between(&self, lowest: i64, highest: i64) -> i64 {
        let [lowest, highest] = [lowest, highest].map(|offset| usize::try_from(offset).unwrap());
        i64::try_from(self.between(lowest, highest)).unwrap()
    }

    pub(crate) fn happens(&self, percent: usize) -> bool {
        percent > 0 && self.random.borrow_mut().happens(percent)
    }

    pub(crate) fn choose<'a, T>(&self, choices: &'a [T]) -> &'a T {
        &choices[self.between(0, choices.len() - 1)]
    }

    pub(crate) fn between_ms(&self, lowest: usize, highest: usize) -> Duration {
        Duration::from_micros(self.between(lowest * 1000, highest * 1000) as u64)
    }

    /// A time up to `highest` ms, as likely below a hundredth of it as above.
    pub(crate) fn spread_ms(&self, highest: usize) -> Duration {
        let bound = (highest * 1000) >> self.between(0, 11);
        Duration::from_micros(self.between(0, bound) as u64)
    }

    pub(crate) fn count(&self, what: &'static str) {
        *self.counters.borrow_mut().entry(what).or_default() += 1;
    }

    pub(crate) fn counted(&self, what: &str) -> u64 {
        self.counters.borrow().get(what).copied().unwrap_or(0)
    }

    /// Adds a line to the trace, if this run keeps one.
    pub(crate) fn note(&self, line: Arguments<'_>) {
        if let Some(trace) = &self.trace {
            let seconds = self.now().as_secs_f64();
            trace.borrow_mut().push(format!("{seconds:10.6} {line}"));
        }
    }

    /// Counts an event and adds it to the trace.
    pub(crate) fn report(&self, what: &'static str, detail: impl Debug) {
        self.count(what);
        self.note(format_args!("{what}: {detail:?}"));
    }

    /// Makes `value` and the present time part of what a replay must repeat.
    pub(crate) fn record(&self, value: impl Hash) {
        (self.now(), value).hash(&mut *self.fingerprint.borrow_mut());
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint.borrow().finish()
    }
}
