//! The MQTT listener: sensors publish straight into the log.
//!
//! What it is        sockets, memory and appends around `mqtt::connection::Connection`. A
//!                   connection lives on one shard; the session of a client identifier has one
//!                   owner shard, which knows who is connected.
//! What it is not    a rule of MQTT, nor of the mapping.
//! Invariants        1. a PUBACK or PUBREC follows the commit of its message, through the same
//!                      `node::append` as a produced batch.
//!                   2. a client identifier has at most one connection: the next one waits until
//!                      the one before is closed.
//! Source            docs/internals/decisions/mqtt.md, docs/reference/mqtt.md.
//! Reading order     [`reader`], [`connection`], [`publish`], [`registry`], [`sessions`],
//!                   [`wills`], [`subscribe`], [`router`], [`deliver`], [`shares`];
//!                   for a cluster [`home`], [`relay`], [`leader_reads`].

mod base;
mod client;
mod intake;
mod log;
mod routing;
mod service;
mod state;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use kafka_lite::catalog::{MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC, Topic, TopicId};
use mqtt::connection::ConnectionOptions;
use mqtt::message::Qos;
use mqtt::reason::ReasonCode;
use mqtt::store::Registry;
use node::partition::{Leadership, Partition};
use node::shard::service::{Loading, Service};
use node::shard::{CallAnswer, ConnectionId, Shard};
use node::state::Acks;
use runtime::memory_budget::MemoryBudget;
use runtime::task;
use security::kafka::publish::SubscribedTopic;
use storage::disk::Clock as _;

use self::base::limits::{
    MQTT_EXPIRY_INTERVAL, MQTT_FURTHER_SUBSCRIPTION_BYTES, MQTT_FURTHER_SUBSCRIPTIONS_MAX,
    MQTT_RELAY_OPENINGS_MAX, MQTT_SUBSCRIPTIONS_MAX,
};
use self::base::metrics::MqttMetrics;
use self::client::connection::MqttConnection;
use self::client::deliver::{Deliveries, SharedWindow, Unsaved};
use self::client::login::Login;
use self::client::registry::Holder;
use self::client::timers::Timers;
use self::client::wills::WillService;
use self::log::leader_reads::Watches;
use self::routing::messages::SharedReads;
use self::routing::router::Router;
use self::routing::shares::Shares;
use self::service::home::Home;
use self::state::retained::RetainedIndex;
use self::state::sessions::Sessions;

pub use self::base::{limits, metrics, refusals};
pub use self::client::reader::{Framing, serve};
use self::client::{connection, deliver, member, publish, sys, timers, users, wills};
use self::intake::{batcher, exact};
pub use self::log::rules;
use self::log::{commands, leader_reads};
pub use self::routing::router::spread::shard_for_connection;
pub use self::routing::shares;
use self::routing::{live, router};
pub use self::service::{activity, bridging, clients, home, relay, status};
pub use self::state::retained::{Deletion, delete_retained, list_retained};
use self::state::{retained, sessions};

