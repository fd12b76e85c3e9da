//! Reading the ring at start: the chain of commits, its end, and whether that end is honest.
//!
//! What it is        finds the first commit to replay, follows numbers and CRCs, and decides
//!                   whether a bad commit is a torn tail (never acknowledged) or damage (a later
//!                   commit or the checkpoint says that it had been acknowledged).
//! What it is not    it does not interpret entries; it never writes.
//! Invariants        1. entries are handed out only from commits whose CRC and chain fit.
//!                   2. an unused file is left unread only if the chain cannot have reached it.
//! Source            decision 2026-11-23 "one gateway"; docs/formats/journal.md "Recovery".

use std::collections::BTreeMap;

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError, OpenMode};
use storage_segments::error::Corrupt;
use storage_segments::limits;

use crate::journal::format::{
    CommitHeader, FoundCommit, NotCommit, decode_commit, is_remnant_of, is_unfinished_commit,
};
use crate::journal::ring::RingFile;
use crate::journal::{RING_MODE, ring_path, unused};

/// Where replay begins, from the checkpoint; `Default` is a shard without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayStart {
    pub number: u64,
    pub previous_crc: u32,
    pub file_index: u32,
    pub position: u64,
    /// Commits up to this one had been acknowledged when the checkpoint was written.
    pub acknowledged: u64,
    pub incarnation: u64,
}

impl Default for ReplayStart {
    fn default() -> Self {
        Self {
            number: 1,
            previous_crc: 0,
            file_index: 0,
            position: 0,
            acknowledged: 0,
            incarnation: 0,
        }
    }
}

/// What the scan found.
#[derive(Debug)]
pub struct ScannedRing<F> {
    pub files: Vec<RingFile<F>>,
    /// The numbers of the files that need no zeros: they have all of them, and no commit.
    pub unused_files: Vec<u32>,
    /// Place in `files` and position where writing goes on.
    pub end: (usize, u64),
    pub next_number: u64,
    pub previous_crc: u32,
    /// Highest incarnation of any sound commit that was met.
    pub incarnation: u64,
    /// A commit after the end was begun: it is torn, or corrupt.
    pub has_remnants: bool,
    /// Nothing shows that its write was unfinished, so it may have been acknowledged.
    pub may_be_corrupt: bool,
    /// The run that wrote the last valid commit, or the checkpoint if that is later.
    pub chain_incarnation: u64,
}

/// Why the ring cannot be read.
#[derive(Debug)]
pub enum ScanError {
    Disk(DiskError),
    Damaged(Corrupt),
    /// A commit has a right CRC, and something that only a later release writes.
    Newer {
        file: String,
        found: String,
    },
}

impl From<DiskError> for ScanError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

struct Cursor {
    place: usize,
    position: u64,
    number: u64,
    previous_crc: u32,
    incarnation: u64,
}

impl Cursor {
    fn is_continued_by(&self, header: &CommitHeader) -> bool {
        header.number == self.number
            && header.previous_crc == self.previous_crc
            && header.incarnation >= self.incarnation
    }
}

/// What a file begins with, if that is valid.
#[derive(Clone, Copy)]
enum FileStart {
    Commit(CommitHeader),
    Unused,
}

