//! Finds the damaged parts of a segment, so that readers can step over them.
//!
//! The file is not changed. That needs no free space, works on blocks that stay unreadable, and
//! loses nothing if they become readable again.
//!
//! Invariants        1. outside the holes, every batch has a valid CRC and offsets rise.
//!                   2. a hole spans at least one byte and one offset.
//!                   3. memory is one window and a bounded list, whatever the file holds.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchHeader, field};

use crate::disk::{Disk, DiskError};
use crate::limits::{BATCH_BYTES_MIN, HOLES_MAX, SCAN_WINDOW_BYTES, SEGMENT_BLOCK_BYTES};
use crate::lost::placeholder;
use crate::segment::error::SegmentError;
use crate::segment::packed::PackedFile;
use crate::segment::path::FileKind;
use crate::segment::source::{Source, after};
use crate::segment::store::SegmentStore;

/// Consecutive batches of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    pub positions: Range<u32>,
    /// Ends at `i64::MAX` if the end is unknown, as in a tail after a crash.
    pub offsets: Range<i64>,
}

/// Damaged bytes, which read as one placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hole {
    pub positions: Range<u32>,
    pub offsets: Range<i64>,
    /// Leader epoch of the batch before it, or 0.
    pub term: u32,
}

impl Hole {
    pub fn placeholder(&self) -> Bytes {
        placeholder(self.offsets.clone(), self.term)
    }

    /// The header of the placeholder, with the size of the hole.
    pub fn header(&self) -> Option<BatchHeader> {
        Some(BatchHeader {
            size_bytes: self.positions.len(),
            ..BatchHeader::decode(&self.placeholder()).ok()?
        })
    }
}

/// The result of a survey. [`SegmentStore::apply_survey`] gives it to the segment's readers.
pub struct Survey<D: Disk> {
    pub(super) source: Source<D>,
    /// The device has failed a read, so a later survey may find less damage.
    pub has_read_errors: bool,
}

impl<D: Disk> Survey<D> {
    pub fn holes(&self) -> &[Hole] {
        self.source.holes()
    }

    pub fn path(&self) -> String {
        self.source.path()
    }

    /// Whether a packed file has needed a corrected bit or a rebuilt footer.
    pub fn has_corrections(&self) -> bool {
        let packed = self.source.packed.as_ref();
        packed.is_some_and(|packed| packed.has_corrections.get())
    }

    /// Where a hole begins in the file, and up to `bytes_max` of its stored bytes. Unreadable
    /// blocks are zeros, or are left out at the end.
    pub async fn bytes_of(&self, hole: &Hole, bytes_max: u32) -> (u32, Vec<u8>) {
        let Range { start, end } = match &self.source.packed {
            Some(packed) => packed.stored_range(&hole.positions),
            None => hole.positions.clone(),
        };
        let mut bytes = Vec::new();
        for block in blocks(start..end.min(start.saturating_add(bytes_max))) {
            if let Ok(read) = self.source.read_file(block.start, block.end).await {
                bytes.resize((block.start - start) as usize, 0);
                bytes.extend_from_slice(&read);
            }
        }
        (start, bytes)
    }
}

impl<D: Disk> SegmentStore<D> {
    /// Reads `extent` of a segment from the disk, and finds all damage in it.
    ///
    /// # Errors
    /// A failure that is no damage, such as a lack of file descriptors or of permission.
    pub async fn survey(
        &self,
        directory: &Rc<str>,
        base_offset: i64,
        extent: Extent,
    ) -> Result<Survey<D>, SegmentError> {
        let (source, has_read_errors) = self.open_damaged(directory, base_offset, &extent).await?;
        let mut walk = Walk {
            source,
            extent,
            window: (0, Bytes::new()),
            careful_end: 0,
            file_end: u32::MAX,
            has_read_errors,
        };
        let holes = walk.find_holes().await;
        walk.source.holes = Some(holes.into());
        Ok(Survey {
            source: walk.source,
            has_read_errors: walk.has_read_errors,
        })
    }

