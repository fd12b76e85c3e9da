//! A node: a disk, and one process after another, each with a storage engine and `Groups`.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::{Rc, Weak};
use std::time::Duration;

use cluster::{Event, Groups, Host, Members, Observer, Outcome, Replica, Settings};
use storage::{AppendError, Engine, LogEvents, PartitionLog, Suspicion};
use storage_segments::disk::Clock;
use storage_segments::notify::Changes;
use test_sim::disk::{Loss, SimDisk};
use test_sim::executor::{Executor, LocalFuture};

use crate::cluster::append::Waiter;
use crate::cluster::faults::Moment;
use crate::cluster::model::View;
use crate::cluster::moves::losses;
use crate::cluster::scenario::{GROWING_PARTITION, log_config, log_key, ms, node_id};
use crate::cluster::transactions::History;
use crate::cluster::world::World;
use crate::cluster::{audit, damage, housekeeping, mirroring, peers};

pub(crate) type SimLog = PartitionLog<SimDisk, Executor>;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The kernel keeps what was written, and resets the connections.
    Kill,
    PowerCut(Loss),
}

pub(crate) struct Node {
    number: usize,
    disk: RefCell<SimDisk>,
    /// Of the present process, or of the last one.
    executor: RefCell<Executor>,
    /// `None` while the node is down or recovers.
    process: RefCell<Option<Rc<Process>>>,
    is_running: Cell<bool>,
    ending: Cell<Ending>,
    downtime: Cell<Duration>,
    ended: Changes,
    polls_checked: Cell<u64>,
}

pub(crate) struct Process {
    pub(crate) node: usize,
    pub(crate) id: u64,
    pub(crate) executor: Executor,
    pub(crate) engine: Engine<SimDisk, Executor>,
    pub(crate) groups: Rc<Groups<SimHost>>,
    pub(crate) is_draining: Cell<bool>,
    /// By partition.
    hosted: RefCell<Vec<Option<Rc<Hosted>>>>,
}

/// A replica with what the simulator knows of it.
pub(crate) struct Hosted {
    pub(crate) node: usize,
    pub(crate) partition: usize,
    pub(crate) replica: Rc<Replica<SimHost>>,
    /// Batches that wait for their outcome.
    pub(crate) waiting: Rc<Cell<usize>>,
    pub(crate) is_closed: Cell<bool>,
    listener: Rc<Listener>,
    checked: RefCell<View>,
    rewrites: Cell<u64>,
    is_compacting: Cell<bool>,
}

pub(crate) struct SimHost {
    world: Weak<World>,
    executor: Executor,
}

impl Host for SimHost {
    type Disk = SimDisk;
    type Clock = Executor;
    type Waiter = Waiter;

    fn spawn(&self, task: LocalFuture) {
        self.executor.spawn(task);
    }

    fn finish(&self, waiter: Waiter, outcome: Outcome) {
        let Some(world) = self.world.upgrade() else {
            return;
        };
        match waiter {
            Waiter::Deferred(respond) => world.responses.borrow_mut().push((respond, outcome)),
            Waiter::Immediate(respond) => respond(outcome),
        }
    }
}

impl Node {
    pub(crate) fn new(number: usize, seed: u64, executor: &Executor) -> Self {
        Self {
            number,
            disk: RefCell::new(SimDisk::new(seed ^ ((number as u64) << 40), executor, 512)),
            executor: RefCell::new(executor.new_process(Duration::ZERO)),
            process: RefCell::default(),
            is_running: Cell::new(false),
            ending: Cell::new(Ending::Kill),
            downtime: Cell::default(),
            ended: Changes::default(),
            polls_checked: Cell::new(0),
        }
    }

    pub(crate) fn disk(&self) -> SimDisk {
        self.disk.borrow().clone()
    }

    pub(crate) fn executor(&self) -> Executor {
        self.executor.borrow().clone()
    }

