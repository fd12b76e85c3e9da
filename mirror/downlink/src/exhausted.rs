//! Partitions that have no more records, although the cursor has not reached the centre's end.
//!
//! Compaction may remove the last records of a partition without leaving a batch. Every fetch there
//! is then empty, but so is one that tiered storage has not served in time. Only time tells them
//! apart.
//!
//! Invariant: the cursor never skips these offsets, so a wrong conclusion loses no record.

use std::ops::Range;
use std::time::Duration;

use mirror_policy::cleanup::CleanupPolicy;
use mirror_policy::limits::FETCH_WAIT;
use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::inlet::Inlet;
use super::{Downlink, DownlinkOutput};

/// Offsets below the centre's end for which fetches have returned nothing.
#[derive(Debug)]
pub(super) struct EmptyTail {
    offsets: Range<i64>,
    /// The time of the first such response.
    since: Duration,
    is_confirmed: bool,
}

impl Inlet {
    fn unread_offsets(&self) -> Range<i64> {
        self.cursor.next_offset..self.centre_end.unwrap_or(i64::MIN)
    }

    fn is_tail_removed(&self) -> bool {
        let tail = self.empty_tail.as_ref();
        tail.is_some_and(|tail| tail.is_confirmed && tail.offsets == self.unread_offsets())
    }
}

impl Downlink {
    /// Whether an empty response would be evidence that compaction has removed the unread offsets.
    fn is_tail_in_doubt(&self, inlet: &Inlet) -> bool {
        !inlet.unread_offsets().is_empty()
            && !inlet.is_tail_removed()
            && (self.policies.get(&inlet.topic)).is_none_or(CleanupPolicy::may_compact)
    }

    /// Whether a fetch of these partitions should end soon, because its result may be evidence.
    pub(super) fn has_tail_in_doubt(&self, keys: &[SourceKey]) -> bool {
        let mut inlets = keys.iter().filter_map(|key| self.inlets.get(key));
        inlets.any(|inlet| self.is_tail_in_doubt(inlet))
    }

    /// A response has no records of this partition, and neither a quota nor its size explains that.
    pub(super) fn handle_empty_fetch(&mut self, now: &Now, inlet: &mut Inlet) {
        if !self.is_tail_in_doubt(inlet) {
            return;
        }
        let offsets = inlet.unread_offsets();
        let earlier = inlet.empty_tail.take();
        let earlier = earlier.filter(|tail| tail.offsets == offsets);
        let since = earlier.map_or(now.monotonic, |tail| tail.since);
        let is_confirmed = now.monotonic >= since + FETCH_WAIT;
        inlet.empty_tail = Some(EmptyTail {
            offsets,
            since,
            is_confirmed,
        });
        if is_confirmed {
            let lane = inlet.key;
            self.outputs.push_back(DownlinkOutput::Exhausted { lane });
        }
    }

    /// The centre's topic has fewer partitions than the local one, and lacks this one.
    pub(super) fn handle_absent(&mut self, inlet: &mut Inlet) {
        if !std::mem::replace(&mut inlet.is_absent, true) {
            let lane = inlet.key;
            self.outputs.push_back(DownlinkOutput::Exhausted { lane });
        }
    }

    /// The centre's end, without the offsets that compaction has removed there.
    pub(super) fn records_end(&self, inlet: &Inlet) -> Option<i64> {
        let policy = self.policies.get(&inlet.topic);
        match inlet.is_tail_removed() && matches!(policy, Some(CleanupPolicy::Compact(_))) {
            true => Some(inlet.cursor.next_offset),
            false => inlet.centre_end,
        }
    }
}
