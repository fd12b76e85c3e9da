//! Bridges to other MQTT brokers: what they publish becomes records here, and stored messages are
//! forwarded to them.
//!
//! What it is        one task per bridge on the control thread: [`client`] speaks to the broker, a
//!                   shard appends, the core `bridge::inbound` decides.
//! What it is not    the mapping: that is the listener's (`daemon_mqtt::bridging`).
//! Invariants        1. every connection has a client of its own: an acknowledgement cannot reach
//!                      another connection than the one on which its message came.
//!                   2. in a cluster only the MQTT home keeps a connection.
//! Source            docs/internals/decisions/mqtt.md#the-bridge.
//! Reading order     [`Bridges`], [`BridgeTask::run`], [`link`], [`session`], [`forward`].

mod append;
mod client;
mod codec;
mod commands;
mod connect_rate;
mod desired;
mod forward;
mod history;
mod inbound;
mod letters;
mod limits;
mod link;
mod losses;
mod metrics;
mod notification;
mod reads;
mod removed;
mod rename;
mod resend;
mod session;
mod set;
mod sources;
mod state;
mod transport;
mod uplink;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bridge::ForwardStatus;
use bridge::inbound::{
    Bridge, BridgeBatch, BridgeCounts, BridgeState, SubscriptionStatus, Subscriptions,
};
use bridge::limits::BRIDGE_RETRY_MS;
use daemon_config::Config;
use daemon_config::mqtt_bridge::{BridgeConfig, Protocol};
use daemon_mqtt::home;
use daemon_node::health::trouble;
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_node_base::ShardId;
use daemon_outbound::Meter;
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use mqtt_mapping::renaming::BridgeFilter;
use tokio::sync::{Notify, watch};
use tracing::warn;

pub use self::commands::{Resend, ResendError, Start};
use self::forward::Forward;
use self::inbound::Check;
use self::link::Link;
pub use self::set::Bridges;
pub use self::state::BridgeService;
use self::uplink::Uplinks;
use crate::limits::{MQTT_BRIDGE_HOME_INTERVAL, MQTT_FORWARD_STOP_WAIT};

/// Whoever has stopped a bridge may let it run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Running,
    /// With `is_returning` it asks the broker to discard the will.
    Stopping {
        is_returning: bool,
    },
    /// Its cursors are stored.
    Stopped,
}

/// The client identifiers and filters of the bridges to one broker.
type Siblings = Vec<(String, Vec<BridgeFilter>)>;

fn siblings_of(bridge: &BridgeConfig, all: &[BridgeConfig]) -> Siblings {
    let is_same = |other: &&BridgeConfig| {
        other.address == bridge.address || other.address.is_reached_by(&bridge.address)
    };
    all.iter()
        .filter(is_same)
        .map(|one| (one.client_identifier(), one.filters.clone()))
        .collect()
}

/// One bridge.
pub struct BridgeTask {
    config: BridgeConfig,
    /// A default id changes when the bridge turns out to be a [renamed](rename) one.
    client_id: Mutex<Arc<str>>,
    packet_bytes_max: usize,
    /// It is one of them.
    siblings: Siblings,
    link: Mutex<Link>,
    /// A CONNACK has had no session since the last connection that was served.
    has_new_session: AtomicBool,
    /// See [`BridgeStatus::is_active`].
    is_active: AtomicBool,
    meter: Meter,
    mode: watch::Sender<Mode>,
    /// The state that local subscribers get.
    connected: watch::Sender<bool>,
    /// The shard that appends for it.
    shard: ShardId,
    core: Mutex<Bridge>,
    subscriptions: Mutex<Subscriptions>,
    forward: Option<Arc<Forward>>,
    uplinks: Uplinks,
    started: Instant,
    /// There may be something for the broker or for the log.
    work: Notify,
    /// A subscription may have been granted or refused.
    setup_changed: Notify,
    /// Ends the pause before the next connection.
    dial_wanted: Notify,
}

/// What a bridge says of itself.
#[derive(Clone, Debug)]
pub struct BridgeStatus {
    /// The name in the configuration.
    pub name: String,
    /// Host and port of the remote broker.
    pub address: String,
    /// The client id at the remote broker.
    pub client_id: String,
    /// The state of the connection.
    pub state: &'static str,
    /// This node runs it. In a cluster, only the MQTT home does.
    pub is_active: bool,
    /// The version of MQTT on the last connection.
    pub protocol: Option<&'static str>,
    /// What the last change of its settings did to the forwarded history.
    pub notice: Option<String>,
    /// The last failure, or what the broker refuses.
    pub error: Option<String>,
    /// Counters since the start.
    pub counts: BridgeCounts,
    /// Messages that the remote broker has not acknowledged yet.
    pub unacknowledged: usize,
    /// Whether it has filters to subscribe to.
    pub is_subscribing: bool,
    /// One for each of those.
    pub subscriptions: Vec<SubscriptionStatus>,
    /// Its dead letters since the last retry.
    pub unretried_letters: u64,
    /// How far it is, if it forwards.
    pub forward: Option<ForwardStatus>,
}

