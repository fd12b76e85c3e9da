//! Ordering between tasks: waiting for the previous one, or for all that are under way.

use std::cell::{Cell, RefCell};

use runtime::notify::Notify;
use runtime::promise::{Fulfil, Promise, promise};

/// The place of a task behind the one before it; whoever is behind it goes on when this is gone.
pub(super) struct Turn {
    before: Option<Promise<()>>,
    passed: Option<Fulfil<()>>,
}

impl Turn {
    /// Takes the place behind the last one.
    pub(super) fn behind(last: &RefCell<Option<Promise<()>>>) -> Self {
        let (passed, gone) = promise();
        Self {
            before: last.replace(Some(gone)),
            passed: Some(passed),
        }
    }

    /// Waits until the one before is gone.
    pub(super) async fn come(&mut self) {
        if let Some(before) = self.before.take() {
            before.await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(passed) = self.passed.take() {
            passed.fulfil(());
        }
    }
}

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
        self.changed.notify();
    }

    /// Waits until nothing is.
    pub(super) async fn ended(&self) {
        self.changed.until(|| self.count.get() == 0).await;
    }
}
