//! Appends on the leader, from admission to their outcome.

use std::num::NonZeroU32;

use bytes::Bytes;
use kafka_lite::producer::{ProducerCheck, ProducerFault, Watermark};
use kafka_lite::record_batch::BatchHeader;
use replication::{Proposed, planted};
use storage::{AppendError, AppendedEntry, Entry};
use storage_journal::flush::Urgency;
use storage_journal::side_table::SideKind;

use super::Replica;
use super::recover::stored_term;
use super::transactions::CommittedMarker;
use crate::groups::limits::SEQUENCE_GAP_WINDOW;
use crate::host::{Host, Leadership, Outcome, Refusal};
use crate::message::{Note, encode_side};

/// What must hold for an append to be accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The replica must lead in this term.
    pub term: Option<u32>,
    /// Replicas that must be in sync (`min.insync.replicas`). As in Kafka, a partition that has
    /// fewer replicas requires all that it has.
    pub copies: usize,
    /// The batch is a client's, which must not use the producer ids of watermarks.
    pub is_client: bool,
}

/// What to do with a batch that was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Append it.
    New,
    /// It is in the log already: wait for `last_index` instead.
    Duplicate {
        /// Offset of its first record.
        base_offset: i64,
        /// The time that the broker wrote into it, if it did.
        log_append_time: Option<i64>,
        /// Index of its last record.
        last_index: u64,
    },
}

/// An append that waits for its outcome.
pub(super) struct Waiting<H: Host> {
    pub(super) last_index: u64,
    pub(super) copies: usize,
    waiter: Waiter<H>,
}

enum Waiter<H: Host> {
    Host(H::Waiter),
    /// The marker listener.
    Marker(CommittedMarker),
}

impl<H: Host> Replica<H> {
    /// Decides about a batch; stores nothing.
    ///
    /// # Errors
    /// Why it must not be appended.
    pub fn admit(
        &self,
        header: &BatchHeader,
        conditions: Conditions,
    ) -> Result<Admission, Refusal> {
        let is_reserved = Watermark::is_producer(header.producer_id);
        if conditions.is_client && is_reserved && !planted!(ClientMovesWatermark) {
            return Err(Refusal::ReservedProducerId);
        }
        // Before duplicates are recognized: a follower's copy of the batch may yet be truncated.
        let leadership = self.check_leadership(conditions.term)?;
        if conditions.copies > 1 {
            let (in_sync, required) = (self.in_sync_count(), self.required(conditions.copies));
            if in_sync < required {
                self.note_refusal();
                return Err(Refusal::TooFewInSync { in_sync, required });
            }
        }
        let check = self.log.check_producer(header);
        // The new leader's log may be empty, with the producer's first batch lost at the old one.
        if leadership.term > 1
            && self.unknown_continuation(header, &check).is_some()
            && self.is_first_gap(leadership)
        {
            self.note_refusal();
        }
        if self.may_follow_refused_batch(header, &check) {
            return Err(Refusal::NotLeader);
        }
        match check {
            ProducerCheck::Append if header.is_transactional() => {
                let granted = self.check_grant(header, conditions.is_client);
                granted.map_err(Refusal::Producer)?;
                Ok(Admission::New)
            }
            ProducerCheck::Append => Ok(Admission::New),
            ProducerCheck::Duplicate { base_offset, .. }
                if planted!(RetryAppendedAfterFailover) && base_offset < leadership.own_offset =>
            {
                Ok(Admission::New)
            }
            ProducerCheck::Duplicate {
                base_offset,
                last_offset,
                log_append_time,
            } => Ok(Admission::Duplicate {
                base_offset,
                log_append_time,
                last_index: match planted!(RetryAcknowledgedAtOnce) {
                    true => 0,
                    false => self
                        .log
                        .with_side_table(|table| table.index_of_offset(last_offset)),
                },
            }),
            ProducerCheck::Refuse(ProducerFault::OutOfOrderSequence { .. })
                if leadership.own_offset > 0 && self.is_first_gap(leadership) =>
            {
                self.note_refusal();
                Err(Refusal::NotLeader)
            }
            ProducerCheck::Refuse(fault) => Err(Refusal::Producer(fault)),
        }
    }

    /// Checks that this replica leads, in `term` if one is named, and that its log works.
    ///
    /// # Errors
    /// Why it takes no append.
    pub fn check_leadership(&self, term: Option<u32>) -> Result<Leadership, Refusal> {
        let is_meant = |current: &Leadership| term.is_none_or(|term| term == current.term);
        let leadership = self.leadership.get().filter(is_meant);
        let leadership = leadership.filter(|_| self.failure().is_none());
        leadership.ok_or_else(|| {
            self.note_refusal();
            self.refusal()
        })
    }

    /// Remembers a refusal whose cause may have passed when the producer's next batch arrives.
    fn note_refusal(&self) {
        if self.shared.settings.is_clustered {
            self.refused_at.set(Some(self.shared.now()));
        }
    }

