//! Messages to a subscriber, read from the log.
//!
//! What it is        one task per subscriber and partition that may hold its messages: it reads
//!                   what is committed, from the subscriber's cursor on, and sends what a filter
//!                   matches. A subscriber that is slow reads later; nothing queues up for it.
//! Invariants        1. a message of a partition is sent after all earlier ones. 2. QoS 1 messages
//!                      that are not acknowledged fit the window of the client. 3. the cursor that
//!                      is kept never passes a message that was not acknowledged.
//! Reading order     [`super::subscribe`], [`sources`], [`deliver`], [`super::owed`].

mod sources;

pub(super) use self::sources::{handle_topic_created, has_room_for, open_sources};

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use mqtt::encode::Delivery;
use mqtt::filter::matches;
use mqtt::message::Qos;
use mqtt::outbound::Outbound;
use mqtt::record::StoredMessage;
use mqtt::session::{Begin, Cursor, PartitionName, Session, Subscription, subscriptions_before};
use node::append::Location;
use node::shard::Shard;
use runtime::memory_budget::MemoryBudget;
use runtime::notify::Notify;

use super::connection::MqttConnection;
use super::member::{Memberships, SHARED};
use super::owed::{Owed, RETAINED};
use super::sessions::name_of;
use super::{now_ms, open};
use crate::mqtt_server::MqttService;
use crate::mqtt_server::limits::{MQTT_BEGINS_MAX, MQTT_CURSOR_SAVE_MS};

/// What a connection with subscriptions keeps.
pub(super) struct Deliveries {
    /// In the order in which they were made.
    subscriptions: RefCell<Vec<Subscription>>,
    /// Behind so many of them stand new ones whose partitions are not read yet: nothing is sent for
    /// them, and nothing kept of them, since the next connection would begin at the start of the
    /// log.
    opened: Cell<usize>,
    begins: RefCell<Vec<Begin>>,
    outbound: RefCell<Outbound>,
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
    /// Messages before it were published while the client was away: only QoS 1 is sent.
    live_from: i64,
    /// It waits here for the window.
    room: Notify,
}

