//! Finds the partitions that a bridge forwards, and opens them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bridge::{LogBounds, RETRY_PARTITION, StoredCursor};
use daemon_mqtt_storage::base::limits::MQTT_WATCH_WAIT;
use daemon_node::memory::{self, LeftOut};
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use futures_util::future::join_all;
use kafka_lite::order::CollectByInsert;
use mirror_state::SourceKey;
use storage_policy::readers::omitted::OmittedEnd;
use storage_policy::readers::{Reader, ReaderKind};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{Forward, Task};
use crate::history;
use crate::limits::{MQTT_FORWARD_QUERIES_MAX, MQTT_FORWARD_RETRY_PAUSE};
use crate::reads::{self, Query};
use crate::sources::{NO_END, Sources};
use crate::state::Stored;

/// Where a bridge begins to read a partition.
enum Begin {
    Cursor(Box<StoredCursor>),
    /// After the history that `forward.start` leaves out.
    After(OmittedEnd),
    LogStart,
}

/// A partition whose leader has not been asked yet.
pub(super) struct Opening {
    topic: Arc<str>,
    begin: Begin,
    /// What the watch has reported meanwhile.
    pub(super) moved: Option<LogBounds>,
}

/// What decides which partitions a bridge reads.
struct View {
    sources: Sources,
    left_out: Arc<LeftOut>,
    /// In a cluster.
    node_id: Option<i32>,
}

impl View {
    /// Waits until the catalog's version is not `known`, but not for long: the wait must not
    /// outlive a bridge that has stopped.
    async fn after(shard: &Rc<Shard>, known: Option<u64>) -> Self {
        let changed = task::timeout(MQTT_WATCH_WAIT, Sources::after(shard, known)).await;
        Self {
            sources: changed.unwrap_or_else(|_| Sources::new(shard)),
            left_out: memory::left_out(shard),
            node_id: shard.is_clustered().then(|| shard.node_id()),
        }
    }

    fn has_local_replica(&self, key: SourceKey) -> bool {
        let topic = self.sources.catalog.topic_by_id(&key.topic_id.0);
        self.node_id.zip(topic).is_none_or(|(node_id, topic)| {
            let mut replicas = topic.holders(key.partition.max(0));
            replicas.any(|replica| replica.node_id == node_id)
        })
    }
}

impl Forward {
    /// Keeps a source for each partition that may hold messages.
    pub(super) async fn follow_catalog(&self, control: &Control, mut stored: Stored) {
        let (mut version, mut known, mut left_out) = (None, None, Arc::default());
        let reader = Reader::new(ReaderKind::Bridge, &self.config.name);
        let filters = &self.config.forward.selection.filters;
        let keys = stored.keys().copied();
        let retries = Vec::from_iter(keys.filter(|key| key.partition == RETRY_PARTITION));
        loop {
            let found = self.on_shard(control, move |shard| async move {
                Ok(View::after(&shard, version).await)
            });
            // It fails only when the process ends.
            let Ok(view) = found.await else { return };
            let sources = &view.sources;
            if version == Some(sources.catalog.version()) && left_out == view.left_out {
                continue;
            }
            (version, left_out) = (Some(sources.catalog.version()), Arc::clone(&view.left_out));
            let mut all = sources.all(filters);
            self.note_created(&mut known, &all);
            self.core().set_desired_rules(sources.desired_rules());
            all.extend(retries.iter().filter_map(|key| {
                let topic = sources.catalog.topic_by_id(&key.topic_id.0)?;
                Some((*key, (Arc::clone(&topic.name), NO_END)))
            }));
            for (key, (_, end)) in &mut all {
                if left_out.contains(&reader, &key.topic_id.0, key.partition) {
                    // It is retired where it is, and keeps its cursor.
                    *end = 0;
                }
            }
            for key in self.followed_keys() {
                self.drop_if_done(key, all.get(&key).map(|source| source.1), &mut stored);
            }
            for (key, (topic, end)) in all {
                let is_followed = lock(&self.followed).starts.contains_key(&key);
                let start = sources.start(filters, &stored, key);
                let is_wanted = end == NO_END || start.is_some_and(|start| start < end);
                if is_wanted && !is_followed {
                    lock(&self.followed).starts.insert(key, start.unwrap_or(0));
                    self.add_source(sources, (key, topic), &mut stored);
                }
                // A retired partition is polled until it is done.
                version = version.filter(|_| end == NO_END || !(is_wanted || is_followed));
            }
            let mut keys = self.followed_keys();
            lock(&self.followed).version = sources.history.version();
            *lock(&self.source_count) = Some(keys.len());
            keys.retain(|key| !view.has_local_replica(*key));
            keys.shrink_to_fit();
            *lock(&self.remote.unreplicated) = keys;
            drop(view);
            if version.is_none() {
                sleep(MQTT_FORWARD_RETRY_PAUSE).await;
            }
        }
    }