/// What MQTT keeps on one shard.
pub struct MqttService {
    rules: rules::RuleState,
    options: ConnectionOptions,
    /// Origins whose pages may connect over WebSocket; `None` is any.
    origins: Option<Arc<[String]>>,
    activity: activity::ActivityState,
    login: Login,
    users: users::Users,
    connections: RefCell<BTreeMap<ConnectionId, Rc<MqttConnection>>>,
    registry: RefCell<Registry<Holder, CallAnswer<()>>>,
    takeovers: RefCell<health::takeovers::Takeovers>,
    drops: RefCell<health::mqtt::Drops>,
    /// The results of [`topics::accepted_bytes_max`] since the catalog last changed.
    batch_limits: RefCell<BTreeMap<TopicId, usize>>,
    /// Topics that are known to take records.
    ready_topics: RefCell<BTreeSet<TopicId>>,
    batcher: batcher::Batcher,
    responses: connection::responses::Responses,
    live: live::LiveState,
    exact: exact::ExactState,
    /// Copies the messages that are retained or wait for their intent.
    packer: RefCell<mqtt::packed::Packer>,
    acknowledgements: member::Acknowledgements,
    /// Lent to the connection that is being read.
    route_cache: Cell<Option<Box<publish::RouteCache>>>,
    sessions: Sessions,
    retained: RetainedIndex,
    shares: Shares,
    withheld: commands::Withheld,
    bridge_states: sys::BridgeStates,
    router: Rc<Router>,
    unsaved: Unsaved,
    shared_window: SharedWindow,
    reads: SharedReads,
    wills: WillService,
    bridge_cursors: Rc<dyn bridging::CursorStore>,
    home: Home,
    watches: Watches,
    /// Counts connections that look for the home node, not bytes.
    relay_turns: Rc<MemoryBudget>,
    timers: Timers,
    metrics: MqttMetrics,
    /// It has started without a listener or a bridge, so its tasks do not run.
    is_dormant: Cell<bool>,
    stopping: Cell<bool>,
}

impl MqttService {
    /// A service without clients.
    pub fn new(shard: &Shard, bridge_cursors: Rc<dyn bridging::CursorStore>) -> Rc<Self> {
        let config = shard.config();
        let packet_bytes_max = usize::try_from(config.mqtt_packet_max_bytes).unwrap_or(usize::MAX);
        let metrics = MqttMetrics::default();
        metrics.set_rules(&shard.settings().mqtt_rules);
        Rc::new(Self {
            rules: rules::RuleState::default(),
            options: ConnectionOptions {
                packet_bytes_max,
                keep_alive_seconds_max: 0,
                qos_max: Qos::ExactlyOnce,
                drops_unstorable: !config.mqtt_disconnects_when_refused,
            },
            origins: config.mqtt_websocket_origins.clone(),
            activity: activity::ActivityState::new(shard),
            login: Login::new(config),
            users: users::Users::default(),
            connections: RefCell::default(),
            registry: RefCell::default(),
            takeovers: RefCell::default(),
            drops: RefCell::default(),
            batch_limits: RefCell::default(),
            ready_topics: RefCell::default(),
            batcher: batcher::Batcher::default(),
            responses: connection::responses::Responses::default(),
            live: live::LiveState::default(),
            exact: exact::ExactState::default(),
            packer: RefCell::default(),
            acknowledgements: member::Acknowledgements::default(),
            route_cache: Cell::new(None),
            sessions: Sessions::default(),
            withheld: commands::Withheld::default(),
            bridge_states: sys::BridgeStates::default(),
            retained: RetainedIndex::new(shard.process().memory_bytes),
            shares: Shares::default(),
            router: Rc::default(),
            unsaved: Unsaved::default(),
            shared_window: SharedWindow::new(shard),
            reads: SharedReads::default(),
            wills: WillService::default(),
            bridge_cursors,
            home: Home::default(),
            watches: Watches::default(),
            relay_turns: MemoryBudget::new("relay openings", MQTT_RELAY_OPENINGS_MAX),
            timers: Timers::default(),
            metrics,
            is_dormant: Cell::new(false),
            stopping: Cell::new(false),
        })
    }

    /// No packet is taken any more; what was taken is still acknowledged.
    pub fn begin_stop(&self, shard: &Rc<Shard>) {
        self.stopping.set(true);
        wills::delete_published(shard);
        router::offline::save_cursors(shard);
        retained::write_unstored(shard, usize::MAX);
        task::spawn(router::scanner::save(Rc::clone(shard)));
        for connection in self.connections() {
            connection.end_when_idle(shard);
        }
    }

    /// Reads the password file again, even if it seems unchanged.
    pub fn reload_passwords(&self) {
        self.login.reload();
    }

    /// Counts a message that a bridge has stored by this rule.
    pub fn count_bridged(&self, qos: Qos, rule: Option<usize>) {
        self.metrics.count_publish(qos, rule);
    }

