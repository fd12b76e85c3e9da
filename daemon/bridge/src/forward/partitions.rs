//! Finds the partitions that a bridge forwards, opens them and watches them grow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bridge::{LogBounds, RETRY_PARTITION, StoredCursor};
use kafka_lite::order::CollectByInsert;
use mirror::SourceKey;
use node::readers::start::OmittedEnd;
use node::shard::control::Control;
use runtime::lock::lock;
use runtime::task;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tracing::warn;

use super::{Forward, Task};
use crate::history;
use crate::limits::{MQTT_FORWARD_RETRY_PAUSE, MQTT_FORWARD_WATCH_PAUSE, MQTT_WATCH_WAIT};
use crate::reads::{self, Query};
use crate::sources::{Followed, NO_END, Sources};
use crate::state::Stored;

/// Where a bridge begins to read a partition.
enum Begin {
    Cursor(StoredCursor),
    /// After the history that `forward.start` leaves out.
    After(OmittedEnd),
    LogStart,
}

impl Forward {
    /// Keeps one watcher for each partition that may hold messages.
    pub(super) async fn follow_catalog(
        self: &Arc<Self>,
        control: &Arc<Control>,
        mut stored: Stored,
    ) {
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
}
