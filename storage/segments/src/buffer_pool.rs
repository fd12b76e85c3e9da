//! Freed large buffers that the next read or frame takes instead of fresh memory.
//!
//! What it is        per thread and [`PoolKind`] a few buffers: a fresh megabyte costs 256 page
//!                   faults and is cleared by the kernel, as much work as copying it.
//! What it is not    a limit: who takes a buffer has reserved the memory.
//! Invariants        1. kept buffers together hold at most the limit of their thread.
//!                   2. a buffer that another thread drops enriches that thread's pool: no lock.
//!                      On another NUMA node it is freed instead, and so returns to its own heap.
//!                   3. fresh memory is taken only when three quarters of that are free, but for
//!                      buffers that would free nothing: kept and used ones do not add up.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::thread::LocalKey;

use bytes::Bytes;

use crate::aligned_buffer::AlignedBuffer;

thread_local! {
    static NODE: Cell<usize> = const { Cell::new(0) };
}

/// Memory that can be kept: a buffer with a length and a capacity.
pub trait PooledMemory: AsRef<[u8]> + Send + 'static {
    /// An empty buffer with room for `capacity_bytes` or a little more.
    fn with_capacity(capacity_bytes: usize) -> Self;
    /// Bytes that fit.
    fn capacity(&self) -> usize;
    /// Empties the buffer and keeps the memory.
    fn clear(&mut self);
    /// Whether the memory stays as long as another buffer does.
    fn is_shared(&self) -> bool {
        false
    }
}

/// What is kept, and how much of it.
pub trait PoolKind: fmt::Debug + Sized + 'static {
    /// What is kept.
    type Memory: PooledMemory;
    /// Smallest buffer that is worth keeping, in bytes of capacity.
    const KEPT_BYTES_MIN: usize;
    /// Bytes that a thread keeps at most; the oldest buffers go first.
    const KEPT_BYTES_MAX: usize;

    /// The pool of this thread.
    fn pool() -> &'static LocalKey<RefCell<BufferPool<Self>>>;

    /// Capacity of a fresh buffer for at least [`Self::KEPT_BYTES_MIN`] bytes, so that it fits the
    /// next one too.
    fn fresh_bytes(capacity_bytes: usize) -> usize;

    /// Largest kept buffer that is not wasted on `capacity_bytes`.
    fn largest_bytes(capacity_bytes: usize) -> usize;
}

/// The kept buffers of one thread.
#[derive(Debug)]
pub struct BufferPool<K: PoolKind> {
    buffers: Vec<K::Memory>,
    bytes: usize,
    bytes_max: usize,
}

/// Shared memory; goes back to the pool of the thread that drops it.
#[derive(Debug)]
struct Pooled<K: PoolKind> {
    memory: Option<K::Memory>,
    /// The NUMA node of the thread that filled it.
    node: usize,
}

/// An empty buffer with room for `capacity_bytes`.
pub fn take<K: PoolKind>(capacity_bytes: usize) -> K::Memory {
    if capacity_bytes < K::KEPT_BYTES_MIN {
        return K::Memory::with_capacity(capacity_bytes);
    }
    let kept = take_kept::<K>(capacity_bytes);
    kept.unwrap_or_else(|| K::Memory::with_capacity(K::fresh_bytes(capacity_bytes)))
}

/// A buffer that this thread keeps and that suits `capacity_bytes`.
pub(crate) fn take_kept<K: PoolKind>(capacity_bytes: usize) -> Option<K::Memory> {
    K::pool().with_borrow_mut(|pool| pool.take(capacity_bytes))
}

/// Gives this thread a buffer to keep; a small one is freed.
pub(crate) fn keep<K: PoolKind>(memory: K::Memory) {
    if memory.capacity() >= K::KEPT_BYTES_MIN {
        K::pool().with_borrow_mut(|pool| pool.keep(memory));
    }
}

