//! An allocator that counts, for the build in which the hot path's allocations are measured.
//!
//! What it is        the global allocator behind two counters of the process.
//! What it is not    part of a build that is timed or shipped: two atomic additions for each
//!                   allocation are a cost of their own.

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicU64, Ordering};

use super::allocator::Allocator;

static COUNT: AtomicU64 = AtomicU64::new(0);
static BYTES: AtomicU64 = AtomicU64::new(0);

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Allocations of the process since its start, and the bytes they asked for.
pub fn counted() -> (u64, u64) {
    (COUNT.load(Ordering::Relaxed), BYTES.load(Ordering::Relaxed))
}

struct CountingAllocator;

fn count(size_bytes: usize) {
    COUNT.fetch_add(1, Ordering::Relaxed);
    BYTES.fetch_add(u64::try_from(size_bytes).unwrap_or(0), Ordering::Relaxed);
}

// SAFETY: every call goes to the global allocator with the arguments it came with; counting
// touches no memory of the caller and does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { Allocator.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller keeps the contract of `alloc_zeroed`.
        unsafe { Allocator.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size_bytes: usize) -> *mut u8 {
        count(size_bytes);
        // SAFETY: the caller keeps the contract of `realloc`.
        unsafe { Allocator.realloc(memory, layout, size_bytes) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the memory came from the global allocator with this layout.
        unsafe { Allocator.dealloc(memory, layout) }
    }
}
