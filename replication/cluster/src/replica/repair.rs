//! Repair of a log that has failed, by a copy from the leader.
//!
//! The failed replica resigns and tells the other members. It stores no entries and never stands
//! for election, but it still votes, so that a healthy replica can lead even if it is the only one.
//! The old log stays until the whole copy is on the disk. If none comes or fits, see `patch`.
//!
//! Invariants
//! 1. The copy covers every entry that the failed replica has acknowledged.
//! 2. The copy's last entry is committed, at the latest by the install itself.
//! 3. The replica votes only for a candidate that has every committed entry it has acknowledged.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use replication::quorum::{VoteResult, vote_result};
use replication::{EntryId, InstallRequest, LogIndex, Message, NodeId, planted};
use storage::{ChangeError, IntactCache};
use storage_segments::disk::DiskError;

use super::Replica;
use super::copy_receive::{Staged, Staging};
use super::recover::{recovered, voters_version};
use crate::groups::limits::COPY_TIMEOUT;
use crate::host::{Event, Host};
use crate::message::GroupMessage;

/// The state of a replica whose log has failed.
pub(super) struct Repair<H: Host> {
    /// Recovery found the corruption, so the log may have been longer than it is now.
    is_end_unknown: Cell<bool>,
    /// The copy is replacing the log. The term must not change meanwhile.
    pub(super) is_installing: Cell<bool>,
    pub(super) is_patching: Cell<bool>,
    pub(super) is_comparing: Cell<bool>,
    pub(super) has_spare: Cell<bool>,
    /// A copy has filled the disk, so the next one is refused.
    pub(super) has_copy_overflowed: Cell<bool>,
    /// `None` while a request for batches is served.
    pub(super) intact: RefCell<Option<IntactCache<H::Disk>>>,
    /// The nodes that an earlier patch has waited for in vain, while they stay down.
    pub(super) absent: RefCell<Vec<NodeId>>,
    /// The nodes that have none of the lost records, and since when they were up.
    pub(super) compared: RefCell<Vec<(NodeId, Option<Duration>)>>,
}

impl<H: Host> Repair<H> {
    pub(super) fn new(is_end_unknown: bool) -> Self {
        Self {
            is_end_unknown: Cell::new(is_end_unknown),
            is_installing: Cell::new(false),
            is_patching: Cell::new(false),
            is_comparing: Cell::new(false),
            has_spare: Cell::new(false),
            has_copy_overflowed: Cell::new(false),
            intact: RefCell::new(Some(IntactCache::default())),
            absent: RefCell::default(),
            compared: RefCell::default(),
        }
    }
}

impl<H: Host> Replica<H> {
    /// Whether the log has failed and a leader on another node may replace it.
    pub fn awaits_repair(&self) -> bool {
        self.is_stopped() && !self.is_closed.get()
    }

    /// Only a voter's log is sure to be complete, so a learner only patches a sole voter. But
    /// a suspect founder may have lost the entry that gave the others their votes.
    pub(super) fn update_repairable(&self) {
        let raft = self.raft.borrow();
        let is_sole_voter = raft.voters().set.is_sole_voter(raft.node());
        let wanted = self.wanted.borrow();
        let may_have_voters =
            raft.is_suspect() && wanted.voters.iter().any(|node| *node != raft.node());
        // A running controller works from memory, and must not halt for a standby that is down.
        let can_wait = !self.is_kept_whole
            || self.leadership.get().is_none()
            || raft.peers().any(|peer| self.shared.is_up(peer.node));
        let is_patched = self.has_peers.get() && self.log.may_lose_records() && can_wait;
        self.log.set_repairable(
            !is_sole_voter || raft.is_abstaining() || may_have_voters || is_patched,
        );
        if self.shared.settings.is_clustered {
            self.log
                .set_steps_over_damage(!self.has_peers.get() && self.may_lose_records());
        }
    }

