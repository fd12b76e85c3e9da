//! What only a replicated log stores: its commit index and where its dense part begins.
//!
//! Invariants        1. a log on which none of these calls is made stays in format 1.
//!                   2. the dense start never falls while the entries below it are there.

use std::future::Future;
use std::rc::Rc;

use storage_journal::journal::format::JournalEntry;
use storage_journal::side_table::SideTable;
use storage_segments::disk::{Clock, Disk};

use crate::errors::{AppendError, ChangeError};
use crate::partition::PartitionLog;

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// First index from which all entries can be read without holes; 1 for a whole log.
    pub fn dense_start(&self) -> u64 {
        let state = self.log.state.borrow();
        let after_start = state.side.index_after_records_below(state.log_start_offset);
        after_start.max(state.replica.dense_mark)
    }

    /// Raises the dense start to `index`, at most to the next index, and prunes the side table
    /// below it. The entries below `index` must be committed.
    ///
    /// The change takes effect and is queued in the journal at the call, so it is durable before
    /// any later side entry. The future only waits for that.
    ///
    /// # Errors
    /// The failure of the journal; [`ChangeError::Closed`] for a deleted log or a stopped engine.
    pub fn set_dense_start(
        &self,
        index: u64,
    ) -> impl Future<Output = Result<(), ChangeError>> + use<D, C> {
        let mut state = self.log.state.borrow_mut();
        let is_closed = self.shared.closing.get() || state.failure == Some(AppendError::Closed);
        let index = index.min(state.next_index());
        if !is_closed && index > state.replica.dense_mark.max(1) {
            state.replica.dense_mark = index;
            let entry = JournalEntry::DenseStart { index };
            // An entry that must fit is never refused.
            let _commit = self.shared.journal.add(self.log.slot, &entry, None, true);
        }
        state.prune_side_table();
        let shared = Rc::clone(&self.shared);
        async move {
            if is_closed {
                return Err(ChangeError::Closed);
            }
            Ok(shared.journal.flush().await?)
        }
    }

    /// Makes a new log begin at `offset`, where all earlier terms have ended. Only the next
    /// checkpoint records it, so it is for a directory that is being restored.
    ///
    /// # Panics
    /// If the log has an entry.
    pub fn begin_restored(&self, offset: i64) {
        let mut state = self.log.state.borrow_mut();
        assert_eq!(state.next_index(), 1, "the log is new");
        state.side = SideTable::restored();
        (state.log_start_offset, state.durable_start_offset) = (offset, offset);
        (state.log_end_offset, state.segments_end_offset) = (offset, offset);
        (state.written_end_offset, state.write_goal) = (offset, offset);
        let last_index = state.next_index() - 1;
        state.durable.set_released(last_index);
    }

    /// Highest index that is known to be committed. After a crash it is that of the last
    /// checkpoint, and at least the index before the dense start.
    pub fn commit_index(&self) -> u64 {
        let noted = self.log.state.borrow().replica.commit_index;
        noted.max(self.dense_start() - 1)
    }

    /// Records that the entries up to `index` are committed and persisted. It is stored with the
    /// next checkpoint.
    pub fn note_commit_index(&self, index: u64) {
        let mut state = self.log.state.borrow_mut();
        let index = index.min(state.next_index() - 1);
        state.replica.commit_index = state.replica.commit_index.max(index);
    }

    /// Index and term of the last entry that was reported as persisted.
    pub fn persisted(&self) -> (u64, u32) {
        let state = self.log.state.borrow();
        let index = state.durable.released_index();
        (index, state.side.term_at_index(index).unwrap_or(0))
    }

    /// How often a copy has replaced the log. What was learnt about the files of another
    /// generation, such as how far they are compacted, does not hold for this one.
    pub fn generation(&self) -> u32 {
        self.log.generation()
    }

    /// The directory of the log's segments, relative to the data directory.
    pub fn directory(&self) -> Rc<str> {
        self.log.directory()
    }
}
