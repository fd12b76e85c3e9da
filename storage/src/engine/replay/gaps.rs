//! What a replay assumes about commits that are lost: they may have held any entry of any log.
//!
//! Source            docs/formats/journal.md "Salvage", which lists each kind of entry.

use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;
use storage_journal::journal::format::JournalEntry;
use storage_journal::journal::head::Summary;
use storage_segments::error::Corrupt;
use storage_segments::limits;
use storage_segments::log_key::LogKey;

use super::{Replay, ReplayedLog};

/// Where a replay has found the key and the name of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameSource {
    /// In the journal or its checkpoint.
    Journal,
    /// Only in the head's summary.
    Summary,
    /// Nowhere so far. A later commit may repeat the lost creation.
    Missing,
}

/// What lost commits mean for one log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gaps {
    /// So many offsets after its known end may have been assigned.
    pub(crate) uncertain_offsets: i64,
    /// An estimate of the commits that may have assigned them.
    uncertain_commits: u64,
    /// An estimate of the records among them, once the replay has finished.
    pub(crate) uncertain_records: u64,
    /// The number of the last commit with records of the log, and how many it has.
    last_commit: (u64, u64),
    /// The most records of the log in one commit.
    commit_records_max: u64,
}

impl Gaps {
    pub(super) fn count_records(&mut self, commit: u64, records: u64) {
        if self.last_commit.0 != commit {
            self.last_commit = (commit, 0);
        }
        self.last_commit.1 += records;
        self.commit_records_max = self.commit_records_max.max(self.last_commit.1);
    }
}

impl Replay {
    /// Announces, before the first commit, that some are lost.
    pub(crate) fn expect_gaps(&mut self) {
        (self.has_gaps, self.is_clean) = (true, false);
        for log in self.logs.values_mut() {
            log.gaps = Some(Gaps::default());
        }
    }

    /// At least `count` commits are lost at this point.
    pub(crate) fn handle_gap(&mut self, damage: Corrupt, count: u64, summary: Option<&Summary>) {
        self.lost_commits.get_or_insert(damage);
        self.lost_count = self.lost_count.saturating_add(count.max(1));
        for log in summary.into_iter().flat_map(Summary::logs) {
            if let Some((key, home, name)) = log.created.filter(|_| log.slot >= self.next_slot) {
                self.handle_created(log.slot, key, name, home, NameSource::Summary);
            }
        }
        for log in self.logs.values_mut() {
            // Its completion may be lost, and a second cut would take what was appended since.
            log.open_cut = None;
        }
    }

    /// Nothing says what the last `bytes` of the journal held, in about `commits`. Each byte counts
    /// as an offset of every log, until a later entry shows where that log ended.
    pub(crate) fn add_uncertainty(&mut self, bytes: u64, commits: u64) {
        for log in self.logs.values_mut() {
            log.add_uncertainty(i64::try_from(bytes).unwrap_or(i64::MAX), commits);
        }
    }

    /// Completes the logs after the last commit. `summary` is the head's, with the last commit that
    /// it covers. `untraced` estimates the commits after that one, if they may be lost without a
    /// trace.
    pub(crate) fn finish_gaps(&mut self, summary: Option<(&Summary, u64)>, untraced: Option<u64>) {
        self.drop_unnamed_logs();
        if let Some((summary, covered)) = summary {
            self.apply_summary(summary, covered);
        }
        // A key is created again only after its deletion.
        let slots = self
            .logs
            .iter()
            .map(|(slot, log)| (log.checkpoint.key, *slot));
        let newest: BTreeMap<_, _> = slots.collect_by_insert();
        self.logs
            .retain(|slot, log| newest.get(&log.checkpoint.key) == Some(slot));
        // Each lost commit may have begun a term.
        let lost_terms = u16::try_from(self.lost_count).unwrap_or(u16::MAX);
        let has_grown = |log: &ReplayedLog| log.seen_end > log.checkpoint.segments_end_offset;
        let has_any_grown = self.logs.values().any(has_grown);
        for log in self.logs.values_mut() {
            let is_active = has_grown(log);
            if let Some(commits) = untraced.filter(|_| is_active) {
                log.add_uncertainty(limits::UNRECORDED_OFFSETS, commits);
            }
            if let Some(gaps) = &mut log.gaps {
                // The commits were probably those of the logs that have grown, if there are any.
                let records_min = u64::from(is_active || !has_any_grown);
                let records = gaps.commit_records_max.max(records_min);
                gaps.uncertain_records = gaps.uncertain_commits.saturating_mul(records);
            }
            log.finish_gaps(lost_terms.into());
        }
    }

