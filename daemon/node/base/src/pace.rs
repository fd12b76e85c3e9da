//! Work that never waits takes turns with everything else on its shard.
//!
//! What it is        a queue in front of such work. The runtime runs all tasks that are ready
//!                   before it looks at sockets, disk and timers: a hundred subscribers with a
//!                   backlog would keep it from them for seconds.
//! What it is not    a limit of a rate: where nothing else is to do the work goes on at once.

use std::cell::Cell;
use std::rc::Rc;

use backpressure::memory_budget::MemoryBudget;

/// The queue for one kind of work, which has its own unit.
#[derive(Debug)]
pub struct Pace {
    /// Who has this is the first in the queue.
    first: Rc<MemoryBudget>,
    /// What was let through since the others had their turn.
    work: Cell<u64>,
    work_per_turn: u64,
}

impl Pace {
    /// An empty queue.
    pub(crate) fn new(work_per_turn: u64) -> Self {
        Self {
            first: MemoryBudget::new("pace", 1),
            work: Cell::new(0),
            work_per_turn,
        }
    }

    /// Waits until so much may be done, in one piece. Waits for no client. `pause` is awaited when
    /// the other tasks of the shard are due.
    pub async fn admit(&self, pause: impl Future<Output = ()>, work: u64) {
        let _first = self.first.reserve(1).await;
        if self.work.get() >= self.work_per_turn {
            pause.await;
            self.work.set(0);
        }
        self.work.set(self.work.get().saturating_add(work));
    }
}
