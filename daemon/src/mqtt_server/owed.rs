//! Retained messages to a subscriber.
//!
//! What it is        how far a connection is in what is retained for its new filters, and the task
//!                   that sends it, filter by filter and in the order of topics.
//! What it is not    a list of messages: they stay in the index, which is asked for the next one
//!                   when the client can take it. A subscriber that takes nothing holds nothing.
//! Invariants        1. what is retained for a topic is sent before the messages that follow it
//!                      there. 2. what is published behind the subscription comes from the log
//!                      alone. 3. where the session goes on never passes a message that was not
//!                      acknowledged.
//! Source            MQTT 5.0 §3.3.1.3.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mqtt::encode::Delivery;
use mqtt::filter::matches;
use mqtt::message::Qos;
use mqtt::record::StoredMessage;
use mqtt::session::{PartitionName, Subscription};
use node::shard::Shard;
use runtime::notify::Notify;

use super::connection::MqttConnection;
use super::deliver::{Deliveries, send, wait_for_room};
use super::retained::{self, Missing};
use crate::mqtt_server::limits::MQTT_RETAINED_AT_ONCE;

/// The name under which retained messages are in flight: no partition's.
pub(super) const RETAINED: PartitionName = PartitionName {
    topic_id: [0; 16],
    partition: -1,
};

/// What a connection still owes its client of what is retained.
#[derive(Default)]
pub(super) struct Owed {
    /// What is to be sent, by filter.
    missing: RefCell<BTreeMap<Arc<str>, Missing>>,
    /// Messages that are not acknowledged, by packet identifier.
    in_flight: RefCell<BTreeMap<u16, Sent>>,
    /// New filters are being looked up: what is published meanwhile comes behind that.
    is_looking_up: Cell<bool>,
    is_sending: Cell<bool>,
    /// The task that sends waits here for the window.
    pub(super) room: Notify,
}

/// A message on its way to the client.
struct Sent {
    filter: Arc<str>,
    topic: Arc<str>,
}

impl Owed {
    /// What a session owes; nothing is sent before it is looked up again.
    pub(super) fn new(kept: &[(String, String)]) -> Self {
        let missing = kept.iter().map(|(filter, from)| {
            let from = from.as_str().into();
            (filter.as_str().into(), Missing { from, until: 0 })
        });
        Self {
            missing: RefCell::new(missing.collect()),
            is_looking_up: Cell::new(!kept.is_empty()),
            ..Self::default()
        }
    }

    /// What is to be kept: filters, each with the first topic that the client may not have.
    pub(super) fn snapshot(&self) -> Vec<(String, String)> {
        let (missing, in_flight) = (self.missing.borrow(), self.in_flight.borrow());
        let missing = missing.iter();
        let mut kept: BTreeMap<&str, &str> = missing
            .map(|(filter, one)| (&**filter, &*one.from))
            .collect();
        for sent in in_flight.values() {
            let from = kept.entry(&sent.filter).or_insert(&sent.topic);
            *from = (*from).min(&sent.topic);
        }
        let kept = kept.into_iter();
        kept.map(|(filter, from)| (filter.to_owned(), from.to_owned()))
            .collect()
    }

    /// Looks up what is retained for a filter, from a topic on, until [`start`] sends it.
    pub(super) async fn look_up(&self, shard: &Rc<Shard>, filter: &Arc<str>, from: &str) {
        self.is_looking_up.set(true);
        let until = retained::last_change(shard, Arc::clone(filter)).await;
        let mut missing = self.missing.borrow_mut();
        match until {
            Some(until) => {
                let from = from.into();
                missing.insert(Arc::clone(filter), Missing { from, until });
            }
            None => drop(missing.remove(filter)),
        }
    }

    /// The subscription to a filter is gone.
    pub(super) fn handle_dropped(&self, filter: &str) {
        self.missing.borrow_mut().remove(filter);
        let mut in_flight = self.in_flight.borrow_mut();
        in_flight.retain(|_, sent| *sent.filter != *filter);
    }