/// Opens the files of the ring and hands every commit from `start` on to `apply`.
pub async fn scan_ring<D: Disk>(
    disk: &D,
    directory: &str,
    start: ReplayStart,
    apply: &mut impl FnMut(&FoundCommit<'_>) -> bool,
) -> Result<ScannedRing<D::File>, ScanError> {
    let files = open_files(disk, directory).await?;
    let mut scan = Scanner::new(disk, directory, files);
    let mut cursor = scan.find_start(&start).await?;
    // The file before the current one, and the first commit after it.
    let mut previous = None;
    loop {
        match scan.read_commit(&mut cursor, apply).await? {
            Found::Commit => {}
            Found::Rejected => return Err(scan.newer(cursor.place, "an unknown kind of entry")),
            Found::Nothing => {
                let place = cursor.place;
                if !scan.go_to_next_file(&mut cursor).await? {
                    break;
                }
                previous = Some((place, cursor.number));
            }
        }
    }
    scan.examine_end(&cursor).await?;
    if start.acknowledged >= cursor.number
        || scan.is_acknowledged(&cursor).await?
        || scan.is_acknowledged_in_unused_file(&cursor).await?
    {
        let expected = format!("acknowledged commit {}", cursor.number);
        return Err(scan.damaged(&cursor, &expected));
    }
    if cursor.number > start.number {
        // The process may have died while its last commits were being written, even to two files.
        let in_flight = limits::COMMITS_IN_FLIGHT_MAXIMUM as u64;
        let previous = previous.filter(|(_, first)| cursor.number - first < in_flight);
        let previous = previous.filter(|_| !planted!(OnlyLastRingFileFlushed));
        for place in previous
            .map(|(place, _)| place)
            .into_iter()
            .chain([cursor.place])
        {
            if let Some(file) = scan.files.get(place) {
                disk.sync(&file.file).await?;
            }
        }
    }
    Ok(ScannedRing {
        unused_files: scan.unused_files(&cursor),
        files: scan.files,
        end: (cursor.place, cursor.position),
        next_number: cursor.number,
        previous_crc: cursor.previous_crc,
        incarnation: cursor.incarnation.max(scan.incarnation_seen),
        has_remnants: scan.has_remnants,
        may_be_corrupt: scan.may_be_corrupt,
        chain_incarnation: cursor.incarnation.max(start.incarnation),
    })
}

async fn open_files<D: Disk>(
    disk: &D,
    directory: &str,
) -> Result<Vec<RingFile<D::File>>, DiskError> {
    let mut files = Vec::new();
    let block = u64::from(disk.alignment_bytes());
    for entry in disk.list(directory).await? {
        let Some(index) = ring_index(&entry.name) else {
            continue;
        };
        let mode = OpenMode { ..RING_MODE };
        let file = disk.open(&ring_path(directory, index), mode).await?;
        // Part of a block cannot be written to.
        let bytes = entry.length_bytes - entry.length_bytes % block;
        files.push(RingFile {
            index,
            file,
            bytes,
            zeroed_end: bytes,
            first_commit: (0, 0),
            first_position: 0,
            last_commit: 0,
        });
    }
    Ok(files)
}

/// The number in the name of a ring file; `None` for any other name.
pub fn ring_index(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("ring-")?.strip_suffix(".journal")?;
    (digits.len() == 4).then(|| digits.parse().ok())?
}

enum Found {
    Commit,
    Rejected,
    Nothing,
}

struct Scanner<'a, D: Disk> {
    disk: &'a D,
    directory: &'a str,
    files: Vec<RingFile<D::File>>,
    /// By place, so that each is read only once. Files too small for a header are not listed.
    starts: BTreeMap<usize, FileStart>,
    window: AlignedBuffer,
    window_place: usize,
    window_start: u64,
    incarnation_seen: u64,
    has_remnants: bool,
    may_be_corrupt: bool,
}

impl<'a, D: Disk> Scanner<'a, D> {
    fn new(disk: &'a D, directory: &'a str, files: Vec<RingFile<D::File>>) -> Self {
        let longest = files.iter().map(|file| file.bytes).max().unwrap_or(0);
        let whole = usize::try_from(longest).unwrap_or(usize::MAX);
        let capacity = limits::COMMIT_BYTES_MAXIMUM + limits::SCAN_CHUNK_BYTES;
        // A small ring needs no more than one of its files.
        let capacity = whole.min(capacity as usize).next_multiple_of(4096);
        Self {
            disk,
            directory,
            files,
            starts: BTreeMap::new(),
            window: AlignedBuffer::with_capacity(capacity),
            window_place: usize::MAX,
            window_start: 0,
            incarnation_seen: 0,
            has_remnants: false,
            may_be_corrupt: false,
        }
    }

    fn file_bytes(&self, place: usize) -> u64 {
        self.files.get(place).map_or(0, |file| file.bytes)
    }

