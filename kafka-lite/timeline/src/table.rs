//! The periods of all nodes of a site, in bounded space, and the choice of their tags.
//!
//! A record finds its period by its tag and its timestamp. A board that starts at the same date in
//! every boot shows the same times again, so each such period needs another of the 254 tags.

use std::cmp::Reverse;

use kafka_lite::order::StableSort;
use kafka_lite::wall_clock::{ClockTag, PeriodCorrection};
use serde::{Deserialize, Serialize};

use crate::limits::{PERIODS_MAX, UNDELIVERED_PERIODS_MAX};
use crate::period::Period;

/// What it would cost to give a tag to a new period, the cheapest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TagCost {
    /// Nothing, until the clock reaches the times of another period.
    Free { until_ms: Reverse<i64> },
    /// Delivered periods up to this version are forgotten.
    Reused { version: u64 },
    /// Waiting records are marked. A tag that is shared already costs the fewest.
    Shared { periods: Reverse<usize> },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table {
    pub(crate) periods: Vec<Period>,
    /// For each tag, one unverified period that spans those that were dropped undelivered. It keeps
    /// their records from getting the correction of a later period.
    forgotten: Vec<Period>,
    /// The highest version of any period.
    pub(crate) version: u64,
}

impl Table {
    fn all(&self) -> impl Iterator<Item = &Period> {
        self.periods.iter().chain(&self.forgotten)
    }

    /// Adds a period of this node, and returns the tag that it gets.
    pub(crate) fn begin(&mut self, mut period: Period) -> ClockTag {
        let [rotation, ..] = period.id.to_le_bytes();
        let cheapest = (1..u8::MAX).map(ClockTag).min_by_key(|tag| {
            // A period of this boot grows again if the clock returns to it.
            let may_grow = self
                .all()
                .any(|known| known.tag == *tag && known.origin_ms.is_some());
            (
                self.cost(*tag, &period),
                may_grow,
                tag.0.wrapping_mul(101).wrapping_add(rotation),
            )
        });
        let tag = cheapest.unwrap_or(ClockTag::UNKNOWN_PERIOD);
        self.version += 1;
        period.version = self.version;
        period.tag = tag;
        period.reuses_tag = matches!(self.cost(tag, &period), TagCost::Reused { .. });
        self.periods.push(period);
        self.drop_oldest();
        tag
    }

    fn cost(&self, tag: ClockTag, new: &Period) -> TagCost {
        let ahead = Vec::from_iter(
            self.all()
                .filter(|known| known.tag == tag && known.high_ms >= new.low_ms),
        );
        let overlapping = || ahead.iter().filter(|known| known.overlaps(new));
        let undelivered = overlapping().filter(|known| !known.is_delivered).count();
        if undelivered > 0 {
            TagCost::Shared {
                periods: Reverse(undelivered),
            }
        } else if let Some(version) = overlapping().map(|known| known.version).max() {
            TagCost::Reused { version }
        } else {
            let until_ms = ahead.iter().map(|known| known.low_ms).min();
            TagCost::Free {
                until_ms: Reverse(until_ms.unwrap_or(i64::MAX)),
            }
        }
    }

    /// Adds the periods of another node, whose boot clock is `ahead_ms` ahead of this one's.
    pub(crate) fn merge(&mut self, other: &Self, ahead_ms: i64) {
        self.version = self.version.max(other.version);
        self.periods.stable_sort_by_key(|period| period.id);
        let mut added = Vec::new();
        for mut period in other.periods.iter().cloned() {
            period.is_own = false;
            period.origin_ms = period
                .origin_ms
                .map(|origin_ms| origin_ms.saturating_add(ahead_ms));
            let index = self
                .periods
                .binary_search_by_key(&period.id, |known| known.id);
            match index.ok().and_then(|index| self.periods.get_mut(index)) {
                Some(known) => known.merge(period),
                None => added.push(period),
            }
        }
        self.periods.append(&mut added);
        for span in &other.forgotten {
            self.forget(span);
        }
        self.drop_oldest();
    }

    fn drop_oldest(&mut self) {
        if self.periods.len() <= PERIODS_MAX {
            return;
        }
        self.periods.stable_sort_by_key(|period| {
            Reverse((period.origin_ms.is_some(), period.version, period.id))
        });
        for period in self.periods.split_off(PERIODS_MAX) {
            self.forget(&period);
        }
    }

    fn forget(&mut self, period: &Period) {
        if period.is_delivered {
            return;
        }
        let mut span = Period::new(0, period.tag, period.low_ms, period.high_ms);
        span.version = period.version;
        let Some(known) = self
            .forgotten
            .iter_mut()
            .find(|known| known.tag == span.tag)
        else {
            return self.forgotten.push(span);
        };
        if !known.is_delivered {
            known.low_ms = known.low_ms.min(span.low_ms);
            known.high_ms = known.high_ms.max(span.high_ms);
            known.version = known.version.max(span.version);
        } else if span.version > known.version {
            *known = span;
        }
    }

    pub(crate) fn awaits_delivery(&self) -> bool {
        let waiting = self
            .all()
            .filter(|period| period.origin_ms.is_none() && !period.is_delivered);
        waiting.count() >= UNDELIVERED_PERIODS_MAX
    }

    pub(crate) fn handle_delivered(&mut self) {
        for period in self.periods.iter_mut().chain(&mut self.forgotten) {
            period.is_delivered = period.origin_ms.is_none();
        }
    }

    /// The corrections of all periods that still have their tag, sorted by it.
    pub(crate) fn corrections(&self) -> Vec<PeriodCorrection> {
        let mut periods = Vec::from_iter(self.all());
        periods.stable_sort_by_key(|period| (period.tag.0, period.id));
        let mut corrections = Vec::with_capacity(periods.len());
        for with_same_tag in periods.chunk_by(|first, second| first.tag == second.tag) {
            for period in with_same_tag {
                let has_lost_tag = period.is_delivered
                    && with_same_tag.iter().any(|later| {
                        later.reuses_tag && later.version > period.version && later.overlaps(period)
                    });
                if !has_lost_tag {
                    corrections.extend(period.corrections());
                }
            }
        }
        corrections
    }
}
