//! A shard: one thread with its own runtime, memory, connections and partitions.
//!
//! What it is        the state that everything on the thread shares through an `Rc`, and the way to
//!                   other shards.
//! What it is not    shared between threads: the only things that cross are messages.
//! Invariants        1. no `RefCell` borrow lives across an await or a call into another room.
//!                   2. messages to one shard keep their order: what does not fit the ring waits in
//!                      a queue that the next message goes behind.
//!                   3. that queue is short: while one exists, no connection of this shard takes a
//!                      new request.
//! Reading order     [`Shard`], then [`service`], [`control`].

pub mod control;
pub(crate) mod core_options;
pub mod events_run;
pub(crate) mod long_work;
mod pressure;
pub mod service;
mod time;
pub mod wake_ups;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use daemon_config::{Config, HostPort};
use daemon_node_base::ShardId;
use daemon_node_base::budgets::ShardBudgets;
use daemon_runtime::data_directory::Identity;
use daemon_runtime::failure::Failure;
use daemon_runtime::io::clock::ShardClock;
use daemon_runtime::io::disk::FileDisk;
use daemon_runtime::io::helper_thread::{Completion, Helper};
use daemon_runtime::mail::{MailSender, Mailbox, TooManySenders};
use daemon_runtime::metrics::shard_metrics::ShardMetrics;
use daemon_runtime::metrics::{Collector, Family, Kind, Sample};
use daemon_runtime::notify::Notify;
use daemon_runtime::promise::{Fulfil, Promise, promise};
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::topic_config::ConfigMap;
use storage_segments::disk_budget::DiskUse;

use self::pressure::Pressure;
use self::service::{Service, Services};
use crate::controller::Controller;
use crate::intake::Intake;
use crate::peers::{Endpoint, Peers};
use crate::readers;
use crate::shard_state::ShardState;
use crate::state::StateLogs;

/// Number of a connection, unique on its shard.
pub type ConnectionId = u64;

/// Open connections per client address; kept only where that number is limited.
pub type AddressCounts = Mutex<BTreeMap<IpAddr, u32>>;

/// What is spoken on a listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The Kafka API.
    Kafka,
    /// MQTT.
    Mqtt,
    /// MQTT in WebSocket frames; counted with MQTT.
    MqttWebSocket,
    /// HTTP ingest.
    Http,
    /// The schema registry; counted with HTTP ingest.
    Schemas,
}

/// What one thread sends to a shard: run it there.
pub type Message = Box<dyn FnOnce(&Rc<Shard>) + Send>;

type CollectorFunction = Rc<dyn Fn(&mut Collector)>;

/// What all shards and the control thread share.
#[derive(Debug)]
pub struct Process {
    /// The configuration at the start. See [`Process::settings`] for what can change.
    pub config: Config,
    /// The configuration with the site settings that are in force.
    pub settings: Mutex<Arc<Config>>,
    /// Where those are from.
    pub site: crate::site::SiteState,
    /// Who this broker is.
    pub identity: Identity,
    /// What a copy of the data directory does not share with it.
    pub directory_id: [u64; 2],
    /// Why a member's data directory may hold less than the node has acknowledged.
    pub doubt: Option<String>,
    /// The member's last run kept journal heads.
    pub had_heads: bool,
    /// The damage in the marker or its copy that this start has repaired.
    pub repaired_marker: Option<storage_segments::error::Corrupt>,
    /// The RPC listener and what the links of all shards share; `None` on a single node.
    pub endpoint: Option<Arc<Endpoint>>,
    /// One mailbox per shard, in the order of their ids.
    pub mailboxes: Vec<Arc<Mailbox<Message>>>,
    /// Open connections per shard, for the acceptor.
    pub connections: Vec<AtomicU32>,
    /// Open MQTT connections per shard.
    pub mqtt_connections: Vec<AtomicU32>,
    /// Open HTTP connections per shard, without those of admin listeners.
    pub http_connections: Vec<AtomicU32>,
    /// The address that clients are told to use.
    pub advertised: HostPort,
    /// Memory limit of the process in bytes.
    pub memory_bytes: u64,
    /// Size of the disk that the data directory is on, in bytes.
    pub disk_bytes: u64,
    /// `storage.flash`, with `auto` resolved for that disk.
    pub is_on_flash: bool,
    /// The device whose wear is reported.
    pub flash: Option<daemon_runtime::io::flash::Flash>,
    /// Bytes that the segments of all shards take.
    pub disk_use: DiskUse,
    /// Lets the shards pace each other on a slow disk.
    pub shared_disk: storage_segments::shared_disk::SharedDisk,
    /// Descriptors that the process may open.
    pub open_files: u64,
    /// The pool for everything that stays.
    pub memory: crate::memory::NodeMemory,
    /// Whether `mqtt.topics.max` was reached when an MQTT client last wanted another topic.
    pub mqtt_topics_full: AtomicBool,
    /// A version of the catalog that every shard is known to have applied; at first 0.
    pub applied_catalog_version: AtomicU64,
    /// Open connections per client address, where that is limited.
    pub address_counts: AddressCounts,
    /// The history of the wall clock.
    pub clock: crate::clock::NodeClock,
    /// Why the process has to end, once it has.
    pub failure: Failure,
    /// Corruption that was found, and its repairs.
    pub repairs: crate::repair::Repairs,
    /// The site's loss list.
    pub losses: crate::losses::Losses,
}

