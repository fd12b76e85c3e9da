//! Gives each source record one verdict, from the origins that were seen at the centre.
//!
//! Invariants        1. a pass takes four bits for each of at most [`VERIFY_PASS_OFFSETS`] offsets.
//!                   2. an absent record is missing unless something that was observed explains it.

use std::collections::BTreeMap;
use std::ops::Range;

use kafka_lite::order::CollectByInsert;
use mirror_policy::limits::{CENTRE_LOST_RANGES_MAX, VERIFY_PASS_OFFSETS};
use mirror_state::progress::merge_ranges;

use super::fingerprint::{Copied, Likeness};
use super::{Class, Conclusion, Fingerprints, LanePlan, Origins, Plan, SourceId};

/// The states of an offset.
const UNSEEN: u8 = 0;
const REJECTED: u8 = 1;
/// See [`Likeness::Similar`].
const SIMILAR: u8 = 2;
const ONCE: u8 = 3;
const REPEATED: u8 = 4;

/// What has become of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The centre has it.
    Present,
    /// The mirror has yet to deliver it.
    Waiting,
    /// The centre should have it.
    Missing,
    /// The centre has rejected it.
    DeadLetter,
    /// It precedes what the centre's retention has left.
    Expired,
    /// The centre's compaction may have removed it.
    Compacted,
    /// A transform may have dropped it.
    Filtered,
    /// See [`Class::Excluded`].
    Excluded,
    /// See [`Class::Unreadable`].
    Unreadable,
}

/// The counts of one source partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Records by verdict.
    pub counts: BTreeMap<Verdict, u64>,
    /// Those of the present records that the centre has more than once.
    pub duplicated: u64,
    /// Ranges that cover the missing records.
    pub missing: Vec<Range<i64>>,
}

impl Findings {
    /// The records with this verdict.
    #[must_use]
    pub fn count(&self, verdict: Verdict) -> u64 {
        self.counts.get(&verdict).copied().unwrap_or(0)
    }
}

/// What explains absent records of a target partition.
#[derive(Clone, Copy, Debug, Default)]
struct TargetLog {
    /// Its log start offset.
    start_offset: i64,
    /// It has offsets without records, and may be compacted.
    is_compacted: bool,
}

/// Splits the sources of one target topic into passes that fit into memory.
#[must_use]
pub fn passes(plans: Vec<Plan>) -> Vec<Vec<Plan>> {
    let (mut passes, mut pass, mut free) = (Vec::new(), Vec::new(), VERIFY_PASS_OFFSETS);
    for mut plan in plans {
        while !plan.offsets.is_empty() {
            let end = plan
                .offsets
                .end
                .min(plan.offsets.start.saturating_add(free));
            free -= end - plan.offsets.start;
            pass.push(Plan {
                offsets: plan.offsets.start..end,
                ..plan.clone()
            });
            plan.offsets.start = end;
            if free == 0 {
                passes.push(std::mem::take(&mut pass));
                free = VERIFY_PASS_OFFSETS;
            }
        }
    }
    passes.extend((!pass.is_empty()).then_some(pass));
    passes
}

impl Plan {
    /// From which offset on a target partition may have these records; `None` if it has none.
    #[must_use]
    pub fn first_target_offset(&self, partition: i32) -> Option<i64> {
        let first = |lane: &LanePlan| {
            let receipts = lane.receipts.iter();
            let before =
                receipts.take_while(|one| !one.is_rewound && one.end_offset <= self.offsets.start);
            before
                .last()
                .map_or(0, |one| one.target_offset.saturating_add(1))
        };
        let may_have_written = |lane: &&LanePlan| match lane.target_partition {
            Some(own) => own == partition,
            None => lane.cursor > self.offsets.start,
        };
        self.lanes.iter().filter(may_have_written).map(first).min()
    }
}

#[derive(Debug)]
struct Source {
    plan: Plan,
    /// Two offsets in a byte.
    states: Vec<u8>,
    /// By target partition, the source offset of the first record there.
    first_seen: BTreeMap<i32, i64>,
    missing: Vec<Vec<Range<i64>>>,
}

