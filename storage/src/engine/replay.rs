//! Replay: what the checkpoint and the journal say about each log, before segments are looked at.
//!
//! What it is        a state machine over entries in the order of their commits; no I/O.
//! What it is not    the last word: candidates become records only if they continue the segments
//!                   without gap.
//! Invariants        1. later entries win over earlier ones and over the checkpoint.
//! Source            docs/formats/journal.md "Recovery"; decision 2026-11-23 "one gateway".

mod gaps;

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::BatchHeader;
use storage_journal::checkpoint::{Checkpoint, Halted, LogCheckpoint, ReplicaState};
use storage_journal::journal::format::{CommitHeader, FoundCommit, JournalEntry, decode_entry};
use storage_journal::side_table::{SideEntry, SideTable};
use storage_segments::compaction::SwitchRecord;
use storage_segments::error::Corrupt;
use storage_segments::log_key::LogKey;

use self::gaps::NameSource;
use crate::partition::append_buffer::{BufferedBatch, SharedBlock};

/// A batch of the journal that may belong to the end of a log.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) header: BatchHeader,
    pub(crate) commit: u64,
    pub(crate) bytes: Bytes,
}

impl From<Candidate> for BufferedBatch {
    fn from(candidate: Candidate) -> Self {
        let Candidate {
            header,
            commit,
            bytes,
        } = candidate;
        Self {
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            max_timestamp: header.max_timestamp,
            term: u32::try_from(header.partition_leader_epoch).unwrap_or(0),
            commit,
            head: None,
            bytes,
        }
    }
}

/// What is known of one log.
#[derive(Clone, Debug)]
pub(crate) struct ReplayedLog {
    pub(crate) checkpoint: LogCheckpoint,
    /// The checkpoint's, or all zero, with the journal's changes.
    pub(crate) replica: ReplicaState,
    /// By base offset; a batch that was carried forward in the ring comes late.
    pub(crate) candidates: BTreeMap<i64, Candidate>,
    /// The segments hold everything below, said after the checkpoint.
    pub(crate) marked_end_offset: i64,
    /// A cut whose execution in the segments is not recorded: first offset to remove.
    pub(crate) open_cut: Option<i64>,
    /// The lowest cut that the checkpoint does not know.
    new_cut: Option<i64>,
    /// If the producers are from the journal: the lowest cut since then, or the highest offset.
    cut_after_producers: Option<i64>,
    /// Closed segments that begin below may have been compacted since the checkpoint.
    pub(crate) compacted_end: Option<i64>,
    /// The latest switch of a compaction, if the journal has its record.
    pub(crate) switch: Option<SwitchRecord>,
    /// The newest commit that cuts the log; 0 for none.
    pub(crate) last_cut_commit: u64,
    /// The segments may have batches that the journal does not have.
    pub(crate) may_have_large_batches: bool,
    /// The newest mark has announced a large batch at or above this offset.
    pub(crate) announced_offset: Option<i64>,
    /// The journal mentions entries of the log.
    mentioned: bool,
    /// Highest offset and index that any entry spoke of (exclusive).
    pub(crate) seen_end: i64,
    /// Set if the journal has lost commits.
    pub(crate) gaps: Option<gaps::Gaps>,
    name_source: NameSource,
}

/// All logs and cursors of a shard.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    pub(crate) logs: BTreeMap<u32, ReplayedLog>,
    /// Directories to remove: of deleted logs, and what installs left behind.
    pub(crate) obsolete: Vec<String>,
    pub(crate) cursors: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) next_slot: u32,
    /// Time of the producers' clock at the checkpoint, ms.
    pub(crate) producer_time_ms: i64,
    /// The last life ended with an orderly stop.
    pub(crate) is_clean: bool,
    /// Last commit whose changes the checkpoint has.
    checkpoint_commit: u64,
    block: SharedBlock,
    /// Some commits are lost, before or after the present one.
    has_gaps: bool,
    /// The first of them, and their number.
    pub(crate) lost_commits: Option<Corrupt>,
    lost_count: u64,
    /// The deletions and log starts that only the head's summary has shown, with their slots.
    summary_changes: Vec<(u32, JournalEntry<'static>)>,
}

