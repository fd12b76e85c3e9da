//! The handle of one log: append, read, side table, bounds.

use std::cell::RefMut;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::BatchHeader;
use storage_journal::flush::Urgency;
use storage_journal::journal::Release;
use storage_journal::journal::format::JournalEntry;
use storage_journal::options::LogConfig;
use storage_journal::side_table::{SideEntry, SideKind, SideTable};
use storage_segments::disk::{Clock, Disk};
use storage_segments::limits;
use storage_segments::log_key::LogKey;

use crate::engine::EngineState;
use crate::errors::AppendError;
use crate::partition::append_buffer::{AppendBuffer, BufferedBatch, DIRECT, counted_bytes};
use crate::partition::durable::Awaits;
use crate::partition::state::{Log, LogState};

/// What is appended.
#[derive(Clone, Debug)]
pub enum Entry {
    /// One record batch; it covers as many indices as `last_offset_delta + 1`.
    Batch {
        /// The batch as it came; base offset and leader epoch are written by the log.
        bytes: Bytes,
        /// Raft index of its first record; must be the log's next index.
        first_index: u64,
        /// Term of the entry.
        term: u32,
    },
    /// A side entry; it covers one index and no offset.
    Side {
        /// Raft index; must be the log's next index.
        index: u64,
        /// Term of the entry.
        term: u32,
        /// What it says.
        kind: SideKind,
        /// Bytes that only `replication` reads.
        payload: Bytes,
    },
}

/// Where an entry went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedEntry {
    /// Offset of the first record; for a side entry the log end offset.
    pub base_offset: i64,
    /// Log end offset after the entry (exclusive).
    pub log_end_offset: i64,
    /// Raft index of the last record or of the side entry.
    pub last_index: u64,
}

/// The log of one partition; clones share it.
pub struct PartitionLog<D: Disk, C: Clock> {
    pub(crate) shared: Rc<EngineState<D, C>>,
    pub(crate) log: Rc<Log<D>>,
}

impl<D: Disk, C: Clock> Clone for PartitionLog<D, C> {
    fn clone(&self) -> Self {
        Self {
            shared: Rc::clone(&self.shared),
            log: Rc::clone(&self.log),
        }
    }
}

