//! Source partitions whose number of lanes is not known before the centre has said it.
//!
//! Invariants        1. where such a partition begins is durable soon after it has a record: what
//!                   is removed from then on is announced, also after a crash. 2. its lanes are
//!                   not made while that write is under way: a lane has one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mirror_client::metadata::Metadata;
use mirror_policy::limits::WRITE_PAUSE;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::{LaneKey, Progress, StateKey};

use super::{Mirror, SourceStart};
use crate::options::{Options, PartitionMapping};

/// The sources whose number of lanes is not known yet.
#[derive(Debug, Default)]
pub(super) struct UnplacedSources {
    sources: BTreeMap<SourceKey, Unplaced>,
    /// Those that have changed.
    due: BTreeSet<SourceKey>,
    /// Those with records.
    filled: BTreeSet<SourceKey>,
    /// When their failed writes are repeated.
    retry_at: Option<Duration>,
}

/// A source partition without lanes.
#[derive(Debug)]
struct Unplaced {
    start: SourceStart,
    is_writing: bool,
    /// Its lanes were found to exceed the limit.
    is_over_limit: bool,
    is_written: bool,
    write_not_before: Duration,
}

impl SourceStart {
    /// With how many lanes it has begun to send, if it has.
    pub(super) fn lanes(&self) -> Option<i32> {
        let earlier = self.receipts.values().flat_map(|one| &one.earlier);
        let all = self
            .progress
            .values()
            .chain(earlier.map(|one| &one.progress));
        let sent = all.filter(|progress| progress.target.is_some());
        sent.map(|progress| progress.lanes).max()
    }

    /// Whether it has begun to send in another way than this mapping says.
    pub(super) fn keeps_mapping(&self, mapping: PartitionMapping, key: &SourceKey) -> bool {
        let lanes = self.lanes().unwrap_or(1);
        let targets = self.progress.values().filter_map(|one| one.target.as_ref());
        let mut places = targets.map(|target| target.partition);
        match mapping {
            PartitionMapping::Sticky => lanes > 1,
            PartitionMapping::Preserve => places.any(|place| lanes > 1 || place != key.partition),
            PartitionMapping::Key => lanes == 1 && places.any(|place| place != 0),
        }
    }

    /// First offset of a lane of which nothing is written down.
    pub(super) fn begin(&self) -> i64 {
        if let Some(first) = self.progress.get(&0).filter(|first| first.target.is_none()) {
            return first.cursor;
        }
        let begins = self.progress.values().map(|progress| progress.cursor);
        let first = begins.min().filter(|_| self.lanes().is_none());
        first.unwrap_or_else(|| self.log_start_offset.max(self.omitted_end))
    }
}

impl Unplaced {
    fn new(mut start: SourceStart) -> Self {
        let is_written = !start.progress.is_empty();
        let begin = start.begin();
        let first = start.progress.entry(0);
        let first = first.or_insert_with(|| Progress {
            lanes: 0,
            ..Progress::starting_at(begin)
        });
        first.leader_epoch = start.leader_epoch;
        Self {
            start,
            is_writing: false,
            is_over_limit: false,
            is_written,
            write_not_before: Duration::ZERO,
        }
    }

    /// The first offset that the centre is to get.
    fn first_held(&self) -> i64 {
        let start = &self.start;
        start
            .omitted_end
            .min(start.begin())
            .max(start.log_start_offset)
    }

    /// Whether something waits, or a replay could ask for it.
    fn has_records(&self) -> bool {
        self.start.high_watermark > self.start.log_start_offset
    }

    /// The progress to write down now, if it is time.
    fn poll_write(&mut self, now: &Now) -> Option<Vec<u8>> {
        let has_records = self.start.high_watermark > self.start.begin();
        let has_history = self.start.omitted_end > self.start.log_start_offset;
        let must_wait = self.is_written || self.is_writing || self.write_not_before > now.monotonic;
        if must_wait || !(has_records || has_history) {
            return None;
        }
        let first = self.start.progress.get(&0)?;
        self.is_writing = true;
        Some(first.encode())
    }

    /// The write ended; a failed one is tried again after a pause.
    fn handle_written(&mut self, now: &Now, is_durable: bool) {
        self.is_writing = false;
        self.is_written |= is_durable;
        if !is_durable {
            self.write_not_before = now.monotonic + WRITE_PAUSE;
        }
    }
}

impl UnplacedSources {
    pub(super) fn insert(&mut self, key: SourceKey, start: SourceStart) {
        self.sources.insert(key, Unplaced::new(start));
        self.due.insert(key);
    }

