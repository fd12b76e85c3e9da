//! The tasks of a bridge that forwards, beside its connection: they find and watch the partitions,
//! read them, write dead letters and store the cursors. The rules are the crate `bridge`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bridge::echo::Echoes;
use bridge::history::{Routes, encode};
use bridge::{ForwardStatus, Forwarder, LogBounds, RETRY_PARTITION, StoredCursor};
use config::mqtt_bridge::BridgeConfig;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::order::CollectByInsert;
use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use mirror::{Now, SourceKey};
use node::partition::DownloadPause;
use node::readers::start::OmittedEnd;
use node::shard::control::Control;
use node::shard::{Shard, ShardId};
use node::site::exit::{self, Content, Hold, OrderHold};
use node::site::routes::Destination;
use runtime::lock::lock;
use runtime::task;
use storage::Urgency;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::client::Terms;
use super::history::{self, DESIRED_RULES, ECHOES, LETTERS, LetterCounts, ROUTES, partition_key};
use super::reads::{self, Query, Selector};
use super::sources::{Followed, NO_END, Sources};
use super::state::{self, Holds, Stored, log_key};
use super::{desired, letters, resend};
use crate::limits::{
    MQTT_CURSOR_SAVE_INTERVAL, MQTT_FORWARD_CURSORS_AT_ONCE, MQTT_FORWARD_RETRY_PAUSE,
    MQTT_FORWARD_SWEEP_INTERVAL, MQTT_FORWARD_WATCH_PAUSE, MQTT_WATCH_WAIT,
};

/// What can fail, each with a fault of its own in the status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    State,
    DeadLetters,
    Resend,
    Open(SourceKey),
}

/// Where a bridge begins to read a partition.
enum Begin {
    Cursor(StoredCursor),
    /// After the history that `forward.start` leaves out.
    After(OmittedEnd),
    LogStart,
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
}

