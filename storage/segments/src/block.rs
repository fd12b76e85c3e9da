//! Blocks: whole record batches in one zstd frame, and the index that describes a run of them.
//!
//! What it is        the unit of packed segments and of objects in a bucket.
//! What it is not    a file: the container frames the index, checksums it and does the I/O.
//! Invariants        a block unpacks to the bytes that went in, or to an error.
//! Layout            docs/formats/packed-segment.md.

use std::io::Cursor;
use std::ops::Range;

use bytes::{Buf, BufMut};
use kafka_lite::record_batch::BatchHeader;
use thiserror::Error;
use zstd::zstd_safe::{self, CCtx, DCtx};

/// Bytes of batches in a block. A larger batch is a block of its own.
pub const BLOCK_BYTES: usize = 256 * 1024;

/// Bytes of one encoded [`BlockEntry`].
pub const ENTRY_BYTES: usize = 36;

/// zstd's default. Its tables take 1.3 MB for a full block.
const LEVEL: i32 = 3;

/// What the index says of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockEntry {
    /// Base offset of the first batch.
    pub base_offset: i64,
    /// Offset after the last batch.
    pub next_offset: i64,
    /// Largest timestamp of the batches, ms since 1970; -1 if they have none.
    pub max_timestamp: i64,
    /// Length of the frame.
    pub stored_bytes: u32,
    /// Length of the batches.
    pub unpacked_bytes: u32,
    /// CRC-32C of the frame.
    pub crc: u32,
}

/// Why a block or an index is unusable.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BlockError {
    /// The frame, or what it unpacks to, has another length than the index says.
    #[error("a block of {got} bytes instead of {expected}")]
    Length {
        /// Bytes according to the index.
        expected: u32,
        /// Bytes found.
        got: usize,
    },
    /// The frame has changed.
    #[error("a block with CRC {got:#010x} instead of {expected:#010x}")]
    Crc {
        /// CRC in the index.
        expected: u32,
        /// CRC of the frame.
        got: u32,
    },
    /// zstd failed.
    #[error("a zstd error: {0}")]
    Codec(&'static str),
    /// An entry of the index is truncated, empty or out of order.
    #[error("an invalid entry {number} in the block index")]
    Entry {
        /// Its number, from 0.
        number: usize,
    },
}

fn codec(code: zstd_safe::ErrorCode) -> BlockError {
    BlockError::Codec(zstd_safe::get_error_name(code))
}

const NO_MEMORY: BlockError = BlockError::Codec("out of memory");

/// Collects batches and compresses them, one block after the other.
#[derive(Default)]
pub struct BlockWriter {
    context: Option<CCtx<'static>>,
    batches: Vec<u8>,
    offsets: Range<i64>,
    max_timestamp: i64,
}

impl std::fmt::Debug for BlockWriter {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut debug = formatter.debug_tuple("BlockWriter");
        debug.field(&self.offsets).finish()
    }
}

impl BlockWriter {
    /// A writer with an empty block; it allocates nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether the open block has no batch.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Bytes of the batches in the open block.
    pub fn unpacked_bytes(&self) -> usize {
        self.batches.len()
    }

    /// Whether the open block takes a batch of this size. An empty one takes any.
    pub fn fits(&self, batch_bytes: usize) -> bool {
        self.is_empty() || self.batches.len().saturating_add(batch_bytes) <= BLOCK_BYTES
    }

    /// Adds a whole batch that the caller has verified.
    ///
    /// # Panics
    /// If it does not [fit](Self::fits), or does not follow the batch before it.
    pub fn push(&mut self, header: &BatchHeader, batch: &[u8]) {
        assert!(self.fits(batch.len()), "a full block is finished first");
        if self.is_empty() {
            self.batches.reserve_exact(BLOCK_BYTES.max(batch.len()));
            self.offsets = header.base_offset..header.base_offset;
            self.max_timestamp = -1;
        }
        assert!(header.base_offset >= self.offsets.end, "offsets rise");
        self.batches.extend_from_slice(batch);
        self.offsets.end = header.next_offset();
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
    }

    /// Appends the open block to `out` as one frame, and begins the next.
    ///
    /// # Errors
    /// [`BlockError::Codec`]; the block then stays open.
    ///
    /// # Panics
    /// If the block is empty.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<BlockEntry, BlockError> {
        assert!(!self.is_empty(), "a block has at least one batch");
        let context = self.context.take().or_else(CCtx::try_create);
        let context = self.context.insert(context.ok_or(NO_MEMORY)?);
        let start = out.len();
        out.reserve_exact(zstd_safe::compress_bound(self.batches.len()));
        let compressed = context.compress(&mut at_end(out), &self.batches, LEVEL);
        let length = |bytes| u32::try_from(bytes).map_err(|_| BlockError::Codec("too large"));
        let entry = BlockEntry {
            base_offset: self.offsets.start,
            next_offset: self.offsets.end,
            max_timestamp: self.max_timestamp,
            stored_bytes: length(compressed.map_err(codec)?)?,
            unpacked_bytes: length(self.batches.len())?,
            crc: crc32c::crc32c(out.get(start..).unwrap_or_default()),
        };
        self.batches.clear();
        self.batches.shrink_to(BLOCK_BYTES);
        Ok(entry)
    }
}

