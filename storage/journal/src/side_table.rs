//! Side table: where Raft's indices and Kafka's offsets differ.
//!
//! What it is        the sorted list of side entries of one log (term starts, voter sets, notes).
//!                   A side entry covers one index and no offset; every other index is one record.
//! What it is not    a copy of the log; it holds nothing per record.
//! Invariants        1. entries strictly rise in index and do not fall in offset.
//!                   2. `offset = index - 1 - side entries before it`, for every entry and record.
//!                   3. terms of entries do not fall.
//!                   4. entries may be missing below the log's dense start, but never the last one
//!                   before a record that is kept: it gives that record's index and term.
//! Source            decision 2026-11-23 "one gateway"; Raft §5.3; OffsetForLeaderEpoch (KIP-101,
//!                   KIP-279).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// What a side entry says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SideKind {
    /// The first entry of a term.
    TermStart,
    /// A new set of voters.
    VoterSet,
    /// An opaque payload whose first byte is a tag. The last note of each tag is never pruned.
    Note,
}

/// One side entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SideEntry {
    /// Raft index of the entry, from 1.
    pub index: u64,
    /// Offset of the first record after it.
    pub offset: i64,
    /// Term (leader epoch) of the entry.
    pub term: u32,
    /// What it says.
    pub kind: SideKind,
    /// Bytes that only `replication` reads.
    pub payload: Vec<u8>,
}

/// The side entries of one log and what is left of those that were pruned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SideTable {
    pruned_count: u64,
    pruned_term: Option<(u32, i64)>,
    entries: Vec<SideEntry>,
}

impl SideTable {
    /// The table of a log whose earlier terms are unknown; all of them count as the first.
    pub fn restored() -> Self {
        Self {
            pruned_term: Some((1, 0)),
            ..Self::default()
        }
    }

    /// Whether the invariants hold: what was read from a disk may break them.
    pub fn is_sound(&self) -> bool {
        let mut count = self.pruned_count;
        let numbers_fit = self.entries.iter().all(|entry| {
            let before = side_entries_before(entry).filter(|before| *before >= count);
            count = before.unwrap_or(0).saturating_add(1);
            before.is_some()
        });
        let pruned_term = self.pruned_term.map(|(term, _)| term);
        let terms = pruned_term
            .into_iter()
            .chain(self.entries.iter().map(|entry| entry.term));
        numbers_fit
            && terms.is_sorted()
            && self.entries.iter().map(|entry| entry.offset).is_sorted()
            && count <= u64::from(u32::MAX)
    }

    /// Whether checkpoint version 1 can hold the table: no notes, and no gaps between entries.
    pub fn fits_version_1(&self) -> bool {
        let mut places = (self.pruned_count..).zip(&self.entries);
        places.all(|(place, entry)| {
            entry.kind != SideKind::Note && side_entries_before(entry) == Some(place)
        })
    }

    /// The kept entries in the order of their indices: all from the log's dense start on. Below it,
    /// at least the last voter set, the last note of each tag, and the terms that have records.
    pub fn entries(&self) -> &[SideEntry] {
        &self.entries
    }

    /// Adds an entry after all others; `index` and `offset` are the log's next ones.
    pub fn push(&mut self, entry: SideEntry) {
        debug_assert!(
            self.entries
                .last()
                .is_none_or(|last| last.index < entry.index && last.offset <= entry.offset),
            "side entries rise"
        );
        // They are rare, and there are many logs.
        self.entries.reserve_exact(1);
        self.entries.push(entry);
    }

    /// Takes an entry that the journal tells again over a later state: what was pruned since stays
    /// pruned, and an entry of a history that a later cut removes is passed over.
    pub fn replay(&mut self, entry: SideEntry) {
        let Some(before) = side_entries_before(&entry) else {
            return;
        };
        self.truncate_from(entry.index);
        if before < self.pruned_count {
            return;
        }
        let follows = self.entries.last().is_none_or(|last| {
            last.index < entry.index && last.offset <= entry.offset && last.term <= entry.term
        });
        if before == self.count() && follows {
            self.push(entry);
        }
    }

    /// Takes an entry of a journal with lost commits, in the order of terms and offsets, and
    /// numbers it and all later ones anew. Only for a log whose indices no other node knows.
    pub fn restore(&mut self, entry: SideEntry) {
        let (term, offset) = (entry.term, entry.offset);
        let is_pruned = self
            .pruned_term
            .is_some_and(|pruned| term < pruned.0 || offset < pruned.1);
        let is_cut = self
            .entries
            .iter()
            .any(|side| side.term > term && side.offset < offset);
        if is_pruned || is_cut {
            return;
        }
        let place = self
            .entries
            .partition_point(|side| side.term <= term && side.offset <= offset);
        let later = self.entries.split_off(place).into_iter();
        // Those of earlier terms were cut.
        for side in [entry]
            .into_iter()
            .chain(later.filter(|side| side.term >= term))
        {
            let index = u64::try_from(side.offset).unwrap_or(0) + 1 + self.count();
            self.push(SideEntry { index, ..side });
        }
    }