impl Replay {
    /// Starts from a checkpoint, or from nothing.
    pub(crate) fn new(checkpoint: Option<Checkpoint>) -> Self {
        let Some(checkpoint) = checkpoint else {
            return Self::default();
        };
        let logs = checkpoint.logs.into_iter();
        let logs = logs.map(|log| (log.slot, ReplayedLog::new(log)));
        Self {
            logs: logs.collect_by_insert(),
            obsolete: Vec::new(),
            cursors: checkpoint.cursors.into_iter().collect_by_insert(),
            next_slot: checkpoint.next_slot,
            producer_time_ms: checkpoint.producer_time_ms,
            is_clean: checkpoint.clean,
            checkpoint_commit: checkpoint.acknowledged,
            ..Self::default()
        }
    }

    /// Takes all entries of a commit; false when they do not decode.
    pub(crate) fn handle_commit(&mut self, commit: &FoundCommit<'_>) -> bool {
        self.is_clean = false;
        let entries = commit.entries();
        let mut body = &*entries;
        for _ in 0..commit.header.entry_count {
            let Some((slot, entry)) = decode_entry(&mut body) else {
                return false;
            };
            if !self.handle_entry(&commit.header, slot, entry) {
                return false;
            }
        }
        body.is_empty()
    }

    fn handle_created(
        &mut self,
        slot: u32,
        key: LogKey,
        name: &str,
        home: u32,
        source: NameSource,
    ) {
        self.next_slot = self.next_slot.max(slot.saturating_add(1));
        let mut log = match self.logs.remove(&slot) {
            Some(mut log) if log.name_source == NameSource::Missing => {
                log.checkpoint.key = key;
                name.clone_into(&mut log.checkpoint.name);
                log.checkpoint.home = home;
                log
            }
            Some(log) if !self.has_gaps || log.checkpoint.key == key => log,
            // The head may have named a log whose creation a crash took, and whose slot was used
            // again.
            Some(_) | None => ReplayedLog {
                gaps: self.has_gaps.then(gaps::Gaps::default),
                ..ReplayedLog::created(slot, key, name, home)
            },
        };
        log.name_source = source;
        self.logs.insert(slot, log);
    }

    fn handle_entry(&mut self, header: &CommitHeader, slot: u32, entry: JournalEntry<'_>) -> bool {
        let (commit, shard) = (header.number, header.shard);
        match entry {
            JournalEntry::Cursor { key, value } => {
                if value.is_empty() {
                    self.cursors.remove(key);
                } else {
                    self.cursors.insert(key.to_vec(), value.to_vec());
                }
                return true;
            }
            JournalEntry::Created { key, home, name } => {
                self.handle_created(slot, key, name, home.unwrap_or(shard), NameSource::Journal);
                return true;
            }
            JournalEntry::Deleted => {
                if let Some(log) = self.logs.remove(&slot)
                    && log.name_source != NameSource::Missing
                {
                    self.obsolete.extend(log.other_directories());
                    self.obsolete.push(log.directory());
                }
                return true;
            }
            JournalEntry::Append { .. }
            | JournalEntry::Side { .. }
            | JournalEntry::HardState { .. }
            | JournalEntry::Truncate { .. }
            | JournalEntry::TruncateDone { .. }
            | JournalEntry::LogStart { .. }
            | JournalEntry::Mark { .. }
            | JournalEntry::Compacted { .. }
            | JournalEntry::DenseStart { .. }
            | JournalEntry::Producers { .. }
            | JournalEntry::Staging => {}
        }
        if self.lost_commits.is_some() {
            self.logs
                .entry(slot)
                .or_insert_with(|| ReplayedLog::unnamed(slot));
        }
        let is_new = commit > self.checkpoint_commit;
        match self.logs.get_mut(&slot) {
            Some(log) => log.handle_entry((commit, is_new), entry, &mut self.block),
            // Entries of a log that was deleted before the checkpoint.
            None => true,
        }
    }
}

impl ReplayedLog {
    fn new(checkpoint: LogCheckpoint) -> Self {
        let (mentioned, compacted_end) = match checkpoint.halted {
            Halted::No => (false, None),
            Halted::Yes => (true, None),
            Halted::InSwitch { end_offset } => (true, Some(end_offset)),
        };
        Self {
            marked_end_offset: checkpoint.marked_end_offset,
            seen_end: checkpoint.segments_end_offset,
            replica: checkpoint.replica.unwrap_or_default(),
            checkpoint,
            candidates: BTreeMap::new(),
            open_cut: None,
            new_cut: None,
            cut_after_producers: None,
            compacted_end,
            switch: None,
            last_cut_commit: 0,
            gaps: None,
            name_source: NameSource::Journal,
            announced_offset: None,
            may_have_large_batches: mentioned,
            mentioned,
        }
    }

