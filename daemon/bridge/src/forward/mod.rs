//! The tasks of a bridge that forwards, beside its connection. They find the [`partitions`],
//! [`watch`] them, read their [`messages`] and store the [`cursors`]. The rules are in the crate
//! `bridge`.

mod cursors;
mod messages;
mod partitions;
mod watch;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bridge::echo::Echoes;
use bridge::{ForwardStatus, Forwarder};
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_node_base::ShardId;
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;

use super::client::Terms;
use super::history::{self, DESIRED_RULES, ECHOES, LETTERS, LetterCounts, ROUTES};
use super::reads::Selector;
use super::rename::stored_name;
use super::sources::Followed;
use super::{desired, resend};
use crate::limits::MQTT_FORWARD_RETRY_PAUSE;

/// What can fail, each with a fault of its own in the status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    State,
    DeadLetters,
    Resend,
    Open(SourceKey),
}

/// The forwarding of one bridge.
pub(super) struct Forward {
    config: Arc<BridgeConfig>,
    /// The client identifiers of the bridges to the same broker.
    own_clients: Vec<String>,
    echoes: Mutex<Echoes>,
    letters: Mutex<LetterCounts>,
    /// Those two as they are stored.
    stored: Mutex<(Vec<u64>, LetterCounts)>,
    notice: Mutex<Option<String>>,
    /// How many partitions are read, once that is known.
    source_count: Mutex<Option<usize>>,
    followed: Mutex<Followed>,
    /// The partitions that the core does not have yet. It is locked before the core.
    opening: Mutex<BTreeMap<SourceKey, partitions::Opening>>,
    opening_added: Notify,
    remote: watch::Remote,
    shard: ShardId,
    core: Mutex<Forwarder>,
    faults: Mutex<BTreeMap<Task, String>>,
    started: Instant,
    /// There may be something to read.
    readable: Notify,
    /// There may be dead letters.
    refused: Notify,
    /// The retained messages may have to be sent again.
    resend_requested: Notify,
    /// The broker's retained messages are arriving, and may replace those of the site.
    is_resend_delayed: AtomicBool,
    /// There may be something to send.
    pub(super) sendable: Notify,
    /// The [redactions](daemon_node::site::exit::redactions_id) that the queued messages have
    /// passed.
    redactions_id: AtomicU64,
    /// They must be read again, so the bridge must restart.
    pub(super) queue_outdated: Notify,
}

/// Whether a mirror reads its centre's clock without waiting for records of its own.
fn reads_centre_clock(shard: &Shard) -> bool {
    shard
        .settings()
        .mirrors
        .iter()
        .any(|mirror| mirror.status_interval.is_some())
}

/// Runs a task on a shard, for as long as it takes.
async fn on_shard<T: Send + 'static, F: Future<Output = Result<T, String>> + 'static>(
    control: &Control,
    shard: ShardId,
    task: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
) -> Result<T, String> {
    let called = control.call(shard, |shard, answer| {
        let task = task(Rc::clone(shard));
        // The bridge may have ended meanwhile.
        task::spawn(async move { drop(answer.send(task.await)) });
    });
    called.await.map_err(|error| error.to_string())?
}

impl Forward {
    pub(super) fn new(config: &BridgeConfig, own_clients: Vec<String>, shard: ShardId) -> Self {
        Self {
            config: Arc::new(config.clone()),
            own_clients,
            echoes: Mutex::default(),
            letters: Mutex::default(),
            stored: Mutex::default(),
            notice: Mutex::default(),
            source_count: Mutex::default(),
            followed: Mutex::default(),
            opening: Mutex::default(),
            opening_added: Notify::new(),
            remote: watch::Remote::default(),
            shard,
            core: Mutex::new(Forwarder::new(
                config.forward.options,
                config.forward.selection.clone(),
            )),
            faults: Mutex::default(),
            started: Instant::now(),
            readable: Notify::new(),
            refused: Notify::new(),
            resend_requested: Notify::new(),
            is_resend_delayed: AtomicBool::new(false),
            sendable: Notify::new(),
            redactions_id: AtomicU64::new(0),
            queue_outdated: Notify::new(),
        }
    }

