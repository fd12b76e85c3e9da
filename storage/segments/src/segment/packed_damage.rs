//! Limits what damage costs in a packed file.
//!
//! Compression would turn one flipped bit into the loss of a block, and one in the header or footer
//! into the loss of the segment. The CRC of a block locates a single bit, and the frames alone are
//! enough to rebuild the footer.

use kafka_lite::record_batch::BatchView;
use zstd::zstd_safe;

use crate::block::{BlockEntry, BlockIndex};
use crate::disk::Disk;
use crate::flipped_bit::{flip, locate};
use crate::limits::{PACKED_BATCH_BYTES_MAX, SCAN_WINDOW_BYTES};
use crate::segment::packed::{PACKED_HEADER_BYTES, position};
use crate::segment::source::Source;
use crate::segment::survey::{Extent, blocks};

/// The first bytes of a zstd frame.
const FRAME_MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();

/// A copy of `bytes` in which one bit is flipped so that their CRC is `expected`, if there is one.
/// The CRCs of the batches inside confirm the result.
pub(super) fn correct_bit(bytes: &[u8], expected: u32) -> Option<Vec<u8>> {
    let bit = locate(bytes, expected)?;
    let mut corrected = bytes.to_vec();
    flip(&mut corrected, bit);
    Some(corrected)
}

/// Whether a rebuilt entry stands for bytes that hold no valid frame.
pub(super) fn is_gap(entry: &BlockEntry) -> bool {
    entry.base_offset == entry.next_offset
}

/// The blocks of a file of `file_bytes` that holds `extent`, found without its
/// header and footer, and whether a read has failed.
pub(super) async fn find_blocks<D: Disk>(
    file: &Source<D>,
    file_bytes: u32,
    extent: &Extent,
) -> (BlockIndex, bool) {
    let (mut frames, mut buffer, mut has_read_errors) = (Vec::new(), Vec::new(), false);
    let (mut start, mut end) = (PACKED_HEADER_BYTES, PACKED_HEADER_BYTES);
    let frame_bytes_max = zstd_safe::compress_bound(PACKED_BATCH_BYTES_MAX as usize);
    while start < file_bytes {
        let is_frame = buffer
            .iter()
            .zip(FRAME_MAGIC)
            .all(|(got, magic)| *got == magic);
        let is_cut = is_frame && zstd_safe::find_frame_compressed_size(&buffer).is_err();
        if is_cut && end < file_bytes && buffer.len() < frame_bytes_max {
            for block in blocks(end..end.saturating_add(SCAN_WINDOW_BYTES).min(file_bytes)) {
                let read = file.read_file(block.start, block.end).await;
                has_read_errors |= read.is_err();
                buffer.extend_from_slice(&read.unwrap_or_default());
                end = block.end;
                buffer.resize((end - start) as usize, 0);
            }
            continue;
        }
        let consumed = match is_frame.then(|| describe_frame(&buffer)).flatten() {
            Some(entry) => {
                frames.push((start - PACKED_HEADER_BYTES, entry));
                entry.stored_bytes as usize
            }
            None => match buffer.windows(4).skip(1).position(|one| one == FRAME_MAGIC) {
                Some(skipped) => skipped + 1,
                None => buffer.len().saturating_sub(3).max(1),
            },
        };
        buffer.drain(..consumed);
        start += position(consumed as u64);
    }
    (with_gaps(&frames, extent), has_read_errors)
}

/// The entry of the frame that `bytes` start with, if it holds only valid batches.
fn describe_frame(bytes: &[u8]) -> Option<BlockEntry> {
    let frame = bytes.get(..zstd_safe::find_frame_compressed_size(bytes).ok()?)?;
    let unpacked_bytes = position(zstd_safe::get_frame_content_size(frame).ok()??);
    let mut batches = Vec::with_capacity(unpacked_bytes.min(PACKED_BATCH_BYTES_MAX) as usize);
    zstd_safe::decompress(&mut batches, frame).ok()?;
    let base_offset = BatchView::new(&batches).ok()?.header().base_offset;
    let (mut rest, mut next_offset) = (batches.as_slice(), base_offset);
    while let Some((batch, later)) = BatchView::split_first(rest).ok()? {
        batch.check_crc().ok()?;
        (rest, next_offset) = (later, batch.header().next_offset());
    }
    Some(BlockEntry {
        base_offset,
        next_offset,
        max_timestamp: -1,
        stored_bytes: position(frame.len() as u64),
        unpacked_bytes,
        crc: crc32c::crc32c(frame),
    })
}

/// Fills the gaps between `frames`. They share the missing bytes, since only the sum is known.
fn with_gaps(frames: &[(u32, BlockEntry)], extent: &Extent) -> BlockIndex {
    let gap = |stored_bytes: u32| BlockEntry {
        base_offset: 0,
        next_offset: 0,
        max_timestamp: -1,
        stored_bytes,
        unpacked_bytes: 0,
        crc: 0,
    };
    let (mut entries, mut end, mut missing_bytes) = (Vec::new(), 0, extent.positions.end);
    for (start, entry) in frames {
        entries.extend((*start > end).then(|| gap(start - end)));
        entries.push(*entry);
        end = start + entry.stored_bytes;
        missing_bytes = missing_bytes.saturating_sub(entry.unpacked_bytes);
    }
    let found_end = frames.last().map(|(_, entry)| entry.next_offset);
    if missing_bytes > 0 && (found_end < Some(extent.offsets.end) || !entries.iter().any(is_gap)) {
        entries.push(gap(0));
    }
    let mut gaps = position(entries.iter().filter(|entry| is_gap(entry)).count() as u64);
    let mut index = BlockIndex::default();
    for mut entry in entries {
        if is_gap(&entry) {
            entry.unpacked_bytes = missing_bytes.div_ceil(gaps);
            (missing_bytes, gaps) = (missing_bytes - entry.unpacked_bytes, gaps - 1);
        }
        index.push(entry);
    }
    index
}
