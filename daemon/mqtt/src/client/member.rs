//! A shared subscription at the connection of a member.
//!
//! What it is        one task per shared subscription: it asks the owner of the group for a
//!                   message when the client can take one, sends it, and says when it was
//!                   acknowledged.
//! What it is not    the choice of who gets what: that is [`crate::routing::shares`]'s.
//! Invariants        1. a member holds at most one message that is not sent; one that it cannot
//!                      send at once goes back. 2. a message is acknowledged to the group when the
//!                      client acknowledged it, or when it was sent with QoS 0.
//! Source            MQTT 5.0 §4.8.2.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_ACKNOWLEDGEMENT_DELAY;
use daemon_mqtt_storage::state::owner::{Holder, owner_of};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mqtt::live::Ticket;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::encode::Delivery;
use mqtt_wire::message::Qos;
use mqtt_wire::reason::ReasonCode;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::client::deliver::{Deliveries, Orphan, send, wait_for_room};
use crate::client::sender;
use crate::routing::shares::{self, Given, Joining};

/// Acknowledgements for the groups of other shards, by owner. They only move a cursor that is
/// stored later, so they are sent together: after a short time, or before a member leaves.
#[derive(Default)]
pub(crate) struct Acknowledgements(RefCell<BTreeMap<ShardId, Vec<(Holder, InFlight)>>>);

/// What a connection has of its groups.
#[derive(Default)]
pub(crate) struct Memberships {
    /// By the filter of the group; those that were left too, as their messages may be in flight.
    all: RefCell<BTreeMap<Arc<str>, Rc<Membership>>>,
    /// Messages that are not acknowledged, by packet identifier.
    in_flight: RefCell<BTreeMap<u16, Sent>>,
    next_number: Cell<i64>,
}

struct InFlight {
    group: Arc<str>,
    place: (PartitionName, i64),
}

struct Sent {
    group: Arc<str>,
    place: (PartitionName, i64),
    /// Its offset in the send window.
    number: i64,
    ticket: Option<Arc<Ticket>>,
}

/// One shared subscription.
pub(crate) struct Membership {
    joining: Joining,
    has_left: Cell<bool>,
    /// Its messages are asked for.
    has_started: Cell<bool>,
    /// Its task waits here for the window.
    room: Notify,
}

impl Memberships {
    /// There may be room in the window.
    pub(crate) fn give_room(&self) {
        for membership in self.all.borrow().values() {
            membership.room.notify();
        }
    }

    /// The client has a message; it may be one of a group.
    pub(crate) fn handle_acknowledged(&self, shard: &Rc<Shard>, packet_id: u16) {
        let Some(one) = self.in_flight.borrow_mut().remove(&packet_id) else {
            return;
        };
        let holder = self
            .all
            .borrow()
            .get(&one.group)
            .map(|known| known.joining.holder);
        if let Some(holder) = holder {
            acknowledge(shard, &one.group, holder, one.place);
        }
    }

    /// The partition and offset of a group's message that is in flight.
    pub(crate) fn place_of(&self, packet_id: u16) -> Option<(PartitionName, i64)> {
        let place = self.in_flight.borrow().get(&packet_id)?.place;
        place.0.is_partition().then_some(place)
    }

    /// Takes the unacknowledged messages of a group that has ended.
    fn take_orphans(&self, group: &str) -> Vec<Orphan> {
        let mut orphans = Vec::new();
        self.in_flight.borrow_mut().retain(|_, sent| {
            let is_orphan = *sent.group == *group;
            orphans.extend(is_orphan.then(|| Orphan {
                key: (PartitionName::SHARED, sent.number),
                place: sent.place,
                ticket: sent.ticket.take(),
            }));
            !is_orphan
        });
        orphans
    }

    fn number(&self) -> i64 {
        let number = self.next_number.get();
        self.next_number.set(number + 1);
        number
    }
}

fn memberships(deliveries: &Deliveries) -> &Memberships {
    deliveries.memberships.get_or_init(Box::default)
}

