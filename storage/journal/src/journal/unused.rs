//! The header of a ring file that is filled with zeros and has never had a commit.
//!
//! It takes the place of the file's first commit. So whichever release writes to the file next
//! removes the header, without knowing of it.
//!
//! Invariant         it is written only after all zeros are durable, and never while a commit can
//!                   be placed in the file.
//! Layout            docs/formats/journal.md "Unused files".

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::limits;
use storage_segments::unfinished::SECTOR_BYTES;

use crate::journal::format::put;

const MAGIC: &[u8; 8] = b"SLUNUSED";

/// Bytes of the longest commit that any release writes with any settings, with its padding.
const LONGEST_COMMIT_BYTES: u64 =
    limits::COMMIT_BYTES_MAXIMUM as u64 + limits::COMMIT_PADDING_BYTES_MAX;

/// Whether the commit at `position` cannot have gone to another file for lack of space.
pub(super) fn fits_any_commit(position: u64, file_bytes: u64) -> bool {
    position + LONGEST_COMMIT_BYTES <= file_bytes
}

/// Whether files of this length get a header. A ring of smaller ones is always searched whole.
pub(super) fn takes_header(file_bytes: u64) -> bool {
    fits_any_commit(0, file_bytes)
}

fn header(file_bytes: u64) -> [u8; SECTOR_BYTES] {
    let mut header = [0; SECTOR_BYTES];
    put(&mut header, 0, MAGIC);
    put(&mut header, MAGIC.len(), &file_bytes.to_le_bytes());
    header
}

/// The first block of an unused file.
pub(super) fn header_block(file_bytes: u64, block_bytes: u32) -> AlignedBuffer {
    let mut block = AlignedBuffer::with_capacity(block_bytes as usize);
    block.extend_from_slice(&header(file_bytes));
    block.pad_to(block_bytes as usize);
    block
}

/// Whether `bytes` begin with the header of an unused file of this length.
pub(super) fn has_header(bytes: &[u8], file_bytes: u64) -> bool {
    bytes.starts_with(&header(file_bytes))
}

/// Whether a file, which may lack zeros at its end, holds nothing but a header of any length.
pub(super) fn has_only_header(file: &[u8]) -> bool {
    let rest = file
        .strip_prefix(MAGIC)
        .and_then(|rest| rest.get(size_of::<u64>()..));
    rest.is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use storage_segments::flipped_bit::flip;

    use super::{has_header, header_block};
    use crate::journal::appends_in;
    use crate::journal::correct::has_near_magic;

    const FILE_BYTES: u64 = 8 << 20;

    #[test]
    fn a_header_is_no_content_but_anything_behind_it_is() {
        let mut file = header_block(FILE_BYTES, 4096).as_slice().to_vec();
        assert_eq!(appends_in(&[file.clone()]), Some(Vec::new()));
        file.push(1);
        assert_eq!(appends_in(&[file]), None);
    }

    #[test]
    fn any_flipped_bit_or_another_length_voids_the_header() {
        let block = header_block(FILE_BYTES, 4096);
        assert_eq!(block.len(), 4096);
        assert!(has_header(block.as_slice(), FILE_BYTES));
        assert!(!has_header(block.as_slice(), FILE_BYTES + 4096));
        for bit in 0..512 * 8 {
            let mut bytes = block.as_slice().to_vec();
            flip(&mut bytes, bit);
            assert!(!has_header(&bytes, FILE_BYTES), "bit {bit}");
            assert!(!has_near_magic(&bytes), "bit {bit}");
        }
    }
}
