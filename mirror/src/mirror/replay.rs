//! The operator's request to send a partition again. The steps are in `lane::replay`.

use std::ops::Range;

use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::{Mirror, lanes_of};

impl Mirror {
    /// The offsets from `first_offset` on that the log has and that only a replay would send
    /// again; `None` if the partition is not forwarded here.
    #[must_use]
    pub fn replay_range(&self, key: SourceKey, first_offset: i64) -> Option<Range<i64>> {
        if self.unplaced.contains_key(&key) {
            return Some(first_offset..first_offset);
        }
        let lanes = self.lanes.range(lanes_of(key)).map(|(_, lane)| lane);
        let log_start = lanes.clone().map(|lane| lane.log_start_offset).max()?;
        let end = lanes.map(|lane| lane.replayable_end()).max()?;
        let first = first_offset.max(log_start);
        Some(first..end.max(first))
    }

    /// Sends [`Mirror::replay_range`] again, and all that follows it in order.
    pub fn handle_replay(&mut self, now: &Now, key: SourceKey, first_offset: i64) {
        for (key, lane) in self.lanes.range_mut(lanes_of(key)) {
            lane.request_replay(first_offset.max(lane.log_start_offset));
            self.due.insert(*key);
        }
        self.drive(now);
    }

    /// The first offset that the centre has lost and that no replay covers yet.
    #[must_use]
    pub fn first_lost(&self, key: SourceKey) -> Option<i64> {
        let lanes = self.lanes.range(lanes_of(key));
        lanes
            .filter_map(|(_, lane)| Some(lane.centre_lost()?.start))
            .min()
    }

    /// Replays each lane from the first offset that the centre has lost of it.
    pub fn handle_replay_of_lost(&mut self, now: &Now, key: SourceKey) {
        for (key, lane) in self.lanes.range_mut(lanes_of(key)) {
            if let Some(lost) = lane.centre_lost() {
                lane.request_replay(lost.start);
                self.due.insert(*key);
            }
        }
        self.drive(now);
    }

    /// Whether the partition is still forwarded here, and its last request is durable.
    #[must_use]
    pub fn is_replay_stored(&self, key: SourceKey) -> bool {
        let mut lanes = self.lanes.range(lanes_of(key)).peekable();
        lanes.peek().is_some() && !lanes.any(|(_, lane)| lane.has_unstored_replay())
    }
}
