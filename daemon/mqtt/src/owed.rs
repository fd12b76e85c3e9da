//! Sends a subscriber its retained messages, filter by filter and in the order of topics.
//!
//! The position is a [`Backlog`]. The index is asked for a page of messages when the client can
//! take some, and what it cannot take is dropped again, so a slow client holds no memory.
//!
//! Invariant: a subscriber gets the messages that waited before its SUBSCRIBE, then the retained
//! messages, and only then what was published later, on any topic.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use mqtt::encode::Delivery;
use mqtt::message::Qos;
use mqtt::retained::{Backlog, Missing, Snapshot};
use mqtt::session::{PartitionName, Subscription};
use node::shard::Shard;
use runtime::notify::Notify;
use runtime::task;
use storage::disk::Clock as _;

use super::connection::MqttConnection;
use super::deliver::{Deliveries, EarlierEnds, coalesce, schedule_save, send, wait_for_room};
use super::limits::{
    MQTT_EARLIER_POLL_INTERVAL, MQTT_EARLIER_STALL_MAX, MQTT_FILTERS_PER_TURN,
    MQTT_RETAINED_AT_ONCE, MQTT_RETAINED_REMOTE_PAGES,
};
use super::live::LiveSubscriber;
use super::messages::Deliverable;
use super::retained::{self, LoadedPage, Uncommitted};

/// The retained messages that a connection still has to send.
#[derive(Default)]
pub(super) struct Owed {
    pub(super) backlog: RefCell<Backlog>,
    /// The newest one that the backlog refers to, which keeps the values of the others too.
    snapshot: Cell<Option<Snapshot>>,
    uncommitted: Uncommitted,
    earlier_ends: RefCell<EarlierEnds>,
    /// From a SUBSCRIBE to its SUBACK, and while a session with a backlog resumes.
    is_subscribing: Cell<bool>,
    is_sending: Cell<bool>,
    /// The retained messages of `$SYS` are due, which [`super::sys`] sends.
    pub(super) has_statistics: Cell<bool>,
    has_ended: Cell<bool>,
    /// The window, or one of the flags above, has changed.
    pub(super) room: Notify,
}

impl Owed {
    /// The backlog of a stored session; nothing is sent before it is looked up again.
    pub(super) fn new(saved: &[(String, String)]) -> Self {
        Self {
            backlog: RefCell::new(Backlog::resume(saved)),
            is_subscribing: Cell::new(!saved.is_empty()),
            ..Self::default()
        }
    }

    /// Looks up what is retained for filters, each from a topic on, until [`start`] sends it.
    pub(super) async fn look_up(
        &self,
        shard: &Rc<Shard>,
        live: &LiveSubscriber,
        wanted: &[(Arc<str>, &str)],
    ) {
        for (index, chunk) in wanted.chunks(MQTT_FILTERS_PER_TURN).enumerate() {
            if index > 0 {
                shard.yield_if_due().await;
            }
            let filters = chunk.iter().map(|(filter, _)| Arc::clone(filter));
            let taken = self.uncommitted.snapshot(shard, live, filters.collect());
            let Some((snapshot, candidates)) = taken.await else {
                return;
            };
            for ((filter, from), may_match) in chunk.iter().zip(candidates) {
                let missing = may_match.then(|| Missing {
                    from: (*from).into(),
                    end: snapshot.end,
                });
                self.backlog.borrow_mut().set(filter, missing);
            }
            self.snapshot.set(Some(snapshot));
        }
    }

    /// Whether newly published messages have to wait.
    pub(super) fn is_pending(&self) -> bool {
        self.is_backlog_pending() || (self.has_statistics.get() && !self.has_ended.get())
    }

    /// As [`Owed::is_pending`], without regard to `$SYS`.
    pub(super) fn is_backlog_pending(&self) -> bool {
        (self.is_subscribing.get() || self.is_sending.get()) && !self.has_ended.get()
    }

    /// The offset from which the records of a partition have to wait.
    pub(super) fn limit(&self, name: PartitionName) -> i64 {
        if !self.is_pending() {
            return i64::MAX;
        }
        self.earlier_ends.borrow().get(&name).copied().unwrap_or(0)
    }

    /// Waits until nothing is pending. The caller must not keep earlier messages from being sent.
    pub(super) async fn sent(&self) {
        self.room.until(|| !self.is_pending()).await;
    }

    /// The connection has ended.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    fn first(&self) -> Option<(Arc<str>, Missing)> {
        self.backlog.borrow().first()
    }
}

/// A SUBSCRIBE has arrived: later messages wait until [`start`] has done its work.
pub(super) fn hold_later_messages(deliveries: &Deliveries) {
    let owed = &deliveries.owed;
    if !owed.is_pending() {
        owed.earlier_ends.replace(deliveries.earlier_ends());
    }
    owed.is_subscribing.set(true);
}

