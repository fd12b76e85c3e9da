//! A replica that may have lost entries or a vote that it had acknowledged.
//!
//! The owner learns from the other voters what the replica may have had. Until its log is that
//! recent again, it votes as if it had that log, and does not stand for election.

use std::time::Duration;

use super::{Raft, State, micros};
use crate::progress::Progress;
use crate::quorum::committed_index;
use crate::{EntryId, LogIndex, NodeId, Term};

impl Raft {
    /// While `entry` is set, the replica does not stand for election, and votes only for a
    /// candidate whose log is at least as recent as that entry.
    pub fn set_required_entry(&mut self, now: Duration, entry: Option<EntryId>) {
        self.required_entry = entry.map(Box::new);
        self.reset_election_deadline(micros(now));
    }

    /// Tells whether an entry is required.
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.required_entry.is_some()
    }

    /// Makes a leader count a follower's entries up to `index` only after it has persisted them
    /// itself. That follower would not ask all other voters if it lost them.
    pub fn require_own_flush(&mut self, follower: NodeId, index: LogIndex) {
        if let State::Leader(leading) = &mut self.state
            && let Some(peer) = leading.peers.iter_mut().find(|one| one.node == follower)
        {
            peer.leader_flush_index = peer.leader_flush_index.max(index);
        }
    }

    /// The last entry of a peer that counts towards a majority.
    pub(super) fn countable_index(&self, peer: &Progress) -> LogIndex {
        let (index, required) = (peer.match_index, peer.leader_flush_index);
        let (voters, mut held) = (self.voters.current(), self.log.persisted_index());
        if held > voters.index && required > voters.index && !voters.set.is_voter(self.node) {
            // A follower that has the entry which removes this leader would not ask it.
            held = voters.index;
        }
        if held < required {
            index.min(held)
        } else {
            index
        }
    }

    /// Whether this leader is no voter, and a majority has its whole log. If it was elected after
    /// its removal, [`Self::countable_index`] may never reach its term. A voter must then lead.
    pub(super) fn has_passed_on_removal(&self) -> bool {
        let (voters, last_index) = (self.voter_set(), self.log.last_index());
        let Some(leading) = self.leading().filter(|_| !voters.is_voter(self.node)) else {
            return false;
        };
        let match_index = |member: NodeId| {
            let peer = leading.peers.iter().find(|peer| peer.node == member);
            peer.map_or(LogIndex::ZERO, |peer| peer.match_index)
        };
        committed_index(voters, match_index).min(self.log.persisted_index()) == last_index
    }

    /// Records that the replica may have voted in any term up to `term`. It votes no more in those.
    pub fn handle_votes_forgotten(&mut self, now: Duration, term: Term) {
        if term > self.hard_state.term {
            self.follow(micros(now), term, None);
        }
        if term == self.hard_state.term && term > Term::ZERO && self.hard_state.vote.is_none() {
            self.set_hard_state(term, Some(self.node));
        }
    }
}
