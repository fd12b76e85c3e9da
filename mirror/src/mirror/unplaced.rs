//! Source partitions whose number of lanes is not known before the centre has said it.
//!
//! Invariants        1. where such a partition begins is durable soon after it has a record: what
//!                   is removed from then on is announced, also after a crash. 2. its lanes are
//!                   not made while that write is under way: a lane has one at a time.

use std::time::Duration;

use mirror_policy::limits::WRITE_PAUSE;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::{LaneKey, Progress, StateKey};

use super::{Mirror, SourceStart};
use crate::options::PartitionMapping;

/// A source partition without lanes.
#[derive(Debug)]
pub(super) struct Unplaced {
    pub(super) start: SourceStart,
    pub(super) is_writing: bool,
    /// Its lanes were found to exceed the limit.
    pub(super) is_over_limit: bool,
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
    pub(super) fn new(mut start: SourceStart) -> Self {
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
    pub(super) fn first_held(&self) -> i64 {
        let start = &self.start;
        start
            .omitted_end
            .min(start.begin())
            .max(start.log_start_offset)
    }

    /// Whether something waits, or a replay could ask for it.
    pub(super) fn has_records(&self) -> bool {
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
    pub(super) fn handle_written(&mut self, now: &Now, is_durable: bool) {
        self.is_writing = false;
        self.is_written |= is_durable;
        if !is_durable {
            self.write_not_before = now.monotonic + WRITE_PAUSE;
        }
    }
}

impl Mirror {
    /// Writes down where partitions begin that have their first record.
    pub(super) fn write_starts(&mut self, now: &Now) {
        let mut due = Vec::new();
        for key in &self.unplaced_due {
            let Some(unplaced) = self.unplaced.get_mut(key) else {
                continue;
            };
            match unplaced.has_records() {
                true => self.unplaced_filled.insert(*key),
                false => self.unplaced_filled.remove(key),
            };
            due.extend(unplaced.poll_write(now).map(|value| (*key, value)));
        }
        for (source, value) in due {
            let lane = LaneKey { source, lane: 0 };
            let key = StateKey::Lane(self.options.name.clone(), lane);
            self.write(Some(lane), &key, value, None);
        }
    }
}
