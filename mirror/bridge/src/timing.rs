//! Holds messages whose time property lacks evidence, and counts those that leave marked.

use std::sync::Arc;

use kafka_lite::wall_clock::{ClockStatus, EvidenceWait};
use mirror_policy::interruptions::Interruptions;
use mirror_policy::time::Now;

use crate::Forwarder;

/// What a bridge knows about the node's clock.
#[derive(Debug, Default)]
pub(crate) struct Timing {
    pub(crate) clock: Arc<ClockStatus>,
    wait: EvidenceWait,
    interruptions: Interruptions,
    marked_count: u64,
}

impl Timing {
    pub(crate) fn handle_lost(&mut self, now: &Now) {
        self.interruptions.handle_lost(now, &mut self.wait);
    }
}

impl Forwarder {
    /// Takes what the node now knows about its clock, and whether a mirror reads a centre's.
    pub fn set_clock_status(&mut self, status: Arc<ClockStatus>, has_mirror: bool) {
        if !Arc::ptr_eq(&status, &self.timing.clock) {
            self.timing.wait.handle_status(&status);
        }
        self.timing
            .wait
            .set_centre_expected(has_mirror && !status.is_confirmed);
        self.timing.clock = status;
    }

    /// Whether [`Self::set_clock_status`] and [`Self::poll_marked`] are due.
    #[must_use]
    pub fn needs_clock(&self, now: &Now) -> bool {
        self.timing.wait.is_waiting(now.monotonic) || self.timing.marked_count > 0
    }

    /// Takes the number of messages that were sent with the mark since the last call.
    pub fn poll_marked(&mut self) -> u64 {
        std::mem::take(&mut self.timing.marked_count)
    }

    /// The last check before a message is sent. False if it waits for evidence.
    pub(crate) fn admit_time(&mut self, now: &Now, number: u64) -> bool {
        let clock = &self.timing.clock;
        let entry = self
            .entry(number)
            .filter(|_| self.window.limits.takes_properties);
        let added = entry.and_then(|entry| entry.message.added_time(now, &self.selection, clock));
        let Some(added) = added else {
            return true;
        };
        let now_ms = now.wall_ms.saturating_add(clock.shift_ms);
        // A wait would drop a live-only message.
        if let Some(pending_ms) = added.pending_ms
            && !entry.is_some_and(|entry| self.is_live_only(entry))
            && self
                .timing
                .wait
                .holds(now.monotonic, now_ms.saturating_sub(pending_ms))
        {
            return false;
        }
        self.timing.marked_count += u64::from(added.is_marked);
        true
    }
}
