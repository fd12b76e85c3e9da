//! The file of a packed segment: its header and footer, and reads of its batches by position.
//!
//! What it is        the bytes that the log file had, out of compressed blocks.
//! What it is not    the writer (`pack.rs`), nor a reader of batches: those see no difference.
//! Invariants        1. no length is used before a CRC has confirmed it and a limit has bounded it.
//!                   2. a read returns the original bytes or an error.
//! Layout            docs/formats/packed-segment.md.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use bytes::{Buf, BufMut, Bytes};

use crate::block::{self, Block, BlockIndex, ENTRY_BYTES};
use crate::disk::Disk;
use crate::index::{OFFSET_ENTRY_BYTES, OffsetIndex, SegmentIndex, TimeIndex};
use crate::limits::{
    PACKED_BATCH_BYTES_MAX, PACKED_FOOTER_BYTES_MAX, PACKED_INDEX_INTERVAL_BYTES, SEGMENT_BYTES_MAX,
};
use crate::lru::Lru;
use crate::segment::error::SegmentError;
use crate::segment::packed_damage::{correct_bit, find_blocks, is_gap};
use crate::segment::source::Source;
use crate::segment::survey::Extent;

/// Begins a frame that zstd skips, so that the zstd tool unpacks the whole file.
const SKIPPABLE_FRAME: u32 = 0x184D_2A50;
const MAGIC: &[u8; 6] = b"SLPACK";
const VERSION: u16 = 1;

/// Bytes before the first block.
pub const PACKED_HEADER_BYTES: u32 = 32;

/// The header of a packed file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedHeader {
    /// Where the footer lies; the file ends with it.
    pub footer: Range<u32>,
    footer_crc: u32,
}

impl PackedHeader {
    /// The header of a file that has `footer` at `position`.
    pub(super) fn encode(position: u32, footer: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u32_le(SKIPPABLE_FRAME);
        bytes.put_u32_le(PACKED_HEADER_BYTES - 8);
        bytes.put_slice(MAGIC);
        bytes.put_u16(VERSION);
        bytes.put_u32(position);
        bytes.put_u32(count(footer.len()));
        bytes.put_u32(crc32c::crc32c(footer));
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes
    }

    /// Reads the first [`PACKED_HEADER_BYTES`] of a file.
    ///
    /// # Errors
    /// What they are instead of a header.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let is_ours =
            bytes.len() == PACKED_HEADER_BYTES as usize && bytes.get(8..14) == Some(MAGIC);
        let Some((checked, crc)) = bytes.split_last_chunk().filter(|_| is_ours) else {
            return Err("no header of a packed segment".to_owned());
        };
        if crc32c::crc32c(checked) != u32::from_be_bytes(*crc) {
            return Err("a header with a wrong CRC".to_owned());
        }
        let mut fields = checked.get(14..).unwrap_or_default();
        let version = fields.get_u16();
        if version != VERSION {
            return Err(format!("version {version}, which a later release wrote"));
        }
        let (start, length, footer_crc) = (fields.get_u32(), fields.get_u32(), fields.get_u32());
        if start > SEGMENT_BYTES_MAX || length > PACKED_FOOTER_BYTES_MAX {
            return Err(format!("a footer of {length} bytes at byte {start}"));
        }
        let footer = start..start + length;
        Ok(Self { footer, footer_crc })
    }

    /// The blocks that `footer` lists.
    ///
    /// # Errors
    /// What the bytes are instead of this file's footer.
    pub fn decode_blocks(&self, footer: &[u8]) -> Result<BlockIndex, String> {
        Ok(self.decode_footer(footer, 0)?.0)
    }

    fn decode_footer(
        &self,
        footer: &[u8],
        base_offset: i64,
    ) -> Result<(BlockIndex, SegmentIndex), String> {
        if crc32c::crc32c(footer) != self.footer_crc {
            return Err("a footer with a wrong CRC".to_owned());
        }
        let inconsistent = || "an inconsistent footer".to_owned();
        let (blocks, offsets, times) = split_footer(footer).ok_or_else(inconsistent)?;
        let blocks = BlockIndex::decode(blocks).map_err(|error| error.to_string())?;
        let is_bounded = |block: &Block| {
            block.entry.unpacked_bytes <= PACKED_BATCH_BYTES_MAX
                && block.entry.stored_bytes <= 2 * PACKED_BATCH_BYTES_MAX
        };
        let is_consistent = blocks.blocks().iter().all(is_bounded)
            && blocks.stored_bytes() + u64::from(PACKED_HEADER_BYTES) == self.footer.start.into()
            && (1..=SEGMENT_BYTES_MAX.into()).contains(&blocks.unpacked_bytes());
        if !is_consistent {
            return Err(inconsistent());
        }
        let mut index = SegmentIndex::new(base_offset, PACKED_INDEX_INTERVAL_BYTES);
        index.offsets = OffsetIndex::decode(offsets, position(blocks.unpacked_bytes()));
        index.times = TimeIndex::decode(times);
        index.set_largest(index.times.last());
        Ok((blocks, index))
    }
}