impl<D: Disk, C: Clock> std::fmt::Debug for PartitionLog<D, C> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("PartitionLog")
            .field("name", &self.log.name)
            .field("key", &self.log.key)
            .finish_non_exhaustive()
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Appends an entry. It is durable when `LogEvents::handle_persisted` reports its index, unless
    /// [`LogConfig::flush_messages`] lets it be reported before.
    ///
    /// # Errors
    /// [`AppendError::NoRoom`]: wait with [`Self::wait_room`] and try again; every other error is
    /// final for this entry. Nothing is kept of an entry that was refused.
    ///
    /// # Panics
    /// When index or term do not follow the log's last entry: the caller's Raft state is not this
    /// log's.
    pub fn append(&self, entry: Entry) -> Result<AppendedEntry, AppendError> {
        self.append_with(entry, Urgency::Prompt)
    }

    /// As [`Self::append`], for a batch that may wait for others on flash.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn append_with(
        &self,
        entry: Entry,
        urgency: Urgency,
    ) -> Result<AppendedEntry, AppendError> {
        match entry {
            Entry::Batch {
                bytes,
                first_index,
                term,
            } => self.append_batch(&bytes, first_index, term, urgency),
            Entry::Side {
                index,
                term,
                kind,
                payload,
            } => self.append_side(index, term, kind, &payload),
        }
    }

    /// Whether an append of `bytes` would find room now.
    pub fn has_room(&self, bytes: usize) -> bool {
        let uses_reserve = self.log.state.borrow().appends_to_reserve();
        self.shared.has_room(bytes, uses_reserve)
    }

    /// Whether a transaction marker of `bytes` would find room now. It may use the reserve: an open
    /// transaction holds back retention and mirrors, and so keeps a full disk full.
    pub fn has_room_in_reserve(&self, bytes: usize) -> bool {
        self.shared.has_room(bytes, true)
    }

    /// Waits until an append of `bytes` finds room. Of the logs that wait for the same buffers one
    /// asks at each change, and the others stand behind it.
    ///
    /// # Errors
    /// The engine stops, its journal has failed, or the log: there will be no room.
    pub async fn wait_room(&self, bytes: usize) -> Result<(), AppendError> {
        let turns = match self.log.uses_reserve() {
            true => &self.shared.reserve_turn,
            false => &self.shared.room_turn,
        };
        let mut turn = None;
        loop {
            let seen = self.shared.journal.ring_changed.seen();
            self.shared.check_open()?;
            if self.has_room(bytes) {
                return Ok(());
            }
            if let Some(error) = self.failure() {
                return Err(error);
            }
            if !self.log.uses_reserve() && self.shared.is_too_large_for_disk(bytes) {
                // What is smaller may fit, and does not stand behind this one.
                turn = None;
            } else if turn.is_none() {
                turn = Some(turns.acquire().await);
                continue;
            }
            self.shared.journal.ring_changed.after(seen).await;
        }
    }

    /// Whether the disk is full and an append of `bytes` finds no room in the reserve either:
    /// nothing but the operator makes room for it.
    pub fn is_reserve_spent(&self, bytes: usize) -> bool {
        let is_busy = !self.shared.journal.has_room(bytes);
        let may_wait = !self.log.uses_reserve() || is_busy;
        !may_wait && self.shared.shortages.is_any() && !self.has_room(bytes)
    }

    fn append_batch(
        &self,
        bytes: &Bytes,
        first_index: u64,
        term: u32,
        urgency: Urgency,
    ) -> Result<AppendedEntry, AppendError> {
        let header =
            BatchHeader::decode(bytes).map_err(|_| AppendError::Malformed("not a record batch"))?;
        if header.size_bytes != bytes.len() || header.last_offset_delta < 0 {
            return Err(AppendError::Malformed("not exactly one record batch"));
        }
        self.shared.check_open()?;
        let mut state = self.log.state.borrow_mut();
        check_next(&state, first_index, term)?;
        let uses_reserve = state.appends_to_reserve() || header.is_control();
        if !self.shared.has_room(bytes.len(), uses_reserve) {
            return Err(self.shared.no_room());
        }
        let direct = self.shared.is_direct(bytes.len());
        let records = u64::try_from(header.last_offset_delta).unwrap_or(0) + 1;
        // A commit must not outlive its records, whatever `flush.messages` says.
        let is_early = self.is_early(&state, first_index + records - 1)
            && !header.is_transactional()
            && !(direct && self.shared.holds_much_bulk(bytes.len()));
        let mut batch = BufferedBatch {
            base_offset: state.log_end_offset,
            last_offset: state.log_end_offset + i64::from(header.last_offset_delta),
            max_timestamp: header.max_timestamp,
            term,
            commit: DIRECT,
            head: None,
            bytes: Bytes::new(),
        };
        let base_offset = batch.base_offset;
        let end_offset = batch.last_offset + 1;
        let awaits = if direct {
            self.note_direct(&mut state)?;
            batch.head = Some(BufferedBatch::patched_head(bytes, base_offset, term));
            batch.bytes = bytes.clone();
            Awaits::Segment
        } else {
            self.journal_batch(&mut state.buffer, &mut batch, bytes, first_index)?;
            if !is_early {
                let records = header.last_offset_delta.unsigned_abs() + 1;
                self.shared.journal.request_flush(records, urgency);
            }
            Awaits::Commit(batch.commit)
        };
        state.log_end_offset = end_offset;
        let last_index = state.next_index() - 1;
        if is_early {
            state.durable.push_early(last_index, term, awaits);
            self.shared.note_early(self.log.slot, &state.config);
        } else {
            state.durable.push(last_index, term, awaits);
        }
        self.keep(&mut state, batch);
        self.note_batch(state, (&header, bytes), base_offset);
        Ok(AppendedEntry {
            base_offset,
            log_end_offset: end_offset,
            last_index,
        })
    }

    /// Notes the producer and the transaction of an appended batch, within the shard's limits.
    fn note_batch(
        &self,
        mut state: RefMut<'_, LogState<D>>,
        (header, bytes): (&BatchHeader, &[u8]),
        base_offset: i64,
    ) {
        let has_many_aborted = header.is_transactional()
            && self.note_transactional(&mut state, (header, bytes), base_offset);
        let has_more = self.note_producer(&mut state, header, base_offset);
        drop(state);
        if has_more {
            self.shared.limit_producers();
        }
        if has_many_aborted {
            self.shared.limit_transactions();
        }
    }

    /// Whether the batch that ends at `last_index` is acknowledged before its flush: fewer than
    /// `flush.messages` records would be unflushed with it.
    fn is_early(&self, state: &LogState<D>, last_index: u64) -> bool {
        let unflushed = state.durable.unflushed_to(last_index);
        !self.shared.options.store_nothing && unflushed < state.config.flush_messages
    }

    /// Puts a batch into the append buffer and sees to it that somebody writes it.
    fn keep(&self, state: &mut LogState<D>, batch: BufferedBatch) {
        let shared = &self.shared;
        if shared.options.store_nothing {
            state.segments_end_offset = state.log_end_offset;
            state.log_start_offset = state.log_end_offset;
            return;
        }
        let (bytes, direct) = (counted_bytes(&batch.bytes), batch.commit == DIRECT);
        state.buffer.push(batch);
        if direct {
            shared.add_bulk(bytes);
            state.write_goal = state.log_end_offset;
            shared.queue_write(&self.log, state);
            return;
        }
        shared.add_buffered(bytes);
        if state.dirty_commit.is_none() {
            shared.update_dirty(self.log.slot, state);
        }
        if state.buffer.bytes() > shared.options.log_buffer_bytes {
            shared.note_full_log(self.log.slot);
        }
    }

    /// The journal must know that the log's segments grow beside it before the first large append
    /// since the last checkpoint is acknowledged: recovery looks only at logs that it mentions.
    fn note_direct(&self, state: &mut LogState<D>) -> Result<(), AppendError> {
        self.shared.journal.end_append();
        // Its acknowledgement follows those of the small appends before it.
        self.shared.journal.skip_budget();
        if state.noted_commit >= self.shared.next_replay_from.get() && state.noted_commit > 0 {
            return Ok(());
        }
        let entry = JournalEntry::Mark {
            end_offset: state.segments_end_offset,
        };
        let number = self
            .shared
            .journal
            .add(self.log.slot, &entry, Some(self.release()), false)
            .map_err(|_| self.shared.no_room())?;
        state.noted_commit = number;
        state.durable.push_barrier(number);
        Ok(())
    }

    /// Copies the batch for the append buffer and queues it for the journal.
    fn journal_batch(
        &self,
        buffer: &mut AppendBuffer,
        batch: &mut BufferedBatch,
        bytes: &Bytes,
        first_index: u64,
    ) -> Result<(), AppendError> {
        let shared = &self.shared;
        if !shared.options.store_nothing {
            let block = &mut shared.block.borrow_mut();
            batch.bytes = buffer.copy_patched(block, bytes, batch.base_offset, batch.term);
        }
        let entry = JournalEntry::Append {
            first_index,
            batches: &batch.bytes,
        };
        let (journal, release) = (&shared.journal, Some(self.release()));
        let added = journal.add_unhurried(self.log.slot, &entry, release);
        batch.commit = added.map_err(|_| shared.no_room())?;
        Ok(())
    }

    fn append_side(
        &self,
        index: u64,
        term: u32,
        kind: SideKind,
        payload: &[u8],
    ) -> Result<AppendedEntry, AppendError> {
        if payload.len() > limits::SIDE_PAYLOAD_BYTES_MAXIMUM {
            return Err(AppendError::Malformed("the payload is too long"));
        }
        self.shared.check_open()?;
        let mut state = self.log.state.borrow_mut();
        check_next(&state, index, term)?;
        let offset = state.log_end_offset;
        let entry = JournalEntry::Side {
            index,
            offset,
            term,
            kind,
            payload,
        };
        let commit = self
            .shared
            .journal
            .add(self.log.slot, &entry, Some(self.release()), true)
            .map_err(|_| AppendError::NoRoom)?;
        state.side.push(SideEntry {
            index,
            offset,
            term,
            kind,
            payload: payload.to_vec(),
        });
        state.last_side_commit = commit;
        state.durable.push(index, term, Awaits::Commit(commit));
        Ok(AppendedEntry {
            base_offset: offset,
            log_end_offset: offset,
            last_index: index,
        })
    }

    /// Removes the term starts at the end that no record follows; the next entry takes the index of
    /// the first of them. Without it each start of the process would leave one in an idle log.
    ///
    /// Only for a log that no other node has, and before the first append since it was recovered.
    /// It does nothing once the log has a commit index or a dense start: those indices are final.
    pub fn remove_empty_terms(&self) {
        let mut state = self.log.state.borrow_mut();
        if state.failure.is_none() && !state.is_replicated() {
            let end_offset = state.log_end_offset;
            state.side.remove_empty_terms(end_offset);
            let next_index = state.next_index();
            let term = state.side.last_term().unwrap_or(0);
            state.durable.truncate_from(next_index, term);
        }
    }

    pub(crate) fn release(&self) -> Release {
        Release::Entries {
            slot: self.log.slot,
            commit: 0,
        }
    }

    /// Key of the log.
    pub fn key(&self) -> LogKey {
        self.log.key
    }

    /// Topic name.
    pub fn name(&self) -> &str {
        &self.log.name
    }

    /// Number that events use for this log.
    pub fn slot(&self) -> u32 {
        self.log.slot
    }

    /// First offset that can be read (inclusive).
    pub fn log_start_offset(&self) -> i64 {
        self.log.state.borrow().log_start_offset
    }

    /// Offset of the next record (exclusive end).
    pub fn log_end_offset(&self) -> i64 {
        self.log.state.borrow().log_end_offset
    }

    /// Index of the next entry.
    pub fn next_index(&self) -> u64 {
        self.log.state.borrow().next_index()
    }

    /// Term and vote as last given or recovered.
    pub fn hard_state(&self) -> (u32, Option<i32>) {
        let state = self.log.state.borrow();
        (state.term, state.vote)
    }

    /// Calls `read` with the side table.
    pub fn with_side_table<T>(&self, read: impl FnOnce(&SideTable) -> T) -> T {
        read(&self.log.state.borrow().side)
    }

    /// The answer of OffsetForLeaderEpoch: the largest epoch up to `term` and its end offset
    /// (exclusive).
    pub fn end_offset_of_term(&self, term: u32) -> Option<(u32, i64)> {
        let state = self.log.state.borrow();
        state.side.end_offset_of_term(term, state.log_end_offset)
    }

    /// Bytes of all segments and of the append buffer.
    pub fn size_bytes(&self) -> u64 {
        let state = self.log.state.borrow();
        state.segments.size_bytes() + state.buffer.bytes() as u64
    }

    /// Takes new settings; they hold from the next segment on.
    pub fn apply_config(&self, config: LogConfig) {
        self.log.state.borrow_mut().config = config;
    }

    /// Why the log accepts nothing more; `None` while it does.
    pub fn failure(&self) -> Option<AppendError> {
        self.log.state.borrow().failure.clone()
    }
}

fn check_next<D: Disk>(state: &LogState<D>, index: u64, term: u32) -> Result<(), AppendError> {
    if let Some(failure) = &state.failure {
        return Err(failure.clone());
    }
    assert_eq!(index, state.next_index(), "entries are dense");
    assert!(
        state.side.last_term().is_none_or(|last| last <= term),
        "terms do not fall"
    );
    Ok(())
}
