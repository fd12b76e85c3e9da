//! The commits that have survived in a damaged ring, and the gaps between them.
//!
//! What it is        a search of every block of every file, for a node whose ordinary scan
//!                   (`scan.rs`) has met something invalid.
//! What it is not    a reader of entries.
//! Source            docs/formats/journal.md "Salvage".

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError};
use storage_segments::error::Corrupt;
use storage_segments::flipped_bit::flip;
use storage_segments::limits;

use crate::journal::correct::{correct_bit, has_near_magic};
use crate::journal::format::{CommitHeader, FoundCommit, NotCommit, decode_commit};
use crate::journal::ring::RingFile;
use crate::journal::ring_keeper::RING_MODE;
use crate::journal::ring_path;
use crate::journal::salvage_reader::{SECTOR_BYTES, SalvageReader};
use crate::journal::scan::{ReplayStart, ScanError, ScannedRing, ring_index};

/// The number of a ring file, and a position in it.
pub type Location = (u32, u64);

/// A valid commit.
#[derive(Clone, Copy, Debug)]
pub struct Survivor {
    pub header: CommitHeader,
    crc: u32,
    pub location: Location,
    pub padded_bytes: u64,
    /// It is valid only after this bit is flipped.
    pub flipped_bit: Option<usize>,
}

impl Survivor {
    pub fn end(&self) -> Location {
        (self.location.0, self.location.1 + self.padded_bytes)
    }
}

/// The result of replaying a damaged ring.
#[derive(Debug)]
pub struct Chain {
    pub start: ReplayStart,
    /// The commits that were replayed, in order.
    pub commits: Vec<Survivor>,
    /// If the end of the journal is lost: a number above that of every lost commit.
    pub number_after_loss: Option<u64>,
    /// The highest incarnation that any file shows.
    pub incarnation: u64,
}

/// The files of a ring, by number.
pub struct DamagedRing<D: Disk> {
    directory: String,
    files: BTreeMap<u32, SalvageReader<D>>,
}

impl<D: Disk> DamagedRing<D> {
    pub async fn open(disk: &D, directory: String) -> Result<Self, DiskError> {
        let mut files = BTreeMap::new();
        for entry in disk.list(&directory).await? {
            if let Some(index) = ring_index(&entry.name) {
                let path = ring_path(&directory, index);
                let reader = SalvageReader::open(disk, path, entry.length_bytes).await?;
                files.insert(index, reader);
            }
        }
        Ok(Self { directory, files })
    }

    /// The valid commits from number `first` on, in no order.
    pub async fn search(&mut self, first: u64) -> Result<Vec<Survivor>, ScanError> {
        let mut found = Vec::new();
        for (index, file) in &mut self.files {
            let mut position = 0;
            while position < file.length_bytes() {
                let survivor = survivor_at(file, (*index, position)).await?;
                position += survivor.map_or(SECTOR_BYTES, |one| one.padded_bytes);
                found.extend(survivor.filter(|one| one.header.number >= first));
            }
            file.release();
        }
        Ok(found)
    }

