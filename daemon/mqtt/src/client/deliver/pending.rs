//! Sends a subscriber the records that the router has matched for it.
//!
//! They are sent at once from the read that matched them. What the client cannot take then is read
//! from the log again by a task, which lives only while the subscriber lags.
//!
//! Invariant: one task of a subscriber at a time holds messages.

use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::{MemoryBudget, Reservation};
use daemon_mqtt_storage::base::limits::MQTT_READ_AHEAD_TIME;
use daemon_mqtt_storage::base::partitions::name_of;
use daemon_mqtt_storage::log::commands;
use daemon_mqtt_storage::log::fetch::{Unreadable, wait_until_retry};
use daemon_mqtt_storage::log::messages::{Deliverable, Messages, Read};
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::live::Verdict;
use mqtt::routing::Pending;
use mqtt::subscriptions::{Match, MessageCopy};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::encode::Delivery;
use mqtt_wire::message::Qos;
use mqtt_wire::reason::ReasonCode;

use super::{Deliveries, Source, outbox, release, schedule_save, send, wait_for_room};
use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::routing::router::membership::Found;
use crate::routing::router::{Subscriber, lagging, read_pending};

/// Why a message cannot be sent yet.
#[derive(Clone, Copy)]
pub(super) enum Blocked {
    /// See [`Verdict::Wait`].
    InLiveQueue,
    /// Retained messages go first.
    ByRetained,
    /// See [`commands::awaits_time`].
    ByClock,
    ByClient {
        needs_window: bool,
    },
}

/// How the turn of a partition has ended.
enum TurnEnd {
    Done,
    Downloading,
    /// The messages that were read are dropped, and the turn is kept.
    WaitsForClient {
        needs_window: bool,
    },
    /// This record may wait for other partitions, which need the turn.
    WaitsForLiveQueue(Read),
    WaitsForTime(Read),
}

/// One partition of one subscriber.
#[derive(Clone, Copy)]
struct Context<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<MqttConnection>,
    deliveries: &'a Rc<Deliveries>,
    source: &'a Source,
}

impl Subscriber for MqttConnection {
    fn handle_matched(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        name: PartitionName,
        read: Option<&Messages>,
    ) -> usize {
        let deliveries = self.deliveries(shard);
        let source = deliveries.sources.borrow().get(&name).cloned();
        source.map_or(0, |source| serve(shard, &self, &deliveries, &source, read))
    }

    fn handle_found(self: Rc<Self>, shard: &Rc<Shard>, found: Found) {
        super::sources::handle_found(shard, &self, found);
    }

    fn persistent_name(&self) -> Option<Arc<str>> {
        (self.expiry_seconds.get() > 0).then(|| self.client_id())
    }

    fn connected_name(&self) -> Option<Arc<str>> {
        Some(self.client_id())
    }

    fn receives(&self, shard: &Shard, topic: &str) -> bool {
        self.may_receive(shard, topic)
    }

    fn handle_deleted(&self, name: PartitionName) {
        if let Some(deliveries) = self.deliveries_if_any() {
            deliveries.sources.borrow_mut().remove(&name);
            if let Some(registration) = deliveries.registration.get() {
                deliveries.live.handle_consumed(registration, name);
            }
        }
    }

    fn handle_checkpoint(self: Rc<Self>, shard: &Rc<Shard>) {
        super::saving::checkpoint(shard, &self);
    }
}

/// Sends what is pending and in `read`, and starts a task for the rest. Returns the number of
/// messages that were handled at once.
pub(super) fn serve(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    source: &Rc<Source>,
    read: Option<&Messages>,
) -> usize {
    if source.is_reading.get() || source.has_stopped.get() {
        return 0;
    }
    let context = Context {
        shard,
        connection,
        deliveries,
        source,
    };
    let mut handled = 0;
    // A partition that waits for the window is not overtaken by the others.
    let is_free = deliveries.turn.get().is_none_or(|it| it.used_bytes() == 0);
    let read = read.filter(|read| is_free && !read.is_desired);
    match (context.sendable(), read) {
        (Some(Ok(Pending { offsets, .. })), Some(read))
            if read.holds(offsets.start) && !context.follows_retained(offsets.start) =>
        {
            let end = offsets.end.min(read.end);
            let messages = read.range(offsets.start..end);
            let rest = context.send_run(messages, end);
            if let Some((_, Blocked::ByClient { needs_window: true })) = rest {
                deliveries.park_for_window(shard, connection);
            }
            handled = messages.len() - rest.map_or(0, |(rest, _)| rest.len());
        }
        (Some(_), _) => {}
        (None, _) => context.consume(0),
    }
    if context.pending().is_some() {
        start_reading(shard, connection, deliveries, source);
    }
    handled
}