/// Makes zstd write into the spare capacity.
fn at_end(out: &mut Vec<u8>) -> Cursor<&mut Vec<u8>> {
    let end = out.len() as u64;
    let mut cursor = Cursor::new(out);
    cursor.set_position(end);
    cursor
}

/// Verifies the frame `stored` and appends its batches to `out`. It reserves
/// [`BlockEntry::unpacked_bytes`], which the caller bounds.
///
/// # Errors
/// [`BlockError`]; `out` is then as it was.
pub fn unpack(entry: &BlockEntry, stored: &[u8], out: &mut Vec<u8>) -> Result<(), BlockError> {
    check_length(entry.stored_bytes, stored.len())?;
    let (expected, got) = (entry.crc, crc32c::crc32c(stored));
    if got != expected {
        return Err(BlockError::Crc { expected, got });
    }
    let mut context = DCtx::try_create().ok_or(NO_MEMORY)?;
    let start = out.len();
    let reserved = out.try_reserve_exact(entry.unpacked_bytes as usize);
    reserved.map_err(|_| NO_MEMORY)?;
    let unpacked = context.decompress(&mut at_end(out), stored).map_err(codec);
    let checked = unpacked.and_then(|length| check_length(entry.unpacked_bytes, length));
    checked.inspect_err(|_| out.truncate(start))
}

fn check_length(expected: u32, got: usize) -> Result<(), BlockError> {
    match got == expected as usize {
        true => Ok(()),
        false => Err(BlockError::Length { expected, got }),
    }
}

/// A block and where it lies in a run of blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// What is stored about it.
    pub entry: BlockEntry,
    /// Bytes of the frames before it.
    pub stored_position: u64,
    /// Bytes of the batches before it.
    pub unpacked_position: u64,
}

impl Block {
    /// Where its frame lies, from the start of the first frame.
    pub fn stored_range(&self) -> Range<u64> {
        self.stored_position..self.stored_position + u64::from(self.entry.stored_bytes)
    }

    /// Where its batches lie, from the start of the first batch.
    pub fn unpacked_range(&self) -> Range<u64> {
        self.unpacked_position..self.unpacked_position + u64::from(self.entry.unpacked_bytes)
    }
}

/// Consecutive blocks with rising offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockIndex(Vec<Block>);

impl BlockIndex {
    /// Adds the next block.
    pub fn push(&mut self, entry: BlockEntry) {
        self.0.push(Block {
            entry,
            stored_position: self.stored_bytes(),
            unpacked_position: self.unpacked_bytes(),
        });
    }

    /// The blocks in order.
    pub fn blocks(&self) -> &[Block] {
        &self.0
    }

    /// Bytes of all frames.
    pub fn stored_bytes(&self) -> u64 {
        self.0.last().map_or(0, |last| last.stored_range().end)
    }

    /// Bytes of all batches.
    pub fn unpacked_bytes(&self) -> u64 {
        self.0.last().map_or(0, |last| last.unpacked_range().end)
    }

    /// The number of the block that holds `offset`, or of the first one after it.
    pub fn find_offset(&self, offset: i64) -> Option<usize> {
        self.first_without(|block| block.entry.next_offset <= offset)
    }

    /// The number of the block that holds this byte of the batches.
    pub fn find_position(&self, unpacked_position: u64) -> Option<usize> {
        self.first_without(|block| block.unpacked_range().end <= unpacked_position)
    }

    /// The number of the first block that reaches `offset_min` and has a timestamp of at least
    /// `timestamp`. In the block that holds `offset_min`, that record may lie before the offset.
    pub fn find_timestamp(&self, timestamp: i64, offset_min: i64) -> Option<usize> {
        let mut blocks = self
            .0
            .iter()
            .enumerate()
            .skip(self.find_offset(offset_min)?);
        let found = blocks.find(|(_, block)| block.entry.max_timestamp >= timestamp);
        found.map(|(number, _)| number)
    }

    fn first_without(&self, is_before: impl FnMut(&Block) -> bool) -> Option<usize> {
        Some(self.0.partition_point(is_before)).filter(|number| *number < self.0.len())
    }