    /// Ends all connections.
    pub fn close_all(&self, shard: &Rc<Shard>) {
        for connection in self.connections() {
            connection.end(shard, ReasonCode::ServerShuttingDown);
        }
    }

    /// Whether no client is connected to this shard, and no will is being written.
    pub fn is_empty(&self) -> bool {
        self.connections.borrow().is_empty() && self.wills.is_idle()
    }

    /// Whether a client of this name was accepted no longer ago than `within`.
    pub fn has_accepted(&self, shard: &Shard, client_id: &str, within: Duration) -> bool {
        // Both times are whole ms.
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let first_ms = now_ms(shard).saturating_sub(within_ms.saturating_add(1));
        let connections = self.connections.borrow();
        let mut named = connections
            .values()
            .filter(|one| *one.client_id() == *client_id);
        named.any(|one| one.accepted_ms() >= first_ms)
    }

    /// How many subscriptions a client may have that wants `new_count` more: some in any case, and
    /// as many as the clients of the shard have left of those that they share.
    fn subscriptions_max(&self, shard: &Shard, client: &Deliveries, new_count: usize) -> usize {
        let beyond = |count: usize| count.saturating_sub(MQTT_SUBSCRIPTIONS_MAX);
        let own_count = client.counts().0;
        if own_count + new_count <= MQTT_SUBSCRIPTIONS_MAX {
            return MQTT_SUBSCRIPTIONS_MAX;
        }
        let connections = self.connections.borrow();
        let all = connections
            .values()
            .filter_map(|one| one.deliveries_if_any());
        let taken: usize = all.map(|one| beyond(one.counts().0)).sum();
        let plan_bytes = shard.budgets().plan.mqtt_bytes;
        let shared = usize::try_from(plan_bytes.div_euclid(MQTT_FURTHER_SUBSCRIPTION_BYTES));
        let shared = shared.unwrap_or(0).max(MQTT_FURTHER_SUBSCRIPTIONS_MAX);
        let own_and_left = (shared + beyond(own_count)).saturating_sub(taken);
        MQTT_SUBSCRIPTIONS_MAX + own_and_left.min(MQTT_FURTHER_SUBSCRIPTIONS_MAX)
    }

    fn connections(&self) -> Vec<Rc<MqttConnection>> {
        self.connections.borrow().values().cloned().collect()
    }

    fn connection(&self, id: ConnectionId) -> Option<Rc<MqttConnection>> {
        self.connections.borrow().get(&id).cloned()
    }

    fn add(&self, connection: &Rc<MqttConnection>) {
        self.metrics.count_opened();
        let connection = Rc::clone(connection);
        self.connections
            .borrow_mut()
            .insert(connection.id(), connection);
    }

    fn remove(&self, connection: &MqttConnection) {
        self.metrics.count_closed();
        self.timers.remove(connection.id());
        self.connections.borrow_mut().remove(&connection.id());
    }
}

impl Service for MqttService {
    fn report_health(&self, shard: &Rc<Shard>, facts: &mut health::ShardFacts) {
        facts.contested_ids = self.takeovers.borrow().contested(shard.clock().now());
        facts.mqtt_intake.drops = self.drops.borrow().recent(shard.clock().now());
        facts.mqtt_intake.slow_subscribers = router::lagging::slow_subscribers(shard);
        rules::report_health(shard, &mut facts.mqtt_intake);
    }

