//! The sockets of a shard's clients: their receive queues, and the reservations for their input.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::RawFd;
use std::rc::Rc;

use backpressure::input::{Buffered, Input, Step, Tls};
use backpressure::limits::QUEUE_BYTES_DEFAULT;
use backpressure::receive_queue::{Load, Queue, Queues, Size};
use daemon_node::shard::Shard;
use daemon_runtime::sys::{receive_queue, socket};
use storage_segments::disk::Clock;

use crate::AccessService;

/// The table of one shard.
#[derive(Default)]
pub(crate) struct Sockets {
    open: RefCell<BTreeMap<RawFd, Rc<ClientSocket>>>,
    queues: RefCell<Queues>,
}

/// The accounts of one socket. Only its reader's task may wait on it.
pub struct ClientSocket {
    descriptor: RawFd,
    pub(super) input: RefCell<Input>,
    queue: RefCell<Queue>,
    pub(super) is_read: Cell<bool>,
    is_overdue: Cell<bool>,
    /// The kernel's queue is still larger than the cap of `queue`.
    is_cap_pending: Cell<bool>,
}

/// Counts the queue of a socket that is not read as memory of the process, until it is dropped.
pub struct Paused<'a> {
    total_bytes: &'a Cell<u64>,
    bytes: u64,
}

fn sockets(shard: &Shard) -> &Sockets {
    &shard.service::<AccessService>().sockets
}

