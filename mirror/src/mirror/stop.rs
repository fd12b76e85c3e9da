//! A mirror that stops, or takes the place of another, while the process continues.
//!
//! A stop may be cut short at any point: the successor recovers as after a crash.

use mirror_client::LinkState;
use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::{Mirror, lanes_of};
use crate::lane::Lane;

impl Mirror {
    /// Sends nothing more, and stores the progress as the outstanding responses arrive.
    pub fn begin_stop(&mut self, now: &Now) {
        self.traffic.begin_stop();
        self.wake_all();
        self.drive(now);
    }

    /// Before a stop: sends the records of a source without the linger. To be repeated while it
    /// returns true, which says that the centre lacks some below `end_offset` and can get them.
    pub fn hasten(&mut self, now: &Now, source: SourceKey, end_offset: i64) -> bool {
        let keys = Vec::from_iter(self.lanes.range(lanes_of(source)).map(|(key, _)| *key));
        let mut is_lacking = self.unplaced.contains(source);
        for key in keys {
            self.with_lane(key, |_, lane| {
                lane.linger_until = lane.linger_until.map(|until| until.min(now.monotonic));
                is_lacking |= lane.waits_from() < end_offset;
            });
            self.queues.wake(key);
        }
        self.drive(now);
        is_lacking && self.may_connect(now) && self.link_state() != LinkState::Down
    }

    /// Stores the cursors that have moved without further delay.
    pub fn store_cursors(&mut self, now: &Now) {
        self.lanes
            .values_mut()
            .for_each(|lane| lane.hasten_write(now));
        self.wake_all();
        self.drive(now);
    }

    /// Whether no batch awaits a response, and all progress is stored.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.lanes.values().all(Lane::is_settled)
    }

    /// Replaces the limits of the options, which depend on the other mirrors.
    pub fn set_limits(&mut self, kept_bytes_max: usize, lanes_max: usize) {
        (self.options.kept_bytes_max, self.options.lanes_max) = (kept_bytes_max, lanes_max);
    }

    /// What counts against the limit of lanes.
    #[must_use]
    pub fn lane_count(&self) -> usize {
        self.lanes.len() + self.unplaced.len()
    }
}
