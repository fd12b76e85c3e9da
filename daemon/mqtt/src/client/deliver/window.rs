//! A subscriber's send window, and its part of the window that all those of a shard share.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;

use backpressure::memory_budget::MemoryBudget;
use daemon_mqtt_storage::base::limits::{MQTT_IN_FLIGHT_BYTES, MQTT_RATIONED_WINDOW};
use daemon_mqtt_storage::base::now_ms;
use daemon_mqtt_storage::state::StoredState;
use daemon_node::shard::Shard;
use mqtt::outbound::{Outbound, ReceiveLimits};
use mqtt::session::Session;
use mqtt::window_size::WindowSize;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::message::Qos;

use crate::client::ClientState;
use crate::client::connection::MqttConnection;

/// The places beyond each subscriber's own.
pub(crate) struct SharedWindow {
    capacity: usize,
    connected_count: Cell<usize>,
    /// All unacknowledged messages of the connected subscribers, also in their own places.
    in_flight_count: Cell<usize>,
    /// Shows whether memory is short.
    budget: Rc<MemoryBudget>,
}

impl SharedWindow {
    pub(crate) fn new(shard: &Shard) -> Self {
        let capacity = shard
            .budgets()
            .plan
            .mqtt_bytes
            .div_euclid(MQTT_IN_FLIGHT_BYTES);
        Self {
            capacity: usize::try_from(capacity).unwrap_or(usize::MAX),
            connected_count: Cell::new(0),
            in_flight_count: Cell::new(0),
            budget: Rc::clone(&shard.budgets().mqtt_unsent),
        }
    }

    /// Whether a subscriber gets only a few places, since a burst to thousands would not fit.
    /// Devices that have lost their link leave places to the subscribers that take batches.
    fn is_rationed(&self, takes_batches: bool) -> bool {
        let count_max = self.capacity >> if takes_batches { 1 } else { 3 };
        self.budget.is_tight() && self.in_flight_count.get() > count_max
    }

    /// The places of all stored sessions above which a further one keeps fewer identifiers.
    pub(crate) fn stored_max(&self) -> usize {
        self.capacity >> 2
    }
}

/// An [`Outbound`] whose every change is counted in the shared window.
pub(super) struct Window {
    outbound: RefCell<Outbound>,
    pub(super) size: RefCell<WindowSize>,
    /// Its client has acknowledged a message while it had at least a rationed window.
    takes_batches: Cell<bool>,
    clients: Rc<ClientState>,
    stored: Rc<StoredState>,
}

impl Window {
    pub(super) fn new(shard: &Shard, limits: ReceiveLimits, session: &Session) -> Self {
        let first_size = limits.first_window(shard.config().mqtt_send_window);
        let window = Self {
            outbound: RefCell::default(),
            size: RefCell::new(WindowSize::new(first_size)),
            takes_batches: Cell::new(false),
            clients: Rc::clone(ClientState::of(shard)),
            stored: Rc::clone(StoredState::of(shard)),
        };
        window.update(|empty| *empty = Outbound::resume(limits, session));
        window
    }

    pub(super) fn borrow(&self) -> Ref<'_, Outbound> {
        self.outbound.borrow()
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Outbound) -> T) -> T {
        let mut outbound = self.outbound.borrow_mut();
        let (shared_before, in_flight_before) =
            (outbound.shared_count(), outbound.in_flight().len());
        let result = change(&mut outbound);
        let shared = &self.clients.shared_window;
        let (connected, in_flight) = (&shared.connected_count, &shared.in_flight_count);
        connected.update(|count| count + outbound.shared_count() - shared_before);
        in_flight.update(|count| count + outbound.in_flight().len() - in_flight_before);
        result
    }

    /// See [`Outbound::handle_send`].
    pub(super) fn send(
        &self,
        now_ms: u64,
        (name, offset): (PartitionName, i64),
        qos: Qos,
    ) -> (Qos, u16, bool) {
        let sent = self.update(|window| window.handle_send(name, offset, qos));
        self.size.borrow_mut().handle_sent(now_ms, sent.1);
        sent
    }

    /// Applies a PUBACK or a PUBCOMP, and returns whether its identifier is known.
    pub(super) fn complete(
        &self,
        (shard, connection): (&Shard, &MqttConnection),
        packet_id: u16,
        handle: fn(&mut Outbound, u16) -> bool,
    ) -> bool {
        if self.has_ration() {
            self.takes_batches.set(true);
        }
        let is_known = self.update(|window| handle(window, packet_id));
        if is_known {
            let requests = connection.core.borrow().requests();
            let mut size = self.size.borrow_mut();
            size.handle_completed(now_ms(shard), packet_id, requests);
        }
        is_known
    }

    fn has_ration(&self) -> bool {
        self.borrow().in_flight().len() >= MQTT_RATIONED_WINDOW
    }

    /// Whether it is full until the client acknowledges one of its messages.
    pub(super) fn awaits_client(&self) -> bool {
        !self.has_room() && !self.borrow().in_flight().is_empty()
    }

    /// Whether another message may be sent. Stored sessions keep their places while offline.
    pub(super) fn has_room(&self) -> bool {
        let shared = &self.clients.shared_window;
        if shared.is_rationed(self.takes_batches.get()) && self.has_ration() {
            return false;
        }
        let stored_count = self.stored.sessions.store.borrow().shared_window_count();
        let used_count = shared.connected_count.get() + stored_count;
        let free_count = shared.capacity.saturating_sub(used_count);
        !self.size.borrow().is_full() && self.borrow().has_room_within(free_count)
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.update(|outbound| *outbound = Outbound::default());
    }
}
