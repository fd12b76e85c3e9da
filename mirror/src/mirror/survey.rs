//! Whether a missing target topic is created: only when there is a record for it.
//!
//! What it is        a look at the source before there is a target.
//! Invariants        1. a topic of which nothing goes to the centre, since all of it came from
//!                   there, is not created. Two gateways that mirror to each other would create
//!                   each other's topics without end. 2. what need not go is passed over all the
//!                   same: the lane waits for nothing.

use bytes::Bytes;

use super::Mirror;
use crate::batching::{self, Batching};
use crate::lane::{Lane, Reading};
use crate::time::Now;

impl Mirror {
    /// The target does not exist: looks for a record that goes there.
    pub(super) fn survey(&mut self, now: &Now, lane: &mut Lane) {
        if !self.link.metadata.is_unneeded(&lane.target_topic) {
            return;
        }
        match lane.batches.is_empty() {
            true => self.read_new(lane),
            false => self.need(now, &lane.target_topic),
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
        pieces: &[Bytes],
    ) {
        let is_expected = reading.first_offset == lane.first_unread();
        if !is_expected || !lane.batches.is_empty() {
            return;
        }
        let batching = Batching {
            records_max: 1,
            translation: None,
            ..self.batching(lane, None, now)
        };
        let gap = batching
            .gap_start
            .map(|start| (start, batching.first_offset));
        match batching::build(pieces, &batching) {
            Err(fault) => {
                lane.last_fault = Some(fault.to_string().into());
                lane.retry_later(now, &mut self.random);
            }
            Ok(built) if built.records > 0 => self.need(now, &lane.target_topic),
            Ok(built) => {
                self.count_loops(now, lane, built.loops);
                if let Some((start, end)) = gap {
                    lane.count_gap(start, end);
                }
                lane.handle_looked(now, &built, reading.end_offset, self.options.linger);
            }
        }
    }
}