    /// Starts what runs for all connections.
    fn start(&self, shard: &Rc<Shard>) {
        if shard.is_clustered() {
            // Without a listener of its own a node may still lead partitions, or be the home.
            leader_reads::register(shard);
            relay::register(shard);
            router::membership::register(shard);
            activity::register(shard);
        } else if !shard.settings().serves_mqtt() {
            return self.is_dormant.set(true);
        }
        rules::start(shard);
        activity::start(shard);
        refusals::register();
        self.login.start(shard);
        task::spawn(batcher::run(Rc::clone(shard)));
        task::spawn(connection::responses::run(Rc::clone(shard)));
        task::spawn(live::follow_setting(Rc::clone(shard)));
        task::spawn(live::stall::watch(Rc::clone(shard)));
        task::spawn(exact::run(Rc::clone(shard)));
        task::spawn(retained::run(Rc::clone(shard)));
        task::spawn(timers::run(Rc::clone(shard)));
        task::spawn(wills::run(Rc::clone(shard)));
        task::spawn(expire_sessions(Rc::clone(shard)));
        let service = Rc::clone(shard.service::<Self>());
        shard.register_collector(move |collector| service.metrics.collect(collector, &service));
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        let open = || node::state::open(shard, partition, leadership, Acks::All);
        match &**partition.topic() {
            MQTT_SESSIONS_TOPIC if shard.is_clustered() => {
                activity::handle_new_home(shard, leadership.term);
                home::take_over(shard, partition, leadership);
                None
            }
            MQTT_SESSIONS_TOPIC => {
                drop(task::spawn_joinable(sessions::load(
                    Rc::clone(shard),
                    open(),
                )));
                None
            }
            MQTT_RETAINED_TOPIC if !shard.is_clustered() => {
                let log = open();
                task::spawn(retained::load(Rc::clone(shard), Rc::clone(&log)));
                // The start does not wait for retries.
                Some(Box::pin(async move { drop(log.ready().await) }))
            }
            _ => None,
        }
    }

    fn handle_leadership_lost(&self, shard: &Rc<Shard>, partition: &Partition) {
        if shard.is_clustered() && &**partition.topic() == MQTT_SESSIONS_TOPIC {
            home::resign(shard);
        }
    }

    /// A move of the home disconnects all clients.
    fn may_return_leadership(&self, _shard: &Shard, partition: &Partition, _node: i32) -> bool {
        &**partition.topic() != MQTT_SESSIONS_TOPIC
    }

    fn handle_catalog_changed(&self) {
        self.batch_limits.take();
        self.live.settings_changed.notify();
        self.rules.changed.notify();
    }

    fn prepare_settings(&self, shard: &Rc<Shard>, next: &Arc<Config>) -> Option<Loading> {
        rules::prepare(shard, next)
    }

    fn handle_settings_changed(&self, shard: &Rc<Shard>, previous: &Config) {
        self.rules.handle_settings_changed(shard, previous);
        self.live.settings_changed.notify();
        if self.is_dormant.take() {
            self.start(shard);
        }
    }

    fn subscribed_topic<'a>(&self, shard: &Shard, topic: &'a str) -> Option<SubscribedTopic<'a>> {
        rules::subscribed_topic(shard, topic)
    }

    fn handle_rights_changed(&self, shard: &Rc<Shard>) {
        users::handle_rights_changed(shard);
    }

    fn handle_topic_created(&self, shard: &Rc<Shard>, topic: &Arc<Topic>) {
        router::scanner::handle_topic_created(shard, topic);
        deliver::handle_topic_created(shard, topic);
        shares::handle_topic_created(shard, topic);
    }
}

/// Deletes expired sessions and retained messages, periodically.
async fn expire_sessions(shard: Rc<Shard>) {
    loop {
        task::sleep(MQTT_EXPIRY_INTERVAL).await;
        retained::expire(&shard).await;
        sessions::expire(&shard).await;
        users::sweep(&shard).await;
        router::offline::sweep(&shard);
        live::successors::sweep(&shard);
        Box::pin(router::scanner::save(Rc::clone(&shard))).await;
        Box::pin(shares::open_loaded(&shard)).await;
        Box::pin(router::misses::check_offline_sessions(&shard)).await;
    }
}

/// Time of the shard's clock in ms.
fn now_ms(shard: &Shard) -> u64 {
    u64::try_from(shard.clock().now().as_millis()).unwrap_or(u64::MAX)
}