    pub(super) fn len(&self) -> usize {
        self.sources.len()
    }

    pub(super) fn contains(&self, key: SourceKey) -> bool {
        self.sources.contains_key(&key)
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        let sources = self.sources.values();
        sources.map(|source| source.start.topic.as_str())
    }

    /// The first offset that the centre is to get; `None` if the source is not among these.
    pub(super) fn first_held(&self, key: SourceKey) -> Option<i64> {
        self.sources.get(&key).map(Unplaced::first_held)
    }

    /// Only a source with records is worth a connection.
    pub(super) fn wants_link(&self) -> bool {
        !self.filled.is_empty()
    }

    /// A source has grown or lost its beginning.
    pub(super) fn handle_moved(
        &mut self,
        key: SourceKey,
        log_start_offset: i64,
        high_watermark: i64,
    ) {
        if let Some(source) = self.sources.get_mut(&key) {
            source.start.log_start_offset = log_start_offset;
            source.start.high_watermark = high_watermark;
            self.due.insert(key);
        }
    }

    /// A source of the mirror is gone, whether it had lanes or not.
    pub(super) fn handle_removed(&mut self, key: SourceKey) {
        self.take(key);
        // Another one may have waited for its lanes.
        self.due.extend(self.filled.first());
    }

    /// Removes a source, so that it can get its lanes.
    pub(super) fn take(&mut self, key: SourceKey) -> Option<SourceStart> {
        self.filled.remove(&key);
        self.sources.remove(&key).map(|source| source.start)
    }

    /// The progress to store, of the changed sources that have got their first record.
    fn poll_writes(&mut self, now: &Now) -> Vec<(SourceKey, Vec<u8>)> {
        let mut writes = Vec::new();
        for key in &self.due {
            let Some(source) = self.sources.get_mut(key) else {
                continue;
            };
            match source.has_records() {
                true => self.filled.insert(*key),
                false => self.filled.remove(key),
            };
            writes.extend(source.poll_write(now).map(|value| (*key, value)));
        }
        writes
    }

    pub(super) fn handle_written(&mut self, now: &Now, key: SourceKey, is_durable: bool) {
        let Some(source) = self.sources.get_mut(&key) else {
            return;
        };
        source.handle_written(now, is_durable);
        self.due.insert(key);
        if !is_durable {
            self.retry_at = Some(now.monotonic + WRITE_PAUSE);
        }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Duration> {
        self.retry_at
    }

    /// Returns whether the pause after a failed write has just ended.
    pub(super) fn handle_timeout(&mut self, now: &Now) -> bool {
        self.retry_at.take_if(|at| *at <= now.monotonic).is_some()
    }

    pub(super) fn wake_all(&mut self) {
        self.due.extend(self.sources.keys().copied());
    }

    /// The sources that have changed since the last call.
    pub(super) fn take_due(&mut self) -> BTreeSet<SourceKey> {
        std::mem::take(&mut self.due)
    }

    /// What current metadata says of the sources in `keys`: the targets that must exist because
    /// there are records for them, and the sources that can get lanes, with their targets' sizes.
    pub(super) fn resolve(
        &self,
        keys: &BTreeSet<SourceKey>,
        options: &Options,
        metadata: &Metadata,
    ) -> (Vec<String>, Vec<(SourceKey, i32)>) {
        let (mut needed, mut placed) = (Vec::new(), Vec::new());
        for (key, source) in keys
            .iter()
            .filter_map(|key| self.sources.get_key_value(key))
        {
            let target = options.target_of(&source.start.topic);
            if !metadata.is_current(&target) {
                continue;
            }
            if !source.is_writing
                && let Some(info) = metadata.topic(&target)
                && let Ok(partition_count) = i32::try_from(info.leaders.len())
            {
                placed.push((*key, partition_count));
            }
            if source.has_records() {
                needed.push(target);
            }
        }
        (needed, placed)
    }

    /// The lanes of a source would exceed the limit. Returns true the first time.
    pub(super) fn handle_over_limit(&mut self, key: SourceKey) -> bool {
        let source = self.sources.get_mut(&key);
        source.is_some_and(|source| !std::mem::replace(&mut source.is_over_limit, true))
    }
}

impl Mirror {
    /// Writes down where partitions begin that have their first record.
    pub(super) fn write_starts(&mut self, now: &Now) {
        for (source, value) in self.unplaced.poll_writes(now) {
            let lane = LaneKey { source, lane: 0 };
            let key = StateKey::Lane(self.options.name.clone(), lane);
            self.write(Some(lane), &key, value, None);
        }
    }
}
