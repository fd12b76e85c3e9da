//! A mirror that stops, or takes the place of another, while the process continues.
//!
//! A stop may be cut short at any point: the successor recovers as after a crash.

use mirror_policy::time::Now;

use super::Mirror;
use crate::lane::Lane;

impl Mirror {
    /// Sends nothing more, and stores the progress as the outstanding responses arrive.
    pub fn begin_stop(&mut self, now: &Now) {
        self.is_stopping = true;
        self.schedule.is_flushing = true;
        self.wake_all();
        self.drive(now);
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