    fn created(slot: u32, key: LogKey, name: &str, home: u32) -> Self {
        Self::new(LogCheckpoint {
            slot,
            key,
            name: name.to_owned(),
            home,
            term: 0,
            vote: None,
            side: SideTable::default(),
            log_start_offset: 0,
            segments_end_offset: 0,
            marked_end_offset: 0,
            closed: Vec::new(),
            active: None,
            halted: Halted::No,
            producers: Vec::new(),
            replica: None,
        })
    }

    /// The directory of the log's segments.
    pub(crate) fn directory(&self) -> String {
        self.directory_of(self.replica.generation)
    }

    /// The directories that an interrupted install may have left.
    pub(crate) fn other_directories(&self) -> impl Iterator<Item = String> {
        let generations = self.replica.other_generations();
        generations.map(|generation| self.directory_of(generation))
    }

    pub(super) fn directory_of(&self, generation: u32) -> String {
        let LogCheckpoint { key, name, .. } = &self.checkpoint;
        key.directory_of_generation(name, generation)
    }

    /// Whether the side table takes an entry of the journal. A replicated log's table may have
    /// gaps, so what its checkpoint already contains cannot be replayed over it. Nor can a
    /// journal that has lost commits.
    fn replays_side_table(&self, is_new: bool) -> bool {
        is_new || self.checkpoint.replica.is_none() && self.gaps.is_none()
    }

    /// Whether the files tell more than the checkpoint: the journal mentions the log, or a crash
    /// may have come between the files that were being removed below the log start.
    pub(crate) fn asks_files(&self) -> bool {
        let start = self.checkpoint.log_start_offset;
        let mut closed = self.checkpoint.closed.iter();
        // The active segment is closed and removed once all its records are below the start.
        let is_active_deleted = self.checkpoint.segments_end_offset <= start
            && self
                .checkpoint
                .active
                .is_some_and(|(_, bytes, _)| bytes > 0);
        let is_active_deleted = is_active_deleted && !planted!(DeletedSegmentReopened);
        self.mentioned || is_active_deleted || closed.any(|closed| closed.next_offset <= start)
    }

    /// Lowest offset from which on the checkpoint's segments and producers may be gone: by a cut
    /// that it does not know, or one whose execution is not recorded.
    pub(crate) fn lowest_cut(&self) -> Option<i64> {
        self.open_cut.into_iter().chain(self.new_cut).min()
    }

    /// Lowest offset from which on the producer snapshot may know batches that are gone.
    pub(crate) fn producers_cut(&self) -> Option<i64> {
        match self.cut_after_producers {
            Some(cut) => (cut < i64::MAX).then_some(cut),
            None => self.lowest_cut(),
        }
    }