fn start_reading(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    source: &Rc<Source>,
) {
    if let Some(registration) = deliveries.registration.get() {
        lagging::watch(shard, registration.id);
    }
    // It counts among the readers until its task runs.
    let admission = ClientState::of(shard).log_readers.try_reserve(1);
    if admission.is_none() {
        deliveries.park_for_read(shard, connection);
    }
    if deliveries.park_for_page(shard, connection) {
        return;
    }
    source.is_reading.set(true);
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let (deliveries, source) = (Rc::clone(deliveries), Rc::clone(source));
    task::spawn_unboxed(async move {
        drop(admission);
        let context = Context {
            shard: &shard,
            connection: &connection,
            deliveries: &deliveries,
            source: &source,
        };
        context.read_all().await;
        source.is_reading.set(false);
    });
}

impl Context<'_> {
    fn name(self) -> PartitionName {
        name_of(self.source.place)
    }

    fn pending(self) -> Option<Pending> {
        self.deliveries.registration.get()?.pending(self.name())
    }

    /// The pending records that may be sent now, or the partition whose older ones come first.
    fn sendable(self) -> Option<Result<Pending, PartitionName>> {
        if self.source.has_stopped.get() {
            return None;
        }
        let deliveries = self.deliveries;
        let mut pending = self.pending()?;
        // Later records may match a filter that is not active yet.
        let limit = deliveries.owed.limit(self.name());
        if pending.offsets.contains(&(limit - 1)) {
            pending.offsets.end = limit;
        }
        Some(
            deliveries
                .gate
                .admit(self.shard, (self.name(), pending), |name| {
                    deliveries.position(self.shard, name)
                }),
        )
    }

    /// The pending records below `end` are sent or skipped.
    fn consume(self, end: i64) {
        let (deliveries, name) = (self.deliveries, self.name());
        let Some(registration) = deliveries.registration.get() else {
            return;
        };
        registration.consume(self.shard, name, end);
        deliveries.live.handle_consumed(registration, name);
        deliveries.gate.handle_moved(name);
        if deliveries.outbound.borrow().has_resends()
            && let Some(cursor) = registration.cursor(name)
        {
            let gone = deliveries
                .outbound
                .update(|window| window.handle_passed(name, cursor));
            release(self.shard, self.connection, deliveries, &gone);
        }
    }

    /// Reads and sends until nothing is pending, the subscriber is parked, or the connection or the
    /// partition ends.
    ///
    /// Thousands of subscribers may wait here for their clients, so each other step is boxed.
    async fn read_all(self) {
        let mut pause = DownloadPause::default();
        while let Some(sendable) = self.sendable()
            && !self.deliveries.park_for_page(self.shard, self.connection)
        {
            if let Err(first) = sendable {
                let gate = &self.deliveries.gate;
                Box::pin(gate.wait(self.shard, first, pause.next_pause())).await;
                continue;
            }
            if sendable.is_ok_and(|pending| self.follows_retained(pending.offsets.start)) {
                let changes = &self.deliveries.owed.room;
                changes.after(changes.seen()).await;
                continue;
            }
            let turn = self
                .deliveries
                .turn
                .get_or_init(|| MemoryBudget::new("turn", 1));
            let turn = turn.reserve(1).await;
            let served = self.read_unless_socket_is_full().await;
            if let Ok(TurnEnd::WaitsForClient { needs_window }) = served {
                if needs_window && self.deliveries.park_for_window(self.shard, self.connection) {
                    return;
                }
                let progress = Box::pin(self.wait_for_client(needs_window));
                let live = &self.deliveries.live;
                live.while_stalled(self.shard, progress).await;
            }
            drop(turn);
            if !Box::pin(self.wait_after_turn(served, &mut pause)).await {
                return;
            }
        }
    }

    /// Returns false if the connection or the partition has ended.
    async fn wait_after_turn(
        self,
        served: Result<TurnEnd, Unreadable>,
        pause: &mut DownloadPause,
    ) -> bool {
        match &served {
            Ok(TurnEnd::Downloading) => pause.wait().await,
            Ok(TurnEnd::WaitsForLiveQueue(read)) => {
                let waits = || self.pending().is_some() && self.verdict(read) == Verdict::Wait;
                Box::pin(self.deliveries.live.wait_while(self.shard, waits)).await;
            }
            Ok(TurnEnd::WaitsForTime((offset, message))) => {
                if let Some(registration) = self.deliveries.registration.get() {
                    let position = (self.name(), *offset);
                    Box::pin(registration.wait_for_time(self.shard, position, &message.stored))
                        .await;
                }
            }
            Ok(TurnEnd::Done | TurnEnd::WaitsForClient { .. }) | Err(Unreadable) => {
                *pause = DownloadPause::default()
            }
        }
        served.is_ok()
            || task::select! {
                exists = Box::pin(wait_until_retry(self.shard, self.source.place)) => exists,
                () = self.deliveries.wait_for_end() => false,
            }
    }

    async fn read_unless_socket_is_full(self) -> Result<TurnEnd, Unreadable> {
        if self.connection.sender.is_behind() && !self.connection.is_closed() {
            return Ok(TurnEnd::WaitsForClient {
                needs_window: false,
            });
        }
        let readers = &ClientState::of(self.shard).log_readers;
        let admission = readers.reserve(1).await;
        Box::pin(self.read_turn(Some(admission))).await
    }

    /// Sends all that one read has decoded: after other partitions' turns it would be read again.
    async fn read_turn(self, mut admission: Option<Reservation>) -> Result<TurnEnd, Unreadable> {
        let (client_id, name) = (self.connection.client_id(), self.name());
        let is_wanted = |offset, stored: &StoredMessage| {
            let is_own = stored.client_id.as_deref() == Some(&*client_id);
            let (topic, deliveries) = (&stored.message.topic, self.deliveries);
            deliveries
                .matching_or_begun(topic, is_own, (name, offset))
                .is_some()
        };
        let mut turn_end = i64::MAX;
        while let Some(Ok(pending)) = self.sendable()
            && pending.offsets.start < turn_end
            && !self.follows_retained(pending.offsets.start)
            && let Some(registration) = self.deliveries.registration.get()
        {
            // Boxed, so that its state takes no memory while the client is slow.
            let read = Box::pin(read_pending(
                self.shard,
                self.source.place,
                (registration, &pending),
                is_wanted,
            ));
            let Some(read) = read.await? else {
                return Ok(TurnEnd::Downloading);
            };
            // No other subscriber waits for this client.
            admission.take();
            turn_end = turn_end.min(read.decoded_end);
            if let Some(waiting) = self.send_all(&read.messages, read.end).await {
                return Ok(waiting);
            }
        }
        Ok(TurnEnd::Done)
    }

    /// Returns the end of the turn if it has stopped at a message that waits without it.
    async fn send_all(self, mut messages: &[Read], end: i64) -> Option<TurnEnd> {
        let deliveries = self.deliveries;
        let all = messages;
        let mut memory = None;
        while let Some((rest, blocked)) = self.send_run(messages, end)
            && !deliveries.has_ended()
        {
            messages = rest;
            match blocked {
                Blocked::ByClient { .. } if self.connection.is_closed() => {
                    self.source.has_stopped.set(true);
                    deliveries.live.changed.notify();
                    break;
                }
                Blocked::ByClient { needs_window } => {
                    memory = memory.or_else(|| self.reserve(all));
                    let wait =
                        task::timeout(MQTT_READ_AHEAD_TIME, self.wait_for_client(needs_window));
                    if memory.is_none() || wait.await.is_err() {
                        return Some(TurnEnd::WaitsForClient { needs_window });
                    }
                }
                Blocked::ByRetained => break,
                Blocked::InLiveQueue => {
                    return rest.first().cloned().map(TurnEnd::WaitsForLiveQueue);
                }
                Blocked::ByClock => return rest.first().cloned().map(TurnEnd::WaitsForTime),
            }
        }
        None
    }

    /// The memory with which messages may wait for the client.
    fn reserve(self, messages: &[Read]) -> Option<Reservation> {
        let sizes = messages.iter().map(|(_, it)| it.stored.size_bytes() as u64);
        self.shard
            .budgets()
            .mqtt_read_ahead
            .try_reserve(sizes.sum())
    }

    async fn wait_for_client(self, needs_window: bool) {
        let room = (&self.deliveries.room, needs_window);
        let has_room = wait_for_room(self.connection, self.deliveries, room);
        self.connection.unless_closed(has_room).await;
    }

    /// Sends messages in one write, and consumes up to `end` if that were all. Otherwise returns
    /// the rest.
    fn send_run(self, mut messages: &[Read], end: i64) -> Option<(&[Read], Blocked)> {
        // A persistent session needs the offsets of its unacknowledged messages.
        if self.connection.expiry_seconds.get() == 0 {
            messages = self.deliveries.live.skip_finished(self.name(), messages);
        }
        let mut numbered = messages.iter().enumerate();
        let blocked = outbox::coalesce(self.shard, self.connection, self.deliveries, || {
            numbered.find_map(|(index, read)| {
                let blocked = self.send_one(read).err()?;
                Some((index, read.0, blocked))
            })
        });
        self.consume(blocked.map_or(end, |(_, offset, _)| offset));
        let (index, _, blocked) = blocked?;
        Some((messages.get(index..)?, blocked))
    }

    fn verdict(self, (offset, message): &Read) -> Verdict {
        let live = &self.deliveries.live;
        live.verdict(self.shard, (self.name(), *offset), &message.stored)
    }

    /// Sends a message or skips it.
    fn send_one(self, read: &Read) -> Result<(), Blocked> {
        let deliveries = self.deliveries;
        let place = (self.name(), read.0);
        let stored = &read.1.stored;
        let is_own = stored.client_id.as_deref() == Some(&*self.connection.client_id());
        let Some(found) = deliveries.matching_or_begun(&stored.message.topic, is_own, place) else {
            return Ok(());
        };
        match self.verdict(read) {
            Verdict::Wait => return Err(Blocked::InLiveQueue),
            Verdict::Skip(_) if self.connection.expiry_seconds.get() == 0 => {}
            Verdict::Skip(id) => {
                if let Some(id) = id.filter(|_| stored.message.qos != Qos::AtMostOnce) {
                    deliveries
                        .outbound
                        .update(|window| window.handle_located(id, place));
                }
                schedule_save(self.shard, deliveries);
            }
            Verdict::Send(id) => {
                self.send_record(read, found)?;
                deliveries.live.handle_sent(id);
            }
        }
        Ok(())
    }

    /// Sends a message that the client has not got live, unless it is outdated.
    fn send_record(self, (offset, message): &Read, found: Match) -> Result<(), Blocked> {
        let (shard, connection, deliveries) = (self.shard, self.connection, self.deliveries);
        let (stored, name, offset) = (&message.stored, self.name(), *offset);
        let qos = found.qos.min(stored.message.qos);
        let needs_window = qos != Qos::AtMostOnce;
        let was_missed = !needs_window && !self.is_live(offset);
        let is_resend = deliveries.outbound.borrow().is_resend((name, offset));
        if was_missed
            || (deliveries.gaps.contains(name, offset) && !is_resend)
            || deliveries.outbound.borrow().was_delivered(name, offset)
        {
            return Ok(());
        }
        if commands::awaits_time(shard, (name, offset), stored) {
            return Err(Blocked::ByClock);
        }
        if stored.client_id.is_none() && stored.expiry_seconds().is_some() {
            deliveries.has_unsaved_command.set(true);
        }
        let Ok(expiry_seconds) = commands::admit(shard, (name, offset), stored) else {
            schedule_save(shard, deliveries);
            return Ok(());
        };
        if self.follows_retained(offset) {
            return Err(Blocked::ByRetained);
        }
        // A task that has read the message sends it in any case, or it might never get a page.
        if !self.source.is_reading.get() && deliveries.park_for_page(shard, connection) {
            return Err(Blocked::ByClient { needs_window });
        }
        let options = (found, expiry_seconds);
        send_matched(
            shard,
            connection,
            deliveries,
            ((name, offset), message),
            options,
        )
    }

    /// Whether the record at an offset has to wait for the retained messages of a subscription.
    fn follows_retained(self, offset: i64) -> bool {
        offset >= self.deliveries.owed.limit(self.name())
    }

    /// Whether a message was published while the client was connected.
    fn is_live(self, offset: i64) -> bool {
        let first_head = || self.deliveries.registration.get()?.first_head(self.name());
        let live_from = self.source.live_from.or_else(first_head);
        live_from.is_some_and(|live_from| offset >= live_from)
    }
}

