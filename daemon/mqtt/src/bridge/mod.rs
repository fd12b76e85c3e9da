//! Bridges to other MQTT brokers: what they publish becomes records here.
//!
//! What it is        one task per bridge on the control thread: [`client`] speaks to the broker, a
//!                   shard appends, the core `mqtt::bridge` decides.
//! What it is not    the mapping: that is the listener's (`mqtt_server::bridged`).
//! Invariants        1. every connection has a client of its own: an acknowledgement cannot reach
//!                      another connection than the one on which its message came.
//!                   2. in a cluster only the MQTT home dials.
//! Source            docs/decisions/2026-11-24-mqtt.md, "The bridge".
//! Reading order     [`start`], [`BridgeTask::run`], [`client`].

mod client;
mod metrics;

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use config::Config;
use config::mqtt_bridge::BridgeConfig;
use mqtt::bridge::{Bridge, BridgeBatch, BridgeCounts, BridgeState, KeepAlive};
use mqtt::limits::BRIDGE_RETRY_MS;
use node::health::trouble;
use node::shard::ShardId;
use node::shard::control::Control;
use rumqttc::Packet;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use self::client::{Client, Dialler, Received};
use crate::limits::MQTT_BRIDGE_HOME_INTERVAL;
use crate::{MqttService, bridged, home};

/// Why a bridge to this gateway itself is given up.
const OWN_LISTENER: &str = "mqtt.bridge.address leads to this gateway's own MQTT listener: what it \
                            stores would come again for ever; name the other broker";

/// One bridge.
pub struct BridgeTask {
    config: BridgeConfig,
    client_id: Arc<str>,
    /// For the next connection; a reload replaces it.
    dialler: Mutex<Dialler>,
    /// The shard that appends for it.
    shard: ShardId,
    core: Mutex<Bridge>,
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
}

/// Makes the bridges of a configuration; nothing is dialled yet.
///
/// # Errors
/// One line that names the key, the file and the bridge.
pub fn build(config: &Config, shards: u16) -> Result<Vec<Arc<BridgeTask>>, String> {
    let configs = config.mqtt_bridges.iter().enumerate();
    configs
        .map(|(number, bridge)| {
            let client_id = bridge.client_identifier();
            let packet_bytes = usize::try_from(config.mqtt_packet_max_bytes).unwrap_or(usize::MAX);
            let dialler = read_dialler(bridge, &client_id, packet_bytes)?;
            let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
            let number = u16::try_from(number).unwrap_or_default();
            Ok(Arc::new(BridgeTask {
                config: bridge.clone(),
                client_id: client_id.into(),
                dialler: Mutex::new(dialler),
                shard: number % shards.max(1),
                core: Mutex::new(Bridge::new(bridge.filters.clone(), seed)),
                started: Instant::now(),
                work: Notify::new(),
            }))
        })
        .collect()
}

fn read_dialler(
    bridge: &BridgeConfig,
    client_id: &str,
    packet_bytes: usize,
) -> Result<Dialler, String> {
    Dialler::new(bridge, client_id, packet_bytes)
        .map_err(|reason| format!("mqtt.bridge.{reason} (bridge {})", bridge.name))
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
    }
    tasks
}

impl BridgeTask {
    /// Reads the password and certificates again, for the next connection.
    ///
    /// # Errors
    /// A file cannot be used; the bridge keeps what it had.
    pub fn reload(&self) -> Result<(), String> {
        let packet_bytes = self.dialler().packet_bytes_max;
        let dialler = read_dialler(&self.config, &self.client_id, packet_bytes)?;
        *self.dialler() = dialler;
        Ok(())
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
        }
    }

    /// Runs the bridge whenever this node is the home.
    async fn run(self: Arc<Self>, control: Arc<Control>, is_clustered: bool) {
        if !is_clustered {
            return self.keep_connected(&control).await;
        }
        loop {
            self.wait_for_role(&control, true).await;
            tokio::select! {
                () = self.keep_connected(&control) => {}
                () = self.wait_for_role(&control, false) => {}
            }
            let now_ms = self.now_ms();
            let reason = "this node is no longer the MQTT home".to_owned();
            self.core().handle_lost(now_ms, reason);
        }
    }

    async fn wait_for_role(&self, control: &Control, is_home: bool) {
        loop {
            let role = control.ask_async(self.shard, |shard| async move {
                home::establish(&shard).await;
                home::is_here(&shard)
            });
            if role.await == Ok(is_home) {
                return;
            }
            tokio::time::sleep(MQTT_BRIDGE_HOME_INTERVAL).await;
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
        let dialler = self.dialler().clone();
        let (mut client, session_present) = match dialler.dial(&self.config).await {
            Ok(accepted) => accepted,
            Err(reason) => return reason,
        };
        if self.is_own_listener(control, dialled).await {
            return OWN_LISTENER.to_owned();
        }
        let now_ms = self.now_ms();
        self.core().handle_connected(now_ms, session_present);
        let (bridge, address) = (&self.config.name, &self.config.address);
        info!(%bridge, %address, session_present, "the bridged broker is connected");
        let period_ms = u64::try_from(self.config.keep_alive.as_millis()).unwrap_or(u64::MAX);
        let mut keep_alive = KeepAlive::new(period_ms, now_ms);
        loop {
            if let Err(reason) = self.turn(&mut client, &mut keep_alive, control).await {
                return reason;
            }
        }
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

    /// Sends what is due, gives a batch to the log, and takes a packet if there is room for one.
    async fn turn(
        self: &Arc<Self>,
        client: &mut Client,
        keep_alive: &mut KeepAlive,
        control: &Arc<Control>,
    ) -> Result<(), String> {
        client.send(self.due_packets(keep_alive)).await?;
        let now_ms = self.now_ms();
        let batch = self.core().poll_batch(now_ms);
        if let Some(batch) = batch {
            tokio::spawn(Arc::clone(self).append(Arc::clone(control), batch));
        }
        let can_receive = self.core().can_receive();
        let left = Duration::from_millis(keep_alive.poll_timeout().saturating_sub(now_ms));
        let received = tokio::select! {
            biased;
            received = client.receive(&self.config.topic_prefix), if can_receive => Some(received?),
            () = self.wait_for_work() => None,
            () = tokio::time::sleep(left) => None,
        };
        if client.take_progress() || received.is_some() || !can_receive {
            keep_alive.handle_progress(self.now_ms());
        } else if keep_alive.has_timed_out(self.now_ms()) {
            return Err("keep-alive timeout: no response to PINGREQ".to_owned());
        }
        match received {
            Some(Received::Subscribed(granted)) => self.core().handle_subscribed(&granted)?,
            Some(Received::Published(packet_id, message)) => {
                self.core().handle_publish(packet_id, message);
            }
            Some(Received::Nothing) | None => {}
        }
        Ok(())
    }

    /// The subscription, acknowledgements and ping that are to be sent now.
    fn due_packets(&self, keep_alive: &mut KeepAlive) -> Vec<Packet> {
        let mut core = self.core();
        let subscribe = core.poll_subscribe();
        let mut packets = Vec::from_iter(subscribe.as_deref().map(client::subscribe));
        while let Some(packet_id) = core.next_acknowledgement() {
            packets.push(client::acknowledge(packet_id));
            core.handle_acknowledged();
        }
        packets.extend(
            keep_alive
                .poll_ping(self.now_ms())
                .then_some(Packet::PingReq),
        );
        packets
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

    fn dialler(&self) -> MutexGuard<'_, Dialler> {
        self.dialler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn core(&self) -> MutexGuard<'_, Bridge> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
