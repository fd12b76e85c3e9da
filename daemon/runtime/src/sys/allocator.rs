//! The global allocator: the C library's, unless shards have heaps of their own.
//!
//! A shard's heap is one address range, which can be bound to a NUMA node. Only its shard allocates
//! from it, without a lock. Another thread that frees a block pushes it onto a stack of that heap,
//! so memory never moves to another shard. The C library serves all other threads, and a shard
//! whose range is full. See docs/internals/decisions/shard-heaps.md.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::io;
use std::ops::Range;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous};

use super::cached_system::CachedSystem;
use crate::heap::{Block, Heap, block_bytes};

/// Ranges start at a multiple of this, so that no huge page belongs to two of them.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Binary logarithm of the fraction of its range that a heap keeps resident while it is free.
const DIRTY_SHIFT: u32 = 4;

static RANGES: OnceLock<Ranges> = OnceLock::new();

thread_local! {
    static OWN: Cell<Option<&'static OwnHeap>> = const { Cell::new(None) };
}

#[cfg(not(feature = "count-allocations"))]
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

#[derive(Debug)]
pub(super) struct Allocator;

/// The address ranges of all heaps, one after the other.
struct Ranges {
    start: usize,
    range_bytes: usize,
    block_bytes_max: usize,
    shared: Box<[Shared]>,
}

/// What other threads use of a heap; on a cache line of its own.
#[derive(Default)]
#[repr(align(128))]
struct Shared {
    /// The address of the last block that another thread freed, or 0.
    returned: AtomicUsize,
    has_owner: AtomicBool,
}

/// The first bytes of a returned block.
#[derive(Clone, Copy)]
struct Returned {
    next: usize,
    block_bytes: usize,
}

/// A heap, on the thread that owns it.
struct OwnHeap {
    range: Range<usize>,
    shared: &'static Shared,
    heap: RefCell<Heap>,
    dirty_bytes_max: Cell<usize>,
}

/// Maps `count` ranges of at least `bytes` each. They take no memory until they are used. The
/// C library serves allocations above `block_bytes_max`.
///
/// # Errors
/// The process has no address space for them, or has called this before.
pub fn reserve_heaps(count: usize, bytes: usize, block_bytes_max: usize) -> io::Result<()> {
    let range_bytes = bytes.max(1).checked_next_multiple_of(HUGE_PAGE_BYTES);
    let range_bytes = range_bytes.ok_or(io::ErrorKind::OutOfMemory)?;
    let total_bytes = range_bytes.saturating_mul(count);
    let total_bytes = total_bytes.saturating_add(HUGE_PAGE_BYTES);
    let access = ProtFlags::READ | ProtFlags::WRITE;
    let mut flags = MapFlags::PRIVATE;
    flags.set(MapFlags::NORESERVE, !cfg!(miri));
    // SAFETY: the kernel chooses an unused address.
    let mapped = unsafe { mmap_anonymous(ptr::null_mut(), total_bytes, access, flags) }?;
    let ranges = Ranges {
        start: mapped.expose_provenance().next_multiple_of(HUGE_PAGE_BYTES),
        range_bytes,
        block_bytes_max,
        shared: (0..count).map(|_| Shared::default()).collect(),
    };
    (RANGES.set(ranges)).map_err(|_| io::ErrorKind::AlreadyExists.into())
}

/// The addresses of a heap, if heaps were reserved.
pub fn heap_range(number: usize) -> Option<Range<usize>> {
    let ranges = RANGES.get().filter(|ranges| number < ranges.shared.len())?;
    let start = ranges.start + number * ranges.range_bytes;
    Some(start..start + ranges.range_bytes)
}

/// Lets this thread allocate from a heap for the rest of its life, if heaps were reserved and no
/// other thread has that one.
pub fn adopt_heap(number: usize) {
    let shared = RANGES.get().and_then(|ranges| ranges.shared.get(number));
    if let Some((shared, range)) = shared.zip(heap_range(number))
        && !shared.has_owner.swap(true, Ordering::Relaxed)
    {
        OWN.set(Some(Box::leak(Box::new(OwnHeap {
            heap: RefCell::new(Heap::new(range.len())),
            dirty_bytes_max: Cell::new(range.len() >> DIRTY_SHIFT),
            range,
            shared,
        }))));
    }
}

