//! How far each partition is read, acknowledged and stored, and what retention must leave.
//!
//! Invariants        1. a stored cursor holds only below the end of its leader epoch: the log may
//!                      have lost its end since, and grown again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mirror::{Outcome, Outcomes};
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::Marks;
use serde::{Deserialize, Serialize};

use super::Chunk;
use super::deferred::{ANY_TOPIC, Deferred, TopicKey};
use super::stored::{RETRY_PARTITION, StateRecord, StoredCursor, deferred_key};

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
    /// First offset that was forwarded too recently, or not at all. For a retry: its end.
    pub keep_from: i64,
}

/// A cursor that is to be stored.
#[derive(Clone, Debug)]
pub struct Save {
    /// The partition.
    pub key: SourceKey,
    /// What is to be written, in order.
    pub records: Vec<StateRecord>,
    offset: i64,
    cursor: i64,
    has_deferred: bool,
}

#[derive(Debug)]
struct Source {
    topic: Arc<str>,
    log_start_offset: i64,
    stable_offset: i64,
    /// First offset that was not examined.
    read_offset: i64,
    /// The stable offset at the start, or when a resend was last requested.
    backlog_end: i64,
    /// Its messages in the queue.
    queued: usize,
    /// First offset that may still have to be sent, apart from deferred topics.
    cursor: i64,
    deferred: Deferred,
    /// A record of deferred topics may be stored.
    has_stored_deferred: bool,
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
    fn save(&mut self, now: &Now, key: SourceKey) -> Save {
        self.deferred.advance(self.cursor);
        let stored = StoredCursor {
            offset: self.deferred.first_or(self.cursor),
            marks: self.marks.clone(),
            deferred: self.deferred.clone(),
        };
        let [deferred, cursor] = stored.records(now, key);
        let has_deferred = deferred.1.is_some();
        self.has_stored_deferred |= has_deferred;
        let deferred = self.has_stored_deferred.then_some(deferred);
        Save {
            key,
            records: deferred.into_iter().chain([cursor]).collect(),
            offset: stored.offset,
            cursor: self.cursor,
            has_deferred,
        }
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
        let has_stored_deferred = stored
            .as_ref()
            .is_some_and(|(one, _)| one.deferred != Deferred::default());
        let (cursor, mut marks, mut deferred) = match stored {
            Some((mut stored, epoch_end)) => {
                let end = epoch_end.min(bounds.stable_offset);
                if end < stored.sent_end() {
                    stored.rewind(end);
                    self.unsaved.insert(key);
                }
                (stored.offset, stored.marks, stored.deferred)
            }
            None => (
                bounds.log_start_offset,
                Marks::default(),
                Deferred::default(),
            ),
        };
        if key.partition == RETRY_PARTITION {
            // Without an end, a letter that is refused again would be retried for ever.
            deferred.retry_end.get_or_insert(cursor);
        }
        marks.begin(now, bounds.leader_epoch);
        let source = Source {
            topic,
            log_start_offset: bounds.log_start_offset,
            stable_offset: cursor,
            read_offset: cursor,
            backlog_end: bounds.stable_offset,
            queued: 0,
            cursor,
            deferred,
            has_stored_deferred,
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
            let end = source.deferred.first_or(source.cursor);
            source.report_delivered(key, end, &mut self.outcomes);
        }
    }