    /// Opens what is left of a segment, which may be no file. Also returns whether a read failed.
    async fn open_damaged(
        &self,
        directory: &Rc<str>,
        base_offset: i64,
        extent: &Extent,
    ) -> Result<(Source<D>, bool), SegmentError> {
        let missing = Source::new(self.disk(), None, directory, base_offset, FileKind::Log);
        for kind in [FileKind::Log, FileKind::Packed] {
            match self.open_file(directory, base_offset, kind).await {
                Ok(source) if kind == FileKind::Log => return Ok((source, false)),
                Ok(mut source) => {
                    let opened = PackedFile::open_damaged(&source, self.block_cache(), extent);
                    let (packed, has_read_errors) = opened.await?;
                    source.packed = Some(Rc::new(packed));
                    return Ok((source, has_read_errors));
                }
                Err(DiskError::NotFound { .. }) => {}
                Err(error) if error.damage().is_some() => return Ok((missing, true)),
                Err(error) => return Err(error.into()),
            }
        }
        Ok((missing, false))
    }
}

/// Splits a range of a file at the boundaries of its blocks.
pub(super) fn blocks(range: Range<u32>) -> impl Iterator<Item = Range<u32>> {
    let starts = std::iter::successors(Some(range.start), |start| Some(block_end(*start)));
    let end = range.end;
    (starts.take_while(move |start| *start < end))
        .map(move |start| start..block_end(start).min(end))
}

fn block_end(position: u32) -> u32 {
    (position | (SEGMENT_BLOCK_BYTES - 1)).saturating_add(1)
}

/// The place after a batch or a hole.
#[derive(Clone, Copy)]
struct Boundary {
    position: u32,
    offset: i64,
    term: u32,
}

struct Walk<D: Disk> {
    source: Source<D>,
    extent: Extent,
    /// The last read, and its position.
    window: (u32, Bytes),
    /// A large read up to here has failed, so only small ones are tried.
    careful_end: u32,
    /// The file is known to end before this position.
    file_end: u32,
    has_read_errors: bool,
}

impl<D: Disk> Walk<D> {
    async fn find_holes(&mut self) -> Vec<Hole> {
        let mut holes: Vec<Hole> = Vec::new();
        let mut at = Boundary {
            position: self.extent.positions.start,
            offset: self.extent.offsets.start,
            term: 0,
        };
        // The start of the last valid batch, and the number of offsets that it skips.
        let (mut previous, mut gap) = (at, 0);
        while at.position < self.extent.positions.end {
            let (start, search_from) = match self.valid_batch(at.position).await {
                Some(header) if header.base_offset >= at.offset => {
                    (previous, gap) = (at, header.base_offset - at.offset);
                    at = Boundary {
                        position: after(at.position, &header),
                        offset: header.next_offset(),
                        term: u32::try_from(header.partition_leader_epoch).unwrap_or(0),
                    };
                    continue;
                }
                // No CRC covers a base offset. Without its gap, the previous batch would fit.
                Some(header) if header.base_offset == at.offset - gap => (previous, at.position),
                // In a compacted log, either of the two may be the wrong one.
                Some(header) if header.base_offset > at.offset - gap => {
                    (previous, after(at.position, &header))
                }
                Some(_) | None if at.offset >= self.extent.offsets.end => (previous, u32::MAX),
                Some(_) | None => (at, self.end_of_damaged_batch(at).await),
            };
            let search_from = if holes.len() + 1 < HOLES_MAX {
                search_from
            } else {
                u32::MAX
            };
            (at.position, at.offset) = self.next_batch(search_from, start.offset + 1).await;
            (previous, gap) = (at, 0);
            if start.offset < at.offset {
                holes.push(Hole {
                    positions: start.position..at.position,
                    offsets: start.offset..at.offset,
                    term: start.term,
                });
            }
        }
        holes
    }

