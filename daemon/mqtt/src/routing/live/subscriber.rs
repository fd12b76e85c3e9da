//! The live queue of one connection or shared subscription, and the task that empties it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::{
    MQTT_LIVE_CHECK_INTERVAL, MQTT_LIVE_OWN_BYTES, MQTT_LIVE_STALL_TIME,
};
use daemon_mqtt_storage::base::now_ms;
use daemon_mqtt_storage::log::messages::{Deliverable, Read};
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mqtt::live::{
    CutId, Interest, LiveQueue, MessageId, Mode, Outcome, Ticket, Verdict, fingerprint,
};
use mqtt::routing::SubscriberId;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;

use super::{Announcement, has_memory, joining, state};
use crate::routing::RoutingState;
use crate::routing::router::Registration;

/// A connection or a shared subscription.
pub(crate) trait Receiver {
    fn live(&self) -> &LiveSubscriber;

    fn registration(&self) -> Option<&Registration>;

    /// Whether it wants a message that one of its filters matches.
    fn interest(&self, message: &Announcement) -> Interest;

    /// Whether it gets the QoS 1 messages of a topic that were published while it was offline.
    fn queues_while_offline(&self, topic: &str) -> bool;

    /// Sends or skips the first messages, and returns how many. If that is not all, it notifies
    /// [`LiveSubscriber::changed`] when it may take more.
    fn send_live(self: Rc<Self>, shard: &Rc<Shard>, messages: &[Arc<Announcement>]) -> usize;
}

/// What a [`Receiver`] keeps.
#[derive(Default)]
pub(crate) struct LiveSubscriber {
    pub(super) queue: RefCell<LiveQueue<Arc<Deliverable>>>,
    /// While it is among the shard's receivers.
    entry: RefCell<Option<(Rc<RoutingState>, SubscriberId)>>,
    /// Its part of [`super::LiveState::used_bytes`].
    counted_bytes: Cell<usize>,
    is_listening: Cell<bool>,
    is_draining: Cell<bool>,
    pub(super) is_joining: Cell<bool>,
    /// See [`Self::while_stalled`].
    pub(super) is_stalled: Cell<bool>,
    /// It waits for its client or for memory, and has no task until [`Self::unpark`].
    is_parked: Cell<bool>,
    /// It gets no message from before this cut.
    pub(super) first_cut: Cell<CutId>,
    /// Its [`super::cut::Cut`]s.
    pub(super) open_cut_count: Cell<u32>,
    /// The wall clock when its client, or the first member of its group, connected.
    pub(crate) connected_at_ms: Cell<i64>,
    /// Its queue is shorter, or its client may take more.
    pub(crate) changed: Notify,
}

/// Adds a subscriber to the shard's receivers, until [`LiveSubscriber::end`].
pub(super) fn enter(shard: &Shard, receiver: &Rc<dyn Receiver>, id: SubscriberId) {
    let routing = Rc::clone(RoutingState::of(shard));
    routing
        .live
        .receivers
        .borrow_mut()
        .insert(id, Rc::clone(receiver));
    receiver.live().entry.replace(Some((routing, id)));
}