/// Returns the free memory of this thread's heap to the system.
pub(super) fn trim_own_heap() {
    if let Some(own) = OWN.get()
        && let Ok(mut heap) = own.heap.try_borrow_mut()
    {
        own.collect_returned(&mut heap);
        own.purge(&mut heap, 0);
    }
}

impl OwnHeap {
    /// `None` if the C library has to serve the request.
    fn allocate(&self, layout: Layout) -> Option<(*mut u8, bool)> {
        // It is borrowed only if a panic inside the heap allocates.
        let (mut heap, bytes) = (self.heap.try_borrow_mut().ok()?, block_bytes(layout)?);
        if heap.needs_slab(bytes) {
            self.collect_returned(&mut heap);
        }
        let Block { offset, is_zeroed } = heap.take(bytes)?;
        let memory = ptr::with_exposed_provenance_mut(self.range.start + offset);
        Some((memory, is_zeroed))
    }

    fn release(&self, heap: &mut Heap, address: usize, block_bytes: usize) {
        heap.release(address - self.range.start, block_bytes);
        if heap.dirty_bytes() > self.dirty_bytes_max.get() {
            self.purge(heap, self.dirty_bytes_max.get() >> 1);
        }
    }

    fn collect_returned(&self, heap: &mut Heap) {
        let mut address = self.shared.returned.swap(0, Ordering::Acquire);
        while address != 0 {
            // SAFETY: `Ranges::release` has written this before it published the address, and the
            // block is not used again before it is released below.
            let returned = unsafe { ptr::with_exposed_provenance::<Returned>(address).read() };
            self.release(heap, address, returned.block_bytes);
            address = returned.next;
        }
    }

    fn purge(&self, heap: &mut Heap, kept_bytes: usize) {
        let discard = |range: Range<usize>| {
            let start = ptr::with_exposed_provenance_mut::<c_void>(self.range.start + range.start);
            if cfg!(miri) {
                // SAFETY: the slabs are free. Miri lacks `madvise`, and this has the same effect.
                unsafe { start.write_bytes(0, range.len()) };
                return true;
            }
            let advise = |advice| {
                // SAFETY: the heap passes only slabs that are free.
                unsafe { madvise(start, range.len(), advice) }.is_ok()
            };
            advise(Advice::LinuxDontNeed) || advise(Advice::LinuxDontneedLocked)
        };
        if !heap.purge(kept_bytes, discard) {
            // Locked memory before Linux 5.18. Do not try again with every block.
            self.dirty_bytes_max.set(usize::MAX);
        }
    }
}

impl Ranges {
    fn contains(&self, memory: *mut u8) -> bool {
        memory.addr().wrapping_sub(self.start) < self.range_bytes * self.shared.len()
    }

    /// # Safety
    /// The memory is a block of one of these heaps with this layout, and is not used again.
    unsafe fn release(&self, memory: *mut u8, layout: Layout) {
        let (address, block_bytes) = (memory.addr(), block_bytes(layout).unwrap_or_default());
        if let Some(own) = OWN.get().filter(|own| own.range.contains(&address))
            && let Ok(mut heap) = own.heap.try_borrow_mut()
        {
            return own.release(&mut heap, address, block_bytes);
        }
        let number = (address - self.start).div_euclid(self.range_bytes);
        let Some(Shared { returned, .. }) = self.shared.get(number) else {
            return;
        };
        let block = ptr::with_exposed_provenance_mut::<Returned>(address);
        let push = |next| {
            // SAFETY: every block has at least 16 bytes, is aligned to 16, and is ours now.
            unsafe { block.write(Returned { next, block_bytes }) };
            Some(address)
        };
        // The owner takes the whole stack at once, so a head that has come back does no harm.
        let _previous = returned.try_update(Ordering::Release, Ordering::Relaxed, push);
    }
}

