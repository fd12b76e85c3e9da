//! How far each partition is read, acknowledged and stored, and what retention must leave.
//!
//! Layout            key `F` of `docs/formats/mqtt-sessions.md`.
//! Invariants        1. a stored cursor holds only below the end of its leader epoch: the log may
//!                      have lost its end since, and grown again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Chunk;
use crate::outcomes::{Outcome, Outcomes};
use crate::output::SourceKey;
use crate::progress::{Marks, ProgressError};
use crate::time::Now;

const VERSION: u8 = 1;

/// A partition as its leader has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogBounds {
    /// First offset that is there.
    pub log_start_offset: i64,
    /// Exclusive end of the records that are committed, and decided if they are transactional.
    pub stable_offset: i64,
    /// The leader's epoch.
    pub leader_epoch: i32,
}

/// What retention must leave of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// First offset that a crash would send again.
    pub hold_from: i64,
    /// First offset that was forwarded too recently, or not at all.
    pub keep_from: i64,
}

/// A cursor as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCursor {
    offset: i64,
    marks: Marks,
}

/// A cursor that is to be stored.
#[derive(Clone, Debug)]
pub struct Save {
    /// The partition.
    pub key: SourceKey,
    /// The record's value; `None` deletes it.
    pub value: Option<Vec<u8>>,
    offset: i64,
}

impl StoredCursor {
    /// Reads a value.
    ///
    /// # Errors
    /// [`ProgressError`].
    pub fn decode(value: &[u8]) -> Result<Self, ProgressError> {
        let short = ProgressError::Damaged { field: "cursor" };
        let (version, rest) = value.split_first().ok_or(short)?;
        if *version != VERSION {
            return Err(ProgressError::Version { got: *version });
        }
        let (offset, marks) = rest.split_first_chunk().ok_or(short)?;
        Ok(Self {
            offset: i64::from_be_bytes(*offset),
            marks: Marks::decode(marks)?,
        })
    }

    /// First offset that a restart would send.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// The leader epoch in which the records below it were read, or a later one.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        self.marks.leader_epoch
    }
}

#[derive(Debug)]
struct Source {
    topic: Arc<str>,
    stable_offset: i64,
    /// First offset that was not examined.
    read_offset: i64,
    /// Its messages in the queue.
    queued: usize,
    /// First offset that may still have to be sent.
    cursor: i64,
    /// The cursor that a crash would start from.
    stored_offset: i64,
    is_stored: bool,
    /// It waits for its turn to be read, is being read, or waits for a retry.
    is_listed: bool,
    marks: Marks,
    /// First offset whose delivery is not in the outcomes yet.
    reported_offset: i64,
    /// The skipped offsets from there on, ascending.
    skipped: VecDeque<Range<i64>>,
}

impl Source {
    fn encode(&self, now: &Now) -> Vec<u8> {
        let (offset, marks) = (self.cursor.to_be_bytes(), self.marks.encode(now));
        [&[VERSION][..], &offset, &marks].concat()
    }

    /// Reports the offsets below `end` that were not skipped.
    fn report_delivered(&mut self, key: SourceKey, end: i64, outcomes: &mut Outcomes) {
        while let Some(gap) = self.skipped.front().filter(|gap| gap.start <= end).cloned() {
            outcomes.push(key, Outcome::Delivered, self.reported_offset..gap.start);
            self.reported_offset = self.reported_offset.max(gap.end);
            self.skipped.pop_front();
        }
        outcomes.push(key, Outcome::Delivered, self.reported_offset..end);
        self.reported_offset = self.reported_offset.max(end);
    }
}

/// All partitions of a bridge.
#[derive(Debug)]
pub(super) struct Cursors {
    keep: Duration,
    sources: BTreeMap<SourceKey, Source>,
    turns: VecDeque<SourceKey>,
    retries: Vec<SourceKey>,
    faults: BTreeMap<SourceKey, String>,
    unsaved: BTreeSet<SourceKey>,
    pub(super) outcomes: Outcomes,
}

impl Cursors {
    pub(super) fn new(keep: Duration) -> Self {
        Self {
            keep,
            sources: BTreeMap::new(),
            turns: VecDeque::new(),
            retries: Vec::new(),
            faults: BTreeMap::new(),
            unsaved: BTreeSet::new(),
            outcomes: Outcomes::default(),
        }
    }

    pub(super) fn add(
        &mut self,
        now: &Now,
        (key, topic): (SourceKey, Arc<str>),
        stored: Option<(StoredCursor, i64)>,
        bounds: LogBounds,
    ) {
        let is_stored = stored.is_some();
        let (cursor, mut marks) = match stored {
            Some((stored, epoch_end)) => {
                let cursor = stored.offset.min(epoch_end).min(bounds.stable_offset);
                if cursor < stored.offset {
                    self.unsaved.insert(key);
                }
                (cursor, stored.marks)
            }
            None => (bounds.log_start_offset, Marks::default()),
        };
        marks.begin(now, bounds.leader_epoch);
        let source = Source {
            topic,
            stable_offset: cursor,
            read_offset: cursor,
            queued: 0,
            cursor,
            stored_offset: cursor,
            is_stored,
            is_listed: false,
            reported_offset: cursor,
            skipped: VecDeque::new(),
            marks,
        };
        self.sources.insert(key, source);
    }

    /// Forgets a partition and has its cursor deleted.
    pub(super) fn remove(&mut self, key: SourceKey) {
        self.faults.remove(&key);
        self.unsaved.insert(key);
        if let Some(mut source) = self.sources.remove(&key) {
            source.report_delivered(key, source.cursor, &mut self.outcomes);
        }
    }

