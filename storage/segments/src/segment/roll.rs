//! The end of a segment's active life: roll, truncate, remove.
//!
//! What it is        the operations that change the length or the set of files.
//! Invariants        1. a closed log file ends exactly after its last batch. 2. index files never
//!                   describe bytes that were cut.
//!                   3. removal deletes the log last.

use crate::disk::Disk;
use crate::limits::SPARE_METADATA_BYTES;
use crate::segment::error::SegmentError;
use crate::segment::index_file::{note_batches, remove_index_files, write_index_files};
use crate::segment::store::remove_log_files;
use crate::segment::{ClosedSegment, Durability, FileKind, Segment, file_path};

impl<D: Disk> Segment<D> {
    /// Closes the segment: cuts the preallocated rest, syncs, and writes both index files durably.
    ///
    /// Appends are refused afterwards; readers made before go on. Rolling a segment that is already
    /// closed answers again.
    ///
    /// # Errors
    /// [`SegmentError::Disk`]: the segment is poisoned when length or sync failed; when only an
    /// index file failed, call again.
    pub async fn roll(&self) -> Result<ClosedSegment, SegmentError> {
        self.ensure_index().await?;
        let _turn = self.writing.acquire().await;
        self.end_file().await?;
        self.index.borrow_mut().note_largest_timestamp();
        let index = self.index.borrow().clone();
        // Both indexes together have 20 bytes for each 4 KiB.
        let index_bytes = SPARE_METADATA_BYTES + u64::from(self.end_position() >> 7);
        self.store.release_spare(index_bytes).await;
        write_index_files(self.store.disk(), &self.directory, &index).await?;
        Ok(self.close())
    }

    /// Closes the segment without writing index files and without reading it. That works on a full
    /// disk, and on a damaged segment whose records are all deleted.
    ///
    /// # Errors
    /// [`SegmentError::Disk`], which poisons the segment.
    pub async fn roll_without_index(&self) -> Result<ClosedSegment, SegmentError> {
        let _turn = self.writing.acquire().await;
        self.end_file().await?;
        Ok(self.close())
    }

    /// Closes a damaged segment without reading it. A file that is missing or short is filled with
    /// zeros, so that the next start finds the length that it expects.
    ///
    /// # Errors
    /// [`SegmentError::Disk`] if appends that are not durable yet cannot be synced.
    pub async fn roll_damaged(&self) -> Result<ClosedSegment, SegmentError> {
        let _turn = self.writing.acquire().await;
        self.check_not_poisoned()?;
        if self.durable_position() < self.end_position() {
            self.sync_writes().await?;
        }
        let ended = match self.open_writer(Durability::OnSync, true).await {
            Ok(_) => self.end_file().await,
            Err(error) => Err(error.into()),
        };
        if let Err(error) = ended {
            // Cutting a file inside an unreadable block fails.
            tracing::warn!(%error, "failed to set the length of a damaged segment");
        }
        Ok(self.close())
    }

    /// Cuts the preallocated rest and syncs.
    async fn end_file(&self) -> Result<(), SegmentError> {
        self.check_not_poisoned()?;
        if !self.state.borrow().closed {
            self.set_length(self.end_position()).await?;
            self.sync_writes().await?;
        }
        Ok(())
    }

    fn close(&self) -> ClosedSegment {
        let mut state = self.state.borrow_mut();
        state.closed = true;
        state.release_memory();
        drop(state);
        self.closed_facts()
    }

    /// Leaves the files as a closed segment's would be, and the segment active: the preallocated
    /// rest is cut and goes back to the budget, everything is synced, both index files are written.
    ///
    /// For a clean stop, so that the next start need not walk the segment and other programs can
    /// read it, and for partitions that have been idle for long. Appends may follow.
    ///
    /// # Errors
    /// [`SegmentError::Disk`]: the segment is poisoned when length or sync failed; a missing index
    /// file is harmless, it is rebuilt.
    pub async fn settle(&self) -> Result<(), SegmentError> {
        self.ensure_index().await?;
        let _turn = self.writing.acquire().await;
        self.check_usable()?;
        self.set_length(self.end_position()).await?;
        self.state.borrow_mut().leftover = false;
        self.sync_writes().await?;
        let index = self.index.borrow().clone();
        Ok(write_index_files(self.store.disk(), &self.directory, &index).await?)
    }

    /// Whether the file ends with the last batch, and so has no preallocated rest.
    ///
    /// # Errors
    /// [`SegmentError::Disk`].
    pub async fn has_no_rest(&self) -> Result<bool, SegmentError> {
        let path = file_path(&self.directory, self.base_offset(), FileKind::Log);
        let entries = self.store.disk().list(&self.directory).await?;
        let length = entries
            .iter()
            .find(|entry| path.ends_with(&entry.name))
            .map(|entry| entry.length_bytes);
        Ok(length == Some(u64::from(self.end_position())))
    }

    /// Cuts the segment at `position`, which must be the start of a batch or the end; `next_offset`
    /// is the offset there.
    ///
    /// Durable when it completes. A position after the end changes nothing.
    ///
    /// # Errors
    /// [`SegmentError::Disk`], which poisons the segment; [`SegmentError::Corrupt`] when the rest
    /// has no sound headers.
    pub async fn truncate(&self, position: u32, next_offset: i64) -> Result<(), SegmentError> {
        let _turn = self.writing.acquire().await;
        self.check_usable()?;
        if position >= self.end_position() {
            return Ok(());
        }
        remove_index_files(self.store.disk(), &self.directory, self.base_offset()).await?;
        self.set_length(position).await?;
        self.forget_behind(position, next_offset);
        self.sync_writes().await?;
        let mut index = self.index.borrow().clone();
        let known_from = self.state.borrow().indexed_from;
        let from = index
            .offsets
            .last()
            .map_or(known_from, |entry| entry.position);
        let source = self.source().await?;
        note_batches(&source, &mut index, from, position).await?;
        *self.index.borrow_mut() = index;
        // New batches may take the place of a hole.
        self.store.forget(&self.directory, self.base_offset());
        Ok(())
    }

    /// Removes the files of the segment durably and gives its space back. Open readers keep
    /// reading.
    ///
    /// # Errors
    /// [`SegmentError::Disk`]; the removal may be tried again.
    pub async fn remove(&self) -> Result<(), SegmentError> {
        let _turn = self.writing.acquire().await;
        self.store.forget(&self.directory, self.base_offset());
        remove_log_files(self.store.disk(), &self.directory, self.base_offset()).await?;
        self.release();
        Ok(())
    }

    /// Returns the memory and the budget of a segment whose file is removed or replaced.
    pub fn release(&self) {
        let mut state = self.state.borrow_mut();
        state.closed = true;
        state.release_memory();
        self.store.budget().give_back(state.reserved_bytes);
        state.reserved_bytes = 0;
    }

    fn forget_behind(&self, position: u32, next_offset: i64) {
        let mut state = self.state.borrow_mut();
        state.end_position = position;
        state.next_offset = next_offset;
        state.durable_position = state.durable_position.min(position);
        state.indexed_from = state.indexed_from.min(position);
        state.known_max_timestamp = None;
        state.leftover = false;
        state.tail = None;
        self.index.borrow_mut().truncate(position);
    }
}
