//! Sends a subscriber its retained messages, filter by filter and in the order of topics.
//!
//! The position is a [`Backlog`]. The index is asked for a page of messages when the client can
//! take some, and what it cannot take is dropped again, so a slow client holds no memory.
//!
//! Invariant: for each cut, a subscriber gets the messages from before it, then the retained
//! messages, and only then what was published later, on any topic. Most clients subscribe again at
//! each connect, and would otherwise see each topic's last value and then its past.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::{
    MQTT_DESIRED_POLL_INTERVAL, MQTT_EARLIER_POLL_INTERVAL, MQTT_EARLIER_STALL_MAX,
    MQTT_FILTERS_PER_TURN, MQTT_RETAINED_AT_ONCE, MQTT_RETAINED_REMOTE_PAGES,
};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_mqtt_storage::state::retained::{LoadedPage, StateAtCut};
use daemon_mqtt_storage::state::{desired, retained};
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mqtt::lazy::Lazy;
use mqtt::live::CutId;
use mqtt::retained::{Backlog, DesiredValue, Missing, Snapshot};
use mqtt::session::Subscription;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::encode::Delivery;
use mqtt_wire::message::Qos;
use storage_segments::disk::Clock as _;

use crate::client::connection::MqttConnection;
use crate::client::deliver::{Deliveries, coalesce, schedule_save, send, wait_for_room};
use crate::client::subscribe;
use crate::routing::live::Receiver as _;
use crate::routing::live::cut::Offsets;

/// The retained messages that a connection still has to send.
#[derive(Default)]
pub(crate) struct Owed {
    pub(crate) backlog: RefCell<Lazy<Backlog>>,
    /// The oldest first. Messages from after its cut wait.
    stages: RefCell<VecDeque<Stage>>,
    is_sending: Cell<bool>,
    /// A task waits for withheld desired values.
    awaits_desired: Cell<bool>,
    withheld: RefCell<Option<Rc<desired::Withheld>>>,
    /// The retained messages of `$SYS` are due, which [`crate::client::sys`] sends.
    pub(crate) has_statistics: Cell<bool>,
    has_ended: Cell<bool>,
    /// The window, or one of the flags above, has changed.
    pub(crate) room: Notify,
}

/// One SUBSCRIBE, from its cut until its retained messages have been sent.
struct Stage {
    cut: CutId,
    /// For each partition with unsent messages from before the cut, the offset after them.
    earlier_ends: Offsets,
    snapshot: Option<Arc<Snapshot>>,
    /// Its SUBACK has left.
    is_acknowledged: bool,
    values: Values,
}

/// The retained values that a stage sends.
///
/// A session that resumes before it has had them needs two stages, because the state at its
/// subscription is gone. The time that divides them is the start of its waiting messages.
#[derive(Clone, Copy)]
pub(crate) enum Values {
    All,
    /// These precede the waiting messages.
    Before(i64),
    /// These follow them, since the waiting messages may include their earlier values.
    Since(i64),
    /// Only the desired values that an earlier stage had to leave out, or that were missed.
    Withheld,
}

impl Owed {
    /// The backlog of a stored session; nothing is sent before it is looked up again.
    pub(crate) fn new(saved: &[(String, String)]) -> Self {
        let owed = Self::default();
        if !saved.is_empty() {
            *owed.backlog.borrow_mut().allocate() = Backlog::resume(saved);
        }
        owed
    }

    /// Looks up what is retained for filters, each from a topic on, until [`start`] sends it.
    pub(crate) async fn look_up(
        &self,
        shard: &Shard,
        state: StateAtCut,
        wanted: &[(Arc<str>, &str)],
    ) {
        let cut = state.cut;
        let filters = wanted.iter().map(|(filter, _)| Arc::clone(filter));
        let (snapshot, candidates) = state.take(filters.collect()).await.unzip();
        self.update(cut, |stage| stage.snapshot = snapshot.map(Arc::new));
        let mut candidates = candidates.into_iter().flatten();
        for (index, chunk) in wanted.chunks(MQTT_FILTERS_PER_TURN).enumerate() {
            if index > 0 {
                shard.yield_if_due().await;
            }
            for (filter, from) in chunk {
                let may_match =
                    candidates.next() == Some(true) || !desired::sources(shard, filter).is_empty();
                let missing = may_match.then(|| Missing {
                    from: (*from).into(),
                    cut,
                });
                let mut backlog = self.backlog.borrow_mut();
                match missing {
                    Some(_) => backlog.allocate().set(filter, missing),
                    None => backlog.update(|it| it.set(filter, None)),
                }
            }
        }
    }

    /// Restricts a cut that has not started.
    pub(crate) fn select(&self, cut: CutId, values: Values) {
        self.update(cut, |stage| stage.values = values);
    }

