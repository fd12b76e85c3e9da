//! Waiting for all tasks that are under way.

use std::cell::Cell;

use runtime::notify::Notify;

/// Counts what is under way.
#[derive(Default)]
pub(crate) struct UnderWay {
    count: Cell<usize>,
    changed: Notify,
}

impl UnderWay {
    pub(crate) fn begin(&self) {
        self.count.set(self.count.get() + 1);
    }

    pub(crate) fn end(&self) {
        self.count.set(self.count.get() - 1);
        if self.is_idle() {
            self.changed.notify();
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.count.get() == 0
    }

    /// Waits until nothing is.
    pub(crate) async fn ended(&self) {
        self.changed.until(|| self.count.get() == 0).await;
    }
}
