//! The rate at which a shard sends existing records to replicas that lack them.
//!
//! Bytes are charged after they were read, and the next sender waits until they are paid for. New
//! replicas wait in one queue, so that a thousand of them cost one timer.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use replication::NodeId;
use storage_segments::disk::Clock;

use super::limits::{THROTTLE_CREDIT_MAX, THROTTLE_PAUSE_MAX, THROTTLE_PAUSE_MIN};
use super::shared::Shared;
use crate::host::Host;
use crate::replica::Replica;

/// The throttle of one shard.
pub(crate) struct Throttle<H: Host> {
    bytes_per_second: Cell<u64>,
    /// When all that was sent is paid for.
    due: Cell<Duration>,
    /// Counts the changes of the rate; each one ends the waits.
    generation: Cell<u64>,
    /// Leaders, each with the follower that it has records for.
    waiting: RefCell<VecDeque<(Weak<Replica<H>>, NodeId)>>,
    is_served: Cell<bool>,
}

impl<H: Host> Throttle<H> {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second: Cell::new(bytes_per_second),
            due: Cell::default(),
            generation: Cell::new(0),
            waiting: RefCell::default(),
            is_served: Cell::new(false),
        }
    }

    pub(super) fn set_rate(&self, bytes_per_second: u64) {
        if self.bytes_per_second.replace(bytes_per_second) != bytes_per_second {
            self.due.take();
            self.generation.set(self.generation.get() + 1);
        }
    }

    /// Counts bytes that are about to be sent.
    pub(crate) fn charge(&self, now: Duration, bytes: u64) {
        let micros = (bytes * 1_000_000).checked_div(self.bytes_per_second.get());
        let from = self.due.get().max(now.saturating_sub(THROTTLE_CREDIT_MAX));
        self.due
            .set(from + Duration::from_micros(micros.unwrap_or(0)));
    }

    /// Whether a sender may go on without a turn.
    pub(crate) fn is_open(&self, now: Duration) -> bool {
        self.due.get() <= now && self.waiting.borrow().is_empty()
    }

    /// Waits until what was charged before the call is paid for.
    pub(crate) async fn wait(&self, clock: &H::Clock) {
        let (due, generation) = (self.due.get(), self.generation.get());
        while clock.now() < due && self.generation.get() == generation {
            let pause = due.saturating_sub(clock.now());
            clock.sleep(pause.min(THROTTLE_PAUSE_MAX)).await;
        }
    }

    /// Queues a leader; it hears of its turn by [`Replica::handle_turn`].
    pub(crate) fn enqueue(shared: &Rc<Shared<H>>, replica: Weak<Replica<H>>, to: NodeId) {
        let throttle = &shared.throttle;
        throttle.waiting.borrow_mut().push_back((replica, to));
        if !throttle.is_served.replace(true) {
            shared.host.spawn(Box::pin(serve(Rc::clone(shared))));
        }
    }
}

/// Gives out turns until nobody waits.
async fn serve<H: Host>(shared: Rc<Shared<H>>) {
    let throttle = &shared.throttle;
    loop {
        throttle.wait(&shared.clock).await;
        let Some((replica, to)) = throttle.waiting.borrow_mut().pop_front() else {
            return throttle.is_served.set(false);
        };
        if let Some(replica) = replica.upgrade() {
            replica.handle_turn(to);
            shared.clock.sleep(THROTTLE_PAUSE_MIN).await;
        }
    }
}