    /// Restores the lost start of `term`, if the record at `offset` has that term and lacks it.
    pub fn restore_term(&mut self, term: u32, offset: i64) {
        if self.term_at_offset(offset) < Some(term) {
            self.restore(SideEntry {
                index: 0,
                offset,
                term,
                kind: SideKind::TermStart,
                payload: Vec::new(),
            });
        }
    }

    /// Removes the entries that follow the record at `offset`.
    pub fn truncate_after_offset(&mut self, offset: i64) {
        self.entries.retain(|side| side.offset <= offset);
    }

    /// Offset of the record at `index`; for a side entry the offset of the first record after it.
    pub fn offset_of_index(&self, index: u64) -> i64 {
        let before = self.entries.partition_point(|side| side.index < index);
        let records = index.saturating_sub(1 + self.count_through(before));
        let next = self.entries.get(before);
        to_offset(records).min(next.map_or(i64::MAX, |side| side.offset))
    }

    /// Index of the record with `offset`.
    pub fn index_of_offset(&self, offset: i64) -> u64 {
        let before = self.entries.partition_point(|side| side.offset <= offset);
        u64::try_from(offset).unwrap_or(0) + 1 + self.count_through(before)
    }

    /// Term of the entry at `index`, 0 for index 0; exact from the index before the log's dense
    /// start on. The table does not know where the log ends: above that it returns the last term.
    pub fn term_at_index(&self, index: u64) -> Option<u32> {
        if index == 0 {
            return Some(0);
        }
        let mut entries = self.entries.iter();
        let last = entries.rfind(|side| side.index <= index);
        last.map(|side| side.term).or_else(|| {
            let (term, offset) = self.pruned_term?;
            let pruned_index = u64::try_from(offset).ok()? + self.pruned_count;
            (pruned_index <= index).then_some(term)
        })
    }

    /// Term of the record at `offset`; `None` below what the table still knows.
    pub fn term_at_offset(&self, offset: i64) -> Option<u32> {
        let before = self.entries.partition_point(|side| side.offset <= offset);
        before
            .checked_sub(1)
            .and_then(|last| self.entries.get(last))
            .map(|side| (side.term, side.offset))
            .or(self.pruned_term)
            .filter(|(_, from)| *from <= offset)
            .map(|(term, _)| term)
    }

    /// The latest term; `None` for a log without entries.
    pub fn last_term(&self) -> Option<u32> {
        self.entries
            .last()
            .map(|side| side.term)
            .or_else(|| self.pruned_term.map(|(term, _)| term))
    }

    /// The largest known term up to `term` and the offset where the next term begins
    /// (`log_end_offset`
    /// for the latest): the answer of OffsetForLeaderEpoch.
    pub fn end_offset_of_term(&self, term: u32, log_end_offset: i64) -> Option<(u32, i64)> {
        let mut found = self.pruned_term.filter(|(known, _)| *known <= term);
        for side in &self.entries {
            if side.term > term {
                return found.map(|(known, _)| (known, side.offset));
            }
            found = Some((side.term, side.offset));
        }
        found.map(|(known, _)| (known, log_end_offset))
    }

    /// Removes the entries at `index` and above.
    pub fn truncate_from(&mut self, index: u64) {
        let keep = self.entries.partition_point(|side| side.index < index);
        self.entries.truncate(keep);
    }

    /// Removes the term starts that no record follows in a log that ends at `log_end_offset`.
    pub fn remove_empty_terms(&mut self, log_end_offset: i64) {
        let is_empty = |last: &mut SideEntry| {
            last.kind == SideKind::TermStart && last.offset == log_end_offset
        };
        while self.entries.pop_if(is_empty).is_some() {}
    }

    /// Index of the first entry after the record `offset - 1`; 1 for offset 0.
    pub fn index_after_records_below(&self, offset: i64) -> u64 {
        match offset {
            ..=0 => 1,
            _ => self.index_of_offset(offset - 1) + 1,
        }
    }

    /// Drops the entries below the dense start that nothing needs. The dense start is `dense_index`
    /// or follows from `log_start_offset`, whichever is later; what is below it is committed.
    pub fn prune(&mut self, dense_index: u64, log_start_offset: i64) {
        let dense_index = dense_index.max(self.index_after_records_below(log_start_offset));
        let below = self
            .entries
            .partition_point(|side| side.index < dense_index);
        let (mut needed, mut seen) = (Vec::with_capacity(below), BTreeSet::new());
        let mut next_offset = None;
        for side in self.entries.iter().take(below).rev() {
            let is_in_force = match side.kind {
                SideKind::TermStart => false,
                SideKind::VoterSet => seen.insert((true, None)),
                SideKind::Note => seen.insert((false, side.payload.first().copied())),
            };
            let precedes_records =
                next_offset.is_none_or(|next| next > side.offset && next >= log_start_offset);
            needed.push(is_in_force || precedes_records);
            next_offset = Some(side.offset);
        }
        let mut is_prefix = true;
        self.entries.retain(|side| {
            let is_kept = needed.pop().unwrap_or(true);
            is_prefix &= !is_kept && side.offset < log_start_offset;
            if is_prefix {
                self.pruned_count = side_entries_before(side).unwrap_or(0) + 1;
                self.pruned_term = Some((side.term, side.offset));
            }
            is_kept
        });
        self.entries.shrink_to_fit();
    }

