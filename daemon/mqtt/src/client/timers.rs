//! Times at which a connection may be over: keep-alive, CONNECT, a packet that does not end.
//!
//! What it is        one task per shard and an ordered set; no timer per connection. A connection
//!                   that was heard meanwhile says when it wants to be looked at again.
//! Invariants        1. a connection has at most one time, and none when it has ended: a keep-alive
//!                   may be eighteen hours.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use daemon_mqtt_storage::base::now_ms;
use daemon_node::shard::{ConnectionId, Shard};
use daemon_runtime::notify::Notify;
use mqtt::deadlines::Deadlines;

use crate::client::ClientState;

/// Time in ms that a large packet may take while its memory is kept.
pub(crate) const SLOW_PACKET_MS: u64 = 30_000;

/// Connections by the time at which they want to be looked at.
#[derive(Default)]
pub(crate) struct Timers {
    deadlines: RefCell<Deadlines>,
    earlier: Notify,
}

impl Timers {
    /// Looks at a connection at `due_ms`, instead of the time that it had.
    pub(crate) fn set(&self, due_ms: u64, id: ConnectionId) {
        if self.deadlines.borrow_mut().set(due_ms, id) {
            self.earlier.notify();
        }
    }

    /// Forgets a connection.
    pub(crate) fn remove(&self, id: ConnectionId) {
        self.deadlines.borrow_mut().remove(id);
    }

    fn take_due(&self, now_ms: u64) -> Option<ConnectionId> {
        self.deadlines.borrow_mut().poll_due(now_ms)
    }
}

/// Looks at connections when they are due, for ever; sleeps while there are none.
pub(crate) async fn run(shard: Rc<Shard>) {
    let clients = Rc::clone(ClientState::of(&shard));
    loop {
        while let Some(id) = clients.timers.take_due(now_ms(&shard)) {
            if let Some(connection) = clients.connection(id) {
                connection.handle_timeout(&shard);
            }
        }
        let first_ms = clients.timers.deadlines.borrow().first_ms();
        let left_ms = first_ms.map(|first_ms| first_ms.saturating_sub(now_ms(&shard)).max(1));
        let left = left_ms.map(Duration::from_millis);
        clients.timers.earlier.wait_at_most(left).await;
    }
}