/// One pass over a target topic. It takes the centre and the dead letters first, then the sources.
#[derive(Debug)]
pub struct Comparison {
    sources: BTreeMap<SourceId, Source>,
    targets: BTreeMap<i32, TargetLog>,
}

impl Comparison {
    /// Starts one of the [`passes`].
    #[must_use]
    pub fn new(pass: &[Plan]) -> Self {
        let source = |plan: &Plan| {
            let count = usize::try_from(plan.offsets.end - plan.offsets.start).unwrap_or(0);
            let source = Source {
                plan: plan.clone(),
                states: vec![UNSEEN; count.div_ceil(2)],
                first_seen: BTreeMap::new(),
                missing: vec![Vec::new(); plan.lanes.len()],
            };
            (plan.source, source)
        };
        Self {
            sources: pass.iter().map(source).collect_by_insert(),
            targets: BTreeMap::new(),
        }
    }

    /// A target partition starts here, at first or because retention has overtaken the scan.
    pub fn handle_target_start(&mut self, partition: i32, offset: i64) {
        self.targets.entry(partition).or_default().start_offset = offset;
        for source in self.sources.values_mut() {
            source.first_seen.remove(&partition);
        }
    }

    /// Compaction may have removed records of a target partition.
    pub fn handle_compacted(&mut self, partition: i32) {
        self.targets.entry(partition).or_default().is_compacted = true;
    }

    /// Takes the next part of a target partition. `read` returns the fingerprints of the first
    /// records of some offsets of a source.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn handle_centre<E>(
        &mut self,
        partition: i32,
        origins: &Origins,
        mut read: impl FnMut(SourceId, Range<i64>) -> Result<Fingerprints, E>,
    ) -> Result<(), E> {
        for (id, mut copies) in origins.by_source() {
            let Some(source) = self.sources.get_mut(&id) else {
                continue;
            };
            if let Some(first) = copies.iter().find(|copy| !copy.is_retry) {
                source.first_seen.entry(partition).or_insert(first.offset);
            }
            copies.retain(|copy| source.plan.offsets.contains(&copy.offset));
            let continues = |earlier: &Copied, later: &Copied| {
                earlier.producer_id == later.producer_id && earlier.offset < later.offset
            };
            for series in copies.chunk_by(continues) {
                source.take_series(series, &mut |offsets| read(id, offsets))?;
            }
        }
        Ok(())
    }

    /// Takes a part of a dead-letter topic.
    pub fn handle_dead_letters(&mut self, origins: &Origins) {
        for (id, offsets, _) in &origins.runs {
            if let Some(source) = self.sources.get_mut(id) {
                source.update(offsets, |state| state.max(REJECTED));
            }
        }
    }

    /// Judges source records, and adds them to `findings`.
    pub fn handle_source(
        &mut self,
        id: SourceId,
        (offsets, class): (Range<i64>, Class),
        findings: &mut Findings,
    ) {
        let Some(source) = self.sources.get_mut(&id) else {
            return;
        };
        for offset in source.within(&offsets) {
            let state = source.state(offset);
            let verdict = match class {
                _ if state >= ONCE => Verdict::Present,
                Class::Excluded => Verdict::Excluded,
                Class::Unreadable => Verdict::Unreadable,
                Class::Sent(lane, has_key) => source.explain(&self.targets, offset, lane, has_key),
            };
            *findings.counts.entry(verdict).or_default() += 1;
            findings.duplicated += u64::from(state == REPEATED);
            if let (Verdict::Missing, Class::Sent(lane, _)) = (verdict, class) {
                for ranges in source
                    .missing
                    .get_mut(lane)
                    .into_iter()
                    .chain([&mut findings.missing])
                {
                    ranges.push(offset..offset + 1);
                    merge_ranges(ranges, CENTRE_LOST_RANGES_MAX);
                }
            }
        }
    }

    /// What the mirror should learn about a source that has been judged, if anything.
    #[must_use]
    pub fn conclusion(&self, id: SourceId) -> Option<Conclusion> {
        let Source { plan, missing, .. } = self.sources.get(&id)?;
        let is_new = plan.lanes.iter().map(|lane| &lane.lost).ne(missing);
        is_new.then(|| Conclusion {
            revision: plan.revision,
            offsets: plan.offsets.clone(),
            missing: missing.clone(),
        })
    }
}

