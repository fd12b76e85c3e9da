//! Connects the other folders with each other, with the node, and with the operator.

pub mod activity;
pub mod bridging;
pub mod clients;
pub mod events;
pub mod home;
pub mod relay;
mod rule_switch;
mod rule_upgrade;
mod session_events;
mod stall_detector;
pub mod status;
pub mod subscribers;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use cluster::Leadership;
use daemon_config::Config;
use daemon_mqtt_storage::base::limits::{
    MQTT_EXPIRY_INTERVAL, MQTT_MEMORY_RECORD_INTERVAL, MQTT_RELAY_OPENINGS_MAX,
};
use daemon_mqtt_storage::base::metrics::Gauges;
use daemon_mqtt_storage::base::{BaseState, now_ms, refusals, role};
use daemon_mqtt_storage::log::{LogState, flows, leader_reads, rules};
use daemon_mqtt_storage::state::{StoredState, desired, retained, sessions};
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::{Loading, Service, Services};
use daemon_node::state::Acks;
use daemon_runtime::task;
use kafka_lite::catalog::{MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC, Topic};
use mqtt::ordering::Turns;
use mqtt_mapping::mapping::Target;
use mqtt_wire::message::Qos;
use mqtt_wire::reason::ReasonCode;
use security::kafka::publish::SubscribedTopic;
use storage_segments::disk::Clock as _;

use crate::client::{ClientState, connection, deliver, timers, users, wills};
use crate::intake::{IntakeState, batcher, exact};
use crate::routing::{BatcherCalls, RoutingState, live, router, shares};

/// MQTT on one shard.
pub struct MqttService {
    base: Rc<BaseState>,
    log: Rc<LogState>,
    clients: Rc<ClientState>,
    activity: activity::ActivityState,
    events: events::EventState,
    bridge_cursors: Rc<dyn bridging::CursorStore>,
    /// Orders loading and dropping the home's state, on the shard of `__mqtt_sessions`.
    home_changes: Turns,
    /// Counts connections that look for the home node, not bytes.
    relay_turns: Rc<MemoryBudget>,
    /// It has started without a listener or a bridge, so its tasks do not run.
    is_dormant: Cell<bool>,
}

impl MqttService {
    /// Adds a service without clients, and the state of each folder.
    pub fn add_to(
        services: Services,
        shard: &Shard,
        bridge_cursors: Rc<dyn bridging::CursorStore>,
    ) -> Services {
        let service = Rc::new(Self {
            base: Rc::default(),
            log: Rc::new(LogState::new(router::misses::handle_read)),
            clients: Rc::new(ClientState::new(shard, report_connection)),
            activity: activity::ActivityState::new(shard),
            events: events::EventState::new(shard),
            bridge_cursors,
            home_changes: Turns::default(),
            relay_turns: MemoryBudget::new("relay openings", MQTT_RELAY_OPENINGS_MAX),
            is_dormant: Cell::new(false),
        });
        service.base.metrics.set_rules(&shard.settings().mqtt_rules);
        let batcher = BatcherCalls {
            flush: batcher::flush,
            request_flush: batcher::request_flush,
        };
        services
            .with_state(Rc::clone(&service.base))
            .with_state(Rc::new(RoutingState::new(shard, batcher)))
            .with_state(Rc::new(IntakeState::default()))
            .with_state(Rc::clone(&service.log))
            .with_state(Rc::new(StoredState::new(
                shard,
                &session_events::Dispatcher,
            )))
            .with_state(Rc::clone(&service.clients))
            .with(service)
    }

    /// No packet is taken any more; what was taken is still acknowledged.
    pub fn begin_stop(&self, shard: &Rc<Shard>) {
        self.base.stopping.set(true);
        wills::delete_published(shard);
        router::offline::save_cursors(shard);
        retained::write_before_stop(shard);
        task::spawn(router::scanner::save(Rc::clone(shard)));
        for connection in self.clients.connections() {
            connection.end_when_idle(shard);
        }
    }

    /// Reads the password file again, even if it seems unchanged.
    pub fn reload_passwords(&self) -> impl Future<Output = ()> + use<> {
        self.clients.login.reload()
    }

    /// Counts a message that a bridge has stored by this rule.
    pub fn count_bridged(&self, qos: Qos, topic: &str, target: &Target) {
        self.base.metrics.count_publish(qos, topic, target);
    }

    /// Ends all connections.
    pub fn close_all(&self, shard: &Rc<Shard>) {
        for connection in self.clients.connections() {
            connection.end(shard, ReasonCode::ServerShuttingDown);
        }
        // The batches that waited for space have been given up since the stop began.
        retained::write_before_stop(shard);
    }

    /// Whether no client is connected to this shard, and no will is being written.
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// Whether a client of this name was accepted no longer ago than `within`.
    pub fn has_accepted(&self, shard: &Shard, client_id: &str, within: Duration) -> bool {
        // Both times are whole ms.
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let first_ms = now_ms(shard).saturating_sub(within_ms.saturating_add(1));
        let connections = self.clients.connections.borrow();
        let mut named = connections
            .values()
            .filter(|one| *one.client_id() == *client_id);
        named.any(|one| one.accepted_ms() >= first_ms)
    }
}

