//! Passes the claims of a persistent session from one connection to the next.
//!
//! The session's cursors cannot pass a message that it got live while that is not committed, or
//! follows one that it has not got. Without the claims it would get such a message again. For a
//! restart, they are stored as [gaps](mqtt::gaps).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use daemon_mqtt_storage::base::limits::MQTT_DEFERRED_WRITE_BYTES;
use daemon_mqtt_storage::base::stall::Purpose;
use daemon_mqtt_storage::base::{refusals, stall};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::{StoredState, sessions};
use daemon_node::shard::Shard;
use mqtt::gaps::Gap;
use mqtt::live::LiveQueue;
use mqtt_mapping::partition::PartitionName;

use super::{LiveSubscriber, state};

/// By client identifier, on the shard that owns it.
pub(super) type Successors =
    RefCell<BTreeMap<Arc<str>, (LiveQueue<Arc<Deliverable>>, Reservation)>>;

/// A connection ends, and still holds its identifier.
pub(crate) fn leave(
    shard: &Rc<Shard>,
    client_id: Arc<str>,
    live: &LiveSubscriber,
    unacknowledged: &[(PartitionName, i64)],
) {
    let mut queue = live.queue.borrow().successor(unacknowledged);
    if queue.size_bytes() == 0 {
        return;
    }
    shard.send(owner_of(shard, &client_id), move |there| {
        sessions::save_gaps(there, &client_id, queue.gaps());
        let bytes = queue.size_bytes() + MQTT_DEFERRED_WRITE_BYTES;
        if let Some(memory) = stall::try_reserve(there, Purpose::Claims, bytes) {
            state(there)
                .successors
                .borrow_mut()
                .insert(client_id, (queue, memory));
        } else {
            refusals::SESSION_CLAIMS.reached(format_args!("client {client_id:?}"));
        }
    });
}

/// A session resumes, and has read nothing yet.
pub(crate) async fn take(shard: &Rc<Shard>, client_id: Arc<str>, live: &LiveSubscriber) {
    let taken = shard.call(owner_of(shard, &client_id), move |there| {
        let entry = state(there).successors.borrow_mut().remove(&client_id);
        entry.map(|(queue, _)| queue)
    });
    if let Some(queue) = taken.await {
        live.queue.replace(queue);
    }
}

/// What an offline session has got live. Some of it was committed after the client had left.
pub(crate) fn gaps(shard: &Shard, client_id: &str) -> Vec<Gap> {
    let mut successors = state(shard).successors.borrow_mut();
    successors
        .get_mut(client_id)
        .map_or_else(Vec::new, |(queue, _)| queue.gaps())
}

/// Frees the claims of sessions that have ended, or whose cursors have passed them.
pub(crate) fn sweep(shard: &Shard) {
    let store = StoredState::of(shard).sessions.store.borrow();
    state(shard)
        .successors
        .borrow_mut()
        .retain(|client_id, (queue, _)| {
            store.session(client_id).is_some_and(|session| {
                !queue.is_settled(|name, end| {
                    session
                        .cursors
                        .iter()
                        .any(|cursor| cursor.name == name && cursor.offset >= end)
                })
            })
        });
}
