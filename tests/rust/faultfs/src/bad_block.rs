//! A block that cannot be read until it is overwritten, as on a worn card.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

const BLOCK_BYTES: u64 = 4096;

/// It stays with its file through a rename; a new file of the same name is healthy.
#[derive(Debug)]
pub(crate) struct BadBlock {
    /// Kept open, so that no other file gets its inode number.
    file: File,
    bytes: Range<u64>,
}

impl BadBlock {
    /// The block of a backing file that holds the byte at `position`.
    pub(crate) fn new(position: &str, path: &str) -> Option<Self> {
        let start = position.parse::<u64>().ok()? & !(BLOCK_BYTES - 1);
        Some(Self {
            file: File::open(path).ok()?,
            bytes: start..start.checked_add(BLOCK_BYTES)?,
        })
    }

    /// Whether a read of these bytes fails.
    pub(crate) fn overlaps(&self, file: &File, bytes: Range<u64>) -> bool {
        bytes.start < self.bytes.end && self.bytes.start < bytes.end && self.is_in(file)
    }

    /// Whether a write of these bytes replaces it.
    pub(crate) fn is_within(&self, file: &File, bytes: Range<u64>) -> bool {
        bytes.start <= self.bytes.start && self.bytes.end <= bytes.end && self.is_in(file)
    }

    fn is_in(&self, file: &File) -> bool {
        let inode = |file: &File| file.metadata().map(|metadata| metadata.ino()).ok();
        inode(file) == inode(&self.file)
    }
}
