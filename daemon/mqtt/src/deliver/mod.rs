//! Messages to a subscriber, read from the log.
//!
//! What it is        one task per subscriber and partition that may hold its messages: it reads
//!                   what is committed, from the subscriber's cursor on, and sends what a filter
//!                   matches. A subscriber that is slow reads later; nothing queues up for it.
//! Invariants        1. a message of a partition is sent after all earlier ones. 2. messages
//!                      that are not acknowledged fit the window of the client. 3. the cursor that
//!                      is kept never passes a message that was not acknowledged.
//! Reading order     [`super::subscribe`], [`sources`], [`deliver`], [`super::owed`].

mod outbox;
mod sources;

pub(super) use self::outbox::{release, send};
pub(super) use self::sources::{handle_topic_created, has_room_for, open_sources};

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use mqtt::encode::Delivery;
use mqtt::message::Qos;
use mqtt::outbound::Outbound;
use mqtt::reason::ReasonCode;
use mqtt::session::{Cursor, PartitionName, Session, Subscription};
use mqtt::subscriptions::{Match, Subscriptions};
use node::append::Location;
use node::shard::Shard;
use runtime::memory_budget::MemoryBudget;
use runtime::notify::Notify;

use self::outbox::Outbox;
use super::connection::MqttConnection;
use super::member::Memberships;
use super::messages::Deliverable;
use super::owed::Owed;
use super::sessions::name_of;
use super::sys::SysFeed;
use super::{now_ms, open, refusals};
use crate::limits::MQTT_CURSOR_SAVE_MS;

/// What a connection with subscriptions keeps.
pub(super) struct Deliveries {
    pub(super) subscriptions: RefCell<Subscriptions>,
    outbound: RefCell<Outbound>,
    outbox: Outbox,
    pub(super) sys: OnceCell<Rc<SysFeed>>,
    sources: RefCell<BTreeMap<PartitionName, Rc<Source>>>,
    /// Of the one source that reads and sends.
    turn: Rc<MemoryBudget>,
    /// Where the session goes on, until its partitions are read.
    cursors: RefCell<Vec<Cursor>>,
    /// What was made behind this version of the catalog, while the client was away, has no cursor
    /// and is read from its beginning; `u64::MAX` when that is done.
    made_behind: Cell<u64>,
    pub(super) owed: Owed,
    pub(super) memberships: Memberships,
    ended: Cell<bool>,
    end: Notify,
    saved_ms: Cell<u64>,
}

/// A partition that is read for the subscriber.
struct Source {
    place: Location,
    /// First offset not looked at.
    next: Cell<i64>,
    /// Messages before it were published while the client was away: QoS 0 is not sent.
    live_from: i64,
    /// It waits here for the window.
    room: Notify,
}

impl Deliveries {
    pub(super) fn new(receive_maximum: u16, session: &Session) -> Rc<Self> {
        let is_new = session.subscriptions.is_empty();
        Rc::new(Self {
            subscriptions: RefCell::new(Subscriptions::resume(session)),
            outbound: RefCell::new(Outbound::resume(receive_maximum, session)),
            outbox: Outbox::default(),
            sys: OnceCell::new(),
            sources: RefCell::default(),
            turn: MemoryBudget::new("turn", 1),
            cursors: RefCell::new(session.cursors.clone()),
            made_behind: Cell::new(if is_new {
                u64::MAX
            } else {
                session.catalog_version
            }),
            owed: Owed::new(&session.retained),
            memberships: Memberships::default(),
            ended: Cell::new(false),
            end: Notify::default(),
            saved_ms: Cell::new(0),
        })
    }

    /// How many subscriptions there are, and messages that were not acknowledged.
    pub(super) fn counts(&self) -> (usize, usize) {
        let unacknowledged = self.outbound.borrow().unacknowledged().len();
        (self.subscriptions.borrow().all().len(), unacknowledged)
    }

    /// The client has a message.
    pub(super) fn handle_acknowledged(&self, shard: &Rc<Shard>, packet_id: u16) {
        if self.outbound.borrow_mut().handle_acknowledged(packet_id) {
            self.memberships.handle_acknowledged(shard, packet_id);
            self.owed
                .backlog
                .borrow_mut()
                .handle_acknowledged(packet_id);
            self.give_room();
        }
    }