    /// The records of a partition below `end` precede a cut.
    pub(crate) fn handle_earlier(&self, cut: CutId, name: PartitionName, end: i64) {
        self.update(cut, |stage| {
            let known = stage.earlier_ends.entry(name).or_default();
            *known = end.max(*known);
        });
        self.room.notify();
    }

    fn update<T>(&self, cut: CutId, change: impl FnOnce(&mut Stage) -> T) -> Option<T> {
        let mut stages = self.stages.borrow_mut();
        stages.iter_mut().find(|stage| stage.cut == cut).map(change)
    }

    /// Whether newly published messages have to wait.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_backlog_pending() || (self.has_statistics.get() && !self.has_ended.get())
    }

    /// As [`Owed::is_pending`], without regard to `$SYS`.
    pub(crate) fn is_backlog_pending(&self) -> bool {
        !self.stages.borrow().is_empty() && !self.has_ended.get()
    }

    /// The offset from which the records of a partition have to wait.
    pub(crate) fn limit(&self, name: PartitionName) -> i64 {
        if !self.is_pending() {
            return i64::MAX;
        }
        let stages = self.stages.borrow();
        let end = stages
            .front()
            .and_then(|stage| stage.earlier_ends.get(&name));
        end.copied().unwrap_or(0)
    }

    /// Waits until nothing is pending. The caller must not keep earlier messages from being sent.
    pub(crate) async fn sent(&self) {
        self.room.until(|| !self.is_pending()).await;
    }

    /// The connection has ended.
    pub(crate) fn end(&self) {
        self.has_ended.set(true);
    }

    /// The filter to serve next, if it belongs to this cut.
    fn first(&self, cut: CutId) -> Option<(Arc<str>, Missing)> {
        self.backlog
            .borrow()
            .first()
            .filter(|(_, missing)| missing.cut == cut)
    }
}

/// Messages from after a new cut wait until [`start`] has done its work.
pub(crate) fn hold_later_messages(deliveries: &Deliveries, cut: CutId) {
    let stage = Stage {
        cut,
        earlier_ends: deliveries.backlog_ends(),
        snapshot: None,
        is_acknowledged: false,
        values: Values::All,
    };
    deliveries.owed.stages.borrow_mut().push_back(stage);
    advance(deliveries);
}

/// Ends the stages that have nothing left to send. Returns the first cut if it can be served.
fn advance(deliveries: &Deliveries) -> Option<CutId> {
    let owed = &deliveries.owed;
    let mut stages = owed.stages.borrow_mut();
    stages.retain(|stage| !stage.is_acknowledged || owed.backlog.borrow().has_missing(stage.cut));
    stages.shrink_to_fit();
    deliveries
        .live()
        .hold_from(stages.front().map(|stage| stage.cut));
    deliveries.give_room();
    let first = stages.front()?;
    (first.is_acknowledged && !deliveries.has_ended()).then_some(first.cut)
}

/// Sends what was looked up for a cut, in a task of its own: the client must be read meanwhile,
/// since its acknowledgements free the window.
pub(crate) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    cut: CutId,
) {
    deliveries
        .owed
        .update(cut, |stage| stage.is_acknowledged = true);
    if advance(deliveries).is_none() || deliveries.owed.is_sending.replace(true) {
        return;
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    task::spawn(async move {
        while let Some(cut) = advance(&deliveries) {
            let mut transfer = Transfer {
                shard: &shard,
                connection: &connection,
                deliveries: &deliveries,
                cut,
                page_count: MQTT_RETAINED_AT_ONCE,
                needs_window: false,
            };
            if let Some(Values::Before(time_ms)) = transfer.values() {
                transfer.send_all().await;
                subscribe::send_deferred(&shard, &connection, Values::Since(time_ms));
            } else {
                transfer.wait_for_earlier_messages().await;
                transfer.send_all().await;
            }
        }
        schedule_save(&shard, &deliveries);
        deliveries.owed.is_sending.set(false);
    });
}

/// The task that sends a subscriber's backlog.
struct Transfer<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<MqttConnection>,
    deliveries: &'a Rc<Deliveries>,
    cut: CutId,
    /// Messages to ask for. It follows the number that the client takes at a time.
    page_count: usize,
    /// The last message that was tried has QoS 1 or 2, and did not fit.
    needs_window: bool,
}