    /// Reads a commit again and passes it to `apply`, which says whether its entries decode.
    pub async fn replay(
        &mut self,
        survivor: &Survivor,
        apply: impl FnOnce(&FoundCommit<'_>) -> bool,
    ) -> Result<(), ScanError> {
        let (index, position) = survivor.location;
        let mut bytes = match self.files.get_mut(&index) {
            Some(file) => file.read(position, survivor.padded_bytes).await?.to_vec(),
            None => Vec::new(),
        };
        if let Some(bit) = survivor.flipped_bit {
            flip(&mut bytes, bit);
        }
        match decode_commit(&bytes, u64::MAX).map(|commit| apply(&commit)) {
            Ok(true) => Ok(()),
            Ok(false) => Err(ScanError::Newer {
                file: ring_path(&self.directory, index),
                found: "an unknown kind of entry".to_owned(),
            }),
            // The next start searches again.
            Err(_) => Err(ScanError::Damaged(self.damage(
                survivor.location,
                format!("commit {} as it was just read", survivor.header.number),
            ))),
        }
    }

    /// Rewrites the block of each commit from number `first` on that has a flipped bit. Returns
    /// the damage of the last one. The ring then holds what was written, so Raft loses nothing.
    pub async fn correct_in_place(
        &mut self,
        disk: &D,
        first: u64,
    ) -> Result<Option<Corrupt>, ScanError> {
        let (block_bytes, mut corrected) = (disk.alignment_bytes(), None);
        for commit in self.search(first).await? {
            let Some(bit) = commit.flipped_bit else {
                continue;
            };
            self.keep_aside(commit.location, commit.padded_bytes).await;
            let (index, position) = (commit.location.0, commit.location.1 + (bit >> 3) as u64);
            let start = position - position % u64::from(block_bytes);
            let file = disk
                .open(&ring_path(&self.directory, index), RING_MODE)
                .await?;
            let block = AlignedBuffer::with_capacity(block_bytes as usize);
            let (read, mut block) = disk.read(&file, start, block, block_bytes).await;
            if read? < block_bytes {
                continue;
            }
            let byte = usize::try_from(position - start).unwrap_or(0);
            flip(block.as_mut_slice(), byte * 8 + (bit & 7));
            disk.write(&file, start, block).await.0?;
            corrected = Some(Corrupt {
                got: "one with a flipped bit".to_owned(),
                ..self.damage(
                    (index, position),
                    format!("commit {}", commit.header.number),
                )
            });
        }
        Ok(corrected)
    }

    /// The bytes that are unreadable or missing where commits after `end` would be. `lengths` are
    /// those that the files are known to have had.
    pub fn hidden_bytes(&self, end: Location, lengths: &[(u32, u64)], commit_bytes: u64) -> u64 {
        let mut lengths: BTreeMap<u32, u64> = lengths.iter().copied().collect_by_insert();
        for (index, file) in &self.files {
            let length = lengths.entry(*index).or_default();
            *length = file.length_bytes().max(*length);
        }
        // A commit that begins at `position` and is hidden in part is no torn write.
        let hidden_from = |(index, position): Location| {
            let length = lengths.get(&index).copied().unwrap_or(0);
            let hidden_end = match self.files.get(&index) {
                Some(file) => file.hidden_end(position, length),
                None => length,
            };
            hidden_end.saturating_sub(position)
        };
        let own = hidden_from(end);
        if lengths.get(&end.0) >= Some(&(end.1 + own + commit_bytes)) {
            return own;
        }
        let others = lengths.keys().filter(|index| **index != end.0);
        own + others.map(|index| hidden_from((*index, 0))).sum::<u64>()
    }

    /// The first unreadable block.
    pub fn unreadable(&self) -> Option<Corrupt> {
        self.files.values().find_map(SalvageReader::unreadable)
    }

    pub fn damage(&self, (index, position): Location, expected: String) -> Corrupt {
        Corrupt {
            file: ring_path(&self.directory, index),
            position,
            expected,
            got: "corrupt, unreadable or missing data".to_owned(),
        }
    }

    pub async fn keep_aside(&mut self, (index, position): Location, bytes: u64) {
        if let Some(file) = self.files.get_mut(&index) {
            file.keep_aside(position..position + bytes).await;
        }
    }

    pub fn total_bytes(&self) -> u64 {
        self.files.values().map(SalvageReader::length_bytes).sum()
    }

    /// Lets a journal continue after `chain` in these files; `None` if one cannot be opened.
    ///
    /// The salvage may have renumbered entries, so a replay must meet all of the old commits or
    /// none of them. The first new commit is therefore the only point at which one can begin.
    pub fn into_scanned(self, chain: &Chain, block_bytes: u32) -> Option<ScannedRing<D::File>> {
        let (start, last) = (&chain.start, chain.commits.last());
        let following = last.map_or((start.number, start.previous_crc), |commit| {
            (commit.header.number + 1, commit.crc)
        });
        // A gap in the numbers shows the next start that commits are lost.
        let next = (chain.number_after_loss).map_or(following, |number| (number, 0));
        let (end_index, end) = last.map_or((start.file_index, start.position), Survivor::end);
        let (mut files, mut current) = (Vec::new(), None);
        for (index, reader) in &self.files {
            let length = reader.length_bytes();
            let bytes = length - length % u64::from(block_bytes);
            if *index == end_index {
                current = Some((files.len(), reader.hidden_end(end, length).min(bytes)));
            }
            let is_used = *index == start.file_index
                || (chain.commits.iter()).any(|commit| commit.location.0 == *index);
            files.push(RingFile {
                index: *index,
                file: reader.file()?.clone(),
                bytes,
                zeroed_end: bytes,
                first_commit: (u64::MAX, 0),
                first_position: 0,
                last_commit: match is_used {
                    true => start.number.max(following.0 - 1),
                    false => 0,
                },
            });
        }
        // The file with the end is missing only if no commit has survived, so all others are free.
        let (place, position) = current.unwrap_or((0, 0));
        let file = files.get_mut(place)?;
        (file.first_commit, file.first_position) = (next, position);
        Some(ScannedRing {
            files,
            unused_files: Vec::new(),
            end: (place, position),
            next_number: next.0,
            previous_crc: next.1,
            incarnation: chain.incarnation,
            has_remnants: false,
            may_be_corrupt: false,
            chain_incarnation: chain.incarnation,
        })
    }

    /// Closes the files and returns their paths.
    pub fn into_paths(self) -> Vec<String> {
        let path = |index| ring_path(&self.directory, index);
        self.files.into_keys().map(path).collect()
    }
}

async fn survivor_at<D: Disk>(
    file: &mut SalvageReader<D>,
    location: Location,
) -> Result<Option<Survivor>, ScanError> {
    let (position, longest) = (location.1, u64::from(limits::COMMIT_BYTES_MAXIMUM));
    let start = file.read(position, SECTOR_BYTES).await?;
    if !has_near_magic(start) {
        return Ok(None);
    }
    let length = match decode_commit(start, longest) {
        Err(NotCommit::Short(length)) => length,
        Ok(_) | Err(NotCommit::Absent | NotCommit::Damaged | NotCommit::Newer(_)) => SECTOR_BYTES,
    };
    let describe = |commit: FoundCommit<'_>, flipped_bit| Survivor {
        header: commit.header,
        crc: commit.crc,
        location,
        padded_bytes: commit.padded_bytes,
        flipped_bit,
    };
    match decode_commit(file.read(position, length).await?, longest) {
        Ok(commit) => Ok(Some(describe(commit, None))),
        Err(NotCommit::Newer(version)) => Err(ScanError::Newer {
            file: file.path().to_owned(),
            found: format!("a commit of version {version}"),
        }),
        Err(NotCommit::Absent | NotCommit::Short(_) | NotCommit::Damaged) => {
            file.note_invalid(position..position + length);
            let mut bytes = file.read(position, longest).await?.to_vec();
            let bit = correct_bit(&mut bytes);
            Ok(decode_commit(&bytes, longest)
                .ok()
                .map(|commit| describe(commit, bit)))
        }
    }
}

/// The commits to replay, in order. The chain steps over missing commits that were acknowledged,
/// or that `is_hidden` where they would be. Any other one is a torn write, which ends it.
pub fn chain(
    mut found: Vec<Survivor>,
    start: &ReplayStart,
    acknowledged: u64,
    is_hidden: impl Fn(Location) -> bool,
) -> Vec<Survivor> {
    found.sort_unstable_by_key(|one| (one.header.number, Reverse(one.header.incarnation)));
    let (mut number, mut crc, mut incarnation) = (start.number, start.previous_crc, 0);
    let mut end = (start.file_index, start.position);
    found.retain(|one| {
        let header = one.header;
        let follows = match header.number.checked_sub(number) {
            None => false,
            Some(0) => header.previous_crc == crc,
            Some(_) => number <= acknowledged || is_hidden(end),
        };
        let is_kept = follows && header.incarnation >= incarnation;
        if is_kept {
            (number, crc, incarnation) = (header.number + 1, one.crc, header.incarnation);
            end = one.end();
        }
        is_kept
    });
    found
}