impl Service for MqttService {
    fn report_health(&self, shard: &Rc<Shard>, facts: &mut health::ShardFacts) {
        facts.contested_ids = self
            .clients
            .takeovers
            .borrow()
            .contested(shard.clock().now());
        facts.mqtt_intake.drops = IntakeState::of(shard)
            .drops
            .borrow()
            .recent(shard.clock().now());
        facts.mqtt_intake.slow_subscribers = router::lagging::slow_subscribers(shard);
        facts.mqtt_intake.untimed_command = router::untimed::example(shard);
        desired::report_health(shard, &mut facts.tables);
        rules::report_health(shard, &mut facts.mqtt_intake);
    }

    fn report_flows(&self, shard: &Shard, reports: &mut Vec<health::flows::Flow>) {
        flows::report(shard, reports);
        events::report_flow(shard, reports);
    }

    /// Starts what runs for all connections.
    fn start(&self, shard: &Rc<Shard>) {
        // Also without a listener, because the topic may still list clients as connected.
        events::start(shard);
        if shard.is_clustered() {
            // Without a listener of its own a node may still lead partitions, or be the home.
            leader_reads::register(shard);
            relay::register(shard);
            activity::register(shard);
        } else if !shard.settings().serves_mqtt() {
            return self.is_dormant.set(true);
        }
        rule_switch::start(shard);
        activity::start(shard);
        refusals::register();
        self.clients.login.start(shard);
        task::spawn(batcher::run(Rc::clone(shard)));
        task::spawn(connection::responses::run(Rc::clone(shard)));
        task::spawn(live::follow_setting(Rc::clone(shard)));
        stall_detector::start(shard);
        task::spawn(exact::run(Rc::clone(shard)));
        task::spawn(batcher::retaining::run(Rc::clone(shard)));
        task::spawn(timers::run(Rc::clone(shard)));
        task::spawn(wills::run(Rc::clone(shard)));
        task::spawn(expire_sessions(Rc::clone(shard)));
        task::spawn(record_memory(Rc::clone(shard)));
        register_metrics(shard);
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        let open = || daemon_node::state::open(shard, partition, leadership, Acks::All);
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
        self.log.batch_limits.take();
        self.log.time_bounds.handle_catalog_changed();
        self.base.settings_changed.notify();
        self.log.rules.changed.notify();
    }

    fn prepare_settings(&self, shard: &Rc<Shard>, next: &Arc<Config>) -> Option<Loading> {
        rules::prepare(shard, next)
    }

    fn handle_settings_changed(&self, shard: &Rc<Shard>, previous: &Config) {
        self.log.rules.handle_settings_changed(shard, previous);
        self.base.settings_changed.notify();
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

/// A client has been accepted or, with a reason, has left.
fn report_connection(
    shard: &Rc<Shard>,
    connection: &connection::MqttConnection,
    reason: Option<ReasonCode>,
) {
    activity::report(shard, connection, reason);
    events::report(shard, connection, reason);
}

/// Deletes expired sessions and retained messages, periodically.
async fn expire_sessions(shard: Rc<Shard>) {
    loop {
        task::sleep(MQTT_EXPIRY_INTERVAL).await;
        retained::expire(&shard).await;
        if sessions::is_loaded(&shard) {
            shares::sweep(&shard).await;
            sessions::expire(&shard).await;
        }
        users::sweep(&shard).await;
        router::offline::sweep(&shard);
        live::successors::sweep(&shard);
        Box::pin(router::scanner::save(Rc::clone(&shard))).await;
        Box::pin(shares::open_loaded(&shard)).await;
        Box::pin(router::misses::check_offline_sessions(&shard)).await;
    }
}

/// Keeps the pool up to date, and the record of what the home needs of it.
async fn record_memory(shard: Rc<Shard>) {
    loop {
        task::sleep(MQTT_MEMORY_RECORD_INTERVAL).await;
        RoutingState::of(&shard).router.charge_subscriptions(&shard);
        retained::settle_memory(&shard);
        if shard.id() != 0 {
            continue;
        }
        activity::charge(&shard);
        let has_sessions = !sessions::exist(&shard) || sessions::is_loaded(&shard);
        let is_loaded =
            role::is_here(&shard) && has_sessions && retained::wait_until_loaded(&shard).await;
        if is_loaded {
            desired::load(&shard).await;
        }
        let is_loaded_home = is_loaded && role::is_here(&shard);
        let anonymous_bytes = daemon_access::ticket::anonymous_mqtt_bytes();
        daemon_node::memory::record_mqtt_home(&shard, is_loaded_home, anonymous_bytes).await;
    }
}

fn register_metrics(shard: &Shard) {
    let base = Rc::clone(BaseState::of(shard));
    let log = Rc::clone(LogState::of(shard));
    let stored = Rc::clone(StoredState::of(shard));
    let routing = Rc::clone(RoutingState::of(shard));
    shard.register_collector(move |collector| {
        let gauges = Gauges {
            sessions: stored.sessions.store.borrow().count(),
            retained_messages: stored.retained.count(),
            retained_usage: stored.retained.usage(),
            shared_subscriptions: routing.shares.count(),
            subscriber_reads: log.reads.count(),
        };
        base.metrics.collect(collector, &gauges);
    });
}