impl Deliveries {
    pub(super) fn new(receive_maximum: u16, session: &Session) -> Rc<Self> {
        let again = session.in_flight.iter().copied();
        let is_new = session.subscriptions.is_empty();
        Rc::new(Self {
            subscriptions: RefCell::new(session.subscriptions.clone()),
            opened: Cell::new(session.subscriptions.len()),
            begins: RefCell::new(session.begins.clone()),
            outbound: RefCell::new(Outbound::new(receive_maximum, again)),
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
        (self.subscriptions.borrow().len(), unacknowledged)
    }

    /// The client has a message.
    pub(super) fn handle_acknowledged(&self, shard: &Rc<Shard>, packet_id: u16) {
        if self.outbound.borrow_mut().handle_acknowledged(packet_id) {
            self.memberships.handle_acknowledged(shard, packet_id);
            self.owed.handle_acknowledged(packet_id);
            self.give_room();
        }
    }

    /// The subscription to a filter.
    pub(super) fn subscription(&self, filter: &str) -> Option<Subscription> {
        let subscriptions = self.subscriptions.borrow();
        subscriptions
            .iter()
            .find(|one| one.filter == filter)
            .cloned()
    }

    /// Takes a subscription in the place of an earlier one to the same filter; false when there are
    /// too many.
    pub(super) fn put_subscription(&self, subscription: Subscription, count_max: usize) -> bool {
        let mut subscriptions = self.subscriptions.borrow_mut();
        let mut known = subscriptions.iter_mut();
        if let Some(earlier) = known.find(|one| one.filter == subscription.filter) {
            *earlier = subscription;
            return true;
        }
        let has_room = subscriptions.len() < count_max;
        if has_room {
            subscriptions.push(subscription);
        }
        has_room
    }

    /// Forgets the subscription to a filter; false when there is none.
    pub(super) fn drop_subscription(&self, filter: &str) -> bool {
        let mut subscriptions = self.subscriptions.borrow_mut();
        let place = subscriptions.iter().position(|one| one.filter == filter);
        let Some(place) = place else {
            return false;
        };
        subscriptions.remove(place);
        let without = |count: usize| count - usize::from(place < count);
        self.opened.set(without(self.opened.get()));
        for begin in self.begins.borrow_mut().iter_mut() {
            begin.earlier = without(begin.earlier);
        }
        self.owed.handle_dropped(filter);
        true
    }

    /// Whether the connection has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Whether a message may be sent now.
    pub(super) fn has_room(&self, connection: &MqttConnection, needs_window: bool) -> bool {
        let has_window = !needs_window || self.outbound.borrow().has_room();
        let is_open = connection.core.borrow().is_open();
        has_window && is_open && !self.ended.get() && !connection.sender.is_behind()
    }

    /// The packet identifier for a message with QoS 1 that is sent the first time.
    pub(super) fn next_packet_id(&self, name: PartitionName, offset: i64) -> u16 {
        self.outbound.borrow_mut().handle_delivery(name, offset).0
    }

    /// There may be room, or what was waited for is sent.
    pub(super) fn give_room(&self) {
        self.owed.room.notify();
        for source in self.sources.borrow().values() {
            source.room.notify();
        }
        self.memberships.give_room();
    }

    /// The connection has ended: nothing more is sent.
    pub(super) fn end(&self) {
        self.ended.set(true);
        self.end.notify();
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
        let subscriptions = self.subscriptions.borrow();
        let (opened, new) = subscriptions.split_at(self.opened.get());
        // A group has cursors of its own.
        let new = new.iter().filter(|one| one.is_shared());
        session.subscriptions = opened.iter().chain(new).cloned().collect();
        session.cursors = sources
            .iter()
            .map(cursor)
            .chain(not_read.copied())
            .collect();
        let mut begins = self.begins.borrow_mut();
        begins.retain(|begin| {
            let mut cursors = session.cursors.iter();
            cursors.any(|cursor| cursor.name == begin.name && cursor.offset < begin.offset)
        });
        session.begins.clone_from(&begins);
        session.catalog_version = session.catalog_version.min(self.made_behind.get());
        session.retained = self.owed.snapshot();
        // A retained message stands in no partition that is read, and is looked up again; others
        // get that of a group.
        let mut in_flight = outbound.unacknowledged();
        in_flight.retain(|one| one.name != RETAINED && one.name != SHARED);
        session.in_flight = in_flight;
    }

    /// Where the session goes on in a partition that is not read yet.
    fn cursor(&self, name: PartitionName) -> Option<i64> {
        let cursors = self.cursors.borrow();
        let found = cursors.iter().find(|cursor| cursor.name == name);
        found.map(|cursor| cursor.offset)
    }

    /// The quality for a message at an offset, whether its retain flag is kept, and the
    /// identifiers; `None` when no subscription matches.
    pub(super) fn matching(
        &self,
        topic: &str,
        is_own: bool,
        (name, offset): (PartitionName, i64),
    ) -> Option<(Qos, bool, Vec<u32>)> {
        let subscriptions = self.subscriptions.borrow();
        let count = subscriptions_before(&self.begins.borrow(), name, offset);
        let begun = subscriptions.iter().take(count.min(self.opened.get()));
        let found = begun.filter(|one| {
            let is_wanted = !one.is_shared() && matches(&one.filter, topic);
            is_wanted && !(one.no_local && is_own)
        });
        let mut best: Option<(Qos, bool, Vec<u32>)> = None;
        for one in found {
            let (qos, keeps_retain, identifiers) = best.get_or_insert_default();
            *qos = one.quality().max(*qos);
            *keeps_retain |= one.retain_as_published;
            identifiers.extend(one.identifier);
        }
        best
    }

    /// New filters begin at the end of a partition, of which older messages may still wait.
    fn begin_opening(&self, source: &Source, end: i64) {
        let (name, earlier) = (name_of(source.place), self.opened.get());
        let oldest = source.oldest(&self.outbound.borrow());
        let mut begins = self.begins.borrow_mut();
        // Those that the client has passed: no snapshot drops them where there is no session.
        begins.retain(|begin| begin.name != name || oldest < begin.offset);
        let is_known = begins
            .iter()
            .any(|one| one.name == name && one.offset >= end);
        if oldest < end && !is_known && begins.len() < MQTT_BEGINS_MAX {
            begins.push(Begin {
                name,
                offset: end,
                earlier,
            });
        }
    }

    async fn wait_for_end(&self) {
        while !self.ended.get() {
            self.end.wait().await;
        }
        // The other sources must see it too.
        self.end.notify();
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
    (offset, stored): (i64, &StoredMessage),
) {
    let is_own = stored.client_id.as_deref() == Some(&*connection.client_id());
    let place = (name_of(source.place), offset);
    let Some((granted, keeps_retain, identifiers)) =
        deliveries.matching(&stored.message.topic, is_own, place)
    else {
        return;
    };
    let Ok(expiry_seconds) = stored.expiry_left(shard.wall_clock_ms()) else {
        return;
    };
    let qos = granted.min(stored.message.qos);
    let needs_window = qos != Qos::AtMostOnce;
    if !needs_window && offset < source.live_from {
        return;
    }
    let topic = &stored.message.topic;
    while !deliveries.ended.get() && deliveries.owed.has(shard, topic).await {
        source.room.wait().await;
    }
    wait_for_room(connection, deliveries, (&source.room, needs_window)).await;
    if deliveries.ended.get() {
        return;
    }
    let (packet_id, dup) = if needs_window {
        deliveries
            .outbound
            .borrow_mut()
            .handle_delivery(name_of(source.place), offset)
    } else {
        (0, false)
    };
    let delivery = Delivery {
        qos,
        packet_id,
        dup,
        retain: keeps_retain && stored.message.retain,
        identifiers,
        expiry_seconds,
    };
    send(shard, connection, deliveries, stored, &delivery);
}

pub(super) fn send(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Deliveries,
    stored: &StoredMessage,
    delivery: &Delivery,
) {
    let is_sent = connection
        .core
        .borrow_mut()
        .deliver(&stored.message, delivery);
    // Too large for the client: as if it had it.
    if !is_sent {
        deliveries.handle_acknowledged(shard, delivery.packet_id);
        return;
    }
    shard.service::<MqttService>().metrics.count_delivered();
    connection.flush(shard);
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
        let has_window = !needs_window || deliveries.outbound.borrow().has_room();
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
