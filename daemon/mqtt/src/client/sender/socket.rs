//! Writes to a socket within the budget of the kernel's buffers. The rule is [`SocketQueue`]'s.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::rc::Rc;

use mqtt::limits::SOCKET_OWN_BYTES;
use mqtt::socket_queue::SocketQueue;
use node::shard::Shard;
use runtime::memory_budget::Reservation;
use runtime::stream::Writer;
use runtime::sys::socket::{send_memory_bytes, unacknowledged_bytes, unsent_bytes};
use runtime::task;

use crate::base::limits::{MQTT_SOCKET_SWEEP_INTERVAL, MQTT_SOCKETS_PER_SWEEP};
use crate::client::ClientState;

/// The sockets of a shard that have a part of the budget. A task runs while there are any.
#[derive(Default)]
pub(crate) struct ChargedSockets(RefCell<VecDeque<Rc<Socket>>>);

/// What is known of one socket.
pub(super) struct Socket {
    descriptor: Cell<Option<RawFd>>,
    queue: Cell<SocketQueue>,
    /// See [`Writer::encrypted_bytes`].
    encrypted_bytes: Cell<usize>,
    memory: RefCell<Option<Reservation>>,
    /// It is among the [`ChargedSockets`].
    is_listed: Cell<bool>,
}

impl Socket {
    pub(super) fn new(descriptor: RawFd) -> Rc<Self> {
        Rc::new(Self {
            descriptor: Cell::new(Some(descriptor)),
            queue: Cell::default(),
            encrypted_bytes: Cell::new(0),
            memory: RefCell::default(),
            is_listed: Cell::new(false),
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
        let budget = &shard.budgets().mqtt_sockets;
        let own_bytes = self.memory.borrow().as_ref().map_or(0, Reservation::bytes);
        let free_bytes = budget.limit_bytes() - budget.used_bytes() + own_bytes;
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        let queue = self.queue.get();
        let writable_bytes = queue.writable_bytes(size(free_bytes), size(budget.limit_bytes()));
        // These have their part of the budget already.
        writable_bytes.max(self.encrypted_bytes.get())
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
        if self.charge(shard) && !self.is_listed.replace(true) {
            let mut charged = ClientState::of(shard).charged_sockets.0.borrow_mut();
            charged.push_back(Rc::clone(self));
            if charged.len() == 1 {
                task::spawn(sweep(Rc::clone(shard)));
            }
        }
        Ok(sent_bytes)
    }

    /// Adjusts its part of the budget. False if it needs none.
    fn charge(&self, shard: &Shard) -> bool {
        let bytes = (self.queue.get().shared_bytes() + self.encrypted_bytes.get()) as u64;
        self.memory.take();
        if bytes > 0 {
            self.memory
                .replace(shard.budgets().mqtt_sockets.try_reserve(bytes));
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

/// Gives back the budget of sockets that have drained without a further write.
async fn sweep(shard: Rc<Shard>) {
    let charged = &ClientState::of(&shard).charged_sockets.0;
    while !charged.borrow().is_empty() {
        task::sleep(MQTT_SOCKET_SWEEP_INTERVAL).await;
        let mut sockets = charged.borrow_mut();
        for _ in 0..sockets.len().min(MQTT_SOCKETS_PER_SWEEP) {
            let Some(socket) = sockets.pop_front() else {
                break;
            };
            socket.measure();
            socket.is_listed.set(socket.charge(&shard));
            sockets.extend(socket.is_listed.get().then_some(socket));
        }
    }
}
