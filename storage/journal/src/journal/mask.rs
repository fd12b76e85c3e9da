//! No block inside a commit begins like a commit, whatever records hold.
//!
//! What it is        a mask over the first bytes of those blocks, chosen when the commit is written
//!                   and undone when it is read. A start looks for commits in all blocks of a file,
//!                   also amid what an earlier lap has left, and clients choose what records hold.
//! Layout            docs/formats/journal.md "A commit".

use super::format::{COMMIT_HEADER_BYTES, COMMIT_MAGIC};

/// Smallest block in bytes: commits begin at its multiples.
const BLOCK_BYTES_MINIMUM: usize = 512;

/// Masks the entries of a commit as far as they need it; returns the mask, 0 where none does.
pub(super) fn mask_entries(entries: &mut [u8]) -> u32 {
    let mut has_magic = |mask: u32| {
        let mut starts = block_starts(entries);
        starts.any(|start| u32::from_le_bytes(*start) ^ mask == COMMIT_MAGIC)
    };
    // Each block rules out one mask at most.
    let mask = (0..).find(|mask| !has_magic(*mask)).unwrap_or(0);
    if mask != 0 {
        apply_mask(entries, mask);
    }
    mask
}

/// Masks the entries of a commit, or undoes it.
pub(super) fn apply_mask(entries: &mut [u8], mask: u32) {
    for start in block_starts(entries) {
        *start = (u32::from_le_bytes(*start) ^ mask).to_le_bytes();
    }
}

/// The first bytes of each block of a commit after the one that its header is in.
fn block_starts(entries: &mut [u8]) -> impl Iterator<Item = &mut [u8; 4]> {
    let others = entries.get_mut(BLOCK_BYTES_MINIMUM - COMMIT_HEADER_BYTES..);
    let blocks = others.unwrap_or_default().chunks_mut(BLOCK_BYTES_MINIMUM);
    blocks.filter_map(|block| block.first_chunk_mut())
}

#[cfg(test)]
mod tests {
    use super::{COMMIT_HEADER_BYTES, COMMIT_MAGIC, apply_mask, mask_entries};

    #[test]
    fn the_mask_is_one_that_no_block_has_ruled_out() {
        // Where blocks begin stand the magic itself and what the masks 1 to 4 would make the magic.
        let words = (0..1024_u32).map(|place| (COMMIT_MAGIC ^ (place % 5)).to_le_bytes());
        let entries: Vec<u8> = words.flatten().collect();
        let mut commit = vec![0; COMMIT_HEADER_BYTES];
        commit.extend_from_slice(&entries);
        assert_eq!(mask_entries(&mut commit[COMMIT_HEADER_BYTES..]), 5);
        let mut blocks = commit.chunks(512);
        assert!(!blocks.any(|block| block.starts_with(&COMMIT_MAGIC.to_le_bytes())));
        apply_mask(&mut commit[COMMIT_HEADER_BYTES..], 5);
        assert_eq!(commit[COMMIT_HEADER_BYTES..], entries);
        assert_eq!(mask_entries(&mut [0; 4096]), 0);
    }
}