fn acknowledge(shard: &Rc<Shard>, group: &Arc<str>, holder: Holder, place: (PartitionName, i64)) {
    let owner = owner_of(shard, group);
    if owner == shard.id() {
        return shares::acknowledge(shard, group, holder, place);
    }
    let mut queued = ClientState::of(shard).acknowledgements.0.borrow_mut();
    if queued.is_empty() {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            task::sleep(MQTT_ACKNOWLEDGEMENT_DELAY).await;
            send_acknowledgements(&shard);
        });
    }
    let group = Arc::clone(group);
    queued
        .entry(owner)
        .or_default()
        .push((holder, InFlight { group, place }));
}

fn send_acknowledgements(shard: &Rc<Shard>) {
    for (owner, all) in ClientState::of(shard).acknowledgements.0.take() {
        shard.send(owner, move |there| {
            for (holder, one) in all {
                shares::acknowledge(there, &one.group, holder, one.place);
            }
        });
    }
}

fn give_back(shard: &Rc<Shard>, membership: &Membership, place: (PartitionName, i64)) {
    let (group, holder) = (
        Arc::clone(&membership.joining.group),
        membership.joining.holder,
    );
    shard.send(owner_of(shard, &group), move |there| {
        shares::give_back(there, &group, holder, place);
    });
}

/// Becomes a member of a group; its messages come with [`start`], and none is missed until then.
///
/// Errors: what the owner of the group says.
pub(crate) async fn join(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    group: &Arc<str>,
) -> Result<(), ReasonCode> {
    let known = memberships(deliveries).all.borrow().get(group).cloned();
    if deliveries.has_ended() || known.is_some_and(|known| !known.has_left.get()) {
        return Ok(());
    }
    let joining = Joining {
        group: Arc::clone(group),
        client_id: connection.client_id(),
        holder: connection.holder(shard),
        is_kept: connection.expiry_seconds.get() > 0,
        live_bytes_max: connection.live_bytes_max(),
    };
    let membership = Rc::new(Membership {
        joining: joining.clone(),
        has_left: Cell::new(false),
        has_started: Cell::new(false),
        room: Notify::default(),
    });
    let all = &memberships(deliveries).all;
    all.borrow_mut()
        .insert(Arc::clone(group), Rc::clone(&membership));
    let joined = shard.call_with(owner_of(shard, group), move |there, answer| {
        let there = Rc::clone(there);
        task::spawn(async move {
            let joined = shares::join(&there, joining).await;
            answer.send(&there, joined);
        });
    });
    let joined = joined.await;
    if joined == Err(ReasonCode::ServerUnavailable) {
        // Still a member: the end of the connection says whether its session stays one.
        connection.give_up(shard);
        if !deliveries.has_ended() {
            return Ok(());
        }
    }
    if deliveries.has_ended() {
        // Whoever ends the connection may have come before.
        leave(shard, &membership, true).await;
    } else if joined.is_err() {
        membership.has_left.set(true);
    }
    joined
}

/// Asks for the messages of groups that were joined: behind the SUBACK, which some clients expect
/// first.
pub(crate) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
) {
    let Some(memberships) = deliveries.memberships.get() else {
        return;
    };
    let all = Vec::from_iter(memberships.all.borrow().values().cloned());
    for membership in all {
        if membership.has_left.get() || membership.has_started.replace(true) {
            continue;
        }
        let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
        let deliveries = Rc::clone(deliveries);
        task::spawn(async move {
            run(&shard, &connection, &deliveries, &membership).await;
        });
    }
}

/// The client unsubscribes from a group; what is in flight may still be acknowledged.
pub(crate) async fn unsubscribe(shard: &Rc<Shard>, deliveries: &Deliveries, group: &str) {
    let known = memberships(deliveries).all.borrow().get(group).cloned();
    if let Some(membership) = known.filter(|known| !known.has_left.replace(true)) {
        membership.room.notify();
        if leave(shard, &membership, false).await {
            deliveries.add_orphans(memberships(deliveries).take_orphans(group));
        }
    }
}