    pub(super) fn retire(&mut self, now: &Now, key: SourceKey, end: i64) -> Option<Vec<u8>> {
        let source = self.sources.get(&key)?;
        if source.stored_offset < end || source.queued > 0 || self.unsaved.contains(&key) {
            return None;
        }
        self.faults.remove(&key);
        self.sources.remove(&key)?.save(now, key).records.pop()?.1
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
            Some(_) | None => {
                // Offsets are read again for deferred topics.
                let index = source
                    .skipped
                    .partition_point(|one| one.start < offsets.start);
                if source.skipped.get(index) != Some(&offsets) {
                    source.skipped.insert(index, offsets.clone());
                }
            }
        }
        self.outcomes.push(key, Outcome::Skipped, offsets);
    }

    pub(super) fn handle_moved(&mut self, key: SourceKey, bounds: LogBounds) {
        let Some(source) = self.sources.get_mut(&key) else {
            return;
        };
        let end = source.deferred.retry_end.unwrap_or(i64::MAX);
        let start = bounds.log_start_offset.min(end);
        source.log_start_offset = source.log_start_offset.max(bounds.log_start_offset);
        source.stable_offset = source.stable_offset.max(bounds.stable_offset.min(end));
        source.marks.leader_epoch = source.marks.leader_epoch.max(bounds.leader_epoch);
        let missing = source.deferred.first_or(source.read_offset)..start;
        if !missing.is_empty() {
            source.deferred.restrict(start, i64::MAX);
            self.unsaved.insert(key);
        }
        self.skip(key, missing);
        self.advance_read(key, start, 0);
    }

    /// The offsets below `end_offset` are examined, and so many of them were queued now.
    pub(super) fn advance_read(&mut self, key: SourceKey, end_offset: i64, queued: usize) {
        let Some(source) = self.sources.get_mut(&key) else {
            return;
        };
        let end_offset = end_offset.min(source.deferred.retry_end.unwrap_or(i64::MAX));
        let before = source.cursor;
        source.read_offset = source
            .deferred
            .next_unsent(source.read_offset.max(end_offset));
        source.queued += queued;
        if source.queued == 0 {
            source.cursor = source.read_offset;
        }
        // The start is stored too, so that what is deleted from there on counts after a crash.
        let has_begun = !source.is_stored && source.stable_offset > source.stored_offset;
        if has_begun || source.cursor != before {
            self.unsaved.insert(key);
        }
        if source.read_offset < source.stable_offset && !source.is_listed {
            source.is_listed = true;
            self.turns.push_back(key);
        }
    }

    /// The first queued message of a partition, at `offset`, needs no more sending or is deferred.
    pub(super) fn pass(&mut self, key: SourceKey, offset: i64, deferred: Option<TopicKey>) {
        if let Some(source) = self.sources.get_mut(&key) {
            if let Some(topic) = deferred {
                source.deferred.add(topic, offset);
            }
            source.queued -= 1;
            source.cursor = match source.queued {
                0 => source.read_offset,
                _ => offset + 1,
            };
            self.unsaved.insert(key);
        } else if deferred.is_none() {
            // Its topic was deleted while it was queued.
            self.outcomes
                .push(key, Outcome::Delivered, offset..offset + 1);
        }
    }

    /// The copy of a topic's first deferred message, at `offset`, needs no more sending.
    pub(super) fn pass_deferred(&mut self, key: SourceKey, topic: TopicKey, offset: i64) {
        if let Some(source) = self.sources.get_mut(&key) {
            source.deferred.pass(topic, offset);
            self.unsaved.insert(key);
        }
    }

    /// Defers all of a topic that the cursor has passed, until [`Cursors::resume`].
    pub(super) fn defer_passed(&mut self, key: SourceKey, topic: TopicKey) {
        let Some(source) = self.sources.get_mut(&key) else {
            return;
        };
        source.deferred.advance(source.cursor);
        source.deferred.add_passed(topic, source.log_start_offset);
        if source.deferred.is_left_out(topic) {
            source.stored_offset = source.stored_offset.min(source.log_start_offset);
            self.unsaved.insert(key);
        }
    }

    /// Whether a message that is deferred now is the first of its topic, or directly follows the
    /// previous one. `is_same_run`: both are read for the first time, or both are read again.
    pub(super) fn is_next_deferred(
        &self,
        key: SourceKey,
        topic: TopicKey,
        is_same_run: bool,
    ) -> bool {
        self.sources
            .get(&key)
            .is_some_and(|Source { deferred, .. }| {
                // A cursor that goes back for all topics may start in the middle of this one.
                !deferred.is_left_out(topic) || is_same_run && !deferred.contains(ANY_TOPIC)
            })
    }

    pub(super) fn mark_unsaved(&mut self, key: SourceKey) {
        self.unsaved.insert(key);
    }

    /// The records that exist now become the backlog.
    pub(super) fn mark_backlog(&mut self) {
        for source in self.sources.values_mut() {
            source.backlog_end = source.stable_offset;
        }
    }

    /// Whether any readable partition but `except` has unread records in its backlog.
    pub(super) fn has_backlog(&self, except: Option<SourceKey>) -> bool {
        self.sources.iter().any(|(key, source)| {
            let is_read = source.read_offset.max(source.deferred.front) >= source.backlog_end;
            !is_read && Some(*key) != except && !self.faults.contains_key(key)
        })
    }

    /// Whether a partition has messages that are neither accepted nor dead letters.
    pub(super) fn is_pending(&self, key: SourceKey) -> bool {
        let source = self.sources.get(&key);
        source.is_some_and(|source| source.deferred.first_or(source.cursor) < source.stable_offset)
    }

    /// Whether a message that was read has yet to be sent.
    pub(super) fn is_unsent(&self, key: SourceKey, topic: TopicKey, offset: i64) -> bool {
        self.sources
            .get(&key)
            .is_some_and(|Source { deferred, .. }| {
                deferred.is_unsent(topic, offset)
                    && deferred.retry_end.is_none_or(|end| offset < end)
            })
    }

    /// Whether an offset is read for the first time.
    pub(super) fn is_new(&self, key: SourceKey, offset: i64) -> bool {
        self.sources
            .get(&key)
            .is_some_and(|one| offset >= one.deferred.front)
    }

    /// Goes back to the first deferred message of these topics. The queue must be empty.
    pub(super) fn resume(&mut self, topics: &[TopicKey]) {
        let mut moved = Vec::new();
        for (key, source) in &mut self.sources {
            debug_assert_eq!(source.queued, 0);
            source.deferred.advance(source.cursor);
            if topics
                .iter()
                .filter(|topic| source.deferred.resume(**topic))
                .count()
                > 0
            {
                source.read_offset = 0;
                moved.push(*key);
            }
        }
        for key in moved {
            self.advance_read(key, 0, 0);
        }
    }

    pub(super) fn has_deferred(&self, topic: TopicKey) -> bool {
        self.sources
            .values()
            .any(|one| one.deferred.contains(topic))
    }

    /// Whether a cursor has yet to go back for a deferred topic.
    pub(super) fn has_left_out(&self, topic: TopicKey) -> bool {
        let mut sources = self.sources.values();
        sources.any(|source| source.deferred.is_left_out(topic))
    }

    pub(super) fn is_rereading(&self) -> bool {
        self.sources
            .values()
            .any(|one| one.read_offset < one.deferred.front)
    }

    pub(super) fn has_unread(&self) -> bool {
        self.sources
            .values()
            .any(|one| one.read_offset < one.stable_offset)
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
            if source
                .marks
                .advance(now, self.keep, source.deferred.first_or(source.cursor))
            {
                self.unsaved.insert(*key);
            }
        }
        let save = |key: &SourceKey| match self.sources.get_mut(key) {
            Some(source) => source.save(now, *key),
            None => Save {
                key: *key,
                records: vec![(deferred_key(*key), None), (*key, None)],
                offset: -1,
                cursor: -1,
                has_deferred: false,
            },
        };
        self.unsaved.iter().map(save).collect()
    }

    /// The new offset of a save that only moves a stored cursor over delivered messages.
    pub(super) fn plain_move(&self, save: &Save) -> Option<i64> {
        let source = self.sources.get(&save.key)?;
        let has_deferred = save.has_deferred || source.has_stored_deferred;
        (source.is_stored && !has_deferred && source.stored_offset <= save.offset)
            .then_some(save.offset)
    }

    pub(super) fn handle_saved(&mut self, saves: &[Save]) {
        for save in saves {
            let is_current = match self.sources.get_mut(&save.key) {
                Some(source) => {
                    (source.stored_offset, source.is_stored) = (save.offset, true);
                    source.report_delivered(save.key, save.offset, &mut self.outcomes);
                    source.has_stored_deferred = save.has_deferred;
                    source.cursor == save.cursor
                        && source.deferred.first_or(save.cursor) == save.offset
                }
                None => save.offset < 0,
            };
            if is_current {
                self.unsaved.remove(&save.key);
            }
        }
    }

    pub(super) fn hold(&self, now: &Now, key: SourceKey) -> Option<Hold> {
        let source = self.sources.get(&key)?;
        let keep_from = source.marks.keep_from(now, self.keep, source.stored_offset);
        Some(Hold {
            hold_from: source.stored_offset,
            keep_from: source.deferred.retry_end.unwrap_or(keep_from),
        })
    }

    /// Asserts that the offsets of a partition fit those of its messages in the queue.
    pub(super) fn check_invariants(&self, key: SourceKey, queued: &[i64]) {
        let Some(source) = self.sources.get(&key) else {
            return;
        };
        let first = queued.first().copied().unwrap_or(source.read_offset);
        assert!(
            source.queued == queued.len()
                && queued.is_sorted()
                && source.cursor <= first
                && source.stored_offset <= source.deferred.first_or(source.cursor),
            "[bridge cursor] {queued:?} are queued: {source:?}"
        );
    }

    /// Each partition with its stable offset.
    pub(super) fn ends(&self) -> impl Iterator<Item = (SourceKey, i64)> {
        self.sources
            .iter()
            .map(|(key, source)| (*key, source.stable_offset))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = SourceKey> {
        self.sources.keys().copied()
    }

    pub(super) fn fault(&self) -> Option<String> {
        self.faults.values().next().cloned()
    }
}
