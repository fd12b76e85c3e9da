//! The offsets above a session's cursors that hold nothing more for it.
//!
//! A cursor cannot pass a message that still waits. Without its gaps, a session would read all
//! later records again after a restart, and would repeat the messages that it has got live.
//!
//! Invariant: a gap stays true for the life of its session, so any stored gaps may be combined.

use std::ops::Range;

use kafka_lite::order::StableSort;
use mqtt_mapping::partition::PartitionName;
use serde::{Deserialize, Serialize};

use crate::limits::{SESSION_GAP_RECORDS_MIN, SESSION_GAPS_MAX};
use crate::session::Cursor;

/// Records that the session has acknowledged, or that none of its filters matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Their partition.
    pub name: PartitionName,
    /// Not empty.
    pub offsets: Range<i64>,
}

/// The gaps of one session. They are sorted, and no two touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps(Vec<Gap>);

impl Gaps {
    /// The number of gaps.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether the session needs no delivery of this record.
    #[must_use]
    pub fn contains(&self, name: PartitionName, offset: i64) -> bool {
        self.above(name, offset)
            .next()
            .is_some_and(|offsets| offsets.contains(&offset))
    }

    /// The gaps of a partition that end above an offset, ascending.
    pub fn above(&self, name: PartitionName, offset: i64) -> impl Iterator<Item = &Range<i64>> {
        let first = self
            .0
            .partition_point(|gap| (gap.name, gap.offsets.end) <= (name, offset));
        let later = self.0.iter().skip(first);
        later
            .take_while(move |gap| gap.name == name)
            .map(|gap| &gap.offsets)
    }

    /// These and further gaps, without those that the cursors have passed.
    #[must_use]
    pub fn merged(&self, mut gaps: Vec<Gap>, cursors: &[Cursor]) -> Self {
        gaps.extend_from_slice(&self.0);
        gaps.retain(|gap| {
            !cursors
                .iter()
                .any(|cursor| cursor.name == gap.name && cursor.offset >= gap.offsets.end)
        });
        gaps.stable_sort_by_key(|gap| (gap.name, gap.offsets.start));
        gaps.dedup_by(|later, earlier| {
            let touches = later.name == earlier.name && later.offsets.start <= earlier.offsets.end;
            if touches {
                earlier.offsets.end = earlier.offsets.end.max(later.offsets.end);
            }
            touches
        });
        gaps.truncate(SESSION_GAPS_MAX);
        gaps.shrink_to_fit();
        Self(gaps)
    }
}

/// The gaps between the ranges that a session may still need, if they are worth a write.
#[must_use]
pub fn between(name: PartitionName, mut needed: Vec<Range<i64>>) -> Vec<Gap> {
    needed.stable_sort_by_key(|range| range.start);
    let mut gaps = Vec::new();
    let mut end = needed.first().map_or(0, |range| range.end);
    for range in needed {
        if range.start > end {
            gaps.push(Gap {
                name,
                offsets: end..range.start,
            });
        }
        end = end.max(range.end);
    }
    let record_count: i64 = gaps
        .iter()
        .map(|gap| gap.offsets.end - gap.offsets.start)
        .sum();
    if record_count < SESSION_GAP_RECORDS_MIN {
        gaps.clear();
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::{Gaps, between};
    use crate::routing::{Progress, Router};
    use crate::session::Cursor;
    use crate::simulation::partition;

    #[test]
    fn a_restored_subscriber_reads_exactly_what_it_needed() {
        let name = partition(0);
        let early = between(name, vec![900..i64::MAX, 10..12, 11..12, 500..501]);
        let late = between(name, vec![500..501, 2000..i64::MAX]);
        let gaps = Gaps::default().merged(early, &[]).merged(late, &[]);
        let needed = Vec::from_iter((10..2001).filter(|offset| !gaps.contains(name, *offset)));
        assert_eq!(needed, [10, 11, 500, 2000]);
        assert!(!gaps.contains(partition(1), 100));

        for (cursor, matched) in [(10, &[(10, 12), (500, 501)][..]), (20, &[(500, 501)])] {
            let mut router = Router::default();
            let id = router.add(false);
            router.attach(id, name, Progress::restored(&gaps, name, cursor));
            let missed = router.missed(id, name, &(0..3000)).unwrap();
            assert_eq!(
                Vec::from_iter(missed.matched.iter().map(|it| (it.start, it.end))),
                matched
            );
            assert_eq!(missed.unscanned, 2000..3000);
        }
        let left = |offset| gaps.merged(Vec::new(), &[Cursor { name, offset }]).count();
        assert_eq!([left(499), left(500), left(2000)], [2, 1, 0]);
    }

    #[test]
    fn a_short_read_is_not_worth_a_write() {
        assert_eq!(between(partition(0), vec![0..1, 20..i64::MAX]), []);
    }
}
