//! Messages to a subscriber, read from the log.
//!
//! What it is        the state of a subscriber: its subscriptions, its send window and the
//!                   partitions for which it is in the [`crate::routing::router`]. A subscriber
//!                   that is slow reads later. One that has caught up may get its messages
//!                   [`live`].
//! Invariants        1. a message of a partition is sent after all earlier ones. 2. messages
//!                      that are not acknowledged fit the window of the client. 3. the cursor that
//!                      is kept never passes a message that was not acknowledged.
//! Reading order     [`super::subscribe`], [`sources`], [`pending`], [`super::owed`].

mod live;
mod orphans;
mod outbox;
mod parking;
mod pending;
mod quota;
mod saving;
mod sources;
mod window;

pub(crate) use self::live::settle;
pub(crate) use self::orphans::Orphan;
pub(crate) use self::outbox::{coalesce, release, send};
pub(crate) use self::parking::{ResumeQueue, resume_if_parked};
pub(crate) use self::saving::{Unsaved, schedule_save};
pub(crate) use self::sources::{
    backlog_start_ms, handle_rules_changed, handle_topic_created, resume_sources, start_filters,
};
pub(crate) use self::window::SharedWindow;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use backpressure::memory_budget::{MemoryBudget, Reservation};
use daemon_config::pool::{Kind, prices};
use daemon_mqtt_storage::base::now_ms;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::log::rules::order::Gate;
use daemon_node::shard::Shard;
use daemon_node_base::pool::Charge;
use daemon_runtime::notify::Notify;
use mqtt::gaps::Gaps;
use mqtt::lazy::SmallMap;
use mqtt::ordering::Turns;
use mqtt::outbound::{Outbound, ReceiveLimits};
use mqtt::session::{Cursor, Session, Subscription};
use mqtt::store::Kept;
use mqtt::subscriptions::{Match, Subscriptions};
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::encode::Delivery;
use mqtt_wire::message::Qos;
use storage_policy::losses::{Cause, Certainty};

use self::outbox::Outbox;
use self::window::Window;
use crate::client::connection::MqttConnection;
use crate::client::member::Memberships;
use crate::client::missed_values::MissedValues;
use crate::client::owed::Owed;
use crate::client::sys::SysFeed;
use crate::routing::live::LiveSubscriber;
use crate::routing::live::cut::Offsets;
use crate::routing::router::membership::Found;
use crate::routing::router::{Backlog, Registration, Subscriber, misses};

/// What a connection with subscriptions keeps.
pub(crate) struct Deliveries {
    pub(crate) subscriptions: RefCell<Subscriptions>,
    /// Orders the requests that find their cursors.
    pub(crate) opening_turns: Turns,
    /// Orders the lookups of retained messages.
    pub(crate) lookup_turns: Turns,
    /// The requests that have changed the subscriptions, and how many of them are stored.
    pub(crate) change_count: Cell<u64>,
    pub(crate) saved_change_count: Cell<u64>,
    /// Orders the responses to SUBSCRIBE and UNSUBSCRIBE.
    pub(crate) response_turns: Turns,
    /// What the scan has found while new filters have no start yet.
    found: RefCell<Vec<Found>>,
    outbound: Window,
    /// By their name and offset in the window.
    orphans: RefCell<BTreeMap<(PartitionName, i64), Orphan>>,
    outbox: Outbox,
    pub(crate) sys: OnceCell<Rc<SysFeed>>,
    sources: RefCell<SmallMap<PartitionName, Rc<Source>>>,
    registration: OnceCell<Registration>,
    /// Set with `registration`.
    connection: OnceCell<Weak<MqttConnection>>,
    /// Of the one source that reads the log and sends.
    turn: OnceCell<Rc<MemoryBudget>>,
    /// That source waits here for the window.
    room: Notify,
    gate: Gate,
    live: LiveSubscriber,
    /// A task wakes the live queue when the socket has taken everything.
    awaits_socket: Cell<bool>,
    /// The connection is closed, and its partitions are still read: see [`settle`].
    is_settling: Cell<bool>,
    /// Where the session goes on in partitions that are not read yet, or not any more.
    cursors: RefCell<Vec<Cursor>>,
    /// Those with which the session has resumed.
    gaps: Gaps,
    /// What was made behind this version of the catalog, while the client was away, has no cursor
    /// and is read from its beginning; `u64::MAX` when that is done.
    made_behind: Cell<u64>,
    pub(crate) owed: Owed,
    pub(crate) missed_values: MissedValues,
    /// Made with its first shared subscription.
    pub(crate) memberships: OnceCell<Box<Memberships>>,
    ended: Cell<bool>,
    end: Notify,
    is_unsaved: Cell<bool>,
    /// The stored session does not show yet that the client has had a command with an expiry.
    has_unsaved_command: Cell<bool>,
    is_throttled: Cell<bool>,
    /// How often it has resumed after [`parking`].
    resume_count: Cell<u8>,
    _memory: Charge,
}

