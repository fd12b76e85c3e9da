//! What a leader decides beside replication: who is in sync, the floor, the voter set, and when to
//! hand over.

use std::time::Duration;

use replication::{LogIndex, NodeId, PeerProgress, Role, TransferError, VoterSet};

use super::Replica;
use super::copy_send::Sending;
use super::moving::Turn;
use super::recover::stored_term;
use super::send::Unsent;
use crate::groups::limits::{CATCH_UP_LAG_MAX, FULL_DISK_TIMEOUT};
use crate::host::{Event, Host, LeaderStatus, Members};

/// The state of a leader with peers.
pub(super) struct Leading {
    term: u32,
    /// When it was elected, or last tried to hand over to the preferred replica.
    stable_since: Duration,
    /// The preferred replica takes over as soon as it is in sync.
    pub(super) is_return_due: bool,
    pub(super) followers: Vec<Follower>,
}

/// Another member, as the leader sees it.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Follower {
    pub(super) node: NodeId,
    pub(super) unsent: Option<Unsent>,
    /// Of the entries that were appended since it was last sent the end of the log.
    pub(super) urgency: Option<storage_journal::flush::Urgency>,
    /// It has a turn on the link.
    pub(super) is_queued: bool,
    pub(super) copy: Option<Box<Sending>>,
    /// At the throttle.
    pub(super) turn: Turn,
    pub(super) is_full: bool,
    pub(super) has_failed: bool,
    pub(super) is_in_sync: bool,
    /// Its match index before it returned, until its first response.
    pub(super) acknowledged: LogIndex,
    /// The log start in its latest message.
    pub(super) log_start: i64,
    /// A commit index that it has not reached, and when that was the commit index.
    lag: Option<(u64, Duration)>,
    /// Its match index while that is below the commit index, and since when it has not moved.
    stalled: Option<(u64, Duration)>,
}

impl Follower {
    fn new(node: NodeId, is_in_sync: bool) -> Self {
        Self {
            node,
            unsent: None,
            urgency: Some(storage_journal::flush::Urgency::Prompt),
            is_queued: false,
            copy: None,
            turn: Turn::None,
            is_full: false,
            has_failed: false,
            is_in_sync,
            acknowledged: LogIndex::ZERO,
            log_start: 0,
            lag: None,
            stalled: None,
        }
    }

    /// Notes how far it is; returns whether it has kept up, or has caught up again.
    fn measure(&mut self, now: Duration, matched: u64, commit: u64, lag_max: Duration) -> bool {
        if matched >= commit {
            (self.lag, self.stalled) = (None, None);
            return true;
        }
        if self.stalled.is_none_or(|(index, _)| index != matched) {
            self.stalled = Some((matched, now));
        }
        let (goal, since) = *self.lag.get_or_insert((commit, now));
        let lag = now.saturating_sub(since);
        if matched >= goal {
            self.lag = Some((commit, now));
        }
        match self.is_in_sync {
            true => lag <= lag_max,
            false => matched >= goal && lag <= CATCH_UP_LAG_MAX,
        }
    }
}

impl<H: Host> Replica<H> {
    /// Makes the followers those that Raft has.
    pub(super) fn update_followers(&self) {
        let raft = self.raft.borrow();
        let term = stored_term(raft.term());
        let mut leading = self.leading.borrow_mut();
        let leads = raft.role() == Role::Leader && self.has_peers.get();
        leading.take_if(|leading| !leads || leading.term != term);
        if !leads {
            return;
        }
        let leading = leading.get_or_insert_with(|| {
            Box::new(Leading {
                term,
                stable_since: self.shared.now(),
                is_return_due: false,
                followers: Vec::new(),
            })
        });
        let set = &raft.voters().set;
        leading.followers.retain(|one| set.is_member(one.node));
        for node in raft.peers().map(|peer| peer.node) {
            if !leading.followers.iter().any(|one| one.node == node) {
                let is_in_sync = set.is_voter(node) && self.shared.is_up(node);
                leading.followers.reserve_exact(1);
                leading.followers.push(Follower::new(node, is_in_sync));
            }
        }
    }

    pub(super) fn with_follower<T>(
        &self,
        node: NodeId,
        change: impl FnOnce(&mut Follower) -> T,
    ) -> Option<T> {
        let mut leading = self.leading.borrow_mut();
        let mut followers = leading.as_mut()?.followers.iter_mut();
        followers.find(|one| one.node == node).map(change)
    }

    /// What a ready leader announces.
    pub fn status(&self) -> Option<LeaderStatus> {
        let term = self.leadership.get()?.term;
        let mut in_sync = vec![self.shared.settings.node];
        self.for_each_in_sync(|follower| {
            if self.is_committed_voter(follower.node) || self.shared.is_standby(follower.node) {
                in_sync.push(follower.node);
            }
        });
        in_sync.sort_unstable();
        Some(LeaderStatus { term, in_sync })
    }

