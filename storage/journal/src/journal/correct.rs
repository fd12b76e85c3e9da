//! Corrects one flipped bit in a commit.
//!
//! A result counts only if its entries decode and all its batches have valid CRCs.

use kafka_lite::record_batch::BatchView;
use storage_segments::flipped_bit::{flip, locate};
use storage_segments::limits;

use crate::journal::format::{
    COMMIT_MAGIC, FoundCommit, JournalEntry, Reader, decode_commit, decode_entry,
};

/// The bits of the magic, of the CRC, and of the length, with which the CRC's input begins.
const FRAME_BITS: usize = 96;
const CRC_START: usize = 8;

/// Whether `bytes` begin with the magic of a commit, or miss it by one bit.
pub(super) fn has_near_magic(bytes: &[u8]) -> bool {
    let magic = Reader::new(bytes).u32();
    magic.is_some_and(|magic| (magic ^ COMMIT_MAGIC).count_ones() <= 1)
}

/// Corrects the invalid commit at the start of `bytes`, and returns the number of the bit that it
/// has flipped. Otherwise the bytes stay as they are.
pub(super) fn correct_bit(bytes: &mut [u8]) -> Option<usize> {
    let mut bits = locate_by_crc(bytes).into_iter().chain(0..FRAME_BITS);
    bits.find(|bit| {
        flip(bytes, *bit);
        let commit = decode_commit(bytes, limits::COMMIT_BYTES_MAXIMUM.into());
        let is_valid = commit.is_ok_and(|commit| has_valid_entries(&commit));
        if !is_valid {
            flip(bytes, *bit);
        }
        is_valid
    })
}

fn locate_by_crc(bytes: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(bytes.get(4..)?);
    let (stored, length) = (reader.u32()?, reader.u32()? as usize);
    Some(CRC_START * 8 + locate(bytes.get(CRC_START..length)?, stored)?)
}

fn has_valid_entries(commit: &FoundCommit<'_>) -> bool {
    let entries = commit.entries();
    let mut body = &*entries;
    let are_valid = (0..commit.header.entry_count).all(|_| match decode_entry(&mut body) {
        Some((_, JournalEntry::Append { batches, .. })) => has_valid_batches(batches),
        Some(_) => true,
        None => false,
    });
    are_valid && body.is_empty()
}

fn has_valid_batches(mut bytes: &[u8]) -> bool {
    while let Ok(Some((batch, rest))) = BatchView::split_first(bytes)
        && batch.check_crc().is_ok()
    {
        bytes = rest;
    }
    bytes.is_empty()
}

#[cfg(test)]
mod tests {
    use storage_segments::aligned_buffer::AlignedBuffer;
    use storage_segments::testing::batches::plain_batch;

    use super::{correct_bit, flip, has_near_magic};
    use crate::journal::format::{COMMIT_HEADER_BYTES, CommitHeader, JournalEntry, seal_commit};

    #[test]
    fn any_one_bit_is_corrected_and_two_are_left_alone() {
        let mut buffer = AlignedBuffer::with_capacity(4096);
        buffer.set_len(COMMIT_HEADER_BYTES);
        let entry = JournalEntry::Append {
            first_index: 2,
            batches: &plain_batch(0, 2, 10, 0),
        };
        entry.encode(3, &mut buffer);
        let bits = buffer.len() * 8;
        let header = CommitHeader {
            number: 5,
            acknowledged: 4,
            incarnation: 2,
            previous_crc: 77,
            shard: 0,
            entry_count: 1,
            block_bytes: 512,
        };
        seal_commit(&mut buffer, &header);
        let mut bytes = buffer.as_slice().to_vec();
        for bit in 0..bits {
            flip(&mut bytes, bit);
            flip(&mut bytes, (bit + 301) % bits);
            assert_eq!(correct_bit(&mut bytes), None);
            flip(&mut bytes, (bit + 301) % bits);
            assert!(has_near_magic(&bytes));
            assert_eq!(correct_bit(&mut bytes), Some(bit));
            assert_eq!(bytes, buffer.as_slice());
        }
    }
}
