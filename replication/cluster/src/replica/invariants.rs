//! What must hold of a replica whenever none of its tasks is running.
//!
//! The simulator checks this after every event. What must hold across nodes is in its model.

use replication::{Raft, Role};
use storage_journal::side_table::SideTable;

use super::recover::stored_term;
use super::{Replica, has_peers};
use crate::host::Host;

impl<H: Host> Replica<H> {
    /// Asserts Raft's invariants, and those that join Raft to the log:
    ///
    /// * `[replica log]` Unless writes are queued, the log ends with Raft's last entry.
    /// * `[replica commit]` The high watermark is the end of the committed entries in the log.
    /// * `[replica leadership]` A leadership lasts only while Raft leads in its term.
    /// * `[replica waiters]` Appends wait only during a leadership, in order, for entries that are
    ///   in the log and not yet committed.
    /// * `[replica followers]` A leader has one follower for each of Raft's peers.
    /// * `[replica timers]` A replica gets ticks while Raft has a timer.
    ///
    /// # Panics
    /// If one is broken, with its name. Not to be called from an observer or a waiter.
    pub fn check_invariants(&self) {
        let raft = self.raft.borrow();
        raft.check_invariants();
        self.check_leadership_state(&raft);
        self.check_waiters();
        if self.is_closed.get() || self.failure().is_some() {
            return;
        }
        self.check_log(&raft);
        self.check_commit(&raft);
        self.check_followers(&raft);
        assert!(
            self.is_listed.get() || !self.uses_timers() || raft.next_deadline().is_none(),
            "[replica timers] {self:?}: Raft has a deadline and gets no ticks"
        );
    }

    fn check_log(&self, raft: &Raft) {
        if self.writes.borrow().is_some() {
            return;
        }
        let last = raft.log().last();
        let term = self.log.with_side_table(SideTable::last_term).unwrap_or(0);
        let index = self.log.next_index() - 1;
        assert!(
            (index, term) == (last.index.0, stored_term(last.term)),
            "[replica log] {self:?}: the log ends with {index}/{term}, Raft with {last}"
        );
    }

    fn check_commit(&self, raft: &Raft) {
        let (applied, last) = (self.applied_index.get(), self.log.next_index() - 1);
        assert!(
            applied <= last,
            "[replica commit] {self:?}: index {applied} is applied, the log ends at {last}"
        );
        if self.is_log_diverged() {
            return;
        }
        let committed = raft.commit_index().0.min(last);
        assert!(
            applied >= committed,
            "[replica commit] {self:?}: index {committed} is committed, {applied} is applied"
        );
        // Below the dense start, indexes no longer map to offsets.
        if applied + 1 >= self.log.dense_start() {
            let end = self.end_offset_of(applied).max(self.log.log_start_offset());
            let high_watermark = self.high_watermark();
            assert!(
                high_watermark == end,
                "[replica commit] {self:?}: the high watermark is {high_watermark}, not {end}"
            );
        }
    }

    fn check_leadership_state(&self, raft: &Raft) {
        let Some(leadership) = self.leadership.get() else {
            return;
        };
        assert!(
            self.is_leader_in(leadership.term)
                && leadership.own_offset <= self.log.log_end_offset(),
            "[replica leadership] {self:?}: {leadership:?} as {:?} in term {}",
            raft.role(),
            raft.term()
        );
    }

    fn check_waiters(&self) {
        let waiters = self.waiters.borrow();
        let (Some(first), Some(last)) = (waiters.front(), waiters.back()) else {
            return;
        };
        assert!(
            self.leadership.get().is_some(),
            "[replica waiters] {self:?}: {} appends wait without a leadership",
            waiters.len()
        );
        let (applied, next) = (self.applied_index.get(), self.log.next_index());
        let indexes = || waiters.iter().map(|one| one.last_index);
        assert!(
            indexes().is_sorted()
                && last.last_index < next
                && (first.last_index > applied || first.copies > 1),
            "[replica waiters] {self:?}: appends wait for {:?}; {applied} is applied, {next} next",
            indexes().collect::<Vec<_>>()
        );
    }

    fn check_followers(&self, raft: &Raft) {
        let leading = self.leading.borrow();
        let leads = raft.role() == Role::Leader && has_peers(raft);
        assert!(
            self.has_peers.get() == has_peers(raft) && leading.is_some() == leads,
            "[replica followers] {self:?}: out of step with Raft, a {:?} of {:?}",
            raft.role(),
            raft.voters()
        );
        let Some(leading) = leading.as_ref() else {
            return;
        };
        let followers = || leading.followers.iter().map(|one| one.node);
        assert!(
            followers().count() == raft.peers().count()
                && raft
                    .peers()
                    .all(|peer| followers().any(|node| node == peer.node)),
            "[replica followers] {self:?}: {:?} follow, the members are {:?}",
            followers().collect::<Vec<_>>(),
            raft.voters()
        );
        for follower in leading.followers.iter().filter(|one| one.is_queued) {
            assert!(
                self.shared.is_queued(follower.node, &self.this),
                "[replica followers] {self:?}: the link to {:?} has lost its turn",
                follower.node
            );
        }
    }

    /// Whether the replica believes that it gets the next tick.
    pub(crate) fn is_listed(&self) -> bool {
        self.is_listed.get()
    }
}