/// The connection has ended: others get what it did not acknowledge. `is_kept` says whether its
/// session goes on.
pub(crate) async fn end(shard: &Rc<Shard>, deliveries: &Deliveries, is_kept: bool) {
    let all = deliveries.memberships.get().map(|it| it.all.take());
    for membership in all.unwrap_or_default().into_values() {
        let mut lost = Membership {
            joining: membership.joining.clone(),
            has_left: Cell::new(true),
            has_started: Cell::new(true),
            room: Notify::default(),
        };
        lost.joining.is_kept = is_kept && !membership.has_left.replace(true);
        leave(shard, &lost, true).await;
    }
}

/// Returns whether the group has ended.
async fn leave(shard: &Rc<Shard>, membership: &Membership, is_lost: bool) -> bool {
    send_acknowledgements(shard);
    let leaving = membership.joining.clone();
    let owner = owner_of(shard, &leaving.group);
    let left = shard.call_with(owner, move |there, answer| {
        let there = Rc::clone(there);
        task::spawn(async move {
            let has_ended = shares::leave(&there, &leaving, is_lost).await;
            answer.send(&there, has_ended);
        });
    });
    left.await
}

/// Asks for messages and sends them, until the client leaves the group or the connection ends.
async fn run(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    membership: &Rc<Membership>,
) {
    let group = &membership.joining.group;
    loop {
        let Some(subscription) = deliveries.subscription(group) else {
            return;
        };
        let needs_window = subscription.quality() != Qos::AtMostOnce;
        let room = (&membership.room, needs_window);
        deliveries.owed.sent().await;
        wait_for_room(connection, deliveries, room).await;
        if deliveries.has_ended() || membership.has_left.get() {
            return;
        }
        let (owner, holder) = (owner_of(shard, group), membership.joining.holder);
        let (name, client_id) = (Arc::clone(group), Arc::clone(&membership.joining.client_id));
        let given = shard.call_with(owner, move |there, answer| {
            shares::take(there, &name, (&client_id, holder), answer);
        });
        let Some(given) = given.await else {
            return;
        };
        hand_on(shard, connection, deliveries, (membership, given));
    }
}

/// Sends a message to the client, if it can take it now.
fn hand_on(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    (membership, given): (&Membership, Given),
) {
    let group = &membership.joining.group;
    let place = (given.name, given.offset);
    let subscription = deliveries.subscription(group);
    let stored = &given.message.stored;
    let expiry = stored.expiry_left(shard.expiry_clock());
    let (Some(subscription), Ok(expiry_seconds)) = (subscription, expiry) else {
        return give_back(shard, membership, place);
    };
    if !connection.may_receive(shard, &stored.message.topic) {
        // The rules have changed since it joined. Another member gets the message.
        give_back(shard, membership, place);
        return connection.end(shard, ReasonCode::NotAuthorized);
    }
    let qos = subscription.quality().min(stored.message.qos);
    let needs_window = qos != Qos::AtMostOnce;
    if deliveries.owed.is_pending() || !deliveries.has_room(connection, needs_window) {
        return give_back(shard, membership, place);
    }
    if !sender::may_wait(shard, &given.message) {
        let name = Arc::clone(group);
        shard.send(owner_of(shard, group), move |there| {
            shares::fall_back(there, &name)
        });
        return give_back(shard, membership, place);
    }
    let mut delivery = Delivery {
        retain: subscription.retain_as_published && stored.message.retain,
        identifier: subscription.identifier,
        expiry_seconds,
        ..Delivery::default()
    };
    let number = memberships(deliveries).number();
    if let Some(packet_id) =
        deliveries.begin(shard, &mut delivery, qos, (PartitionName::SHARED, number))
    {
        let sent = Sent {
            group: Arc::clone(group),
            place,
            number,
            ticket: given.ticket,
        };
        let in_flight = &memberships(deliveries).in_flight;
        in_flight.borrow_mut().insert(packet_id, sent);
    } else {
        acknowledge(shard, group, membership.joining.holder, place);
    }
    send(shard, connection, deliveries, given.message, delivery);
}