/// Shares a filled buffer.
pub fn freeze<K: PoolKind>(memory: K::Memory) -> Bytes {
    if memory.capacity() < K::KEPT_BYTES_MIN {
        return Bytes::from_owner(memory);
    }
    Bytes::from_owner(Pooled::<K> {
        memory: Some(memory),
        node: NODE.get(),
    })
}

/// Names the NUMA node of this thread, whose pools then keep no buffer of another node.
pub fn set_numa_node(node: usize) {
    NODE.set(node);
}

/// Frees the buffers that this thread keeps; whether there were any.
pub fn free_kept<K: PoolKind>() -> bool {
    K::pool().with_borrow_mut(|pool| {
        pool.buffers = Vec::new();
        std::mem::take(&mut pool.bytes) > 0
    })
}

/// Has this thread keep at most `bytes` from now on, and never more than
/// [`PoolKind::KEPT_BYTES_MAX`].
pub fn limit_kept<K: PoolKind>(bytes: usize) {
    K::pool().with_borrow_mut(|pool| pool.bytes_max = bytes.min(K::KEPT_BYTES_MAX));
}

impl<K: PoolKind> BufferPool<K> {
    /// Bytes of capacity that are kept.
    pub fn kept_bytes(&self) -> usize {
        self.bytes
    }

    /// A kept buffer that is large enough and not much larger; a shared one if there is any, since
    /// those stay.
    fn take(&mut self, capacity_bytes: usize) -> Option<K::Memory> {
        let fits = capacity_bytes..=K::largest_bytes(capacity_bytes);
        let buffers = self.buffers.iter().enumerate();
        let best = buffers
            .filter(|(_, buffer)| fits.contains(&buffer.capacity()))
            .max_by_key(|(_, buffer)| buffer.is_shared());
        let Some((place, _)) = best else {
            self.shrink_to(self.bytes_max >> 2);
            return None;
        };
        Some(self.remove(place))
    }

    fn keep(&mut self, mut buffer: K::Memory) {
        if buffer.capacity() > self.bytes_max {
            return;
        }
        buffer.clear();
        self.bytes += buffer.capacity();
        self.buffers.push(buffer);
        self.shrink_to(self.bytes_max);
        while self.bytes > self.bytes_max {
            self.remove(0);
        }
    }

    /// Frees buffers that are not shared, the oldest first: its size is asked for no more.
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(place) = self.buffers.iter().position(|one| !one.is_shared())
        {
            self.remove(place);
        }
    }

    fn remove(&mut self, place: usize) -> K::Memory {
        let buffer = self.buffers.remove(place);
        self.bytes -= buffer.capacity();
        buffer
    }
}

impl<K: PoolKind> Default for BufferPool<K> {
    fn default() -> Self {
        Self {
            buffers: Vec::new(),
            bytes: 0,
            bytes_max: K::KEPT_BYTES_MAX,
        }
    }
}

impl<K: PoolKind> AsRef<[u8]> for Pooled<K> {
    fn as_ref(&self) -> &[u8] {
        self.memory.as_ref().map(AsRef::as_ref).unwrap_or_default()
    }
}

impl<K: PoolKind> Drop for Pooled<K> {
    fn drop(&mut self) {
        if let Some(memory) = self.memory.take().filter(|_| self.node == NODE.get()) {
            // At the end of a thread there is no pool any more; then the buffer is freed.
            let _gone: Result<(), std::thread::AccessError> =
                K::pool().try_with(|pool| pool.borrow_mut().keep(memory));
        }
    }
}

impl PooledMemory for AlignedBuffer {
    fn with_capacity(capacity_bytes: usize) -> Self {
        Self::with_capacity(capacity_bytes)
    }

    fn capacity(&self) -> usize {
        self.capacity()
    }

    fn clear(&mut self) {
        self.clear();
    }

    fn is_shared(&self) -> bool {
        self.is_paired()
    }
}

impl PooledMemory for Vec<u8> {
    fn with_capacity(capacity_bytes: usize) -> Self {
        Self::with_capacity(capacity_bytes)
    }

    fn capacity(&self) -> usize {
        self.capacity()
    }

    fn clear(&mut self) {
        self.clear();
    }
}