    /// Where to search for the next batch. If that confirms this one's length, the records are not
    /// searched: a value may itself contain batches.
    async fn end_of_damaged_batch(&mut self, at: Boundary) -> u32 {
        if let Some(header) = self.header(at.position).await {
            let end = after(at.position, &header);
            let next_offset = at
                .offset
                .saturating_add(i64::from(header.last_offset_delta) + 1);
            let found = match end == self.extent.positions.end {
                true => Some(self.extent.offsets.end),
                false => self.header(end).await.map(|next| next.base_offset),
            };
            if found == Some(next_offset) {
                return end;
            }
        }
        at.position.saturating_add(BATCH_BYTES_MIN)
    }

    /// Position and base offset of the next valid batch, or the end of the extent.
    async fn next_batch(&mut self, mut position: u32, offset_min: i64) -> (u32, i64) {
        let end = self.extent.positions.end;
        while position.saturating_add(BATCH_BYTES_MIN) <= end.min(self.file_end) {
            let Some(bytes) = self.read(position..position + BATCH_BYTES_MIN).await else {
                position = match &self.source.packed {
                    Some(packed) => packed.block_end(position),
                    None => block_end(position),
                };
                continue;
            };
            for candidate in bytes.windows(field::HEADER_BYTES) {
                if candidate.get(field::MAGIC.start) == Some(&field::MAGIC_V2.cast_unsigned())
                    && let Ok(header) = BatchHeader::decode(candidate)
                    && header.base_offset >= offset_min
                    && self.is_valid(position, &header).await
                {
                    return (position, header.base_offset);
                }
                position += 1;
            }
        }
        (end, self.extent.offsets.end)
    }

    async fn header(&mut self, position: u32) -> Option<BatchHeader> {
        let bytes = self.read(position..position.checked_add(BATCH_BYTES_MIN)?);
        BatchHeader::decode(&bytes.await?).ok()
    }

    async fn valid_batch(&mut self, position: u32) -> Option<BatchHeader> {
        let header = self.header(position).await?;
        self.is_valid(position, &header).await.then_some(header)
    }

    async fn is_valid(&mut self, position: u32, header: &BatchHeader) -> bool {
        let end = after(position, header);
        let relative_offset = header.last_offset().saturating_sub(self.source.base_offset);
        let fits = end <= self.extent.positions.end
            && header.last_offset_delta >= 0
            && header.last_offset() < self.extent.offsets.end
            && i32::try_from(relative_offset).is_ok();
        if !fits {
            return false;
        }
        let mut crc = 0;
        for block in blocks(position + u32::try_from(field::CRC_START).unwrap_or(0)..end) {
            let Some(bytes) = self.read(block.clone()).await else {
                return false;
            };
            crc = crc32c::crc32c_append(crc, &bytes.slice(..block.len()));
        }
        crc == header.crc
    }

    /// The `wanted` bytes, at most a block, and any that were read after them.
    async fn read(&mut self, wanted: Range<u32>) -> Option<Bytes> {
        let (start, bytes) = &self.window;
        if *start <= wanted.start && (wanted.end - start) as usize <= bytes.len() {
            return Some(bytes.slice((wanted.start - start) as usize..));
        }
        let limit = self.extent.positions.end;
        if wanted.end > limit || wanted.end >= self.file_end {
            return None;
        }
        let large_end = wanted.start.saturating_add(SCAN_WINDOW_BYTES);
        let large_end = (wanted.start >= self.careful_end).then_some(large_end);
        let ends = large_end
            .into_iter()
            .chain([block_end(wanted.end - 1), wanted.end]);
        for end in ends.map(|end| end.min(limit)) {
            match self.source.read_range(wanted.start, end).await {
                Ok(bytes) if bytes.len() >= wanted.len() => {
                    self.window = (wanted.start, bytes.clone());
                    return Some(bytes);
                }
                Err(SegmentError::Corrupt(_)) if self.source.packed.is_none() => {
                    self.file_end = self.file_end.min(end);
                }
                Ok(_) | Err(SegmentError::Corrupt(_)) => {}
                Err(_) => self.has_read_errors = true,
            }
            self.careful_end = self.careful_end.max(end);
        }
        None
    }
}
