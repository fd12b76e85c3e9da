//! Bridges to other MQTT brokers: what they publish becomes records here, and stored messages are
//! forwarded to them.
//!
//! What it is        one task per bridge on the control thread: [`client`] speaks to the broker, a
//!                   shard appends, the core `mqtt::bridge` decides.
//! What it is not    the mapping: that is the listener's (`mqtt_server::bridged`).
//! Invariants        1. every connection has a client of its own: an acknowledgement cannot reach
//!                      another connection than the one on which its message came.
//!                   2. in a cluster only the MQTT home keeps a connection.
//! Source            docs/decisions/2026-11-24-mqtt.md, "The bridge".
//! Reading order     [`start`], [`BridgeTask::run`], [`session`], [`client`], [`forward`].

mod client;
mod forward;
mod losses;
mod metrics;
mod reads;
mod session;
mod sources;
mod state;
mod uplink;

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use config::Config;
use config::mqtt_bridge::BridgeConfig;
use mirror::bridge::ForwardStatus;
use mqtt::bridge::{Bridge, BridgeBatch, BridgeCounts, BridgeState};
use mqtt::forward::Echoes;
use mqtt::limits::BRIDGE_RETRY_MS;
use node::health::trouble;
use node::shard::control::Control;
use node::shard::{Shard, ShardId};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use self::client::{Client, Dialler};
use self::forward::Forward;
use self::session::Session;
pub(crate) use self::state::{Forwarding, load_cursor, unload_cursors};
use self::uplink::Uplinks;
pub(crate) use self::uplink::may_return;
use crate::limits::{MQTT_BRIDGE_HOME_INTERVAL, MQTT_FORWARD_STOP_WAIT};
use crate::{MqttService, bridged, home};

/// Why a bridge to this gateway itself is given up.
const OWN_LISTENER: &str = "mqtt.bridge.address leads to this gateway's own MQTT listener: what it \
                            stores would come again for ever; name the other broker";

/// One bridge.
pub struct BridgeTask {
    config: BridgeConfig,
    client_id: Arc<str>,
    packet_bytes_max: usize,
    /// For the next connection; a reload replaces it. `None` until the files have been read.
    dialler: Mutex<Option<Dialler>>,
    /// The shard that appends for it.
    shard: ShardId,
    core: Mutex<Bridge>,
    forward: Option<Arc<Forward>>,
    echoes: Mutex<Echoes>,
    uplinks: Uplinks,
    started: Instant,
    /// There may be something for the broker or for the log.
    work: Notify,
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
    /// The last failure, if any.
    pub error: Option<String>,
    /// Counters since the start.
    pub counts: BridgeCounts,
    /// Messages that the remote broker has not acknowledged yet.
    pub unacknowledged: usize,
    /// Whether it has filters to subscribe to.
    pub is_subscribing: bool,
    /// How far it is, if it forwards.
    pub forward: Option<ForwardStatus>,
}

/// Makes the bridges of a configuration; nothing is read or dialled yet.
pub fn build(config: &Config, shards: u16) -> Vec<Arc<BridgeTask>> {
    let configs = config.mqtt_bridges.iter().enumerate();
    configs
        .map(|(number, bridge)| {
            let client_id = bridge.client_identifier();
            let packet_bytes = usize::try_from(config.mqtt_packet_max_bytes).unwrap_or(usize::MAX);
            let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
            let shard = u16::try_from(number).unwrap_or_default() % shards.max(1);
            let forward = || Arc::new(Forward::new(bridge, &config.mqtt_bridges, shard));
            Arc::new(BridgeTask {
                config: bridge.clone(),
                client_id: client_id.into(),
                packet_bytes_max: packet_bytes,
                dialler: Mutex::default(),
                shard,
                forward: bridge.forward.is_enabled().then(forward),
                echoes: Mutex::default(),
                uplinks: Uplinks::default(),
                core: Mutex::new(Bridge::new(bridge.filters.clone(), seed)),
                started: Instant::now(),
                work: Notify::new(),
            })
        })
        .collect()
}

