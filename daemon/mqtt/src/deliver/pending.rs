//! Sends a subscriber the records that the router has matched for it.
//!
//! They are sent at once from the read that matched them. What the client cannot take then is read
//! from the log again by a task, which lives only while the subscriber lags.
//!
//! Invariant: one task of a subscriber at a time holds messages.

use std::rc::Rc;
use std::sync::Arc;

use mqtt::encode::Delivery;
use mqtt::message::Qos;
use mqtt::reason::ReasonCode;
use mqtt::record::StoredMessage;
use mqtt::routing::Pending;
use mqtt::session::PartitionName;
use node::partition::DownloadPause;
use node::shard::Shard;
use runtime::task;

use super::{Deliveries, Source, outbox, release, schedule_save, send, wait_for_room};
use crate::connection::MqttConnection;
use crate::fetch::{Unreadable, wait_until_retry};
use crate::messages::{self, Messages, Read};
use crate::router::membership::Found;
use crate::router::{Subscriber, lagging};
use crate::sessions::name_of;

/// Why a message cannot be sent yet.
#[derive(Clone, Copy)]
enum Blocked {
    /// The retained message of its topic may have to go first.
    ByRetained,
    ByClient {
        needs_window: bool,
    },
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

    fn handle_deleted(&self, name: PartitionName) {
        if let Some(deliveries) = self.deliveries_if_any() {
            deliveries.sources.borrow_mut().remove(&name);
        }
    }