impl LiveSubscriber {
    pub(crate) fn connected(shard: &Shard) -> Self {
        Self {
            connected_at_ms: Cell::new(shard.wall_clock_ms()),
            ..Self::default()
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.queue.borrow().mode()
    }

    /// Whether messages wait in its queue.
    pub(crate) fn has_queued(&self) -> bool {
        self.queue.borrow().count() > 0
    }

    pub(super) fn is_listening(&self) -> bool {
        self.is_listening.get()
    }

    /// `None` after [`Self::end`].
    pub(super) fn receiver(&self) -> Option<Rc<dyn Receiver>> {
        let entry = self.entry.borrow();
        let (routing, id) = entry.as_ref()?;
        routing.live.receivers.borrow().get(id).cloned()
    }

    pub(super) fn set_listening(&self, is_listening: bool) {
        if let Some((routing, _)) = &*self.entry.borrow()
            && self.is_listening.replace(is_listening) != is_listening
        {
            routing.live.inbox.shared.count_listener(is_listening);
        }
    }

    /// Changes to the log, and back once it has caught up.
    pub(crate) fn fall_back(&self, shard: &Rc<Shard>) {
        self.stop_listening();
        joining::catch_up(shard, self);
    }

    /// If `progress` takes long, it makes no attempt to become live until then: each would take
    /// memory in vain.
    pub(crate) async fn while_stalled(
        &self,
        shard: &Rc<Shard>,
        mut progress: impl Future<Output = ()> + Unpin,
    ) {
        let waited = Box::pin(task::timeout(MQTT_LIVE_STALL_TIME, &mut progress));
        if waited.await.is_ok() {
            return;
        }
        self.is_stalled.set(true);
        if self.mode() != Mode::Live {
            self.stop_listening();
        }
        progress.await;
        self.is_stalled.set(false);
        if self.mode() == Mode::Log {
            joining::catch_up(shard, self);
        }
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked.get()
    }

    /// Ends its tasks, and with them an attempt to become live.
    pub(crate) fn park(&self) {
        self.is_parked.set(true);
        if self.mode() != Mode::Live {
            self.stop_listening();
        }
        self.changed.notify();
    }

    /// Continues with what it has put off while it was parked.
    pub(crate) fn unpark(&self, shard: &Rc<Shard>) {
        self.is_parked.set(false);
        if self.mode() == Mode::Log {
            joining::catch_up(shard, self);
        }
        if let Some(receiver) = self.receiver() {
            serve(shard, &receiver);
        }
    }

    /// Changes to the log, and stays there.
    pub(crate) fn end(&self) {
        self.stop_listening();
        self.count_memory(0);
        if let Some((routing, id)) = self.entry.take() {
            let receiver = routing.live.receivers.borrow_mut().remove(&id);
            drop(receiver);
        }
    }

    fn stop_listening(&self) {
        self.set_listening(false);
        self.queue.borrow_mut().set_mode(Mode::Log);
        self.handle_changed();
    }

    /// See [`LiveQueue::verdict`].
    pub(crate) fn verdict(
        &self,
        shard: &Shard,
        place: (PartitionName, i64),
        stored: &StoredMessage,
    ) -> Verdict {
        // Only queued messages have an age, and reading the clock for each record would be slow.
        let now_ms = if self.has_queued() { now_ms(shard) } else { 0 };
        self.queue
            .borrow_mut()
            .verdict(now_ms, place, || fingerprint(stored))
    }

    /// These records, without the first ones if the subscriber is done with their whole batches.
    pub(crate) fn skip_finished<'a>(
        &self,
        name: PartitionName,
        mut records: &'a [Read],
    ) -> &'a [Read] {
        let mut queue = self.queue.borrow_mut();
        while let Some(end) = records
            .first()
            .and_then(|(offset, _)| queue.skipped_end(name, *offset))
        {
            records = records
                .split_at(records.partition_point(|(offset, _)| *offset < end))
                .1;
        }
        records
    }

    /// A record with [`Verdict::Send`] was sent or skipped.
    pub(crate) fn handle_sent(&self, id: Option<MessageId>) {
        if let Some(id) = id {
            self.queue.borrow_mut().handle_sent(id);
        }
    }

    /// Records of a partition were consumed.
    pub(crate) fn handle_consumed(&self, registration: &Registration, name: PartitionName) {
        if self.counted_bytes.get() == 0 && self.queue.borrow().size_bytes() == 0 {
            return;
        }
        // A partition without a cursor was deleted.
        let cursor = registration.cursor(name).unwrap_or(i64::MAX);
        self.queue.borrow_mut().handle_passed(name, cursor);
        self.handle_changed();
    }

    /// Messages that were sent have to be sent again; the newest comes first in this list.
    pub(crate) fn handle_returned(&self, shard: &Rc<Shard>, messages: &[Arc<Announcement>]) {
        for message in messages {
            self.queue
                .borrow_mut()
                .handle_returned(now_ms(shard), message);
        }
        if let Some(receiver) = self.receiver() {
            serve(shard, &receiver);
        }
    }

    /// See [`LiveQueue::ticket_of`].
    pub(crate) fn ticket_of(&self, id: MessageId) -> Option<Arc<Ticket>> {
        self.queue.borrow().ticket_of(id)
    }

    /// See [`LiveQueue::hold_from`].
    pub(crate) fn hold_from(&self, cut: Option<CutId>) {
        self.queue.borrow_mut().hold_from(cut);
    }

    /// The end of each batch with an unsent message that is not held; `None` while it is in flight.
    pub(crate) fn unsent_ends(&self) -> Vec<(PartitionName, Option<i64>)> {
        let queue = self.queue.borrow();
        let ends = queue
            .unsent_batches()
            .filter_map(|ticket| match ticket.outcome() {
                None => Some((ticket.partition(), None)),
                Some(Outcome::Stored { offsets, .. }) => {
                    Some((ticket.partition(), Some(offsets.end)))
                }
                Some(Outcome::Absent | Outcome::Unknown(_)) => None,
            });
        ends.collect()
    }

    /// See [`LiveQueue::is_settled`].
    pub(crate) fn is_settled(&self, is_passed: impl Fn(PartitionName, i64) -> bool) -> bool {
        self.queue.borrow_mut().is_settled(is_passed)
    }

    /// Waits while a condition holds that depends on tickets or on the queue.
    pub(crate) async fn wait_while(&self, shard: &Shard, mut is_blocked: impl FnMut() -> bool) {
        let _waiting = state(shard).inbox.shared.begin_waiting();
        while is_blocked() {
            self.wait_for_change(&state(shard).resolved).await;
        }
    }

    /// Also ends after a short time: messages age, and cursors pass records without a notification.
    async fn wait_for_change(&self, other: &Notify) {
        task::select! {
            () = self.changed.after(self.changed.seen()) => {}
            () = other.after(other.seen()) => {}
            () = task::sleep(MQTT_LIVE_CHECK_INTERVAL) => {}
        }
    }

    fn handle_changed(&self) {
        self.count_memory(self.queue.borrow().size_bytes());
        self.changed.notify();
    }

    fn count_memory(&self, bytes: usize) {
        if let Some((routing, _)) = &*self.entry.borrow() {
            let used = &routing.live.used_bytes;
            used.set(used.get() + bytes - self.counted_bytes.replace(bytes));
        }
    }

    /// Beyond its own memory, a subscriber leaves as much of the shared part as it takes.
    fn fits_memory(&self, shard: &Shard) -> bool {
        let bytes = self.queue.borrow().size_bytes();
        self.count_memory(bytes);
        bytes <= MQTT_LIVE_OWN_BYTES || has_memory(shard, bytes)
    }
}