/// A partition that is read for the subscriber.
struct Source {
    place: PartitionRef,
    /// Messages before it were published while the client was away: QoS 0 is not sent. `None` if
    /// the partition was unreadable when it returned.
    live_from: Option<i64>,
    /// A task reads its pending records from the log.
    is_reading: Cell<bool>,
    /// It has reached a message that the closed connection did not get.
    has_stopped: Cell<bool>,
    _memory: (Charge, Option<Reservation>),
}

impl Deliveries {
    pub(crate) fn new(
        shard: &Shard,
        limits: ReceiveLimits,
        session: &Session,
        gaps: Gaps,
    ) -> Rc<Self> {
        let is_new = session.subscriptions.is_empty();
        Rc::new(Self {
            subscriptions: RefCell::new(Subscriptions::resume(session)),
            outbound: Window::new(shard, limits, session),
            _memory: (shard.pool()).charge(Kind::MqttClients, prices::MQTT_SUBSCRIBER_BYTES),
            opening_turns: Turns::default(),
            lookup_turns: Turns::default(),
            change_count: Cell::new(0),
            saved_change_count: Cell::new(0),
            response_turns: Turns::default(),
            found: RefCell::default(),
            orphans: RefCell::default(),
            outbox: Outbox::default(),
            sys: OnceCell::new(),
            sources: RefCell::default(),
            registration: OnceCell::new(),
            connection: OnceCell::new(),
            turn: OnceCell::new(),
            room: Notify::default(),
            gate: Gate::default(),
            live: LiveSubscriber::connected(shard),
            awaits_socket: Cell::new(false),
            is_settling: Cell::new(false),
            cursors: RefCell::new(session.cursors.clone()),
            gaps,
            made_behind: Cell::new(if is_new {
                u64::MAX
            } else {
                session.catalog_version
            }),
            owed: Owed::new(&session.retained),
            missed_values: MissedValues::new(shard, session),
            memberships: OnceCell::new(),
            ended: Cell::new(false),
            end: Notify::default(),
            is_unsaved: Cell::new(false),
            has_unsaved_command: Cell::new(false),
            is_throttled: Cell::new(false),
            resume_count: Cell::new(0),
        })
    }

    /// Its entry in the router, made with its present filters. Not after [`Deliveries::end`].
    pub(crate) fn register(&self, shard: &Shard, connection: &Rc<MqttConnection>) -> &Registration {
        assert!(!self.ended.get(), "nothing would remove the entry");
        self.connection.get_or_init(|| Rc::downgrade(connection));
        self.registration.get_or_init(|| {
            let subscriber: Rc<dyn Subscriber> = Rc::<MqttConnection>::clone(connection);
            let registration = Registration::new(shard, Some(subscriber));
            let subscriptions = self.subscriptions.borrow();
            for one in subscriptions.all().filter(|one| !one.is_shared()) {
                registration.subscribe(&one.filter.as_str().into());
            }
            registration
        })
    }

    /// A SUBSCRIBE or an UNSUBSCRIBE has ended. Most clients send no further one.
    pub(crate) fn handle_request_ended(&self) {
        self.opening_turns.free_if_idle();
        self.lookup_turns.free_if_idle();
        self.response_turns.free_if_idle();
    }

