//! One replica of a partition: a Raft group joined to a log.
//!
//! Invariants, most of which [`Replica::check_invariants`] asserts
//! 1. The log, with the queued writes applied, is what Raft believes it to be.
//! 2. The high watermark only rises, and covers only committed entries that are in the log.
//! 3. Every append that reached the log gets one outcome. Waiters belong to the current leadership.
//! 4. From its dense start on, a log has no holes. Older entries travel only as a copy.
//! 5. No `RefCell` is borrowed while the host or the observer is called.
//!
//! Reading order: this file, `propose`, `send`, `receive`, `write`, `lead`, `moving`, `trim`,
//! `copy_send`, `copy_receive`, `repair`, `patch`, `exchange`, `refill`, `spare`,
//! `suspect`, `transactions`.

mod confirm;
mod copy_receive;
mod copy_send;
mod exchange;
mod invariants;
mod lead;
mod moving;
mod patch;
mod propose;
mod receive;
mod recover;
mod refill;
mod repair;
mod send;
mod spare;
mod standby;
mod suspect;
mod tiered;
mod timers;
mod transactions;
mod trim;
mod witness;
mod write;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use replication::{LogIndex, NodeId, Output, Raft, Role, SideEntry, SideEntryKind, Term, planted};
use storage::{AppendError, Engine, Entry, PartitionLog};
use storage_journal::flush::Urgency;
use storage_journal::options::LogConfig;
use storage_journal::side_table::SideKind;
use storage_segments::notify::Changes;

use self::copy_receive::{Receiving, Staged};
pub use self::exchange::{BatchRequest, NoResponse};
use self::lead::Leading;
pub use self::moving::{CopyProgress, voters_version};
use self::propose::Waiting;
pub use self::propose::{Admission, Conditions};
pub use self::recover::OpenError;
use self::recover::stored_term;
use self::repair::Repair;
pub use self::spare::SpareLogs;
use self::suspect::Suspect;
pub use self::suspect::SuspectStatus;
pub use self::tiered::tiered_note;
use self::transactions::Grants;
pub use self::transactions::{CommittedMarker, GrantTicket, MarkerAppend};
use self::trim::Trimming;
pub use self::trim::{CompactionPermit, DeleteError};
use self::write::{Write, Writes};
use crate::groups::GroupStats;
use crate::groups::limits::WITNESS_SEGMENT_BYTES;
use crate::groups::shared::Shared;
use crate::host::{Event, GroupOptions, Host, Leadership, Members, Observer, Refusal};
use crate::message::{StoredVoters, encode_side};

type Log<H> = PartitionLog<<H as Host>::Disk, <H as Host>::Clock>;

/// One replica; it lives on one shard.
pub struct Replica<H: Host> {
    this: Weak<Self>,
    shared: Rc<Shared<H>>,
    engine: Engine<H::Disk, H::Clock>,
    log: Log<H>,
    observer: RefCell<Option<Weak<dyn Observer>>>,
    raft: RefCell<Raft>,
    log_config: RefCell<LogConfig>,
    /// The voters of a log that holds no voter set.
    founders: Box<[NodeId]>,
    wanted: RefCell<Members>,
    /// The highest catalog version in any voter set that this replica has seen.
    voters_version: Cell<u64>,
    announces_commit: bool,
    is_kept_whole: bool,
    /// The voter set in force has a member other than this node.
    has_peers: Cell<bool>,
    /// Nothing is replicated before this index is flushed. Entries below it may have been committed
    /// without a flush, while the group had no other member.
    shared_from: Cell<u64>,
    /// Last committed index that is in the log.
    applied_index: Cell<u64>,
    high_watermark: Cell<i64>,
    leadership: Cell<Option<Leadership>>,
    /// When an append was last refused for a cause that passes.
    refused_at: Cell<Option<Duration>>,
    /// The id and the lowest sequence of an unknown producer that was refused since then.
    deferred: Cell<Option<(i64, i32)>>,
    /// The last term in which a producer's sequence had a gap that no refusal explains.
    gap_term: Cell<u32>,
    waiters: RefCell<VecDeque<Waiting<H>>>,
    /// Only in a leadership that has seen a transaction.
    grants: RefCell<Option<Box<Grants>>>,
    /// The highest commit index in any append request.
    leader_commit_index: Cell<u64>,
    /// Only while Raft leads and has peers.
    leading: RefCell<Option<Box<Leading>>>,
    /// Only while writes wait.
    writes: RefCell<Option<Box<Writes<H>>>>,
    /// Only while a copy arrives.
    receiving: RefCell<Option<Box<Receiving<H>>>>,
    trimming: Trimming,
    /// It is in the list of replicas that get ticks.
    is_listed: Cell<bool>,
    failure: RefCell<Option<Box<AppendError>>>,
    repair: Repair<H>,
    /// Only while the log may lack something that it had acknowledged.
    suspect: RefCell<Option<Box<Suspect>>>,
    is_closed: Cell<bool>,
    /// Notified after every change of state.
    changed: Changes,
}