impl Source {
    fn within(&self, offsets: &Range<i64>) -> Range<i64> {
        offsets.start.max(self.plan.offsets.start)..offsets.end.min(self.plan.offsets.end)
    }

    /// The byte of an offset, and the shift of its bits.
    fn position(&self, offset: i64) -> (usize, usize) {
        let index = usize::try_from(offset - self.plan.offsets.start).unwrap_or(usize::MAX);
        (index >> 1, (index & 1) * 4)
    }

    fn state(&self, offset: i64) -> u8 {
        let (index, shift) = self.position(offset);
        self.states
            .get(index)
            .map_or(UNSEEN, |byte| (byte >> shift) & 15)
    }

    fn update(&mut self, offsets: &Range<i64>, change: impl Fn(u8) -> u8) {
        for offset in self.within(offsets) {
            let ((index, shift), state) = (self.position(offset), self.state(offset));
            if let Some(byte) = self.states.get_mut(index) {
                *byte ^= (state ^ change(state)) << shift;
            }
        }
    }

    /// Takes records that one producer wrote with rising offsets.
    fn take_series<E>(
        &mut self,
        mut series: &[Copied],
        read: &mut impl FnMut(Range<i64>) -> Result<Fingerprints, E>,
    ) -> Result<(), E> {
        let Some(last) = series.last() else {
            return Ok(());
        };
        let end = last.offset + 1;
        // Two histories of a log share their beginning, so the last record speaks for the others.
        if self.compare(last, &read(last.offset..end)?) == Some(Likeness::Same) {
            for copy in series {
                self.take_copy(copy, Likeness::Same);
            }
            return Ok(());
        }
        while let Some(first) = series.first() {
            let originals = read(first.offset..end)?;
            let count = series.partition_point(|copy| copy.offset < originals.next_offset);
            let (copies, rest) = series.split_at(count.max(1));
            for copy in copies {
                let likeness = self.compare(copy, &originals).unwrap_or(Likeness::Same);
                self.take_copy(copy, likeness);
            }
            series = rest;
        }
        Ok(())
    }

    /// `None` if the gateway no longer has the original.
    fn compare(&self, copy: &Copied, originals: &Fingerprints) -> Option<Likeness> {
        let records = &originals.records;
        let index = records.binary_search_by_key(&copy.offset, |(offset, _)| *offset);
        let (_, original) = records.get(index.ok()?)?;
        Some(
            copy.fingerprint
                .compare(*original, self.plan.is_transformed || self.plan.is_redacted),
        )
    }

    fn take_copy(&mut self, copy: &Copied, likeness: Likeness) {
        self.update(&(copy.offset..copy.offset + 1), |state| match likeness {
            Likeness::Same => (state + 1).clamp(ONCE, REPEATED),
            Likeness::Similar => state.max(SIMILAR),
            Likeness::Different => state,
        });
    }

    /// Why the centre lacks a record that a lane sends.
    fn explain(
        &self,
        targets: &BTreeMap<i32, TargetLog>,
        offset: i64,
        lane: usize,
        has_key: bool,
    ) -> Verdict {
        let Some(lane) = self.plan.lanes.get(lane).filter(|one| offset < one.cursor) else {
            return Verdict::Waiting;
        };
        let target = lane.target_partition.and_then(|one| targets.get(&one));
        let target = target.copied().unwrap_or_default();
        if self.state(offset) == REJECTED {
            Verdict::DeadLetter
        } else if lane.lost.iter().any(|lost| lost.contains(&offset)) {
            Verdict::Missing
        } else if self.state(offset) == SIMILAR {
            Verdict::Present
        } else if target.start_offset > 0 && offset < self.expired_end(lane, target.start_offset) {
            Verdict::Expired
        } else if self.plan.is_transformed {
            Verdict::Filtered
        } else if target.is_compacted && has_key {
            Verdict::Compacted
        } else {
            Verdict::Missing
        }
    }