/// Sends what the subscriber can take now, and starts a task for the rest.
pub(super) fn serve(shard: &Rc<Shard>, receiver: &Rc<dyn Receiver>) {
    let live = receiver.live();
    send_queued(shard, receiver);
    if !live.fits_memory(shard) {
        live.fall_back(shard);
    }
    if live.has_queued() && !live.is_parked() && !live.is_draining.replace(true) {
        task::spawn(drain(Rc::clone(shard), Rc::clone(receiver)));
    }
}

async fn drain(shard: Rc<Shard>, receiver: Rc<dyn Receiver>) {
    let live = receiver.live();
    loop {
        let waiting = state(&shard).inbox.shared.begin_waiting();
        let refused = send_queued(&shard, &receiver);
        if refused.is_some_and(|id| live.queue.borrow().is_late(now_ms(&shard), id)) {
            live.fall_back(&shard);
        }
        if !live.has_queued() || live.is_parked() {
            return live.is_draining.set(false);
        }
        let mut awaited = &state(&shard).resolved;
        if refused.is_some() {
            // No outcome would help.
            drop(waiting);
            awaited = &live.changed;
        }
        live.wait_for_change(awaited).await;
    }
}

/// Returns the message that the client could not take, if there is one.
fn send_queued(shard: &Rc<Shard>, receiver: &Rc<dyn Receiver>) -> Option<MessageId> {
    let live = receiver.live();
    let cursor = |name| receiver.registration()?.cursor(name);
    let earlier_count = live.queue.borrow().count();
    let mut refused = None;
    while refused.is_none() && live.has_queued() {
        let messages = live.queue.borrow_mut().poll_sendable(now_ms(shard), cursor);
        if messages.is_empty() {
            break;
        }
        let sent_count = Rc::clone(receiver).send_live(shard, &messages);
        for message in messages.iter().take(sent_count) {
            live.handle_sent(Some(message.id()));
        }
        refused = messages.get(sent_count).map(|message| message.id());
    }
    if live.queue.borrow().count() != earlier_count {
        live.handle_changed();
    }
    refused
}
