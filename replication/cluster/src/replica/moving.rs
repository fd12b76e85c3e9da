//! A replica during a reassignment.
//!
//! A node deletes its log when a partition has moved off it, and may get the partition again later.
//! It has then forgotten its votes, while old voter sets still name it. Two rules make that safe:
//!
//! 1. A new replica abstains, and ignores leaders of terms before the previous move, until its log
//!    holds a voter set of the present move. It is promoted only after that.
//! 2. A move finishes only when a committed voter set carries the catalog version of its target.
//!    No leader with an older catalog changes the voters after that.

use replication::{NodeId, planted};
use serde::{Deserialize, Serialize};
use storage::PartitionLog;
use storage_segments::disk::{Clock, Disk};

use super::{Replica, recover};
use crate::groups::throttle::Throttle;
use crate::host::{Host, Members, Moving};
use crate::message::GroupMessage;

/// Where a follower stands at the throttle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    None,
    Waiting,
    Granted,
}

/// How much of a log its new replicas have, estimated from offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// Bytes that they have.
    pub copied_bytes: u64,
    /// Bytes that they need in all.
    pub total_bytes: u64,
}

impl std::ops::AddAssign for CopyProgress {
    fn add_assign(&mut self, other: Self) {
        self.copied_bytes = self.copied_bytes.saturating_add(other.copied_bytes);
        self.total_bytes = self.total_bytes.saturating_add(other.total_bytes);
    }
}

/// The catalog version of the newest voter set in a log; 0 if it has none. A catalog below that
/// version cannot tell whether the log is still needed.
pub fn voters_version<D: Disk, C: Clock>(log: &PartitionLog<D, C>) -> u64 {
    log.with_stored_side_table(recover::voters_version)
}

pub(super) fn must_abstain<D: Disk, C: Clock>(wanted: &Members, log: &PartitionLog<D, C>) -> bool {
    let moving = wanted.moving.as_deref();
    moving.is_some_and(|moving| moving.is_new_here && voters_version(log) < moving.started_at)
        && !planted!(ReturnedReplicaVotes)
}

impl<H: Host> Replica<H> {
    fn moving(&self) -> Option<Moving> {
        self.wanted.borrow().moving.as_deref().copied()
    }

    /// Lets a new replica vote once its log has reached the present move. One whose move was
    /// cancelled before that abstains until it is closed.
    pub(super) fn end_abstention(&self) {
        if self.raft.borrow().is_abstaining()
            && let Some(moving) = self.moving()
            && voters_version(&self.log) >= moving.started_at
        {
            let now = self.shared.now();
            self.raft.borrow_mut().set_abstaining(now, false);
        }
    }

    /// Whether a message comes from a leader that may count on the log that this node has deleted.
    pub(super) fn is_from_before_move(&self, message: &GroupMessage) -> bool {
        if !self.raft.borrow().is_abstaining() {
            return false;
        }
        let term = match message {
            GroupMessage::Raft { message, .. } => message.term().0,
            GroupMessage::Append { request, .. } => request.term.0,
            GroupMessage::CopyRequest { copy, .. } => u64::from(copy.term),
            GroupMessage::CopyResponse { .. }
            | GroupMessage::RequestLogStart(_)
            | GroupMessage::Failed
            | GroupMessage::ReportRequest
            | GroupMessage::Report(_)
            | GroupMessage::EntriesLost => return false,
        };
        self.moving()
            .is_none_or(|moving| term < u64::from(moving.earlier_term))
    }

    /// Whether no voter set in the log carries the version of the move's target.
    pub(super) fn is_move_unrecorded(&self) -> bool {
        self.moving()
            .is_some_and(|moving| voters_version(&self.log) < moving.changed_at)
    }

    /// Whether the target may become the voter set: its new members have stopped abstaining, and a
    /// majority of it is in sync.
    pub(super) fn may_complete_move(&self) -> bool {
        let Some(moving) = self.moving() else {
            return true;
        };
        let (raft, wanted) = (self.raft.borrow(), self.wanted_with_standby());
        let current = raft.voters();
        let is_recorded = voters_version(&self.log) >= moving.started_at;
        let may_vote = |node: &NodeId| {
            let mut peers = raft.peers().filter(|peer| peer.node == *node);
            current.set.is_voter(*node)
                || is_recorded && peers.any(|peer| peer.match_index >= current.index)
        };
        let is_in_sync = |node: &&NodeId| {
            **node == raft.node() || self.with_follower(**node, |one| one.is_in_sync) == Some(true)
        };
        wanted.voters.iter().all(may_vote)
            && 2 * wanted.voters.iter().filter(is_in_sync).count() > wanted.voters.len()
    }