    /// Whether the change that made `node` a voter is complete. Until then an election still needs
    /// a majority of the earlier voters, so the group does not survive more failures than before.
    fn is_committed_voter(&self, node: NodeId) -> bool {
        let raft = self.raft.borrow();
        let committed = raft.voters_at(raft.commit_index());
        committed.is_some_and(|entry| match entry.set.is_joint() {
            true => entry.set.outgoing().contains(&node),
            false => entry.set.is_voter(node),
        })
    }

    pub(super) fn in_sync_count(&self) -> usize {
        let mut count = 1;
        self.for_each_in_sync(|_| count += 1);
        count
    }

    /// Visits the other voters that are in sync, and a standby that is.
    fn for_each_in_sync(&self, visit: impl FnMut(&Follower)) {
        let (raft, leading) = (self.raft.borrow(), self.leading.borrow());
        let followers = leading.iter().flat_map(|leading| &leading.followers);
        let counts = |node| raft.voters().set.is_voter(node) || self.shared.is_standby(node);
        followers
            .filter(|one| one.is_in_sync && counts(one.node))
            .for_each(visit);
    }

    /// Sets the replicas that the group should have.
    pub fn set_members(&self, wanted: Members) {
        if *self.wanted.borrow() != wanted {
            self.wanted.replace(wanted);
            self.update_repairable();
            // Later, when the catalog version is the one that asks for them.
            self.spawn(|this| async move { this.maintain() });
        }
    }

