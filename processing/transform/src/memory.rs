//! The memory that all modules and instances of a process share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A limit and what is charged against it. Nothing is set aside while nothing is charged.
#[derive(Debug)]
pub struct MemoryPool {
    limit_bytes: usize,
    used_bytes: AtomicUsize,
}

impl MemoryPool {
    /// An empty pool.
    #[must_use]
    pub fn new(limit_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            limit_bytes,
            used_bytes: AtomicUsize::new(0),
        })
    }

    /// The limit.
    #[must_use]
    pub fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// What is charged now.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }
}

/// Bytes of a pool that are returned on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    pool: Arc<MemoryPool>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn new(pool: &Arc<MemoryPool>) -> Self {
        let pool = Arc::clone(pool);
        Self { pool, bytes: 0 }
    }

    pub(crate) fn pool(&self) -> &Arc<MemoryPool> {
        &self.pool
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Raises the charge to `bytes`; false if the pool does not have them.
    pub(crate) fn raise_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let pool = &self.pool;
        let add = |used: usize| {
            used.checked_add(more)
                .filter(|sum| *sum <= pool.limit_bytes)
        };
        let relaxed = Ordering::Relaxed;
        let is_granted = pool.used_bytes.try_update(relaxed, relaxed, add).is_ok();
        if is_granted {
            self.bytes += more;
        }
        is_granted
    }

    /// Returns what it has above `bytes`.
    pub(crate) fn lower_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(bytes);
        self.pool.used_bytes.fetch_sub(excess, Ordering::Relaxed);
        self.bytes -= excess;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let used_bytes = &self.pool.used_bytes;
        used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
