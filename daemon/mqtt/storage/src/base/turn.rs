//! Waiting for all tasks that are under way.

use std::cell::Cell;

use daemon_runtime::notify::Notify;

/// Counts what is under way.
#[derive(Default)]
pub struct UnderWay {
    count: Cell<usize>,
    changed: Notify,
}

impl UnderWay {
    /// Counts an operation that begins.
    #[inline]
    pub fn begin(&self) {
        self.count.set(self.count.get() + 1);
    }

    /// One of them has ended.
    #[inline]
    pub fn end(&self) {
        self.count.set(self.count.get() - 1);
        if self.is_idle() {
            self.changed.notify();
        }
    }

    /// Whether all have ended.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.count.get() == 0
    }

    /// Waits until nothing is.
    pub async fn ended(&self) {
        self.changed.until(|| self.count.get() == 0).await;
    }
}