    pub(super) fn core(&self) -> MutexGuard<'_, Forwarder> {
        lock(&self.core)
    }

    pub(super) fn echoes(&self) -> MutexGuard<'_, Echoes> {
        lock(&self.echoes)
    }

    pub(super) fn unretried_letters(&self) -> u64 {
        lock(&self.letters).values().sum()
    }

    pub(super) fn notice(&self) -> Option<String> {
        lock(&self.notice).clone()
    }

    /// Whether the first messages are still being read.
    pub(super) fn is_starting(&self) -> bool {
        !self.has_opened_all() || self.core().is_reading()
    }

    fn has_opened_all(&self) -> bool {
        let core = self.core();
        let sources = core.sources().filter(|key| !core.is_resend(*key));
        *lock(&self.source_count) == Some(sources.count())
    }

    /// The broker has accepted a connection.
    pub(super) fn handle_connected(&self, terms: &Terms) {
        self.delay_resend(super::inbound::precedes_resend(&self.config, terms));
        let mut core = self.core();
        core.handle_connected(terms.limits);
        if terms.session_present {
            core.handle_session_present();
        } else if terms.takes_retained {
            core.handle_session_missing(&self.now());
            self.resend_requested.notify_one();
        }
    }

    pub(super) fn delay_resend(&self, is_delayed: bool) {
        self.is_resend_delayed.store(is_delayed, Ordering::Relaxed);
    }

    /// Gives the core the node's corrections. The clock is often set when the uplink returns.
    pub(super) async fn refresh_clock(&self, control: &Control) {
        if self.config.forward.selection.time_property.is_none() {
            return;
        }
        let marked_count = self.core().poll_marked();
        let asked = control.ask(self.shard, move |shard| {
            shard.count_marked(marked_count);
            (shard.clock_status(), reads_centre_clock(shard))
        });
        if let Ok((status, has_mirror)) = asked.await {
            self.core().set_clock_status(status, has_mirror);
        }
    }

    /// Leaves out the queued desired values that have been replaced since they were read.
    pub(super) async fn skip_replaced(&self, control: &Control) {
        let queued = self.core().queued_desired();
        if queued.is_empty() {
            return;
        }
        let config = Arc::clone(&self.config);
        let asked = control.ask_async(self.shard, move |shard| async move {
            desired::replaced(&shard, &config.forward.selection.prefix, queued).await
        });
        // Without a response they are sent, and their successors follow.
        if let Ok(Some(replaced)) = asked.await {
            self.core().handle_replaced(&replaced);
            self.readable.notify_one();
        }
    }

    /// Restarts the bridge, and never returns, if queued messages are older than a redaction.
    pub(super) async fn follow_redactions(&self, control: &Control) {
        let asked = control.ask(self.shard, |shard| {
            daemon_node::site::exit::redactions_id(shard)
        });
        let Ok(id) = asked.await else { return };
        let has_queue = self.core().waiting().next().is_some();
        if has_queue && id != self.redactions_id.load(Ordering::Relaxed) {
            self.queue_outdated.notify_waiters();
            std::future::pending::<()>().await;
        }
        self.redactions_id.store(id, Ordering::Relaxed);
    }

    /// What a fallback to MQTT 3.1.1 has cost.
    pub(super) fn fallback_fault(&self) -> Option<String> {
        let count = self.core().status().counts.without_properties;
        (count > 0 && self.config.protocol.is_none()).then(|| {
            format!(
                "the broker speaks only MQTT 3.1.1, so {count} of the forwarded messages lost \
                 their properties; enable MQTT 5 there, or accept that with protocol.version = \
                 \"3.1.1\""
            )
        })
    }

    fn faults(&self) -> MutexGuard<'_, BTreeMap<Task, String>> {
        lock(&self.faults)
    }

    pub(super) fn now(&self) -> Now {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        let wall_ms = since.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(0));
        Now {
            monotonic: self.started.elapsed(),
            wall_ms,
            is_synchronised: wall_ms >= WALL_CLOCK_PLAUSIBLE_MS,
            is_disputed: true,
        }
    }

    pub(super) fn status(&self) -> ForwardStatus {
        let mut status = self.core().status();
        status.fault = self.faults().values().next().cloned().or(status.fault);
        status
    }

    /// The connection has changed the queue.
    pub(super) fn wake(&self) {
        self.readable.notify_one();
        self.refused.notify_one();
    }

    /// This node no longer forwards.
    pub(super) fn reset(&self) {
        self.core().reset();
        self.faults().clear();
        *lock(&self.source_count) = None;
    }

    /// Forwards from the stored cursors on, until it is dropped.
    pub(super) async fn run(self: &Arc<Self>, control: &Arc<Control>) {
        let (adopted, mut own_clients, retained_key) = loop {
            let (config, now) = (Arc::clone(&self.config), self.now());
            let loaded = self.on_shard(control, move |shard| async move {
                let adopted = history::adopt(&shard, &config, now).await?;
                let mut clients = history::former_clients(&shard, &config).await;
                clients.push(config.client_identifier_as(&stored_name(&shard, &config.name)));
                Ok((adopted, clients, resend::source_key(&shard)))
            });
            match self.note(Task::State, loaded.await) {
                Some(stored) => break stored,
                None => sleep(MQTT_FORWARD_RETRY_PAUSE).await,
            }
        };
        let mut stored = adopted.stored;
        let desired_rules = history::read(&stored, DESIRED_RULES);
        self.core().restore_desired_rules(desired_rules);
        if adopted.has_new_topics {
            self.core().request_resend();
            // Also for a broker that retains nothing.
            self.core().request_desired();
        }
        let resend = retained_key.and_then(|key| {
            Some((
                key,
                self.take_cursor(&mut stored, key, MQTT_RETAINED_TOPIC)?,
            ))
        });
        if let Some(effect) = adopted.notice {
            warn!(bridge = %self.config.name, effect, "the settings of the bridge have changed");
            *lock(&self.notice) = Some(effect);
        }
        let echoes: Vec<u64> = history::read(&stored, ECHOES);
        *self.echoes() = Echoes::restore(&echoes);
        *lock(&self.letters) = history::read(&stored, LETTERS);
        *lock(&self.stored) = (echoes, history::read(&stored, LETTERS));
        own_clients.extend_from_slice(&self.own_clients);
        let selector = Arc::new(Selector::new(&self.config, own_clients, self.started));
        let routes = history::read(&stored, ROUTES);
        *lock(&self.followed) = Followed::default();
        lock(&self.opening).clear();
        self.follow_redactions(control).await;
        tokio::join!(
            self.follow_catalog(control, stored),
            self.keep_opening(control),
            Box::pin(self.watch(control)),
            self.read(control, selector, routes),
            self.write_letters(control),
            self.keep_saving(control, resend),
            self.keep_retrying(control),
        );
    }

    /// Runs a task on the bridge's shard.
    async fn on_shard<T: Send + 'static, F: Future<Output = Result<T, String>> + 'static>(
        &self,
        control: &Control,
        task: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Result<T, String> {
        on_shard(control, self.shard, task).await
    }

    /// Keeps the fault of a task for the status, and logs a new one.
    fn note<T>(&self, task: Task, result: Result<T, String>) -> Option<T> {
        let mut faults = self.faults();
        match &result {
            Ok(_) => drop(faults.remove(&task)),
            Err(reason) => {
                let is_new = !faults.values().any(|known| known == reason);
                if is_new {
                    warn!(bridge = %self.config.name, reason, "failed to forward; retrying");
                }
                faults.insert(task, reason.clone());
            }
        }
        result.ok()
    }
}
