//! The last step of a delivery: writing PUBLISH and PUBREL to the connection.
//!
//! For a persistent session, a PUBLISH with QoS 2 and a PUBREL wait here until the send window is
//! committed (see [`mqtt::outbound`]). Later packets queue after them, and one commit covers all.
//! The further copies of a message wait here too, if one of them has filled the socket.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_mqtt_storage::base::limits::{
    MQTT_COALESCED_BYTES_MAX, MQTT_COPIED_BYTES_MAX, MQTT_HELD_BYTES_MAX,
};
use daemon_mqtt_storage::base::{BaseState, refusals};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_mqtt_storage::state::sessions;
use daemon_node::cadence::PumpCadence;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt_wire::encode::Delivery;
use mqtt_wire::message::{Message, Qos};
use mqtt_wire::reason::ReasonCode;

use super::{Deliveries, quota};
use crate::client::connection::MqttConnection;

/// The packets that are not written yet.
#[derive(Default)]
pub(super) struct Outbox {
    /// Inside [`coalesce`], the bytes that are encoded and not written.
    coalesced_bytes: Cell<Option<usize>>,
    held: OnceCell<Box<Held>>,
}

/// Packets that wait for a commit or for the socket.
#[derive(Default)]
struct Held {
    queue: RefCell<Vec<Packet>>,
    /// Bytes of the messages that are not written yet.
    bytes: Cell<usize>,
    /// Covers them while further ones may be added.
    memory: RefCell<Option<Reservation>>,
    is_draining: Cell<bool>,
    cadence: PumpCadence,
}

enum Packet {
    Publish(Arc<Deliverable>, Delivery),
    Pubrel(u16),
}

impl Outbox {
    /// Whether another message may be added.
    pub(super) fn has_capacity(&self) -> bool {
        self.held.get().is_none_or(|held| held.has_capacity())
    }

    fn held(&self) -> &Held {
        self.held.get_or_init(Box::default)
    }
}

impl Held {
    fn has_capacity(&self) -> bool {
        let bytes_max = match *self.memory.borrow() {
            Some(_) => MQTT_HELD_BYTES_MAX,
            None => MQTT_COPIED_BYTES_MAX,
        };
        self.bytes.get() < bytes_max
    }

    fn set_bytes(&self, shard: &Shard, bytes: usize) {
        self.bytes.set(bytes);
        self.memory.take();
        if bytes >= MQTT_COPIED_BYTES_MAX {
            let budget = &shard.budgets().mqtt_unsent;
            self.memory
                .replace(budget.try_reserve_leaving_half(bytes as u64));
        }
    }
}

impl Packet {
    fn needs_commit(&self, connection: &MqttConnection) -> bool {
        let is_exact = match self {
            Self::Publish(_, delivery) => delivery.qos == Qos::ExactlyOnce,
            Self::Pubrel(_) => true,
        };
        is_exact && connection.expiry_seconds.get() > 0
    }

    fn size_bytes(&self) -> usize {
        match self {
            Self::Publish(message, _) => message.stored.size_bytes(),
            Self::Pubrel(_) => 0,
        }
    }
}

/// Sends a copy of a message. Only directly after [`Deliveries::has_room`] said yes, or after the
/// previous copy.
pub(crate) fn send(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    mut message: Arc<Deliverable>,
    delivery: Delivery,
) {
    let tail_bytes = message.tail().map_or(0, |tail| tail.bytes);
    let bytes = message.stored.content_bytes() + tail_bytes;
    quota::charge(shard, connection, deliveries, bytes);
    if connection.sender.is_behind() {
        leave_payload_in_log(&mut message);
    }
    submit(
        shard,
        connection,
        deliveries,
        Packet::Publish(message, delivery),
    );
}

/// A copy may wait for a stalled client, so its payload is read again when its turn comes. That of
/// a live message is within the budget, because the socket's task holds it.
fn leave_payload_in_log(message: &mut Arc<Deliverable>) {
    if message.in_log.is_some() && message.stored.message.payload.len() > MQTT_COPIED_BYTES_MAX {
        Arc::make_mut(message).stored.message.payload = Bytes::new();
    }
}

/// Joins the small messages that `send_many` sends into few writes.
pub(crate) fn coalesce<T>(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    deliveries: &Deliveries,
    send_many: impl FnOnce() -> T,
) -> T {
    deliveries.outbox.coalesced_bytes.set(Some(0));
    let result = send_many();
    deliveries.outbox.coalesced_bytes.set(None);
    connection.flush(shard);
    result
}