/// Whether a mirror reads its centre's clock without waiting for records of its own.
fn reads_centre_clock(shard: &Shard) -> bool {
    shard
        .settings()
        .mirrors
        .iter()
        .any(|mirror| mirror.status_interval.is_some())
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
                let clients = history::former_clients(&shard, &config).await;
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
        tokio::join!(
            self.follow_catalog(control, stored),
            self.read(control, selector, routes),
            self.write_letters(control),
            self.keep_saving(control, resend),
            self.keep_retrying(control),
        );
    }

    /// Runs a task on the bridge's shard, for as long as it takes.
    async fn on_shard<T: Send + 'static, F: Future<Output = Result<T, String>> + 'static>(
        &self,
        control: &Control,
        task: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Result<T, String> {
        let called = control.call(self.shard, |shard, answer| {
            let task = task(Rc::clone(shard));
            // The bridge may have ended meanwhile.
            task::spawn(async move { drop(answer.send(task.await)) });
        });
        called.await.map_err(|error| error.to_string())?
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

    /// Keeps one watcher for each partition that may hold messages.
    async fn follow_catalog(self: &Arc<Self>, control: &Arc<Control>, mut stored: Stored) {
        let (mut tasks, mut version) = (JoinSet::new(), None);
        let mut watchers: BTreeMap<SourceKey, AbortHandle> = BTreeMap::new();
        let mut known = None;
        *lock(&self.followed) = Followed::default();
        let retries = Vec::from_iter(
            stored
                .keys()
                .copied()
                .filter(|key| key.partition == RETRY_PARTITION),
        );
        loop {
            let found = self.on_shard(control, move |shard| async move {
                // The wait must not outlive a bridge that has stopped.
                Ok(
                    task::timeout(MQTT_WATCH_WAIT, Sources::after(&shard, version))
                        .await
                        .ok(),
                )
            });
            // It fails only when the process ends.
            let Ok(sources) = found.await else { return };
            let Some(sources) = sources else { continue };
            version = Some(sources.catalog.version());
            let mut all = sources.all(&self.config.forward.selection.filters);
            self.note_created(&mut known, &all);
            self.core().set_desired_rules(sources.desired_rules());
            all.extend(retries.iter().filter_map(|key| {
                let topic = sources.catalog.topic_by_id(&key.topic_id.0)?;
                Some((*key, (Arc::clone(&topic.name), NO_END)))
            }));
            watchers.retain(|key, watcher| {
                let stays = self.keep_source(*key, all.get(key).map(|one| one.1), &mut stored);
                if !stays {
                    watcher.abort();
                }
                stays
            });
            while tasks.try_join_next().is_some() {}
            for (key, (topic, end)) in all {
                let start = sources.start(&self.config.forward.selection.filters, &stored, key);
                if end == NO_END || start.is_some_and(|start| start < end) {
                    watchers.entry(key).or_insert_with(|| {
                        lock(&self.followed).starts.insert(key, start.unwrap_or(0));
                        let cursor = self.take_cursor(&mut stored, key, &topic);
                        let begin = match cursor {
                            Some(cursor) => Begin::Cursor(cursor),
                            None => history::omitted_end(&sources.catalog, &self.config, key)
                                .map_or(Begin::LogStart, Begin::After),
                        };
                        let source = (key, topic);
                        tasks.spawn(Arc::clone(self).watch(Arc::clone(control), source, begin))
                    });
                }
                // A retired partition is polled until it is done.
                version = version.filter(|_| end == NO_END || !watchers.contains_key(&key));
            }
            lock(&self.followed).version = sources.history.version();
            *lock(&self.source_count) = Some(watchers.len());
            drop(sources);
            if version.is_none() {
                sleep(MQTT_FORWARD_RETRY_PAUSE).await;
            }
        }
    }

    /// Tells the core of the partitions that the previous catalog, with the `known` ones, lacked.
    fn note_created(
        &self,
        known: &mut Option<BTreeSet<SourceKey>>,
        all: &BTreeMap<SourceKey, (Arc<str>, i64)>,
    ) {
        let mut core = self.core();
        if core.has_live_filters()
            && let Some(earlier) = known.replace(all.keys().copied().collect_by_insert())
        {
            for (key, (_, end)) in all {
                if *end == NO_END && !earlier.contains(key) {
                    core.handle_source_created(*key);
                }
            }
        }
    }

    fn take_cursor(
        &self,
        stored: &mut Stored,
        key: SourceKey,
        topic: &str,
    ) -> Option<StoredCursor> {
        let taken = StoredCursor::take(stored, key)?.inspect_err(|error| {
            let bridge = &self.config.name;
            warn!(%bridge, %topic, %error, "unreadable cursor; forwarding from the log start");
        });
        taken.ok()
    }

    /// Whether a partition is still read, given its [`Sources::end`]; `None` if it was deleted.
    fn keep_source(&self, key: SourceKey, end: Option<i64>, stored: &mut Stored) -> bool {
        match end {
            None => self.core().handle_source_deleted(key),
            Some(NO_END) => return true,
            Some(end) => match self.core().retire_source(&self.now(), key, end) {
                Some(cursor) => drop(stored.insert(key, cursor)),
                None => return true,
            },
        }
        self.faults().remove(&Task::Open(key));
        lock(&self.followed).starts.remove(&key);
        false
    }

    /// The next messages of a partition, or none while older ones of another come first.
    async fn read_in_order(
        &self,
        shard: Rc<Shard>,
        selector: Arc<Selector>,
        next: (SourceKey, i64),
    ) -> Result<bridge::Chunk, String> {
        let is_resend = self.core().is_resend(next.0);
        let catalog = shard.catalog();
        let topic = catalog.topic_by_id(&next.0.topic_id.0);
        let content = match is_resend {
            true => Content::State,
            false => Content::Topic(&topic.ok_or("it was deleted")?.name),
        };
        let destination = Destination::Bridge(self.config.name.clone());
        let permit = match exit::admit(&shard, &destination, content) {
            // The forwarder repeats a read that has not advanced.
            Err(Hold::Orders(OrderHold::NewConnection)) => return Ok(bridge::Chunk::default()),
            decided => decided.map_err(|hold| hold.to_string())?,
        };
        if is_resend {
            // A partition that cannot be opened must not hold back the retained messages.
            let has_fault = self
                .faults()
                .keys()
                .any(|task| matches!(task, Task::Open(_)));
            let is_ready = (has_fault || self.has_opened_all())
                && !self.is_resend_delayed.load(Ordering::Relaxed);
            if !is_ready || !self.core().may_resend(&self.now()) {
                return Ok(bridge::Chunk::default());
            }
            return resend::read(&shard, &permit, &self.config, &selector, next).await;
        }
        if next.0.partition == RETRY_PARTITION {
            return letters::read(&shard, &permit, &self.config, next, self.started.elapsed())
                .await;
        }
        let filters = &self.config.forward.selection.filters[..];
        let end = |offset| {
            lock(&self.followed).sendable_end(&shard, (&self.core(), filters), (next.0, offset))
        };
        let first_end = end(next.1);
        if first_end <= next.1 {
            return Ok(bridge::Chunk::default());
        }
        let mut chunk = reads::read(Rc::clone(&shard), &permit, selector, next, end).await?;
        let prefix = &self.config.forward.selection.prefix;
        desired::keep_current(&shard, prefix, next.0, &mut chunk).await?;
        if chunk.end_offset >= first_end {
            self.core().retry_reads();
        }
        Ok(chunk)
    }

    /// Opens a partition and tells the core how it grows.
    async fn watch(
        self: Arc<Self>,
        control: Arc<Control>,
        (key, topic): (SourceKey, Arc<str>),
        begin: Begin,
    ) {
        let mut known = self.open(&control, (key, topic), begin).await;
        loop {
            self.readable.notify_one();
            let query = Query::Change(known);
            let changed = self.on_shard(&control, move |shard| reads::ask(shard, key, query));
            let Ok((bounds, ..)) = changed.await else {
                sleep(MQTT_FORWARD_RETRY_PAUSE).await;
                continue;
            };
            known = bounds;
            self.core().handle_source_moved(key, bounds);
            self.readable.notify_one();
            sleep(MQTT_FORWARD_WATCH_PAUSE).await;
        }
    }

    async fn open(
        &self,
        control: &Control,
        (key, topic): (SourceKey, Arc<str>),
        begin: Begin,
    ) -> LogBounds {
        let query = Query::EndOfEpoch(match &begin {
            Begin::Cursor(cursor) => cursor.leader_epoch(),
            Begin::After(end) => i32::try_from(end.leader_epoch).unwrap_or(0),
            Begin::LogStart => 0,
        });
        let mut is_first = true;
        loop {
            let asked = self.on_shard(control, move |shard| reads::ask(shard, key, query));
            let asked = asked.await;
            // A new topic takes a moment to get its leaders.
            if std::mem::take(&mut is_first) && asked.is_err() {
                continue;
            }
            let asked = asked.map_err(|reason| format!("failed to read topic {topic}: {reason}"));
            if let Some((bounds, epoch_end, _)) = self.note(Task::Open(key), asked) {
                let now = self.now();
                let source = (key, topic);
                let mut core = self.core();
                match begin {
                    Begin::Cursor(cursor) => {
                        core.handle_source(&now, source, Some((cursor, epoch_end)), bounds);
                    }
                    Begin::After(end) => {
                        core.handle_source_after(&now, source, end.offset.min(epoch_end), bounds);
                    }
                    Begin::LogStart => core.handle_source(&now, source, None, bounds),
                }
                return bounds;
            }
            sleep(MQTT_FORWARD_RETRY_PAUSE).await;
        }
    }

    async fn read(self: &Arc<Self>, control: &Control, selector: Arc<Selector>, routes: Routes) {
        let (mut pause, mut is_downloading) = (DownloadPause::default(), false);
        loop {
            let next = self.core().poll_read();
            let Some(next) = next else {
                if !is_downloading {
                    pause = DownloadPause::default();
                    self.readable.notified().await;
                } else if timeout(pause.next_pause(), self.readable.notified())
                    .await
                    .is_err()
                {
                    is_downloading = false;
                    self.core().retry_reads();
                }
                continue;
            };
            let (forward, selector) = (Arc::clone(self), Arc::clone(&selector));
            let mut read = self
                .on_shard(control, move |shard| async move {
                    let read = forward
                        .read_in_order(Rc::clone(&shard), selector, next)
                        .await;
                    // After the read, because a period of the clock may begin with its records.
                    if forward.config.forward.selection.time_property.is_some() {
                        let status = shard.clock_status();
                        forward
                            .core()
                            .set_clock_status(status, reads_centre_clock(&shard));
                    }
                    read
                })
                .await;
            if let Ok(chunk) = &mut read {
                let (key, prefix) = (partition_key(next.0), &self.config.forward.selection.prefix);
                chunk.messages.retain(|(one, _)| {
                    one.is_desired
                        || !routes.is_sent(
                            &key,
                            one.offset,
                            one.topic.get(prefix.len()..).unwrap_or_default(),
                        )
                });
            }
            match &read {
                Ok(chunk) if chunk.end_offset <= next.1 => is_downloading = true,
                Ok(_) if !is_downloading => pause = DownloadPause::default(),
                Ok(_) | Err(_) => {}
            }
            self.core().handle_read(next, read);
            self.sendable.notify_one();
            self.refused.notify_one();
        }
    }

    async fn write_letters(&self, control: &Control) {
        let mut warned_at: Option<Instant> = None;
        loop {
            let letters = self.core().dead_letters();
            let Some(letters) = letters else {
                self.refused.notified().await;
                continue;
            };
            let (count, bridge) = (letters.messages.len(), Arc::clone(&self.config));
            let first = letters.messages.first();
            let reason = first.map(|(message, reason)| format!("{:?}: {reason}", message.topic));
            let monotonic = self.started.elapsed();
            let written = self.on_shard(control, move |shard| async move {
                letters::write(&shard, &bridge, letters, monotonic).await
            });
            let Some(topic) = self.note(Task::DeadLetters, written.await) else {
                sleep(MQTT_FORWARD_RETRY_PAUSE).await;
                continue;
            };
            if warned_at.is_none_or(|at| at.elapsed() >= mirror::limits::WARNING_INTERVAL) {
                warned_at = Some(Instant::now());
                let bridge = &self.config.name;
                warn!(%bridge, topic, reason, "a message cannot be forwarded and is a dead letter");
            }
            *lock(&self.letters).entry(topic).or_default() += count as u64;
            self.core().handle_dead_letters(count);
            self.readable.notify_one();
        }
    }

    async fn keep_retrying(&self, control: &Control) {
        loop {
            sleep(MQTT_CURSOR_SAVE_INTERVAL).await;
            if self.core().needs_clock(&self.now()) {
                self.refresh_clock(control).await;
            }
            self.skip_replaced(control).await;
            self.core().handle_tick(&self.now());
            self.sendable.notify_one();
            self.core().retry_reads();
            self.readable.notify_one();
        }
    }

    /// Sets the cursor of a resend: the stored one at first, and a new one when that is requested.
    /// Returns whether one was requested, which moves the cursors of desired state too.
    async fn open_resend(
        &self,
        control: &Control,
        stored: &mut Option<(SourceKey, StoredCursor)>,
    ) -> bool {
        let is_requested = self.core().wants_resend();
        if !is_requested && stored.is_none() {
            return false;
        }
        let epoch = stored
            .as_ref()
            .map_or(0, |(_, cursor)| cursor.leader_epoch());
        let found = self.on_shard(control, move |shard| resend::find(shard, epoch));
        let Some(found) = self.note(Task::Resend, found.await) else {
            return false;
        };
        let (now, name) = (self.now(), Arc::<str>::from(MQTT_RETAINED_TOPIC));
        match (stored.take(), found) {
            (Some((key, cursor)), Some((_, bounds, epoch_end))) if !is_requested => {
                (self.core()).continue_resend(&now, (key, name), (cursor, epoch_end), bounds);
            }
            _ => {
                let topic = found.map(|(key, bounds, _)| ((key, name), bounds));
                self.core().start_resend(&now, topic);
            }
        }
        self.readable.notify_one();
        is_requested
    }

    async fn keep_saving(&self, control: &Control, mut resend: Option<(SourceKey, StoredCursor)>) {
        let mut swept_at: Option<Instant> = None;
        self.record_outcomes(control).await;
        loop {
            if self.open_resend(control, &mut resend).await {
                // The next connection finds a session, so only this cursor survives a crash.
                self.save(control, false, Urgency::Prompt).await;
            }
            let requested = timeout(MQTT_CURSOR_SAVE_INTERVAL, self.resend_requested.notified());
            if requested.await.is_ok() {
                continue;
            }
            let is_sweep = swept_at.is_none_or(|at| at.elapsed() >= MQTT_FORWARD_SWEEP_INTERVAL);
            self.save(control, is_sweep, Urgency::PROGRESS).await;
            if self.core().has_outcomes() {
                self.record_outcomes(control).await;
            }
            if is_sweep {
                swept_at = Some(Instant::now());
                self.refresh_clock(control).await;
            }
        }
    }

    async fn record_outcomes(&self, control: &Control) {
        let (name, outcomes) = (self.config.name.clone(), self.core().poll_outcomes());
        let total = self.on_shard(control, |shard| async move {
            Ok(super::losses::record_outcomes(&shard, &name, outcomes))
        });
        if let Ok(records) = total.await {
            self.core().set_missing_records(records);
        }
    }

    /// Stores the cursors that have moved, and announces their holds, or all in a sweep.
    pub(super) async fn save(&self, control: &Control, is_sweep: bool, urgency: Urgency) {
        let mut now = self.now();
        if is_sweep {
            now.is_disputed =
                control.ask(self.shard, |one| one.is_time_disputed()).await != Ok(false);
        }
        // Before the saves, so that those include what these rules have deferred.
        let desired_rules = self.core().unsaved_desired_rules();
        let desired_rules = desired_rules.filter(|_| self.has_opened_all());
        let saves = self.core().poll_saves(&now, is_sweep);
        if is_sweep || !saves.is_empty() {
            // A skip is listed before a cursor beyond it is stored.
            self.record_outcomes(control).await;
        }
        // What the messages below these cursors have left is stored before them.
        let (echoes, letters) = (self.echoes().awaited(), lock(&self.letters).clone());
        let stored = lock(&self.stored).clone();
        let mut records = Vec::from_iter((echoes != stored.0).then(|| (ECHOES, encode(&echoes))));
        records.extend((letters != stored.1).then(|| (LETTERS, encode(&letters))));
        records.extend(saves.iter().flat_map(|save| save.records.clone()));
        records.extend(
            desired_rules
                .iter()
                .map(|rules| (DESIRED_RULES, encode(rules))),
        );
        if !records.is_empty() {
            let name = self.config.name.clone();
            let idle = self.core().idle_saves(&now, &saves);
            let idle = idle.filter(|_| urgency != Urgency::Prompt);
            let saved = self.on_shard(control, move |shard| {
                let urgency = idle
                    .and_then(|idle| state::defer(&shard, &name, &idle))
                    .unwrap_or(urgency);
                state::save_with(shard, name, records, urgency)
            });
            if self.note(Task::State, saved.await).is_some() {
                self.core().handle_saved(&saves);
                *lock(&self.stored) = (echoes, letters);
                if let Some(rules) = desired_rules {
                    self.core().handle_desired_rules_saved(rules);
                }
            }
        }
        let holds: Vec<_> = {
            let core = self.core();
            let keys: Vec<SourceKey> = match is_sweep {
                true => core.sources().collect(),
                false => saves.iter().map(|save| save.key).collect(),
            };
            let hold = |key| Some((log_key(key), core.hold(&now, key)?));
            keys.into_iter().filter_map(hold).collect()
        };
        for part in holds.chunks(MQTT_FORWARD_CURSORS_AT_ONCE) {
            let (bridge, holds) = (self.config.name.clone(), part.to_vec());
            let holds = Holds { bridge, holds };
            // A shard that misses it only keeps records longer.
            let _silent = (control.ask(self.shard, |shard| state::announce(shard, holds))).await;
        }
    }
}