/// One shard. Lives on its thread, shared by its tasks.
pub struct Shard {
    id: ShardId,
    process: Arc<Process>,
    pub(crate) settings: RefCell<Arc<Config>>,
    pub(crate) site: crate::site::ShardSite,
    /// See [`events_run::EventsRun`].
    pub events_run: events_run::EventsRun,
    pub(crate) memory: crate::memory::ShardMemory,
    outgoing: RefCell<Vec<Outgoing>>,
    wake_ups: wake_ups::WakeUps,
    time_slice: long_work::TimeSlice,
    pressure: Pressure,
    congested: Cell<usize>,
    congestion_ended: Notify,
    next_connection_id: Cell<ConnectionId>,
    metrics: ShardMetrics,
    pub(crate) readers: readers::ShardReaders,
    pub(crate) intake: Intake,
    pub(crate) traffic: crate::traffic::Traffic,
    pub(crate) load_meter: crate::bottleneck::LoadMeter,
    pub(crate) state_logs: StateLogs,
    budgets: ShardBudgets,
    helper: Helper,
    disk: FileDisk,
    clock: ShardClock,
    state: OnceCell<ShardState>,
    services: OnceCell<Services>,
    peers: Peers,
    collectors: RefCell<Vec<CollectorFunction>>,
    stopping: Cell<bool>,
    stop_begun: Notify,
    listeners: RefCell<Vec<RawFd>>,
}

/// The way to one other shard.
#[derive(Default)]
struct Outgoing {
    sender: Option<MailSender<Message>>,
    waiting: VecDeque<Message>,
}

/// The duty to answer a call of another shard; used on the shard that was called.
pub struct CallAnswer<T> {
    caller: ShardId,
    fulfil: Fulfil<T>,
}

/// What a shard is made of.
pub struct ShardParts {
    /// Number of the shard.
    pub id: ShardId,
    /// What all shards share.
    pub process: Arc<Process>,
    /// Its memory budgets.
    pub budgets: ShardBudgets,
    /// Its threads for blocking system calls.
    pub helper: Helper,
    /// Its access to the data directory.
    pub disk: FileDisk,
    /// Its monotonic clock.
    pub clock: ShardClock,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Shard")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl Shard {
    /// A shard without state and services; see [`Shard::install`].
    pub fn new(parts: ShardParts) -> Rc<Self> {
        let shards = parts.process.mailboxes.len();
        Rc::new(Self {
            id: parts.id,
            settings: RefCell::new(parts.process.settings()),
            site: crate::site::ShardSite::default(),
            events_run: events_run::EventsRun::default(),
            memory: crate::memory::ShardMemory::default(),
            process: parts.process,
            outgoing: RefCell::new((0..shards).map(|_| Outgoing::default()).collect()),
            wake_ups: wake_ups::WakeUps::default(),
            time_slice: long_work::TimeSlice::default(),
            pressure: Pressure::default(),
            congested: Cell::new(0),
            congestion_ended: Notify::default(),
            next_connection_id: Cell::new(0),
            metrics: ShardMetrics::default(),
            readers: readers::ShardReaders::default(),
            intake: Intake::default(),
            traffic: crate::traffic::Traffic::default(),
            load_meter: crate::bottleneck::LoadMeter::default(),
            state_logs: StateLogs::default(),
            budgets: parts.budgets,
            helper: parts.helper,
            disk: parts.disk,
            clock: parts.clock,
            state: OnceCell::new(),
            services: OnceCell::new(),
            peers: Peers::default(),
            collectors: RefCell::default(),
            stopping: Cell::new(false),
            stop_begun: Notify::default(),
            listeners: RefCell::default(),
        })
    }

