//! Applies the rule of [`crate::unfinished`] to the invalid batch at the end of a segment.

use kafka_lite::record_batch::{BatchHeader, field};

use crate::disk::Disk;
use crate::limits::SCAN_WINDOW_BYTES;
use crate::segment::{Segment, SegmentError};
use crate::unfinished::{SECTOR_BYTES, is_blank, is_one_bit_off};

impl<D: Disk> Segment<D> {
    /// Whether the batch at which [`Self::scan_tail`] has stopped was written only in part.
    pub async fn is_tail_unfinished(&self) -> Result<bool, SegmentError> {
        let mut window = self.source().await?.window(SCAN_WINDOW_BYTES);
        let start = self.end_position() as usize;
        let bytes = window.at(start as u64, field::HEADER_BYTES).await?;
        let Ok(header) = BatchHeader::decode(bytes) else {
            return Ok(bytes.len() < field::HEADER_BYTES);
        };
        if header.base_offset != self.next_offset() {
            return Ok(false);
        }
        let end = start.saturating_add(header.size_bytes);
        let (mut position, mut crc, mut has_blank) = (start + field::CRC_START, 0, false);
        while position < end {
            let length = (SECTOR_BYTES - position % SECTOR_BYTES).min(end - position);
            let bytes = window.at(position as u64, length).await?;
            let part = bytes.get(..length).unwrap_or(bytes);
            for byte in part {
                crc = crc32c::crc32c_append(crc, &[*byte]);
                if crc == header.crc {
                    // It is complete, and a field outside the CRC is wrong, such as its length.
                    return Ok(false);
                }
            }
            if part.len() < length {
                return Ok(true);
            }
            has_blank |= is_blank(part);
            position += length;
        }
        Ok(has_blank && !is_one_bit_off(header.crc, crc, header.size_bytes))
    }
}