    /// The lost entries that the head's summary has replaced, with their slots.
    pub(crate) fn entries_from_summary(
        &self,
        shard: u32,
    ) -> impl Iterator<Item = (u32, JournalEntry<'_>)> {
        let created = self
            .logs
            .values()
            .filter(|log| log.name_source == NameSource::Summary);
        let creations = created.map(move |log| {
            let log = &log.checkpoint;
            let entry = JournalEntry::Created {
                key: log.key,
                home: (log.home != shard).then_some(log.home),
                name: &log.name,
            };
            (log.slot, entry)
        });
        let changes: &[(u32, JournalEntry<'_>)] = &self.summary_changes;
        creations.chain(changes.iter().copied())
    }

    /// Their slots stay unused. A new log in one of them would inherit the entries, if the next
    /// start replayed the same ring.
    fn drop_unnamed_logs(&mut self) {
        if let Some((slot, _)) = self.logs.last_key_value() {
            self.next_slot = self.next_slot.max(slot.saturating_add(1));
        }
        self.logs
            .retain(|_, log| log.name_source != NameSource::Missing);
    }

    fn apply_summary(&mut self, summary: &Summary, covered: u64) {
        let bounds = summary
            .logs()
            .map(|log| (log.slot, (log.start_offset, log.end_offset)));
        let bounds: BTreeMap<_, _> = bounds.collect_by_insert();
        self.next_slot = self.next_slot.max(summary.next_slot);
        self.logs.retain(|slot, log| {
            let Some((start_offset, end_offset)) = bounds.get(slot).copied() else {
                // It was deleted, with its files, or created later.
                let is_deleted = *slot < summary.next_slot;
                if is_deleted {
                    self.summary_changes.push((*slot, JournalEntry::Deleted));
                }
                return !is_deleted;
            };
            if start_offset > log.checkpoint.log_start_offset {
                log.checkpoint.log_start_offset = start_offset;
                let entry = JournalEntry::LogStart {
                    offset: start_offset,
                };
                self.summary_changes.push((*slot, entry));
            }
            if log.last_cut_commit <= covered && !planted!(LostEndReused) {
                log.seen_end = log.seen_end.max(end_offset);
            }
            true
        });
    }
}

impl ReplayedLog {
    /// Collects the entries of a slot whose creation may be lost.
    pub(super) fn unnamed(slot: u32) -> Self {
        let key = LogKey {
            topic_id: [0; 16],
            partition: 0,
        };
        Self {
            gaps: Some(Gaps::default()),
            name_source: NameSource::Missing,
            ..Self::created(slot, key, "", 0)
        }
    }

    fn add_uncertainty(&mut self, offsets: i64, commits: u64) {
        let gaps = self.gaps.get_or_insert_default();
        gaps.uncertain_commits = gaps.uncertain_commits.saturating_add(commits);
        let sum = gaps.uncertain_offsets.saturating_add(offsets);
        gaps.uncertain_offsets = sum.min(limits::UNCERTAIN_OFFSETS_MAX);
    }

    /// An entry was appended at `offset`. Unless it was only carried forward, the log ended there.
    pub(super) fn handle_appended_at(&mut self, offset: i64) {
        if let Some(gaps) = self.gaps.as_mut().filter(|_| offset >= self.seen_end) {
            (gaps.uncertain_offsets, gaps.uncertain_commits) = (0, 0);
        }
    }

    fn finish_gaps(&mut self, lost_terms: u32) {
        (self.mentioned, self.may_have_large_batches) = (true, true);
        self.marked_end_offset = self.marked_end_offset.max(self.seen_end);
        // The record of a later switch may be lost.
        self.switch = None;
        self.announced_offset = None;
        let stored = &mut self.checkpoint;
        stored.side.restore_term(1, 0);
        for header in self.candidates.values().map(|one| one.header) {
            let term = u32::try_from(header.partition_leader_epoch).unwrap_or(0);
            stored.side.restore_term(term, header.base_offset);
        }
        let term = stored.term.max(stored.side.last_term().unwrap_or(0));
        (stored.term, stored.vote) = (term.saturating_add(lost_terms), None);
    }
}