    /// The client has a message; it may be a retained one.
    pub(super) fn handle_acknowledged(&self, packet_id: u16) {
        self.in_flight.borrow_mut().remove(&packet_id);
    }

    /// Whether something that is retained for a topic is still to be sent.
    pub(super) async fn has(&self, shard: &Rc<Shard>, topic: &Arc<str>) -> bool {
        if self.is_looking_up.get() {
            return true;
        }
        let until = {
            let missing = self.missing.borrow();
            let of_topic = missing
                .iter()
                .filter(|(filter, one)| *one.from <= **topic && matches(filter, topic));
            of_topic.map(|(_, one)| one.until).max()
        };
        match until {
            Some(until) => retained::has(shard, Arc::clone(topic), until).await,
            None => false,
        }
    }

    /// The filter whose turn it is.
    fn first(&self) -> Option<(Arc<str>, Missing)> {
        let missing = self.missing.borrow();
        let first = missing.first_key_value();
        first.map(|(filter, one)| (Arc::clone(filter), one.clone()))
    }

    /// The client has, or does not want, what is retained for a filter up to a topic.
    fn pass(&self, filter: &str, topic: &str) {
        if let Some(one) = self.missing.borrow_mut().get_mut(filter) {
            // The next name in the order of the index: none holds a NUL.
            one.from = format!("{topic}\0").into();
        }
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
    if owed.missing.borrow().is_empty() || owed.is_sending.replace(true) {
        return;
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    drop(monoio::spawn(async move {
        send_all(&shard, &connection, &deliveries).await;
        deliveries.owed.is_sending.set(false);
        // Later messages of the same topics may wait for it.
        deliveries.give_room();
    }));
}

/// Returns when all is sent, or the connection has ended.
async fn send_all(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, deliveries: &Rc<Deliveries>) {
    let owed = &deliveries.owed;
    for count in 1_usize.. {
        if count.is_multiple_of(MQTT_RETAINED_AT_ONCE) {
            // One that takes everything at once keeps nobody waiting.
            monoio::time::sleep(Duration::from_millis(1)).await;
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
            owed.handle_dropped(&filter);
            continue;
        };
        let needs_window = subscription.quality() != Qos::AtMostOnce;
        wait_for_room(connection, deliveries, (&owed.room, needs_window)).await;
        let found = retained::next(shard, Arc::clone(&filter), missing.clone()).await;
        let is_changed = owed.is_looking_up.get() || owed.first() != Some((filter, missing));
        if is_changed || !deliveries.has_room(connection, needs_window) {
            continue;
        }
        match found {
            Some(stored) => send_one(shard, connection, deliveries, (&subscription, &stored)),
            None => drop(owed.missing.borrow_mut().remove(&*subscription.filter)),
        }
    }
}

fn send_one(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Deliveries,
    (subscription, stored): (&Subscription, &StoredMessage),
) {
    let (owed, topic) = (&deliveries.owed, &stored.message.topic);
    let is_own = stored.client_id.as_deref() == Some(&*connection.client_id());
    let expiry = stored.expiry_left(shard.wall_clock_ms());
    if let (false, Ok(expiry_seconds)) = (subscription.no_local && is_own, expiry) {
        let qos = subscription.quality().min(stored.message.qos);
        let mut packet_id = 0;
        if qos != Qos::AtMostOnce {
            packet_id = deliveries.next_packet_id(RETAINED, stored.timestamp_ms);
            let sent = Sent {
                filter: subscription.filter.as_str().into(),
                topic: Arc::clone(topic),
            };
            owed.in_flight.borrow_mut().insert(packet_id, sent);
        }
        let delivery = Delivery {
            qos,
            packet_id,
            dup: false,
            retain: true,
            identifiers: subscription.identifier.into_iter().collect(),
            expiry_seconds,
        };
        send(shard, connection, deliveries, stored, &delivery);
    }
    owed.pass(&subscription.filter, topic);
}