/// Serves the bridges of other nodes.
fn register(shard: &Shard) {
    commands::register(shard);
    reads::register(shard);
    state::register(shard);
    uplink::register(shard);
}

impl BridgeTask {
    /// Nothing is read or dialled yet.
    fn new(config: &BridgeConfig, settings: &Config, shard: ShardId) -> Self {
        let siblings = siblings_of(config, &settings.mqtt_bridges);
        let clients = siblings.iter().map(|(id, _)| id.clone()).collect();
        Self {
            config: config.clone(),
            client_id: Mutex::new(config.client_identifier().into()),
            packet_bytes_max: usize::try_from(settings.mqtt_packet_max_bytes).unwrap_or(usize::MAX),
            siblings,
            link: Mutex::default(),
            has_new_session: AtomicBool::new(false),
            is_active: AtomicBool::new(false),
            meter: Meter::default(),
            mode: watch::Sender::new(Mode::Running),
            connected: watch::Sender::new(false),
            shard,
            forward: config
                .forward
                .is_enabled()
                .then(|| Arc::new(Forward::new(config, clients, shard))),
            uplinks: Uplinks::default(),
            core: Mutex::new(Bridge::new(uuid::Uuid::new_v4().as_u64_pair().0)),
            subscriptions: Mutex::new(Subscriptions::new(&config.filters)),
            started: Instant::now(),
            work: Notify::new(),
            setup_changed: Notify::new(),
            dial_wanted: Notify::new(),
        }
    }

    /// What it is doing.
    pub fn status(&self) -> BridgeStatus {
        let (core, link) = (self.core(), self.link());
        let is_connected = matches!(core.state(), BridgeState::Running | BridgeState::Paused);
        BridgeStatus {
            name: self.config.name.clone(),
            address: self.config.address.to_string(),
            client_id: self.client_id().to_string(),
            state: match core.state() {
                BridgeState::Waiting => "waiting",
                BridgeState::Connecting => "connecting",
                BridgeState::Running => "running",
                BridgeState::Paused => "paused",
            },
            is_active: self.is_active.load(Ordering::Relaxed),
            protocol: link.protocol.map(Protocol::name),
            notice: self.forward.as_deref().and_then(Forward::notice),
            error: core
                .error()
                .map(str::to_owned)
                .or_else(|| link.fault.clone())
                .or_else(|| core.setup.fault())
                .or_else(|| self.forward.as_deref()?.fallback_fault()),
            counts: core.counts(),
            unacknowledged: core.held(),
            unretried_letters: self
                .forward
                .as_deref()
                .map_or(0, Forward::unretried_letters),
            is_subscribing: !self.config.filters.is_empty(),
            subscriptions: lock(&self.subscriptions).statuses(is_connected.then_some(&core.setup)),
            forward: self.forward.as_deref().map(Forward::status),
        }
    }

    fn client_id(&self) -> Arc<str> {
        Arc::clone(&lock(&self.client_id))
    }

    fn mode(&self) -> Mode {
        *self.mode.borrow()
    }

    async fn wait_for(&self, is_wanted: fn(Mode) -> bool) {
        // The sender lives as long as `self`.
        drop(
            self.mode
                .subscribe()
                .wait_for(|mode| is_wanted(*mode))
                .await,
        );
    }

    fn change_mode(&self, is_expected: fn(Mode) -> bool, next: Mode) -> bool {
        self.mode.send_if_modified(|mode| {
            let is_changed = is_expected(*mode);
            *mode = if is_changed { next } else { *mode };
            is_changed
        })
    }

    /// False if somebody else has asked first.
    fn request_stop(&self, is_returning: bool) -> bool {
        let is_first = self.change_mode(
            |mode| mode == Mode::Running,
            Mode::Stopping { is_returning },
        );
        self.work.notify_one();
        is_first
    }

