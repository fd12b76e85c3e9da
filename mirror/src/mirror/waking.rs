//! Which lanes an input drives.
//!
//! An input drives the lanes that it concerns, and as many queued ones as it has freed resources
//! for. Only a change of the connections or the metadata drives all of them.

use mirror_client::ConnectionId;
use mirror_client::indexed::{Queues, Summary};
use mirror_policy::limits::{LONG_LINGER, STARTS_PER_PRODUCE};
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
            let is_active = !is_resting(&self.last_now, &self.options, lane);
            Summary {
                timer: lane.poll_timeout(self.last_timeout, self.options.keep),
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
        self.blocked = Queues::default();
        self.due.extend(self.lanes.keys().copied());
        self.unplaced_due.extend(self.unplaced.keys().copied());
    }

    /// The next lane to drive.
    pub(super) fn next_due(&mut self, now: &Now) -> Option<LaneKey> {
        let readable = self
            .crowded
            .awaited()
            .find(|has_batch| self.may_read(*has_batch, 0));
        if let Some(has_batch) = readable {
            return self.crowded.pop(has_batch);
        }
        if let Some(key) = self.due.pop_first() {
            return Some(key);
        }
        // Batches and the requests of starting lanes take turns on a full connection.
        if self.blocked.awaited().any(|one| self.takes_request(one)) {
            self.unblocked = self.unblocked.wrapping_add(1);
            if self.unblocked.is_multiple_of(STARTS_PER_PRODUCE) {
                self.pump(now);
            }
        }
        let free = self
            .blocked
            .awaited()
            .find(|one| self.takes_request(*one))?;
        self.blocked.pop(free)
    }

    fn takes_request(&self, connection: Option<ConnectionId>) -> bool {
        let connection = connection.or_else(|| self.link.any_ready());
        connection.is_some_and(|id| self.link.room(id) > 0)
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
