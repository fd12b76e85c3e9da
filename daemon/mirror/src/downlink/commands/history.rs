//! Keeps the [`History`] of one downlink in the catalog.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_runtime::task;
use mirror_policy::topic_names::matches;
use mqtt_mapping::commands::history::{DownlinkStart, History, KEY_PREFIX, Moment, SiteClock};
use mqtt_mapping::commands::restore::{Entry, SPACE, awaited_topic, partition_of};
use storage_segments::disk::Clock;

use crate::base::BaseState;
use crate::base::limits::MIRROR_STATE_RETRY;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// What one shard has to add to that entry. All shards and nodes add the same.
pub(super) struct HistoryEntry {
    uplink: Rc<Runner>,
    patterns: Vec<String>,
    /// When this node got the downlink's present settings, in monotonic time.
    configured_at: Duration,
    known: RefCell<Progress>,
    stored: RefCell<Progress>,
}

/// How far the downlink has come.
#[derive(Clone, PartialEq, Eq)]
enum Progress {
    Nothing,
    Started,
    /// It has reached the cluster with this id.
    Reached(String),
}

impl HistoryEntry {
    /// Stores the start at once, because the centre may not be reached before the next one.
    pub(super) fn new(
        uplink: &Rc<Runner>,
        patterns: Vec<String>,
        configured_at: Duration,
    ) -> Rc<Self> {
        let entry = Rc::new(Self {
            uplink: Rc::clone(uplink),
            patterns,
            configured_at,
            known: RefCell::new(Progress::Started),
            stored: RefCell::new(Progress::Nothing),
        });
        uplink.spawn(Rc::clone(&entry).store_with_retries());
        entry
    }

    fn shard(&self) -> &Rc<Shard> {
        self.uplink.shard()
    }

    fn key(&self) -> String {
        format!("{KEY_PREFIX}{}", self.uplink.config().name)
    }

    pub(super) fn handle_centre(self: &Rc<Self>, centre_id: &str) {
        if !matches!(&*self.known.borrow(), Progress::Reached(known) if known == centre_id) {
            self.known.replace(Progress::Reached(centre_id.to_owned()));
            self.uplink.spawn(Rc::clone(self).store_with_retries());
        }
    }

    async fn store_with_retries(self: Rc<Self>) {
        // A partition that has to wait for the entry reports the error.
        while self.store().await.is_err() {
            task::sleep(MIRROR_STATE_RETRY).await;
        }
    }

    /// Returns once the entry has the start of the downlink and its centre.
    pub(super) async fn store(&self) -> Result<(), String> {
        let progress = self.known.borrow().clone();
        if progress == *self.stored.borrow() {
            return Ok(());
        }
        let shard = self.shard();
        let start = self.start();
        let now = moment_at(shard, shard.clock().now());
        let clock = site_clock(shard, shard.expiry_clock().confirmed_now_ms());
        let known = progress.clone();
        self.update(move |history| {
            history.handle_start(&start, &clock);
            if let Progress::Reached(centre_id) = &known {
                history.handle_centre(centre_id, now);
            }
        })
        .await?;
        self.stored.replace(progress);
        Ok(())
    }

    /// The centre has shown that this process runs on a restored disk image.
    pub(super) async fn store_restore(&self) -> Result<(), String> {
        let started_at = BaseState::of(self.shard()).started_at.get();
        let moment = moment_at(self.shard(), started_at.unwrap_or(self.configured_at));
        self.update(move |history| history.restored = Some(moment))
            .await
    }

    /// A partition's cursor is of another centre. After an upgrade, the entry does not know that.
    pub(super) async fn store_move(&self) -> Result<(), String> {
        self.store().await?;
        if self.read().moved.is_some() {
            return Ok(());
        }
        let moment = self.configured();
        self.update(move |history| history.moved = history.moved.or(Some(moment)))
            .await
    }