    /// Whether a gap in the producer's sequence may be a batch that was just refused, as during a
    /// leadership transfer. The batches behind it then need a retriable error too. On
    /// OUT_OF_ORDER_SEQUENCE_NUMBER librdkafka resends under a new epoch, which duplicates batches
    /// of unknown outcome; and accepting a new producer's second batch would lose its first.
    fn may_follow_refused_batch(&self, header: &BatchHeader, check: &ProducerCheck) -> bool {
        let Some(refused_at) = self.refused_at.get() else {
            return false;
        };
        let age = self.shared.now().saturating_sub(refused_at);
        if age >= 2 * SEQUENCE_GAP_WINDOW {
            self.refused_at.set(None);
            self.deferred.set(None);
            return false;
        }
        let is_recent = age < SEQUENCE_GAP_WINDOW;
        match check {
            ProducerCheck::Append => self
                .unknown_continuation(header, check)
                .is_some_and(|(id, sequence)| self.defers(id, sequence, is_recent)),
            ProducerCheck::Refuse(ProducerFault::OutOfOrderSequence { .. }) => is_recent,
            ProducerCheck::Refuse(_) | ProducerCheck::Duplicate { .. } => false,
        }
    }

    /// The producer id and sequence of an acceptable batch that is not its producer's first,
    /// although the log does not know that producer.
    fn unknown_continuation(
        &self,
        header: &BatchHeader,
        check: &ProducerCheck,
    ) -> Option<(i64, i32)> {
        let producer = header.producer()?;
        let is_unknown = matches!(check, ProducerCheck::Append)
            && producer.base_sequence > 0
            && !Watermark::is_producer(producer.id)
            && !self.log.with_producers(|table| table.contains(producer.id));
        is_unknown.then_some((producer.id, producer.base_sequence))
    }

    /// Whether an unknown producer has to retry. The window may end between two of its batches; the
    /// later one must then not overtake the one that was refused.
    fn defers(&self, id: i64, sequence: i32, is_recent: bool) -> bool {
        let follows =
            (self.deferred.get()).is_some_and(|first| first.0 == id && first.1 < sequence);
        if is_recent && !follows {
            self.deferred.set(Some((id, sequence)));
        }
        is_recent || follows
    }

    /// Whether this is the first gap since a failover. librdkafka may send the new leader a later
    /// batch while it is still putting those for the old one back into its queue. A retriable error
    /// restores the order, where a sequence error would make it duplicate those batches.
    fn is_first_gap(&self, leadership: Leadership) -> bool {
        self.has_peers.get() && self.gap_term.replace(leadership.term) != leadership.term
    }

    /// Appends one admitted batch, for which the log has space. Call [`Self::wait`] next.
    ///
    /// # Errors
    /// Nothing was stored or sent.
    pub fn append(&self, bytes: Bytes) -> Result<AppendedEntry, Refusal> {
        self.append_with(bytes, Urgency::Prompt)
    }

    /// As [`Self::append`], for a batch that may wait for others on flash.
    ///
    /// # Errors
    /// Nothing was stored or sent.
    pub fn append_with(&self, bytes: Bytes, urgency: Urgency) -> Result<AppendedEntry, Refusal> {
        let urgency = match self.has_peers.get() {
            true => urgency.max(Urgency::PROGRESS),
            false => urgency,
        };
        let header = BatchHeader::decode(&bytes).ok();
        let count = header.and_then(|header| u32::try_from(header.last_offset_delta).ok());
        let malformed = Refusal::Log(AppendError::Malformed("not a record batch"));
        let count = NonZeroU32::MIN.saturating_add(count.ok_or(malformed)?);
        self.propose(count, urgency, |proposed| Entry::Batch {
            bytes,
            first_index: proposed.first_index.0,
            term: stored_term(proposed.term),
        })
    }

    /// Whether a batch that carries `fence` must be refused.
    pub fn is_fenced(&self, fence: u64) -> bool {
        self.last_fence().is_some_and(|(_, last)| fence < last) && !planted!(FencedWriterAppends)
    }

    /// Fences all batches below `fence`. Returns the index to wait for: once it is committed, each
    /// of them is committed too, or never will be.
    ///
    /// # Errors
    /// Nothing was stored or sent.
    pub fn raise_fence(&self, fence: u64) -> Result<u64, Refusal> {
        self.check_leadership(None)?;
        match self.last_fence() {
            Some((index, last)) if last >= fence => Ok(index),
            Some(_) | None => Ok(self.append_note(Note::Fence(fence))?.last_index),
        }
    }

    /// The index and the value of the newest fence, committed or not.
    fn last_fence(&self) -> Option<(u64, u64)> {
        self.log.with_side_table(|table| {
            let newest_first = table.entries().iter().rev();
            let mut notes = newest_first
                .filter(|side| side.kind == SideKind::Note)
                .filter(|side| !planted!(FenceLostInFailover) || side.term == self.term());
            notes.find_map(|side| match postcard::from_bytes(&side.payload) {
                Ok(Note::Fence(fence)) => Some((side.index, fence)),
                Ok(Note::LogStart(_) | Note::Tiered(_)) | Err(_) => None,
            })
        })
    }

