//! Stores the cursors of persistent sessions a second after they have moved.
//!
//! The sessions of a shard are stored at the same moment, so that they share a flush.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use backpressure::memory_budget::MemoryBudget;
use daemon_mqtt_storage::base::limits::MQTT_CURSOR_SAVE_INTERVAL;
use daemon_mqtt_storage::base::stall;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::sessions;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use storage_journal::flush::Urgency;

use super::Deliveries;
use crate::client::connection::MqttConnection;
use crate::client::turns::turn_count;
use crate::client::{ClientState, open};

/// The sessions of one shard that have changed.
pub(crate) struct Unsaved {
    /// A task runs while there are any.
    connections: RefCell<Vec<Weak<MqttConnection>>>,
    /// Counts the saves under way, not bytes. The others follow with the next flush.
    turns: Rc<MemoryBudget>,
}

impl Unsaved {
    pub(crate) fn new(shard: &Shard) -> Self {
        Self {
            connections: RefCell::default(),
            turns: MemoryBudget::new("turn", turn_count(shard)),
        }
    }
}

/// A message was sent, skipped or acknowledged.
pub(crate) fn schedule_save(shard: &Rc<Shard>, deliveries: &Deliveries) {
    if deliveries.is_unsaved.get() {
        return;
    }
    let connection = deliveries.connection.get().and_then(Weak::upgrade);
    let Some(connection) = connection.filter(|one| one.expiry_seconds.get() > 0) else {
        return;
    };
    deliveries.is_unsaved.set(true);
    let mut unsaved = ClientState::of(shard).unsaved.connections.borrow_mut();
    unsaved.push(Rc::downgrade(&connection));
    if unsaved.len() == 1 {
        task::spawn(save_later(Rc::clone(shard)));
    }
}

/// The log has grown. If a message holds a cursor back, the gaps after it are stored too.
pub(super) fn checkpoint(shard: &Rc<Shard>, connection: &MqttConnection) {
    let deliveries = connection.deliveries(shard);
    schedule_save(shard, &deliveries);
    if let Some(registration) = deliveries.registration.get()
        && connection.expiry_seconds.get() > 0
        && deliveries.subscriptions.borrow().open_cuts().is_empty()
    {
        let gaps = registration.gaps(&deliveries.outbound.borrow().unacknowledged());
        let client_id = connection.client_id();
        shard.send(owner_of(shard, &client_id), move |there| {
            sessions::save_gaps(there, &client_id, gaps)
        });
    }
}

async fn save_later(shard: Rc<Shard>) {
    task::sleep(MQTT_CURSOR_SAVE_INTERVAL).await;
    // The writes would only pile up.
    stall::wait_for_end(&shard).await;
    let unsaved = &ClientState::of(&shard).unsaved;
    for connection in unsaved.connections.take() {
        let turn = unsaved.turns.reserve(1).await;
        let Some(connection) = connection.upgrade() else {
            continue;
        };
        let shard = Rc::clone(&shard);
        task::spawn(async move {
            let deliveries = connection.deliveries(&shard);
            deliveries.is_unsaved.set(false);
            // After a power cut, that command would be repeated, or be reported as missed.
            let urgency = if deliveries.has_unsaved_command.get() {
                Urgency::Steady
            } else {
                Urgency::POSITION
            };
            if deliveries.outbound.borrow().unacknowledged_count() == 0 {
                deliveries.has_unsaved_command.set(false);
            }
            if !open::save_with(&shard, &connection, urgency).await {
                schedule_save(&shard, &deliveries);
            }
            drop(turn);
        });
    }
}