    /// Runs `message` on another shard, after all earlier messages of this shard to it. Never
    /// waits; connections of this shard take no new request while messages queue up. To this shard
    /// itself it runs at once.
    pub fn send(
        self: &Rc<Self>,
        target: ShardId,
        message: impl FnOnce(&Rc<Self>) + Send + 'static,
    ) {
        if target == self.id {
            message(self);
            return;
        }
        self.post(target, Box::new(message));
    }

    /// Goes on when the runtime has looked at sockets and disk. A task that only wakes itself runs
    /// again at once; this goes by the shard's own bell.
    pub async fn yield_now(&self) {
        let (fulfil, rung) = promise();
        self.post(self.id, Box::new(move |_shard| fulfil.fulfil(())));
        rung.await;
    }

    /// Runs `call` on another shard and returns its result. The message leaves when this function
    /// is called, not when its future is first awaited, so that the order of calls is the order of
    /// messages.
    pub fn call<T: Send + 'static>(
        self: &Rc<Self>,
        target: ShardId,
        call: impl FnOnce(&Rc<Self>) -> T + Send + 'static,
    ) -> Promise<T> {
        self.call_with(target, move |shard, answer| {
            let value = call(shard);
            answer.send(shard, value);
        })
    }

    /// Like [`Shard::call`], for work that ends later: `call` gets the duty to answer.
    pub fn call_with<T: Send + 'static>(
        self: &Rc<Self>,
        target: ShardId,
        call: impl FnOnce(&Rc<Self>, CallAnswer<T>) + Send + 'static,
    ) -> Promise<T> {
        let (fulfil, result) = promise();
        let caller = self.id;
        self.send(target, move |shard| {
            call(shard, CallAnswer { caller, fulfil });
        });
        result
    }

    /// Like [`Shard::call`], for a task that runs on the other shard.
    pub fn call_async<T: Send + 'static, F: Future<Output = T> + 'static>(
        self: &Rc<Self>,
        target: ShardId,
        task: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Promise<T> {
        self.call_with(target, move |there, answer| {
            let (task, there) = (task(Rc::clone(there)), Rc::clone(there));
            task::spawn_unboxed(async move { answer.send(&there, task.await) });
        })
    }

    /// Waits while messages to some shard do not fit their ring.
    pub async fn wait_until_not_congested(&self) {
        self.congestion_ended
            .until(|| self.congested.get() == 0)
            .await;
    }

    /// Adds a function that shows the numbers of a room in `/metrics`.
    pub fn register_collector(&self, collector: impl Fn(&mut Collector) + 'static) {
        self.collectors.borrow_mut().push(Rc::new(collector));
    }

    /// Number of this shard.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// How many shards there are.
    pub fn shard_count(&self) -> u16 {
        u16::try_from(self.process.mailboxes.len()).unwrap_or(u16::MAX)
    }

    /// The configuration at the start, for the keys that cannot change.
    pub fn config(&self) -> &Config {
        &self.process.config
    }

    /// The configuration with the site settings that are in force on this shard: mirrors,
    /// bridges, MQTT rules and declared transforms.
    pub fn settings(&self) -> Arc<Config> {
        Arc::clone(&self.settings.borrow())
    }

    /// What all shards share.
    pub fn process(&self) -> &Arc<Process> {
        &self.process
    }

    /// The counters of this shard.
    pub fn metrics(&self) -> &ShardMetrics {
        &self.metrics
    }

    /// The memory of this shard.
    pub fn budgets(&self) -> &ShardBudgets {
        &self.budgets
    }

    /// The disk of this shard.
    pub fn disk(&self) -> &FileDisk {
        &self.disk
    }

    /// The clock of this shard.
    pub fn clock(&self) -> ShardClock {
        self.clock
    }

    /// Helper threads for system calls that block.
    pub fn helper(&self) -> &Helper {
        &self.helper
    }

    /// Further helper threads, for calls that must not keep those of the disk; none is started
    /// before there is a job.
    ///
    /// # Errors
    /// The shard has no ring left for another sender.
    pub fn new_helper(&self, purpose: &str, threads_max: usize) -> Result<Helper, TooManySenders> {
        let mailbox = self.process.mailboxes.get(usize::from(self.id));
        let name = format!("shard-{}-{purpose}", self.id);
        let wrap = |completion: Completion| -> Message { Box::new(move |_shard| completion()) };
        Helper::new(name, threads_max, mailbox.ok_or(TooManySenders)?, wrap)
    }

    /// What the handlers keep.
    ///
    /// # Panics
    /// Before the shard is open: no request arrives before that.
    #[expect(
        clippy::expect_used,
        reason = "connections are accepted only after every shard is open"
    )]
    pub fn state(&self) -> &ShardState {
        self.state.get().expect("the shard is open")
    }

    /// The service of that type.
    ///
    /// # Panics
    /// If it was not registered with [`Shard::install`].
    #[expect(
        clippy::expect_used,
        reason = "every service is registered before the shard runs"
    )]
    pub fn service<S: Service>(&self) -> &Rc<S> {
        self.services
            .get()
            .and_then(Services::get)
            .expect("the service is registered")
    }

    /// What [`Services::with_state`] has added.
    ///
    /// # Panics
    /// If no state has this type.
    #[expect(
        clippy::expect_used,
        reason = "every state is added before the shard runs"
    )]
    pub fn service_state<S: 'static>(&self) -> &Rc<S> {
        self.services
            .get()
            .and_then(Services::state)
            .expect("the state is registered")
    }

    /// All services, in the order of their registration.
    pub fn services(&self) -> impl Iterator<Item = &dyn Service> {
        self.services.get().into_iter().flat_map(Services::all)
    }

    /// Id of this node.
    pub fn node_id(&self) -> i32 {
        i32::try_from(self.process.config.node_id).unwrap_or(i32::MAX)
    }

    /// Whether this node was started with seeds.
    pub fn is_clustered(&self) -> bool {
        self.process.endpoint.is_some()
    }

    /// Whether a feature may use what this protocol version has added. It must ask in no other way.
    pub fn all_members_support(&self, protocol_version: u16) -> bool {
        !self.is_clustered() || self.catalog().all_members_support(protocol_version)
    }

    /// The links of this shard to other nodes.
    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// The catalog as this shard knows it.
    pub fn catalog(&self) -> Arc<CatalogSnapshot> {
        self.state().catalog()
    }

    /// The controller, if it is open on this shard.
    pub(crate) fn controller(&self) -> Option<&Rc<Controller>> {
        self.state().controller()
    }

    /// Broker configs of the process's configuration.
    pub fn static_configs(&self) -> &Arc<ConfigMap> {
        self.state().static_configs()
    }

    /// Whether the process is stopping: long polls end at once.
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Waits until the process is stopping; for long polls.
    pub async fn stop_begun(&self) {
        self.stop_begun.until(|| self.stopping.get()).await;
    }

    /// Gives the shard its state, which is not open yet, and its services.
    ///
    /// # Panics
    /// When called a second time.
    pub fn install(&self, services: Services) {
        let is_first = self.state.set(ShardState::new(self)).is_ok();
        assert!(
            is_first && self.services.set(services).is_ok(),
            "a shard is installed once"
        );
    }

    /// An id that no other connection of this shard has had.
    pub fn next_connection_id(&self) -> ConnectionId {
        let id = self.next_connection_id.get();
        self.next_connection_id.set(id + 1);
        id
    }

    /// No connection is accepted any more, and long polls end.
    pub fn begin_stop(&self) {
        self.stopping.set(true);
        self.stop_begun.notify();
        for descriptor in self.listeners.borrow().iter() {
            socket::shut_down(*descriptor);
        }
    }

    /// Remembers a listening socket as long as its task owns it.
    pub fn add_listener(&self, descriptor: RawFd) {
        self.listeners.borrow_mut().push(descriptor);
    }

    /// The listening sockets that are open now.
    pub fn listener_descriptors(&self) -> Vec<RawFd> {
        self.listeners.borrow().clone()
    }

    /// Forgets a listening socket before its task closes it.
    pub fn remove_listener(&self, descriptor: RawFd) {
        let mut listeners = self.listeners.borrow_mut();
        listeners.retain(|other| *other != descriptor);
    }

    /// All numbers of this shard.
    #[inline(never)]
    pub fn samples(self: Rc<Self>) -> impl Future<Output = Vec<Sample>> {
        task::boxed(async move { self.collect(&readers::of_shard(&self).await).await })
    }

    async fn collect(&self, lags: &storage_policy::readers::Report) -> Vec<Sample> {
        let mut collector = Collector::new(Some(self.id));
        readers::collect(lags, &mut collector);
        for service in self.services() {
            service.report_metrics(lags, &mut collector);
        }
        self.metrics.collect(&mut collector);
        self.intake.collect(&mut collector);
        self.budgets.collect(&mut collector);
        self.disk.collect(&mut collector);
        let helper_jobs = u64::try_from(self.helper.in_flight()).unwrap_or(0);
        collector.number(&HELPER_JOBS, &[], helper_jobs);
        let waiting: usize = {
            let outgoing = self.outgoing.borrow();
            outgoing.iter().map(|way| way.waiting.len()).sum()
        };
        collector.number(&WAITING, &[], u64::try_from(waiting).unwrap_or(0));
        let collectors = self.collectors.borrow().clone();
        for collect in collectors {
            self.yield_if_due().await;
            collect(&mut collector);
        }
        collector.into_samples()
    }

    /// Sends what waited for room in full rings.
    pub fn send_waiting(&self) {
        if self.congested.get() == 0 {
            return;
        }
        let mut outgoing = self.outgoing.borrow_mut();
        for way in outgoing.iter_mut() {
            if way.waiting.is_empty() {
                continue;
            }
            way.send_waiting();
            way.wake();
            if way.waiting.is_empty() {
                self.congested.set(self.congested.get() - 1);
            }
        }
        drop(outgoing);
        if self.congested.get() == 0 {
            self.congestion_ended.notify();
        }
    }

    pub(crate) fn post(&self, target: ShardId, message: Message) {
        let mut outgoing = self.outgoing.borrow_mut();
        let Some(way) = outgoing.get_mut(usize::from(target)) else {
            // Shard ids come from this process only.
            debug_assert!(false, "shard {target} does not exist");
            return;
        };
        if way.sender.is_none() {
            way.sender = self.connect(target);
        }
        let was_empty = way.waiting.is_empty();
        way.waiting.push_back(message);
        if was_empty {
            way.send_waiting();
            if target == self.id || !self.wake_ups.defer(target) {
                way.wake();
            }
            if !way.waiting.is_empty() {
                self.congested.set(self.congested.get() + 1);
            }
        }
    }

    /// Makes the ring to another shard.
    #[expect(
        clippy::expect_used,
        reason = "the number of threads is checked against MAIL_SENDERS_MAX at start"
    )]
    fn connect(&self, target: ShardId) -> Option<MailSender<Message>> {
        let own = self.process.mailboxes.get(usize::from(self.id)).cloned();
        let mailbox = self.process.mailboxes.get(usize::from(target))?;
        Some(
            mailbox
                .connect(own)
                .expect("the mailbox has a slot for every shard"),
        )
    }
}

