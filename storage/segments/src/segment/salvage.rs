//! What recovery needs of a surveyed segment: its valid batches, and what the other bytes look
//! like.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchHeader, field};

use crate::disk::Disk;
use crate::limits::{BATCH_BYTES_MIN, SCAN_WINDOW_BYTES};
use crate::segment::source::after;
use crate::segment::survey::blocks;
use crate::segment::{Extent, SegmentError, SegmentStore, Survey};
use crate::unfinished::is_one_bit_off;

/// The unit that a device writes whole or not at all.
const SECTOR_BYTES: u32 = 512;
/// The bytes at the start of a batch that are zero in most valid ones too.
const LEADING_ZEROS: u32 = 5;

impl<D: Disk> SegmentStore<D> {
    /// Surveys a packed segment of which nothing is known, and returns the bytes of its batches.
    pub async fn survey_packed(
        &self,
        directory: &Rc<str>,
        base_offset: i64,
    ) -> Result<(Survey<D>, u32), SegmentError> {
        let up_to = |position, offset| Extent {
            positions: 0..position,
            offsets: base_offset..offset,
        };
        let opened = self
            .survey(directory, base_offset, up_to(0, i64::MAX))
            .await?;
        let Some(packed) = &opened.source.packed else {
            return Ok((opened, 0));
        };
        let extent = up_to(packed.size_bytes(), packed.next_offset());
        Ok((
            self.survey(directory, base_offset, extent).await?,
            packed.size_bytes(),
        ))
    }
}

impl<D: Disk> Survey<D> {
    /// Calls `visit` with the positions and the header of each valid batch in the surveyed range.
    pub async fn visit_batches(
        &self,
        positions: Range<u32>,
        mut visit: impl FnMut(Range<u32>, &BatchHeader),
    ) -> Result<(), SegmentError> {
        let (mut window, mut position) = (self.source.window(SCAN_WINDOW_BYTES), positions.start);
        while let Some(header) = window.header_at(position, positions.end).await? {
            let end = after(position, &header);
            if self.source.hole_at(position).is_none() {
                visit(position..end, &header);
            }
            position = end;
        }
        Ok(())
    }

    /// The bytes of an unpacked file.
    pub async fn read(&self, positions: Range<u32>) -> Result<Bytes, SegmentError> {
        self.source.read_file(positions.start, positions.end).await
    }

    /// Whether invalid bytes begin with what an interrupted write leaves: a batch that has a sector
    /// of zeros, or that passes the end of a file of `file_bytes`.
    pub async fn is_torn(&self, positions: Range<u32>, file_bytes: u32) -> bool {
        let start = positions.start;
        let header = self.stated_header(start).await;
        let end = header.map_or(start + BATCH_BYTES_MIN, |header| after(start, &header));
        let mut is_torn = end > file_bytes && positions.end == file_bytes;
        for block in blocks(start..end.min(positions.end)) {
            let Ok(mut bytes) = self.read(block.clone()).await else {
                return false;
            };
            let mut position = block.start;
            while position < block.end {
                let length = (SECTOR_BYTES - position % SECTOR_BYTES).min(block.end - position);
                let is_zero = bytes
                    .split_to(length as usize)
                    .iter()
                    .all(|byte| *byte == 0);
                position += length;
                // Most valid batches end with a zero.
                is_torn |= is_zero && length > 1 && position - start > LEADING_ZEROS;
            }
        }
        match header {
            Some(header) if is_torn => !self.is_complete(positions, &header).await,
            Some(_) | None => is_torn,
        }
    }

    /// Whether the CRC shows a whole batch with a wrong length or one flipped bit. Its zeros are
    /// then those of its records.
    async fn is_complete(&self, positions: Range<u32>, header: &BatchHeader) -> bool {
        let start = positions.start + u32::try_from(field::CRC_START).unwrap_or(0);
        let (end, mut crc) = (after(positions.start, header), 0);
        for block in blocks(start..end.min(positions.end)) {
            for byte in self.read(block).await.unwrap_or_default() {
                crc = crc32c::crc32c_append(crc, &[byte]);
                if crc == header.crc {
                    return true;
                }
            }
        }
        end <= positions.end && is_one_bit_off(header.crc, crc, header.size_bytes)
    }

    /// How many offsets the damaged bytes at the end of a file may have held: what the header says
    /// if they are one batch, and otherwise one for each byte. Also returns an estimate of their
    /// records, if a record takes `record_bytes`.
    pub async fn offsets_max(&self, positions: Range<u32>, record_bytes: u64) -> (i64, u64) {
        let mut end = positions.start as usize;
        for block in blocks(positions.clone()) {
            match self.read(block.clone()).await {
                Ok(bytes) => {
                    let last = bytes.iter().rposition(|byte| *byte != 0);
                    end = last.map_or(end, |last| block.start as usize + last + 1);
                }
                Err(_) => end = block.end as usize,
            }
        }
        let bytes = end - positions.start as usize;
        let header = self.stated_header(positions.start).await;
        match header.filter(|header| header.size_bytes >= bytes) {
            Some(one) if one.last_offset_delta.checked_add(1) == Some(one.records_count) => {
                let count = one.records_count;
                (count.into(), u64::try_from(count).unwrap_or(0))
            }
            Some(_) | None => (
                i64::try_from(bytes).unwrap_or(i64::MAX),
                (bytes as u64).div_ceil(record_bytes.max(1)),
            ),
        }
    }

    /// The header at `position`, which nothing has verified.
    async fn stated_header(&self, position: u32) -> Option<BatchHeader> {
        let bytes = self.read(position..position + BATCH_BYTES_MIN).await.ok()?;
        BatchHeader::decode(&bytes).ok()
    }
}
