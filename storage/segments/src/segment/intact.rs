//! Reads the intact batches of a segment file, without its index and whatever else is damaged.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::BatchHeader;

use crate::disk::Disk;
use crate::limits::{
    KEPT_FILE_BYTES_MAX, SCAN_WINDOW_BYTES, SEARCH_WINDOW_BYTES, SEGMENT_BLOCK_BYTES,
    SEGMENT_BYTES_MAX,
};
use crate::lost::keep_aside;
use crate::segment::source::{Window, after};
use crate::segment::{Extent, FileKind, SegmentError, SegmentStore, Survey};

/// What a log or a file has from a wanted offset up to the offset in the variant, exclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holding {
    /// All batches that compaction has left, which may be none.
    Batches(Bytes, i64),
    /// Nothing, because retention or a client has deleted the records.
    Deleted(i64),
    /// Nothing that is intact.
    Missing(i64),
}

/// A segment as a directory shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    pub directory: Rc<str>,
    /// Up to the next segment, or to `i64::MAX`.
    pub offsets: Range<i64>,
    /// Kind and length of the file; `None` if there is none.
    pub found: Option<(FileKind, u64)>,
    /// Bytes of its batches, if the log knows them and the file agrees.
    pub size_bytes: Option<u32>,
}

/// A surveyed segment file.
pub struct IntactFile<D: Disk> {
    pub file: SegmentFile,
    survey: Survey<D>,
    window: Window<D>,
    end_position: u32,
    /// A position, and the offset below which all batches before it lie.
    cursor: (u32, i64),
}

impl<D: Disk> IntactFile<D> {
    pub async fn open(store: &SegmentStore<D>, file: SegmentFile) -> Result<Self, SegmentError> {
        let (directory, base_offset) = (&file.directory, file.offsets.start);
        let end_position = match (file.size_bytes, file.found) {
            (Some(size_bytes), _) => size_bytes,
            (None, Some((FileKind::Packed, _))) => {
                let opened = store
                    .open_packed(directory, base_offset, FileKind::Packed)
                    .await;
                let packed = opened.ok().and_then(|source| source.packed);
                packed.map_or(SEGMENT_BYTES_MAX, |packed| packed.size_bytes())
            }
            (None, Some((_, length))) => u32::try_from(length).unwrap_or(SEGMENT_BYTES_MAX),
            (None, None) => 0,
        };
        let extent = Extent {
            positions: 0..end_position,
            offsets: base_offset..file.size_bytes.map_or(i64::MAX, |_| file.offsets.end),
        };
        let survey = store.survey(directory, base_offset, extent).await?;
        Ok(Self {
            window: survey.source.window(SEARCH_WINDOW_BYTES),
            survey,
            end_position,
            cursor: (0, base_offset),
            file,
        })
    }

    pub fn has_holes(&self) -> bool {
        !self.survey.holes().is_empty()
    }

    /// What the file has at the start of `wanted`, whose records are all of `term`.
    pub async fn read(&mut self, wanted: Range<i64>, term: u32) -> Result<Holding, SegmentError> {
        let (end, is_known) = (
            wanted.end.min(self.file.offsets.end),
            self.file.size_bytes.is_some(),
        );
        let start = self.seek(wanted.start).await?;
        let (mut position, mut reached, mut missing_end) = (start, wanted.start, end);
        while reached < end && position - start < SCAN_WINDOW_BYTES {
            let Some(header) = self
                .header(position)
                .await?
                .filter(|one| one.base_offset < end)
            else {
                reached = if is_known { end } else { reached };
                break;
            };
            // In a file that the log knows, another epoch is a flipped bit and no other history.
            let has_term = is_known || u32::try_from(header.partition_leader_epoch) == Ok(term);
            if header.is_placeholder() || !has_term || header.next_offset() > end {
                missing_end = header.next_offset().min(end);
                break;
            }
            let next = after(position, &header);
            // No CRC covers a base offset, so only a following batch confirms a gap.
            let has_doubtful_gap = header.base_offset > reached && !is_known;
            if has_doubtful_gap
                && self
                    .header(next)
                    .await?
                    .is_none_or(|one| one.is_placeholder())
            {
                missing_end = header.base_offset;
                break;
            }
            (position, reached) = (next, header.next_offset());
        }
        if reached == wanted.start {
            return Ok(Holding::Missing(missing_end));
        }
        self.cursor = (position, reached);
        Ok(Holding::Batches(
            self.bytes(start..position).await?,
            reached,
        ))
    }

    /// Whether anything but preallocated zeros follows the records below `offset`.
    pub async fn continues_after(&mut self, offset: i64) -> Result<bool, SegmentError> {
        let position = self.seek(offset).await?;
        match self.survey.source.hole_at(position) {
            Some(hole) if hole.positions.end == self.end_position => {
                let (_, bytes) = self.survey.bytes_of(hole, SEGMENT_BLOCK_BYTES).await;
                Ok(bytes.is_empty() || bytes.iter().any(|byte| *byte != 0))
            }
            Some(_) | None => Ok(position < self.end_position),
        }
    }

    /// Keeps a copy of the damaged bytes that held `offset`; returns their file and position.
    pub async fn keep_damage(&self, offset: i64) -> (String, u64) {
        let (path, mut holes) = (self.survey.path(), self.survey.holes().iter());
        let Some(hole) = holes.find(|hole| hole.offsets.contains(&offset)) else {
            return (path, self.cursor.0.into());
        };
        let (position, bytes) = self.survey.bytes_of(hole, KEPT_FILE_BYTES_MAX).await;
        keep_aside(&self.survey.source.disk, &path, position.into(), &bytes).await;
        (path, position.into())
    }

    /// The position of the first batch or hole that ends above `offset`.
    async fn seek(&mut self, offset: i64) -> Result<u32, SegmentError> {
        if offset < self.cursor.1 {
            self.cursor = (0, self.file.offsets.start);
        }
        while let Some(header) = self.header(self.cursor.0).await?
            && header.next_offset() <= offset
        {
            self.cursor = (after(self.cursor.0, &header), header.next_offset());
        }
        Ok(self.cursor.0)
    }

    async fn header(&mut self, position: u32) -> Result<Option<BatchHeader>, SegmentError> {
        self.window.header_at(position, self.end_position).await
    }

    async fn bytes(&self, positions: Range<u32>) -> Result<Bytes, SegmentError> {
        if positions.is_empty() {
            return Ok(Bytes::new());
        }
        let source = &self.survey.source;
        let bytes = source.read_range(positions.start, positions.end).await?;
        match bytes.len() == positions.len() {
            true => Ok(bytes),
            false => Err(source.corrupt(positions.start, "surveyed batches", "fewer".to_owned())),
        }
    }
}