    /// Number of side entries ever, the pruned ones included.
    pub fn count(&self) -> u64 {
        self.count_through(self.entries.len())
    }

    /// Number of side entries up to the last of the first `kept` entries of the table.
    fn count_through(&self, kept: usize) -> u64 {
        let last = kept.checked_sub(1).and_then(|last| self.entries.get(last));
        last.and_then(side_entries_before)
            .map_or(self.pruned_count, |before| before + 1)
    }
}

/// Invariant 2 read backwards.
fn side_entries_before(entry: &SideEntry) -> Option<u64> {
    let records = u64::try_from(entry.offset).ok()?;
    entry.index.checked_sub(1)?.checked_sub(records)
}

fn to_offset(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::{SideEntry, SideKind, SideTable};

    /// Builds a log from a pattern: `s` a term start, `r` a record.
    fn table(pattern: &str) -> (SideTable, Vec<(u64, i64, bool)>) {
        let mut side = SideTable::default();
        let mut all = Vec::new();
        let (mut offset, mut term) = (0_i64, 0_u32);
        for (position, letter) in pattern.chars().enumerate() {
            let index = position as u64 + 1;
            if letter == 's' {
                term += 1;
                side.push(SideEntry {
                    index,
                    offset,
                    term,
                    kind: SideKind::TermStart,
                    payload: Vec::new(),
                });
                all.push((index, offset, true));
            } else {
                all.push((index, offset, false));
                offset += 1;
            }
        }
        (side, all)
    }

    #[test]
    fn index_and_offset_are_inverse_for_every_pattern() {
        for bits in 0_u32..4096 {
            let pattern: String = (0..12)
                .map(|bit| if bits >> bit & 1 == 1 { 's' } else { 'r' })
                .collect();
            let (mut side, all) = table(&pattern);
            for prune in [0_i64, 3, 100] {
                side.prune(0, prune);
                for (index, offset, is_side) in all.iter().copied() {
                    if offset < prune {
                        continue;
                    }
                    assert_eq!(side.offset_of_index(index), offset, "{pattern} {index}");
                    if !is_side {
                        assert_eq!(side.index_of_offset(offset), index, "{pattern} {offset}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_replay_over_a_later_state_changes_nothing() {
        let (whole, _) = table("srrsrsrrs");
        for prune in [0_i64, 2, 3, 5] {
            let mut side = whole.clone();
            side.prune(0, prune);
            let before = side.clone();
            for from in 0..whole.entries().len() {
                for entry in &whole.entries()[from..] {
                    side.replay(entry.clone());
                }
                assert_eq!(side, before, "pruned below {prune}, replayed from {from}");
            }
        }
    }

    #[test]
    fn a_replay_of_terms_that_were_replaced_changes_nothing() {
        let (mut side, _) = table("srrss");
        let mut told = side.entries().to_vec();
        side.remove_empty_terms(2);
        for (index, offset, term) in [(4, 2, 4), (7, 4, 5)] {
            let entry = SideEntry {
                index,
                offset,
                term,
                kind: SideKind::TermStart,
                payload: Vec::new(),
            };
            side.push(entry.clone());
            told.push(entry);
        }
        for prune in [0_i64, 4, 5] {
            side.prune(0, prune);
            let before = side.clone();
            for from in 0..told.len() {
                for entry in &told[from..] {
                    side.replay(entry.clone());
                }
                assert_eq!(side, before, "pruned below {prune}, replayed from {from}");
            }
        }
    }

    #[test]
    fn an_entry_that_does_not_fit_is_passed_over() {
        let (whole, _) = table("srrs");
        for (index, offset, term) in [(9, 2, 2), (3, -1, 2), (0, 0, 2), (1, 5, 2), (6, 3, 0)] {
            let mut side = whole.clone();
            side.replay(SideEntry {
                index,
                offset,
                term,
                kind: SideKind::TermStart,
                payload: Vec::new(),
            });
            assert_eq!(side, whole, "{index} {offset} {term}");
        }
    }

    #[test]
    fn the_end_of_a_term_is_the_start_of_the_next() {
        let (side, _) = table("srrsrsr");
        assert_eq!(side.end_offset_of_term(1, 4), Some((1, 2)));
        assert_eq!(side.end_offset_of_term(2, 4), Some((2, 3)));
        assert_eq!(side.end_offset_of_term(9, 4), Some((3, 4)));
        assert_eq!(side.end_offset_of_term(0, 4), None);
    }
}