/// Sends PUBREL for these identifiers.
pub(crate) fn release(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    packet_ids: &[u16],
) {
    for packet_id in packet_ids {
        submit(shard, connection, deliveries, Packet::Pubrel(*packet_id));
    }
}

fn submit(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    packet: Packet,
) {
    let held = deliveries.outbox.held.get();
    let needs_socket = matches!(packet, Packet::Publish(..)) && connection.sender.is_behind();
    let is_draining = held.is_some_and(|it| it.is_draining.get());
    if !packet.needs_commit(connection) && !needs_socket && !is_draining {
        return write(shard, connection, deliveries, &packet);
    }
    let held = deliveries.outbox.held();
    held.set_bytes(shard, held.bytes.get() + packet.size_bytes());
    held.queue.borrow_mut().push(packet);
    if held.is_draining.replace(true) {
        return;
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    task::spawn_unboxed(async move {
        drain(&shard, &connection, &deliveries).await;
        deliveries.outbox.held().is_draining.set(false);
    });
}

async fn drain(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, deliveries: &Deliveries) {
    let held = deliveries.outbox.held();
    loop {
        let packets = held.queue.take();
        // After the end of the connection the session may belong to the next one.
        if packets.is_empty() || deliveries.has_ended() {
            return;
        }
        if packets.iter().any(|packet| packet.needs_commit(connection)) {
            let window = deliveries.outbound.borrow().window();
            let urgency = held.cadence.next(shard, packets.len());
            let saved = sessions::change_with(
                shard,
                connection.client_id(),
                urgency,
                |store, client_id| store.save_window(client_id, window),
            );
            if !saved.await {
                return connection.end(shard, ReasonCode::QuotaExceeded);
            }
        }
        for packet in packets {
            connection.sender.written().await;
            if let Packet::Publish(message, _) = &packet
                && !connection.may_receive(shard, &message.stored.message.topic)
            {
                // The right was removed during the wait. The message is in the send window,
                // which the next connection settles.
                return connection.end(shard, ReasonCode::NotAuthorized);
            }
            held.set_bytes(shard, held.bytes.get() - packet.size_bytes());
            write(shard, connection, deliveries, &packet);
        }
        deliveries.give_room();
    }
}

fn write(shard: &Rc<Shard>, connection: &MqttConnection, deliveries: &Deliveries, packet: &Packet) {
    let mut core = connection.core.borrow_mut();
    if !core.is_open() {
        return;
    }
    let (message, delivery) = match packet {
        Packet::Publish(message, delivery) => (message, delivery),
        Packet::Pubrel(packet_id) => {
            core.send_pubrel(*packet_id);
            drop(core);
            return connection.flush(shard);
        }
    };
    let content = &message.stored.message;
    let coalesced = &deliveries.outbox.coalesced_bytes;
    // What the socket does not take would have to be copied.
    let bytes_max = MQTT_COALESCED_BYTES_MAX.min(connection.sender.writable_bytes(shard));
    let joined_bytes = coalesced
        .get()
        .map(|sum| sum + message.stored.content_bytes())
        .filter(|bytes| message.tail().is_none() && *bytes < bytes_max);
    let is_copied = joined_bytes.is_some() || message.payload_bytes() <= MQTT_COPIED_BYTES_MAX;
    let fits = if is_copied {
        core.deliver(content, delivery)
    } else {
        let head = Message {
            payload: Bytes::new(),
            ..content.clone()
        };
        core.deliver_head(&head, delivery, message.payload_bytes())
    };
    drop(core);
    if !fits {
        let (client_id, topic) = (connection.client_id(), &content.topic);
        refusals::UNDELIVERABLE.reached(format_args!(
            "topic {topic:?}: the message exceeds the Maximum Packet Size of client {client_id:?}"
        ));
        if connection.expiry_seconds.get() > 0 {
            deliveries.record_refused(shard, &client_id, delivery.packet_id);
        }
        // It counts as delivered [MQTT-3.1.2-25].
        let packet_id = delivery.packet_id;
        deliveries
            .outbound
            .size
            .borrow_mut()
            .handle_withdrawn(packet_id);
        return deliveries.handle_puback(shard, connection, packet_id);
    }
    let metrics = &BaseState::of(shard).metrics;
    metrics.count_delivered(message.payload_bytes());
    if joined_bytes.is_some() {
        return coalesced.set(joined_bytes);
    }
    coalesced.set(coalesced.get().map(|_| 0));
    connection.flush_with(shard, (!is_copied).then_some(&**message));
}