impl Outgoing {
    fn wake(&self) {
        if let Some(sender) = &self.sender {
            sender.wake();
        }
    }

    fn send_waiting(&mut self) {
        let Some(sender) = &mut self.sender else {
            return;
        };
        while let Some(message) = self.waiting.pop_front() {
            if let Err(message) = sender.try_push(message) {
                self.waiting.push_front(message);
                return;
            }
        }
    }
}

impl<T: Send + 'static> CallAnswer<T> {
    /// Answers the call from the shard that was called.
    pub fn send(self, shard: &Rc<Shard>, value: T) {
        let fulfil = self.fulfil;
        shard.send(self.caller, move |_caller| fulfil.fulfil(value));
    }
}

impl Process {
    /// As [`Shard::settings`], for other threads.
    pub fn settings(&self) -> Arc<Config> {
        Arc::clone(&daemon_runtime::lock::lock(&self.settings))
    }

    /// The host names that are known to mean this machine.
    pub fn host_names(&self) -> Vec<String> {
        let config = &self.config;
        let tables = config.listeners.iter();
        let addresses = tables
            .flat_map(|table| table.advertise.iter().chain([&table.listen]))
            .chain(&config.admin_listen)
            .chain(&config.http_listen)
            .chain(&config.schemas_listen)
            .chain(&config.mqtt_websocket_listen)
            .chain([&self.advertised]);
        let hosts = addresses.map(|address| address.host.clone());
        hosts.chain([daemon_config::machine_name()]).collect()
    }

