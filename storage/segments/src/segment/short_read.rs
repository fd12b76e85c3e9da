//! Reads of a few records at any offset, such as one retained message or a queued command.
//!
//! Such a read takes only the bytes in which the index says that its batch can be.

use kafka_lite::record_batch::BatchHeader;

use crate::disk::Disk;
use crate::index::OffsetEntry;
use crate::limits::SEARCH_WINDOW_BYTES;
use crate::segment::error::SegmentError;
use crate::segment::reader::{
    BatchWish, NEXT_HEADER_BYTES, ReadBatches, SegmentReader, Skipped, WalkError, offset_position,
};

impl<D: Disk> SegmentReader<D> {
    /// Reads from a segment without holes.
    ///
    /// An entry has only the last offset of its batch, so a walk begins one entry earlier. Where
    /// each batch has an entry, that would read two batches for one.
    pub(super) async fn read_short(
        &self,
        wish: BatchWish,
    ) -> Result<Option<ReadBatches>, WalkError> {
        let (ceiling, is_dense) = {
            let index = self.index.borrow();
            let relative = index.relative(wish.offset);
            let ceiling = relative.and_then(|relative| index.offsets.ceiling(relative));
            (ceiling, index.is_dense)
        };
        let Some((entry, end_position)) = ceiling else {
            return self.walk_and_read(wish, u32::MAX).await;
        };
        if is_dense && let Some(found) = self.read_at_entry(entry, end_position, wish).await? {
            return Ok(Some(found));
        }
        let found = self.walk_and_read(wish, end_position).await?;
        self.index.borrow_mut().is_dense = found.as_ref().is_some_and(|found| {
            found.position == entry.position && found.base_offset <= wish.offset
        });
        Ok(found)
    }

    /// `None` unless the batch of the entry holds the offset. It ends by `end_position`.
    async fn read_at_entry(
        &self,
        entry: OffsetEntry,
        end_position: u32,
        wish: BatchWish,
    ) -> Result<Option<ReadBatches>, SegmentError> {
        // A wrong guess must stay cheap, so a large batch takes a second read.
        let batch_bytes = (end_position - entry.position).min(2 * SEARCH_WINDOW_BYTES);
        let wanted_bytes = batch_bytes.max(wish.bytes_max);
        let read_bytes = wanted_bytes.saturating_add(NEXT_HEADER_BYTES);
        let bytes = self.read(entry.position, read_bytes).await?;
        let header = BatchHeader::decode(&bytes).ok();
        let header = header.filter(|header| header.base_offset <= wish.offset);
        if self.check_entry(entry, header).is_err() {
            return Ok(None);
        }
        let offsets = (wish.offset, self.source.base_offset);
        match self.skip_to(&bytes, entry.position, offsets)? {
            Skipped::Found(start) => self.take_batches(bytes, entry.position, start, wish).await,
            Skipped::Beyond(_) => Ok(None),
        }
    }

    /// Walks from the entry before the offset, whose batch ends by `end_position`.
    async fn walk_and_read(
        &self,
        wish: BatchWish,
        end_position: u32,
    ) -> Result<Option<ReadBatches>, WalkError> {
        let entry = self.index.borrow().lookup(wish.offset);
        let mut from = entry.map_or(0, |entry| entry.position);
        while from < self.end_position {
            let search_bytes = end_position.saturating_sub(from).min(SEARCH_WINDOW_BYTES);
            let wanted_bytes = wish.bytes_max.saturating_add(search_bytes);
            let read_bytes = wanted_bytes.saturating_add(NEXT_HEADER_BYTES);
            let bytes = self.read(from, read_bytes).await?;
            if let Some(entry) = entry.filter(|entry| entry.position == from) {
                self.check_entry(entry, BatchHeader::decode(&bytes).ok())?;
            }
            match self.skip_to(&bytes, from, (wish.offset, self.source.base_offset))? {
                // Far past the entry of a sparse index, too little of what is wanted was read.
                Skipped::Found(start) if start > search_bytes as usize => {
                    let position = offset_position(from, start);
                    return Ok(self.read_exactly(position, wish).await?);
                }
                Skipped::Found(start) => {
                    return Ok(self.take_batches(bytes, from, start, wish).await?);
                }
                Skipped::Beyond(position) => from = position,
            }
        }
        Ok(None)
    }
}
