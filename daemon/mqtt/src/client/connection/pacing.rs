//! When a connection is read, and how long it may take: backpressure, memory for its input,
//! and timeouts.

use std::pin::pin;
use std::rc::Rc;

use backpressure::input::{Buffered, Front, Step};
use backpressure::limits::QUIET_BYTES_MAX;
use backpressure::memory_budget::Reservation;
use daemon_access::limits::REQUEST_OVERHEAD_BYTES;
use daemon_mqtt_storage::base::limits::{
    MQTT_LIVE_CHECK_INTERVAL, MQTT_READ_AHEAD_BYTES, MQTT_TAKEOVER_READ_BYTES,
};
use daemon_mqtt_storage::base::stall::Purpose;
use daemon_mqtt_storage::base::{now_ms, refusals, stall};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt_wire::reason::ReasonCode;

use super::MqttConnection;
use crate::client::ClientState;
use crate::client::timers::SLOW_PACKET_MS;

/// Bytes of a fixed header that may still lack the end of its length.
const INCOMPLETE_HEADER_BYTES_MAX: usize = 4;

/// The memory of a large packet that is being read.
pub(super) struct PacketMemory {
    reservation: Reservation,
    /// It is from [`Purpose::Transit`], and only for reading the packet.
    is_transit: bool,
    /// When its progress is checked next, in ms.
    due_ms: u64,
    /// Bytes that had arrived at the last check.
    read_bytes: usize,
}

impl PacketMemory {
    /// The memory with which the packet's message may be appended.
    pub(super) fn into_grant(self) -> Option<Reservation> {
        (!self.is_transit).then_some(self.reservation)
    }
}

/// Reserves `bytes` for a packet. If a stalled disk holds that memory, the flag is set, and the
/// reservation only covers reading its `packet_bytes`.
async fn reserve_packet(shard: &Rc<Shard>, packet_bytes: usize, bytes: u64) -> (Reservation, bool) {
    let requests = &shard.budgets().requests;
    loop {
        if let Some(reservation) = stall::unless_stalled(shard, requests.reserve(bytes)).await {
            return (reservation, false);
        }
        if let Some(reservation) = stall::try_reserve(shard, Purpose::Transit, packet_bytes) {
            return (reservation, true);
        }
        task::sleep(MQTT_LIVE_CHECK_INTERVAL).await;
    }
}

impl MqttConnection {
    /// The time that the core or a slow packet has is over, perhaps.
    pub(crate) fn handle_timeout(self: &Rc<Self>, shard: &Rc<Shard>) {
        let now_ms = now_ms(shard);
        if !self.socket.is_read() || self.delays_connack() {
            self.core.borrow_mut().handle_progress(now_ms);
        }
        self.core.borrow_mut().handle_timeout(now_ms);
        if self.is_packet_overdue(shard, now_ms) {
            let (client_id, peer, bytes) = (self.client_id(), self.peer(), self.needed_bytes.get());
            refusals::PACKET_TIMEOUT.reached(format_args!(
                "client {client_id:?} at {peer}: packet of {bytes} bytes"
            ));
            self.core.borrow_mut().handle_end(ReasonCode::Unspecified);
            return self.resume(shard);
        }
        self.resume(shard);
        self.watch_timeout(shard);
    }

    /// The broker is not reading, so the client is neither silent nor stalled in a packet.
    pub(crate) fn handle_own_pause(&self, shard: &Shard) {
        self.core.borrow_mut().handle_progress(now_ms(shard));
        if let Some(memory) = self.packet_memory.borrow_mut().as_mut() {
            memory.read_bytes = 0;
        }
    }

    /// A large packet may take any time while it makes progress and nobody needs its memory.
    fn is_packet_overdue(&self, shard: &Shard, now_ms: u64) -> bool {
        let mut memory = self.packet_memory.borrow_mut();
        let Some(memory) = memory.as_mut().filter(|memory| now_ms >= memory.due_ms) else {
            return false;
        };
        memory.due_ms = now_ms + SLOW_PACKET_MS;
        let read_bytes = self.pending.borrow().len();
        let has_stalled = std::mem::replace(&mut memory.read_bytes, read_bytes) == read_bytes;
        let is_incomplete = read_bytes < self.needed_bytes.get();
        is_incomplete && (has_stalled || shard.budgets().requests.is_waited_for())
    }

    /// Asks for [`MqttConnection::handle_timeout`] when it is due.
    pub(crate) fn watch_timeout(&self, shard: &Rc<Shard>) {
        let due_ms = self.core.borrow().poll_timeout();
        if let Some(due_ms) = due_ms.into_iter().chain(self.packet_due_ms()).min() {
            ClientState::of(shard).timers.set(due_ms, self.id);
        }
    }

    fn packet_due_ms(&self) -> Option<u64> {
        self.packet_memory
            .borrow()
            .as_ref()
            .map(|memory| memory.due_ms)
    }

    /// Whether a message of this length is all that the client has sent, so that it need not wait
    /// behind backlogs.
    pub(crate) fn is_quiet(&self, message_bytes: usize) -> bool {
        message_bytes <= QUIET_BYTES_MAX
            && self.core.borrow().waiting_publishes() <= 1
            && !self.socket.has_backlog()
    }

