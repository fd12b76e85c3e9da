//! The offsets that one log has lost to damage, in a list of bounded size.
//!
//! Layout            docs/formats/lost-offsets.md

use std::ops::Range;

use bytes::{Buf, BufMut};
use storage_segments::limits::LOST_RANGES_MAX;

/// The losses of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LossList {
    /// Total uptime of the shard at the latest loss.
    pub(crate) latest_ms: i64,
    /// Lost offsets, or an estimate of the records in those that were skipped as a precaution.
    /// Merging ranges at the limit does not raise it.
    pub(crate) count: u64,
    /// Ascending; no two overlap or touch.
    pub(crate) ranges: Vec<Range<i64>>,
}

impl LossList {
    /// How many of `offsets` are not in the list.
    pub(crate) fn unlisted(&self, offsets: &Range<i64>) -> u64 {
        let length = |start: i64, end: i64| u64::try_from(end.saturating_sub(start)).unwrap_or(0);
        let shared =
            |one: &Range<i64>| length(one.start.max(offsets.start), one.end.min(offsets.end));
        length(offsets.start, offsets.end).saturating_sub(self.ranges.iter().map(shared).sum())
    }

    /// Adds offsets; returns whether any were new.
    pub(crate) fn add(&mut self, mut offsets: Range<i64>, now_ms: i64) -> bool {
        let added = self.unlisted(&offsets);
        if added == 0 {
            return false;
        }
        (self.latest_ms, self.count) = (now_ms, self.count.saturating_add(added));
        self.insert(&mut offsets);
        if self.ranges.len() > LOST_RANGES_MAX {
            let pairs = self.ranges.iter().zip(self.ranges.iter().skip(1));
            let gaps = pairs.map(|(one, next)| one.end..next.start);
            if let Some(mut smallest) = gaps.min_by_key(|gap| gap.end.abs_diff(gap.start)) {
                self.insert(&mut smallest);
            }
        }
        true
    }

    fn insert(&mut self, offsets: &mut Range<i64>) {
        self.ranges.retain(|one| {
            let touches = one.start <= offsets.end && offsets.start <= one.end;
            if touches {
                *offsets = one.start.min(offsets.start)..one.end.max(offsets.end);
            }
            !touches
        });
        let index = self.ranges.partition_point(|one| one.start < offsets.start);
        self.ranges.insert(index, offsets.clone());
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_i64(self.latest_ms);
        bytes.put_u64(self.count);
        for range in &self.ranges {
            bytes.put_i64(range.start);
            bytes.put_i64(range.end);
        }
        bytes
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Self {
        let latest_ms = bytes.try_get_i64().unwrap_or(0);
        let count = bytes.try_get_u64().unwrap_or(0);
        let ranges = bytes.as_chunks::<16>().0.iter().take(LOST_RANGES_MAX);
        let ranges = ranges.map(|range| range.as_slice());
        Self {
            latest_ms,
            count,
            ranges: ranges.map(|mut one| one.get_i64()..one.get_i64()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LOST_RANGES_MAX, LossList};

    #[test]
    fn an_offset_counts_once() {
        let mut list = LossList::default();
        assert!(list.add(20..25, 1) && list.add(5..10, 2) && list.add(8..12, 3));
        assert!(!list.add(6..11, 4) && !list.add(15..15, 4));
        assert_eq!(list.ranges, [5..12, 20..25]);
        assert_eq!((list.count, list.latest_ms), (12, 3));
        assert_eq!(LossList::decode(&list.encode()), list);
    }

    #[test]
    fn a_full_list_merges_ranges_and_forgets_no_offset() {
        let mut list = LossList::default();
        let losses = || (1..=1000_i64).map(|number| number * number..number * number + 1);
        assert!(losses().all(|offsets| list.add(offsets, 0)));
        assert_eq!((list.ranges.len(), list.count), (LOST_RANGES_MAX, 1000));
        assert!(losses().all(|offsets| list.unlisted(&offsets) == 0));
    }
}