    pub(super) fn retire(&mut self, now: &Now, key: SourceKey, end: i64) -> Option<Vec<u8>> {
        let source = self.sources.get(&key)?;
        if source.stored_offset < end || source.queued > 0 || self.unsaved.contains(&key) {
            return None;
        }
        self.faults.remove(&key);
        self.sources.remove(&key).map(|source| source.encode(now))
    }

    pub(super) fn read_offset(&self, key: SourceKey) -> Option<i64> {
        self.sources.get(&key).map(|source| source.read_offset)
    }

    /// These offsets were gone before they were read.
    pub(super) fn skip(&mut self, key: SourceKey, offsets: Range<i64>) {
        let Some(source) = self.sources.get_mut(&key).filter(|_| !offsets.is_empty()) else {
            return;
        };
        match source.skipped.back_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            Some(_) | None => source.skipped.push_back(offsets.clone()),
        }
        self.outcomes.push(key, Outcome::Skipped, offsets);
    }

    pub(super) fn handle_moved(&mut self, key: SourceKey, bounds: LogBounds) {
        let Some(source) = self.sources.get_mut(&key) else {
            return;
        };
        source.stable_offset = source.stable_offset.max(bounds.stable_offset);
        source.marks.leader_epoch = source.marks.leader_epoch.max(bounds.leader_epoch);
        let missing = source.read_offset..bounds.log_start_offset;
        self.skip(key, missing);
        self.advance_read(key, bounds.log_start_offset, 0);
    }

    /// The offsets below `end_offset` are examined, and so many of them were queued now.
    pub(super) fn advance_read(&mut self, key: SourceKey, end_offset: i64, queued: usize) {
        let Some(source) = self.sources.get_mut(&key) else {
            return;
        };
        source.read_offset = source.read_offset.max(end_offset);
        source.queued += queued;
        if source.queued == 0 {
            source.cursor = source.read_offset;
        }
        // The start is stored too, so that what is deleted from there on counts after a crash.
        let has_begun = !source.is_stored && source.stable_offset > source.stored_offset;
        if has_begun || source.cursor != source.stored_offset {
            self.unsaved.insert(key);
        }
        if source.read_offset < source.stable_offset && !source.is_listed {
            source.is_listed = true;
            self.turns.push_back(key);
        }
    }

    /// The first queued message of a partition, at `offset`, needs no more sending.
    pub(super) fn pass(&mut self, key: SourceKey, offset: i64) {
        if let Some(source) = self.sources.get_mut(&key) {
            source.queued -= 1;
            source.cursor = match source.queued {
                0 => source.read_offset,
                _ => offset + 1,
            };
            self.unsaved.insert(key);
        } else {
            // Its topic was deleted while it was queued.
            self.outcomes
                .push(key, Outcome::Delivered, offset..offset + 1);
        }
    }

    pub(super) fn next_read(&mut self) -> Option<(SourceKey, i64)> {
        let mut keys = std::iter::from_fn(|| self.turns.pop_front());
        keys.find_map(|key| Some((key, self.sources.get(&key)?.read_offset)))
    }

    /// Returns the topic if the result of the read is to be used.
    pub(super) fn handle_read_ended(
        &mut self,
        key: SourceKey,
        offset: i64,
        read: Result<&Chunk, &String>,
    ) -> Option<Arc<str>> {
        let source = self.sources.get_mut(&key)?;
        match read {
            Ok(_) => self.faults.remove(&key),
            Err(reason) => {
                let fault = format!("failed to read topic {}: {reason}", source.topic);
                self.faults.insert(key, fault)
            }
        };
        if source.read_offset == offset && !read.is_ok_and(|chunk| chunk.end_offset > offset) {
            // A new leader may not have committed as much yet.
            self.retries.push(key);
            return None;
        }
        source.is_listed = false;
        if source.read_offset != offset {
            self.advance_read(key, offset, 0);
            return None;
        }
        Some(Arc::clone(&source.topic))
    }

    pub(super) fn retry_reads(&mut self) {
        for key in std::mem::take(&mut self.retries) {
            if let Some(source) = self.sources.get_mut(&key) {
                source.is_listed = false;
                self.advance_read(key, 0, 0);
            }
        }
    }

    pub(super) fn poll_saves(&mut self, now: &Now, is_sweep: bool) -> Vec<Save> {
        for (key, source) in self.sources.iter_mut().take_while(|_| is_sweep) {
            if source.marks.advance(now, self.keep, source.cursor) {
                self.unsaved.insert(*key);
            }
        }
        let save = |key: &SourceKey| {
            let source = self.sources.get(key);
            Save {
                key: *key,
                value: source.map(|one| one.encode(now)),
                offset: source.map_or(0, |one| one.cursor),
            }
        };
        self.unsaved.iter().map(save).collect()
    }

    pub(super) fn handle_saved(&mut self, saves: &[Save]) {
        for save in saves {
            let is_current = match self.sources.get_mut(&save.key) {
                Some(source) => {
                    (source.stored_offset, source.is_stored) = (save.offset, true);
                    source.report_delivered(save.key, save.offset, &mut self.outcomes);
                    source.cursor == save.offset
                }
                None => save.value.is_none(),
            };
            if is_current {
                self.unsaved.remove(&save.key);
            }
        }
    }

    pub(super) fn hold(&self, now: &Now, key: SourceKey) -> Option<Hold> {
        let source = self.sources.get(&key)?;
        Some(Hold {
            hold_from: source.stored_offset,
            keep_from: source.marks.keep_from(now, self.keep, source.stored_offset),
        })
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = SourceKey> {
        self.sources.keys().copied()
    }

    pub(super) fn fault(&self) -> Option<String> {
        self.faults.values().next().cloned()
    }
}
