//! The buffers of large reads from segments and of writes to them: [`buffer_pool`] over aligned
//! memory that lies in one piece.
//!
//! What it is not    for small reads: their buffers are cheap to make.
//! Invariant         a thread makes a bounded number of pairs: one half keeps the memory of both.
//! Source            docs/internals/storage.md#appending: a device takes a MiB of scattered
//!                   pages in many requests, which halves what it writes and quarters what it
//!                   reads in a second.

use std::cell::{Cell, RefCell};
use std::thread::LocalKey;

use crate::aligned_buffer::{AlignedBuffer, PAIRED_BUFFER_BYTES, PairCount};
use crate::buffer_pool::{self, BufferPool, PoolKind};
use crate::disk::Disk;
use crate::limits::{TRANSFER_POOL_BYTES_MAX, TRANSFER_POOL_BYTES_MIN};

/// Steps of the sizes of kept buffers, in bytes.
const STEP_BYTES: usize = 256 * 1024;

/// Buffers of large reads and writes.
#[derive(Debug)]
pub(crate) struct TransferBuffers;

thread_local! {
    static POOL: RefCell<BufferPool<TransferBuffers>> = RefCell::default();
    static PAIRS: PairCount = PairCount::default();
    static PAIRED_BYTES_MAX: Cell<usize> = const { Cell::new(TRANSFER_POOL_BYTES_MAX) };
    static IS_MEMORY_TIGHT: Cell<bool> = const { Cell::new(false) };
}

impl PoolKind for TransferBuffers {
    type Memory = AlignedBuffer;
    const KEPT_BYTES_MIN: usize = TRANSFER_POOL_BYTES_MIN;
    const KEPT_BYTES_MAX: usize = TRANSFER_POOL_BYTES_MAX;

    fn pool() -> &'static LocalKey<RefCell<BufferPool<Self>>> {
        &POOL
    }

    fn fresh_bytes(capacity_bytes: usize) -> usize {
        let paired = PAIRED_BUFFER_BYTES - STEP_BYTES..=PAIRED_BUFFER_BYTES;
        match paired.contains(&capacity_bytes) {
            true => PAIRED_BUFFER_BYTES,
            false => capacity_bytes.next_multiple_of(STEP_BYTES),
        }
    }

    fn largest_bytes(capacity_bytes: usize) -> usize {
        capacity_bytes + STEP_BYTES + (capacity_bytes >> 2)
    }
}

/// An empty buffer for a transfer of `capacity_bytes` from or to `disk`.
pub fn take<D: Disk>(disk: &D, capacity_bytes: usize) -> AlignedBuffer {
    if capacity_bytes < TransferBuffers::KEPT_BYTES_MIN {
        return AlignedBuffer::with_capacity(capacity_bytes);
    }
    if let Some(kept) = buffer_pool::take_kept::<TransferBuffers>(capacity_bytes) {
        return kept;
    }
    let fresh_bytes = TransferBuffers::fresh_bytes(capacity_bytes);
    if fresh_bytes != PAIRED_BUFFER_BYTES {
        return AlignedBuffer::prepared(fresh_bytes, |memory| disk.prepare_memory(memory));
    }
    let paired_bytes = (PAIRS.with(PairCount::get) + 1) * 2 * PAIRED_BUFFER_BYTES;
    if paired_bytes > PAIRED_BYTES_MAX.get() || IS_MEMORY_TIGHT.get() {
        return AlignedBuffer::with_capacity(fresh_bytes);
    }
    let prepare = |memory: &mut [u8]| disk.prepare_memory(memory);
    let [one, other] = PAIRS.with(|count| AlignedBuffer::pair(count, prepare));
    buffer_pool::keep::<TransferBuffers>(other);
    one
}

/// Has this thread keep at most `kept_bytes` of freed transfer buffers, and have in huge pages at
/// most that and the `cache_bytes` which its batch cache may hold of them.
pub fn limit_kept_buffers(kept_bytes: usize, cache_bytes: usize) {
    buffer_pool::limit_kept::<TransferBuffers>(kept_bytes);
    // A cache takes no range above a quarter of itself.
    let is_cached = cache_bytes >> 2 >= PAIRED_BUFFER_BYTES;
    PAIRED_BYTES_MAX.set(kept_bytes.saturating_add(usize::from(is_cached) * cache_bytes));
}