    /// `commit` is the entry's commit, and whether it is newer than the checkpoint.
    fn handle_entry(
        &mut self,
        (commit, is_new): (u64, bool),
        entry: JournalEntry<'_>,
        block: &mut SharedBlock,
    ) -> bool {
        // An install replaces everything but term and vote, and its checkpoint has those.
        if commit <= self.replica.installed_commit {
            return true;
        }
        match entry {
            JournalEntry::Append { batches, .. } => {
                self.mentioned = true;
                return self.handle_batches(commit, batches, block);
            }
            JournalEntry::Side {
                index,
                offset,
                term,
                kind,
                payload,
            } => {
                let entry = SideEntry {
                    index,
                    offset,
                    term,
                    kind,
                    payload: payload.to_vec(),
                };
                self.handle_side(entry, is_new);
            }
            JournalEntry::HardState { term, vote } => {
                self.checkpoint.term = term;
                self.checkpoint.vote = vote;
            }
            JournalEntry::Truncate {
                from_index,
                end_offset,
            } => {
                (self.last_cut_commit, self.announced_offset) = (commit, None);
                self.handle_cut(from_index, end_offset, is_new);
            }
            JournalEntry::TruncateDone { .. } => self.open_cut = None,
            JournalEntry::LogStart { offset } => {
                self.checkpoint.log_start_offset = self.checkpoint.log_start_offset.max(offset);
                // The active segment may have been closed and removed: the files tell.
                self.mentioned |= offset >= self.checkpoint.segments_end_offset;
            }
            JournalEntry::Mark { end_offset } => {
                (self.mentioned, self.may_have_large_batches) = (true, true);
                self.announced_offset = Some(end_offset);
                self.marked_end_offset = self.marked_end_offset.max(end_offset);
                self.seen_end = self.seen_end.max(end_offset);
            }
            JournalEntry::Compacted { end_offset, switch } => {
                self.mentioned = true;
                self.switch =
                    SwitchRecord::decode(switch).filter(|_| !planted!(CompactedFilesTrusted));
                // A replica checks the files against a checkpoint that knows the result.
                if is_new || self.checkpoint.replica.is_none() {
                    self.compacted_end = self.compacted_end.max(Some(end_offset));
                }
            }
            JournalEntry::DenseStart { index } => {
                self.replica.dense_mark = self.replica.dense_mark.max(index);
            }
            JournalEntry::Producers { snapshot } => {
                if is_new {
                    self.checkpoint.producers = snapshot.to_vec();
                    self.cut_after_producers = Some(i64::MAX);
                }
            }
            JournalEntry::Staging => self.replica.has_other_directories = true,
            JournalEntry::Cursor { .. } | JournalEntry::Created { .. } | JournalEntry::Deleted => {}
        }
        true
    }

    fn handle_side(&mut self, entry: SideEntry, is_new: bool) {
        self.mentioned = true;
        self.handle_appended_at(entry.offset);
        self.seen_end = self.seen_end.max(entry.offset);
        match (self.replays_side_table(is_new), self.gaps) {
            (true, None) => self.checkpoint.side.replay(entry),
            (true, Some(_)) => self.checkpoint.side.restore(entry),
            (false, _) => {}
        }
    }

    /// No checkpoint is taken during a cut, so an older one is in what the newer checkpoint says of
    /// segments and producers; only the journal's own batches from before it must go.
    fn handle_cut(&mut self, from_index: u64, end_offset: i64, is_new: bool) {
        self.mentioned = true;
        if self.replays_side_table(is_new) {
            match self.gaps {
                None => self.checkpoint.side.truncate_from(from_index),
                Some(_) => self.checkpoint.side.truncate_after_offset(end_offset),
            }
        }
        self.candidates
            .retain(|_, candidate| candidate.header.last_offset() < end_offset);
        self.switch
            .take_if(|switch| end_offset < switch.end_offset());
        let lowest = |before: Option<i64>| Some(before.unwrap_or(i64::MAX).min(end_offset));
        self.open_cut = lowest(self.open_cut);
        self.cut_after_producers = self.cut_after_producers.map(|cut| cut.min(end_offset));
        let (mut seen_end, mut marked_end) = (end_offset, end_offset);
        if is_new {
            self.new_cut = lowest(self.new_cut);
        } else {
            seen_end = seen_end.max(self.checkpoint.segments_end_offset);
            marked_end = marked_end.max(self.checkpoint.marked_end_offset);
        }
        self.seen_end = seen_end;
        self.marked_end_offset = self.marked_end_offset.min(marked_end);
    }

    fn handle_batches(&mut self, commit: u64, mut batches: &[u8], block: &mut SharedBlock) -> bool {
        // What the checkpoint's segments held at and above a cut is gone.
        let cut = self.lowest_cut().unwrap_or(i64::MAX);
        let in_segments_end = self.checkpoint.segments_end_offset.min(cut);
        while !batches.is_empty() {
            let Ok(header) = BatchHeader::decode(batches) else {
                return false;
            };
            let Some((batch, rest)) = batches.split_at_checked(header.size_bytes) else {
                return false;
            };
            batches = rest;
            self.handle_appended_at(header.base_offset);
            if let Some(gaps) = &mut self.gaps {
                gaps.count_records(commit, u64::try_from(header.records_count).unwrap_or(0));
            }
            self.seen_end = self.seen_end.max(header.next_offset());
            if header.last_offset() < in_segments_end {
                continue;
            }
            // A later copy of an offset wins: what was cut in between is gone already.
            self.candidates.insert(
                header.base_offset,
                Candidate {
                    header,
                    commit,
                    bytes: block.copy(batch),
                },
            );
        }
        true
    }
}
