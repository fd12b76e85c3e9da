//! Giving up the old end of a log: retention, DeleteRecords and compaction.
//!
//! Only a leader moves the log start, because only it knows what a mirror still needs. Followers
//! take the start from its messages, and ask when they are short of space. A new leader takes it
//! from its followers.
//!
//! Each replica compacts by itself, but only up to the floor: the lowest index that every member
//! which makes progress has. So appends never contain holes, and no follower misses a tombstone.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use replication::{LogIndex, NodeId, planted};
use storage::ChangeError;
use storage_journal::side_table::SideKind;

use super::Replica;
use crate::host::{Event, Host, Refusal};
use crate::message::{GroupMessage, Note};

/// How far a replica may give up its log.
#[derive(Debug, Default)]
pub(super) struct Trimming {
    /// The highest log start that any leader is known to have decided.
    start: Cell<i64>,
    /// The index up to which it may compact, inclusive.
    pub(super) floor: Cell<u64>,
    /// A task is about to move the log start.
    is_start_moving: Cell<bool>,
    pub(super) is_compacting: Cell<bool>,
    /// Copies that read this log or wait to; they exclude compaction.
    pub(super) copies: Cell<usize>,
    /// The content of the newest committed tier note.
    pub(super) tiered: RefCell<Option<Box<[u8]>>>,
}

impl Trimming {
    pub(super) fn raise_start(&self, offset: i64) {
        self.start.set(self.start.get().max(offset));
    }

    pub(super) fn limit_start(&self, offset: i64) {
        self.start.set(self.start.get().min(offset));
    }

    pub(super) fn raise_floor(&self, index: u64) {
        self.floor.set(self.floor.get().max(index));
    }
}

/// Why records were not deleted, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeleteError {
    /// The replica does not lead, or stopped leading before the deletion was committed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The log failed to store its new start.
    #[error(transparent)]
    Log(#[from] ChangeError),
}

/// The right to compact a log, until it is dropped.
pub struct CompactionPermit<H: Host> {
    replica: Rc<Replica<H>>,
    end_offset: i64,
}

impl<H: Host> CompactionPermit<H> {
    /// Records at this offset and above must stay.
    pub fn end_offset(&self) -> i64 {
        self.end_offset
    }

    /// Whether a copy waits for the permit to be dropped.
    pub fn is_contended(&self) -> bool {
        self.replica.trimming.copies.get() > 0 || self.replica.receiving.borrow().is_some()
    }
}

impl<H: Host> Drop for CompactionPermit<H> {
    fn drop(&mut self) {
        self.replica.trimming.is_compacting.set(false);
        self.replica.changed.notify();
    }
}

impl<H: Host> Replica<H> {
    /// Moves the log start up to `offset` for retention. In a group with peers only the leader
    /// does, and at most to what is committed and flushed here. A failover may undo it.
    ///
    /// # Errors
    /// The new start could not be made durable.
    pub async fn set_log_start(&self, offset: i64) -> Result<(), ChangeError> {
        if !self.has_peers.get() {
            return self.move_log_start(offset).await;
        }
        if self.leadership.get().is_none() {
            return Ok(());
        }
        let offset = offset.min(self.durable_end());
        self.note_log_start_for_witness(offset);
        self.move_log_start(offset).await
    }

    /// Deletes the committed records below `offset`, so that no later leader serves them.
    ///
    /// # Errors
    /// [`DeleteError`]; the records may still be deleted later.
    pub async fn delete_records(&self, offset: i64) -> Result<(), DeleteError> {
        let offset = offset.min(self.high_watermark());
        // Also without peers: a former member may come back with the records.
        if self.shared.settings.is_clustered && !planted!(DeleteRecordsNotReplicated) {
            let leadership = self.check_leadership(None)?;
            // A log keeps only its last note, so that one must cover the earlier ones.
            let note = Note::LogStart(offset.max(self.noted_log_start(0, u64::MAX)));
            let index = self.append_note(note)?.last_index;
            let is_deposed = || self.leadership.get() != Some(leadership);
            let is_decided = || is_deposed() || self.durable_index() >= index;
            self.changed.until(is_decided).await;
            if is_deposed() {
                return Err(self.refusal().into());
            }
        }
        Ok(self.move_log_start(offset).await?)
    }

