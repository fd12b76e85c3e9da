//! Waiting for all tasks that are under way.

use std::cell::Cell;

use runtime::notify::Notify;

/// Counts what is under way.
#[derive(Default)]
pub(super) struct UnderWay {
    count: Cell<usize>,
    changed: Notify,
}

impl UnderWay {
    pub(super) fn begin(&self) {
        self.count.set(self.count.get() + 1);
    }

    pub(super) fn end(&self) {
        self.count.set(self.count.get() - 1);
        if self.is_idle() {
            self.changed.notify();
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.count.get() == 0
    }

    /// Waits until nothing is.
    pub(super) async fn ended(&self) {
        self.changed.until(|| self.count.get() == 0).await;
    }
}
