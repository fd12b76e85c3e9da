//! Keeps work that grows with the site, such as an operator's requests, from delaying clients.
//!
//! Invariants        1. all tasks that call [`Shard::yield_if_due`] share one time slice in each
//!                      turn of the shard's event loop, and get the slices in order.
//!                   2. a result of [`Coalesced::run`] is from work that began after the call.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Instant;

use backpressure::memory_budget::MemoryBudget;
use daemon_node_base::limits::TIME_SLICE;

use super::Shard;

/// The time slice of a shard, and the tasks that wait for the next ones.
pub(super) struct TimeSlice {
    queue: Rc<MemoryBudget>,
    ends_at: Cell<Instant>,
}

impl Default for TimeSlice {
    fn default() -> Self {
        Self {
            queue: MemoryBudget::new("time slice", 1),
            ends_at: Cell::new(Instant::now()),
        }
    }
}

impl Shard {
    /// Lets the shard serve its clients if the time slice is over. Long work calls this before each
    /// of its steps, and must then expect that any state of the shard has changed.
    pub async fn yield_if_due(&self) {
        let slice = &self.time_slice;
        if Instant::now() >= slice.ends_at.get() {
            let _first = slice.queue.reserve(1).await;
            self.yield_now().await;
            slice.ends_at.set(Instant::now() + TIME_SLICE);
        }
    }
}

/// Work that runs once for all the tasks that want it at about the same time.
pub(crate) struct Coalesced<T> {
    queue: Rc<MemoryBudget>,
    started_count: Cell<u64>,
    /// The number of the last completed run, and its result.
    last: RefCell<Option<(u64, T)>>,
}

impl<T> Default for Coalesced<T> {
    fn default() -> Self {
        Self {
            queue: MemoryBudget::new("coalesced work", 1),
            started_count: Cell::new(0),
            last: RefCell::new(None),
        }
    }
}

impl<T: Clone> Coalesced<T> {
    /// Returns the result of `work`, or of the same work of another task.
    pub(crate) async fn run(&self, shard: &Shard, work: impl Future<Output = T>) -> T {
        let outdated = self.started_count.get();
        let _first = self.queue.reserve(1).await;
        let last = self.last.borrow().clone();
        if let Some((_, result)) = last.filter(|(number, _)| *number > outdated) {
            return result;
        }
        // The other tasks of this turn can still join.
        shard.yield_now().await;
        let number = self.started_count.get() + 1;
        self.started_count.set(number);
        let result = work.await;
        self.last.replace(Some((number, result.clone())));
        result
    }
}
