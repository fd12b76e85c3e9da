//! Confirms with a majority that this node still leads, before it serves state from memory.
//!
//! A round is an empty append request that follows an index which no log can have. A follower
//! rejects it and echoes that index, so each response names its round, however late or often it
//! arrives. Followers need no code for this, nothing is written, and no clock is involved.
//!
//! Invariants        1. a round's requests leave after every call that was given its number.
//!                   2. one round is in flight at a time; the calls that arrive meanwhile share the
//!                      next one.
//! Source            Thesis §6.4 (ReadIndex).

use std::time::Duration;

use super::{Raft, State};
use crate::limits::INDEX_MAX;
use crate::quorum::{VoteResult, vote_result};
use crate::{AppendRequest, EntryId, EntryRuns, LogIndex, Message, NodeId};

/// The rounds of one leadership, numbered from 1.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The last round that somebody waits for.
    requested: u64,
    /// The last round that a majority has responded to.
    confirmed: u64,
    /// The peers that have responded to the round after `confirmed`.
    responded: Vec<NodeId>,
}

impl Rounds {
    pub(super) fn is_in_flight(&self) -> bool {
        self.requested > self.confirmed
    }

    /// The index that identifies the round in flight.
    fn marker(&self) -> LogIndex {
        LogIndex(INDEX_MAX - 1 - self.confirmed)
    }
}

impl Raft {
    /// Asks a majority whether this node still leads. Once [`Raft::confirmed_round`] has reached
    /// the returned round in this term, no later term had a leader at the time of the call. A sole
    /// voter gets round 0 and stays asleep. `None` if this node does not lead.
    pub fn handle_confirm_leadership(&mut self, now: Duration) -> Option<u64> {
        let is_sole_voter = self.voter_set().is_sole_voter(self.node);
        let State::Leader(leading) = &mut self.state else {
            return None;
        };
        if is_sole_voter {
            return Some(0);
        }
        let rounds = leading.rounds.get_or_insert_default();
        let is_in_flight = rounds.is_in_flight();
        rounds.requested = rounds.confirmed + 1 + u64::from(is_in_flight);
        let round = rounds.requested;
        if !is_in_flight {
            self.handle_wake(now);
            self.send_confirmation_requests();
        }
        Some(round)
    }

    /// Returns the last round of this leadership that a majority has responded to.
    #[must_use]
    pub fn confirmed_round(&self) -> u64 {
        self.rounds().map_or(0, |rounds| rounds.confirmed)
    }

    pub(super) fn rounds(&self) -> Option<&Rounds> {
        self.leading()?.rounds.as_deref()
    }

    /// Sends the round in flight to the peers that have not responded. Learners get it too: the
    /// voter set may change before it ends.
    pub(super) fn send_confirmation_requests(&mut self) {
        let Some(rounds) = self.rounds().filter(|rounds| rounds.is_in_flight()) else {
            return;
        };
        let (term, index) = (self.hard_state.term, rounds.marker());
        let peers = self.peers().map(|peer| peer.node);
        let silent: Vec<NodeId> = peers.filter(|to| !rounds.responded.contains(to)).collect();
        for to in silent {
            let request = AppendRequest {
                term,
                previous: EntryId { index, term },
                entries: EntryRuns::empty_at(index.next()),
                commit_index: LogIndex::ZERO,
                voters: None,
            };
            self.send(to, Message::AppendRequest(request));
        }
    }

    /// Handles a rejection in the current term of an index above the end of the log.
    pub(super) fn handle_confirmation_response(&mut self, from: NodeId, marker: LogIndex) {
        let State::Leader(leading) = &mut self.state else {
            return;
        };
        let rounds = leading.rounds.as_deref_mut();
        if let Some(rounds) = rounds.filter(|one| one.is_in_flight() && one.marker() == marker)
            && !rounds.responded.contains(&from)
        {
            rounds.responded.push(from);
            if self.complete_round() {
                self.send_confirmation_requests();
            }
        }
    }

    /// Ends the round in flight if a majority has responded; returns whether it did.
    pub(super) fn complete_round(&mut self) -> bool {
        let State::Leader(leading) = &mut self.state else {
            return false;
        };
        let Some(rounds) = leading.rounds.as_deref_mut() else {
            return false;
        };
        let has_responded = |node| Some(node == self.node || rounds.responded.contains(&node));
        let is_complete = rounds.is_in_flight()
            && vote_result(&self.voters.current().set, has_responded) == VoteResult::Won;
        if is_complete {
            rounds.confirmed += 1;
            rounds.responded.clear();
        }
        is_complete
    }
}