    /// How many subscriptions there are, and messages that were not acknowledged.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let unacknowledged = self.outbound.borrow().unacknowledged_count();
        (self.subscriptions.borrow().count(), unacknowledged)
    }

    /// The records that wait in the log and have not been sent yet.
    pub(crate) fn waiting_records(&self) -> Backlog {
        let registration = self.registration.get();
        registration.map_or_else(Backlog::default, Registration::waiting_records)
    }

    /// PUBACK: the client has a message.
    pub(crate) fn handle_puback(
        &self,
        shard: &Rc<Shard>,
        connection: &MqttConnection,
        packet_id: u16,
    ) {
        let outbound = &self.outbound;
        if outbound.complete(
            (shard, connection),
            packet_id,
            Outbound::handle_acknowledged,
        ) {
            self.handle_delivered(shard, packet_id);
            self.give_room();
        }
    }

    /// A message does not have to be sent again.
    fn handle_delivered(&self, shard: &Rc<Shard>, packet_id: u16) {
        if let Some(memberships) = self.memberships.get() {
            memberships.handle_acknowledged(shard, packet_id);
        }
        let backlog = &self.owed.backlog;
        backlog
            .borrow_mut()
            .update(|it| it.handle_acknowledged(packet_id));
        schedule_save(shard, self);
    }

    /// Lists a message in flight as one that the session cannot receive.
    fn record_refused(&self, shard: &Rc<Shard>, client_id: &str, packet_id: u16) {
        let mut all = self.outbound.borrow().unacknowledged().into_iter();
        let own = all.find(|one| one.packet_id == packet_id && one.name.is_partition());
        let own = own.map(|one| (one.name, one.offset));
        if let Some(place) = own.or_else(|| self.memberships.get()?.place_of(packet_id)) {
            misses::record_message(shard, client_id, place, Certainty::Lost, Cause::Refused);
        }
    }

    /// PUBCOMP: the identifier of a delivery with QoS 2 is free.
    pub(crate) fn handle_pubcomp(
        &self,
        shard: &Shard,
        connection: &MqttConnection,
        packet_id: u16,
    ) {
        self.outbound
            .complete((shard, connection), packet_id, Outbound::handle_pubcomp);
        self.give_room();
    }

    /// Identifiers for which PUBREL is due when the session resumes.
    pub(crate) fn awaiting_pubcomp(&self) -> Vec<u16> {
        self.outbound.borrow().awaiting_pubcomp().to_vec()
    }

    /// The subscription to a filter.
    pub(crate) fn subscription(&self, filter: &str) -> Option<Subscription> {
        self.subscriptions.borrow().get(filter).cloned()
    }

    /// Removes the subscription to a filter; false when there is none.
    pub(crate) fn drop_subscription(&self, filter: &str) -> bool {
        let backlog = &self.owed.backlog;
        backlog
            .borrow_mut()
            .update(|it| it.handle_unsubscribed(filter));
        if let Some(registration) = self.registration.get() {
            registration.unsubscribe(filter);
        }
        self.subscriptions.borrow_mut().remove(filter)
    }

    /// Whether the connection has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Whether a message may be sent now.
    pub(crate) fn has_room(&self, connection: &MqttConnection, needs_window: bool) -> bool {
        let has_window = self.has_window(connection, needs_window);
        let is_open = connection.takes_deliveries();
        has_window && is_open && !self.ended.get() && !connection.sender.is_behind()
    }

    fn has_window(&self, connection: &MqttConnection, needs_window: bool) -> bool {
        let is_paused = self.is_throttled.get() || connection.delays_connack();
        !is_paused && self.outbox.has_capacity() && (!needs_window || self.outbound.has_room())
    }

    /// Sets the QoS of a delivery. Above 0 it enters the window, and its identifier is returned.
    pub(crate) fn begin(
        &self,
        shard: &Shard,
        delivery: &mut Delivery,
        qos: Qos,
        place: (PartitionName, i64),
    ) -> Option<u16> {
        (qos != Qos::AtMostOnce).then(|| {
            let sent = self.outbound.send(now_ms(shard), place, qos);
            (delivery.qos, delivery.packet_id, delivery.dup) = sent;
            delivery.packet_id
        })
    }

    /// Whether it waits for no message of the log, and has no filters but so many new ones.
    pub(crate) fn has_only_new_filters(&self, new_count: usize) -> bool {
        let subscriptions = self.subscriptions.borrow();
        let mut own = subscriptions.all().filter(|it| !it.is_shared());
        own.nth(new_count).is_none() && !self.outbound.borrow().has_resends()
    }

    /// There may be room, or what was waited for is sent.
    pub(crate) fn give_room(&self) {
        self.owed.room.notify();
        self.room.notify();
        self.live.changed.notify();
        if let Some(memberships) = self.memberships.get() {
            memberships.give_room();
        }
        if let Some(feed) = self.sys.get() {
            feed.room.notify();
        }
    }

    /// The connection has ended: nothing more is sent.
    pub(crate) fn end(&self) {
        self.ended.set(true);
        self.live.end();
        self.owed.end();
        self.cursors.replace(self.current_cursors());
        self.sources.take();
        self.gate.wake();
        if let Some(registration) = self.registration.get() {
            registration.end();
        }
        self.end.notify();
        if let Some(feed) = self.sys.get() {
            feed.changed.notify();
        }
        self.give_room();
    }

    /// What is kept of the subscriber. Returns the counts of [`Subscriptions::snapshot`].
    pub(crate) fn snapshot(&self, session: &mut Session) -> Kept {
        session.cursors = self.current_cursors();
        let kept = self.subscriptions.borrow_mut().snapshot(session);
        let version_max = self
            .registration
            .get()
            .map_or(u64::MAX, Registration::catalog_version_max);
        let backlog = self.owed.backlog.borrow();
        session.catalog_version = session
            .catalog_version
            .min(self.made_behind.get())
            .min(self.missed_values.catalog_version_max(&backlog))
            .min(version_max);
        session.retained = backlog.snapshot();
        session.set_window(self.outbound.borrow().window());
        kept
    }

    fn current_cursors(&self) -> Vec<Cursor> {
        let (sources, cursors) = (self.sources.borrow(), self.cursors.borrow());
        let cursor = |&name: &PartitionName| {
            let offset = self.oldest(name)?;
            Some(Cursor { name, offset })
        };
        let not_read = cursors
            .iter()
            .filter(|one| !sources.contains_key(&one.name));
        let read = sources.keys().filter_map(cursor);
        read.chain(not_read.copied()).collect()
    }

    /// The first offset that the client may not have, in a partition that is read.
    fn oldest(&self, name: PartitionName) -> Option<i64> {
        let next = self.registration.get()?.cursor(name)?;
        let unacknowledged = self.outbound.borrow().oldest(name);
        Some(unacknowledged.map_or(next, |offset| offset.min(next)))
    }

    /// Where the session goes on in a partition that is not read yet.
    fn cursor(&self, name: PartitionName) -> Option<i64> {
        let cursors = self.cursors.borrow();
        let found = cursors.iter().find(|cursor| cursor.name == name);
        found.map(|cursor| cursor.offset)
    }

    /// The first unsent offset of a partition. While the session resumes, any may still be opened.
    fn position(&self, shard: &Shard, name: PartitionName) -> Option<i64> {
        let registration = self.registration.get()?;
        let may_open = || self.made_behind.get() < u64::MAX || registration.may_find_older(shard);
        let unopened = || may_open().then(|| self.cursor(name).unwrap_or(0));
        registration.cursor(name).or_else(unopened)
    }

    fn is_member(&self) -> bool {
        self.registration.get().is_some_and(Registration::is_member)
    }

    /// Calls `visit` with the filters that are not shared.
    pub(crate) fn with_filters<T>(&self, visit: impl FnOnce(&[&str]) -> T) -> T {
        let subscriptions = self.subscriptions.borrow();
        let own = subscriptions.all().filter(|one| !one.is_shared());
        visit(&Vec::from_iter(own.map(|one| one.filter.as_str())))
    }

    /// For each partition with records that wait now, the offset after the last.
    pub(crate) fn backlog_ends(&self) -> Offsets {
        let mut ends = Offsets::new();
        let Some(registration) = self.registration.get() else {
            return ends;
        };
        for (&name, source) in self.sources.borrow().iter() {
            if let Some(end) = registration.head(name).max(source.live_from)
                && registration.cursor(name).is_some_and(|next| next < end)
            {
                ends.insert(name, end);
            }
        }
        ends
    }

    /// How many records below these ends are neither sent nor skipped yet, and can be.
    pub(crate) fn unread_count(&self, ends: &Offsets) -> i64 {
        let of_partition = |(name, end): (&PartitionName, &i64)| {
            let registration = self
                .registration
                .get()
                .filter(|it| !it.awaits_centre(*name))?;
            let next = registration.cursor(*name)?;
            Some((end - next).max(0))
        };
        ends.iter().filter_map(of_partition).sum()
    }

    /// How the message at an offset is delivered; `None` when no subscription matches.
    pub(crate) fn matching(
        &self,
        topic: &str,
        is_own: bool,
        place: (PartitionName, i64),
    ) -> Option<Match> {
        self.subscriptions.borrow().matching(topic, is_own, place)
    }

    async fn wait_for_end(&self) {
        self.end.until(|| self.ended.get()).await;
    }
}

/// PUBREC: the client has a message with QoS 2.
pub(crate) fn handle_pubrec(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, packet_id: u16) {
    let deliveries = connection.deliveries(shard);
    let outbound = &deliveries.outbound;
    if outbound.borrow().awaiting_pubcomp().contains(&packet_id) {
        // Its PUBREL is queued or sent on this connection.
        return;
    }
    if !outbound.update(|window| window.handle_pubrec(packet_id)) {
        return connection.core.borrow_mut().send_pubrel(packet_id);
    }
    deliveries.handle_delivered(shard, packet_id);
    release(shard, connection, &deliveries, &[packet_id]);
}

/// Waits while the socket takes nothing, and for a place in the window.
pub(crate) async fn wait_for_room(
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    (room, needs_window): (&Notify, bool),
) {
    loop {
        if deliveries.ended.get() {
            return;
        }
        // What a connection does not take any more is not delivered: its end follows.
        if !connection.takes_deliveries() {
            return deliveries.wait_for_end().await;
        }
        let has_window = deliveries.has_window(connection, needs_window);
        if connection.sender.is_behind() {
            connection.sender.written().await;
        } else if has_window {
            return;
        } else {
            room.wait().await;
        }
    }
}
