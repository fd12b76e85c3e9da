//! Continues a damaged log when the disk has no space for a [`Continuation`].
//!
//! Batches from the journal overwrite the holes that they fit. Readers step over the other holes,
//! and the placeholders at the end of the log wait in its append buffer.
//!
//! Source            docs/formats/journal.md "Without free space".

use std::ops::Range;

use storage_segments::disk::Disk;
use storage_segments::limits::BATCH_BYTES_MIN;
use storage_segments::segment::{Extent, Segment, SegmentError};

use super::continuation::Continuation;
use super::damage::missing;
use super::{Tails, unknown_tail};

impl<'a, D: Disk> Tails<'a, D> {
    /// Closes `segment` after the last batch of `plan` that its file can hold. `extent` is the part
    /// of the file that the scan has not reached.
    pub(super) async fn close_in_place(
        &mut self,
        segment: &Segment<D>,
        plan: &Continuation<'a>,
        extent: Extent,
    ) -> Result<(), SegmentError> {
        let (base_offset, file_bytes) = (segment.base_offset(), extent.positions.end);
        let path = segment.path();
        let stored_end = plan.fill_holes(self.store.disk(), &path, file_bytes);
        let stored_end = stored_end.await?;
        if stored_end > segment.next_offset() {
            let survey = self.store.survey(&self.directory, base_offset, extent);
            self.store.apply_survey(&survey.await?);
            let tail = unknown_tail(base_offset, file_bytes.into());
            let scanned = self.take_tail(segment, tail, Some(stored_end)).await;
            self.store.forget(&self.directory, base_offset);
            scanned?;
        }
        self.found.has_remnants = false;
        let (position, offset) = (segment.end_position(), segment.next_offset());
        match plan.limit {
            Some(limit) if offset < limit => {
                segment.release();
                self.close_with_lost_end(base_offset, position, offset..limit);
                if let Some(closed) = self.found.segments.closed.last_mut() {
                    closed.max_timestamp = segment.max_timestamp();
                }
                return Ok(());
            }
            // Closing the segment would cut valid batches.
            _ if offset < stored_end => return Err(SegmentError::Corrupt(missing(path, offset))),
            _ if position == 0 => segment.remove().await?,
            _ => self.push_closed(segment.roll_damaged().await?),
        }
        self.planned_end = plan.end_offset();
        Ok(())
    }

    /// Takes the offsets of `plan`, for which there is no file.
    pub(super) fn continue_without_file(&mut self, plan: &Continuation<'a>) {
        match plan.limit {
            Some(limit) => self.close_with_lost_end(plan.base_offset, 0, plan.base_offset..limit),
            None => self.found.unwritten_placeholders = plan.placeholders().cloned().collect(),
        }
    }

    /// Lists a closed segment that has a hole from `position` on, in place of the offsets `lost`.
    fn close_with_lost_end(&mut self, base_offset: i64, position: u32, lost: Range<i64>) {
        let size_bytes = u64::from(position) + u64::from(BATCH_BYTES_MIN);
        self.push_closed(self.adopt_unread(base_offset..lost.end, size_bytes));
        self.found.producers.handle_loss(lost);
    }
}
