//! Idle groups stop their timers, and the owner watches the nodes instead.
//!
//! A leader whose reachable followers hold its whole committed log tells them to sleep. Any message
//! wakes a replica. The owner wakes a leader before it proposes and when a peer goes down or comes
//! up, and reports a lost leader to followers. Sleep affects only liveness: no read or vote depends
//! on it.

use std::time::Duration;

use super::confirm::Rounds;
use super::{Raft, State, micros};
use crate::quorum::{VoteResult, vote_result};
use crate::{LogIndex, Message, MessageError, NodeId, planted};

impl Raft {
    /// Puts the group to sleep if this node leads and has nothing to replicate to the peers for
    /// which `is_up` holds; these must be a quorum. Returns whether the group sleeps.
    pub fn handle_idle(&mut self, is_up: impl Fn(NodeId) -> bool) -> bool {
        let Some(leading) = self.leading() else {
            return false;
        };
        let last_index = self.log.last_index();
        let reachable = || leading.peers.iter().filter(|peer| is_up(peer.node));
        let vote = |node| Some(node == self.node || is_up(node));
        let is_idle = self.commit_index == last_index
            && self.log.persisted_index() == last_index
            && leading.transfer.is_none()
            && !self.rounds().is_some_and(Rounds::is_in_flight)
            && reachable()
                .all(|peer| peer.match_index == last_index || planted!(SleepsWhileFollowerLags))
            && vote_result(self.voter_set(), vote) == VoteResult::Won;
        if is_idle && !self.is_asleep {
            let peers: Vec<NodeId> = reachable().map(|peer| peer.node).collect();
            let (term, commit_index) = (self.hard_state.term, last_index);
            for to in peers {
                self.send(to, Message::Sleep { term, commit_index });
            }
            self.is_asleep = true;
        }
        self.is_asleep
    }

    /// Starts the timers of a replica that sleeps, as if it had just heard from the others.
    pub fn handle_wake(&mut self, now: Duration) {
        if !std::mem::take(&mut self.is_asleep) {
            return;
        }
        let (now, timeout) = (micros(now), self.election_timeout());
        if let State::Leader(leading) = &mut self.state {
            leading.quorum_deadline = now.saturating_add(timeout);
            for peer in &mut leading.peers {
                peer.recently_active = false;
            }
            self.schedule_heartbeat(now);
        } else {
            self.leader_lease_end = now.saturating_add(timeout);
            self.reset_election_deadline(now);
        }
    }

    /// Handles the owner's knowledge that the leader is down, or that there is none yet. A follower
    /// no longer ignores elections, and asks for pre-votes after `delay` and then at short
    /// intervals for one election timeout. The owner gives each voter another delay.
    pub fn handle_leader_lost(&mut self, now: Duration, delay: Duration) {
        if matches!(self.state, State::Leader(_) | State::Candidate { .. }) {
            return;
        }
        if self.is_asleep && planted!(SleepsThroughLeaderLoss) {
            return;
        }
        self.is_asleep = false;
        self.set_state(State::Follower, None);
        if self.may_stand() {
            self.election_deadline = micros(now.saturating_add(delay));
            self.hurry_end = self
                .election_deadline
                .saturating_add(self.election_timeout());
        }
    }

    /// Returns whether the timers are stopped because the group is idle.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.is_asleep
    }

    pub(super) fn handle_sleep_request(
        &mut self,
        now: u64,
        from: NodeId,
        commit_index: LogIndex,
    ) -> Result<(), MessageError> {
        if commit_index != self.log.last_index() {
            // Newer entries overtook the request, so the leader is awake again.
            return self.handle_heartbeat(now, from, commit_index);
        }
        self.check_leader(from)?;
        self.handle_leader_alive(now, from);
        self.raise_commit(commit_index);
        self.is_asleep = true;
        Ok(())
    }
}
