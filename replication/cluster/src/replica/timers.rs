//! Time and liveness: ticks, sleep, and peers that go down, come up or fail.

use std::time::Duration;

use replication::quorum::{VoteResult, vote_result};
use replication::{LogIndex, Message, NodeId, Role, planted};

use super::Replica;
use crate::groups::limits::{FAILOVER_STAGGER, REJOIN_DELAY, STARTUP_STAGGER};
use crate::host::Host;
use crate::message::GroupMessage;

impl<H: Host> Replica<H> {
    /// A follower that a move has made the only replica needs its election timer: the old leader's
    /// request to take over may be lost.
    pub(super) fn uses_timers(&self) -> bool {
        self.has_peers.get() || self.raft.borrow().role() == Role::Follower
    }

    /// Asks for ticks if Raft has a timer or writes wait.
    pub(super) fn schedule(&self) {
        if self.is_listed.get() || !self.uses_timers() || self.is_stopped() {
            return;
        }
        if self.raft.borrow().next_deadline().is_some() || self.writes.borrow().is_some() {
            self.is_listed.set(true);
            self.shared.add_awake(self.this.clone());
        }
    }

    /// Starts the timers. A leader's next heartbeat carries its log start and floor.
    pub(super) fn wake(&self) {
        self.raft.borrow_mut().handle_wake(self.shared.now());
        self.drive();
    }

    pub(crate) fn tick(&self) {
        self.is_listed.set(false);
        if self.is_stopped() {
            return;
        }
        self.detach_writes();
        self.maintain();
        self.run_raft_timers();
    }

    fn run_raft_timers(&self) {
        let now = self.shared.now();
        let mut raft = self.raft.borrow_mut();
        let is_due = raft.next_deadline().is_some_and(|deadline| deadline <= now);
        if is_due && raft.role() == Role::Leader {
            let is_up = |node| {
                self.shared.is_up(node)
                    && self.with_follower(node, |follower| follower.has_failed) == Some(false)
            };
            let lacks_log_start = |node| is_up(node) && !self.has_confirmed_log_start(node);
            let may_sleep = self.leadership.get().is_some()
                && !raft.peers().any(|peer| lacks_log_start(peer.node));
            if !may_sleep || !raft.handle_idle(is_up) {
                raft.handle_timeout(now);
            }
        } else if is_due && !self.shared.is_draining.get() {
            raft.handle_timeout(now);
        }
        drop(raft);
        self.drive();
    }

    /// The duties that are rare, and also concern groups that sleep.
    pub(crate) fn sweep(&self) {
        self.expire_copy();
        self.sweep_repair();
        if self.is_stopped() {
            return self.announce_failure();
        }
        self.sweep_witness();
        let floor = self.trimming.floor.get();
        self.maintain();
        if self.has_peers.get() && self.trimming.floor.get() > floor {
            self.wake();
        }
        self.bound_side_table();
    }

    pub(crate) fn handle_peer_up(&self, node: NodeId) {
        self.request_reports();
        if !self.concerns(node) {
            return;
        }
        if self.is_stopped() {
            return self.announce_failure();
        }
        if self.leading.borrow().is_some() {
            // After a restart its log may work again, or have space.
            let progress = self.raft.borrow().peers().find(|peer| peer.node == node);
            let matched = progress.map_or(LogIndex::ZERO, |peer| peer.match_index);
            self.with_follower(node, |one| {
                (one.has_failed, one.is_full) = (false, false);
                one.acknowledged = one.acknowledged.max(matched);
            });
            if !planted!(SleepsThroughPeerReturn) {
                self.raft.borrow_mut().handle_peer_returned(node);
                self.wake();
            }
        } else if self.leader().is_none() {
            self.expect_leader();
        }
    }

    pub(crate) fn handle_peer_down(&self, node: NodeId) {
        if self.concerns(node) && !self.is_stopped() {
            self.handle_member_lost(node);
        }
    }

    pub(super) fn handle_peer_failed(&self, node: NodeId) {
        let had_failed = self.with_follower(node, |follower| {
            std::mem::replace(&mut follower.has_failed, true)
        });
        if had_failed != Some(true) {
            self.handle_member_lost(node);
        }
        if had_failed.is_some() {
            self.stop_sending(node);
            self.start_copy(node);
        }
    }

    fn handle_member_lost(&self, node: NodeId) {
        if self.leading.borrow().is_some() {
            self.stop_sending(node);
            // Awake, the leader steps down if it has lost its quorum.
            self.wake();
            self.maintain();
            self.wake_unheard_voters();
        } else if self.leader() == Some(node) {
            let delay =
                FAILOVER_STAGGER * self.rank(|other| other != node && self.shared.is_up(other));
            self.stand_after(delay);
        }
    }

    /// A leader that no longer hears a quorum is about to step down. If only that direction has
    /// failed, its followers see it up and would sleep on without a leader.
    fn wake_unheard_voters(&self) {
        let raft = self.raft.borrow();
        let is_heard = |node| node == raft.node() || self.shared.is_up(node);
        let set = &raft.voters().set;
        if raft.role() != Role::Leader
            || vote_result(set, |node| Some(is_heard(node))) == VoteResult::Won
            || planted!(DeafLeaderStaysSilent)
        {
            return;
        }
        for node in set.members().into_iter().filter(|node| !is_heard(*node)) {
            let message = Message::Heartbeat {
                term: raft.term(),
                commit_index: LogIndex::ZERO,
            };
            let state = self.sender_state(node);
            self.shared
                .queue_control(node, self.header(GroupMessage::Raft { message, state }));
        }
    }

    /// Shortens the wait of a replica that knows no leader, most for the preferred one.
    pub(super) fn expect_leader(&self) {
        let delay = match self.term() {
            0 => STARTUP_STAGGER * self.rank(|_| true),
            _ => REJOIN_DELAY + STARTUP_STAGGER * self.rank(|other| self.shared.is_up(other)),
        };
        self.stand_after(delay);
    }

    pub(super) fn stand_after(&self, delay: Duration) {
        let now = self.shared.now();
        self.raft.borrow_mut().handle_leader_lost(now, delay);
        self.run_raft_timers();
    }

    /// How many of the wanted voters that `counts` are preferred to this one. A witness is last.
    fn rank(&self, counts: impl Fn(NodeId) -> bool) -> u32 {
        let wanted = self.wanted.borrow();
        let own = self.shared.settings.node;
        let data_nodes = wanted.voters.iter();
        let data_nodes = data_nodes.filter(|node| !self.shared.is_witness(**node));
        let preferred = data_nodes.take_while(|node| **node != own);
        let count = preferred.filter(|node| counts(**node)).count();
        u32::try_from(count).unwrap_or(0)
    }

    fn concerns(&self, node: NodeId) -> bool {
        let raft = self.raft.borrow();
        raft.voters().set.is_member(node) || raft.leader() == Some(node)
    }

    /// Tells the other members that this replica has failed. They may sleep, and its node is up.
    pub(super) fn announce_failure(&self) {
        let mut members = self.raft.borrow().voters().set.members();
        if !planted!(FailureReportedToOldMembers) {
            // The log may be from before the leader was a member.
            members.extend(&self.wanted.borrow().voters);
            members.sort_unstable();
            members.dedup();
        }
        let own = self.shared.settings.node;
        for node in members.into_iter().filter(|node| *node != own) {
            self.send_control(node, GroupMessage::Failed);
        }
    }
}