    /// The move and the term, if this replica leads and the target is its committed voter set.
    pub fn completed_move(&self) -> Option<(Moving, u32)> {
        let (moving, leadership) = (self.moving()?, self.leadership.get()?);
        let (raft, wanted) = (self.raft.borrow(), self.wanted_with_standby());
        let current = raft.voters();
        // A new standby abstains, and follows no leader once the move is over, until it has this.
        let has_set = |node: &NodeId| {
            let mut peers = raft.peers();
            peers.any(|peer| peer.node == *node && peer.match_index >= current.index)
        };
        let is_complete = current.index <= raft.commit_index()
            && wanted.learners.iter().all(has_set)
            && !current.set.is_joint()
            && current.set.members().len() == wanted.voters.len() + wanted.learners.len()
            && wanted.voters.iter().all(|node| current.set.is_voter(*node))
            && !self.is_move_unrecorded();
        is_complete.then_some((moving, leadership.term))
    }

    /// Hands the leadership to the preferred replica once that is in sync, without the usual delay.
    pub fn transfer_to_preferred(&self) {
        let is_preferred = self.wanted.borrow().voters.first() == Some(&self.shared.settings.node);
        if let Some(leading) = self.leading.borrow_mut().as_mut() {
            leading.is_return_due = !is_preferred;
        }
        self.maintain();
    }

    /// How far the wanted voters that do not vote yet have come; zeros unless this replica leads.
    pub fn copy_progress(&self) -> CopyProgress {
        let mut progress = CopyProgress::default();
        if self.leadership.get().is_none() {
            return progress;
        }
        let (start, end) = (self.log.log_start_offset(), self.log.log_end_offset());
        let total_bytes = self.log.size_bytes();
        let (raft, wanted) = (self.raft.borrow(), self.wanted.borrow());
        let is_new = |node| wanted.voters.contains(&node) && !raft.voters().set.is_voter(node);
        for peer in raft.peers().filter(|peer| is_new(peer.node)) {
            let copied = self.with_follower(peer.node, |one| Some(one.copy.as_ref()?.reached));
            let reached = copied.flatten();
            let reached = reached.unwrap_or_else(|| self.end_offset_of(peer.match_index.0));
            let share = i128::from(total_bytes) * i128::from(reached - start);
            let share = share.checked_div(i128::from(end - start)).unwrap_or(0);
            progress += CopyProgress {
                copied_bytes: u64::try_from(share).unwrap_or(0),
                total_bytes,
            };
        }
        progress
    }

    /// Whether the entry at `index` is older than the learner `to`. Only those are throttled, so
    /// that it catches up with producers that are faster than the throttle.
    pub(super) fn is_backlog(&self, to: NodeId, index: u64) -> bool {
        let raft = self.raft.borrow();
        let current = raft.voters();
        self.moving().is_some() && !current.set.is_voter(to) && index < current.index.0
    }

    /// Whether the backlog of a follower may be sent now; if not, it gets a turn later.
    pub(super) fn pass_throttle(&self, to: NodeId) -> bool {
        let is_open = self.shared.throttle.is_open(self.shared.now());
        let passed = self.with_follower(to, |follower| {
            follower.turn = match follower.turn {
                Turn::Granted => Turn::None,
                Turn::None if is_open => Turn::None,
                Turn::None => {
                    Throttle::enqueue(&self.shared, self.this.clone(), to);
                    Turn::Waiting
                }
                Turn::Waiting => Turn::Waiting,
            };
            follower.turn == Turn::None
        });
        passed == Some(true)
    }

    /// The throttle lets the next part of a follower's backlog pass.
    pub(crate) fn handle_turn(&self, to: NodeId) {
        self.with_follower(to, |follower| {
            follower.turn = Turn::Granted;
            self.take_turn(follower);
        });
    }
}