/// The footer of a file with these blocks and this index of their batches.
pub(super) fn encode_footer(blocks: &BlockIndex, index: &SegmentIndex) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_u32(count(blocks.blocks().len()));
    body.put_u32(count(index.offsets.entries().len()));
    blocks.encode(&mut body);
    index.offsets.encode(&mut body);
    index.times.encode(&mut body);
    let frame = [SKIPPABLE_FRAME, count(body.len())].map(u32::to_le_bytes);
    [frame.as_flattened(), &body].concat()
}

/// The entries of the block index, the offset index and the time index.
fn split_footer(footer: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (mut counts, rest) = footer.get(8..)?.split_at_checked(8)?;
    let block_bytes = (counts.get_u32() as usize).checked_mul(ENTRY_BYTES)?;
    let offset_bytes = (counts.get_u32() as usize).checked_mul(OFFSET_ENTRY_BYTES)?;
    let (blocks, rest) = rest.split_at_checked(block_bytes)?;
    let (offsets, times) = rest.split_at_checked(offset_bytes)?;
    Some((blocks, offsets, times))
}

fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

/// A position inside a segment, which has less than 2 GiB.
pub(super) fn position(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The unpacked blocks in which recent reads began or ended, for the reads that follow them.
pub(super) struct BlockCache {
    /// By the id of the open file and the block's position in it.
    blocks: RefCell<Lru<(u64, u64), Bytes>>,
    next_file_id: Cell<u64>,
}

impl BlockCache {
    pub(super) fn new(limit_bytes: u64) -> Self {
        Self {
            blocks: RefCell::new(Lru::new(limit_bytes)),
            next_file_id: Cell::new(0),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.blocks.borrow().cost()
    }
}

/// What the footer of an open packed file says.
pub struct PackedFile {
    blocks: BlockIndex,
    pub(super) index: SegmentIndex,
    cache: Rc<BlockCache>,
    /// New at each open, so that a reader that has opened the file again reads from the disk.
    id: u64,
    /// Whether reads correct a flipped bit in a block.
    corrects_bits: bool,
    /// A bit was corrected, or the footer was rebuilt.
    pub(super) has_corrections: Cell<bool>,
}

impl PackedFile {
    /// Reads the header and the footer of `file`.
    pub(super) async fn open<D: Disk>(
        file: &Source<D>,
        cache: &Rc<BlockCache>,
    ) -> Result<Self, SegmentError> {
        let corrupt = |at: u32, got: String| file.corrupt(at, "a packed segment", got);
        let header = file.read_file(0, PACKED_HEADER_BYTES).await?;
        let header = PackedHeader::decode(&header).map_err(|got| corrupt(0, got))?;
        let Range { start, end } = header.footer;
        let footer = file.read_file(start, end).await?;
        let decoded = header.decode_footer(&footer, file.base_offset);
        let (blocks, index) = decoded.map_err(|got| corrupt(start, got))?;
        Ok(Self::new(blocks, index, cache))
    }

    fn new(blocks: BlockIndex, index: SegmentIndex, cache: &Rc<BlockCache>) -> Self {
        Self {
            blocks,
            index,
            cache: Rc::clone(cache),
            id: cache.next_file_id.replace(cache.next_file_id.get() + 1),
            corrects_bits: false,
            has_corrections: Cell::new(false),
        }
    }

    /// Opens a file that holds `extent`, whatever is damaged. Also returns whether a read failed.
    pub(super) async fn open_damaged<D: Disk>(
        file: &Source<D>,
        cache: &Rc<BlockCache>,
        extent: &Extent,
    ) -> Result<(Self, bool), SegmentError> {
        if let Ok(mut packed) = Self::open(file, cache).await {
            packed.corrects_bits = true;
            return Ok((packed, false));
        }
        let (path, listed) = (file.path(), file.disk.list(&file.directory).await?);
        let entry = listed.iter().find(|entry| path.ends_with(&entry.name));
        let file_bytes = entry.map_or(0, |entry| position(entry.length_bytes));
        let (blocks, has_read_errors) = find_blocks(file, file_bytes, extent).await;
        let index = SegmentIndex::new(file.base_offset, PACKED_INDEX_INTERVAL_BYTES);
        let packed = Self::new(blocks, index, cache);
        packed.has_corrections.set(true);
        Ok((packed, has_read_errors))
    }

    /// The position after the block that holds `start`.
    pub(super) fn block_end(&self, start: u32) -> u32 {
        let blocks = self.covering(&(start.into()..u64::from(start) + 1));
        let block = blocks.and_then(<[Block]>::first);
        block.map_or(u32::MAX, |block| position(block.unpacked_range().end))
    }

    /// Where the file has the blocks of these positions.
    pub(super) fn stored_range(&self, positions: &Range<u32>) -> Range<u32> {
        let blocks = self.covering(&(positions.start.into()..positions.end.into()));
        let blocks = blocks.unwrap_or_default();
        let start = blocks.first().map_or(0, |first| first.stored_position);
        let end = blocks.last().map_or(0, |last| last.stored_range().end);
        PACKED_HEADER_BYTES + position(start)..PACKED_HEADER_BYTES + position(end)
    }

    /// Bytes of the batches.
    pub fn size_bytes(&self) -> u32 {
        position(self.blocks.unpacked_bytes())
    }

    /// Offset after the last batch.
    pub(super) fn next_offset(&self) -> i64 {
        let last = self.blocks.blocks().last();
        last.map_or(self.index.base_offset, |last| last.entry.next_offset)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        size_of_val(self.blocks.blocks()) as u64 + self.index.memory_bytes()
    }

    /// The bytes of the batches in `start..end`, with one read of `file` at most. They end early
    /// before a corrupt block, unless that is the first: the records before it stay readable.
    pub(super) async fn read<D: Disk>(
        &self,
        file: &Source<D>,
        start: u32,
        end: u32,
    ) -> Result<Vec<u8>, SegmentError> {
        let wanted = u64::from(start)..u64::from(end);
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let Some(mut blocks) = self.covering(&wanted) else {
            let got = format!("{} bytes, needed {end}", self.size_bytes());
            return Err(file.corrupt(start, "batches up to the end of the segment", got));
        };
        match blocks.iter().position(|block| is_gap(&block.entry)) {
            Some(0) => return Err(file.corrupt(start, "a block", "damaged bytes".to_owned())),
            Some(intact) => blocks = blocks.split_at(intact).0,
            None => {}
        }
        let mut out = Vec::with_capacity((end - start) as usize);
        while let Some((block, later)) = blocks.split_first()
            && let Some(cached) = self.cached(block)
        {
            out.extend_from_slice(part(&cached, block, &wanted));
            blocks = later;
        }
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
            return Ok(out);
        };
        let in_file = |stored: u64| PACKED_HEADER_BYTES + position(stored);
        let (from, to) = (first.stored_position, last.stored_range().end);
        let mut frames = file.read_file(in_file(from), in_file(to)).await?;
        for block in blocks {
            let frame = frames.split_to(block.entry.stored_bytes as usize);
            match self.unpack(block, &frame, &wanted, &mut out) {
                Ok(()) => {}
                Err(_) if !out.is_empty() => break,
                Err(error) => {
                    let at = in_file(block.stored_position);
                    let expected = format!("the block from offset {}", block.entry.base_offset);
                    return Err(file.corrupt(at, &expected, error.to_string()));
                }
            }
        }
        Ok(out)
    }

    fn covering(&self, wanted: &Range<u64>) -> Option<&[Block]> {
        let first = self.blocks.find_position(wanted.start)?;
        let last = self.blocks.find_position(wanted.end - 1)?;
        self.blocks.blocks().get(first..=last)
    }

    fn cached(&self, block: &Block) -> Option<Bytes> {
        let mut blocks = self.cache.blocks.borrow_mut();
        blocks.get(&(self.id, block.stored_position)).cloned()
    }

    /// Appends the wanted part of a block to `out`, and caches the block if that is not all of it.
    fn unpack(
        &self,
        block: &Block,
        frame: &[u8],
        wanted: &Range<u64>,
        out: &mut Vec<u8>,
    ) -> Result<(), block::BlockError> {
        let is_changed = self.corrects_bits && crc32c::crc32c(frame) != block.entry.crc;
        let corrected = is_changed
            .then(|| correct_bit(frame, block.entry.crc))
            .flatten();
        self.has_corrections
            .update(|has| has || corrected.is_some());
        let frame = corrected.as_deref().unwrap_or(frame);
        let range = block.unpacked_range();
        if wanted.start <= range.start && range.end <= wanted.end {
            return block::unpack(&block.entry, frame, out);
        }
        let mut batches = Vec::new();
        block::unpack(&block.entry, frame, &mut batches)?;
        out.extend_from_slice(part(&batches, block, wanted));
        let (key, cost) = ((self.id, block.stored_position), range.end - range.start);
        let mut blocks = self.cache.blocks.borrow_mut();
        blocks.insert(key, Bytes::from(batches), cost);
        Ok(())
    }
}

impl Drop for PackedFile {
    fn drop(&mut self) {
        let mut blocks = self.cache.blocks.borrow_mut();
        blocks.remove_range((self.id, 0)..(self.id + 1, 0));
    }
}

/// What the `batches` of `block` have of the `wanted` positions.
fn part<'a>(batches: &'a [u8], block: &Block, wanted: &Range<u64>) -> &'a [u8] {
    let inside = |at: u64| position(at.saturating_sub(block.unpacked_position)) as usize;
    let range = inside(wanted.start)..inside(wanted.end).min(batches.len());
    batches.get(range).unwrap_or_default()
}
