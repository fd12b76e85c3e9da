//! Reads a ring file of which some blocks may be unreadable. Those read as zeros.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError};
use storage_segments::error::Corrupt;
use storage_segments::limits::{KEPT_FILE_BYTES_MAX, SCAN_CHUNK_BYTES, SEGMENT_BLOCK_BYTES};
use storage_segments::lost::keep_aside;

use crate::journal::RING_MODE;

/// Commits begin at multiples of this.
pub(super) const SECTOR_BYTES: u64 = 512;
const BLOCK_BYTES: u64 = SEGMENT_BLOCK_BYTES as u64;

/// One file and a window over it.
pub(super) struct SalvageReader<D: Disk> {
    disk: D,
    path: String,
    /// `None` if its inode is damaged; it then counts as empty.
    file: Option<D::File>,
    length_bytes: u64,
    window: Vec<u8>,
    window_start: u64,
    /// The positions of the blocks that have failed a read.
    bad_blocks: BTreeSet<u64>,
    first_error: Option<Corrupt>,
    /// The start and the stated end of each invalid commit.
    invalid: BTreeMap<u64, u64>,
}

impl<D: Disk> SalvageReader<D> {
    pub(super) async fn open(disk: &D, path: String, length_bytes: u64) -> Result<Self, DiskError> {
        // As a writer, which waits for the writes of a killed process.
        let (file, first_error) = match disk.open(&path, RING_MODE).await {
            Ok(file) => (Some(file), None),
            Err(error) => (None, Some(error.damage().ok_or(error)?)),
        };
        Ok(Self {
            disk: disk.clone(),
            path,
            length_bytes: file.as_ref().map_or(0, |_| length_bytes),
            file,
            window: Vec::new(),
            window_start: 0,
            bad_blocks: BTreeSet::new(),
            first_error,
            invalid: BTreeMap::new(),
        })
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// The open file; `None` if its inode is damaged.
    pub(super) fn file(&self) -> Option<&D::File> {
        self.file.as_ref()
    }

    pub(super) fn length_bytes(&self) -> u64 {
        self.length_bytes
    }

    /// The first read that has failed.
    pub(super) fn unreadable(&self) -> Option<Corrupt> {
        self.first_error.clone()
    }

    /// `bytes` from `position`, or fewer at the end of the file.
    pub(super) async fn read(&mut self, position: u64, bytes: u64) -> Result<&[u8], DiskError> {
        let end = (position + bytes).min(self.length_bytes);
        if position < self.window_start || end > self.window_start + self.window.len() as u64 {
            let start = position - position % BLOCK_BYTES;
            let ahead = self.length_bytes.min(start + u64::from(SCAN_CHUNK_BYTES));
            self.load(start..end.max(ahead).max(start).next_multiple_of(BLOCK_BYTES))
                .await?;
        }
        let inside = |at: u64| narrow(at.saturating_sub(self.window_start)) as usize;
        Ok(self
            .window
            .get(inside(position)..inside(end))
            .unwrap_or_default())
    }

    async fn load(&mut self, range: Range<u64>) -> Result<(), DiskError> {
        self.window.clear();
        self.window_start = range.start;
        let has_bad_block = self.bad_blocks.range(range.clone()).next().is_some();
        if !has_bad_block && self.append(range.clone()).await.is_ok() {
            return Ok(());
        }
        for position in range.step_by(SEGMENT_BLOCK_BYTES as usize) {
            let end = position + BLOCK_BYTES;
            if !self.bad_blocks.contains(&position)
                && let Err(error) = self.append(position..end).await
            {
                let damage = error.damage().ok_or(error)?;
                self.first_error
                    .get_or_insert(Corrupt { position, ..damage });
                self.bad_blocks.insert(position);
            }
            self.window
                .resize(narrow(end - self.window_start) as usize, 0);
        }
        Ok(())
    }

    async fn append(&mut self, range: Range<u64>) -> Result<(), DiskError> {
        if let Some(file) = self.file.as_ref().filter(|_| !range.is_empty()) {
            let length = narrow(range.end - range.start);
            let buffer = AlignedBuffer::with_capacity(length as usize);
            let (result, buffer) = self.disk.read(file, range.start, buffer, length).await;
            result?;
            self.window.extend_from_slice(buffer.as_slice());
        }
        Ok(())
    }

    /// Frees the window.
    pub(super) fn release(&mut self) {
        self.window = Vec::new();
    }

    /// A commit claims these bytes, and is invalid.
    pub(super) fn note_invalid(&mut self, positions: Range<u64>) {
        self.invalid.insert(positions.start, positions.end);
    }

    /// The end of the unreadable or missing bytes that a commit at `position` reaches, in a file
    /// that had `length_bytes`; `position` if it reaches none.
    pub(super) fn hidden_end(&self, position: u64, length_bytes: u64) -> u64 {
        let commit_end = self.invalid.get(&position).copied();
        let commit_end = commit_end.unwrap_or(0).max(position + SECTOR_BYTES);
        let reached = position - position % BLOCK_BYTES..commit_end;
        let mut end = position;
        if let Some(last) = self.bad_blocks.range(reached).next_back() {
            end = *last;
            while self.bad_blocks.contains(&end) {
                end += BLOCK_BYTES;
            }
        }
        match end.max(commit_end) > self.length_bytes && self.length_bytes < length_bytes {
            true => length_bytes,
            false => end,
        }
    }

    /// Keeps a copy of these bytes, without the zeros at their end.
    pub(super) async fn keep_aside(&mut self, positions: Range<u64>) {
        let (disk, path) = (self.disk.clone(), self.path.clone());
        let length = (positions.end - positions.start).min(KEPT_FILE_BYTES_MAX.into());
        if let Ok(bytes) = self.read(positions.start, length).await
            && let Some(last) = bytes.iter().rposition(|byte| *byte != 0)
        {
            keep_aside(&disk, &path, positions.start, bytes.split_at(last + 1).0).await;
        }
    }
}

fn narrow(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
