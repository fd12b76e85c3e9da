//! The segment with which recovery continues a log after damage or lost commits.
//!
//! What it is        a plan, and its file: for each offset the batch from the damaged segment, or
//!                   else the one from the journal, or else a placeholder.
//! Invariants        1. its offsets are dense. 2. it gets its name only when it is durable, and
//!                   the damaged segment is cut only after that.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use storage_journal::side_table::SideTable;
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError, OpenMode, overwrite};
use storage_segments::limits::SCAN_WINDOW_BYTES;
use storage_segments::lost::placeholder;
use storage_segments::segment::{
    Extent, FileKind, SegmentError, Survey, file_path, remove_if_there, remove_index_files,
};

use crate::engine::replay::Candidate;

enum Piece {
    /// These positions of the damaged segment.
    Stored(Range<u32>),
    /// A batch from the journal, with its position in the damaged segment if that is known.
    Journaled(Bytes, Option<u32>),
    Placeholder(Bytes),
}

/// The plan.
pub(super) struct Continuation<'a> {
    candidates: &'a BTreeMap<i64, Candidate>,
    side: SideTable,
    /// The runs of valid batches in the damaged segment that are not planned yet.
    runs: VecDeque<Extent>,
    /// Where the next segment begins.
    pub(super) limit: Option<i64>,
    /// Each with the offset after it.
    pieces: Vec<(Piece, i64)>,
    pub(super) base_offset: i64,
    /// Where the damaged segment has the next offset, if that is known.
    position: Option<u32>,
}

impl<'a> Continuation<'a> {
    /// Begins at an offset and its position, and takes the batches up to the first gap.
    pub(super) fn new(
        (base_offset, position): (i64, Option<u32>),
        limit: Option<i64>,
        runs: Vec<Extent>,
        candidates: &'a BTreeMap<i64, Candidate>,
        side: &SideTable,
    ) -> Self {
        let mut plan = Self {
            candidates,
            side: side.clone(),
            runs: runs.into(),
            limit,
            pieces: Vec::new(),
            base_offset,
            position,
        };
        plan.follow();
        plan
    }

    pub(super) fn end_offset(&self) -> i64 {
        self.pieces.last().map_or(self.base_offset, |(_, end)| *end)
    }

    /// The invalid bytes at the gap, in a file of `file_bytes`.
    pub(super) fn gap_positions(&self, file_bytes: u32) -> Option<Range<u32>> {
        let end = self
            .runs
            .front()
            .map_or(file_bytes, |run| run.positions.start);
        Some(self.position?..end).filter(|positions| !positions.is_empty())
    }

    /// The offset of the damaged segment's first valid batch after the gap.
    pub(super) fn next_stored(&self) -> Option<i64> {
        self.runs.front().map(|run| run.offsets.start)
    }

    /// The offset of the first batch after the gap.
    pub(super) fn gap_end(&self) -> Option<i64> {
        let journaled = self.next_candidate().map(|one| one.header.base_offset);
        [journaled, self.next_stored(), self.limit]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.limit.is_some_and(|limit| self.end_offset() >= limit)
    }

    /// Gives the offsets below `end_offset` up, and takes the batches up to the next gap.
    pub(super) fn skip_to(&mut self, end_offset: i64) {
        while self.end_offset() < end_offset {
            // A batch spans no side entry.
            let start = self.end_offset();
            let next_entry = self.side.entries().iter().find(|side| side.offset > start);
            let end = next_entry.map_or(end_offset, |side| side.offset.min(end_offset));
            let term = self.side.term_at_offset(start).unwrap_or(0);
            self.pieces
                .push((Piece::Placeholder(placeholder(start..end, term)), end));
        }
        self.position = None;
        self.follow();
    }

    fn follow(&mut self) {
        while !self.is_complete() {
            let next = self.end_offset();
            if self
                .runs
                .front()
                .is_some_and(|run| run.offsets.start <= next)
            {
                if let Some(run) = self
                    .runs
                    .pop_front()
                    .filter(|run| run.offsets.start == next)
                {
                    self.position = Some(run.positions.end);
                    self.pieces
                        .push((Piece::Stored(run.positions), run.offsets.end));
                }
            } else if let Some(one) = self
                .next_candidate()
                .filter(|one| one.header.base_offset == next)
            {
                let size = u32::try_from(one.bytes.len()).unwrap_or(u32::MAX);
                // A placeholder does not have the size of the batches that it replaces.
                let position = self.position.filter(|_| !one.header.is_placeholder());
                self.position = position.and_then(|at| at.checked_add(size));
                self.pieces.push((
                    Piece::Journaled(one.bytes.clone(), position),
                    one.header.next_offset(),
                ));
            } else {
                return;
            }
        }
    }