    /// Asks the leader to move the log start to `offset`, because this node is short of space.
    pub fn request_log_start(&self, offset: i64) {
        if let Some(leader) = self.leader()
            && leader != self.shared.settings.node
        {
            self.send_control(leader, GroupMessage::RequestLogStart(offset));
        }
    }

    /// Permits one round of compaction; `None` while another one or a copy is in progress, or if
    /// the log has failed to store where its holes may end.
    pub async fn begin_compaction(&self) -> Option<CompactionPermit<H>> {
        let trimming = &self.trimming;
        let is_busy = trimming.is_compacting.get()
            || trimming.copies.get() > 0
            || self.receiving.borrow().is_some()
            || self.is_log_diverged();
        if is_busy || self.is_stopped() || self.is_witness() {
            return None;
        }
        let mut permit = CompactionPermit {
            replica: self.this.upgrade()?,
            end_offset: self.high_watermark(),
        };
        trimming.is_compacting.set(true);
        if planted!(CompactsUncommitted) {
            permit.end_offset = self.log.log_end_offset();
            return Some(permit);
        }
        // A record that may yet be aborted must not replace an older value.
        let stable_end = self.last_stable_offset();
        if planted!(AppendsCompactedRange) {
            permit.end_offset = self.compactable_end();
        } else if self.has_peers.get() {
            let index = self.compactable_index();
            permit.end_offset = self.end_offset_of(index);
            self.forget_up_to(index);
            self.log.set_dense_start(index + 1).await.ok()?;
        } else {
            self.forget_up_to(self.applied_index.get());
            if self.shared.settings.is_clustered {
                // A former member may come back, and must not be sent what is compacted now.
                let (end_offset, index) = self.flushed_end()?;
                permit.end_offset = end_offset;
                self.log.set_dense_start(index + 1).await.ok()?;
            }
        }
        permit.end_offset = permit.end_offset.min(stable_end);
        Some(permit)
    }

    /// End offset and last index of the committed records in closed segments, which are flushed
    /// whatever `flush.messages` says.
    fn flushed_end(&self) -> Option<(i64, u64)> {
        let closed_end = self.log.segments().closed.last()?.next_offset;
        let end_offset = closed_end.min(self.high_watermark());
        let last_offset = (end_offset > self.log.log_start_offset()).then_some(end_offset - 1)?;
        let index = self
            .log
            .with_side_table(|table| table.index_of_offset(last_offset));
        Some((end_offset, index))
    }

    /// The offset below which this replica may compact now.
    pub fn compactable_end(&self) -> i64 {
        let stable_end = self.last_stable_offset();
        match self.has_peers.get() {
            true => self.end_offset_of(self.compactable_index()).min(stable_end),
            false => stable_end,
        }
    }

    /// The floor as an offset. No leader holds a record below it. After a copy it may be lower than
    /// [`Self::compactable_end`], which then covers all that was copied.
    pub fn floor_offset(&self) -> i64 {
        let index = self.trimming.floor.get().min(self.durable_index());
        self.end_offset_of(index)
    }

    fn compactable_index(&self) -> u64 {
        let index = self.trimming.floor.get().min(self.durable_index());
        index.max(self.log.dense_start() - 1)
    }

    /// Every election adds a side entry, also to a log that nobody writes to.
    pub(super) fn bound_side_table(&self) {
        let first = self.log.dense_start();
        let count = self.log.with_side_table(|table| {
            let entries = table.entries();
            entries.len() - entries.partition_point(|side| side.index < first)
        });
        let index = self.compactable_index();
        // A copy in progress is followed by the entries after its end.
        let is_busy = self.is_log_diverged() || self.trimming.copies.get() > 0;
        if count <= self.shared.settings.side_entries_max || index < first || is_busy {
            return;
        }
        // A sole voter may have acknowledged records that are not flushed.
        if !self.has_peers.get() && self.log_config.borrow().flush_messages > 1 {
            return;
        }
        self.forget_up_to(index);
        let stored = self.log.set_dense_start(index + 1);
        // A log that fails reports that by itself.
        self.spawn(|_| async move { drop(stored.await) });
    }

