//! The payload of a message that its socket has not taken yet.
//!
//! All connections that wait with one payload share it, and it counts once against the budget
//! `mqtt_unsent`. A payload that is in the log stays there if half of that budget is used, because
//! live messages have no other place.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_mqtt_storage::base::limits::MQTT_COPIED_BYTES_MAX;
use daemon_mqtt_storage::log::messages::{Deliverable, Tail, read_tail};
use daemon_node::shard::Shard;

use crate::client::ClientState;

/// The payloads that wait on one shard, by their address.
#[derive(Default)]
pub(crate) struct HeldPayloads(RefCell<BTreeMap<usize, Weak<Held>>>);

struct Held {
    bytes: Bytes,
    clients: Rc<ClientState>,
    _memory: Option<Reservation>,
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut all = self.clients.held_payloads.0.borrow_mut();
        all.remove(&self.bytes.as_ptr().addr());
    }
}

fn find(shard: &Shard, bytes: &Bytes) -> Option<Rc<Held>> {
    let all = ClientState::of(shard).held_payloads.0.borrow();
    all.get(&bytes.as_ptr().addr())?.upgrade()
}

/// `None` only for a payload that can stay in the log.
fn hold(shard: &Shard, bytes: &Bytes, is_in_log: bool) -> Option<Rc<Held>> {
    if let Some(held) = find(shard, bytes) {
        return Some(held);
    }
    let budget = &shard.budgets().mqtt_unsent;
    let memory = match is_in_log {
        true => Some(budget.try_reserve_leaving_half(bytes.len() as u64)?),
        false => budget.try_reserve(bytes.len() as u64),
    };
    let clients = ClientState::of(shard);
    let held = Rc::new(Held {
        bytes: bytes.clone(),
        clients: Rc::clone(clients),
        _memory: memory,
    });
    let mut all = clients.held_payloads.0.borrow_mut();
    all.insert(bytes.as_ptr().addr(), Rc::downgrade(&held));
    Some(held)
}

/// Whether a message could wait for a full socket. Otherwise it has to come from the log.
pub(crate) fn may_wait(shard: &Shard, message: &Deliverable) -> bool {
    let payload = &message.stored.message.payload;
    let budget = &shard.budgets().mqtt_unsent;
    payload.len() <= MQTT_COPIED_BYTES_MAX
        || message.in_log.is_some()
        || budget.used_bytes() + payload.len() as u64 <= budget.limit_bytes()
        || find(shard, payload).is_some()
}

/// The rest of a payload.
pub(super) struct Payload {
    held: Option<Rc<Held>>,
    in_log: Option<Tail>,
    pub(super) unsent_bytes: usize,
}

impl Payload {
    pub(super) fn new(shard: &Shard, message: &Deliverable, unsent_bytes: usize) -> Self {
        let in_memory = Some(&message.stored.message.payload).filter(|it| !it.is_empty());
        Self {
            held: in_memory.and_then(|bytes| hold(shard, bytes, message.in_log.is_some())),
            in_log: message.in_log,
            unsent_bytes,
        }
    }

    /// The unsent bytes, which must not be kept across a wait. `None` if they have left the log.
    pub(super) async fn read(&mut self, shard: &Rc<Shard>) -> Option<Bytes> {
        let whole = if let Some(held) = &self.held {
            held.bytes.clone()
        } else {
            let _admission = ClientState::of(shard).log_readers.reserve(1).await;
            let whole = Box::pin(read_tail(shard, self.in_log?)).await?;
            self.held = hold(shard, &whole, true);
            whole
        };
        Some(whole.slice(whole.len().checked_sub(self.unsent_bytes)?..))
    }
}