    /// Open connections of a protocol, per shard.
    pub fn connections_of(&self, protocol: Protocol) -> &[AtomicU32] {
        match protocol {
            Protocol::Kafka => &self.connections,
            Protocol::Mqtt | Protocol::MqttWebSocket => &self.mqtt_connections,
            Protocol::Http | Protocol::Schemas => &self.http_connections,
        }
    }

    /// The limit on the connections of a protocol. Without one, only the pool limits them. Kafka
    /// and HTTP always have one, so that a program that leaks connections cannot empty the pool.
    pub fn connections_max(&self, protocol: Protocol) -> Option<u64> {
        match protocol {
            Protocol::Mqtt | Protocol::MqttWebSocket => self.config.mqtt_connections_max,
            Protocol::Kafka | Protocol::Http | Protocol::Schemas => {
                Some(self.connection_scale(protocol))
            }
        }
    }

    /// The configured limit, or else the connections of a large site: about 2,200, 5,300 and 400 at
    /// 130 MB. It sizes the limits for each user and before a login.
    pub fn connection_scale(&self, protocol: Protocol) -> u64 {
        let (configured, memory_bytes_each) = match protocol {
            Protocol::Kafka => (self.config.max_connections, 58_500),
            Protocol::Mqtt | Protocol::MqttWebSocket => (self.config.mqtt_connections_max, 24_500),
            Protocol::Http | Protocol::Schemas => (self.config.http_connections_max, 325_000),
        };
        configured.unwrap_or_else(|| self.memory_bytes.div_euclid(memory_bytes_each))
    }