/// Sends what was looked up, in a task of its own: the client must be heard meanwhile, since its
/// acknowledgements make room.
pub(super) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
) {
    let owed = &deliveries.owed;
    owed.is_subscribing.set(false);
    if owed.is_sending.replace(true) {
        return deliveries.give_room();
    }
    if owed.first().is_none() {
        return finish(deliveries);
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    task::spawn(async move {
        let mut transfer = Transfer {
            shard: &shard,
            connection: &connection,
            deliveries: &deliveries,
            page_count: MQTT_RETAINED_AT_ONCE,
            needs_window: false,
        };
        transfer.wait_for_earlier_messages().await;
        transfer.send_all().await;
        schedule_save(&shard, &deliveries);
        finish(&deliveries);
    });
}

fn finish(deliveries: &Deliveries) {
    let owed = &deliveries.owed;
    owed.is_sending.set(false);
    owed.snapshot.set(None);
    owed.uncommitted.clear();
    owed.earlier_ends.take();
    deliveries.give_room();
}

/// The task that sends a subscriber's backlog.
struct Transfer<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<MqttConnection>,
    deliveries: &'a Rc<Deliveries>,
    /// Messages to ask for. It follows the number that the client takes at a time.
    page_count: usize,
    /// The last message that was tried has QoS 1 or 2, and did not fit.
    needs_window: bool,
}

impl Transfer<'_> {
    /// Gives up if they stall although the client could take them, as in an unreadable partition.
    async fn wait_for_earlier_messages(&self) {
        let deliveries = self.deliveries;
        let owed = &deliveries.owed;
        let count = || deliveries.earlier_count(&owed.earlier_ends.borrow());
        let mut left_count = count();
        let mut progress_at = self.shard.clock().now();
        while left_count > 0 && self.shard.clock().now() < progress_at + MQTT_EARLIER_STALL_MAX {
            wait_for_room(self.connection, deliveries, (&owed.room, true)).await;
            task::sleep(MQTT_EARLIER_POLL_INTERVAL).await;
            let count_before = std::mem::replace(&mut left_count, count());
            if left_count < count_before {
                progress_at = self.shard.clock().now();
            }
        }
        owed.earlier_ends.take();
    }

    /// Returns when all is sent, or the connection has ended.
    async fn send_all(&mut self) {
        let deliveries = self.deliveries;
        let owed = &deliveries.owed;
        while !deliveries.has_ended() {
            if owed.is_subscribing.get() {
                // What is new comes after its SUBACK.
                owed.room.wait().await;
                continue;
            }
            let Some((filter, missing)) = owed.first() else {
                return;
            };
            wait_for_room(self.connection, deliveries, (&owed.room, self.needs_window)).await;
            // Boxed, so that its state takes no memory while the client is slow.
            Box::pin(self.step(filter, missing)).await;
        }
    }

    async fn step(&mut self, filter: Arc<str>, missing: Missing) {
        let shard = self.shard;
        let deliveries = self.deliveries;
        let owed = &deliveries.owed;
        let count = self.page_count;
        let mut page =
            retained::load_page(shard, Arc::clone(&filter), missing.clone(), count).await;
        owed.uncommitted.apply(&filter, &missing.from, &mut page);
        shard.yield_if_due().await;
        if owed.is_subscribing.get() || owed.first() != Some((Arc::clone(&filter), missing)) {
            return;
        }
        let Some(subscription) = deliveries.subscription(&filter) else {
            return owed.backlog.borrow_mut().handle_unsubscribed(&filter);
        };
        let next = coalesce(shard, self.connection, deliveries, || {
            self.send_page((&filter, &subscription), page)
        });
        owed.backlog.borrow_mut().advance(next);
    }

    /// Sends as many messages as the client takes. Returns the topic from which to continue.
    fn send_page(
        &mut self,
        (filter, subscription): (&Arc<str>, &Subscription),
        page: LoadedPage,
    ) -> Option<Arc<str>> {
        let connection = self.connection;
        let deliveries = self.deliveries;
        for (sent_count, message) in page.messages.into_iter().enumerate() {
            let content = &message.stored.message;
            self.needs_window = subscription.quality().min(content.qos) != Qos::AtMostOnce;
            if !deliveries.has_room(connection, self.needs_window) {
                self.page_count = sent_count.max(1);
                return Some(Arc::clone(&content.topic));
            }
            let begun = begin(self.shard, connection, deliveries, (subscription, &message));
            let Some((delivery, packet_id)) = begun else {
                continue;
            };
            if let Some(packet_id) = packet_id {
                let mut backlog = deliveries.owed.backlog.borrow_mut();
                backlog.handle_sent(filter, &content.topic, packet_id);
            }
            send(self.shard, connection, deliveries, message, delivery);
        }
        self.needs_window = false;
        let count_max = MQTT_RETAINED_REMOTE_PAGES * MQTT_RETAINED_AT_ONCE;
        self.page_count = (2 * self.page_count).min(count_max);
        page.next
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