    /// PUBCOMP: the identifier of a delivery with QoS 2 is free.
    pub(super) fn handle_pubcomp(&self, packet_id: u16) {
        self.outbound.borrow_mut().handle_pubcomp(packet_id);
        self.give_room();
    }

    /// Identifiers for which PUBREL is due when the session resumes.
    pub(super) fn awaiting_pubcomp(&self) -> Vec<u16> {
        self.outbound.borrow().awaiting_pubcomp().to_vec()
    }

    /// The subscription to a filter.
    pub(super) fn subscription(&self, filter: &str) -> Option<Subscription> {
        self.subscriptions.borrow().get(filter).cloned()
    }

    /// Removes the subscription to a filter; false when there is none.
    pub(super) fn drop_subscription(&self, filter: &str) -> bool {
        self.owed.backlog.borrow_mut().handle_unsubscribed(filter);
        self.subscriptions.borrow_mut().remove(filter)
    }

    /// Whether the connection has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Whether a message may be sent now.
    pub(super) fn has_room(&self, connection: &MqttConnection, needs_window: bool) -> bool {
        let has_window = self.has_window(needs_window);
        let is_open = connection.core.borrow().is_open();
        has_window && is_open && !self.ended.get() && !connection.sender.is_behind()
    }

    fn has_window(&self, needs_window: bool) -> bool {
        self.outbox.has_capacity() && (!needs_window || self.outbound.borrow().has_room())
    }

    /// Sets the QoS of a delivery. Above 0 it enters the window, and its identifier is returned.
    pub(super) fn begin(
        &self,
        delivery: &mut Delivery,
        qos: Qos,
        (name, offset): (PartitionName, i64),
    ) -> Option<u16> {
        (qos != Qos::AtMostOnce).then(|| {
            let sent = self.outbound.borrow_mut().handle_send(name, offset, qos);
            (delivery.qos, delivery.packet_id, delivery.dup) = sent;
            delivery.packet_id
        })
    }

    /// There may be room, or what was waited for is sent.
    pub(super) fn give_room(&self) {
        self.owed.room.notify();
        for source in self.sources.borrow().values() {
            source.room.notify();
        }
        self.memberships.give_room();
        if let Some(feed) = self.sys.get() {
            feed.room.notify();
        }
    }

    /// The connection has ended: nothing more is sent.
    pub(super) fn end(&self) {
        self.ended.set(true);
        self.end.notify();
        if let Some(feed) = self.sys.get() {
            feed.changed.notify();
        }
        self.give_room();
    }

    /// What is kept of the subscriber.
    pub(super) fn snapshot(&self, session: &mut Session) {
        let outbound = self.outbound.borrow();
        let sources = self.sources.borrow();
        let cursor = |(name, source): (&PartitionName, &Rc<Source>)| Cursor {
            name: *name,
            offset: source.oldest(&outbound),
        };
        let cursors = self.cursors.borrow();
        let not_read = cursors
            .iter()
            .filter(|one| !sources.contains_key(&one.name));
        session.cursors = sources
            .iter()
            .map(cursor)
            .chain(not_read.copied())
            .collect();
        self.subscriptions.borrow_mut().snapshot(session);
        session.catalog_version = session.catalog_version.min(self.made_behind.get());
        session.retained = self.owed.backlog.borrow().snapshot();
        session.set_window(outbound.window());
    }

    /// Where the session goes on in a partition that is not read yet.
    fn cursor(&self, name: PartitionName) -> Option<i64> {
        let cursors = self.cursors.borrow();
        let found = cursors.iter().find(|cursor| cursor.name == name);
        found.map(|cursor| cursor.offset)
    }

    /// How the message at an offset is delivered; `None` when no subscription matches.
    pub(super) fn matching(
        &self,
        topic: &str,
        is_own: bool,
        place: (PartitionName, i64),
    ) -> Option<Match> {
        self.subscriptions.borrow().matching(topic, is_own, place)
    }