    pub(crate) fn process(&self) -> Option<Rc<Process>> {
        self.process.borrow().clone()
    }

    pub(crate) fn hosted(&self, partition: usize) -> Option<Rc<Hosted>> {
        self.process()?.hosted.borrow()[partition].clone()
    }

    /// Says what follows when the process stops. A power cut also strikes a node that is down.
    pub(crate) fn plan_ending(&self, ending: Ending, downtime: Duration) {
        if ending != Ending::Kill {
            self.ending.set(ending);
        }
        self.downtime.set(downtime);
    }

    pub(crate) fn crash(&self, ending: Ending, downtime: Duration) {
        self.plan_ending(ending, downtime);
        self.executor().stop();
    }

    /// Starts a process whenever the last one has ended.
    pub(crate) async fn supervise(&self, world: &Rc<World>) {
        while !world.site.is_barred(self.number) {
            let executor = world.executor.new_process(world.spread_ms(1_000_000));
            let disk = match self.ending.replace(Ending::Kill) {
                Ending::Kill => self.disk().after_exit(&executor),
                Ending::PowerCut(loss) => self.disk().after_crash(loss, &executor),
            };
            self.disk.replace(disk);
            self.executor.replace(executor.clone());
            self.is_running.set(true);
            self.polls_checked.set(0);
            executor.spawn(start(world.clone(), self.number));
            self.ended.wait().await;
            world.sleep(self.downtime.take()).await;
        }
    }

    /// Checks the replicas if the last event was one of this node, and notices a crash.
    pub(crate) fn check_after_event(&self, world: &World) {
        let executor = self.executor.borrow();
        if self.polls_checked.replace(executor.polls()) != executor.polls()
            && let Some(process) = &*self.process.borrow()
        {
            for hosted in process.hosted.borrow().iter().flatten() {
                hosted.check(world);
            }
            process.groups.check_invariants();
        }
        if !self.is_running.get() || !executor.is_stopped() {
            return;
        }
        self.is_running.set(false);
        executor.clear();
        self.dismantle();
        if self.ending.get() == Ending::Kill {
            world.report("kills", self.number);
            world.reset_all(self.number);
        } else {
            world.report("power cuts", self.number);
        }
        self.ended.notify();
    }

    pub(crate) fn dismantle(&self) {
        self.process.take();
    }
}

async fn start(world: Rc<World>, number: usize) {
    let node = &world.nodes[number];
    let (disk, executor) = (node.disk(), node.executor());
    world.report("starts", number);
    let id = world.counted("starts");
    let host = SimHost {
        world: Rc::downgrade(&world),
        executor: executor.clone(),
    };
    let settings = Settings {
        is_clustered: world.is_clustered.get(),
        is_witness: world.site.is_witness(number),
        witness_skip_entries: 20,
        ..world.scenario.cluster_settings(number, id)
    };
    let groups = Groups::new(host, executor.clone(), settings);
    let spares = world.corruption.spares.borrow().get(&number).cloned();
    groups.set_spare_logs(spares.unwrap_or_default());
    let events = Rc::new(StorageEvents {
        world: Rc::downgrade(&world),
        node: number,
    });
    let options = damage::before_start(&world, number);
    crate::cluster::corruption::before_start(&world, number);
    losses::before_start(&world, number);
    let opened = match Engine::open(disk, executor.clone(), options, events).await {
        Ok(opened) => opened,
        Err(error) if damage::handle_failed_recovery(&world, number, &error).await => return,
        Err(error) => return losses::handle_failed_recovery(&world, number, &error).await,
    };
    for log in &opened.logs {
        let partition = usize::try_from(log.key.partition).unwrap();
        let is_explained = log.damaged.is_none() || world.corruption.was_hit(partition, number);
        assert!(is_explained, "[recovery] n{number}: {log:?}");
    }
    for worker in opened.workers {
        executor.spawn(worker);
    }
    let process = Rc::new(Process {
        node: number,
        id,
        executor,
        engine: opened.engine,
        groups,
        is_draining: Cell::new(false),
        hosted: RefCell::new(vec![None; world.models.len()]),
    });
    node.process.replace(Some(process.clone()));
    check_recovered(&world, &process);
    if settings.is_clustered {
        match world.moves {
            Some(_) => crate::cluster::moves::start(&world, &process),
            None => process.apply_catalog(&world),
        }
        let confirming = damage::after_start(world.clone(), number);
        process.executor.spawn(confirming);
        world.reset_all(number);
        peers::start(&world, &process);
        mirroring::start(&world, &process);
    } else {
        process.apply_placement(&world, GROWING_PARTITION);
    }
    crate::cluster::coordinator::start(&world, &process);
    crate::cluster::mqtt_home::start(&world, &process);
    crate::cluster::transactions::start(&world, &process);
}