    fn is_loaded(&self, place: usize, position: u64, need: u64) -> bool {
        let window_end = self.window_start + self.window.len() as u64;
        self.window_place == place && position >= self.window_start && position + need <= window_end
    }

    /// Loads a whole chunk at `position`, or the rest of the file.
    async fn load_chunk(&mut self, place: usize, position: u64) -> Result<(), DiskError> {
        let rest = self.file_bytes(place).saturating_sub(position);
        let need = rest.min(limits::SCAN_CHUNK_BYTES.into());
        self.load(place, position, need).await
    }

    /// Makes at least `need` bytes at `position` available, fewer only at the end of the file.
    async fn load(&mut self, place: usize, position: u64, need: u64) -> Result<(), DiskError> {
        if self.is_loaded(place, position, need) {
            return Ok(());
        }
        let Some(file) = self.files.get(place) else {
            self.window.clear();
            return Ok(());
        };
        let alignment = u64::from(self.disk.alignment_bytes());
        // Not more than asked for and a bit: most looks are at a file's head only.
        let wanted = if need <= alignment || position == 0 {
            u64::from(limits::SCAN_CHUNK_BYTES).min(64 * 1024)
        } else {
            u64::from(limits::SCAN_CHUNK_BYTES)
        };
        let start = position - position % alignment;
        let length = (position - start + need.max(wanted))
            .next_multiple_of(alignment)
            .min(self.window.capacity() as u64);
        let length = u32::try_from(length).unwrap_or(limits::SCAN_CHUNK_BYTES);
        let file = file.file.clone();
        let mut buffer = std::mem::replace(&mut self.window, AlignedBuffer::with_capacity(0));
        buffer.clear();
        let (result, buffer) = self.disk.read(&file, start, buffer, length).await;
        self.window = buffer;
        self.window_place = place;
        self.window_start = start;
        result.map(|_| ())
    }

    fn bytes_at(&self, position: u64) -> &[u8] {
        usize::try_from(position.saturating_sub(self.window_start))
            .ok()
            .and_then(|from| self.window.as_slice().get(from..))
            .unwrap_or_default()
    }

