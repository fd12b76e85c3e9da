//! An order of tasks of one connection: each waits for the one before it.

use std::cell::RefCell;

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
