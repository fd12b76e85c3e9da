//! Taking over a group whose majority is lost for good.
//!
//! What it is        an election that needs no other vote, followed by a voter set of this node.
//! What it is not    safe: entries that only the others held are lost, and the owner must keep the
//!                   others away from this node for ever.
//! Source            etcd's `--force-new-cluster`.

use super::{NEVER, Raft, State, Votes};
use crate::limits::TERM_MAX;
use crate::{LogIndex, Term};

/// Terms that are skipped. Clients may have seen terms of the lost majority that this node has not,
/// and they ignore a leader of an older one.
const SKIPPED_TERMS: u64 = 1_000;

impl Raft {
    /// Makes this node the leader and the only member, once its new term is persisted. All entries
    /// in its log become committed. It does nothing while an earlier call is in progress.
    pub fn handle_force_sole_voter(&mut self) {
        if self.is_forced() {
            return;
        }
        (self.is_asleep, self.is_abstaining) = (false, false);
        self.verified_index = LogIndex::ZERO;
        self.vote_response_due = false;
        self.append_response_due = false;
        let term = Term((self.hard_state.term.0 + SKIPPED_TERMS).min(TERM_MAX));
        self.set_hard_state(term, Some(self.node));
        let candidate = State::Candidate {
            votes: Votes::default(),
            transfer: false,
            is_forced: true,
        };
        self.set_state(candidate, None);
        self.election_deadline = NEVER;
    }

    pub(super) fn is_forced(&self) -> bool {
        matches!(
            self.state,
            State::Candidate {
                is_forced: true,
                ..
            }
        )
    }
}