    async fn commit_at(
        &mut self,
        place: usize,
        position: u64,
    ) -> Result<Result<FoundCommit<'_>, NotCommit>, DiskError> {
        let alignment = u64::from(self.disk.alignment_bytes());
        let end = self.file_bytes(place);
        // A commit may have been written with smaller blocks than the disk has now.
        if position >= end {
            return Ok(Err(NotCommit::Absent));
        }
        self.load(place, position, alignment).await?;
        let longest = u64::from(limits::COMMIT_BYTES_MAXIMUM);
        if let Err(NotCommit::Short(need)) = decode_commit(self.bytes_at(position), longest) {
            if position + need > end {
                return Ok(Err(NotCommit::Damaged));
            }
            self.load(place, position, need).await?;
        }
        Ok(decode_commit(self.bytes_at(position), longest))
    }

    async fn find_start(&mut self, start: &ReplayStart) -> Result<Cursor, ScanError> {
        let mut cursor = Cursor {
            place: 0,
            position: 0,
            number: start.number,
            previous_crc: start.previous_crc,
            // Replay may begin with commits of an earlier life than the checkpoint's.
            incarnation: 0,
        };
        self.incarnation_seen = start.incarnation;
        self.note_heads(start.number).await?;
        if let Some(place) = self
            .files
            .iter()
            .position(|file| file.index == start.file_index)
        {
            cursor.place = place;
            cursor.position = start.position;
            if let Some(file) = self.files.get_mut(place)
                && start.position > 0
            {
                // What stands before is in the checkpoint and may be damaged.
                file.first_commit = (start.number, start.previous_crc);
                file.first_position = start.position;
            }
        }
        Ok(cursor)
    }

    /// Until the chain reaches it a file is free: it holds what is older than the replay, or a
    /// commit that a crash left without the one before.
    async fn note_heads(&mut self, replay_from: u64) -> Result<(), DiskError> {
        for place in 0..self.files.len() {
            let head = self.commit_at(place, 0).await?.ok();
            let found = head.map(|commit| commit.header);
            self.remember_start(place, found);
            if let (Some(header), Some(file)) = (found, self.files.get_mut(place)) {
                file.first_commit = (header.number, header.previous_crc);
                if header.number < replay_from {
                    file.last_commit = header.number;
                }
                self.incarnation_seen = self.incarnation_seen.max(header.incarnation);
            }
        }
        Ok(())
    }

    /// The start of the file must be loaded.
    fn remember_start(&mut self, place: usize, commit: Option<CommitHeader>) {
        let file_bytes = self.file_bytes(place);
        if !unused::takes_header(file_bytes) {
            return;
        }
        if let Some(header) = commit {
            self.starts.insert(place, FileStart::Commit(header));
        } else if unused::has_header(self.bytes_at(0), file_bytes) {
            self.starts.insert(place, FileStart::Unused);
        }
    }

    /// The header of the file's first commit, if that is valid.
    async fn first_commit(&mut self, place: usize) -> Result<Option<CommitHeader>, DiskError> {
        Ok(match self.starts.get(&place).copied() {
            Some(FileStart::Commit(header)) => Some(header),
            Some(FileStart::Unused) => None,
            None => self.commit_at(place, 0).await?.ok().map(|one| one.header),
        })
    }

    async fn read_commit(
        &mut self,
        cursor: &mut Cursor,
        apply: &mut impl FnMut(&FoundCommit<'_>) -> bool,
    ) -> Result<Found, DiskError> {
        let found = self.commit_at(cursor.place, cursor.position).await?;
        let Ok(commit) = found else {
            return Ok(Found::Nothing);
        };
        if !cursor.is_continued_by(&commit.header) {
            return Ok(Found::Nothing);
        }
        if !apply(&commit) {
            return Ok(Found::Rejected);
        }
        let (crc, padded) = (commit.crc, commit.padded_bytes);
        cursor.incarnation = commit.header.incarnation;
        if let Some(file) = self.files.get_mut(cursor.place) {
            file.last_commit = cursor.number;
        }
        cursor.previous_crc = crc;
        cursor.number += 1;
        cursor.position += padded;
        Ok(Found::Commit)
    }

    /// Moves to the file whose first commit is the expected one.
    async fn go_to_next_file(&mut self, cursor: &mut Cursor) -> Result<bool, DiskError> {
        if cursor.position == 0 && self.files.len() <= 1 {
            return Ok(false);
        }
        for place in 0..self.files.len() {
            if place == cursor.place && cursor.position == 0 {
                continue;
            }
            let first = self.first_commit(place).await?;
            if first.is_some_and(|header| cursor.is_continued_by(&header)) {
                // The scrub scans a ring in use, so the file may have changed since.
                self.starts.remove(&place);
                cursor.place = place;
                cursor.position = 0;
                // The replay may have begun at the end of this file, before it was reused.
                if let Some(file) = self.files.get_mut(place) {
                    file.first_commit = (cursor.number, cursor.previous_crc);
                    file.first_position = 0;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks the places where the next commit would be for its remnants, and for a later format.
    async fn examine_end(&mut self, cursor: &Cursor) -> Result<(), ScanError> {
        let places = (0..self.files.len()).filter(|place| !self.starts.contains_key(place));
        let mut locations: Vec<_> = places.map(|place| (place, 0)).collect();
        locations.push((cursor.place, cursor.position));
        for (place, position) in locations {
            match self.commit_at(place, position).await?.err() {
                Some(NotCommit::Newer(version)) => {
                    return Err(self.newer(place, &format!("a commit of version {version}")));
                }
                Some(NotCommit::Absent | NotCommit::Short(_) | NotCommit::Damaged) => {}
                None => continue,
            }
            let (length, bytes) = (self.file_bytes(place), self.bytes_at(position));
            if position < length && is_remnant_of(bytes, cursor.number, cursor.previous_crc) {
                // The commit may be longer than its damaged header says.
                self.load_chunk(place, position).await?;
                self.may_be_corrupt |= !is_unfinished_commit(self.bytes_at(position));
                self.has_remnants = true;
            }
        }
        Ok(())
    }

    /// Whether a sound commit after the end of the chain says that the next one had been
    /// acknowledged.
    async fn is_acknowledged(&mut self, cursor: &Cursor) -> Result<bool, DiskError> {
        for place in 0..self.files.len() {
            let from = if place == cursor.place {
                cursor.position
            } else {
                // A file that begins with an older commit was not reused since: all in it is older.
                let first = self.first_commit(place).await?;
                let is_stale = first.is_some_and(|header| header.number < cursor.number);
                if is_stale || self.is_unused(place, cursor) {
                    continue;
                }
                0
            };
            if self.has_proof(place, from, cursor).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The same for the unused files, after all others. If the first write to one is lost, its
    /// header remains, so they are searched whenever the journal may have reached them.
    async fn is_acknowledged_in_unused_file(&mut self, cursor: &Cursor) -> Result<bool, DiskError> {
        if self.is_end_certain(cursor) || planted!(UnusedRingFilesNeverSearched) {
            return Ok(false);
        }
        for place in 0..self.files.len() {
            if self.is_unused(place, cursor) && self.has_proof(place, 0, cursor).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the next commit would be right at the cursor, and nothing shows that one was begun.
    fn is_end_certain(&self, cursor: &Cursor) -> bool {
        // The cursor is also at position 0 if the checkpoint's file is missing.
        let is_in_file = cursor.position > 0;
        // A journal leaves a file whose last commit ends inside a block.
        let is_aligned = (cursor.position).is_multiple_of(self.disk.alignment_bytes().into());
        let has_space = unused::fits_any_commit(cursor.position, self.file_bytes(cursor.place));
        is_in_file && is_aligned && has_space && !self.has_remnants
    }

    fn is_unused(&self, place: usize, cursor: &Cursor) -> bool {
        place != cursor.place && matches!(self.starts.get(&place), Some(FileStart::Unused))
    }

    /// None after remnants, which may be in one of them.
    fn unused_files(&self, cursor: &Cursor) -> Vec<u32> {
        let files = self.files.iter().enumerate();
        let unused =
            files.filter(|(place, _)| self.is_unused(*place, cursor) && !self.has_remnants);
        unused.map(|(_, file)| file.index).collect()
    }

    async fn has_proof(
        &mut self,
        place: usize,
        from: u64,
        cursor: &Cursor,
    ) -> Result<bool, DiskError> {
        let step = u64::from(self.disk.alignment_bytes());
        let end = self.file_bytes(place);
        let mut position = from;
        while position < end {
            if !self.is_loaded(place, position, step) {
                self.load_chunk(place, position).await?;
            }
            let mut next = position + step;
            if let Ok(commit) = self.commit_at(place, position).await? {
                let header = commit.header;
                next = position + commit.padded_bytes.max(step);
                self.incarnation_seen = self.incarnation_seen.max(header.incarnation);
                if header.number >= cursor.number && header.incarnation >= cursor.incarnation {
                    self.has_remnants = true;
                    if header.acknowledged >= cursor.number {
                        return Ok(true);
                    }
                }
            }
            position = next;
        }
        Ok(false)
    }

    fn newer(&self, place: usize, found: &str) -> ScanError {
        let index = self.files.get(place).map_or(0, |file| file.index);
        ScanError::Newer {
            file: ring_path(self.directory, index),
            found: found.to_owned(),
        }
    }

    fn damaged(&self, cursor: &Cursor, expected: &str) -> ScanError {
        let index = self.files.get(cursor.place).map_or(0, |file| file.index);
        ScanError::Damaged(Corrupt {
            file: ring_path(self.directory, index),
            position: cursor.position,
            expected: expected.to_owned(),
            got: "corrupt or missing data".to_owned(),
        })
    }
}