    pub(super) fn followed_keys(&self) -> Vec<SourceKey> {
        lock(&self.followed).starts.keys().copied().collect()
    }

    fn add_source(
        &self,
        sources: &Sources,
        (key, topic): (SourceKey, Arc<str>),
        stored: &mut Stored,
    ) {
        let begin = match self.take_cursor(stored, key, &topic) {
            Some(cursor) => Begin::Cursor(Box::new(cursor)),
            None => history::omitted_end(&sources.catalog, &self.config, key)
                .map_or(Begin::LogStart, Begin::After),
        };
        let opening = Opening {
            topic,
            begin,
            moved: None,
        };
        lock(&self.opening).insert(key, opening);
        self.opening_added.notify_one();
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

    pub(super) fn take_cursor(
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

    /// Stops reading a partition that has reached its [`Sources::end`]; `None` if it was deleted.
    fn drop_if_done(&self, key: SourceKey, end: Option<i64>, stored: &mut Stored) {
        match end {
            None => {
                lock(&self.opening).remove(&key);
                self.core().handle_source_deleted(key);
            }
            Some(NO_END) => return,
            Some(end) => match self.core().retire_source(&self.now(), key, end) {
                Some(cursor) => drop(stored.insert(key, cursor)),
                None => return,
            },
        }
        self.faults().remove(&Task::Open(key));
        lock(&self.followed).starts.remove(&key);
    }

    /// Opens the partitions that were added, a few at a time.
    pub(super) async fn keep_opening(&self, control: &Control) {
        loop {
            let keys = Vec::from_iter(lock(&self.opening).keys().copied());
            for part in keys.chunks(MQTT_FORWARD_QUERIES_MAX) {
                join_all(part.iter().map(|key| self.open(control, *key))).await;
            }
            drop(keys);
            let added = self.opening_added.notified();
            if lock(&self.opening).is_empty() {
                added.await;
            } else {
                let _retry: Result<(), _> = timeout(MQTT_FORWARD_RETRY_PAUSE, added).await;
            }
        }
    }

    async fn open(&self, control: &Control, key: SourceKey) {
        let Some(epoch) = lock(&self.opening)
            .get(&key)
            .map(|source| source.begin.epoch())
        else {
            return;
        };
        let ask = || {
            self.on_shard(control, move |shard| {
                reads::ask(shard, key, Query::EndOfEpoch(epoch))
            })
        };
        let mut asked = ask().await;
        if asked.is_err() {
            // A new topic takes a moment to get its leaders.
            asked = ask().await;
        }
        let mut opening = lock(&self.opening);
        let Some(topic) = opening.get(&key).map(|source| Arc::clone(&source.topic)) else {
            return;
        };
        let asked = asked.map_err(|reason| format!("failed to read topic {topic}: {reason}"));
        let Some((bounds, epoch_end, _)) = self.note(Task::Open(key), asked) else {
            return;
        };
        let Some(Opening { begin, moved, .. }) = opening.remove(&key) else {
            return;
        };
        let (now, source, mut core) = (self.now(), (key, topic), self.core());
        match begin {
            Begin::Cursor(cursor) => {
                core.handle_source(&now, source, Some((*cursor, epoch_end)), bounds);
            }
            Begin::After(end) => {
                core.handle_source_after(&now, source, end.offset.min(epoch_end), bounds);
            }
            Begin::LogStart => core.handle_source(&now, source, None, bounds),
        }
        if let Some(bounds) = moved {
            core.handle_source_moved(key, bounds);
        }
        self.readable.notify_one();
    }
}

impl Begin {
    /// The leader epoch in which its offset was taken.
    fn epoch(&self) -> i32 {
        match self {
            Self::Cursor(cursor) => cursor.leader_epoch(),
            Self::After(end) => i32::try_from(end.leader_epoch).unwrap_or(0),
            Self::LogStart => 0,
        }
    }
}