/// Starts the bridges; they end when what is returned is dropped.
pub fn start(
    bridges: &[Arc<BridgeTask>],
    control: &Arc<Control>,
    is_clustered: bool,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for bridge in bridges {
        tasks.spawn(Arc::clone(bridge).run(Arc::clone(control), is_clustered));
        if is_clustered && bridge.forward.is_some() {
            tasks.spawn(Arc::clone(bridge).check_on_request());
            for id in control.shards() {
                let (bridge, control) = (Arc::clone(bridge), Arc::clone(control));
                tasks.spawn(async move {
                    let added = control.call::<()>(id, |shard, _answer| {
                        state::forwarding(shard).bridges.borrow_mut().push(bridge);
                    });
                    let _unanswered = added.await;
                });
            }
        }
    }
    tasks
}

/// Stores how far the bridges have forwarded, after they have ended and before the shards stop.
pub async fn save_cursors(bridges: &[Arc<BridgeTask>], control: &Control) {
    let saving = async {
        for forward in bridges.iter().filter_map(|one| one.forward.as_ref()) {
            forward.save(control, false).await;
        }
    };
    let _late: Result<(), _> = tokio::time::timeout(MQTT_FORWARD_STOP_WAIT, saving).await;
}

/// Serves the bridges of other nodes.
pub(crate) fn register(shard: &Shard) {
    reads::register(shard);
    state::register(shard);
    uplink::register(shard);
}

impl BridgeTask {
    /// Reads the password and certificates again, for the next connection.
    ///
    /// # Errors
    /// A file cannot be used; the bridge keeps what it had.
    pub fn reload(&self) -> Result<(), String> {
        self.load().map(drop)
    }

    fn load(&self) -> Result<Dialler, String> {
        let dialler = Dialler::new(&self.config, &self.client_id, self.packet_bytes_max)?;
        *self.dialler() = Some(dialler.clone());
        Ok(dialler)
    }

    /// As [`Dialler::dial`]. Until the files have been read, each attempt reads them first.
    async fn dial(&self) -> Result<(Client, bool), String> {
        let loaded = self.dialler().clone();
        loaded
            .map_or_else(|| self.load(), Ok)?
            .dial(&self.config)
            .await
    }

    /// What it is doing.
    pub fn status(&self) -> BridgeStatus {
        let core = self.core();
        BridgeStatus {
            name: self.config.name.clone(),
            address: self.config.address.to_string(),
            client_id: self.client_id.to_string(),
            state: match core.state() {
                BridgeState::Waiting => "waiting",
                BridgeState::Connecting => "connecting",
                BridgeState::Running => "running",
                BridgeState::Paused => "paused",
            },
            error: core.error().map(str::to_owned),
            counts: core.counts(),
            unacknowledged: core.held(),
            is_subscribing: !self.config.filters.is_empty(),
            forward: self.forward.as_deref().map(Forward::status),
        }
    }

    /// Runs the bridge whenever this node is the home.
    async fn run(self: Arc<Self>, control: Arc<Control>, is_clustered: bool) {
        if !is_clustered {
            return self.operate(&control).await;
        }
        let mut term = None;
        loop {
            if term.is_none() {
                term = self.next_term(&control, None).await;
            }
            tokio::select! {
                () = self.operate(&control) => {}
                () = self.watch_uplink(&control), if self.forward.is_some() => {}
                next = self.next_term(&control, term) => term = next,
            }
            let now_ms = self.now_ms();
            let reason = "this node is no longer the MQTT home".to_owned();
            self.core().handle_lost(now_ms, reason);
            if let Some(forward) = &self.forward {
                forward.reset();
            }
        }
    }