    /// A batch of an earlier term than its offsets was cut by a truncation whose entry is lost.
    fn next_candidate(&self) -> Option<&'a Candidate> {
        let mut later = self
            .candidates
            .range(self.end_offset()..)
            .map(|(_, one)| one);
        later.find(|one| {
            let term = u32::try_from(one.header.partition_leader_epoch).unwrap_or(0);
            super::is_term_known(&self.side, one.header.last_offset(), term)
        })
    }

    pub(super) fn has_placeholders(&self) -> bool {
        self.placeholders().next().is_some()
    }

    pub(super) fn placeholders(&self) -> impl Iterator<Item = &Bytes> {
        self.pieces.iter().filter_map(|(piece, _)| match piece {
            Piece::Placeholder(bytes) => Some(bytes),
            Piece::Stored(_) | Piece::Journaled(..) => None,
        })
    }

    /// Writes the journal's batches over the invalid bytes of the damaged segment at `path`, which
    /// needs no new block. Returns the offset after the last batch that the file then has.
    pub(super) async fn fill_holes<D: Disk>(
        &self,
        disk: &D,
        path: &str,
        file_bytes: u32,
    ) -> Result<i64, DiskError> {
        let mut stored_end = self.base_offset;
        // The end of the last hole is known only if another segment follows.
        let mut hole_end = self.limit.map_or(0, |_| u64::from(file_bytes));
        for (piece, end_offset) in self.pieces.iter().rev() {
            match piece {
                Piece::Stored(positions) => hole_end = positions.start.into(),
                Piece::Journaled(bytes, Some(position))
                    if u64::from(*position) + bytes.len() as u64 <= hole_end =>
                {
                    match overwrite(disk, path, (*position).into(), bytes).await {
                        Ok(()) => {}
                        // Writing a part of an unreadable block fails, and the hole remains.
                        Err(DiskError::Io { .. }) => continue,
                        Err(error) => return Err(error),
                    }
                }
                Piece::Journaled(..) | Piece::Placeholder(_) => continue,
            }
            stored_end = stored_end.max(*end_offset);
        }
        Ok(stored_end)
    }

    /// Writes the segment and returns its length; `None` if the journal alone continues the log.
    pub(super) async fn write<D: Disk>(
        &self,
        (disk, directory): (&D, &str),
        damaged: Option<&Survey<D>>,
    ) -> Result<Option<u64>, SegmentError> {
        let is_optional =
            |piece: &Piece| matches!(piece, Piece::Journaled(..)) && self.limit.is_none();
        if self.pieces.iter().all(|(piece, _)| is_optional(piece)) {
            return Ok(None);
        }
        let path = |kind| file_path(directory, self.base_offset, kind);
        let written = self
            .write_pieces(disk, &path(FileKind::NewLog), damaged)
            .await;
        if written.is_err() {
            // It may have taken all free space.
            remove_if_there(disk, &path(FileKind::NewLog)).await?;
        }
        let length_bytes = written?;
        remove_index_files(disk, directory, self.base_offset).await?;
        disk.rename(&path(FileKind::NewLog), &path(FileKind::Log))
            .await?;
        Ok(Some(length_bytes))
    }

    async fn write_pieces<D: Disk>(
        &self,
        disk: &D,
        path: &str,
        damaged: Option<&Survey<D>>,
    ) -> Result<u64, SegmentError> {
        let mut output = Output::create(disk, path).await?;
        for (piece, _) in &self.pieces {
            match (piece, damaged) {
                (Piece::Journaled(bytes, _) | Piece::Placeholder(bytes), _) => {
                    output.append(bytes).await?
                }
                (Piece::Stored(positions), Some(damaged)) => {
                    for start in positions.clone().step_by(SCAN_WINDOW_BYTES as usize) {
                        let end = positions.end.min(start + SCAN_WINDOW_BYTES);
                        output.append(&damaged.read(start..end).await?).await?;
                    }
                }
                (Piece::Stored(_), None) => unreachable!("runs come from a survey"),
            }
        }
        disk.sync(&output.file).await?;
        Ok(output.length_bytes)
    }
}

struct Output<'a, D: Disk> {
    disk: &'a D,
    file: D::File,
    length_bytes: u64,
}

impl<'a, D: Disk> Output<'a, D> {
    async fn create(disk: &'a D, path: &str) -> Result<Self, DiskError> {
        let mode = OpenMode {
            create: true,
            write: true,
            durable: false,
            direct: false,
        };
        remove_if_there(disk, path).await?;
        Ok(Self {
            disk,
            file: disk.open(path, mode).await?,
            length_bytes: 0,
        })
    }

    async fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        let mut buffer = AlignedBuffer::with_capacity(bytes.len());
        buffer.extend_from_slice(bytes);
        self.disk
            .write(&self.file, self.length_bytes, buffer)
            .await
            .0?;
        self.length_bytes += bytes.len() as u64;
        Ok(())
    }
}
