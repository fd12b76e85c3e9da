//! Buffers that are kept for reuse.

use crate::limits::SPARE_BYTES;

/// Empty buffers with their sizes, up to [`SPARE_BYTES`] in all.
pub struct Spares<T>(Vec<(T, usize)>, usize);

impl<T> Default for Spares<T> {
    fn default() -> Self {
        Self(Vec::new(), 0)
    }
}

impl<T> Spares<T> {
    /// The buffer that was kept last.
    pub fn take(&mut self) -> Option<T> {
        let (spare, bytes) = self.0.pop()?;
        self.1 -= bytes;
        Some(spare)
    }

    /// Keeps a buffer, or drops it at the limit.
    pub fn keep(&mut self, spare: T, heap_bytes: usize) {
        let bytes = size_of::<T>() + heap_bytes;
        if self.1 + bytes <= SPARE_BYTES {
            self.1 += bytes;
            self.0.push((spare, bytes));
        }
    }
}