    /// The shard with the fewest connections of a protocol.
    pub fn least_connected_shard(&self, protocol: Protocol) -> ShardId {
        let least = self
            .connections_of(protocol)
            .iter()
            .enumerate()
            .min_by_key(|(_, count)| count.load(Ordering::Relaxed));
        least.map_or(0, |(shard, _)| ShardId::try_from(shard).unwrap_or(0))
    }

    /// All open connections of a protocol.
    pub fn connection_count(&self, protocol: Protocol) -> u64 {
        self.connections_of(protocol)
            .iter()
            .map(|count| u64::from(count.load(Ordering::Relaxed)))
            .sum()
    }

    /// The open connections of all protocols.
    pub fn client_count(&self) -> u64 {
        let protocols = [Protocol::Kafka, Protocol::Mqtt, Protocol::Http];
        let counts = protocols.map(|protocol| self.connection_count(protocol));
        counts.iter().sum()
    }
}

static HELPER_JOBS: Family = Family {
    name: "sluice_helper_jobs",
    help: "Blocking system calls that wait for or run on a helper thread.",
    kind: Kind::Gauge,
};
static WAITING: Family = Family {
    name: "sluice_shard_messages_waiting",
    help: "Messages to other shards that are queued because the ring is full (backpressure).",
    kind: Kind::Gauge,
};