    /// New filters begin at the end of a partition, of which older messages may still wait.
    fn begin_opening(&self, source: &Source, end: i64) {
        let (name, oldest) = (
            name_of(source.place),
            source.oldest(&self.outbound.borrow()),
        );
        if !self.subscriptions.borrow_mut().begin_at(name, oldest, end) {
            refusals::SUBSCRIPTION_START.reached(format_args!("{} messages", end - oldest));
        }
    }

    async fn wait_for_end(&self) {
        self.end.until(|| self.ended.get()).await;
    }
}

impl Source {
    /// The first offset that the client may not have.
    fn oldest(&self, outbound: &Outbound) -> i64 {
        let unacknowledged = outbound.oldest(name_of(self.place));
        unacknowledged.unwrap_or(i64::MAX).min(self.next.get())
    }
}

async fn deliver(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    source: &Source,
    (offset, message): (i64, Rc<Deliverable>),
) {
    let (stored, name) = (&message.stored, name_of(source.place));
    let is_own = stored.client_id.as_deref() == Some(&*connection.client_id());
    let Some(found) = deliveries.matching(&stored.message.topic, is_own, (name, offset)) else {
        return;
    };
    let Ok(expiry_seconds) = stored.expiry_left(shard.expiry_clock_ms()) else {
        return;
    };
    let qos = found.qos.min(stored.message.qos);
    let needs_window = qos != Qos::AtMostOnce;
    if !needs_window && offset < source.live_from {
        return;
    }
    let topic = &stored.message.topic;
    while !deliveries.ended.get() && deliveries.owed.has(shard, topic).await {
        source.room.wait().await;
    }
    wait_for_room(connection, deliveries, (&source.room, needs_window)).await;
    if deliveries.ended.get() || deliveries.outbound.borrow().was_delivered(name, offset) {
        return;
    }
    if connection.session.is_revoked(shard) {
        // The message stays in the session until its user is back with the new password.
        deliveries.end();
        return connection.end(shard, ReasonCode::NotAuthorized);
    }
    if !connection.may_receive(shard, topic) {
        return;
    }
    let mut delivery = Delivery {
        retain: found.keeps_retain && stored.message.retain,
        identifiers: found.identifiers,
        expiry_seconds,
        ..Delivery::default()
    };
    deliveries.begin(&mut delivery, qos, (name, offset));
    send(shard, connection, deliveries, message, delivery);
}

/// PUBREC: the client has a message with QoS 2.
pub(super) fn handle_pubrec(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, packet_id: u16) {
    let deliveries = connection.deliveries();
    let mut outbound = deliveries.outbound.borrow_mut();
    if outbound.awaiting_pubcomp().contains(&packet_id) {
        // Its PUBREL is queued or sent on this connection.
        return;
    }
    let is_known = outbound.handle_pubrec(packet_id);
    drop(outbound);
    if !is_known {
        let mut core = connection.core.borrow_mut();
        return core.send_pubrel(packet_id, ReasonCode::PacketIdentifierNotFound);
    }
    deliveries.memberships.handle_acknowledged(shard, packet_id);
    deliveries
        .owed
        .backlog
        .borrow_mut()
        .handle_acknowledged(packet_id);
    release(shard, connection, &deliveries, &[packet_id]);
}

/// Waits while the socket takes nothing, and for a place in the window.
pub(super) async fn wait_for_room(
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    (room, needs_window): (&Notify, bool),
) {
    loop {
        if deliveries.ended.get() {
            return;
        }
        // What a connection does not take any more is not delivered: its end follows.
        let is_open = connection.core.borrow().is_open();
        if !is_open {
            return deliveries.wait_for_end().await;
        }
        let has_window = deliveries.has_window(needs_window);
        if connection.sender.is_behind() {
            connection.sender.written().await;
        } else if has_window {
            return;
        } else {
            room.wait().await;
        }
    }
}

/// Keeps the cursors of a session that outlives its connection, not more often than it is worth.
fn save_now_and_then(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
) {
    let now_ms = now_ms(shard);
    if now_ms < deliveries.saved_ms.get() + MQTT_CURSOR_SAVE_MS {
        return;
    }
    deliveries.saved_ms.set(now_ms);
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    drop(monoio::spawn(async move {
        // The next one tries again.
        let _saved: bool = open::save_now(&shard, &connection).await;
    }));
}
