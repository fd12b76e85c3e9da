//! Changes of a log other than appends: cut its end, move its start, delete it.
//!
//! Invariants        1. a cut is durable in the journal before the segments are cut, and its
//!                   execution is durable before anything is appended again. 2. the log start is
//!                   durable before files go, and what their batches tell of producers is before
//!                   both. 3. only files that are ours are removed.
//! Source            Raft §5.3 (conflicts), Kafka DeleteRecords, DeleteTopics;
//!                   docs/formats/journal.md.

use std::ops::Range;
use std::rc::Rc;

use storage_journal::journal::format::JournalEntry;
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::segment::{
    ClosedSegment, Segment, SegmentError, SegmentFacts, SegmentOptions, parse_file_name,
};

use crate::errors::{AppendError, ChangeError};
use crate::partition::PartitionLog;
use crate::partition::repair::UNREACHABLE_MARK;
use crate::partition::segments::SegmentList;

/// The part of `bytes` that lies from `offset` on, if they are spread evenly over `offsets`.
fn share_from(offset: i64, offsets: Range<i64>, bytes: u32) -> u64 {
    let count = |from: i64| u128::try_from(offsets.end.saturating_sub(from)).unwrap_or(0);
    let share = u128::from(bytes) * count(offset.max(offsets.start));
    u64::try_from(share.checked_div(count(offsets.start)).unwrap_or(0)).unwrap_or(u64::MAX)
}

