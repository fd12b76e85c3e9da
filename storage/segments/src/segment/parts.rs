//! The writes of one append: aligned parts, each in a staging buffer, several under way at once.
//!
//! What it is        the kept start of the last block and the new pieces, copied once and written.
//! Invariants        1. when an append returns, none of its writes is under way, whatever failed.
//!                   2. the last block is rewritten with the same bytes in front, never with fewer.
//! Why               direct I/O needs aligned buffers, so batches are copied into a staging buffer
//!                   that starts with the partial last block.

use std::cell::RefCell;
use std::iter;
use std::ops::Range;

use bytes::Bytes;

use crate::aligned_buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, Operation};
use crate::limits::{PART_BYTES_BESIDE_SMALL, PARTS_AT_ONCE, SEGMENT_BLOCK_BYTES};
use crate::notify::run_all;
use crate::segment::{Durability, Segment};

/// [`SEGMENT_BLOCK_BYTES`] as a length.
const BLOCK_BYTES: usize = SEGMENT_BLOCK_BYTES as usize;

impl<D: Disk> Segment<D> {
    /// Writes the pieces to the file from `start` on. A write that is durable only on sync is
    /// write-back, and may be paced.
    pub(super) async fn write_pieces(
        &self,
        file: &D::File,
        start: u32,
        pieces: &[Bytes],
        durability: Durability,
    ) -> Result<(), DiskError> {
        let mut kept = self.tail_block(start).await?;
        let position = u64::from(start) - kept.len() as u64;
        let slices = || iter::once(kept.as_slice()).chain(pieces.iter().map(AsRef::as_ref));
        let total_bytes = slices().map(<[u8]>::len).sum();
        let is_background = durability == Durability::OnSync;
        let (part_bytes, at_once) = self.part_shape(is_background, total_bytes);
        let failure = RefCell::new(None);
        let starts = iter::successors(Some(0), |from| Some(from + part_bytes));
        let parts = starts.take_while(|from| *from < total_bytes).map(|from| {
            let failure = &failure;
            async move {
                let bytes = part_bytes.min(total_bytes - from);
                let _disk_turn = match is_background && self.is_paced(total_bytes) {
                    true => self.store.pacer().turn_for(bytes).await,
                    false => None,
                };
                let (mut buffer, permit) = self.store.staging().take(self.store.disk()).await;
                fill(&mut buffer, slices(), from..from + part_bytes);
                buffer.pad_to(BLOCK_BYTES);
                let position = position + from as u64;
                let (result, buffer) = self.store.disk().write(file, position, buffer).await;
                self.store.staging().give_back(buffer, permit);
                if let Err(error) = result {
                    keep_worse(&mut failure.borrow_mut(), error);
                }
            }
        });
        if at_once == 1 || total_bytes <= part_bytes {
            // One after the other needs no heap.
            for part in parts {
                part.await;
            }
        } else {
            run_all(parts, at_once).await;
        }
        if let Some(error) = failure.take() {
            return Err(error);
        }
        advance_tail(&mut kept, pieces);
        self.state.borrow_mut().tail = Some(kept);
        Ok(())
    }

    /// Bytes of one write, and how many of them are under way at once.
    fn part_shape(&self, is_background: bool, total_bytes: usize) -> (usize, usize) {
        let buffer_bytes = self.store.staging().buffer_bytes();
        if is_background && let Some(piece_bytes) = self.store.pacer().write_back_bytes() {
            // Equal parts, since a short last one would cost two random writes as well.
            let parts = total_bytes.div_ceil(buffer_bytes.min(piece_bytes)).max(1);
            let part_bytes = total_bytes.div_ceil(parts).max(1);
            return (part_bytes.next_multiple_of(BLOCK_BYTES), 1);
        }
        match self.beside_small.get() {
            true => (buffer_bytes.min(PART_BYTES_BESIDE_SMALL), 1),
            false => (buffer_bytes, PARTS_AT_ONCE),
        }
    }

    /// Reads what the next append needs of the file, so that a failure does not poison the segment.
    pub async fn load_tail(&self) -> Result<(), DiskError> {
        let _turn = self.writing.acquire().await;
        if self.state.borrow().tail.is_some() {
            return Ok(());
        }
        let end = self.end_position();
        match self.writer(Durability::OnSync).await {
            Err(DiskError::NotFound { .. }) if end == 0 => {
                self.open_writer(Durability::OnSync, true).await?
            }
            opened => opened?,
        };
        let tail = self.tail_block(end).await?;
        self.state.borrow_mut().tail = Some(tail);
        Ok(())
    }