    /// Hands the leadership to another voter. Appends are refused until that has succeeded, or has
    /// timed out after an election timeout.
    ///
    /// # Errors
    /// This replica does not lead, or `to` is not another voter.
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        let now = self.shared.now();
        self.raft.borrow_mut().handle_wake(now);
        let started = self.raft.borrow_mut().handle_transfer_leadership(now, to);
        self.drive();
        started
    }

    /// Starts to hand the leadership to the voter that has the most of the log, because this
    /// replica cannot be read. Returns false if no other replica can lead.
    pub fn hand_over(&self) -> bool {
        let furthest = self.with_raft(|raft| {
            let set = &raft.voters().set;
            let voters = raft.peers().filter(|peer| set.is_voter(peer.node));
            let rank = |peer: &PeerProgress| (peer.match_index, !self.shared.is_witness(peer.node));
            voters.max_by_key(rank).map(|peer| peer.node)
        });
        match furthest {
            Some(node) => self.transfer_leadership(node).is_ok(),
            // Only a leader knows its peers.
            None => self.has_peers.get() && self.leadership.get().is_none(),
        }
    }

    /// The periodic duties of a leader.
    pub(crate) fn maintain(&self) {
        if self.is_witness() {
            return self.hand_over_from_witness();
        }
        if self.leadership.get().is_none() || !self.shared.settings.is_clustered {
            return;
        }
        if self.measure_followers() {
            self.emit(Event::StatusChanged);
            self.finish_waiters();
        }
        match self.due_successor() {
            // If this fails, the leadership has ended anyway.
            Some(to) => drop(self.transfer_leadership(to).ok()),
            None => self.change_voters(),
        }
    }

    /// Updates who is in sync, and the floor. Returns whether the former has changed.
    fn measure_followers(&self) -> bool {
        let (settings, now) = (&self.shared.settings, self.shared.now());
        let held = self.observer().and_then(|observer| observer.hold_from());
        let held = held.map(|offset| {
            let index = self
                .log
                .with_side_table(|table| table.index_of_offset(offset));
            match index < self.log.dense_start() {
                // After a copy: side entries may be pruned there, which makes the index too high.
                true => offset.unsigned_abs() + 1,
                false => index,
            }
        });
        let (raft, mut leading) = (self.raft.borrow(), self.leading.borrow_mut());
        let commit = raft.commit_index().0;
        // The followers can commit what this leader has not flushed, and would lose in a power cut.
        let own = commit.min(raft.log().persisted_index().0);
        let mut floor = held.map_or(own, |index| own.min(index.saturating_sub(1)));
        let mut is_changed = false;
        for follower in leading.iter_mut().flat_map(|one| &mut one.followers) {
            let progress = raft.peers().find(|peer| peer.node == follower.node);
            let matched = progress.map_or(0, |peer| peer.match_index.0);
            let is_in_sync = follower.measure(now, matched, commit, settings.replica_lag_max)
                && self.shared.is_up(follower.node)
                && follower.copy.is_none()
                && !follower.has_failed;
            is_changed |= std::mem::replace(&mut follower.is_in_sync, is_in_sync) != is_in_sync;
            let stalled_since = follower.stalled.map_or(now, |(_, since)| since);
            if now.saturating_sub(stalled_since) < settings.floor_timeout {
                floor = floor.min(matched);
            }
        }
        self.trimming.raise_floor(floor);
        is_changed
    }

    /// The voter that would best take over from this leader.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        self.successor_among(|_| true)
    }

    /// The best successor that `is_eligible` accepts, unless it is drained.
    pub fn undrained_successor(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        self.successor_among(|node| is_eligible(node) && !self.shared.is_drained(node))
    }

    fn successor_among(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let wanted = self.wanted.borrow();
        let mut best: Option<(bool, usize, NodeId)> = None;
        self.for_each_in_sync(|follower| {
            let node = follower.node;
            if follower.is_full || !self.shared.is_up(node) || self.shared.is_peer_draining(node) {
                return;
            }
            if self.shared.is_witness(node) || self.shared.is_standby(node) || !is_eligible(node) {
                return;
            }
            let rank = wanted.voters.iter().position(|one| *one == node);
            let candidate = (
                self.shared.is_drained(node),
                rank.unwrap_or(usize::MAX),
                node,
            );
            best = Some(best.map_or(candidate, |best| best.min(candidate)));
        });
        best.map(|(.., node)| node)
    }

    /// The successor, if it is time to hand over.
    fn due_successor(&self) -> Option<NodeId> {
        let successor = self.successor()?;
        let now = self.shared.now();
        let has_lasted = |since: Duration, limit| now.saturating_sub(since) >= limit;
        // Full followers take the start of a term into their reserve, and report space meanwhile.
        // Without a pause, full nodes would pass the leadership round for ever.
        let led_since = self.leading.borrow().as_ref()?.stable_since;
        let full_since = self.engine.full_since().filter(|_| self.is_full());
        let full_since = full_since.map(|since| since.max(led_since));
        if self.shared.is_draining.get()
            || self.shared.settings.is_witness
            || full_since.is_some_and(|since| has_lasted(since, FULL_DISK_TIMEOUT))
        {
            return Some(successor);
        }
        if self.shared.is_drained(successor) {
            return None;
        }
        if self.shared.is_drained(self.shared.settings.node) {
            return Some(successor);
        }
        let delay = self.shared.settings.preferred_leader_delay;
        let mut leading = self.leading.borrow_mut();
        let leading = leading.as_mut()?;
        let is_due = self.wanted.borrow().voters.first() == Some(&successor)
            && (leading.is_return_due
                || has_lasted(leading.stable_since, delay)
                    && has_lasted(self.shared.up_since(successor)?, delay)
                    && (self.observer()).is_none_or(|one| one.may_return_to(successor)));
        is_due.then(|| {
            (leading.stable_since, leading.is_return_due) = (now, false);
            successor
        })
    }

    /// Takes the next step towards the wanted members.
    fn change_voters(&self) {
        let version = self.shared.catalog_version.get();
        if version < self.voters_version.get() {
            return;
        }
        let current = || self.raft.borrow().voters().set.clone();
        let target = self.next_voter_set().filter(|target| *target != current());
        if target.is_none() && !self.is_move_unrecorded() {
            return;
        }
        let now = self.shared.now();
        // Refused while an earlier change or a transfer is in progress; the next tick tries again.
        let proposed = match &target {
            Some(target) => self.raft.borrow_mut().handle_propose_voters(now, target),
            None => self.raft.borrow_mut().handle_repeat_voters(now),
        };
        if proposed.is_ok() {
            tracing::debug!(partition = ?self, ?target, "changing the voter set");
            self.voters_version.set(version);
            self.wake();
            // A removed voter leaves the in-sync set now; a new one joins it at the commit.
            self.emit(Event::StatusChanged);
        }
    }

    /// New members join as learners. When all wanted voters have caught up, one change makes the
    /// set the wanted one.
    fn next_voter_set(&self) -> Option<VoterSet> {
        let (raft, wanted) = (self.raft.borrow(), self.wanted_with_standby());
        let current = &raft.voters().set;
        let is_same = |now: &[NodeId], wanted: &[NodeId]| {
            now.len() == wanted.len() && wanted.iter().all(|node| now.contains(node))
        };
        if is_same(current.voters(), &wanted.voters)
            && is_same(current.learners(), &wanted.learners)
        {
            return None;
        }
        let may_vote = |node: &NodeId| {
            let is_in_sync = self.with_follower(*node, |one| one.is_in_sync) == Some(true);
            current.is_voter(*node) || (is_in_sync && !self.shared.is_peer_unverified(*node))
        };
        if wanted.voters.iter().all(may_vote) && self.may_complete_move() {
            return VoterSet::new(wanted.voters, wanted.learners).ok();
        }
        let members = wanted.voters.iter().chain(&wanted.learners).copied();
        let learners = members.filter(|node| !current.is_voter(*node)).collect();
        VoterSet::new(current.voters().to_vec(), learners).ok()
    }
}
