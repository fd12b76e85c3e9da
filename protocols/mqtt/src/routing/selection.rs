//! The records of a read that its subscribers need. The others are not decoded.
//!
//! A returning device has a few messages among thousands for others, and decoding those would be
//! most of its cost.

use std::ops::Range;
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter::matches;

use super::{Router, SubscriberId};
use crate::limits::SELECTION_FILTERS_MAX;

/// The records at some offsets, and those whose topic matches one of some filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// Ascending.
    ranges: Vec<Range<i64>>,
    filters: Vec<Arc<str>>,
}

impl Selection {
    /// Whether a record is needed. `topic` is `None` if only decoding would show it.
    pub fn contains<'a>(&self, offset: i64, topic: impl FnOnce() -> Option<&'a str>) -> bool {
        let is_matched = |topic| self.filters.iter().any(|filter| matches(filter, topic));
        self.range_above(offset)
            .is_some_and(|range| range.start <= offset)
            || (!self.filters.is_empty() && topic().is_none_or(is_matched))
    }

    /// Whether it certainly has all records of `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let is_covered = |range: &Range<i64>| {
            let own = self.range_above(range.start);
            range.is_empty() || own.is_some_and(|it| it.start <= range.start && range.end <= it.end)
        };
        other.ranges.iter().all(is_covered)
            && (other.filters.iter()).all(|filter| self.filters.contains(filter))
    }

    /// The first range that ends above an offset.
    fn range_above(&self, offset: i64) -> Option<&Range<i64>> {
        let index = self.ranges.partition_point(|range| range.end <= offset);
        self.ranges.get(index)
    }
}

impl Router {
    /// The [pending](Self::pending) records of a subscriber.
    #[must_use]
    pub fn select_pending(&self, id: SubscriberId, name: PartitionName) -> Option<Selection> {
        let matched = self.partitions.get(&name)?.matched(id)?;
        Some(Selection {
            ranges: Vec::from(matched.clone()),
            filters: Vec::new(),
        })
    }

    /// What a catch-up read from this offset on must have, for [`Self::route`] and for the
    /// subscribers that it notifies; `None` for all records. Subscribers change, so the result at
    /// the start of the read has to [cover](Selection::covers) that at its end.
    #[must_use]
    pub fn select_catch_up(&self, name: PartitionName, from: i64) -> Option<Selection> {
        let partition = self.partitions.get(&name)?;
        let head = partition.head.filter(|head| *head > from)?;
        let (mut filters, mut pending_end) = (Vec::new(), from);
        for (count, id) in partition.members(from..head).enumerate() {
            let own_filters = self.filters(id).take(SELECTION_FILTERS_MAX + 1);
            filters.extend(own_filters.cloned());
            if filters.len().max(count) > SELECTION_FILTERS_MAX {
                return None;
            }
            // A message that is sent again may match no filter.
            let last = partition.matched(id).and_then(|matched| matched.back());
            pending_end = pending_end.max(last.map_or(from, |range| range.end));
        }
        let ranges = vec![from..pending_end, head..i64::MAX];
        Some(Selection { ranges, filters })
    }
}