    pub(super) fn read(&self) -> History {
        let catalog = self.shard().catalog();
        let value = catalog.entry(SPACE, &self.key());
        value.map(History::decode).unwrap_or_default()
    }

    /// See [`History::new_times`]. What `is_copied_again` has history up to the downlink's start.
    pub(super) fn new_times(
        &self,
        local_topic: &str,
        is_copied_again: bool,
    ) -> Option<RangeInclusive<i64>> {
        let reset = is_copied_again.then(|| self.configured());
        let is_match = |pattern: &str| matches(pattern, local_topic);
        self.read().new_times(is_match, reset, &self.clock())
    }

    /// The clock by which commands are measured.
    pub(super) fn clock(&self) -> SiteClock {
        site_clock(self.shard(), self.shard().expiry_clock().remote_now_ms())
    }

    fn configured(&self) -> Moment {
        moment_at(self.shard(), self.configured_at)
    }

    fn start(&self) -> DownlinkStart {
        let addresses = self.uplink.config().bootstrap.iter();
        DownlinkStart {
            node_id: self.shard().node_id(),
            directory: self.shard().process().directory_id,
            moment: self.configured(),
            patterns: self.patterns.clone(),
            bootstrap: Vec::from_iter(addresses.map(ToString::to_string)).join(","),
        }
    }

    async fn update(&self, change: impl Fn(&mut History) + Send + 'static) -> Result<(), String> {
        let initial = self.of_removed_mirror().or_else(|| self.of_older_release());
        let update = move |value: Option<&[u8]>| {
            let stored = value.map(History::decode).or_else(|| initial.clone());
            let mut history = stored.unwrap_or_default();
            change(&mut history);
            Some(history.encode())
        };
        let stored =
            daemon_node::entries::update(self.shard(), SPACE, self.key(), Box::new(update));
        stored
            .await
            .map_err(|reason| format!("failed to store the state of its commands: {reason}"))
    }

    /// The moments belong to the data directory, so a renamed mirror keeps them.
    fn of_removed_mirror(&self) -> Option<History> {
        let settings = self.shard().settings();
        let is_removed = |name: &str| settings.mirrors.iter().all(|mirror| mirror.name != name);
        let catalog = self.shard().catalog();
        let mut entries = catalog.entries(SPACE);
        let found = entries.find(|(key, _)| key.strip_prefix(KEY_PREFIX).is_some_and(is_removed));
        found.map(|(_, value)| History::decode(value))
    }

    /// This release stores the history first. So entries of partitions without it are older.
    fn of_older_release(&self) -> Option<History> {
        let start = self.start();
        let catalog = self.shard().catalog();
        let mut has_caught_up = false;
        let mut unfinished = Vec::new();
        for (key, value) in catalog.entries(SPACE) {
            let filled = partition_of(key).and_then(|name| catalog.topic_by_id(&name.topic_id));
            let name = filled.map(|topic| &*topic.name);
            let Some(topic) = name.or_else(|| awaited_topic(key)) else {
                continue;
            };
            let entry = Entry::decode(Some(value));
            if entry.mirror != self.uplink.config().name {
                continue;
            }
            if entry.lineage.has_caught_up(start.node_id, start.directory) {
                has_caught_up = true;
            } else {
                unfinished.push(topic.to_owned());
            }
        }
        has_caught_up.then(|| History::after_upgrade(&start, &unfinished))
    }
}

fn site_clock(shard: &Shard, true_ms: Option<i64>) -> SiteClock {
    SiteClock {
        wall_ms: shard.wall_clock_ms(),
        status: shard.clock_status(),
        true_ms,
    }
}

/// A monotonic time of this process as a moment.
fn moment_at(shard: &Shard, monotonic: Duration) -> Moment {
    let wall_ms = shard.wall_clock_ms();
    let age = shard.clock().now().saturating_sub(monotonic);
    Moment {
        tag: shard.clock_tag(),
        wall_ms,
        age_ms: i64::try_from(age.as_millis()).unwrap_or(i64::MAX),
    }
}