    /// Runs the bridge whenever this node is the home and nobody has stopped it.
    async fn run(self: Arc<Self>, control: Arc<Control>, is_clustered: bool) {
        self.update_client_id(&control).await;
        loop {
            self.wait_for(|mode| mode != Mode::Stopped).await;
            let term = match is_clustered {
                true => self
                    .unless_stopped(self.next_term(&control, None))
                    .await
                    .flatten(),
                false => None,
            };
            self.is_active.store(true, Ordering::Relaxed);
            let is_deposed = is_clustered && term.is_none()
                || tokio::select! {
                    () = Box::pin(self.operate(&control)) => false,
                    () = self.watch_uplink(&control), if is_clustered => false,
                    _ = self.next_term(&control, term), if is_clustered => true,
                };
            self.is_active.store(false, Ordering::Relaxed);
            let reason = match is_deposed {
                true => "this node is no longer the MQTT home",
                false => "it is restarting",
            };
            self.core().handle_lost(self.now_ms(), reason.to_owned());
            self.set_connected(false);
            if let Some(forward) = &self.forward {
                forward.reset();
            }
            self.change_mode(|mode| mode != Mode::Running, Mode::Stopped);
        }
    }

    /// The term in which this node is the home, once that is not `known`.
    async fn next_term(&self, control: &Control, known: Option<u32>) -> Option<u32> {
        loop {
            let term = control.ask_async(self.shard, |shard| async move {
                home::establish(&shard).await;
                daemon_mqtt_storage::base::role::term(&shard)
                    .filter(|_| daemon_mqtt_storage::base::role::is_here(&shard))
            });
            match term.await {
                Ok(term) if term != known => return term,
                Ok(_) | Err(_) => tokio::time::sleep(MQTT_BRIDGE_HOME_INTERVAL).await,
            }
        }
    }

    /// Keeps the connection and the forwarding going until a stop, and then stores the cursors.
    async fn operate(self: &Arc<Self>, control: &Arc<Control>) {
        let Some(()) = self.unless_stopped(self.settle_name(control)).await else {
            return;
        };
        let Some(forward) = &self.forward else {
            return self.run_link(control).await;
        };
        tokio::select! {
            () = self.run_link(control) => {}
            () = forward.run(control) => {}
            () = forward.queue_outdated.notified() => {}
        }
        let _late: Result<(), _> = tokio::time::timeout(
            MQTT_FORWARD_STOP_WAIT,
            forward.save(control, false, storage_journal::flush::Urgency::Prompt),
        )
        .await;
    }

    /// Outlives the connection: the next batch waits for this one in any case.
    async fn append(
        self: Arc<Self>,
        control: Arc<Control>,
        batch: BridgeBatch,
        checks: Vec<Check>,
    ) {
        let BridgeBatch { number, messages } = batch;
        let client_id = self.client_id();
        let answered = control.call(self.shard, move |shard, answer| {
            let shard = std::rc::Rc::clone(shard);
            task::spawn(async move {
                let outcomes = inbound::store(&shard, &client_id, messages, checks).await;
                // The bridge may have ended with the process.
                let _gone: Result<(), append::Outcomes> = answer.send(outcomes);
            });
        });
        let mut answered = pin!(answered);
        let outcomes = loop {
            tokio::select! {
                outcomes = &mut answered => break outcomes.unwrap_or_default(),
                () = tokio::time::sleep(Duration::from_millis(BRIDGE_RETRY_MS)) => {}
            }
            // The log refuses nothing at once: room may be made, or a slow disk go on.
            if let Ok(Some(trouble)) = control.ask(self.shard, |shard| trouble(shard)).await {
                self.warn_of(&trouble);
                self.core().handle_delay(trouble);
                self.work.notify_one();
            }
        };
        if let Some(reason) = outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
            self.warn_of(reason);
        }
        let now_ms = self.now_ms();
        self.core().handle_outcome(now_ms, number, &outcomes);
        self.work.notify_one();
    }

    /// Says why messages wait, once for each reason.
    fn warn_of(&self, reason: &str) {
        if self.core().error() != Some(reason) {
            warn!(bridge = %self.config.name, reason, "bridge paused: failed to append its messages");
        }
    }

    async fn wait_for_work(&self) {
        let due_ms = self.core().poll_timeout();
        let Some(due_ms) = due_ms else {
            return self.work.notified().await;
        };
        let left_ms = due_ms.saturating_sub(self.now_ms()).max(1);
        tokio::select! {
            () = self.work.notified() => {}
            () = tokio::time::sleep(Duration::from_millis(left_ms)) => {}
        }
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        lock(&self.link)
    }

    fn core(&self) -> MutexGuard<'_, Bridge> {
        lock(&self.core)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
