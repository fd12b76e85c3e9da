//! Sends a subscriber its retained messages, filter by filter and in the order of topics.
//!
//! The position is a [`Backlog`]. The index is asked for the next message when the client can take
//! it. What is published after the subscription comes from the topic's partition alone.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mqtt::encode::Delivery;
use mqtt::message::Qos;
use mqtt::retained::{Backlog, Missing};
use mqtt::session::{PartitionName, Subscription};
use node::shard::Shard;
use runtime::notify::Notify;
use runtime::task;

use super::connection::MqttConnection;
use super::deliver::{Deliveries, schedule_save, send, wait_for_room};
use super::limits::MQTT_RETAINED_AT_ONCE;
use super::messages::Deliverable;
use super::retained;

/// The retained messages that a connection still has to send.
#[derive(Default)]
pub(super) struct Owed {
    pub(super) backlog: RefCell<Backlog>,
    /// New filters are being looked up: live messages wait for that.
    is_looking_up: Cell<bool>,
    is_sending: Cell<bool>,
    /// The task that sends waits here for the window.
    pub(super) room: Notify,
}

impl Owed {
    /// The backlog of a stored session; nothing is sent before it is looked up again.
    pub(super) fn new(saved: &[(String, String)]) -> Self {
        Self {
            backlog: RefCell::new(Backlog::resume(saved)),
            is_looking_up: Cell::new(!saved.is_empty()),
            ..Self::default()
        }
    }

    /// Looks up what is retained for a filter, from a topic on, until [`start`] sends it.
    pub(super) async fn look_up(&self, shard: &Rc<Shard>, filter: &Arc<str>, from: &str) {
        self.is_looking_up.set(true);
        let end = retained::end_for(shard, Arc::clone(filter)).await;
        let missing = end.map(|end| Missing {
            from: from.into(),
            end,
        });
        self.backlog.borrow_mut().set(filter, missing);
    }

    /// False if [`Owed::has`] is known to be false without asking the index.
    pub(super) fn may_have(&self, topic: &str) -> bool {
        self.is_looking_up.get() || self.backlog.borrow().end_for(topic).is_some()
    }

    /// Whether the retained message of a topic is still to be sent.
    pub(super) async fn has(&self, shard: &Rc<Shard>, topic: &Arc<str>) -> bool {
        if self.is_looking_up.get() {
            return true;
        }
        let end = self.backlog.borrow().end_for(topic);
        match end {
            Some(end) => retained::has(shard, Arc::clone(topic), end).await,
            None => false,
        }
    }

    fn first(&self) -> Option<(Arc<str>, Missing)> {
        self.backlog.borrow().first()
    }
}

/// Sends what was looked up, in a task of its own: the client must be heard meanwhile, since its
/// acknowledgements make room.
pub(super) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
) {
    let owed = &deliveries.owed;
    owed.is_looking_up.set(false);
    deliveries.give_room();
    if owed.first().is_none() || owed.is_sending.replace(true) {
        return;
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    task::spawn(async move {
        send_all(&shard, &connection, &deliveries).await;
        deliveries.owed.is_sending.set(false);
        schedule_save(&shard, &deliveries);
        // Later messages of the same topics may wait for it.
        deliveries.give_room();
    });
}

/// Returns when all is sent, or the connection has ended.
async fn send_all(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, deliveries: &Rc<Deliveries>) {
    let owed = &deliveries.owed;
    for count in 1_usize.. {
        if count.is_multiple_of(MQTT_RETAINED_AT_ONCE) {
            // One that takes everything at once keeps nobody waiting.
            task::sleep(Duration::from_millis(1)).await;
        }
        if deliveries.has_ended() {
            return;
        }
        if owed.is_looking_up.get() {
            // What is new comes behind its SUBACK.
            owed.room.wait().await;
            continue;
        }
        let Some((filter, missing)) = owed.first() else {
            return;
        };
        let Some(subscription) = deliveries.subscription(&filter) else {
            owed.backlog.borrow_mut().handle_unsubscribed(&filter);
            continue;
        };
        let needs_window = subscription.quality() != Qos::AtMostOnce;
        wait_for_room(connection, deliveries, (&owed.room, needs_window)).await;
        let found = match retained::next(shard, Arc::clone(&filter), missing.clone()).await {
            Some(located) => Some((
                Arc::clone(&located.topic),
                retained::read(shard, located).await,
            )),
            None => None,
        };
        let is_changed =
            owed.is_looking_up.get() || owed.first() != Some((Arc::clone(&filter), missing));
        if is_changed || !deliveries.has_room(connection, needs_window) {
            continue;
        }
        let Some((topic, message)) = found else {
            owed.backlog.borrow_mut().set(&filter, None);
            deliveries.give_room();
            continue;
        };
        let begun = message.and_then(|message| {
            Some((
                begin(shard, connection, deliveries, (&subscription, &message))?,
                message,
            ))
        });
        let packet_id = begun.as_ref().and_then(|((_, packet_id), _)| *packet_id);
        owed.backlog
            .borrow_mut()
            .handle_sent(&filter, &topic, packet_id);
        if let Some(((delivery, _), message)) = begun {
            send(shard, connection, deliveries, message, delivery);
        }
    }
}

/// The delivery of a retained message and its packet identifier; `None` if it is skipped.
fn begin(
    shard: &Shard,
    connection: &MqttConnection,
    deliveries: &Deliveries,
    (subscription, message): (&Subscription, &Deliverable),
) -> Option<(Delivery, Option<u16>)> {
    let stored = &message.stored;
    if subscription.no_local && stored.client_id.as_deref() == Some(&*connection.client_id()) {
        return None;
    }
    if !connection.may_receive(shard, &stored.message.topic) {
        return None;
    }
    let mut delivery = Delivery {
        retain: true,
        identifiers: subscription.identifier.into_iter().collect(),
        expiry_seconds: stored.expiry_left(shard.expiry_clock()).ok()?,
        ..Delivery::default()
    };
    let qos = subscription.quality().min(stored.message.qos);
    let packet_id = deliveries.begin(&mut delivery, qos, (PartitionName::RETAINED, 0));
    Some((delivery, packet_id))
}