    /// Source offsets from here on were stored at or above the target's log start.
    fn expired_end(&self, lane: &LanePlan, start_offset: i64) -> i64 {
        let seen = lane
            .target_partition
            .and_then(|one| self.first_seen.get(&one));
        let mut receipts = lane.receipts.iter();
        let receipt = receipts.find(|one| one.target_offset >= start_offset - 1);
        let ends = seen
            .copied()
            .into_iter()
            .chain(receipt.map(|one| one.end_offset));
        ends.min().unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::{
        Class, Comparison, Findings, LanePlan, Origins, Plan, VERIFY_PASS_OFFSETS, Verdict, passes,
    };
    use crate::verify::Fingerprints;
    use crate::verify::fingerprint::Fingerprint;

    fn origins(runs: &[(i64, i64)]) -> Origins {
        let runs = runs.iter().map(|run| (([0; 16], 0), run.0..run.1, false));
        Origins {
            runs: runs.collect(),
            fingerprints: vec![(7, vec![Fingerprint::default(); 100])],
            ..Origins::default()
        }
    }

    #[test]
    fn an_absent_record_is_missing_unless_something_explains_it() {
        for (is_compacted, has_key, is_transformed, absent) in [
            (false, true, false, Verdict::Missing),
            (true, false, false, Verdict::Missing),
            (true, true, false, Verdict::Compacted),
            (false, false, true, Verdict::Filtered),
        ] {
            let lane = LanePlan {
                cursor: 90,
                target_partition: Some(0),
                ..LanePlan::default()
            };
            let plan = Plan {
                offsets: 1..100,
                lanes: vec![lane],
                is_transformed,
                ..Plan::default()
            };
            let (id, mut findings) = (plan.source, Findings::default());
            let mut comparison = Comparison::new(&[plan]);
            comparison.handle_target_start(0, 500);
            let no_originals = |_, offsets: Range<i64>| {
                Ok::<_, ()>(Fingerprints {
                    records: Vec::new(),
                    next_offset: offsets.end,
                })
            };
            let copies = origins(&[(10, 40), (50, 92), (20, 25), (20, 22)]);
            comparison.handle_centre(0, &copies, no_originals).unwrap();
            comparison.handle_dead_letters(&origins(&[(39, 43)]));
            if is_compacted {
                comparison.handle_compacted(0);
            }
            comparison.handle_source(id, (0..200, Class::Sent(0, has_key)), &mut findings);
            let expected = [
                (Verdict::Present, 72),
                (Verdict::Waiting, 8),
                (Verdict::Expired, 9),
                (Verdict::DeadLetter, 3),
                (absent, 7),
            ];
            assert_eq!((findings.counts, findings.duplicated), (expected.into(), 5));
            assert_eq!(
                comparison.conclusion(id).is_some(),
                absent == Verdict::Missing
            );
        }
    }

    #[test]
    fn no_pass_exceeds_the_bound_and_all_cover_every_offset() {
        let most = VERIFY_PASS_OFFSETS;
        let plans = [0..10, 7..7, 0..2 * most].map(|offsets| Plan {
            offsets,
            ..Plan::default()
        });
        let ends = |pass: Vec<Plan>| {
            Vec::from_iter(pass.iter().map(|one| (one.offsets.start, one.offsets.end)))
        };
        let expected = [
            vec![(0, 10), (0, most - 10)],
            vec![(most - 10, 2 * most - 10)],
            vec![(2 * most - 10, 2 * most)],
        ];
        assert_eq!(
            Vec::from_iter(passes(plans.into()).into_iter().map(ends)),
            expected
        );
    }
}
