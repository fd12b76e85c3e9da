//! Keeps a bridge connected, and remembers its session at the broker.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bridge::history::{RemoteSession, encode};
use bridge::inbound::{BridgeState, Setup};
use daemon_config::Config;
use daemon_config::mqtt_bridge::{BridgeConfig, Protocol};
use daemon_config::security::BridgeSecurity;
use daemon_mqtt::MqttService;
use daemon_node::shard::control::Control;
use kafka_lite::order::StableSort;
use mirror_policy::refusal::Streak;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::client::{Client, Dialler};
use super::history::{self, SESSIONS};
use super::session::Session;
use super::{BridgeTask, Mode, state};
use crate::limits::{
    MQTT_BRIDGE_FALLBACK_TIME, MQTT_BRIDGE_HANDSHAKE_BYTES, MQTT_FORWARD_RETRY_PAUSE,
    MQTT_FORWARD_WATCH_PAUSE,
};

/// Why a bridge to this gateway itself is given up.
const OWN_LISTENER: &str = "mqtt.bridge.address leads to this gateway's own MQTT listener: what it \
                            stores would come again for ever; name the other broker";

/// Ends the prefix of a stored session whose subscriptions were made as a bridge in MQTT 3.1.1. No
/// topic has this character.
const BRIDGE_SESSION_MARK: char = '+';

/// What outlasts a connection.
#[derive(Default)]
pub(super) struct Link {
    /// The contents of the files, once they have been read.
    security: Option<Arc<BridgeSecurity>>,
    /// That of the last connection.
    pub(super) protocol: Option<Protocol>,
    /// When the broker was found not to speak MQTT 5.
    fell_back_at: Option<Instant>,
    /// The last connection was in MQTT 3.1.1, and the broker did not accept it as a bridge.
    is_refused_as_bridge: bool,
    /// The subscriptions in the session are known to have been made as a bridge in MQTT 3.1.1.
    pub(super) has_bridge_subscriptions: bool,
    /// The present connection is in MQTT 3.1.1, as a bridge.
    is_bridge: bool,
    /// What does not work on the last connection.
    pub(super) fault: Option<String>,
    /// The present and former client identifiers of this site at the broker.
    pub(super) own_clients: Vec<String>,
}

impl Link {
    /// Returns the mark for the stored session. `is_settled`: this connection has subscribed.
    fn note_subscriptions(&mut self, is_settled: bool) -> Option<char> {
        if is_settled {
            self.has_bridge_subscriptions = self.is_bridge;
        }
        self.has_bridge_subscriptions.then_some(BRIDGE_SESSION_MARK)
    }
}

impl BridgeTask {
    /// Reads the password and certificates again, and ends the pause before the next connection.
    ///
    /// # Errors
    /// A file cannot be used; the bridge keeps what it had.
    pub fn reload(&self) -> Result<(), String> {
        self.load()?;
        self.dial_wanted.notify_waiters();
        Ok(())
    }

    fn load(&self) -> Result<Arc<BridgeSecurity>, String> {
        let security = Arc::new(BridgeSecurity::load(&self.config)?);
        self.link().security = Some(Arc::clone(&security));
        Ok(security)
    }

    /// Until the files have been read, each attempt reads them first.
    async fn dial(&self, will_topic: Option<&str>) -> Result<Client, String> {
        let loaded = self.link().security.clone();
        let security = loaded.map_or_else(|| self.load(), Ok)?;
        // Forgotten if the attempt fails, like the fallback below.
        let was_refused = std::mem::take(&mut self.link().is_refused_as_bridge);
        let was_bridge = self.link().has_bridge_subscriptions;
        let dialler = Dialler {
            client_id: self.client_id(),
            was_bridge,
            tries_as_bridge: !self.config.filters.is_empty() && !was_refused,
            config: &self.config,
            security: &security,
            meter: &self.meter,
            packet_bytes_max: self.packet_bytes_max,
            has_new_session: &self.has_new_session,
        };
        // Forgotten if the attempt fails: the broker may be restarting with a new release.
        let fell_back_at = self
            .link()
            .fell_back_at
            .take()
            .filter(|at| at.elapsed() < MQTT_BRIDGE_FALLBACK_TIME);
        let protocol = self
            .config
            .protocol
            .or_else(|| fell_back_at.map(|_| Protocol::V3));
        let client = Box::pin(dialler.dial(protocol, will_topic)).await?;
        if client.terms.protocol == Protocol::V3 {
            self.link().is_refused_as_bridge = !client.terms.is_bridge;
            self.link().fell_back_at = fell_back_at.or_else(|| Some(Instant::now()));
        }
        Ok(client)
    }