fn check_recovered(world: &World, process: &Process) {
    let number = process.node;
    for (partition, model) in world.models.iter().enumerate() {
        let log = process.engine.log(log_key(partition));
        model.borrow_mut().check_loss_noticed(number, log.as_ref());
        if let Some(log) = log.as_ref().filter(|log| log.failure().is_some()) {
            world.report("corruption found by recovery", (partition, number));
            let hard_state = log.hard_state();
            model.borrow_mut().handle_vote_flushed(number, hard_state);
            continue;
        }
        model.borrow_mut().check_recovered(number, log.as_ref());
    }
}

impl Process {
    pub(crate) fn apply_catalog(&self, world: &Rc<World>) {
        self.groups.set_roles(world.site.roles());
        for partition in 0..world.placements.len() {
            self.apply_placement(world, partition);
        }
        self.groups.set_catalog_version(world.catalog_version.get());
    }

    /// A replica that is no longer wanted stays open, as its vote may still be needed.
    fn apply_placement(&self, world: &Rc<World>, partition: usize) {
        let placement = world.placements[partition].borrow().clone();
        let hosted = self.hosted.borrow()[partition].clone();
        if let Some(hosted) = hosted {
            return hosted.replica.set_members(placement.members());
        }
        let is_founder = world.scenario.partitions[partition]
            .founders
            .contains(&self.node);
        let is_wanted = placement.nodes().any(|node| node == self.node);
        if !is_founder && !is_wanted && self.engine.log(log_key(partition)).is_none() {
            return;
        }
        self.open(world, partition, placement.members());
    }

    pub(crate) fn open(&self, world: &Rc<World>, partition: usize, wanted: Members) {
        let log = self
            .engine
            .create_log(log_key(partition), "sim", log_config());
        let listener = Rc::new(Listener {
            world: Rc::downgrade(world),
            node: self.node,
            partition,
            leads: Cell::new(false),
            generation: Cell::new(log.generation()),
        });
        let observer: Rc<dyn Observer> = listener.clone();
        let options = world.scenario.group_options(partition, wanted);
        let opened = self
            .groups
            .open(&self.engine, log, options, Rc::downgrade(&observer));
        let hosted = Rc::new(Hosted {
            node: self.node,
            partition,
            replica: opened.unwrap_or_else(|error| panic!("[recovery] n{}: {error}", self.node)),
            waiting: Rc::default(),
            is_closed: Cell::new(false),
            listener,
            checked: RefCell::default(),
            rewrites: Cell::new(0),
            is_compacting: Cell::new(false),
        });
        self.hosted.borrow_mut()[partition] = Some(hosted.clone());
        housekeeping::start(world, &self.executor, &hosted);
    }

    pub(crate) fn close(&self, partition: usize) {
        let hosted = self.hosted.borrow_mut()[partition].take();
        if let Some(hosted) = hosted {
            hosted.is_closed.set(true);
            self.groups.close(log_key(partition));
        }
    }

