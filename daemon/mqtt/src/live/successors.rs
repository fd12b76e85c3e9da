//! Passes the claims of a persistent session from one connection to the next.
//!
//! While the disk stalls, the session's cursors cannot pass the commands that it has got. Without
//! the claims it would get them all again with each reconnect.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use mqtt::live::{LiveQueue, MessageId};
use node::shard::Shard;
use runtime::memory_budget::Reservation;

use super::stall::{self, Purpose};
use super::{LiveSubscriber, state};
use crate::limits::MQTT_DEFERRED_WRITE_BYTES;
use crate::messages::Deliverable;
use crate::registry::owner_of;

/// By client identifier, on the shard that owns it.
pub(super) type Successors =
    RefCell<BTreeMap<Arc<str>, (LiveQueue<Arc<Deliverable>>, Reservation)>>;

/// A connection ends, and still holds its identifier.
pub(crate) fn leave(
    shard: &Rc<Shard>,
    client_id: Arc<str>,
    live: &LiveSubscriber,
    unacknowledged: &BTreeSet<MessageId>,
) {
    let queue = live.queue.borrow().successor(unacknowledged);
    if queue.size_bytes() == 0 || !stall::is_watched(shard) {
        return;
    }
    shard.send(owner_of(shard, &client_id), move |there| {
        let bytes = queue.size_bytes() + MQTT_DEFERRED_WRITE_BYTES;
        if let Some(memory) = stall::try_reserve(there, Purpose::Sessions, bytes) {
            state(there)
                .successors
                .borrow_mut()
                .insert(client_id, (queue, memory));
        }
    });
}

/// A session resumes, and has read nothing yet.
pub(crate) async fn take(shard: &Rc<Shard>, client_id: Arc<str>, live: &LiveSubscriber) {
    if !stall::is_watched(shard) {
        return;
    }
    let taken = shard.call(owner_of(shard, &client_id), move |there| {
        let entry = state(there).successors.borrow_mut().remove(&client_id);
        entry.map(|(queue, _)| queue)
    });
    if let Some(queue) = taken.await {
        live.queue.replace(queue);
    }
}

/// Frees the claims of earlier stalls, whose clients have not returned.
pub(super) fn remove_settled(shard: &Shard) {
    let mut successors = state(shard).successors.borrow_mut();
    successors.retain(|_, (queue, _)| !queue.is_settled(|_, _| true));
}