    /// Responds to anything but a part of a copy.
    pub(super) fn handle_while_stopped(&self, from: NodeId, message: GroupMessage) {
        if message == GroupMessage::Failed {
            return self.handle_sender_failed(from);
        }
        if let GroupMessage::Raft { message, .. } = message
            && self.awaits_repair()
            && !self.repair.is_installing.get()
            && let Some(message) = self.admit_while_failed(from, message)
        {
            self.step(from, message);
            self.drive_while_failed();
        }
        self.send_control(from, GroupMessage::Failed);
    }

    /// Raft gets only elections, and the heartbeats whose responses keep a leader in office.
    fn admit_while_failed(&self, from: NodeId, mut message: Message) -> Option<Message> {
        match &mut message {
            Message::Heartbeat { commit_index, .. } => *commit_index = LogIndex::ZERO,
            Message::PreVoteRequest { last, .. } | Message::VoteRequest { last, .. } => {
                if self.is_only_other_voter(from) {
                    // Nothing was committed without it, whatever this log holds beyond that.
                    *last = self.raft.borrow().log().last();
                } else if self.repair.is_end_unknown.get() && !planted!(VotesWithLostEntries) {
                    return None;
                }
            }
            Message::PreVoteResponse { .. }
            | Message::VoteResponse { .. }
            | Message::AppendRequest(_)
            | Message::AppendResponse { .. }
            | Message::HeartbeatResponse { .. }
            | Message::TimeoutNow { .. }
            | Message::InstallRequest(_)
            | Message::Sleep { .. } => return None,
        }
        Some(message)
    }

    fn is_only_other_voter(&self, node: NodeId) -> bool {
        let raft = self.raft.borrow();
        let set = &raft.voters().set;
        let is_pair = set.voters().len() == 2 && !set.is_joint();
        is_pair && set.is_voter(node) && set.is_voter(raft.node())
    }

    /// Stores term and vote and sends the responses. Raft's orders for the log are dropped.
    pub(super) fn drive_while_failed(&self) {
        while self.awaits_repair() {
            let Some(output) = self.raft.borrow_mut().poll_output() else {
                return;
            };
            if let Some(hard_state) = output.hard_state {
                self.store_hard_state(hard_state);
            }
            for envelope in output.messages {
                if matches!(
                    envelope.message,
                    Message::PreVoteResponse { .. }
                        | Message::VoteResponse { .. }
                        | Message::HeartbeatResponse { .. }
                ) {
                    self.send(envelope.to, envelope.message);
                }
            }
        }
    }

    /// On the leader: the last index of a copy that repairs `to`. That replica may have
    /// acknowledged the whole log, so the copy waits until all of it is committed, or would be by
    /// the copy itself.
    pub(super) async fn repair_end(&self, to: NodeId, is_needed: impl Fn() -> bool) -> Option<u64> {
        if planted!(RepairEndsAtCommit) {
            return Some(self.applied_index.get());
        }
        let (last_index, is_quorum) = {
            let raft = self.raft.borrow();
            let holds = |node| Some(node == to || node == raft.node());
            let is_quorum = vote_result(&raft.voters().set, holds) == VoteResult::Won;
            (raft.log().last_index(), is_quorum)
        };
        let is_safe = || {
            if self.is_witness_replica(to) {
                // Its copy has no batches, so the data nodes must have them all.
                return self.witness_floor() >= last_index.0;
            }
            self.applied_index.get() >= last_index.0
                || is_quorum && self.raft.borrow().log().persisted_index() >= last_index
        };
        let is_decided = || is_safe() || !is_needed();
        self.changed
            .until_timeout(&self.shared.clock, COPY_TIMEOUT, is_decided)
            .await;
        (is_needed() && is_safe()).then(|| last_index.0.max(self.applied_index.get()))
    }

    /// Whether the log has this entry but has not flushed it. A repair copy that reaches a healthy
    /// replica must not make such an entry count as committed.
    pub(super) fn is_unflushed(&self, entry: EntryId) -> bool {
        let raft = self.raft.borrow();
        let log = raft.log();
        entry.index > log.persisted_index().max(raft.commit_index())
            && log.term_at(entry.index) == Some(entry.term)
    }

