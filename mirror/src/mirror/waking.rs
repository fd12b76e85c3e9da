//! Which lanes an input drives.
//!
//! An input drives the lanes that it concerns, and as many queued ones as it has freed resources
//! for. Only a change of the connections or the metadata drives all of them.

use mirror_client::indexed::Summary;
use mirror_policy::limits::LONG_LINGER;
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use super::Mirror;
use crate::lane::Lane;
use crate::options::Options;

/// The facts of which the index counts the lanes.
#[derive(Clone, Copy)]
pub(super) enum Fact {
    WantsLink,
    ShouldAdvance,
    IsUnconfirmed,
    HasReceipts,
}

impl Mirror {
    pub(super) fn any_lane(&self, fact: Fact) -> bool {
        self.lanes.count(fact as usize) > 0
    }

    /// Brings the index up to date.
    pub(super) fn refresh(&mut self) {
        self.lanes.refresh(|lane| {
            let is_active = !is_resting(self.time.last_input(), &self.options, lane);
            Summary {
                timer: lane.poll_timeout(self.time.last_timeout(), self.options.keep),
                kept_bytes: lane.kept_bytes(),
                flags: [
                    (is_active && lane.wants_link()) || lane.must_identify_centre,
                    is_active && lane.is_lagging(),
                    lane.is_unconfirmed(),
                    !lane.receipts.list.is_empty(),
                ],
            }
        });
    }

    pub(super) fn wake_all(&mut self) {
        self.queues.wake_all(self.lanes.keys().copied());
        self.unplaced.wake_all();
    }

    /// The next lane to drive.
    pub(super) fn next_due(&mut self, now: &Now) -> Option<LaneKey> {
        let admitted = self.reads.pop_admitted(self.batch_memory());
        if let Some(key) = admitted.or_else(|| self.queues.pop_due()) {
            return Some(key);
        }
        if self.queues.count_unblocking(&self.link) {
            self.pump(now);
        }
        self.queues.pop_unblocked(&self.link)
    }
}

/// Whether a lane with records needs no connection for now: in a long linger, or after refusals.
pub(super) fn is_resting(now: &Now, options: &Options, lane: &Lane) -> bool {
    let is_lingering = options.linger >= LONG_LINGER
        && lane.progress.target.is_some()
        && lane.batches.is_empty()
        && lane.has_unread()
        && lane.linger_until.is_some_and(|until| until > now.monotonic);
    is_lingering || (lane.refused.is_resting && !lane.has_paused(now))
}