    /// What SIGTERM does.
    pub(crate) async fn drain_and_exit(self: Rc<Self>, world: Rc<World>) {
        self.is_draining.set(true);
        self.groups.set_draining(true);
        let (deadline, had_any) = (world.now() + ms(2000), self.groups.transferable_count() > 0);
        while self.groups.transferable_count() > 0 && world.now() < deadline {
            world.sleep(ms(10)).await;
        }
        if had_any && self.groups.transferable_count() == 0 {
            world.report("completed drains", self.node);
        }
        // It may fail on a faulty disk, which makes it one more crash.
        let _outcome = self.engine.shutdown().await;
        self.executor.stop();
    }
}

impl Hosted {
    pub(crate) fn view(&self) -> View {
        let (replica, log) = (&self.replica, self.replica.log());
        View {
            term: replica.term(),
            vote: replica.with_raft(|raft| raft.hard_state().vote.map(|id| id.0 as usize)),
            leads: replica.leader() == Some(node_id(self.node)),
            is_ready: replica.leadership().is_some(),
            log_start: log.log_start_offset(),
            high_watermark: replica.high_watermark(),
            log_end: log.log_end_offset(),
            generation: log.generation(),
            dense_start: log.dense_start(),
            commit_index: replica.with_raft(|raft| raft.commit_index().0),
            next_index: log.next_index(),
            voters: replica.with_raft(|raft| raft.voters().set.clone()),
        }
    }

    /// A number that rises whenever the log is compacted or replaced; `None` during compaction,
    /// and while storage has the copy but the high watermark is still that of the old log.
    pub(crate) fn rewrites(&self) -> Option<u64> {
        let log = self.replica.log();
        let is_installing = log.generation() != self.listener.generation.get();
        let is_stable = !self.is_compacting.get() && !is_installing;
        is_stable.then_some(self.rewrites.get() + log.dense_start())
    }

    pub(crate) fn set_compacting(&self, is_compacting: bool) {
        self.is_compacting.set(is_compacting);
        self.rewrites.set(self.rewrites.get() + 1);
    }

    fn check(&self, world: &World) {
        let new = self.view();
        assert!(
            new.is_ready == self.listener.leads.get(),
            "[events] {self:?}: the last leadership event contradicts {new:?}"
        );
        let is_corrupt =
            self.replica.awaits_repair() && world.corruption.was_hit(self.partition, self.node);
        if is_corrupt || *self.checked.borrow() == new {
            return;
        }
        let old = self.checked.replace(new.clone());
        world.note(format_args!("{self:?} {new}"));
        let model = &world.models[self.partition];
        // A node that runs alone reuses the indices of terms without records.
        if world.is_clustered.get() {
            self.replica
                .with_raft(|raft| model.borrow_mut().check_raft(self.node, raft));
        }
        world.site.check_change(world, self, &old, &new);
        if world.transactions.is_some() {
            History::find_markers(world, self, &old, &new);
        }
        let committed_before = model.borrow().committed_end();
        let log = self.replica.log();
        model.borrow_mut().check_change(self.node, log, &old, &new);
        if let Some(transactions) = &world.transactions {
            let mut history = transactions.history.borrow_mut();
            history.follow(&model.borrow());
            history.check_replica(&model.borrow(), self, &new);
        }
        if model.borrow().committed_end() > committed_before {
            world.handle_moment(Moment::Commit, self.node);
            if world.happens(2) {
                audit::check_disks(world, self.partition, [&old.voters, &new.voters]);
            }
        }
        // The first view of a process changes nothing.
        if old.next_index > 0 {
            self.count_paths(world, &old, &new);
        }
    }

    fn count_paths(&self, world: &World, old: &View, new: &View) {
        let occurs = |what, moment| {
            world.report(what, self);
            world.handle_moment(moment, self.node);
        };
        if new.next_index < old.next_index {
            occurs("truncations", Moment::Truncation);
        } else if new.log_end > old.log_end {
            world.handle_moment(Moment::Append, self.node);
        }
        if new.commit_index < old.commit_index {
            occurs("failed installs", Moment::Copy);
        }
        if new.leads && !old.leads {
            occurs("elections", Moment::Election);
        }
        if new.log_start > old.log_start {
            world.handle_moment(Moment::LogStart, self.node);
        }
        if new.voters != old.voters {
            let is_joint = new.voters.is_joint();
            let what = if is_joint {
                "joint voter sets"
            } else {
                "voter sets"
            };
            occurs(what, Moment::VoterChange);
        }
    }
}

