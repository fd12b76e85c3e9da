//! Which offsets of a partition have not been searched for topics.
//!
//! The newest are read first, so that a long backlog does not make active topics seem quiet.

use std::ops::Range;

use mqtt_mapping::partition::PartitionName;
use serde::{Deserialize, Serialize};

use super::Activity;
use super::table::Version;

/// Offsets that are read forward before the reader goes further back.
const WINDOW_OFFSETS: i64 = 20_000;

/// Unread ranges of a partition. Beyond it the oldest two are joined, with what lies between.
const RANGES_MAX: usize = 16;

/// The offsets of a partition at its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The first in any tier.
    pub start: i64,
    /// The first that needs no download.
    pub local_start: i64,
    /// The last stable offset.
    pub end: i64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) extent: Extent,
    /// Ascending, and none is empty.
    unread: Vec<Range<i64>>,
}

impl Activity {
    /// Takes the present offsets of a partition that this node leads.
    pub fn handle_extent(&mut self, name: PartitionName, extent: Extent, now_ms: i64) {
        let entry = self.cursors.entry(name).or_default();
        if entry.value.extent == extent {
            return;
        }
        entry.touch(Version::at(0, now_ms), &mut self.topics.changes);
        let cursor = &mut entry.value;
        if extent.end < cursor.extent.end {
            // The log was restored or has lost its end, so these offsets will be used again.
            *cursor = Cursor::default();
            for topic in self.topics.entries.values_mut() {
                if topic.value.partition == name && topic.value.offset >= extent.end {
                    topic.value.offset = -1;
                    topic.touch(Version::default(), &mut self.topics.changes);
                }
            }
        }
        cursor.unread.push(cursor.extent.end..extent.end);
        cursor.extent = extent;
        cursor.unread.retain_mut(|range| {
            range.start = range.start.max(extent.local_start);
            range.start < range.end
        });
        while cursor.unread.len() > RANGES_MAX
            && let [oldest, next, ..] = cursor.unread.as_mut_slice()
        {
            next.start = oldest.start;
            cursor.unread.remove(0);
        }
    }

    /// The offsets to read next; `None` if all are read.
    pub fn poll_read(&mut self, name: PartitionName) -> Option<Range<i64>> {
        let unread = &mut self.cursors.get_mut(&name)?.value.unread;
        let last = unread.last_mut()?;
        let window = last.end.saturating_sub(WINDOW_OFFSETS).max(last.start)..last.end;
        if window.start > last.start {
            last.end = window.start;
            unread.push(window.clone());
        }
        Some(window)
    }

    /// The messages at these offsets, which begin where [`Self::poll_read`] said, were handled.
    pub fn handle_read(&mut self, name: PartitionName, read: Range<i64>, now_ms: i64) {
        let Some(entry) = self.cursors.get_mut(&name) else {
            return;
        };
        entry.touch(Version::at(0, now_ms), &mut self.topics.changes);
        entry.value.unread.retain_mut(|range| {
            if read.contains(&range.start) {
                range.start = read.end;
            }
            range.start < range.end
        });
        entry.value.unread.shrink_to_fit();
    }

    /// The offsets of all partitions that are still to be read.
    #[must_use]
    pub fn unread_records(&self) -> i64 {
        let ranges = self.cursors.values().flat_map(|one| &one.value.unread);
        ranges.map(|range| range.end - range.start).sum()
    }
}