/// What came with a message, for the output that it causes.
struct Delivery<H: Host> {
    entries: Vec<Entry>,
    urgency: Urgency,
    staged: Option<Box<Staged<H>>>,
}

impl<H: Host> Default for Delivery<H> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            urgency: Urgency::Prompt,
            staged: None,
        }
    }
}

impl<H: Host> std::fmt::Debug for Replica<H> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (topic, partition) = (self.log.name(), self.log.key().partition);
        write!(formatter, "{topic}-{partition}")
    }
}

impl<H: Host> Replica<H> {
    pub(crate) fn open(
        shared: &Rc<Shared<H>>,
        engine: &Engine<H::Disk, H::Clock>,
        log: Log<H>,
        options: GroupOptions,
    ) -> Result<Rc<Self>, OpenError> {
        let raft = recover::raft(shared, &log, &options)?;
        Ok(Rc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            shared: Rc::clone(shared),
            engine: engine.clone(),
            observer: RefCell::new(None),
            log_config: RefCell::new(options.log_config),
            founders: options.founders.into(),
            wanted: RefCell::new(options.wanted),
            voters_version: Cell::new(log.with_side_table(recover::voters_version)),
            announces_commit: options.announces_commit,
            is_kept_whole: options.is_kept_whole,
            has_peers: Cell::new(has_peers(&raft)),
            shared_from: Cell::new(0),
            raft: RefCell::new(raft),
            applied_index: Cell::new(0),
            high_watermark: Cell::new(log.log_start_offset()),
            leadership: Cell::new(None),
            refused_at: Cell::new(None),
            deferred: Cell::new(None),
            gap_term: Cell::new(0),
            // Not the four of a first push: most partitions never have more than one.
            waiters: RefCell::new(VecDeque::with_capacity(1)),
            grants: RefCell::new(None),
            leader_commit_index: Cell::new(0),
            leading: RefCell::new(None),
            writes: RefCell::new(None),
            receiving: RefCell::new(None),
            trimming: Trimming::default(),
            is_listed: Cell::new(false),
            failure: RefCell::new(None),
            repair: Repair::new(log.failure().is_some()),
            suspect: RefCell::new(None),
            is_closed: Cell::new(false),
            changed: Changes::default(),
            log,
        }))
    }

    /// Takes part in the group from now on.
    pub(crate) fn start(&self, observer: Weak<dyn Observer>) {
        self.apply_log_config();
        self.update_repairable();
        self.start_survey();
        if self.has_peers.get() {
            match self.log.failure() {
                Some(error) => self.fail(&error),
                None => self.expect_leader(),
            }
        }
        self.drive();
        self.set_observer(observer);
        self.start_spare();
        self.start_patch();
    }

    /// Replaces the observer, for one that is built around the replica.
    pub fn set_observer(&self, observer: Weak<dyn Observer>) {
        self.observer.replace(Some(observer));
    }

    /// Carries out what Raft asks for, then reports what has changed.
    fn drive(&self) {
        self.drive_with(&mut Delivery::default());
    }

    fn drive_with(&self, delivery: &mut Delivery<H>) {
        while !self.is_stopped() {
            let Some(output) = self.raft.borrow_mut().poll_output() else {
                break;
            };
            self.handle_output(output, delivery);
        }
        self.drive_while_failed();
        self.settle();
    }

    fn handle_output(&self, output: Output, delivery: &mut Delivery<H>) {
        let may_change_members = output.role.is_some()
            || output.install.is_some()
            || output.append.is_some()
            || !output.side_entries.is_empty();
        if may_change_members {
            // First, so that no entry of a group with peers is acknowledged before its flush.
            self.follow_members();
        }
        if let Some(hard_state) = output.hard_state {
            self.store_hard_state(hard_state);
        }
        if output.install.is_some()
            && let Some(staged) = delivery.staged.take()
        {
            self.write(Write::Install(staged));
        }
        if let Some(index) = output.truncate_from {
            self.write(Write::Truncate(index.0));
        }
        if let Some(range) = output.append {
            let entries = std::mem::take(&mut delivery.entries).into_iter();
            for entry in entries.filter(|entry| write::first_index(entry) >= range.first.0) {
                self.write_with(Write::Entry(entry), delivery.urgency);
            }
        }
        for side in output.side_entries {
            self.note_urgency(Urgency::Prompt);
            self.write(Write::Entry(self.own_side_entry(side)));
        }
        for envelope in output.messages {
            self.send(envelope.to, envelope.message);
        }
    }

    fn store_hard_state(&self, hard_state: replication::HardState) {
        let vote = hard_state.vote;
        let vote = vote.map(|node| i32::try_from(node.0).unwrap_or(i32::MAX));
        let term = stored_term(hard_state.term);
        self.engine.journal_hard_state(self.log.slot(), term, vote);
    }

    fn own_side_entry(&self, side: SideEntry) -> Entry {
        let (kind, payload) = match side.kind {
            SideEntryKind::TermStart => (SideKind::TermStart, Bytes::new()),
            SideEntryKind::Voters(set) => {
                let stored = StoredVoters {
                    set,
                    catalog_version: self.voters_version.get(),
                };
                (SideKind::VoterSet, encode_side(&stored))
            }
        };
        Entry::Side {
            index: side.id.index.0,
            term: stored_term(side.id.term),
            kind,
            payload,
        }
    }

    /// Brings what depends on the role and the voter set up to date.
    fn follow_members(&self) {
        let has_peers = has_peers(&self.raft.borrow());
        if self.has_peers.replace(has_peers) != has_peers {
            self.apply_log_config();
            if has_peers && self.log_config.borrow().flush_messages > 1 {
                self.shared_from.set(self.raft.borrow().voters().index.0);
            }
        }
        self.update_repairable();
        self.update_followers();
    }

    /// Reports what has changed. Handlers may call back, so each step updates its state first.
    fn settle(&self) {
        self.end_abstention();
        self.check_caught_up();
        let voters_index = self.raft.borrow().voters().index.0;
        let is_change_pending = || self.applied_index.get() < voters_index;
        let was_change_pending = is_change_pending();
        let is_readable = self.advance_applied();
        self.finish_waiters();
        self.update_leadership();
        if was_change_pending && !is_change_pending() && self.leadership.get().is_some() {
            self.emit(Event::StatusChanged);
        }
        if is_readable {
            self.emit(Event::Readable);
        }
        self.changed.notify();
        self.schedule();
    }

    /// Follows Raft's commit index; returns whether the high watermark rose.
    fn advance_applied(&self) -> bool {
        if self.is_log_diverged() && !planted!(CommitDuringTruncation) || self.is_stopped() {
            return false;
        }
        let commit_index = self.raft.borrow().commit_index().0;
        let index = commit_index.min(self.log.next_index() - 1);
        let before = self.applied_index.get();
        let mut is_readable = false;
        if index > before {
            self.applied_index.set(index);
            let offset = self.end_offset_of(index);
            is_readable = offset > self.high_watermark.get();
            self.high_watermark
                .set(offset.max(self.high_watermark.get()));
            self.apply_notes(before, index);
        }
        if self.has_peers.get() {
            self.log.note_commit_index(self.durable_index());
        }
        self.release_markers();
        self.follow_log_start();
        is_readable
    }

    /// The one place where an index (inclusive) becomes an end offset (exclusive).
    fn end_offset_of(&self, index: u64) -> i64 {
        let offset = self
            .log
            .with_side_table(|table| table.offset_of_index(index + 1));
        offset.min(self.log.log_end_offset())
    }

    /// Last index that is committed and flushed here.
    fn durable_index(&self) -> u64 {
        let persisted = self.raft.borrow().log().persisted_index().0;
        self.applied_index.get().min(persisted)
    }

    /// The term in which Raft leads and has committed an entry.
    fn ready_term(&self) -> Option<u32> {
        let raft = self.raft.borrow();
        let is_ready = raft.is_ready_leader()
            || planted!(ReadyBeforeFirstCommit) && raft.role() == Role::Leader;
        let may_serve = !self.is_witness() || planted!(WitnessServes);
        (is_ready && may_serve && !self.is_stopped()).then(|| stored_term(raft.term()))
    }

    fn update_leadership(&self) {
        let ready_term = self.ready_term();
        if let Some(old) = self.leadership.get()
            && Some(old.term) != ready_term
        {
            self.leadership.set(None);
            self.grants.replace(None);
            self.fail_waiters(&self.refusal());
            self.emit(Event::LeadershipLost(old));
            self.emit(Event::StatusChanged);
        }
        // Entries from its time as a follower may still wait for space.
        if self.leadership.get().is_none() && self.raft.borrow().role() == Role::Leader {
            self.log.expect_term_start();
        }
        // Records that an earlier leader has deleted are never served again.
        if let Some(term) = ready_term
            && self.leadership.get().is_none()
            && (!self.is_log_start_pending() || planted!(ServesBeforeLogStart))
        {
            self.log.expect_marker(false);
            let own_offset = self.log.log_end_offset();
            let leadership = Leadership { term, own_offset };
            self.leadership.set(Some(leadership));
            self.emit(Event::LeadershipGained(leadership));
            self.emit(Event::StatusChanged);
            self.maintain();
        }
    }

    /// Why a replica without a leadership takes no append.
    fn refusal(&self) -> Refusal {
        match self.failure() {
            _ if self.is_closed.get() => Refusal::Closed,
            // With peers, another node takes over.
            Some(error) if !self.has_peers.get() => Refusal::Log(error),
            Some(_) | None => Refusal::NotLeader,
        }
    }

    fn observer(&self) -> Option<Rc<dyn Observer>> {
        self.observer.borrow().as_ref().and_then(Weak::upgrade)
    }

    fn emit(&self, event: Event) {
        if let Some(observer) = self.observer() {
            observer.handle_event(event);
        }
    }

    fn spawn<F: Future<Output = ()> + 'static>(&self, task: impl FnOnce(Rc<Self>) -> F) {
        if let Some(this) = self.this.upgrade() {
            self.shared.host.spawn(Box::pin(task(this)));
        }
    }

    pub(crate) fn handle_persisted(&self, last_index: u64, term: u32) {
        let (index, term) = (LogIndex(last_index), Term(u64::from(term)));
        let now = self.shared.now();
        self.raft.borrow_mut().handle_persisted(now, index, term);
        self.announce_commit();
        self.drive();
    }

    pub(crate) fn handle_hard_state_persisted(&self, term: u32, vote: Option<i32>) {
        let (now, hard_state) = (self.shared.now(), recover::hard_state(term, vote));
        self.raft
            .borrow_mut()
            .handle_hard_state_persisted(now, hard_state);
        self.drive();
    }

    /// The log accepts nothing more. A replica with peers leaves its group to them until it is
    /// repaired; a sole one keeps serving what can be read.
    pub(crate) fn fail(&self, error: &AppendError) {
        // A change that a halted log refuses must not hide the cause.
        let cause = self.log.failure().filter(|_| *error == AppendError::Closed);
        let error = cause.as_ref().unwrap_or(error);
        self.failure.replace(Some(Box::new(error.clone())));
        self.fail_waiters(&self.refusal());
        self.emit(Event::Failed(error.clone()));
        self.start_patch();
        if self.has_peers.get() {
            self.leading.replace(None);
            self.raft.borrow_mut().handle_resign(self.shared.now());
            self.announce_failure();
            self.settle();
        }
    }

    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        self.leading.replace(None);
        self.settle();
    }

    /// Whether the replica neither leads nor follows: it is closed, or waits for a repair.
    fn is_stopped(&self) -> bool {
        self.is_closed.get() || self.has_peers.get() && self.failure.borrow().is_some()
    }

    fn is_leader_in(&self, term: u32) -> bool {
        let raft = self.raft.borrow();
        raft.role() == Role::Leader && stored_term(raft.term()) == term && !self.is_stopped()
    }

    fn apply_log_config(&self) {
        let mut config = self.log_config.borrow().clone();
        if self.has_peers.get() && !planted!(FlushMessagesWithPeers) {
            // Raft's safety depends on every acknowledgement meaning a flush.
            config.flush_messages = 1;
        }
        if self.is_witness() {
            config.segment_bytes = config.segment_bytes.min(WITNESS_SEGMENT_BYTES);
        }
        self.log.apply_config(config);
    }

    pub(crate) fn count(&self, stats: &mut GroupStats) {
        let wanted = self.wanted.borrow().voters.len();
        let leads = self.leadership.get().is_some();
        stats.replicas += 1;
        stats.leaders += usize::from(leads);
        stats.under_replicated += usize::from(leads && self.in_sync_count() < wanted);
        stats.leaderless += usize::from(self.leader().is_none());
        stats.awake += usize::from(self.is_listed.get());
        stats.copies_sending += self.trimming.copies.get();
        stats.copies_receiving += usize::from(self.receiving.borrow().is_some());
    }

    /// Takes new settings for the log.
    pub fn set_log_config(&self, config: LogConfig) {
        self.log_config.replace(config);
        self.apply_log_config();
    }

    /// The log. Only records below [`Self::high_watermark`] may be read.
    pub fn log(&self) -> &Log<H> {
        &self.log
    }

    /// The engine of the log.
    pub fn engine(&self) -> &Engine<H::Disk, H::Clock> {
        &self.engine
    }

    /// First offset that is not known to be committed.
    pub fn high_watermark(&self) -> i64 {
        self.high_watermark.get().max(self.log.log_start_offset())
    }

    /// The current leadership of this replica.
    pub fn leadership(&self) -> Option<Leadership> {
        self.leadership.get()
    }

    /// The leader of the current term, if this replica knows it.
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.borrow().leader().filter(|_| !self.is_stopped())
    }

    /// The current term.
    pub fn term(&self) -> u32 {
        stored_term(self.raft.borrow().term())
    }

    /// Whether the group has a member on another node.
    pub fn has_peers(&self) -> bool {
        self.has_peers.get()
    }

    /// Waits until `condition`, which is about this replica, holds.
    pub async fn until(&self, condition: impl FnMut() -> bool) {
        self.changed.until(condition).await;
    }

    /// Calls `read` with the Raft state.
    pub fn with_raft<T>(&self, read: impl FnOnce(&Raft) -> T) -> T {
        read(&self.raft.borrow())
    }

    /// Why the log accepts nothing, if so.
    pub fn failure(&self) -> Option<AppendError> {
        let own = self.failure.borrow().as_deref().cloned();
        own.or_else(|| self.log.failure())
    }

    /// Whether the replica was removed from this node.
    pub fn is_closed(&self) -> bool {
        self.is_closed.get()
    }
}

fn has_peers(raft: &Raft) -> bool {
    let set = &raft.voters().set;
    raft.is_abstaining()
        || raft.is_suspect()
        || !(set.is_sole_voter(raft.node()) && set.learners().is_empty())
}