    /// Follows the notes that were committed with `after + 1..=last`.
    pub(super) fn apply_notes(&self, after: u64, last: u64) {
        self.trimming.raise_start(self.noted_log_start(after, last));
        if let Some((_, content)) = self.newest_tiered(after, last) {
            self.trimming.tiered.replace(Some(content.into()));
        }
    }

    /// The highest log start in the notes at `after + 1..=last`; 0 if there is none.
    pub(super) fn noted_log_start(&self, after: u64, last: u64) -> i64 {
        self.log.with_side_table(|table| {
            let newest_first = table.entries().iter().rev();
            let notes = newest_first
                .take_while(|side| side.index > after)
                .filter(|side| side.kind == SideKind::Note && side.index <= last)
                .filter_map(|side| postcard::from_bytes(&side.payload).ok());
            notes
                .filter_map(|note| match note {
                    Note::LogStart(offset) => Some(offset),
                    Note::Fence(_) | Note::Tiered(_) => None,
                })
                .max()
                .unwrap_or(0)
        })
    }

    /// The log start that this replica has, or is about to have. A witness's own is no decision.
    pub(super) fn decided_log_start(&self) -> i64 {
        if self.is_witness() && !planted!(WitnessSharesLogStart) {
            return self.trimming.start.get();
        }
        self.trimming.start.get().max(self.log.log_start_offset())
    }

    /// Whether a follower has responded with this leader's log start. Until then the group stays
    /// awake, so that heartbeats repeat the start: nobody responds to a request to sleep.
    pub(super) fn has_confirmed_log_start(&self, node: NodeId) -> bool {
        let confirmed = self.with_follower(node, |follower| follower.log_start);
        confirmed.is_some_and(|offset| offset >= self.decided_log_start())
            || planted!(SleepsWithUnconfirmedLogStart)
    }

    /// Whether records are deleted that this log still has.
    pub(super) fn is_log_start_pending(&self) -> bool {
        self.trimming.start.get() > self.log.log_start_offset()
    }

    /// Moves the log start towards what a leader has decided.
    pub(super) fn follow_log_start(&self) {
        if !self.is_log_start_pending()
            || self.is_witness()
            || self.durable_end() <= self.log.log_start_offset()
            || self.trimming.is_start_moving.replace(true)
        {
            return;
        }
        self.spawn(|this| async move {
            this.trimming.is_start_moving.set(false);
            if this.is_log_diverged() || this.is_stopped() {
                return;
            }
            let offset = this.trimming.start.get().min(this.durable_end());
            if let Err(error) = this.move_log_start(offset).await
                && error != ChangeError::Closed
            {
                tracing::warn!(partition = ?this, %error, "failed to move the log start");
            }
        });
    }

    /// The offset below which records are committed and flushed here.
    pub fn durable_end(&self) -> i64 {
        self.end_offset_of(self.durable_index())
    }

    pub(super) async fn move_log_start(&self, offset: i64) -> Result<(), ChangeError> {
        let moved = self.log.set_log_start_offset(offset).await;
        if self.shared.settings.is_clustered {
            self.forget_trimmed();
            match self.leadership.get() {
                Some(_) => self.wake(),
                None => self.settle(),
            }
        }
        self.emit(Event::Readable);
        moved
    }

    /// Tells Raft that the entries below the log's dense start can no longer be sent.
    pub(super) fn forget_trimmed(&self) {
        if !self.is_log_diverged() {
            self.forget_up_to(self.log.dense_start() - 1);
        }
    }

    /// From now on a follower that lacks the entry at `index` gets a copy.
    pub(super) fn forget_up_to(&self, index: u64) {
        let mut raft = self.raft.borrow_mut();
        let index = LogIndex(index).min(raft.commit_index());
        if index > raft.log().before().index
            && let Some(term) = raft.log().term_at(index)
        {
            raft.handle_compacted(index.next(), term);
        }
    }
}
