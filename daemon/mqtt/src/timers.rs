//! Times at which a connection may be over: keep-alive, CONNECT, a packet that does not end.
//!
//! What it is        one task per shard and an ordered set; no timer per connection. A connection
//!                   that was heard meanwhile says when it wants to be looked at again.
//! Invariants        1. a connection has at most one time, and none when it has ended: a keep-alive
//!                   may be eighteen hours.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use node::shard::{ConnectionId, Shard};
use runtime::notify::Notify;

use super::now_ms;
use crate::MqttService;

/// Time in ms that a large packet may take while its memory is kept.
pub(super) const SLOW_PACKET_MS: u64 = 30_000;

/// Connections by the time at which they want to be looked at.
#[derive(Default)]
pub(super) struct Timers {
    due: RefCell<BTreeSet<(u64, ConnectionId)>>,
    /// The same by connection.
    times_ms: RefCell<BTreeMap<ConnectionId, u64>>,
    earlier: Notify,
}

impl Timers {
    /// Looks at a connection at `due_ms`, instead of the time that it had.
    pub(super) fn set(&self, due_ms: u64, id: ConnectionId) {
        let is_first = self.first_ms().is_none_or(|first_ms| due_ms < first_ms);
        self.remove(id);
        self.due.borrow_mut().insert((due_ms, id));
        self.times_ms.borrow_mut().insert(id, due_ms);
        if is_first {
            self.earlier.notify();
        }
    }

    /// Forgets a connection.
    pub(super) fn remove(&self, id: ConnectionId) {
        if let Some(due_ms) = self.times_ms.borrow_mut().remove(&id) {
            self.due.borrow_mut().remove(&(due_ms, id));
        }
    }

    fn first_ms(&self) -> Option<u64> {
        self.due.borrow().first().map(|(due_ms, _)| *due_ms)
    }

    fn take_due(&self, now_ms: u64) -> Option<ConnectionId> {
        let (due_ms, id) = *self.due.borrow().first()?;
        if due_ms > now_ms {
            return None;
        }
        self.remove(id);
        Some(id)
    }
}

/// Looks at connections when they are due, for ever; sleeps while there are none.
pub(super) async fn run(shard: Rc<Shard>) {
    let service = Rc::clone(shard.service::<MqttService>());
    loop {
        while let Some(id) = service.timers.take_due(now_ms(&shard)) {
            if let Some(connection) = service.connection(id) {
                connection.handle_timeout(&shard);
            }
        }
        let first_ms = service.timers.first_ms();
        let left_ms = first_ms.map(|first_ms| first_ms.saturating_sub(now_ms(&shard)).max(1));
        let left = left_ms.map(Duration::from_millis);
        service.timers.earlier.wait_at_most(left).await;
    }
}

#[cfg(test)]
mod tests {
    use super::Timers;

    #[test]
    fn a_connection_has_its_last_time_only_and_none_when_it_has_ended() {
        let timers = Timers::default();
        for (due_ms, id) in [(10, 1), (30, 1), (90, 2), (20, 2), (5, 3)] {
            timers.set(due_ms, id);
        }
        timers.remove(3);
        let taken = [19, 20, 29, 30, 99].map(|now_ms| timers.take_due(now_ms));
        assert_eq!(taken, [None, Some(2), None, Some(1), None]);
        assert!(timers.times_ms.borrow().is_empty());
    }
}