    pub(super) fn has_space_for_copy(&self) -> bool {
        let fits = self.log.size_bytes() <= self.engine.disk_budget().available_bytes();
        self.is_witness() || fits && !self.repair.has_copy_overflowed.get()
    }

    /// Whether a copy is refused, because it does not fit beside the halted log.
    pub(super) fn is_patched_instead(&self) -> bool {
        self.log.is_patchable() && !self.has_space_for_copy()
    }

    /// Adds batches to a copy. If both versions do not fit and the corrupt log cannot be patched,
    /// as when an older release has begun to delete it, it gives up the segments that the copy has
    /// reached.
    pub(super) async fn stage(
        &self,
        staging: &mut Staging<H>,
        batches: Bytes,
    ) -> Result<(), ChangeError> {
        loop {
            let staged = staging.append(batches.clone()).await;
            if !matches!(staged, Err(ChangeError::Disk(DiskError::Full { .. }))) {
                return staged.inspect(|()| self.record_received_losses(&batches));
            }
            self.repair.has_copy_overflowed.set(self.log.is_patchable());
            let reached = staging.next_offset().max(self.log.log_start_offset());
            if self.is_patched_instead() || !self.log.remove_halted_segment(reached).await? {
                return staged;
            }
        }
    }

    /// Replaces the failed log with a complete copy, and rejoins the group.
    pub(super) async fn repair(
        &self,
        from: NodeId,
        request: InstallRequest,
        staged: Staged<H>,
    ) -> Result<(), String> {
        let Staged {
            staging,
            mut manifest,
        } = staged;
        let is_idle = || !self.trimming.is_compacting.get() && self.writes.borrow().is_none();
        self.changed.until(is_idle).await;
        if !self.accepts_repair(from, &request) {
            staging.discard().await;
            return Err("the copy is out of date".to_owned());
        }
        manifest.raise_log_start(self.log.log_start_offset());
        self.repair.is_installing.set(true);
        let finished = staging.finish(&manifest).await;
        self.repair.is_installing.set(false);
        finished.map_err(|error| error.to_string())?;
        self.resume(from, request)
    }

    /// Whether the sender still leads, and its copy is at least as recent as the failed log.
    fn accepts_repair(&self, from: NodeId, request: &InstallRequest) -> bool {
        if !self.awaits_repair() {
            return false;
        }
        let (term, commit_index) = (request.term, LogIndex::ZERO);
        self.step(from, Message::Heartbeat { term, commit_index });
        self.drive_while_failed();
        let raft = self.raft.borrow();
        let (copied, own) = (request.before, raft.log().last());
        let is_recent = (copied.term, copied.index) >= (own.term, own.index);
        raft.term() == term
            && raft.leader() == Some(from)
            && (is_recent || planted!(RepairEndsAtCommit))
    }

    /// Gives Raft the installed log, and acknowledges it.
    fn resume(&self, from: NodeId, request: InstallRequest) -> Result<(), String> {
        self.adopt_repaired_log()?;
        self.emit(Event::Repaired);
        self.step(from, Message::InstallRequest(request));
        self.drive();
        Ok(())
    }

    /// Restarts Raft on the repaired log, as a follower.
    pub(super) fn adopt_repaired_log(&self) -> Result<(), String> {
        // Until Raft knows the new log, it would vote by the old one.
        self.repair.is_end_unknown.set(true);
        if self.is_closed.get() || self.log.failure().is_some() {
            return Err("the new log has failed".to_owned());
        }
        let installed = recovered(&self.shared, &self.log, &self.founders);
        let installed = installed.map_err(|error| error.to_string())?;
        let now = self.shared.now();
        let replaced = self.raft.borrow_mut().handle_install_failed(now, installed);
        replaced.map_err(|error| error.to_string())?;
        self.repair.is_end_unknown.set(false);
        self.failure.replace(None);
        let version = self.log.with_side_table(voters_version);
        self.voters_version
            .set(self.voters_version.get().max(version));
        self.repair.has_copy_overflowed.set(false);
        self.repair.compared.take();
        self.close_intact_file();
        self.follow_members();
        Ok(())
    }
}
