//! Which times the wall clock has shown, and when.

use serde::{Deserialize, Serialize};

use super::cheapest_merge;
use super::limits::{HISTORY_ENTRIES_MAX, SAVE_INTERVAL_MAX_MS};

/// The readings of the wall clock between two jumps, or a range that covers several such.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Readings {
    /// The lowest reading, ms since 1970.
    pub(super) low_ms: i64,
    /// The highest.
    pub(super) high_ms: i64,
    /// The running time of the last reading.
    pub(super) end_ms: i64,
    /// The clock went from the lowest to the highest reading without a jump.
    pub(super) is_continuous: bool,
    /// The clock was trusted for some of them.
    pub(super) was_trusted: bool,
}

impl Readings {
    pub(super) const fn starting(wall_ms: i64, running_ms: i64) -> Self {
        Self {
            low_ms: wall_ms,
            high_ms: wall_ms,
            end_ms: running_ms,
            is_continuous: true,
            was_trusted: false,
        }
    }

    /// After a crash, the readings since the last save are missing at the top.
    pub(super) fn may_contain(&self, wall_ms: i64) -> bool {
        (self.low_ms..=self.high_ms + 2 * SAVE_INTERVAL_MAX_MS).contains(&wall_ms)
    }

    /// The latest running time of a reading, or of the nearest one in this range.
    pub(super) fn running_ms_at(&self, wall_ms: i64) -> i64 {
        match self.is_continuous {
            true => self.end_ms - (self.high_ms - wall_ms.max(self.low_ms)).max(0),
            false => self.end_ms,
        }
    }

    /// The lowest reading in the last `span_ms` of this range.
    pub(super) fn lowest_within(&self, span_ms: i64) -> i64 {
        match self.is_continuous {
            true => self.low_ms.max(self.high_ms - span_ms),
            false => self.low_ms,
        }
    }

    /// Adds this range, which has just ended, to a list that is ordered by the lowest reading.
    ///
    /// Ranges merge with their neighbours on the wall clock. Otherwise a boot in 1970 would soon
    /// cover all timestamps.
    pub(super) fn add_to(self, ranges: &mut Vec<Self>) {
        let cost = |first: &Self, last: &Self| {
            let merged = first.merge(*last);
            (merged.high_ms - merged.low_ms, self.end_ms - merged.end_ms)
        };
        if ranges.len() >= HISTORY_ENTRIES_MAX
            && let Some(index) = cheapest_merge(ranges, 2, cost)
        {
            let merged = ranges.remove(index).merge(ranges.remove(index));
            ranges.insert(index, merged);
        }
        ranges.insert(ranges.partition_point(|one| one.low_ms < self.low_ms), self);
    }

    fn merge(self, other: Self) -> Self {
        Self {
            low_ms: self.low_ms.min(other.low_ms),
            high_ms: self.high_ms.max(other.high_ms),
            end_ms: self.end_ms.max(other.end_ms),
            is_continuous: false,
            was_trusted: self.was_trusted || other.was_trusted,
        }
    }
}