    /// Bytes of the last, partly filled block before `end`: kept, or read back after an open or a
    /// rest.
    async fn tail_block(&self, end: u32) -> Result<Vec<u8>, DiskError> {
        let length = end as usize & (BLOCK_BYTES - 1);
        if length == 0 {
            return Ok(Vec::new());
        }
        if let Some(tail) = self.state.borrow_mut().tail.take()
            && tail.len() == length
        {
            return Ok(tail);
        }
        let file = self.writer(Durability::OnSync).await?;
        let buffer = AlignedBuffer::with_capacity(BLOCK_BYTES);
        let start = u64::from(end & !(SEGMENT_BLOCK_BYTES - 1));
        let (result, buffer) = self
            .store
            .disk()
            .read(&file, start, buffer, SEGMENT_BLOCK_BYTES)
            .await;
        let got = result?;
        buffer
            .as_slice()
            .get(..length)
            .map(<[u8]>::to_vec)
            .ok_or_else(|| DiskError::Io {
                operation: Operation::Read,
                path: self.path(),
                code: None,
                reason: format!("the last block has {got} bytes where {length} were written"),
            })
    }
}

/// A full disk can be tried again; any other failure ends the life of the file and must be told.
fn keep_worse(failure: &mut Option<DiskError>, error: DiskError) {
    if failure.is_none() || !matches!(error, DiskError::Full { .. }) {
        *failure = Some(error);
    }
}

/// Fills the buffer with what the slices, one after the other, hold in the range. The buffer may
/// have more room: the next part begins where the range ends.
fn fill<'a>(
    buffer: &mut AlignedBuffer,
    slices: impl Iterator<Item = &'a [u8]>,
    range: Range<usize>,
) {
    for slice in within(slices, range) {
        buffer.extend_from_slice(slice);
    }
}

/// What the slices, one after the other, hold in the range.
fn within<'a>(
    slices: impl Iterator<Item = &'a [u8]>,
    range: Range<usize>,
) -> impl Iterator<Item = &'a [u8]> {
    let (mut skipped_bytes, mut missing_bytes) = (range.start, range.len());
    slices.map(move |slice| {
        let (skipped, rest) = slice.split_at(skipped_bytes.min(slice.len()));
        skipped_bytes -= skipped.len();
        let (now, _later) = rest.split_at(rest.len().min(missing_bytes));
        missing_bytes -= now.len();
        now
    })
}

/// Makes `tail`, what is after the last whole block of a file, that of the file with the pieces.
fn advance_tail(tail: &mut Vec<u8>, pieces: &[Bytes]) {
    let added_bytes: usize = pieces.iter().map(Bytes::len).sum();
    let tail_bytes = (tail.len() + added_bytes) & (BLOCK_BYTES - 1);
    if tail.len() + added_bytes >= BLOCK_BYTES {
        tail.clear();
    }
    tail.reserve_exact(tail_bytes - tail.len());
    let range = added_bytes.saturating_sub(tail_bytes)..added_bytes;
    for slice in within(pieces.iter().map(AsRef::as_ref), range) {
        tail.extend_from_slice(slice);
    }
}

#[cfg(test)]
mod tests {
    use super::{AlignedBuffer, BLOCK_BYTES, Bytes, advance_tail, fill};

    #[test]
    fn the_tail_is_what_the_file_has_behind_its_last_whole_block() {
        let (mut file, mut tail) = (Vec::new(), Vec::new());
        let mut content = (0..251_u8).cycle();
        for lengths in [
            [16, 100],
            [0, 7],
            [3970, 3],
            [9000, 5],
            [16, 4080],
            [1, 3300],
        ] {
            let pieces: [Bytes; 2] = lengths.map(|length| content.by_ref().take(length).collect());
            file.extend(pieces.concat());
            advance_tail(&mut tail, &pieces);
            assert_eq!(tail, file[file.len() & !(BLOCK_BYTES - 1)..], "{lengths:?}");
            assert!(tail.capacity() <= BLOCK_BYTES);
        }
    }

    #[test]
    fn a_part_ends_where_the_next_one_begins() {
        let slices = || ["abc", "", "defg", "h"].into_iter().map(str::as_bytes);
        let parts = [(0..3, "abc"), (3..6, "def"), (2..7, "cdefg"), (6..9, "gh")];
        for (range, expected) in parts {
            // What the pool lends may have more room than was asked for.
            let mut buffer = AlignedBuffer::with_capacity(100);
            fill(&mut buffer, slices(), range);
            assert_eq!(buffer.as_slice(), expected.as_bytes());
        }
    }
}