    /// Connects and disconnects. A session that this creates is ended again: it would hide from the
    /// bridge, perhaps on another node, that the broker has lost its state.
    pub(super) async fn check(&self) -> Result<(), String> {
        let client = self.dial(None).await?;
        if client.terms.session_present || !self.config.keeps_session() {
            client.disconnect().await;
        } else if client.terms.protocol == Protocol::V5 {
            client.end_session().await;
        } else {
            client.disconnect().await;
            let clean = BridgeConfig {
                protocol: Some(Protocol::V3),
                client_id: Some(self.client_id().to_string()),
                ..self.config.without_session()
            };
            let checker = Box::new(Self::new(&clean, &Config::default(), self.shard));
            if let Ok(client) = Box::pin(checker.dial(None)).await {
                client.disconnect().await;
            }
        }
        Ok(())
    }

    /// Keeps a connection until the bridge is stopped.
    pub(super) async fn run_link(self: &Arc<Self>, control: &Arc<Control>) {
        let mut session = RemoteSession {
            address: self.config.address.to_string(),
            client_id: self.client_id().to_string(),
            prefix: self.config.renaming_text(),
            filters: Vec::new(),
        };
        let Some(sessions) = self.unless_stopped(self.prepare(control)).await else {
            return;
        };
        let known = sessions.iter().flatten().find(|one| one.is_same(&session));
        // Another address may lead to the same broker, and so to the same subscriptions.
        let latest = sessions
            .iter()
            .flatten()
            .find(|one| one.client_id == session.client_id);
        let mut subscribed = Vec::from_iter(
            known
                .into_iter()
                .chain(latest)
                .flat_map(|one| one.filters.clone()),
        );
        subscribed.stable_sort();
        subscribed.dedup();
        let has_retained = known.is_some_and(|known| {
            known.prefix.trim_end_matches(BRIDGE_SESSION_MARK) == session.prefix
        });
        self.link().has_bridge_subscriptions = known
            .or(latest)
            .is_some_and(|known| known.prefix.ends_with(BRIDGE_SESSION_MARK));
        let setup = Setup::new(
            &self.config.filters,
            (&subscribed, has_retained),
            self.config.will_topic.as_deref(),
        );
        self.core().handle_started(setup);
        tokio::select! {
            _ = self.keep_connected(control) => {}
            () = self.follow_setup(control, &mut session, sessions) => {}
        }
    }

    /// Loads what a bridge with a session needs to recognise its own messages, and returns its
    /// sessions. Trouble with that state does not keep it from connecting.
    async fn prepare(&self, control: &Control) -> Option<Vec<RemoteSession>> {
        self.link().own_clients = self.siblings.iter().map(|(id, _)| id.clone()).collect();
        self.link().own_clients.push(self.client_id().to_string());
        self.config.keeps_session().then_some(())?;
        let config = self.config.clone();
        let loaded = control.ask_async(self.shard, |shard| async move {
            let stored = state::load(std::rc::Rc::clone(&shard), config.name.clone())
                .await
                .ok()?;
            Some((
                history::read(&stored, SESSIONS),
                history::former_clients(&shard, &config).await,
            ))
        });
        let (sessions, clients) = loaded.await.ok()??;
        self.link().own_clients.extend(clients);
        let has_read = async {
            while !self.config.filters.is_empty()
                && self.forward.as_ref().is_some_and(|one| one.is_starting())
            {
                sleep(MQTT_FORWARD_WATCH_PAUSE).await;
            }
        };
        let _late: Result<(), _> = timeout(MQTT_FORWARD_RETRY_PAUSE, has_read).await;
        Some(sessions)
    }

    /// Logs refused subscriptions and stores the granted ones, for ever.
    async fn follow_setup(
        &self,
        control: &Control,
        session: &mut RemoteSession,
        mut sessions: Option<Vec<RemoteSession>>,
    ) {
        let mut logged = None;
        loop {
            self.setup_changed.notified().await;
            let fault = self.core().setup.fault();
            if let Some(reason) = fault.as_deref().filter(|_| fault != logged) {
                warn!(bridge = %self.config.name, reason, "bridge request refused; retrying");
            }
            (logged, session.filters) = (fault, self.core().setup.subscribed());
            let is_settled = matches!(
                self.core().state(),
                BridgeState::Running | BridgeState::Paused
            );
            session.prefix = self.config.renaming_text();
            session
                .prefix
                .extend(self.link().note_subscriptions(is_settled));
            let is_new = |all: &&mut Vec<RemoteSession>| {
                let is_known = all.iter().any(|known| known.is_same(session));
                all.first() != Some(&*session) && (is_known || !session.filters.is_empty())
            };
            let Some(sessions) = sessions.as_mut().filter(is_new) else {
                continue;
            };
            session.clone().put_first(sessions);
            loop {
                let (name, records) = (
                    self.config.name.clone(),
                    vec![(SESSIONS, Some(encode(sessions)))],
                );
                if control
                    .ask_async(self.shard, |shard| state::save(shard, name, records))
                    .await
                    == Ok(Ok(()))
                {
                    break;
                }
                sleep(MQTT_FORWARD_RETRY_PAUSE).await;
            }
        }
    }

