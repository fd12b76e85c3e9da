//! The second of two nodes as a learner, and the takeover of a group whose majority is lost.

use replication::{NodeId, Role};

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

    /// Goes on alone if the voters are this replica and `lost`, which never returns.
    ///
    /// Nothing is lost: both of two voters have every committed entry, and `lost` can neither
    /// commit nor change the voters without this replica. An abstaining one may have had an earlier
    /// log, so its voter set proves nothing.
    pub fn continue_without(&self, lost: NodeId) {
        let is_pair = {
            let raft = self.raft.borrow();
            let (set, own) = (&raft.voters().set, raft.node());
            let is_both = own != lost && set.is_voter(own) && set.is_voter(lost);
            is_both && set.voters().len() == 2 && !set.is_joint() && !raft.is_abstaining()
        };
        // A suspect one first learns whether the voter set has changed.
        if !is_pair || self.is_stopped() || self.raft.borrow().is_suspect() {
            return;
        }
        if self.shared.may_warn() {
            tracing::warn!(
                partition = ?self, replaced = lost.0,
                "the other of two replicas was replaced; this one has the only copy until the \
                 replacement has caught up"
            );
        }
        self.force_sole_voter();
    }

    /// Takes the next step to make this replica the only member of its group, without asking the
    /// others. Returns whether that is done and durable; call it again until then.
    ///
    /// Whatever only the others hold is lost. The caller must have cut all links to them, for ever.
    pub fn force_sole_voter(&self) -> bool {
        let (is_alone, is_committed) = {
            let raft = self.raft.borrow();
            let (voters, leads) = (raft.voters(), raft.role() == Role::Leader);
            let is_alone = voters.set.is_sole_voter(raft.node())
                && !raft.is_abstaining()
                && !raft.is_suspect();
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
        self.end_suspicion();
        self.raft.borrow_mut().handle_force_sole_voter();
        self.drive();
        false
    }
}
