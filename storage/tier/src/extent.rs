//! Consecutive blocks of one object, as they were downloaded.

use std::ops::Range;

use bytes::Bytes;
use kafka_lite::record_batch::BatchView;

use crate::footer::{Aborted, Block, Footer};
use crate::object::unpack;
use crate::store::TierError;

/// Compressed blocks in memory.
#[derive(Debug, Default)]
pub struct Extent {
    /// The offsets for which it has all records that exist.
    pub offsets: Range<i64>,
    /// The offset of its object's first record. Those of `offsets` below it are a gap.
    pub(crate) object_start: i64,
    key: String,
    blocks: Vec<Block>,
    bytes: Bytes,
    aborted: Vec<Aborted>,
}

/// Whole batches from the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batches {
    /// The batches; empty if the first one is too large, or the offsets have no records.
    pub bytes: Bytes,
    /// Where the next read begins.
    pub next_offset: i64,
    /// The aborted transactions that overlap them.
    pub aborted: Vec<Aborted>,
}

impl Extent {
    /// Offsets without records, which readers skip.
    pub fn empty(offsets: Range<i64>) -> Self {
        Self {
            offsets,
            ..Self::default()
        }
    }

    /// Chooses the first blocks that hold `wanted`, and returns their range in the object.
    pub(crate) fn plan(
        key: String,
        footer: &Footer,
        wanted: Range<i64>,
        bytes_max: usize,
    ) -> (Range<u64>, Self) {
        let offset = wanted.start;
        let (mut range, mut offsets, mut blocks) = (0..0, offset..footer.id.end_offset, Vec::new());
        for block in &footer.blocks {
            let end = range.end + u64::from(block.size_bytes);
            if block.end_offset <= offset {
                (range, offsets.start) = (end..end, block.end_offset);
            } else if block.base_offset < wanted.end
                && (blocks.is_empty() || end - range.start <= bytes_max as u64)
            {
                (range.end, offsets.end) = (end, block.end_offset);
                blocks.push(*block);
            } else {
                break;
            }
        }
        offsets.end = offsets.end.min(wanted.end);
        let extent = Self {
            aborted: overlapping(&footer.aborted, &offsets),
            offsets,
            object_start: footer.blocks.first().map_or(0, |block| block.base_offset),
            key,
            blocks,
            bytes: Bytes::new(),
        };
        (range, extent)
    }

    /// Takes the downloaded blocks, up to the first with a wrong checksum. If that is the first of
    /// all, it is returned as the error.
    pub(crate) fn with_bytes(mut self, bytes: Bytes) -> Result<Self, Block> {
        let mut rest = bytes.as_ref();
        let corrupt = self.blocks.iter().copied().enumerate().find(|(_, block)| {
            let stored = rest.split_off(..block.size_bytes as usize);
            stored.map(crc32c::crc32c) != Some(block.crc)
        });
        if let Some((index, block)) = corrupt {
            self.blocks.truncate(index);
            self.offsets.end = self.blocks.last().ok_or(block)?.end_offset;
        }
        Ok(Self { bytes, ..self })
    }

    /// The part of its offsets that its blocks cover.
    pub fn held_offsets(&self) -> Range<i64> {
        let first = self.blocks.first().map(|block| block.base_offset);
        first.unwrap_or(self.offsets.end)..self.offsets.end
    }

    pub(crate) fn stored_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// About how much memory it takes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.key.len()
            + self.bytes.len()
            + size_of_val(self.blocks.as_slice())
            + size_of_val(self.aborted.as_slice())
    }

    /// The batches that hold `offsets`, up to `bytes_max`; the first one whatever its size if
    /// `at_least_one`.
    ///
    /// # Errors
    /// `Corrupt`, unless there are intact batches before the corrupt block.
    pub fn read(
        &self,
        offsets: Range<i64>,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Batches, TierError> {
        let offsets = offsets.start..offsets.end.min(self.offsets.end);
        let (mut found, mut next_offset, mut position) = (Vec::new(), offsets.start, 0);
        'blocks: for block in &self.blocks {
            let range = position..position + block.size_bytes as usize;
            position = range.end;
            if block.end_offset <= offsets.start {
                continue;
            }
            let unpacked = match unpack(self.bytes.get(range).unwrap_or_default(), block) {
                Ok(unpacked) => unpacked,
                Err(_) if !found.is_empty() => break,
                Err(reason) => {
                    let key = self.key.clone();
                    return Err(TierError::Corrupt { key, reason });
                }
            };
            let mut rest = unpacked.as_slice();
            while let Ok(Some((batch, after))) = BatchView::split_first(rest) {
                let header = batch.header();
                rest = after;
                if header.next_offset() <= offsets.start {
                    continue;
                }
                if header.base_offset >= offsets.end {
                    next_offset = header.base_offset;
                    break 'blocks;
                }
                let is_forced = at_least_one && found.is_empty();
                if found.len() + header.size_bytes > bytes_max && !is_forced {
                    break 'blocks;
                }
                found.extend_from_slice(batch.bytes());
                next_offset = header.next_offset();
            }
            // Rather than decompress a block for a small part of it.
            if next_offset >= offsets.end || found.len() + (unpacked.len() >> 1) > bytes_max {
                break;
            }
        }
        if self.blocks.is_empty() {
            next_offset = self.offsets.end;
        }
        found.shrink_to_fit();
        Ok(Batches {
            bytes: found.into(),
            next_offset,
            aborted: overlapping(&self.aborted, &(offsets.start..next_offset)),
        })
    }
}

fn overlapping(aborted: &[Aborted], offsets: &Range<i64>) -> Vec<Aborted> {
    let overlaps =
        |one: &&Aborted| one.first_offset < offsets.end && one.last_offset >= offsets.start;
    aborted.iter().filter(overlaps).copied().collect()
}
