//! The checks of a log that another node can replace, and the space for its replacement.
//!
//! A replica halts at the first wrong byte or read error, so that clients and followers turn to a
//! healthy one.

use kafka_lite::record_batch::{BatchHeader, BatchView};
use storage_journal::journal::format::JournalEntry;
use storage_journal::side_table::SideTable;
use storage_segments::disk::{Clock, Disk};
use storage_segments::segment::{
    BatchWish, ClosedSegment, ReadBatches, SegmentError, SegmentReader,
};

use crate::errors::{AppendError, ChangeError};
use crate::partition::PartitionLog;

/// A durable end offset that no log reaches: recovery halts a log that has it.
pub(crate) const UNREACHABLE_MARK: i64 = i64::MAX >> 1;

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// States whether another node can replace this log if it is corrupt.
    pub fn set_repairable(&self, is_repairable: bool) {
        self.log.is_repairable.set(is_repairable);
    }

    /// Whether another node can replace this log if it is corrupt.
    pub fn is_repairable(&self) -> bool {
        self.log.is_repairable.get()
    }

    /// Verifies the batches that the read for `wish` has returned.
    pub(super) async fn verify_read(
        &self,
        reader: &SegmentReader<D>,
        wish: &BatchWish,
        batches: &ReadBatches,
    ) -> Result<(), SegmentError> {
        let (mut rest, mut position) = (batches.bytes.as_ref(), batches.position);
        // Only where an earlier read has ended is the first base offset known.
        let mut next_offset = wish.position.map_or(i64::MIN, |_| wish.offset);
        let mut after_gap = false;
        while !rest.is_empty() {
            let corrupt = |got: String| reader.corrupt(position, "a valid record batch", got);
            let (batch, later) = BatchView::split_first(rest)
                .map_err(|error| corrupt(error.to_string()))?
                .ok_or_else(|| corrupt("a truncated one".to_owned()))?;
            let checked = batch.check_crc();
            checked.map_err(|error| corrupt(error.to_string()))?;
            let header = batch.header();
            self.verify_epoch(reader, position, header)?;
            if position > batches.position {
                reader.check_offsets(position, header, next_offset)?;
            }
            after_gap = header.base_offset > next_offset;
            next_offset = header.next_offset();
            position += u32::try_from(header.size_bytes).unwrap_or(0);
            rest = later;
        }
        // No CRC covers the base offset. Only the next batch tells a wrong one from a compaction.
        let is_followed = batches.next_batch_offset >= Some(next_offset);
        match after_gap && !is_followed {
            true => reader.check_successor(position, next_offset).await,
            false => Ok(()),
        }
    }

    /// Compares a batch's leader epoch, which no CRC covers, with the side table.
    pub(super) fn verify_epoch(
        &self,
        reader: &SegmentReader<D>,
        position: u32,
        header: &BatchHeader,
    ) -> Result<(), SegmentError> {
        if self.steps_over_damage() {
            // Reads correct it.
            return Ok(());
        }
        let state = self.log.state.borrow();
        let is_known = (state.log_start_offset..state.log_end_offset).contains(&header.base_offset);
        let epoch = header.partition_leader_epoch;
        match state.side.term_at_offset(header.base_offset) {
            Some(term) if self.is_repairable() && is_known && u32::try_from(epoch) != Ok(term) => {
                Err(reader.corrupt(position, &format!("leader epoch {term}"), epoch.to_string()))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn unreadable_as_corrupt(&self, error: SegmentError) -> SegmentError {
        error.unreadable_as_corrupt(self.is_repairable())
    }

    /// Rewrites the index files of a closed segment, unless it has been replaced meanwhile.
    pub(super) async fn repair_index(&self, segment: ClosedSegment) {
        let _turn = self.log.gate.enter().await;
        let is_listed = self.log.state.borrow().segments.closed.contains(&segment);
        if !is_listed || self.failure().is_some() {
            return;
        }
        let (store, directory) = (&self.shared.store, self.log.directory());
        let rewritten = match store.reader(&directory, &segment).await {
            Ok(reader) => reader.rewrite_index().await,
            Err(error) => Err(error),
        };
        let (directory_name, segment) = (&*directory, segment.base_offset);
        match rewritten {
            Ok(()) => {
                store.forget(&directory, segment);
                let count = &self.log.repaired_indexes;
                count.set(count.get().saturating_add(1));
                tracing::warn!(
                    directory = directory_name,
                    segment,
                    "scrub found a corrupt or missing index; rebuilt it from its segment"
                );
            }
            Err(error) => tracing::warn!(
                directory = directory_name, segment, %error,
                "failed to rebuild a corrupt or missing index"
            ),
        }
    }

    /// How many indexes the scrub has rewritten since the last call.
    pub fn take_repaired_indexes(&self) -> u16 {
        self.log.repaired_indexes.take()
    }

    /// Calls `read` with the side table as it was stored. For a log that recovery has halted, that
    /// includes the entries after the records that are lost.
    pub fn with_stored_side_table<T>(&self, read: impl FnOnce(&SideTable) -> T) -> T {
        let state = self.log.state.borrow();
        read(state.lasting_side.as_ref().unwrap_or(&state.side))
    }

    /// Frees space for the copy that replaces a halted log: removes its oldest closed segment, if
    /// that begins at or below `offset`. Returns whether it did. From then on every recovery halts
    /// the log, until it is replaced.
    ///
    /// # Errors
    /// The failure of the disk.
    pub async fn remove_halted_segment(&self, offset: i64) -> Result<bool, ChangeError> {
        let _turn = self.log.gate.enter().await;
        let (segment, is_marked) = {
            let mut state = self.log.state.borrow_mut();
            let is_halted = matches!(state.failure, Some(AppendError::Halted(_)));
            let first = state.segments.closed.first().copied();
            let Some(segment) = first.filter(|first| is_halted && first.base_offset <= offset)
            else {
                return Ok(false);
            };
            let mark = std::mem::replace(&mut state.marked_end_offset, UNREACHABLE_MARK);
            (segment, mark == UNREACHABLE_MARK)
        };
        if !is_marked {
            let end_offset = UNREACHABLE_MARK;
            self.journal_and_wait(&JournalEntry::Mark { end_offset })
                .await?;
        }
        let store = &self.shared.store;
        store.remove_closed(&self.log.directory(), &segment).await?;
        let closed = &mut self.log.state.borrow_mut().segments.closed;
        closed.retain(|listed| listed.base_offset != segment.base_offset);
        Ok(true)
    }
}
