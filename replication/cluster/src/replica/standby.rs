//! The second of two nodes as a learner, and the takeover of a group whose majority is lost.

use replication::Role;

use super::Replica;
use crate::host::{Event, Host, Members};

impl<H: Host> Replica<H> {
    /// The wanted members, with a standby among the learners unless it is the only one.
    pub(super) fn wanted_with_standby(&self) -> Members {
        let mut wanted = self.wanted.borrow().clone();
        let mut voters = wanted.voters.iter();
        let standby = voters.position(|node| self.shared.is_standby(*node));
        if let Some(position) = standby.filter(|_| wanted.voters.len() > 1) {
            let standby = wanted.voters.remove(position);
            wanted.learners.push(standby);
        }
        wanted
    }

    pub(crate) fn handle_roles_changed(&self) {
        if !self.is_stopped() {
            self.emit(Event::StatusChanged);
            self.maintain();
        }
    }

    /// Takes the next step to make this replica the only member of its group, without asking the
    /// others. Returns whether that is done and durable; call it again until then.
    ///
    /// Whatever only the others hold is lost. The caller must have cut all links to them, for ever.
    pub fn force_sole_voter(&self) -> bool {
        let (is_alone, is_committed) = {
            let raft = self.raft.borrow();
            let (voters, leads) = (raft.voters(), raft.role() == Role::Leader);
            let is_alone = voters.set.is_sole_voter(raft.node()) && !raft.is_abstaining();
            (is_alone, leads && voters.index <= raft.commit_index())
        };
        if is_alone {
            return is_committed && self.leadership.get().is_some();
        }
        if self.is_stopped() || self.writes.borrow().is_some() {
            return false;
        }
        // The lost nodes may have had a newer catalog, and a log start beyond the end of this log.
        self.voters_version.set(self.shared.catalog_version.get());
        self.trimming.limit_start(self.log.log_end_offset());
        self.raft.borrow_mut().handle_force_sole_voter();
        self.drive();
        false
    }
}
