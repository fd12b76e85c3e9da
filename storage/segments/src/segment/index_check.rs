//! Verifies the index of a closed segment against its batches, and rewrites its files.
//!
//! Index files have no checksum. Readers never trust an entry, so a wrong one costs only time.

use kafka_lite::record_batch::BatchHeader;

use crate::disk::Disk;
use crate::segment::error::SegmentError;
use crate::segment::index_file::{remove_index_files, write_index_files};
use crate::segment::reader::SegmentReader;
use crate::segment::source::after;

impl<D: Disk> SegmentReader<D> {
    /// Whether the index files agree with these consecutive batches and their positions.
    pub fn index_agrees(&self, batches: &[(u32, BatchHeader)]) -> bool {
        let index = self.index.borrow();
        let (Some((start, first)), Some((position, last))) = (batches.first(), batches.last())
        else {
            return !index.has_bad_files;
        };
        let positions = *start..after(*position, last);
        let offsets = first.base_offset..last.next_offset();
        let offset_of = |relative: u32| index.base_offset + i64::from(relative);
        let batch_ending_at = |relative: u32| {
            let offset = offset_of(relative);
            let place = batches.binary_search_by_key(&offset, |(_, header)| header.last_offset());
            batches.get(place.ok()?)
        };
        let entries = index.offsets.entries().iter();
        let are_offsets_right = entries
            .filter(|entry| positions.contains(&entry.position))
            .all(|entry| {
                batch_ending_at(entry.relative_offset).is_some_and(|one| one.0 == entry.position)
            });
        let entries = index.times.entries();
        let are_times_right = entries
            .filter(|entry| offsets.contains(&offset_of(entry.relative_offset)))
            .all(|entry| {
                let batch = batch_ending_at(entry.relative_offset);
                batch.is_some_and(|one| one.1.max_timestamp == entry.timestamp)
            });
        !index.has_bad_files && are_offsets_right && are_times_right
    }

    /// Writes the index files anew from the batches. Nothing else changes the segment meanwhile.
    pub async fn rewrite_index(&self) -> Result<(), SegmentError> {
        let mut index = self.walk_index().await?;
        index.note_largest_timestamp();
        let source = &self.source;
        remove_index_files(&source.disk, &source.directory, source.base_offset).await?;
        write_index_files(&source.disk, &source.directory, &index).await?;
        Ok(())
    }
}
