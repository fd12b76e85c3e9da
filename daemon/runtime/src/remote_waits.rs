//! Readers of other shards that wait for partitions of this one.
//!
//! What it is        one wait for each reader. A fetch that is answered does not say so here, which
//!                   would be a message for each; the next one of its connection ends its wait.
//! Invariant         a reader leaves one wait at most, and none when it has gone.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::notify::Notify;
use crate::task;

/// Wakes one fetch that waits for records of any of its partitions.
#[derive(Debug, Default)]
pub struct ReadSignal {
    raised: Cell<bool>,
    notify: Notify,
}

impl ReadSignal {
    /// A signal that is not raised.
    pub fn new() -> Rc<Self> {
        Rc::default()
    }

    /// Raises the signal; once raised it stays so.
    pub fn signal(&self) {
        self.raised.set(true);
        self.notify.notify();
    }

    /// Whether there is news.
    pub fn is_raised(&self) -> bool {
        self.raised.get()
    }

    /// Waits until the signal is raised.
    pub async fn raised(&self) {
        while !self.raised.get() {
            self.notify.wait().await;
        }
    }
}

/// A reader: its shard, and its number there.
pub type Waiter = (u16, u64);

/// The waits on one shard.
#[derive(Default)]
pub struct RemoteWaits(RefCell<BTreeMap<Waiter, Rc<ReadSignal>>>);

impl RemoteWaits {
    /// Begins a wait, and ends the one before. Partitions are to raise the signal.
    pub fn begin(&self, waiter: Waiter) -> Rc<ReadSignal> {
        self.cancel(waiter);
        let signal = ReadSignal::new();
        self.0.borrow_mut().insert(waiter, Rc::clone(&signal));
        signal
    }

    /// Ends the wait of a reader, if it has one.
    pub fn cancel(&self, waiter: Waiter) {
        let signal = self.0.borrow_mut().remove(&waiter);
        if let Some(signal) = signal {
            signal.signal();
        }
    }

    /// Waits until the signal of a wait is raised, or `left` is over; returns whether it is.
    pub async fn finish(&self, waiter: Waiter, signal: Rc<ReadSignal>, left: Duration) -> bool {
        let is_raised = task::timeout(left, signal.raised()).await.is_ok();
        self.end(waiter, &signal);
        is_raised
    }

    /// Forgets a wait that is over, unless the next one has begun.
    fn end(&self, waiter: Waiter, signal: &Rc<ReadSignal>) {
        let mut waits = self.0.borrow_mut();
        if waits
            .get(&waiter)
            .is_some_and(|last| Rc::ptr_eq(last, signal))
        {
            waits.remove(&waiter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RemoteWaits;

    #[test]
    fn the_next_wait_of_a_connection_ends_the_one_before_and_no_other() {
        let waits = RemoteWaits::default();
        let (first, other) = (waits.begin((0, 7)), waits.begin((1, 7)));
        let second = waits.begin((0, 7));
        let raised = [&first, &other, &second].map(|signal| signal.is_raised());
        assert_eq!(raised, [true, false, false]);
        waits.end((0, 7), &first);
        assert_eq!(waits.0.borrow().len(), 2, "the second one is still there");
        waits.end((0, 7), &second);
        waits.end((1, 7), &other);
        assert!(waits.0.borrow().is_empty());
    }
}