impl fmt::Debug for Hosted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "p{} n{}", self.partition, self.node)
    }
}

impl World {
    /// The ready leader of the highest term.
    pub(crate) fn leader_of(&self, partition: usize) -> Option<Rc<Hosted>> {
        let leaders = self.leaders_of(partition).into_iter();
        leaders.max_by_key(|hosted| hosted.replica.term())
    }

    /// All replicas that have a leadership, also those that do not know yet that it is over.
    pub(crate) fn leaders_of(&self, partition: usize) -> Vec<Rc<Hosted>> {
        let all = self.nodes.iter().filter_map(|node| node.hosted(partition));
        all.filter(|hosted| hosted.replica.leadership().is_some())
            .collect()
    }

    fn reset_all(&self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.reset(node, other);
        }
    }

    /// The daemon exits soon after a failure of its disk. Nothing else may stop a log.
    fn handle_failure(&self, number: usize, error: &AppendError) {
        if self.corruption.explains(number, error) {
            return self.report("halted logs", (number, error));
        }
        let node = &self.nodes[number];
        let has_failed = node.disk().counts().failures > 0;
        assert!(has_failed, "[failure] n{number} on a sound disk: {error}");
        self.report("failed disks", (number, error));
        let (executor, delay) = (node.executor(), self.spread_ms(300));
        let clock = self.executor.clone();
        node.executor().spawn(async move {
            clock.sleep(delay).await;
            executor.stop();
        });
    }
}

/// Passes what storage reports on to `Groups`, and to the model before.
struct StorageEvents {
    world: Weak<World>,
    node: usize,
}

impl StorageEvents {
    fn with_process(&self, handle: impl FnOnce(&World, &Process)) {
        let world = self.world.upgrade().unwrap();
        handle(&world, &world.nodes[self.node].process().unwrap());
    }
}

impl LogEvents for StorageEvents {
    fn handle_persisted(&self, slot: u32, last_index: u64, term: u32) {
        self.with_process(|world, process| {
            let Some(log) = process.engine.log_by_slot(slot) else {
                return;
            };
            let end = log.with_side_table(|table| table.offset_of_index(last_index + 1));
            let model = &world.models[usize::try_from(log.key().partition).unwrap()];
            model.borrow_mut().handle_flushed(self.node, &log, end);
            process.groups.handle_persisted(slot, last_index, term);
        });
    }

    fn handle_hard_state_persisted(&self, slot: u32, term: u32, vote: Option<i32>) {
        self.with_process(|world, process| {
            let Some(log) = process.engine.log_by_slot(slot) else {
                return;
            };
            let model = &world.models[usize::try_from(log.key().partition).unwrap()];
            model
                .borrow_mut()
                .handle_vote_flushed(self.node, (term, vote));
            process.groups.handle_hard_state_persisted(slot, term, vote);
        });
    }

    fn handle_failed(&self, slot: u32, error: &AppendError) {
        self.with_process(|world, process| {
            world.handle_failure(self.node, error);
            process.groups.handle_failed(slot, error);
        });
    }
}

/// Hears the events of one replica.
struct Listener {
    world: Weak<World>,
    node: usize,
    partition: usize,
    leads: Cell<bool>,
    /// Of the log, at the last event that reported a copy.
    generation: Cell<u32>,
}

impl Listener {
    /// A copy is flushed without an event of the storage.
    fn handle_replaced(&self, world: &World) {
        if let Some(hosted) = world.nodes[self.node].hosted(self.partition) {
            let (model, log) = (&world.models[self.partition], hosted.replica.log());
            self.generation.set(log.generation());
            model
                .borrow_mut()
                .handle_flushed(self.node, log, log.log_end_offset());
        }
    }
}

