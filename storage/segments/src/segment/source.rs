//! An open segment file with its name: aligned reads and a sliding window over the headers.
//!
//! What it is        the only place that turns byte ranges into aligned direct reads.
//! What it is not    a cache; nothing is kept beyond the buffer of the reader.
//! Invariants        1. memory per reader is one window or one requested range. 2. a length found
//!                   in the file is compared with the segment's end before it is used.

use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchHeader, field};

use crate::aligned_buffer::AlignedBuffer;
use crate::buffer_pool;
use crate::disk::Disk;
use crate::error::Corrupt;
use crate::segment::error::SegmentError;
use crate::segment::packed::{PackedFile, position as narrow};
use crate::segment::path::{FileKind, file_path};
use crate::segment::survey::Hole;
use crate::transfer_buffers::{self, TransferBuffers};

/// A readable file of a segment. Positions are those of the batches, also if it is packed.
pub struct Source<D: Disk> {
    pub disk: D,
    /// `None` if a survey has found no file.
    file: Option<D::File>,
    pub directory: Rc<str>,
    pub base_offset: i64,
    pub kind: FileKind,
    pub packed: Option<Rc<PackedFile>>,
    /// What a survey has found, ascending. No read reaches into a hole.
    pub(super) holes: Option<Rc<[Hole]>>,
}

impl<D: Disk> Clone for Source<D> {
    fn clone(&self) -> Self {
        Self {
            disk: self.disk.clone(),
            file: self.file.clone(),
            directory: Rc::clone(&self.directory),
            base_offset: self.base_offset,
            kind: self.kind,
            packed: self.packed.clone(),
            holes: self.holes.clone(),
        }
    }
}

impl<D: Disk> Source<D> {
    pub(super) fn new(
        disk: &D,
        file: Option<D::File>,
        directory: &Rc<str>,
        base_offset: i64,
        kind: FileKind,
    ) -> Self {
        Self {
            disk: disk.clone(),
            file,
            directory: Rc::clone(directory),
            base_offset,
            kind,
            packed: None,
            holes: None,
        }
    }

    pub(super) fn file(&self) -> Result<&D::File, SegmentError> {
        let missing = || self.corrupt(0, "a segment", "no file".to_owned());
        self.file.as_ref().ok_or_else(missing)
    }

    pub(super) fn holes(&self) -> &[Hole] {
        self.holes.as_deref().unwrap_or_default()
    }

    /// The hole that holds `position`, or the first one after it.
    fn next_hole(&self, position: u32) -> Option<&Hole> {
        let holes = self.holes();
        holes.get(holes.partition_point(|hole| hole.positions.end <= position))
    }

    /// The hole that begins at `position`.
    pub(crate) fn hole_at(&self, position: u32) -> Option<&Hole> {
        self.next_hole(position)
            .filter(|hole| hole.positions.start == position)
    }

    /// Where a read from `position` has to end.
    fn intact_end(&self, position: u32) -> Result<u32, SegmentError> {
        match self.next_hole(position).map(|hole| hole.positions.start) {
            Some(end) if end <= position => {
                Err(self.corrupt(position, "a record batch", "damaged bytes".to_owned()))
            }
            end => Ok(end.unwrap_or(u32::MAX)),
        }
    }

    pub fn path(&self) -> String {
        file_path(&self.directory, self.base_offset, self.kind)
    }

    pub fn corrupt(&self, position: u32, expected: &str, got: String) -> SegmentError {
        SegmentError::Corrupt(Corrupt {
            file: self.path(),
            position: u64::from(position),
            expected: expected.to_owned(),
            got,
        })
    }

    /// Reads the bytes from `start` up to `end` (exclusive) with one aligned read. They may end
    /// earlier, with the last batch before a hole or before a corrupt block of a packed file.
    ///
    /// # Errors
    /// [`SegmentError::Disk`]; [`SegmentError::Corrupt`] when the file is shorter than `end`.
    pub(crate) async fn read_range(&self, start: u32, end: u32) -> Result<Bytes, SegmentError> {
        let end = end.min(self.intact_end(start)?);
        match &self.packed {
            // Boxed, so that it does not enlarge the future of every read.
            Some(packed) => Ok(Box::pin(packed.read(self, start, end)).await?.into()),
            None => self.read_file(start, end).await,
        }
    }

    /// The same for the bytes of the file as they are stored.
    pub(super) async fn read_file(&self, start: u32, end: u32) -> Result<Bytes, SegmentError> {
        let block = u64::from(self.disk.alignment_bytes());
        let aligned_start = u64::from(start) & !(block - 1);
        let aligned_end = u64::from(end).next_multiple_of(block);
        let length = u32::try_from(aligned_end - aligned_start).unwrap_or(u32::MAX);
        let file = self.file()?;
        let buffer = transfer_buffers::take(&self.disk, length as usize);
        let (result, buffer) = self.disk.read(file, aligned_start, buffer, length).await;
        let got_end = aligned_start + u64::from(result?);
        if got_end < u64::from(end) {
            return Err(self.corrupt(
                start,
                "bytes up to the end of the segment",
                format!("end of file at {got_end}, needed {end}"),
            ));
        }
        let from = usize::try_from(u64::from(start) - aligned_start).unwrap_or(0);
        let to = from + (end.saturating_sub(start)) as usize;
        Ok(buffer_pool::freeze::<TransferBuffers>(buffer).slice(from..to))
    }

