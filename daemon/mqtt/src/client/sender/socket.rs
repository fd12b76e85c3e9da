//! Writes to a socket within the budget of the kernel's buffers. The rule is [`SocketQueue`]'s.
//!
//! A socket counts as holding a page from a write until a check finds it empty. A subscriber that
//! needs a further such page is parked while the pool has none unused. A response does not wait,
//! since its client has just shown that it is there.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::rc::Rc;

use backpressure::memory_budget::Reservation;
use daemon_config::pool::{Kind, prices};
use daemon_mqtt_storage::base::limits::{
    MQTT_SOCKET_SWEEP_INTERVAL, MQTT_SOCKETS_PER_SWEEP, MQTT_UNCHECKED_SOCKETS_MAX,
};
use daemon_node::shard::Shard;
use daemon_runtime::stream::Writer;
use daemon_runtime::sys::memory::page_bytes;
use daemon_runtime::sys::socket::{send_memory_bytes, unacknowledged_bytes, unsent_bytes};
use daemon_runtime::task;
use mqtt::limits::SOCKET_OWN_BYTES;
use mqtt::socket_queue::SocketQueue;

use crate::client::ClientState;

/// The sockets of a shard that may hold unsent bytes.
#[derive(Default)]
pub(crate) struct ChargedSockets {
    sockets: RefCell<VecDeque<Rc<Socket>>>,
    /// Those that a check has found to hold some. Their pages are charged to the pool.
    waiting_count: Cell<usize>,
    /// How many sockets the pool had pages for at the last check, beside the unchecked ones.
    page_count: Cell<usize>,
    is_sweeping: Cell<bool>,
}

/// What is known of one socket.
pub(super) struct Socket {
    descriptor: Cell<Option<RawFd>>,
    queue: Cell<SocketQueue>,
    /// See [`Writer::encrypted_bytes`].
    encrypted_bytes: Cell<usize>,
    memory: RefCell<Option<Reservation>>,
    /// It is among the [`ChargedSockets`].
    is_listed: Cell<bool>,
    /// It is in their `waiting_count`.
    is_waiting: Cell<bool>,
    /// A response is to be written.
    pub(super) has_response: Cell<bool>,
}

impl Socket {
    pub(super) fn new(descriptor: RawFd) -> Rc<Self> {
        Rc::new(Self {
            descriptor: Cell::new(Some(descriptor)),
            queue: Cell::default(),
            encrypted_bytes: Cell::new(0),
            memory: RefCell::default(),
            is_listed: Cell::new(false),
            is_waiting: Cell::new(false),
            has_response: Cell::new(false),
        })
    }

    /// `None` after [`Socket::release`].
    pub(super) fn descriptor(&self) -> Option<RawFd> {
        self.descriptor.get()
    }

    /// The socket is about to be closed.
    pub(super) fn release(&self) {
        self.descriptor.set(None);
        self.encrypted_bytes.set(0);
        self.memory.take();
    }

    /// How much may be written at least, by the last [`Socket::measure`].
    pub(super) fn writable_bytes(&self, shard: &Shard) -> usize {
        if !self.has_page(shard) {
            return 0;
        }
        let budget = &shard.budgets().mqtt_sockets;
        let own_bytes = self.memory.borrow().as_ref().map_or(0, Reservation::bytes);
        let free_bytes = (budget.mark_bytes() + own_bytes).saturating_sub(budget.used_bytes());
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        let queue = self.queue.get();
        let writable_bytes =
            queue.writable_bytes(size(free_bytes), size(budget.mark_bytes()), page_bytes());
        // These have their part of the budget already.
        writable_bytes.max(self.encrypted_bytes.get())
    }

    /// Whether it has its first page, or may take it.
    pub(super) fn has_page(&self, shard: &Shard) -> bool {
        self.is_listed.get()
            || self.has_response.get()
            || ClientState::of(shard).charged_sockets.free_pages(shard) > 0
    }

    /// Asks the kernel what it holds. Where it does not say, only its own limit applies.
    pub(super) fn measure(&self) {
        let bytes = |query: fn(RawFd) -> Option<u32>| {
            self.descriptor().and_then(query).unwrap_or(0) as usize
        };
        let total_bytes = bytes(unacknowledged_bytes);
        self.queue.set(match total_bytes {
            0 => SocketQueue::default(),
            _ => SocketQueue {
                total_bytes,
                unsent_bytes: bytes(unsent_bytes),
                overhead_bytes: bytes(send_memory_bytes).saturating_sub(total_bytes),
            },
        });
    }

    /// Sends as much of two slices as is possible without waiting, and returns the count.
    pub(super) fn try_send(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        half: &mut Writer,
        (mut head, mut body): (&[u8], &[u8]),
    ) -> io::Result<usize> {
        if !self.has_page(shard) {
            return Ok(0);
        }
        let mut sent_bytes = 0;
        while !head.is_empty() || !body.is_empty() {
            let mut allowed_bytes = head.len() + body.len();
            if self.queue.get().memory_bytes() + allowed_bytes > SOCKET_OWN_BYTES {
                self.measure();
                allowed_bytes = self.writable_bytes(shard);
            }
            let count = send_start(half, (head, body), allowed_bytes)?;
            self.encrypted_bytes.set(half.encrypted_bytes());
            if count == 0 {
                break;
            }
            let mut queue = self.queue.get();
            queue.handle_written(count);
            self.queue.set(queue);
            sent_bytes += count;
            body = body.split_at(count.saturating_sub(head.len())).1;
            head = head.split_at(count.min(head.len())).1;
        }
        if self.encrypted_bytes.get() > 0 {
            // The kernel may have taken a part of them.
            self.measure();
        }
        shard.metrics().count_sent(sent_bytes);
        if self.charge(shard) || !self.is_listed.get() {
            ChargedSockets::add(shard, self);
        }
        Ok(sent_bytes)
    }

