//! Buffers that are kept for reuse.

use crate::base::limits::MQTT_SPARE_BYTES;

/// Empty buffers with their sizes, up to [`MQTT_SPARE_BYTES`] in all.
pub(crate) struct Spares<T>(Vec<(T, usize)>, usize);

impl<T> Default for Spares<T> {
    fn default() -> Self {
        Self(Vec::new(), 0)
    }
}

impl<T> Spares<T> {
    pub(crate) fn take(&mut self) -> Option<T> {
        let (spare, bytes) = self.0.pop()?;
        self.1 -= bytes;
        Some(spare)
    }

    pub(crate) fn keep(&mut self, spare: T, heap_bytes: usize) {
        let bytes = size_of::<T>() + heap_bytes;
        if self.1 + bytes <= MQTT_SPARE_BYTES {
            self.1 += bytes;
            self.0.push((spare, bytes));
        }
    }
}
