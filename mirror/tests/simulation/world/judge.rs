//! What stands at the centre in the end.

use std::collections::BTreeSet;

use super::{TOPIC, World};

/// Offset of a record that announces a gap, and the gap.
type Announced = (i64, (i64, i64));

impl World {
    /// Whether everything is acknowledged.
    pub(crate) fn is_caught_up(&self) -> bool {
        let lanes = self.mirror.status().lanes;
        !lanes.is_empty() && lanes.iter().all(|lane| lane.cursor == lane.high_watermark)
    }

    /// Runs in calm weather until everything is acknowledged.
    pub(crate) fn finish(&mut self, limit_ms: u64) {
        self.calm();
        let deadline = self.now_ms + limit_ms;
        while !(self.appends_left == 0 && self.is_caught_up()) {
            assert!(
                self.now_ms < deadline,
                "not caught up: {:#?}",
                self.mirror.status()
            );
            self.run_until(self.now_ms + 500);
        }
    }

    /// Every record once, per source partition in order; returns how many there are.
    pub(crate) fn judge(&self, missing: &BTreeSet<u64>) -> usize {
        self.assert_no_centre_loss();
        let seen = self.centre.seen(TOPIC);
        let mut count = 0;
        for (partition, source) in &self.sources {
            let of_partition = seen.iter().filter(|one| one.partition == *partition);
            let offsets: Vec<i64> = of_partition.clone().map(|one| one.offset).collect();
            let expected: Vec<i64> = (0..source.end)
                .filter(|offset| {
                    let value = self.value_at(*partition, *offset);
                    value.is_none_or(|value| !missing.contains(&value))
                })
                .collect();
            if offsets != expected {
                let place = offsets
                    .iter()
                    .zip(&expected)
                    .position(|(left, right)| left != right);
                let place = place.unwrap_or_else(|| offsets.len().min(expected.len()));
                let near = |all: &[i64]| {
                    all.iter()
                        .skip(place.saturating_sub(2))
                        .take(6)
                        .copied()
                        .collect::<Vec<_>>()
                };
                panic!(
                    "partition {partition}: {} of {} records, {:?} where {:?} belong",
                    offsets.len(),
                    expected.len(),
                    near(&offsets),
                    near(&expected)
                );
            }
            for one in of_partition {
                assert_eq!(Some(one.value), self.value_at(*partition, one.offset));
            }
            count += offsets.len();
        }
        count
    }

    /// No record is lost, and a duplicate exists only if the mirror says that there may be one.
    pub(crate) fn judge_at_least_once(&self) {
        self.assert_no_centre_loss();
        let seen = self.centre.seen(TOPIC);
        let distinct: BTreeSet<u64> = seen.iter().map(|one| one.value).collect();
        assert_eq!(distinct, (1..self.next_value).collect(), "records are lost");
        let lanes = self.mirror.status().lanes;
        let counted: u64 = lanes.iter().map(|lane| lane.possible_duplicates).sum();
        assert!(
            seen.len() == distinct.len() || counted > 0,
            "silent duplicates"
        );
    }

    /// The mirror does not claim that the centre has lost anything.
    pub(crate) fn assert_no_centre_loss(&self) {
        for partition in self.sources.keys() {
            assert_eq!(
                self.mirror.lost_ranges(Self::key(*partition)),
                [],
                "a false alarm"
            );
        }
    }

    /// Whether a warning has this text in it.
    pub(crate) fn has_warned(&self, text: &str) -> bool {
        self.warnings.iter().any(|line| line.contains(text))
    }

    /// Every record once, whatever the order of different keys.
    pub(crate) fn judge_once(&self) {
        self.assert_no_centre_loss();
        let mut seen = self.centre.seen(TOPIC);
        seen.sort_by_key(|one| (one.partition, one.offset));
        let places: Vec<(i32, i64)> = seen.iter().map(|one| (one.partition, one.offset)).collect();
        let ends = self
            .sources
            .iter()
            .map(|(partition, source)| (*partition, source.end));
        let expected: Vec<(i32, i64)> = ends
            .flat_map(|(partition, end)| (0..end).map(move |offset| (partition, offset)))
            .collect();
        assert!(
            places == expected,
            "{} of {} records",
            places.len(),
            expected.len()
        );
    }

    /// Offsets at the centre, and the gaps that are announced there.
    pub(crate) fn seen_with_gaps(&self) -> (Vec<i64>, Vec<Announced>) {
        let seen = self.centre.seen(TOPIC);
        let gaps = seen.iter().filter_map(|one| Some((one.offset, one.gap?)));
        (seen.iter().map(|one| one.offset).collect(), gaps.collect())
    }
}