    fn handle_checkpoint(self: Rc<Self>, shard: &Rc<Shard>) {
        schedule_save(shard, &self.deliveries(shard));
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
    if source.is_reading.get() {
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
    let read = read.filter(|_| deliveries.turn.used_bytes() == 0);
    match (context.sendable(), read) {
        (Some(Ok(Pending { offsets, .. })), Some(read)) if read.holds(offsets.start) => {
            let end = offsets.end.min(read.end);
            let messages = read.range(offsets.start..end);
            let rest = context.send_run(messages, end, None);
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
    source.is_reading.set(true);
    if let Some(registration) = deliveries.registration.get() {
        lagging::watch(shard, registration.id);
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let (deliveries, source) = (Rc::clone(deliveries), Rc::clone(source));
    task::spawn_unboxed(async move {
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
        let (deliveries, pending) = (self.deliveries, (self.name(), self.pending()?));
        Some(deliveries.gate.admit(self.shard, pending, |name| {
            deliveries.position(self.shard, name)
        }))
    }

    /// The pending records below `end` are sent or skipped.
    fn consume(self, end: i64) {
        let (deliveries, name) = (self.deliveries, self.name());
        let Some(registration) = deliveries.registration.get() else {
            return;
        };
        registration.consume(self.shard, name, end);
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

    /// Reads and sends until nothing is pending, or the connection or the partition ends.
    async fn read_all(self) {
        let mut pause = DownloadPause::default();
        while let Some(sendable) = self.sendable() {
            if let Err(first) = sendable {
                Box::pin(
                    self.deliveries
                        .gate
                        .wait(self.shard, first, pause.next_pause()),
                )
                .await;
                continue;
            }
            let turn = self.deliveries.turn.reserve(1).await;
            // Boxed, so that its state takes no memory while other partitions have the turn.
            let served = Box::pin(self.read_turn()).await;
            drop(turn);
            match served {
                Ok(false) => pause.wait().await,
                Ok(true) | Err(Unreadable) => pause = DownloadPause::default(),
            }
            let goes_on = served.is_ok()
                || task::select! {
                    exists = wait_until_retry(self.shard, self.source.place) => exists,
                    () = self.deliveries.wait_for_end() => false,
                };
            if !goes_on {
                return;
            }
        }
    }

    /// Sends all that one read has decoded: after other partitions' turns it would be read again.
    /// False if the records are being downloaded.
    async fn read_turn(self) -> Result<bool, Unreadable> {
        let (client_id, name) = (self.connection.client_id(), self.name());
        let is_wanted = |offset, stored: &StoredMessage| {
            let is_own = stored.client_id.as_deref() == Some(&*client_id);
            let (topic, deliveries) = (&stored.message.topic, self.deliveries);
            deliveries.matching(topic, is_own, (name, offset)).is_some()
        };
        let mut turn_end = i64::MAX;
        while let Some(Ok(pending)) = self.sendable()
            && pending.offsets.start < turn_end
        {
            let read = messages::read(self.shard, self.source.place, &pending, is_wanted).await?;
            let Some(read) = read else { return Ok(false) };
            turn_end = turn_end.min(read.decoded_end);
            self.send_all(&read.messages, read.end).await;
        }
        Ok(true)
    }

    async fn send_all(self, mut messages: &[Read], end: i64) {
        let (deliveries, mut released) = (self.deliveries, None);
        while let Some((rest, blocked)) = self.send_run(messages, end, released)
            && let Some((offset, message)) = rest.first()
            && !deliveries.has_ended()
        {
            messages = rest;
            match blocked {
                Blocked::ByClient { needs_window } => {
                    let room = (&deliveries.room, needs_window);
                    wait_for_room(self.connection, deliveries, room).await;
                }
                Blocked::ByRetained => {
                    let topic = &message.stored.message.topic;
                    match deliveries.owed.has(self.shard, topic).await {
                        true => deliveries.room.wait().await,
                        false => released = Some(*offset),
                    }
                }
            }
        }
    }

    /// Sends messages in one write, and consumes up to `end` if that were all. Otherwise returns
    /// the rest. The message at the offset `released` is known not to wait for a retained one.
    fn send_run(
        self,
        messages: &[Read],
        end: i64,
        released: Option<i64>,
    ) -> Option<(&[Read], Blocked)> {
        let mut numbered = messages.iter().enumerate();
        let blocked = outbox::coalesce(self.shard, self.connection, self.deliveries, || {
            numbered.find_map(|(index, read)| {
                let blocked = self.send_one(read, released == Some(read.0)).err()?;
                Some((index, read.0, blocked))
            })
        });
        self.consume(blocked.map_or(end, |(_, offset, _)| offset));
        let (index, _, blocked) = blocked?;
        Some((messages.get(index..)?, blocked))
    }

    /// Sends a message or skips it.
    fn send_one(self, (offset, message): &Read, is_released: bool) -> Result<(), Blocked> {
        let (shard, connection, deliveries) = (self.shard, self.connection, self.deliveries);
        let (stored, name, offset) = (&message.stored, self.name(), *offset);
        let topic = &stored.message.topic;
        let is_own = stored.client_id.as_deref() == Some(&*connection.client_id());
        let Some(found) = deliveries.matching(topic, is_own, (name, offset)) else {
            return Ok(());
        };
        let Ok(expiry_seconds) = stored.expiry_left(shard.expiry_clock()) else {
            return Ok(());
        };
        let qos = found.qos.min(stored.message.qos);
        let needs_window = qos != Qos::AtMostOnce;
        let was_missed = !needs_window && !self.is_live(offset);
        if was_missed || deliveries.outbound.borrow().was_delivered(name, offset) {
            return Ok(());
        }
        if !is_released && deliveries.owed.may_have(topic) {
            return Err(Blocked::ByRetained);
        }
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
        let mut delivery = Delivery {
            retain: found.keeps_retain && stored.message.retain,
            identifiers: found.identifiers,
            expiry_seconds,
            ..Delivery::default()
        };
        deliveries.begin(&mut delivery, qos, (name, offset));
        send(shard, connection, deliveries, Arc::clone(message), delivery);
        Ok(())
    }

    /// Whether a message was published while the client was connected.
    fn is_live(self, offset: i64) -> bool {
        let first_head = || self.deliveries.registration.get()?.first_head(self.name());
        let live_from = self.source.live_from.or_else(first_head);
        live_from.is_some_and(|live_from| offset >= live_from)
    }
}