fn now_ms(shard: &Shard) -> u64 {
    u64::try_from(shard.clock().now().as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn add(shard: &Shard, descriptor: RawFd, tls: Tls) -> Rc<ClientSocket> {
    let (sockets, now_ms) = (sockets(shard), now_ms(shard));
    let socket = Rc::new(ClientSocket {
        descriptor,
        input: RefCell::new(Input::new(tls)),
        queue: RefCell::new(Queue::new(now_ms)),
        is_read: Cell::new(false),
        is_overdue: Cell::new(false),
        is_cap_pending: Cell::new(false),
    });
    (sockets.open.borrow_mut()).insert(descriptor, Rc::clone(&socket));
    match sockets.update_share(shard, false) {
        true => sockets.review_queues(now_ms),
        false => socket.review_queue(&mut sockets.queues.borrow_mut(), now_ms),
    }
    if socket.queue.borrow().is_automatic() {
        receive_queue::end_small_start(descriptor);
    }
    socket
}

pub(super) fn remove(shard: &Shard, socket: &ClientSocket) {
    let sockets = sockets(shard);
    sockets.open.borrow_mut().remove(&socket.descriptor);
    (sockets.queues.borrow_mut()).handle_closed(&mut socket.queue.borrow_mut());
    socket.release();
}

/// Resizes the receive queues, and closes the clients that keep memory from others for too long.
/// To be called every 2 s.
pub fn review(shard: &Shard) {
    let (sockets, budgets) = (sockets(shard), &shard.budgets().input);
    if sockets.update_share(shard, true) || sockets.queues.borrow().is_short() {
        sockets.review_queues(now_ms(shard));
    }
    let is_waited_for = budgets.is_waited_for();
    for client in sockets.open.borrow().values() {
        if client.is_cap_pending.get() {
            let cap_bytes = client.queue.borrow().bytes();
            client.resize_queue(Size::Capped(cap_bytes));
        }
        let is_read = client.is_read.get();
        if is_waited_for && client.input.borrow_mut().handle_check(budgets, is_read) {
            client.is_overdue.set(true);
            socket::shut_down(client.descriptor);
        }
    }
}

impl Sockets {
    /// Returns whether the share has changed.
    fn update_share(&self, shard: &Shard, may_rise: bool) -> bool {
        let mut queues = self.queues.borrow_mut();
        let load = Load {
            connection_count: shard.process().client_count(),
            unused_bytes: shard.pool().ledger().unused_bytes(),
            shard_count: shard.shard_count().into(),
        };
        let is_changed = queues.handle_load(load, may_rise);
        if is_changed {
            for listener in shard.listener_descriptors() {
                receive_queue::limit_segments(listener, queues.is_capped());
            }
        }
        is_changed
    }

    fn review_queues(&self, now_ms: u64) {
        let (open, mut queues) = (self.open.borrow(), self.queues.borrow_mut());
        let is_fast = |socket: &&Rc<ClientSocket>| socket.queue.borrow().is_fast(now_ms);
        queues.begin_review(open.values().filter(is_fast).count() as u64);
        for socket in open.values() {
            socket.review_queue(&mut queues, now_ms);
        }
    }
}

impl ClientSocket {
    /// See [`Input::poll_step`].
    pub fn poll_step(&self, shard: &Shard, buffered: Buffered) -> Step {
        (self.input.borrow_mut()).poll_step(&shard.budgets().input, buffered)
    }

    /// Waits for the memory of [`Step::Reserve`]. It may be cancelled.
    pub async fn reserve(&self, shard: &Shard, buffered: Buffered) {
        let unread_bytes = receive_queue::unread_bytes(self.descriptor);
        let _paused = self.pause(shard);
        shard.watch_memory();
        let budgets = &shard.budgets().input;
        let reserving = self.input.borrow().reserve(budgets, buffered, unread_bytes);
        let grant = reserving.await;
        self.input.borrow_mut().handle_grant(grant);
    }

    /// See [`Input::settle`].
    #[inline]
    pub fn settle(&self, shard: &Shard, buffered: Buffered) {
        (self.input.borrow_mut()).settle(&shard.budgets().input, buffered);
    }

    /// Whether there is anything to settle.
    #[inline]
    pub fn has_reservation(&self) -> bool {
        self.input.borrow().reserved_bytes() > 0
    }

    /// The connection has discarded its input.
    pub fn release(&self) {
        self.input.borrow_mut().release();
    }

    /// The reader is going to wait for something else than the socket. Its queue counts as full,
    /// because the client goes on sending.
    pub fn pause<'a>(&self, shard: &'a Shard) -> Paused<'a> {
        let bytes = self.queue.borrow().bytes();
        let total_bytes = &shard.budgets().unread_bytes;
        total_bytes.update(|total| total + bytes);
        Paused { total_bytes, bytes }
    }

    /// Whether the reader waits for the client now.
    pub fn is_read(&self) -> bool {
        self.is_read.get()
    }

    /// Whether [`review`] has shut it down.
    pub fn is_overdue(&self) -> bool {
        self.is_overdue.get()
    }

    /// See [`Input::has_backlog`].
    pub fn has_backlog(&self) -> bool {
        self.input.borrow().has_backlog()
    }

    /// The size of its receive queue.
    pub fn queue_bytes(&self) -> usize {
        usize::try_from(self.queue.borrow().bytes()).unwrap_or(usize::MAX)
    }

    /// The most that one read should take. The kernel enlarges a queue to a multiple of what is
    /// read, and its size is only checked between reads.
    pub fn read_bytes_max(&self) -> usize {
        let queue_bytes = self.queue.borrow().bytes().max(QUEUE_BYTES_DEFAULT);
        usize::try_from(queue_bytes >> 1).unwrap_or(usize::MAX)
    }

    pub(super) fn handle_read(&self, shard: &Shard, bytes: usize, tls: Tls) {
        self.input.borrow_mut().handle_read(bytes, tls);
        let mut queue = self.queue.borrow_mut();
        if queue.handle_read(bytes as u64) {
            let measure = || receive_queue::measure(self.descriptor);
            let mut queues = sockets(shard).queues.borrow_mut();
            let is_behind = shard.budgets().input.is_waited_for();
            if let Some(size) = queues.check(&mut queue, now_ms(shard), is_behind, measure) {
                self.resize_queue(size);
            }
        }
    }

    fn resize_queue(&self, size: Size) {
        let is_done = receive_queue::resize(self.descriptor, size);
        self.is_cap_pending.set(!is_done);
    }

    fn review_queue(&self, queues: &mut Queues, now_ms: u64) {
        let measure = || receive_queue::measure(self.descriptor);
        if let Some(size) = queues.review(&mut self.queue.borrow_mut(), now_ms, measure) {
            self.resize_queue(size);
        }
    }
}

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.total_bytes.update(|total| total - self.bytes);
    }
}
