//! Takes the mutexes that shards share, and counts that.
//!
//! None of them may be on the path of a record. `sluice_shard_locks_total` shows it, and tests
//! check that the count does not grow with the traffic.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, PoisonError};

thread_local! {
    static TAKEN: Cell<u64> = const { Cell::new(0) };
}

/// Locks a mutex, also one that a panic has poisoned.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    TAKEN.set(TAKEN.get() + 1);
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How often this thread has called [`lock`].
pub(crate) fn taken_count() -> u64 {
    TAKEN.get()
}