/// Sends a message from the log or the live queue, or skips it if the client may not read it.
pub(super) fn send_matched(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    (place, message): ((PartitionName, i64), &Arc<Deliverable>),
    (found, expiry_seconds): (Match, Option<u32>),
) -> Result<(), Blocked> {
    let stored = &message.stored;
    let topic = &stored.message.topic;
    let qos = found.qos.min(stored.message.qos);
    let needs_window = qos != Qos::AtMostOnce;
    if !deliveries.has_room(connection, needs_window) {
        return Err(Blocked::ByClient { needs_window });
    }
    if connection.session.is_revoked(shard) {
        // The message stays in the session until its user is back with the new password.
        deliveries.end();
        connection.end(shard, ReasonCode::NotAuthorized);
        return Err(Blocked::ByClient { needs_window });
    }
    schedule_save(shard, deliveries);
    if !connection.may_receive(shard, topic) {
        return Ok(());
    }
    let delivery_of = |copy: MessageCopy| Delivery {
        retain: copy.keeps_retain && stored.message.retain,
        identifier: copy.identifier,
        expiry_seconds,
        ..Delivery::default()
    };
    let (untracked, tracked) = found.into_copies();
    for delivery in untracked.map(delivery_of) {
        send(shard, connection, deliveries, Arc::clone(message), delivery);
    }
    let mut delivery = delivery_of(tracked);
    deliveries.begin(shard, &mut delivery, qos, place);
    send(shard, connection, deliveries, Arc::clone(message), delivery);
    Ok(())
}