/// A block of this thread's heap, and whether it is zeroed.
#[inline]
fn allocate_own(layout: Layout) -> Option<(*mut u8, bool)> {
    if layout.size() > RANGES.get()?.block_bytes_max {
        return None;
    }
    OWN.get()?.allocate(layout)
}

// SAFETY: a heap hands out each block once, aligned and large enough, inside a mapping that is
// never removed. Memory is freed by the allocator in whose addresses it lies.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match allocate_own(layout) {
            Some((memory, _)) => memory,
            // SAFETY: the caller keeps the contract of `alloc`.
            None => unsafe { CachedSystem.alloc(layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some((memory, is_zeroed)) = allocate_own(layout) else {
            // SAFETY: the caller keeps the contract of `alloc_zeroed`.
            return unsafe { CachedSystem.alloc_zeroed(layout) };
        };
        if !is_zeroed {
            // SAFETY: the block is new and has at least this size.
            unsafe { memory.write_bytes(0, layout.size()) };
        }
        memory
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        match RANGES.get().filter(|ranges| ranges.contains(memory)) {
            // SAFETY: the caller keeps the contract of `dealloc`.
            Some(ranges) => unsafe { ranges.release(memory, layout) },
            // SAFETY: as above; memory outside the heaps came from the C library.
            None => unsafe { CachedSystem.dealloc(memory, layout) },
        }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size_bytes: usize) -> *mut u8 {
        if !RANGES.get().is_some_and(|ranges| ranges.contains(memory)) {
            // SAFETY: the caller keeps the contract of `realloc`, and it is the C library's memory.
            return unsafe { CachedSystem.realloc(memory, layout, size_bytes) };
        }
        let Ok(resized) = Layout::from_size_align(size_bytes, layout.align()) else {
            return ptr::null_mut();
        };
        if block_bytes(resized) == block_bytes(layout) {
            return memory;
        }
        // SAFETY: the caller promises that the new size is not zero.
        let moved = unsafe { self.alloc(resized) };
        if !moved.is_null() {
            // SAFETY: both blocks are in use, so they do not overlap, and both have this size.
            unsafe { moved.copy_from_nonoverlapping(memory, layout.size().min(size_bytes)) };
            // SAFETY: the caller gives the old block up.
            unsafe { self.dealloc(memory, layout) };
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::{adopt_heap, heap_range, reserve_heaps, trim_own_heap};

    const HEAP_BYTES: usize = 4 << 20;

    static ZEROS: [u8; 900_000] = [0; 900_000];

    fn is_in_heap(number: usize, buffer: &[u8]) -> bool {
        heap_range(number)
            .unwrap()
            .contains(&buffer.as_ptr().addr())
    }

    /// Frees the buffers on a thread that has the second heap, or none once that is taken.
    fn free_elsewhere(buffers: Vec<Vec<u8>>) -> thread::JoinHandle<()> {
        let free = move || {
            adopt_heap(1);
            for mut buffer in buffers {
                let size = buffer.len();
                buffer.extend_from_within(..);
                assert!(buffer == vec![7; 2 * size] && !is_in_heap(0, &buffer));
            }
        };
        thread::spawn(free)
    }

    #[test]
    fn memory_that_another_thread_frees_returns_to_its_heap() {
        reserve_heaps(2, HEAP_BYTES, usize::MAX).unwrap();
        let allocate = || {
            adopt_heap(0);
            // In sum several times the heap, so it overflows unless the blocks come back.
            for round in 0..20 {
                let mut buffers =
                    Vec::from([20, 700, 20_000, 900_000].map(|size| vec![0_u8; size]));
                for buffer in &mut buffers {
                    assert!(is_in_heap(0, buffer) && *buffer == ZEROS[..buffer.len()]);
                    buffer.fill(7);
                }
                let freeing = free_elsewhere(buffers);
                while round % 3 == 0 && !freeing.is_finished() {
                    trim_own_heap();
                    thread::yield_now();
                }
                freeing.join().unwrap();
            }
            assert!(!is_in_heap(0, &vec![1; 2 * HEAP_BYTES]));
        };
        thread::spawn(allocate).join().unwrap();
    }
}