impl Transfer<'_> {
    fn values(&self) -> Option<Values> {
        self.deliveries.owed.update(self.cut, |stage| stage.values)
    }

    /// Gives up if they stall although the client could take them, as in an unreadable partition.
    async fn wait_for_earlier_messages(&self) {
        let deliveries = self.deliveries;
        let owed = &deliveries.owed;
        let mut left_count = self.earlier_count();
        let mut progress_at = self.shard.clock().now();
        while left_count > 0 && self.shard.clock().now() < progress_at + MQTT_EARLIER_STALL_MAX {
            wait_for_room(self.connection, deliveries, (&owed.room, true)).await;
            task::sleep(MQTT_EARLIER_POLL_INTERVAL).await;
            let count_before = std::mem::replace(&mut left_count, self.earlier_count());
            if left_count < count_before {
                progress_at = self.shard.clock().now();
            }
        }
        owed.update(self.cut, |stage| stage.earlier_ends.clear());
    }

    /// The number of records, and of batches in flight, that have to be sent first.
    fn earlier_count(&self) -> i64 {
        let deliveries = self.deliveries;
        // A record must not be read before all filters that it may match are active.
        let may_read = deliveries.subscriptions.borrow().open_cuts().is_empty();
        let mut count = 0;
        for (name, end) in deliveries.live().unsent_ends() {
            match end.filter(|_| may_read) {
                Some(end) => deliveries.owed.handle_earlier(self.cut, name, end),
                None => count += 1,
            }
        }
        let with_records = |stage: &mut Stage| count + deliveries.unread_count(&stage.earlier_ends);
        deliveries.owed.update(self.cut, with_records).unwrap_or(0)
    }

    /// Returns when all is sent, or the connection has ended.
    async fn send_all(&mut self) {
        let deliveries = self.deliveries;
        let owed = &deliveries.owed;
        while !deliveries.has_ended() {
            let Some((filter, missing)) = owed.first(self.cut) else {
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
        let snapshot = owed
            .update(self.cut, |stage| stage.snapshot.clone())
            .flatten();
        let from = Arc::clone(&missing.from);
        let mut page = retained::load_page(shard, Arc::clone(&filter), from, snapshot, count).await;
        let is_late = matches!(self.values(), Some(Values::Withheld));
        let earlier = owed.withheld.borrow().clone();
        let is_wanted = |value: DesiredValue| {
            let was_withheld = earlier.as_ref().is_some_and(|it| it.includes(value));
            let is_due = !value.is_cleared() && (!is_late || was_withheld);
            is_due || deliveries.missed_values.includes(value)
        };
        let withheld =
            desired::complete_page(shard, &filter, &missing.from, count, &is_wanted, &mut page)
                .await;
        shard.yield_if_due().await;
        if owed.first(self.cut) != Some((Arc::clone(&filter), missing.clone())) {
            return;
        }
        let subscription = deliveries.subscription(&filter);
        let Some(subscription) = subscription.or_else(|| missing.begun_delivery(&filter)) else {
            return owed
                .backlog
                .borrow_mut()
                .update(|it| it.handle_unsubscribed(&filter));
        };
        if let Some(withheld) = withheld {
            owed.backlog
                .borrow_mut()
                .allocate()
                .defer(&filter, &missing.from);
            self.send_desired_later(withheld.generation);
            owed.withheld.replace(Some(Rc::new(withheld)));
        }
        let next = coalesce(shard, self.connection, deliveries, || {
            self.send_page((&filter, &subscription), page)
        });
        owed.backlog.borrow_mut().update(|it| it.advance(next));
    }

    /// Other messages do not wait for the desired values that are withheld in this generation.
    fn send_desired_later(&self, generation: u64) {
        if self.deliveries.owed.awaits_desired.replace(true) {
            return;
        }
        let shard = Rc::clone(self.shard);
        let connection = Rc::clone(self.connection);
        let deliveries = Rc::clone(self.deliveries);
        task::spawn(async move {
            let owed = &deliveries.owed;
            while !deliveries.has_ended() {
                task::sleep(MQTT_DESIRED_POLL_INTERVAL).await;
                if desired::generation(&shard).await != generation && !owed.is_pending() {
                    owed.awaits_desired.set(false);
                    return subscribe::send_deferred(&shard, &connection, Values::Withheld);
                }
            }
        });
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
            // The waiting messages include no earlier desired value.
            match self.values().filter(|_| !message.stored.is_desired()) {
                Some(Values::Before(time_ms)) if message.stored.timestamp_ms >= time_ms => {
                    let mut backlog = deliveries.owed.backlog.borrow_mut();
                    backlog.allocate().defer(filter, &content.topic);
                    continue;
                }
                Some(Values::Since(time_ms)) if message.stored.timestamp_ms < time_ms => continue,
                Some(Values::Withheld) => continue,
                Some(_) | None => {}
            }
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
                backlog
                    .allocate()
                    .handle_sent(filter, &content.topic, packet_id);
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
        identifier: subscription.identifier,
        expiry_seconds: stored.expiry_left(shard.expiry_clock()).ok()?,
        ..Delivery::default()
    };
    let qos = subscription.quality().min(stored.message.qos);
    let packet_id = deliveries.begin(shard, &mut delivery, qos, (PartitionName::RETAINED, 0));
    Some((delivery, packet_id))
}