    /// Waits for the `bytes` of the held publish, and for those that are read behind it. With a
    /// wait for each, a backlog would also cost a task, a copy and a write for each.
    pub(crate) async fn reserve_publish(
        &self,
        shard: &Rc<Shard>,
        bytes: u64,
    ) -> Option<Reservation> {
        // Twice their length also covers the overhead of all but short messages.
        let backlog_bytes = 2 * self.pending.borrow().len().min(MQTT_READ_AHEAD_BYTES) as u64;
        let reserving = shard.budgets().requests.reserve(bytes + backlog_bytes);
        let mut memory = stall::unless_stalled(shard, reserving).await?;
        let surplus_bytes = memory.bytes().saturating_sub(bytes);
        *self.backlog_memory.borrow_mut() = memory.split_off(surplus_bytes);
        Some(memory)
    }

    /// A part of what [`MqttConnection::reserve_publish`] has obtained for later publishes.
    pub(crate) fn take_backlog_memory(&self, bytes: u64) -> Option<Reservation> {
        self.backlog_memory.borrow_mut().as_mut()?.split_off(bytes)
    }

    /// What it has read and not passed on.
    pub(crate) fn buffered(&self, shard: &Shard) -> Buffered {
        let (core, waiting) = (self.core.borrow(), self.waiting.borrow());
        let (bytes, needed) = (self.pending.borrow().len(), self.needed_bytes.get());
        let is_blocked =
            waiting.wait().is_some() || core.is_opening() || bytes > INCOMPLETE_HEADER_BYTES_MAX;
        let front = if waiting.is_taken_over() {
            Front::Covered(needed.max(MQTT_TAKEOVER_READ_BYTES))
        } else if !core.is_open() && !core.is_opening() {
            // A client that has not logged in must not make others wait. Its CONNECT is bounded.
            Front::Covered(needed.max(bytes + 1))
        } else if needed > 0 && self.packet_memory.borrow().is_some() {
            Front::Covered(needed)
        } else if needed > 0 {
            Front::Incomplete(needed)
        } else if !is_blocked {
            Front::Unknown
        } else if stall::is_stalled(shard) {
            Front::Stalled
        } else {
            Front::Blocked
        };
        Buffered {
            bytes,
            message_bytes: waiting.unreserved_bytes(),
            front,
        }
    }

    /// Gives back the memory of the input that has been passed on.
    pub(super) fn settle_input(&self, shard: &Shard) {
        if self.socket.has_reservation() {
            self.socket.settle(shard, self.buffered(shard));
        }
    }

    /// Waits until the socket may be read. Returns the state of the first packet, or `None` if the
    /// connection is closed.
    pub(crate) async fn wait_until_readable(self: &Rc<Self>, shard: &Rc<Shard>) -> Option<Front> {
        while !self.is_closed() {
            // Boxed, so that connections that never wait do not carry these states.
            if self.needed_bytes.get() > MQTT_READ_AHEAD_BYTES
                && self.packet_memory.borrow().is_none()
            {
                Box::pin(self.reserve_large_packet(shard)).await;
                continue;
            }
            let buffered = self.buffered(shard);
            match self.socket.poll_step(shard, buffered) {
                Step::Read => return Some(buffered.front),
                Step::Reserve => Box::pin(self.reserve_input(shard, buffered)).await,
                Step::Pause => {
                    let _paused = self.socket.pause(shard);
                    self.room.wait().await;
                }
            }
            self.core.borrow_mut().handle_progress(now_ms(shard));
        }
        None
    }

    async fn reserve_input(&self, shard: &Shard, buffered: Buffered) {
        task::select! {
            biased;
            () = self.socket.reserve(shard, buffered) => {}
            () = self.room.until(|| self.is_closed() || self.is_taken_over()) => {}
        }
    }

    async fn reserve_large_packet(self: &Rc<Self>, shard: &Rc<Shard>) {
        let needed = self.needed_bytes.get();
        // A retained message is held beside its batch until that is committed.
        let is_retained = self
            .pending
            .borrow()
            .first()
            .is_some_and(|first| first & 0xf1 == 0x31);
        let bytes = needed * (1 + usize::from(is_retained));
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX) + REQUEST_OVERHEAD_BYTES;
        let _paused = self.socket.pause(shard);
        // Thousands may wait here, and a future that is passed by value is stored several times.
        let reserving = pin!(reserve_packet(shard, needed, bytes));
        let Some((reservation, is_transit)) = self.unless_closed(reserving).await else {
            return;
        };
        let mut pending = self.pending.borrow_mut();
        let read_bytes = pending.len();
        pending.reserve_exact((needed + MQTT_READ_AHEAD_BYTES).saturating_sub(read_bytes));
        *self.packet_memory.borrow_mut() = Some(Box::new(PacketMemory {
            reservation,
            is_transit,
            due_ms: now_ms(shard) + SLOW_PACKET_MS,
            read_bytes,
        }));
        self.core.borrow_mut().handle_progress(now_ms(shard));
        self.watch_timeout(shard);
    }
}