    /// Adjusts its part of the budget. False if it needs none.
    fn charge(&self, shard: &Shard) -> bool {
        let bytes =
            (self.queue.get().shared_bytes(page_bytes()) + self.encrypted_bytes.get()) as u64;
        self.memory.take();
        if bytes > 0 {
            let budget = &shard.budgets().mqtt_sockets;
            self.memory.replace(budget.try_reserve_perishable(bytes));
        }
        bytes > 0
    }
}

/// One write of at most `bytes_max`. The count is 0 if the socket is full.
fn send_start(
    half: &mut Writer,
    (head, body): (&[u8], &[u8]),
    bytes_max: usize,
) -> io::Result<usize> {
    let head = head.split_at(head.len().min(bytes_max)).0;
    let body = body.split_at(body.len().min(bytes_max - head.len())).0;
    let result = match (head, body) {
        ([], []) => Ok(0),
        (only, []) | ([], only) => half.try_send(&[IoSlice::new(only)]),
        _ => half.try_send(&[IoSlice::new(head), IoSlice::new(body)]),
    };
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        other => other,
    }
}

/// The price of a socket with unsent bytes.
fn waiting_socket_bytes() -> usize {
    page_bytes() + prices::MQTT_STALLED_SUBSCRIBER_BYTES
}

impl ChargedSockets {
    fn add(shard: &Rc<Shard>, socket: &Rc<Socket>) {
        let charged = &ClientState::of(shard).charged_sockets;
        if !socket.is_listed.replace(true) {
            charged.sockets.borrow_mut().push_back(Rc::clone(socket));
        }
        if charged.needs_sweep(shard) && !charged.is_sweeping.replace(true) {
            charged.settle(shard);
            task::spawn(sweep(Rc::clone(shard)));
        }
    }

    /// How many further sockets may be written to.
    pub(crate) fn free_pages(&self, shard: &Shard) -> usize {
        // A full pool still leaves as much as a quarter of the budget.
        let spare_bytes = usize::try_from(shard.budgets().mqtt_sockets.limit_bytes() >> 2);
        let spare_count = spare_bytes.unwrap_or(0).div_euclid(waiting_socket_bytes());
        let count_max = MQTT_UNCHECKED_SOCKETS_MAX + spare_count + self.page_count.get();
        (count_max + 1).saturating_sub(self.sockets.borrow().len())
    }

    fn needs_sweep(&self, shard: &Shard) -> bool {
        self.sockets.borrow().len() > MQTT_UNCHECKED_SOCKETS_MAX
            || shard.budgets().mqtt_sockets.used_bytes() > 0
    }

    /// Charges the pool for the pages that wait, and finds how many it has for this shard.
    fn settle(&self, shard: &Shard) {
        let count = (self.waiting_count.get()).saturating_sub(MQTT_UNCHECKED_SOCKETS_MAX);
        shard.set_table_bytes(Kind::Unsent, (count * waiting_socket_bytes()) as u64);
        let ledger = shard.pool().ledger();
        let others = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Unsent);
        let others_bytes = others.map(|kind| ledger.used_bytes(kind)).sum();
        let left_bytes = ledger.pool_bytes().saturating_sub(others_bytes);
        let own_bytes = usize::try_from(left_bytes.div_euclid(shard.shard_count().into()));
        let own_bytes = own_bytes.unwrap_or(usize::MAX);
        self.page_count
            .set(own_bytes.div_euclid(waiting_socket_bytes()));
    }

    /// Checks the sockets whose turn it is, and drops those that are empty.
    fn check_some(&self, shard: &Shard) {
        let mut sockets = self.sockets.borrow_mut();
        for _ in 0..sockets.len().min(MQTT_SOCKETS_PER_SWEEP) {
            let Some(socket) = sockets.pop_front() else {
                break;
            };
            socket.measure();
            let is_waiting = socket.charge(shard) || socket.queue.get().total_bytes > 0;
            let was_waiting = socket.is_waiting.replace(is_waiting);
            (self.waiting_count)
                .update(|count| count + usize::from(is_waiting) - usize::from(was_waiting));
            socket.is_listed.set(is_waiting);
            socket.has_response.set(false);
            sockets.extend(is_waiting.then_some(socket));
        }
    }
}

/// Gives back the memory of sockets that have drained without a further write.
async fn sweep(shard: Rc<Shard>) {
    let charged = &ClientState::of(&shard).charged_sockets;
    while charged.needs_sweep(&shard) {
        task::sleep(MQTT_SOCKET_SWEEP_INTERVAL).await;
        charged.check_some(&shard);
        charged.settle(&shard);
        shard.look_at_memory();
    }
    charged.is_sweeping.set(false);
}
