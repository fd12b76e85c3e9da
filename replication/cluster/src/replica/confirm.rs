//! Confirmation of a leadership, for whoever responds from the leader's memory.

use std::rc::Rc;

use replication::planted;

use super::Replica;
use crate::groups::shared::Shared;
use crate::host::{Host, Leadership, Refusal};

/// Election timeouts that a confirmation may take. A leader that hears no majority steps down
/// within two; one whose followers wait for a repair stays in office and is never confirmed.
const ELECTION_TIMEOUTS_MAX: u64 = 2;

impl<H: Host> Replica<H> {
    /// Resolves when a majority has confirmed that `leadership` lasted until this call. Whatever
    /// the caller knew of the log by then includes every write that any leader had acknowledged.
    ///
    /// The requests leave at the call, and concurrent calls share them. Without peers the future is
    /// ready at once.
    ///
    /// # Errors
    /// [`Refusal::NotLeader`]: the leadership is over, or no majority has responded in time.
    pub fn confirm_leadership(
        self: &Rc<Self>,
        leadership: Leadership,
    ) -> impl Future<Output = Result<(), Refusal>> + use<H> {
        let round = self.start_confirmation(leadership);
        let this = Rc::clone(self);
        async move {
            let round = round.ok_or(Refusal::NotLeader)?;
            if round == 0 {
                return Ok(());
            }
            let is_deposed = || !this.is_leader_in(leadership.term);
            let is_decided = || is_deposed() || this.raft.borrow().confirmed_round() >= round;
            let timeout_ms = u64::from(this.shared.settings.election_timeout_ms);
            let timeout = std::time::Duration::from_millis(ELECTION_TIMEOUTS_MAX * timeout_ms);
            let decided = (this.changed).until_timeout(&this.shared.clock, timeout, is_decided);
            match decided.await && !is_deposed() {
                true => Ok(()),
                false => Err(Refusal::NotLeader),
            }
        }
    }

    /// The round to wait for; 0 if there is nobody to ask.
    fn start_confirmation(&self, leadership: Leadership) -> Option<u64> {
        if !self.is_serving(leadership) {
            return None;
        }
        if !self.has_peers.get() || planted!(AnswersAfterDeposed) {
            return Some(0);
        }
        let now = self.shared.now();
        let round = self.raft.borrow_mut().handle_confirm_leadership(now);
        self.drive();
        round
    }

    /// Whether `leadership` lasts, as far as this node knows. An only replica has no successor, so
    /// it also serves after its log has failed.
    pub fn is_serving(&self, leadership: Leadership) -> bool {
        match self.leadership.get() {
            Some(current) => current == leadership,
            None => !self.has_peers.get() && !self.is_closed.get() && self.failure().is_some(),
        }
    }

    pub(crate) fn shared(&self) -> &Shared<H> {
        &self.shared
    }
}