impl From<SegmentError> for ChangeError {
    fn from(error: SegmentError) -> Self {
        match error {
            SegmentError::Disk(error) => Self::Disk(error),
            SegmentError::Corrupt(damage) => Self::Corrupt(damage),
            SegmentError::Poisoned { .. }
            | SegmentError::Replaced
            | SegmentError::NoRoom { .. }
            | SegmentError::Refused { .. } => Self::Closed,
        }
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Removes the entries at `from_index` and above; durable when it returns. Nothing is appended
    /// meanwhile (the caller's duty). A batch that `from_index` lies inside goes as a whole.
    /// Producers that lose all their remembered batches are rebuilt from the log.
    ///
    /// # Errors
    /// [`ChangeError`]; the log is then stopped, recovery finishes the cut. A log that had stopped
    /// before is not cut: [`ChangeError::Closed`].
    pub async fn truncate_from(&self, from_index: u64) -> Result<(), ChangeError> {
        // No checkpoint sees a log that is half cut.
        let _no_checkpoint = self.shared.write_back_gate.enter().await;
        let _turn = self.log.gate.enter().await;
        if from_index >= self.next_index() {
            return Ok(());
        }
        let end_offset = self.boundary(from_index).await?;
        if self.failure().is_none() {
            self.unpack_for_cut(end_offset).await?;
        }
        if self.failure().is_some() {
            // It has dropped what it could not write, and does not know where those batches begin.
            return Err(ChangeError::Closed);
        }
        let _rewrite = self.log.begin_rewrite();
        let (from_index, lost_producers) = {
            let mut state = self.log.state.borrow_mut();
            let first_record = state.side.index_of_offset(end_offset);
            let from_index = from_index.min(first_record);
            let freed = state.buffer.truncate_from(end_offset);
            state.side.truncate_from(from_index);
            let term = state.side.last_term().unwrap_or(0);
            state.durable.truncate_from(from_index, term);
            state.log_end_offset = state.log_end_offset.min(end_offset);
            state.segments_end_offset = state.segments_end_offset.min(end_offset);
            state.marked_end_offset = state.marked_end_offset.min(end_offset);
            state.producers_kept_to = state.producers_kept_to.min(end_offset);
            state.reserve_end_offset = state.reserve_end_offset.min(end_offset);
            state.written_end_offset = state.written_end_offset.min(end_offset);
            state.write_goal = state.write_goal.min(end_offset);
            // The log may grow to the same end again.
            state.settled_end_offset = None;
            state.perhaps_settled_end_offset = None;
            self.shared.remove_buffered(freed);
            self.shared.update_dirty(self.log.slot, &mut state);
            (from_index, self.truncate_producers(&mut state, end_offset))
        };
        self.shared
            .cache
            .borrow_mut()
            .truncate(self.log.slot, end_offset);
        self.shared.read_points.borrow_mut().forget(self.log.slot);
        let mut cut = self.cut_durably(from_index, end_offset).await;
        if cut.is_ok() {
            let rebuilt = self.shared.rebuild_producers(&self.log, lost_producers);
            cut = rebuilt.await.map_err(ChangeError::from);
        } else if let Err(ChangeError::Disk(error)) = &cut {
            self.shared.failed_cut.replace(Some(error.clone()));
        } else {
            // The other logs need checkpoints. One that has this log half cut must halt it.
            self.log.state.borrow_mut().marked_end_offset = UNREACHABLE_MARK;
        }
        // Memory is cut and the files are not: the next start would cut what is appended now.
        cut.inspect_err(|error| self.shared.fail_log(&self.log, stopped_by(error)))
    }

    async fn cut_durably(&self, from_index: u64, end_offset: i64) -> Result<(), ChangeError> {
        self.journal_and_wait(&JournalEntry::Truncate {
            from_index,
            end_offset,
        })
        .await?;
        self.cut_segments(end_offset).await?;
        self.journal_and_wait(&JournalEntry::TruncateDone { from_index })
            .await?;
        Ok(())
    }

    /// The offset where a cut at `index` falls: the start of the batch that holds it.
    async fn boundary(&self, index: u64) -> Result<i64, ChangeError> {
        let found = {
            let state = self.log.state.borrow();
            let offset = state.side.offset_of_index(index);
            if let Some(base) = state.buffer.base_of(offset) {
                return Ok(base);
            }
            (offset, state.segments.find(offset))
        };
        let (offset, Some(readable)) = found else {
            return Ok(found.0);
        };
        let reader = readable.reader(&self.shared.store, &self.log).await?;
        let batch = reader.lookup(offset).await?;
        Ok(batch.map_or(offset, |(_, header)| header.base_offset.min(offset)))
    }

    pub(super) async fn journal_and_wait(
        &self,
        entry: &JournalEntry<'_>,
    ) -> Result<(), ChangeError> {
        let journal = &self.shared.journal;
        let number = match journal.add(self.log.slot, entry, None, true) {
            Ok(number) => number,
            Err(_) => journal.open_number(),
        };
        Ok(journal.wait_released(number).await?)
    }

    /// Cuts the segments at a batch boundary. The caller holds the gate.
    pub(crate) async fn cut_segments(&self, end_offset: i64) -> Result<(), ChangeError> {
        loop {
            let last = self
                .log
                .state
                .borrow()
                .segments
                .active
                .as_ref()
                .map(Rc::clone);
            let Some(active) = last else {
                if !self.reopen_last(end_offset) {
                    return Ok(());
                }
                continue;
            };
            // An empty one may stay where the log will end, and not after that.
            let is_behind = active.base_offset() > end_offset
                || active.base_offset() == end_offset && active.end_position() > 0;
            if is_behind {
                active.remove().await?;
                self.log.state.borrow_mut().segments.active = None;
                continue;
            }
            let reader = active.reader().await?;
            if let Some((position, header)) = reader.lookup(end_offset).await? {
                active.truncate(position, header.base_offset).await?;
            }
            let mut state = self.log.state.borrow_mut();
            // Else it stands for an offset before the cut, where what is durable ends.
            if state.segments_end_offset >= end_offset {
                state.segments_end_position = active.end_position();
            }
            return Ok(());
        }
    }

    /// Makes the last closed segment the active one again if the cut reaches into it.
    fn reopen_last(&self, end_offset: i64) -> bool {
        let directory = self.log.directory();
        let mut state = self.log.state.borrow_mut();
        let reaches = state
            .segments
            .closed
            .last()
            .is_some_and(|last| last.next_offset > end_offset);
        let Some(closed) = state.segments.closed.pop_if(|_| reaches) else {
            return false;
        };
        let options = SegmentOptions {
            segment_bytes: state.config.segment_bytes,
        };
        let segment = Segment::reopen(&self.shared.store, &directory, &closed, options);
        state.segments.active = Some(Rc::new(segment));
        true
    }

    /// Moves the log start offset up to `offset` (DeleteRecords, retention); durable when it
    /// returns.
    /// Segments that lie wholly below it are removed.
    ///
    /// # Errors
    /// [`ChangeError`]; a removal that failed is done by a later call or the next start.
    pub async fn set_log_start_offset(&self, offset: i64) -> Result<(), ChangeError> {
        let generation = self.log.generation();
        let (offset, persisted_end, has_direct) = {
            let state = self.log.state.borrow();
            let offset = offset.min(state.log_end_offset);
            let next_index = state.durable.released_index() + 1;
            let persisted_end = state.side.offset_of_index(next_index);
            let direct = state.buffer.first_direct_offset();
            let has_direct = direct.is_some_and(|direct| direct < offset);
            (
                offset,
                persisted_end.max(state.log_start_offset),
                has_direct,
            )
        };
        // A follower may learn a start above what it has persisted. After a crash its log would
        // end at that start, possibly inside a batch. The first move frees space for the writes.
        if offset > persisted_end {
            self.move_start(persisted_end, generation).await?;
            if has_direct {
                self.write_back().await?;
            }
            self.shared.journal.flush().await?;
        }
        self.move_start(offset, generation).await
    }

    /// Does nothing once an install has replaced the log of `generation`.
    async fn move_start(&self, offset: i64, generation: u32) -> Result<(), ChangeError> {
        let is_replaced = || self.log.generation() != generation;
        if is_replaced() {
            return Ok(());
        }
        let (offset, is_durable) = {
            let mut state = self.log.state.borrow_mut();
            let offset = offset.min(state.log_end_offset).max(state.log_start_offset);
            state.log_start_offset = offset;
            (offset, offset <= state.durable_start_offset)
        };
        // Another call may have moved it and still wait for the journal: this one does so, too.
        if !is_durable {
            self.shared.keep_producers(&self.log, offset).await;
            self.log.wait_for_rewrite().await;
            if is_replaced() {
                return Ok(());
            }
            self.journal_and_wait(&JournalEntry::LogStart { offset })
                .await?;
            if is_replaced() {
                return Ok(());
            }
            let mut state = self.log.state.borrow_mut();
            state.durable_start_offset = state.durable_start_offset.max(offset);
            state.prune_side_table();
        }
        self.remove_below_start().await
    }

    /// Removes the segments below the durable log start. Each stays in the list until its
    /// files are gone: a checkpoint in between tells of it, and what fails is left to a later call.
    pub(super) async fn remove_below_start(&self) -> Result<(), ChangeError> {
        let _turn = self.log.gate.enter().await;
        let is_active_deleted = self.log.state.borrow().is_active_deleted();
        let active_closed = match is_active_deleted {
            true => self.shared.roll_active(&self.log).await,
            false => Ok(()),
        };
        let first = || {
            let state = self.log.state.borrow();
            state.segments.first_below(state.durable_start_offset)
        };
        while let Some(segment) = first() {
            let store = &self.shared.store;
            store.remove_closed(&self.log.directory(), &segment).await?;
            let closed = &mut self.log.state.borrow_mut().segments.closed;
            closed.retain(|listed| listed.base_offset != segment.base_offset);
        }
        // Only now: a full disk needs the others gone whatever became of the active one.
        Ok(active_closed?)
    }

    /// How many segments there are, the active one included.
    pub fn segment_count(&self) -> usize {
        let segments = &self.log.state.borrow().segments;
        segments.closed.len() + usize::from(segments.active.is_some())
    }

    /// The segments as they are now: what retention and compaction decide from.
    pub fn segments(&self) -> SegmentFacts {
        let state = self.log.state.borrow();
        SegmentFacts {
            closed: state.segments.closed.clone(),
            active: state.segments.active.as_ref().map(|active| ClosedSegment {
                base_offset: active.base_offset(),
                next_offset: active.next_offset(),
                max_timestamp: active.max_timestamp(),
                size_bytes: active.end_position(),
                packed_bytes: 0,
            }),
            buffered_bytes: state.buffer.bytes() as u64,
            buffered_max_timestamp: state.buffer.max_timestamp(),
        }
    }

    /// Bytes that are stored from `offset` (inclusive) on. It counts whole batches of the append
    /// buffer, uses the index of the active segment, and the share of offsets in a closed one.
    pub fn bytes_from(&self, offset: i64) -> u64 {
        let state = self.log.state.borrow();
        let buffered = state.buffer.iter().filter(|one| one.last_offset >= offset);
        let buffered: usize = buffered.map(|one| one.bytes.len()).sum();
        let closed = state
            .segments
            .closed
            .iter()
            .map(|one| share_from(offset, one.base_offset..one.next_offset, one.size_bytes));
        let active = state.segments.active.as_ref().map(|active| {
            let (offsets, positions) = active.indexed_around(offset);
            let rest = active.end_position().saturating_sub(positions.end);
            share_from(
                offset,
                offsets,
                positions.end.saturating_sub(positions.start),
            ) + u64::from(rest)
        });
        closed.chain(active).sum::<u64>() + buffered as u64
    }

    /// Removes all files of the log. The caller has made the deletion durable and holds the gate
    /// and the install gate.
    pub(crate) async fn remove_files(&self) -> Result<(), DiskError> {
        self.remove_other_directories().await?;
        let segments = std::mem::take(&mut self.log.state.borrow_mut().segments);
        self.remove_directory(&self.log.directory(), segments).await
    }

    /// Removes a directory of the log, and returns the space of its segments to the budget.
    pub(super) async fn remove_directory(
        &self,
        directory: &Rc<str>,
        segments: SegmentList<D>,
    ) -> Result<(), DiskError> {
        let store = &self.shared.store;
        for segment in &segments.closed {
            store.forget(directory, segment.base_offset);
            store.budget().give_back(segment.stored_bytes());
        }
        // Gives back what it had reserved, too.
        if let Some(active) = &segments.active
            && let Err(SegmentError::Disk(error)) = active.remove().await
        {
            return Err(error);
        }
        remove_log_files(&self.shared.disk, directory).await?;
        // A reader may have opened one meanwhile; the handle would keep its blocks.
        for segment in &segments.closed {
            store.forget(directory, segment.base_offset);
        }
        Ok(())
    }
}

/// Removes the files of a deleted log and its directory; what is not ours stays, and the directory
/// with it.
pub(crate) async fn remove_log_files<D: Disk>(disk: &D, directory: &str) -> Result<(), DiskError> {
    let mut foreign = 0_usize;
    for entry in disk.list(directory).await? {
        if parse_file_name(&entry.name).is_none() || entry.is_directory {
            tracing::warn!(directory, name = %entry.name, "ignoring unknown file");
            foreign += 1;
            continue;
        }
        ignore_missing(disk.remove(&format!("{directory}/{}", entry.name)).await)?;
    }
    if foreign == 0 {
        ignore_missing(disk.remove(directory).await)?;
    }
    Ok(())
}

/// What appends are told after a change that failed halfway.
pub(super) fn stopped_by(error: &ChangeError) -> AppendError {
    match error {
        ChangeError::Disk(error) => AppendError::Poisoned(error.clone()),
        ChangeError::Corrupt(damage) => AppendError::Halted(damage.clone()),
        ChangeError::Closed => AppendError::Closed,
    }
}

fn ignore_missing(result: Result<(), DiskError>) -> Result<(), DiskError> {
    match result {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::share_from;

    #[test]
    fn bytes_are_shared_evenly_among_offsets() {
        let shares = [0, 10, 15, 19, 20, 60].map(|offset| share_from(offset, 10..20, 1000));
        assert_eq!(shares, [1000, 1000, 500, 100, 0, 0]);
        assert_eq!(share_from(5, 10..10, 1000), 0);
    }
}