    /// The term in which this node is the home, once that is not `known`.
    async fn next_term(&self, control: &Control, known: Option<u32>) -> Option<u32> {
        loop {
            let term = control.ask_async(self.shard, |shard| async move {
                home::establish(&shard).await;
                home::term(&shard).filter(|_| home::is_here(&shard))
            });
            match term.await {
                Ok(term) if term != known => return term,
                Ok(_) | Err(_) => tokio::time::sleep(MQTT_BRIDGE_HOME_INTERVAL).await,
            }
        }
    }

    /// Keeps the connection and the forwarding going, for ever.
    async fn operate(self: &Arc<Self>, control: &Arc<Control>) {
        match &self.forward {
            Some(forward) => {
                tokio::join!(self.keep_connected(control), forward.run(control));
            }
            None => self.keep_connected(control).await,
        }
    }

    /// Dials, serves the connection until it is lost, and dials again, for ever.
    async fn keep_connected(self: &Arc<Self>, control: &Arc<Control>) {
        loop {
            self.wait_until_due().await;
            self.core().handle_dialling();
            let reason = self.serve(control).await;
            let is_new = self.core().error() != Some(&reason);
            let (bridge, address) = (&self.config.name, &self.config.address);
            if is_new {
                warn!(%bridge, %address, reason, "the bridged broker is not connected");
            } else {
                debug!(%bridge, %address, reason, "the bridged broker is still not connected");
            }
            let now_ms = self.now_ms();
            self.core().handle_lost(now_ms, reason);
        }
    }

    /// One connection, from dialling to its end; returns why it ended.
    async fn serve(self: &Arc<Self>, control: &Arc<Control>) -> String {
        let dialled = Instant::now();
        let (client, session_present) = match self.dial().await {
            Ok(accepted) => accepted,
            Err(reason) => return reason,
        };
        if self.is_own_listener(control, dialled).await {
            return OWN_LISTENER.to_owned();
        }
        let now_ms = self.now_ms();
        self.core().handle_connected(now_ms, session_present);
        self.handle_accepted();
        let (bridge, address) = (&self.config.name, &self.config.address);
        info!(%bridge, %address, session_present, "the bridged broker is connected");
        Session::new(self, control, client).serve().await
    }

    /// Whether the broker that has accepted is this gateway, whatever address leads here: what it
    /// stores it would send to itself again, for ever.
    async fn is_own_listener(&self, control: &Control, dialled: Instant) -> bool {
        for shard in control.shards() {
            let client_id = Arc::clone(&self.client_id);
            let is_here = control.ask(shard, move |shard| {
                let mqtt = shard.service::<MqttService>();
                mqtt.has_accepted(shard, &client_id, dialled.elapsed())
            });
            if is_here.await == Ok(true) {
                return true;
            }
        }
        false
    }

    /// Outlives the connection: the next batch waits for this one in any case.
    async fn append(self: Arc<Self>, control: Arc<Control>, batch: BridgeBatch) {
        let BridgeBatch { number, messages } = batch;
        let client_id = Arc::clone(&self.client_id);
        let answered = control.call(self.shard, move |shard, answer| {
            let shard = std::rc::Rc::clone(shard);
            drop(monoio::spawn(async move {
                let outcomes = bridged::append_all(&shard, &client_id, &messages).await;
                // The bridge may have ended with the process.
                let _gone: Result<(), bridged::Outcomes> = answer.send(outcomes);
            }));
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

    async fn wait_until_due(&self) {
        let due_ms = self.core().poll_timeout().unwrap_or_default();
        let left_ms = due_ms.saturating_sub(self.now_ms());
        tokio::time::sleep(Duration::from_millis(left_ms)).await;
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

    fn dialler(&self) -> MutexGuard<'_, Option<Dialler>> {
        self.dialler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn echoes(&self) -> MutexGuard<'_, Echoes> {
        self.echoes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn core(&self) -> MutexGuard<'_, Bridge> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
