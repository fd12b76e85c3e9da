//! The C library's allocator behind this thread's [`BlockCache`].
//!
//! Safety: the cache holds only blocks of [`System`] that their users have freed, each with the
//! layout of its allocation, and gives each out once. A block is resized to the exact layout of its
//! next user. So any thread may free it later, with or without a cache.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::RefCell;
use std::time::Duration;

use crate::block_cache::{BlockCache, FreeBlock, is_cacheable};

thread_local! {
    /// It has no destructor, so it can be used while a thread ends.
    static CACHE: RefCell<BlockCache> = const { RefCell::new(BlockCache::new()) };
}

pub(super) struct CachedSystem;

/// Lets this thread keep `bytes_max` of freed large blocks, and frees those that it has not used
/// lately. A thread that never calls this keeps none, and one that ends must first pass 0.
pub fn review_cached_blocks(now: Duration, bytes_max: usize) {
    with_cache(|cache| cache.review(now, bytes_max, free));
}

/// `None` only if a panic inside the cache allocates.
fn with_cache<T>(change: impl FnOnce(&mut BlockCache) -> T) -> Option<T> {
    CACHE.with(|cache| Some(change(&mut *cache.try_borrow_mut().ok()?)))
}

/// Only for a block that has left the cache, or that was passed to `dealloc`.
fn free(block: FreeBlock) {
    // SAFETY: it is a block of `System` with this layout, and nothing uses it.
    unsafe { System.dealloc(block.memory, block.layout) };
}

/// A cached block, which now has this layout.
#[inline]
fn take(layout: Layout) -> Option<*mut u8> {
    if !is_cacheable(layout) {
        return None;
    }
    let block = with_cache(|cache| cache.take(layout))??;
    if block.layout == layout {
        return Some(block.memory);
    }
    // SAFETY: it is a block of `System` with `block.layout`. The new size is not zero, and is that
    // of a valid layout with the same alignment.
    let resized = unsafe { System.realloc(block.memory, block.layout, layout.size()) };
    if resized.is_null() {
        free(block);
        return None;
    }
    Some(resized)
}

/// A new block for contents that move from `old` to `new`, if that spares page faults: a cached one
/// for growth, or a small one that lets the old block enter the cache. The C library is faster for
/// changes below a factor of two.
fn replacement(old: Layout, new: Layout) -> Option<*mut u8> {
    if new.size() >> 1 >= old.size() {
        return take(new);
    }
    let is_halved = is_cacheable(old) && old.size() >> 1 >= new.size();
    if !is_halved || !with_cache(|cache| cache.accepts(old))? || new.size() == 0 {
        return None;
    }
    // SAFETY: the size is not zero.
    Some(unsafe { CachedSystem.alloc(new) }).filter(|memory| !memory.is_null())
}

// SAFETY: every block is one of `System` with the requested layout; see the top of this file.
unsafe impl GlobalAlloc for CachedSystem {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `alloc`.
        take(layout).unwrap_or_else(|| unsafe { System.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(memory) = take(layout) else {
            // SAFETY: the caller keeps the contract of `alloc_zeroed`.
            return unsafe { System.alloc_zeroed(layout) };
        };
        // SAFETY: the block is ours and has this size.
        unsafe { memory.write_bytes(0, layout.size()) };
        memory
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        let block = FreeBlock { memory, layout };
        if !is_cacheable(layout) || with_cache(|cache| cache.keep(block, free)).is_none() {
            free(block);
        }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size_bytes: usize) -> *mut u8 {
        let resized = Layout::from_size_align(size_bytes, layout.align()).ok();
        let Some(moved) = resized.and_then(|resized| replacement(layout, resized)) else {
            // SAFETY: the caller keeps the contract of `realloc`.
            return unsafe { System.realloc(memory, layout, size_bytes) };
        };
        // SAFETY: both blocks are in use, so they do not overlap, and both have this size.
        unsafe { moved.copy_from_nonoverlapping(memory, layout.size().min(size_bytes)) };
        // SAFETY: the caller gives the old block up.
        unsafe { self.dealloc(memory, layout) };
        moved
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::{review_cached_blocks, with_cache};

    const BYTES: usize = 40_000;

    /// Leaves a block that is not zeroed in the cache, and returns its address.
    fn cache_a_block() -> usize {
        let used = std::hint::black_box(vec![7_u8; BYTES]);
        used.as_ptr().addr()
    }

    fn take_cached() -> Option<usize> {
        let layout = std::alloc::Layout::new::<[u8; BYTES]>();
        let block = with_cache(|cache| cache.take(layout))??;
        let address = block.memory.addr();
        super::free(block);
        Some(address)
    }

    #[test]
    fn a_cached_block_is_zeroed_or_filled_for_its_next_user() {
        review_cached_blocks(Duration::ZERO, 1 << 20);
        let address = cache_a_block();
        let zeroed = std::hint::black_box(vec![0_u8; BYTES]);
        assert!(zeroed.as_ptr().addr() == address && zeroed.iter().all(|byte| *byte == 0));
        drop(zeroed);

        let mut buffer = b"start".to_vec();
        buffer.reserve_exact(BYTES - buffer.len());
        assert!(buffer.as_ptr().addr() == address && buffer == b"start");
        buffer.shrink_to_fit();
        assert!(take_cached() == Some(address) && buffer == b"start");

        // A resized block leaves the cache, and a thread without one can free it.
        cache_a_block();
        let larger = std::hint::black_box(vec![0_u8; BYTES + 5000]);
        assert!(take_cached().is_none() && larger.iter().all(|byte| *byte == 0));
        thread::spawn(move || drop(larger)).join().unwrap();
        review_cached_blocks(Duration::ZERO, 0);
    }

    #[test]
    fn without_a_limit_nothing_is_cached() {
        cache_a_block();
        assert_eq!(take_cached(), None);
        review_cached_blocks(Duration::ZERO, 1 << 20);
        cache_a_block();
        review_cached_blocks(Duration::ZERO, 0);
        cache_a_block();
        assert_eq!(take_cached(), None);
    }
}
