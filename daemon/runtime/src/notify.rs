//! Wake-ups between the tasks of one shard: [`Changes`] with the shard's timer.

use std::cell::Cell;
use std::ops::Deref;
use std::time::Duration;

use storage_segments::notify::Changes;

use crate::task;

/// Wakes tasks of the same thread.
#[derive(Debug, Default)]
pub struct Notify(Changes);

impl Deref for Notify {
    type Target = Changes;

    fn deref(&self) -> &Changes {
        &self.0
    }
}

impl Notify {
    /// As [`Changes::wait`], until `left` is over at the latest; `None` has no end.
    pub async fn wait_at_most(&self, left: Option<Duration>) {
        match left {
            None => self.wait().await,
            Some(left) => task::select! {
                () = task::sleep(left) => {}
                () = self.wait() => {}
            },
        }
    }
}

/// A step that is taken once: who waits goes on then, and who comes later does not wait.
#[derive(Debug, Default)]
pub struct Step {
    is_taken: Cell<bool>,
    taken: Changes,
}

impl Step {
    /// The step is taken.
    pub fn take(&self) {
        self.is_taken.set(true);
        self.taken.notify();
    }

    /// Whether the step is taken.
    pub fn is_taken(&self) -> bool {
        self.is_taken.get()
    }

    /// Waits until the step is taken.
    pub async fn taken(&self) {
        self.taken.until(|| self.is_taken.get()).await;
    }
}