impl Observer for Listener {
    fn hold_from(&self) -> Option<i64> {
        let world = self.world.upgrade()?;
        world.mirroring.as_ref()?;
        let hosted = world.nodes[self.node].hosted(self.partition);
        hosted.map_or(Some(0), |hosted| mirroring::hold_from(&world, &hosted))
    }

    fn is_compacted(&self) -> bool {
        let world = self.world.upgrade();
        world.is_some_and(|world| world.scenario.partitions[self.partition].is_compacted)
    }

    fn request_batches(
        &self,
        node: replication::NodeId,
        request: cluster::BatchRequest,
    ) -> std::pin::Pin<
        Box<dyn Future<Output = Result<storage_segments::segment::Holding, cluster::NoResponse>>>,
    > {
        let (world, key) = (self.world.upgrade().unwrap(), log_key(self.partition));
        let route = (self.node, node.0 as usize);
        Box::pin(async move {
            let serve = async move |process: Rc<Process>| {
                process.groups.get(key)?.handle_batch_request(request).await
            };
            let response = crate::cluster::calls::call(&world, route, serve).await;
            response.flatten().ok_or(cluster::NoResponse::Unavailable)
        })
    }

    fn handle_event(&self, event: Event) {
        let Some(world) = self.world.upgrade() else {
            return;
        };
        match event {
            Event::Readable | Event::StatusChanged => {}
            Event::SuspicionChanged => {
                let hosted = world.nodes[self.node].hosted(self.partition);
                let status = hosted.and_then(|hosted| hosted.replica.suspect_status());
                let is_accused = status.as_ref().map(|one| one.cause) == Some(Suspicion::Leader);
                assert!(
                    !is_accused || world.corruption.was_hit(self.partition, self.node),
                    "[needless suspicion] p{} n{} has lost nothing",
                    self.partition,
                    self.node
                );
                world.report("suspect replicas", (self.partition, self.node, status));
            }
            Event::LeadershipGained(_) | Event::LeadershipLost(_) => {
                let leads = matches!(event, Event::LeadershipGained(_));
                let has_changed = self.leads.replace(leads) != leads;
                assert!(has_changed, "[events] n{}: {event:?} twice", self.node);
            }
            Event::Installed => {
                self.handle_replaced(&world);
                let is_needed = world.scenario.may_need_copies(self.partition)
                    // A repaired replica that leads has no entries from before its copy.
                    || world.corruption.was_partition_hit(self.partition)
                    || world.site.is_witness(self.node);
                assert!(
                    is_needed,
                    "[needless copy] p{} n{}",
                    self.partition, self.node
                );
                world.report("copies", (self.partition, self.node));
                world.handle_moment(Moment::Copy, self.node);
            }
            Event::Patched => {
                let patched_offsets = &world.corruption.patched_offsets;
                patched_offsets.handle_repair(self.partition, self.node, true);
                self.handle_replaced(&world);
                world.report("patches", (self.partition, self.node));
            }
            Event::Repaired => {
                let patched_offsets = &world.corruption.patched_offsets;
                patched_offsets.handle_repair(self.partition, self.node, false);
                self.handle_replaced(&world);
                world.report("repairs", (self.partition, self.node));
                world.handle_moment(Moment::Copy, self.node);
            }
            Event::Failed(AppendError::Closed) => {}
            Event::Failed(error) => world.handle_failure(self.node, &error),
            Event::LogStartRequested(offset) => {
                let node = &world.nodes[self.node];
                let hosted = node.hosted(self.partition).unwrap();
                world.report("requested log starts", (&hosted, offset));
                node.executor().spawn(async move {
                    housekeeping::move_log_start(&world, &hosted, offset).await;
                });
            }
        }
    }
}