/// While memory is tight, this thread makes no pair: one buffer in use would take a huge page.
pub fn set_memory_tight(is_tight: bool) {
    IS_MEMORY_TIGHT.set(is_tight);
}

/// Frees the transfer buffers that this thread keeps; whether there were any.
pub fn free_kept_buffers() -> bool {
    buffer_pool::free_kept::<TransferBuffers>()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{
        PAIRED_BUFFER_BYTES, POOL, TRANSFER_POOL_BYTES_MAX, TransferBuffers, free_kept_buffers,
    };
    use crate::aligned_buffer::AlignedBuffer;
    use crate::buffer_pool::{self, BufferPool};
    use crate::testing::MemoryDisk;

    fn kept_bytes() -> usize {
        POOL.with_borrow(BufferPool::kept_bytes)
    }

    fn take(capacity_bytes: usize) -> AlignedBuffer {
        super::take(&MemoryDisk::new(), capacity_bytes)
    }

    fn freeze(buffer: AlignedBuffer) -> Bytes {
        buffer_pool::freeze::<TransferBuffers>(buffer)
    }

    #[test]
    fn a_dropped_read_is_used_again_and_the_pool_is_bounded() {
        free_kept_buffers();
        let mut buffer = take(600_000);
        assert_eq!(buffer.capacity(), 3 * 256 * 1024);
        buffer.extend_from_slice(b"batch");
        let address = buffer.as_ptr();
        let read = freeze(buffer);
        let part = read.slice(1..3);
        drop(read);
        assert_eq!((kept_bytes(), part.as_ref()), (0, &b"at"[..]));
        drop(part);
        assert_eq!(kept_bytes(), 3 * 256 * 1024);
        let again = take(700_000);
        assert_eq!((again.as_ptr(), again.len()), (address, 0));
        let reads: Vec<_> = (0..20).map(|_| freeze(take(1 << 20))).collect();
        drop(reads);
        assert_eq!(kept_bytes(), TRANSFER_POOL_BYTES_MAX);
        drop(freeze(take(TRANSFER_POOL_BYTES_MAX)));
        assert_eq!(kept_bytes(), TRANSFER_POOL_BYTES_MAX);
        // One that is larger than the pool drives nothing out of it.
        drop(freeze(take(2 * TRANSFER_POOL_BYTES_MAX)));
        assert_eq!(kept_bytes(), TRANSFER_POOL_BYTES_MAX);
        assert!(free_kept_buffers());
        assert!(!free_kept_buffers());
    }

    #[test]
    fn buffers_of_a_mebibyte_come_in_pairs() {
        free_kept_buffers();
        for capacity_bytes in [1_000_000, 1 << 20, (1 << 20) + 8192] {
            let one = take(capacity_bytes);
            assert_eq!(kept_bytes(), PAIRED_BUFFER_BYTES);
            let other = take(capacity_bytes);
            assert_eq!(kept_bytes(), 0);
            assert_eq!(
                one.as_ptr().addr().abs_diff(other.as_ptr().addr()),
                PAIRED_BUFFER_BYTES
            );
        }
        assert_eq!(take((1 << 20) + 8193).capacity(), 5 * 256 * 1024);
    }

    #[test]
    fn small_reads_and_much_larger_buffers_stay_out_of_it() {
        free_kept_buffers();
        drop(freeze(take(64 * 1024)));
        assert_eq!(kept_bytes(), 0);
        drop(freeze(take(4 << 20)));
        assert_eq!(take(600_000).capacity(), 3 * 256 * 1024);
        assert_eq!(kept_bytes(), 0, "it made room for the fresh one");
    }

    #[test]
    fn pairs_are_bounded_and_kept_whole() {
        free_kept_buffers();
        super::limit_kept_buffers(4 * PAIRED_BUFFER_BYTES, 0);
        for _ in 0..2 {
            let buffers = [(); 6].map(|()| take(1 << 20));
            let paired = buffers.each_ref().map(AlignedBuffer::is_paired);
            assert_eq!(paired, [true, true, true, true, false, false]);
            drop(buffers.map(freeze));
            assert_eq!(kept_bytes(), 4 * PAIRED_BUFFER_BYTES);
        }
    }
}