    pub(super) fn append_note(&self, note: Note) -> Result<AppendedEntry, Refusal> {
        self.propose(NonZeroU32::MIN, Urgency::Prompt, |proposed| Entry::Side {
            index: proposed.first_index.0,
            term: stored_term(proposed.term),
            kind: SideKind::Note,
            payload: encode_side(&note),
        })
    }

    fn propose(
        &self,
        count: NonZeroU32,
        urgency: Urgency,
        entry: impl FnOnce(Proposed) -> Entry,
    ) -> Result<AppendedEntry, Refusal> {
        if self.leadership.get().is_none() || self.writes.borrow().is_some() {
            return Err(self.refusal());
        }
        let proposed = self.raft.borrow_mut().handle_propose(count);
        let proposed = proposed.map_err(|_| {
            self.note_refusal();
            Refusal::NotLeader
        })?;
        let appended = self
            .log
            .append_with(entry(proposed), urgency)
            .map_err(|error| {
                // Raft has an entry that the log refused. A stop closes logs during requests.
                if error != AppendError::Closed {
                    tracing::error!(
                        partition = ?self, %error,
                        "append failed although space was reserved; stopping the partition"
                    );
                }
                self.fail(&error);
                Refusal::Log(error)
            })?;
        if self.has_peers.get() {
            self.note_urgency(urgency);
            self.wake();
        }
        Ok(appended)
    }

    /// Has the host finish `waiter` when the entry at `last_index` is committed and flushed on
    /// `copies` replicas, or when that can no longer be known. That may be during this call.
    pub fn wait(&self, last_index: u64, copies: usize, waiter: H::Waiter) {
        self.add_waiter(last_index, copies, Waiter::Host(waiter));
    }

    pub(super) fn wait_for_marker(&self, last_index: u64, marker: CommittedMarker) {
        self.add_waiter(last_index, 1, Waiter::Marker(marker));
    }

    fn finish(&self, waiter: Waiter<H>, outcome: Outcome) {
        match waiter {
            Waiter::Host(waiter) => self.shared.host.finish(waiter, outcome),
            Waiter::Marker(marker) if outcome == Outcome::Committed => {
                self.handle_marker_committed(marker);
            }
            Waiter::Marker(_) => {}
        }
    }

    fn add_waiter(&self, last_index: u64, copies: usize, waiter: Waiter<H>) {
        if self.leadership.get().is_none() {
            let outcome = Outcome::Unknown(self.refusal());
            return self.finish(waiter, outcome);
        }
        let waiting = Waiting {
            last_index,
            copies,
            waiter,
        };
        if let Some(outcome) = self.outcome(&waiting) {
            return self.finish(waiting.waiter, outcome);
        }
        let mut waiters = self.waiters.borrow_mut();
        // A duplicate may wait for an older index than the newest waiter.
        let position = waiters.partition_point(|other| other.last_index <= last_index);
        waiters.insert(position, waiting);
    }

    /// Frees the memory that a burst of appends has left.
    pub fn shrink_queues(&self) {
        self.waiters.borrow_mut().shrink_to(1);
    }

    pub(super) fn finish_waiters(&self) {
        // Once Raft follows, an index may stand for another leader's entry.
        let term = self.leadership.get().map(|leadership| leadership.term);
        while self.ready_term() == term {
            let mut waiters = self.waiters.borrow_mut();
            let outcome = waiters.front().and_then(|first| self.outcome(first));
            let Some(outcome) = outcome else { return };
            let first = waiters.pop_front();
            drop(waiters);
            if let Some(first) = first {
                self.finish(first.waiter, outcome);
            }
        }
    }

    pub(super) fn fail_waiters(&self, cause: &Refusal) {
        if planted!(WaitersOutliveLeadership) {
            return;
        }
        for waiting in self.waiters.take() {
            let outcome = Outcome::Unknown(cause.clone());
            self.finish(waiting.waiter, outcome);
        }
    }

    fn outcome(&self, waiting: &Waiting<H>) -> Option<Outcome> {
        if waiting.last_index > self.applied_index.get() {
            return None;
        }
        if waiting.copies <= 1 {
            return Some(Outcome::Committed);
        }
        let required = self.required(waiting.copies);
        if self.copies_of(waiting.last_index) >= required {
            return Some(Outcome::Committed);
        }
        (self.in_sync_count() < required).then_some(Outcome::TooFewCopies)
    }

    /// Replicas that are still being copied count as assigned, as in a Kafka reassignment.
    fn required(&self, copies: usize) -> usize {
        let voters = self.raft.borrow().voters().set.voters().len();
        copies.min(self.wanted.borrow().voters.len().max(voters))
    }

    /// On how many replicas the entry at `index` is flushed.
    fn copies_of(&self, index: u64) -> usize {
        let raft = self.raft.borrow();
        let others = raft.peers().filter(|peer| peer.match_index.0 >= index);
        others.count() + usize::from(raft.log().persisted_index().0 >= index)
    }
}