    /// A window of `capacity_bytes` that slides over the file.
    pub(crate) fn window(&self, capacity_bytes: u32) -> Window<D> {
        Window {
            source: self.clone(),
            buffer: AlignedBuffer::with_capacity(0),
            start: 0,
            end_of_file: false,
            capacity_bytes,
        }
    }
}

/// A bounded buffer that slides over a file.
pub struct Window<D: Disk> {
    source: Source<D>,
    buffer: AlignedBuffer,
    start: u64,
    end_of_file: bool,
    capacity_bytes: u32,
}

impl<D: Disk> Window<D> {
    /// Bytes of the file from `position`: at least `bytes_min` (at most half a window), fewer only
    /// at the end of the file.
    pub async fn at(&mut self, position: u64, bytes_min: usize) -> Result<&[u8], SegmentError> {
        self.below(position, bytes_min, u32::MAX).await
    }

    /// As [`Self::at`], and reads no block of a log file from `read_end` on.
    async fn below(
        &mut self,
        position: u64,
        bytes_min: usize,
        read_end: u32,
    ) -> Result<&[u8], SegmentError> {
        let end = self.start + self.buffer.len() as u64;
        let inside = position >= self.start && position <= end && !self.buffer.is_empty();
        let enough = inside && end - position >= bytes_min as u64;
        if !(enough || inside && self.end_of_file) {
            self.fill(position, read_end).await?;
        }
        let skip = usize::try_from(position - self.start).unwrap_or(usize::MAX);
        Ok(self.buffer.as_slice().get(skip..).unwrap_or_default())
    }

    async fn fill(&mut self, position: u64, read_end: u32) -> Result<(), SegmentError> {
        let intact_end = self.source.intact_end(narrow(position))?;
        if let Some(packed) = &self.source.packed {
            let end_position = packed.size_bytes();
            let start = narrow(position).min(end_position);
            let end = start.saturating_add(self.capacity_bytes).min(end_position);
            let bytes = Box::pin(packed.read(&self.source, start, end.min(intact_end))).await?;
            if self.buffer.capacity() == 0 {
                self.buffer = AlignedBuffer::with_capacity(self.capacity_bytes as usize);
            }
            self.buffer.clear();
            self.buffer.extend_from_slice(&bytes);
            self.start = position;
            self.end_of_file = position + bytes.len() as u64 >= end_position.into();
            return Ok(());
        }
        let block = u64::from(self.source.disk.alignment_bytes());
        let mut buffer = std::mem::replace(&mut self.buffer, AlignedBuffer::with_capacity(0));
        if buffer.capacity() == 0 {
            buffer = AlignedBuffer::with_capacity(self.capacity_bytes as usize);
        }
        self.start = position & !(block - 1);
        let end = u64::from(intact_end.min(read_end)).next_multiple_of(block);
        let length = self.capacity_bytes.min(narrow(end - self.start));
        let (disk, file) = (&self.source.disk, self.source.file()?);
        let (result, buffer) = disk.read(file, self.start, buffer, length).await;
        self.buffer = buffer;
        match result {
            Ok(count) => {
                self.end_of_file = count < length;
                Ok(())
            }
            Err(error) => {
                self.buffer.clear();
                Err(error.into())
            }
        }
    }

    /// Header of the batch at `position` in a segment that ends at `end`; `None` at the end.
    ///
    /// # Errors
    /// [`SegmentError::Corrupt`] when there is no header or the batch passes the end.
    pub(crate) async fn header_at(
        &mut self,
        position: u32,
        end: u32,
    ) -> Result<Option<BatchHeader>, SegmentError> {
        if position >= end {
            return Ok(None);
        }
        if let Some(hole) = self.source.hole_at(position) {
            return Ok(hole.header());
        }
        // The file of an active segment goes on with preallocated blocks.
        let read_end = match planted!(ReadsPastSegmentEnd) {
            true => u32::MAX,
            false => end,
        };
        let bytes = self.below(position.into(), field::HEADER_BYTES, read_end);
        let bytes = bytes.await?;
        match BatchHeader::decode(bytes) {
            Ok(header) if header.size_bytes as u64 <= u64::from(end - position) => Ok(Some(header)),
            Ok(header) => Err(self.source.corrupt(
                position,
                "a batch that ends inside the segment",
                format!("{} bytes, the segment ends at {end}", header.size_bytes),
            )),
            Err(error) => {
                Err(self
                    .source
                    .corrupt(position, "a record batch header", error.to_string()))
            }
        }
    }
}

/// Position after the batch at `position`, which ends inside the segment.
pub(crate) fn after(position: u32, header: &BatchHeader) -> u32 {
    u32::try_from(header.size_bytes).map_or(u32::MAX, |size| position.saturating_add(size))
}