    pub(super) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait_for(|mode| mode != Mode::Running) => None,
            result = work => Some(result),
        }
    }

    /// Dials, serves the connection until it is lost, and dials again. Returns `None` at a stop.
    async fn keep_connected(self: &Arc<Self>, control: &Arc<Control>) -> Option<()> {
        let mut streak = Streak::default();
        loop {
            self.core().handle_dialling();
            let (before, stored) = (self.meter.totals(), self.core().counts().acknowledged);
            let reason = self.serve(control).await?;
            self.set_connected(false);
            let is_new = self.core().error() != Some(&reason);
            let (bridge, address) = (&self.config.name, &self.config.address);
            if is_new {
                warn!(%bridge, %address, reason, "the bridged broker is not connected");
            } else {
                debug!(%bridge, %address, reason, "the bridged broker is still not connected");
            }
            let is_first = self.core().handle_lost(self.now_ms(), reason);
            if is_first || self.core().counts().acknowledged > stored {
                streak = Streak::default();
            }
            self.setup_changed.notify_one();
            let due_ms = self.core().poll_timeout().unwrap_or_default();
            let pause = Duration::from_millis(due_ms.saturating_sub(self.now_ms()));
            let pause = pause.max(self.price_since(before, &mut streak));
            let _elapsed: Result<(), _> = self
                .unless_stopped(timeout(pause, self.dial_wanted.notified()))
                .await?;
        }
    }

    /// The pause that pays for an attempt which began at these totals. An outage costs nothing.
    pub(super) fn price_since(&self, before: (u64, u64), streak: &mut Streak) -> Duration {
        let (sent, received) = self.meter.totals();
        let bytes = sent - before.0 + received - before.1 + MQTT_BRIDGE_HANDSHAKE_BYTES;
        match received > before.1 {
            true => streak.fail(self.started.elapsed(), bytes),
            false => Duration::ZERO,
        }
    }

    /// One connection, from dialling to its end; returns why it failed.
    async fn serve(self: &Arc<Self>, control: &Arc<Control>) -> Option<String> {
        let dialled = Instant::now();
        let mut client = match self
            .unless_stopped(self.dial(self.config.will_topic.as_deref()))
            .await?
        {
            Ok(client) => client,
            Err(reason) => return Some(reason),
        };
        if self.is_own_listener(control, dialled).await {
            return Some(OWN_LISTENER.to_owned());
        }
        let session_present = !self.has_new_session.swap(false, Ordering::Relaxed);
        client.terms.session_present = session_present;
        let terms = &client.terms;
        self.link().fault.clone_from(&terms.fault);
        let previous = self.link().protocol.replace(terms.protocol);
        let was_bridge = std::mem::replace(&mut self.link().is_bridge, terms.is_bridge);
        if previous != Some(terms.protocol) || was_bridge != terms.is_bridge {
            self.core().setup.renew();
        }
        self.core().handle_connected(self.now_ms(), session_present);
        if let Some(forward) = &self.forward {
            forward.handle_connected(terms);
            forward.refresh_clock(control).await;
            forward.skip_replaced(control).await;
            forward.follow_redactions(control).await;
        }
        self.handle_accepted();
        let (bridge, address, protocol) = (
            &self.config.name,
            &self.config.address,
            terms.protocol.name(),
        );
        if self.config.protocol.is_none()
            && terms.protocol == Protocol::V3
            && previous != Some(Protocol::V3)
        {
            warn!(%bridge, %address, "the broker lacks MQTT 5, so no properties cross the bridge");
        }
        info!(%bridge, %address, protocol, session_present, "the bridged broker is connected");
        Session::new(self, control, client).serve().await
    }

    /// Whether the broker that has accepted is this gateway, whatever address leads here: what it
    /// stores it would send to itself again, for ever.
    async fn is_own_listener(&self, control: &Control, dialled: Instant) -> bool {
        for shard in control.shards() {
            let client_id = self.client_id();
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
}
