//! Whether a missing target topic is created: only when there is a record for it.
//!
//! What it is        a look at the source before there is a target.
//! Invariants        1. a topic of which nothing goes to the centre, since all of it came from
//!                   there, is not created. Two gateways that mirror to each other would create
//!                   each other's topics without end. 2. what need not go is passed over all the
//!                   same: the lane waits for nothing.

use mirror_policy::time::Now;

use super::Mirror;
use crate::batching::Built;
use crate::lane::{Lane, Reading};

impl Mirror {
    /// The target does not exist: looks for a record that goes there.
    pub(super) fn survey(&mut self, now: &Now, lane: &mut Lane) {
        if !self.link.metadata.is_unneeded(&lane.target_topic) {
            return;
        }
        if !lane.batches.is_empty() {
            self.need(now, &lane.target_topic);
        } else if lane.reading.is_none() && lane.has_unread() {
            self.start_read(lane);
        }
    }

    /// There is a record for a target that does not exist.
    pub(super) fn need(&mut self, now: &Now, target: &str) {
        if self.link.metadata.is_unneeded(target) {
            self.link.metadata.need(target);
            self.link.drive(now, &mut self.random);
        }
    }

    /// What was read before there is a target.
    pub(super) fn handle_surveyed(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        reading: Reading,
        built: &Built,
    ) {
        if !lane.batches.is_empty() {
            return;
        }
        if built.records > 0 {
            return self.need(now, &lane.target_topic);
        }
        self.count_loops(now, lane, built.loops);
        if let Some(start) = lane.gap_start() {
            lane.count_gap(start, reading.first_offset);
        }
        lane.handle_looked(now, built, reading.wanted_end, self.options.linger);
    }
}