    /// Appends [`ENTRY_BYTES`] for each block.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for Block { entry, .. } in &self.0 {
            out.put_i64(entry.base_offset);
            out.put_i64(entry.next_offset);
            out.put_i64(entry.max_timestamp);
            out.put_u32(entry.stored_bytes);
            out.put_u32(entry.unpacked_bytes);
            out.put_u32(entry.crc);
        }
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Errors
    /// [`BlockError::Entry`].
    pub fn decode(bytes: &[u8]) -> Result<Self, BlockError> {
        let entries = bytes.chunks(ENTRY_BYTES);
        let mut index = Self(Vec::with_capacity(entries.len()));
        let mut offset_min = 0;
        for (number, mut bytes) in entries.enumerate() {
            if bytes.len() < ENTRY_BYTES {
                return Err(BlockError::Entry { number });
            }
            let entry = BlockEntry {
                base_offset: bytes.get_i64(),
                next_offset: bytes.get_i64(),
                max_timestamp: bytes.get_i64(),
                stored_bytes: bytes.get_u32(),
                unpacked_bytes: bytes.get_u32(),
                crc: bytes.get_u32(),
            };
            let is_empty = entry.stored_bytes == 0 || entry.unpacked_bytes == 0;
            if is_empty || !(offset_min..entry.next_offset).contains(&entry.base_offset) {
                return Err(BlockError::Entry { number });
            }
            offset_min = entry.next_offset;
            index.push(entry);
        }
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::record_batch::BatchHeader;

    use super::{BLOCK_BYTES, BlockEntry, BlockError, BlockIndex, BlockWriter, unpack};
    use crate::testing::batches::plain_batch;

    /// Batches of two records each: the batches, their frames and the index.
    fn packed(value_bytes: &[usize]) -> (Vec<u8>, Vec<u8>, BlockIndex) {
        let (mut writer, mut index) = (BlockWriter::new(), BlockIndex::default());
        let (mut batches, mut frames) = (Vec::new(), Vec::new());
        for (number, bytes) in (0..).zip(value_bytes) {
            let batch = plain_batch(number * 2, 2, *bytes, 100 + number);
            if !writer.fits(batch.len()) {
                index.push(writer.finish(&mut frames).unwrap());
            }
            writer.push(&BatchHeader::decode(&batch).unwrap(), &batch);
            batches.extend_from_slice(&batch);
        }
        index.push(writer.finish(&mut frames).unwrap());
        (batches, frames, index)
    }

    #[test]
    fn blocks_unpack_to_their_batches_and_a_large_batch_is_alone() {
        let (batches, frames, index) = packed(&[100, 50_000, BLOCK_BYTES, 100_000, 100_000, 9]);
        let bases = index.blocks().iter().map(|block| block.entry.base_offset);
        assert_eq!(bases.collect::<Vec<_>>(), [0, 4, 6, 8]);
        let (mut out, mut rest) = (Vec::new(), frames.as_slice());
        for block in index.blocks() {
            let (frame, later) = rest.split_at(block.entry.stored_bytes as usize);
            unpack(&block.entry, frame, &mut out).unwrap();
            rest = later;
        }
        assert!(out == batches);
        assert_eq!(zstd::decode_all(frames.as_slice()).unwrap(), batches);
        let by_offset = [0, 3, 4, 11, 12].map(|offset| index.find_offset(offset));
        assert_eq!(by_offset, [Some(0), Some(0), Some(1), Some(3), None]);
        let third = index.blocks()[2];
        let by_position = [third.unpacked_position - 1, third.unpacked_position];
        assert_eq!(
            by_position.map(|at| index.find_position(at)),
            [Some(1), Some(2)]
        );
        assert_eq!(index.find_timestamp(0, 7), Some(2));
        assert_eq!(index.find_timestamp(i64::MAX, 0), None);
    }

    #[test]
    fn a_changed_frame_or_entry_is_an_error_and_adds_nothing() {
        let (_, frame, index) = packed(&[100, 200]);
        let entry = index.blocks()[0].entry;
        let mut out = vec![7];
        for at in 0..frame.len() {
            let mut changed = frame.clone();
            changed[at] ^= 4;
            assert!(unpack(&entry, &changed, &mut out).is_err());
            assert!(unpack(&entry, &frame[..at], &mut out).is_err());
        }
        for unpacked_bytes in [1, entry.unpacked_bytes - 1, entry.unpacked_bytes + 1] {
            let wrong = BlockEntry {
                unpacked_bytes,
                ..entry
            };
            assert!(unpack(&wrong, &frame, &mut out).is_err());
        }
        assert_eq!(out, [7]);
    }

    #[test]
    fn an_index_reads_back_and_a_cut_or_unordered_one_does_not() {
        let (_, _, index) = packed(&[100_000, 100_000]);
        let mut bytes = Vec::new();
        index.encode(&mut bytes);
        assert_eq!(BlockIndex::decode(&bytes), Ok(index));
        let second = Err(BlockError::Entry { number: 1 });
        assert_eq!(BlockIndex::decode(&bytes[..71]), second);
        bytes.rotate_left(36);
        assert_eq!(BlockIndex::decode(&bytes), second);
    }
}
