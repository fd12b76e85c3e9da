//! An owned buffer whose memory starts at a multiple of 4,096 bytes, as direct I/O needs.
//!
//! Invariants        1. `length <= capacity`. 2. the memory never moves while the buffer lives.

use std::sync::Arc;

use bytes::{Buf, BytesMut};

/// Alignment of the memory in bytes; enough for every device we know (512 to 4,096).
pub const MEMORY_ALIGNMENT_BYTES: usize = 4096;

/// Physical memory that the kernel can keep in one piece, in bytes; it begins at a multiple of
/// itself.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Capacity of each buffer of a pair in bytes: a MiB at any position of a file, whose first and
/// last block are read and written whole.
pub(crate) const PAIRED_BUFFER_BYTES: usize = (HUGE_PAGE_BYTES >> 1) + 2 * MEMORY_ALIGNMENT_BYTES;

/// An aligned, owned byte buffer with a length and a fixed capacity.
#[derive(Debug)]
pub struct AlignedBuffer {
    /// As long as the capacity.
    memory: BytesMut,
    length: usize,
    /// Counts the pair that this buffer is half of, until both halves are gone.
    pair: Option<Arc<PairCount>>,
}

/// How many pairs hold memory, on whichever threads their buffers are.
#[derive(Debug, Default)]
pub(crate) struct PairCount(Arc<()>);

impl PairCount {
    pub(crate) fn get(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

impl AlignedBuffer {
    /// An empty buffer with room for `capacity_bytes`; the memory is zeroed by the allocator, so
    /// untouched pages cost nothing.
    pub fn with_capacity(capacity_bytes: usize) -> Self {
        Self {
            memory: zeroed(capacity_bytes, MEMORY_ALIGNMENT_BYTES),
            length: 0,
            pair: None,
        }
    }

    /// As [`AlignedBuffer::with_capacity`]; `prepare` is called with the memory before anything
    /// touches it.
    pub(crate) fn prepared(capacity_bytes: usize, prepare: impl FnOnce(&mut [u8])) -> Self {
        let mut buffer = Self::with_capacity(capacity_bytes);
        prepare(&mut buffer.memory);
        buffer
    }

    /// Two buffers of [`PAIRED_BUFFER_BYTES`] that share a huge page, if the system has one: a
    /// buffer of a MiB with a huge page of its own would waste half of it.
    pub(crate) fn pair(count: &PairCount, prepare: impl FnOnce(&mut [u8])) -> [Self; 2] {
        let mut memory = zeroed(2 * PAIRED_BUFFER_BYTES, HUGE_PAGE_BYTES);
        prepare(&mut memory);
        let second = memory.split_off(PAIRED_BUFFER_BYTES);
        let pair = Some(Arc::new(PairCount(Arc::clone(&count.0))));
        [memory, second].map(|memory| Self {
            memory,
            length: 0,
            pair: pair.clone(),
        })
    }

    /// Whether it is half of a pair.
    pub(crate) fn is_paired(&self) -> bool {
        self.pair.is_some()
    }

    /// Bytes in use.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Whether no byte is in use.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Bytes that fit.
    pub fn capacity(&self) -> usize {
        self.memory.len()
    }

    /// Bytes that still fit.
    pub fn remaining(&self) -> usize {
        self.capacity() - self.length
    }

    /// Appends `bytes`.
    ///
    /// # Panics
    /// If they do not fit: the caller reserves first.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        assert!(
            bytes.len() <= self.remaining(),
            "the caller reserved capacity"
        );
        let end = self.length + bytes.len();
        if let Some(target) = self.memory.get_mut(self.length..end) {
            target.copy_from_slice(bytes);
        }
        self.length = end;
    }

    /// Sets the length; bytes that become visible keep what the memory held.
    ///
    /// # Panics
    /// If `length_bytes` exceeds the capacity.
    pub fn set_len(&mut self, length_bytes: usize) {
        assert!(length_bytes <= self.capacity(), "length within capacity");
        self.length = length_bytes;
    }

    /// Extends with zeros to the next multiple of `alignment_bytes` (a power of two).
    ///
    /// # Panics
    /// If the padded length exceeds the capacity.
    pub fn pad_to(&mut self, alignment_bytes: usize) {
        let padded = self.length.next_multiple_of(alignment_bytes);
        assert!(padded <= self.capacity(), "the padding fits");
        if let Some(gap) = self.memory.get_mut(self.length..padded) {
            gap.fill(0);
        }
        self.length = padded;
    }

    /// Empties the buffer and keeps the memory.
    pub fn clear(&mut self) {
        self.length = 0;
    }

    /// The bytes in use.
    pub fn as_slice(&self) -> &[u8] {
        self.memory.get(..self.length).unwrap_or_default()
    }

    /// The bytes in use, to change.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        self.memory.get_mut(..self.length).unwrap_or_default()
    }

    /// Address of the first byte; stable as long as the buffer lives.
    pub fn as_ptr(&self) -> *const u8 {
        self.memory.as_ptr()
    }

    /// Address of the first byte for writing; stable as long as the buffer lives.
    pub fn as_mut_ptr(&mut self) -> *mut u8 {
        self.memory.as_mut_ptr()
    }
}

/// Zeros that start at a multiple of `alignment_bytes`; none for no bytes.
fn zeroed(bytes: usize, alignment_bytes: usize) -> BytesMut {
    if bytes == 0 {
        return BytesMut::new();
    }
    let mut memory = BytesMut::zeroed(bytes + alignment_bytes);
    memory.advance(memory.as_ptr().align_offset(alignment_bytes));
    memory.truncate(bytes);
    memory
}

impl AsRef<[u8]> for AlignedBuffer {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        AlignedBuffer, HUGE_PAGE_BYTES, MEMORY_ALIGNMENT_BYTES, PAIRED_BUFFER_BYTES, PairCount,
    };

    #[test]
    fn memory_is_aligned_and_padding_is_zero() {
        let mut buffer = AlignedBuffer::with_capacity(8192);
        assert_eq!(buffer.as_ptr().align_offset(MEMORY_ALIGNMENT_BYTES), 0);
        buffer.extend_from_slice(&[7; 600]);
        buffer.pad_to(512);
        assert_eq!(buffer.len(), 1024);
        assert_eq!(buffer.as_slice().get(600..), Some(&[0_u8; 424][..]));
    }

    #[test]
    fn a_pair_shares_a_huge_page_and_no_byte() {
        let mut prepared = 0..0;
        let count = PairCount::default();
        let [mut one, mut other] = AlignedBuffer::pair(&count, |memory| {
            let start = memory.as_ptr().addr();
            prepared = start..start + memory.len();
        });
        assert_eq!(prepared.start % HUGE_PAGE_BYTES, 0);
        for buffer in [&mut one, &mut other] {
            assert_eq!(buffer.as_ptr().align_offset(MEMORY_ALIGNMENT_BYTES), 0);
            assert_eq!(buffer.capacity(), PAIRED_BUFFER_BYTES);
            assert!(prepared.contains(&buffer.as_ptr().addr()));
        }
        one.extend_from_slice(&vec![1; PAIRED_BUFFER_BYTES]);
        other.set_len(PAIRED_BUFFER_BYTES);
        assert!(other.as_slice().iter().all(|byte| *byte == 0));
        drop(one);
        other.as_mut_slice().fill(2);
        assert_eq!(other.as_slice().last(), Some(&2));
        assert_eq!(count.get(), 1);
        drop(other);
        assert_eq!(count.get(), 0);
    }
}
