//! The writing half of an MQTT connection.
//!
//! What it is        one system call that does not wait; only what the socket does not take goes
//!                   to a task, which lives as long as there is something left.
//! Invariants        1. bytes leave in the order of `send`.
//!                   2. what waits is bounded: a client that takes nothing is given up.
//!                   3. the descriptor is not used after `finish`.
//!                   4. a large payload is not held while the socket is full.

use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::rc::Rc;

use node::shard::Shard;
use runtime::notify::Notify;
use runtime::stream::Writer;
use runtime::sys::socket;
use runtime::task;

use crate::base::limits::{MQTT_SEND_BYTES_MAX, MQTT_STREAMED_CHUNK_BYTES};
use crate::base::refusals;
use crate::log::messages::{Tail, read_tail};

/// Bytes on their way to one client.
pub(crate) struct Sender {
    shared: Rc<Shared>,
}

struct Shared {
    descriptor: Cell<Option<RawFd>>,
    waiting: RefCell<Vec<u8>>,
    /// Away while a task writes.
    half: RefCell<Option<Writer>>,
    is_shut_down: Cell<bool>,
    written: Notify,
}

impl Sender {
    pub(crate) fn new(descriptor: RawFd, half: Writer) -> Self {
        Self {
            shared: Rc::new(Shared {
                descriptor: Cell::new(Some(descriptor)),
                waiting: RefCell::default(),
                half: RefCell::new(Some(half)),
                is_shut_down: Cell::new(false),
                written: Notify::default(),
            }),
        }
    }

    /// Sends bytes behind those that wait; false when the client is to be given up.
    pub(crate) fn send(&self, shard: &Rc<Shard>, bytes: &[u8]) -> bool {
        let shared = &self.shared;
        if bytes.is_empty() || shared.is_shut_down.get() || shared.descriptor.get().is_none() {
            return true;
        }
        let mut kept = shared.half.borrow_mut();
        let Some(half) = kept.as_mut() else {
            let mut waiting = shared.waiting.borrow_mut();
            waiting.extend_from_slice(bytes);
            return waiting.len() <= MQTT_SEND_BYTES_MAX;
        };
        let mut sent = 0;
        while let Some(rest) = bytes.get(sent..).filter(|rest| !rest.is_empty()) {
            match half.try_send(&[IoSlice::new(rest)]) {
                Ok(count @ 1..) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    drop(kept);
                    self.start_writing(shard, rest.to_vec(), None);
                    break;
                }
                Ok(_) | Err(_) => return false,
            }
        }
        shard.metrics().count_sent(sent);
        true
    }

    /// Hands bytes, and a streamed payload after them, to a task. None may be running.
    pub(crate) fn start_writing(&self, shard: &Rc<Shard>, rest: Vec<u8>, tail: Option<Tail>) {
        let Some(half) = self.shared.half.take() else {
            return;
        };
        let (shard, shared) = (Rc::clone(shard), Rc::clone(&self.shared));
        task::spawn_unboxed(write_rest(shard, shared, half, rest, tail));
    }

    /// See [`socket::acknowledge_now`].
    pub(crate) fn acknowledge_now(&self) {
        if let Some(descriptor) = self.shared.descriptor.get() {
            socket::acknowledge_now(descriptor);
        }
    }

    /// Whether the client has closed its side, however much of what it sent is unread.
    pub(crate) fn has_peer_closed(&self) -> bool {
        let descriptor = self.shared.descriptor.get();
        descriptor.is_none_or(|descriptor| socket::peer_end(descriptor).is_some())
    }

    /// Whether the socket has not taken everything yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.shared.half.borrow().is_none()
    }

    /// Waits until the socket has taken everything.
    pub(crate) async fn written(&self) {
        self.shared.written.until(|| !self.is_behind()).await;
    }

    /// Ends both directions; what the socket did not take is dropped.
    pub(crate) fn shut_down(&self) {
        self.shared.shut_down();
    }

    /// Waits until no task writes, and lets the descriptor go.
    pub(crate) async fn finish(&self) {
        self.written().await;
        self.shared.descriptor.set(None);
        self.shared.half.take();
    }
}

impl Shared {
    fn shut_down(&self) {
        self.is_shut_down.set(true);
        if let Some(half) = self.half.borrow_mut().as_mut() {
            half.send_close_notify();
        }
        if let Some(descriptor) = self.descriptor.get() {
            socket::shut_down(descriptor);
        }
    }
}

/// Sends as much of the last `tail.bytes` of a payload as the socket takes at once. Returns a copy
/// of the next chunk to wait with, or `None` if the payload cannot be read any more.
async fn stream(shard: &Rc<Shard>, half: &mut Writer, tail: &mut Tail) -> Option<Vec<u8>> {
    let Some(payload) = read_tail(shard, *tail).await else {
        refusals::UNDELIVERABLE.reached("a large message left the log while it was being sent");
        return None;
    };
    let mut rest = payload.get(payload.len().checked_sub(tail.bytes)?..)?;
    // An error shows again at the write of the chunk.
    while !rest.is_empty()
        && let Ok(count @ 1..) = half.try_send(&[IoSlice::new(rest)])
    {
        shard.metrics().count_sent(count);
        rest = rest.get(count..)?;
    }
    let (chunk, rest) = rest.split_at(rest.len().min(MQTT_STREAMED_CHUNK_BYTES));
    tail.bytes = rest.len();
    Some(chunk.to_vec())
}

async fn write_rest(
    shard: Rc<Shard>,
    shared: Rc<Shared>,
    mut half: Writer,
    mut bytes: Vec<u8>,
    mut tail: Option<Tail>,
) {
    while !bytes.is_empty() {
        let (result, returned) = half.write(bytes).await;
        bytes = returned;
        let Ok(count @ 1..) = result else { break };
        shard.metrics().count_sent(count);
        bytes.drain(..count.min(bytes.len()));
        if bytes.is_empty()
            && let Some(rest) = tail.as_mut().filter(|rest| rest.bytes > 0)
        {
            let Some(chunk) = Box::pin(stream(&shard, &mut half, rest)).await else {
                // The packet cannot be completed.
                shared.shut_down();
                break;
            };
            bytes = chunk;
        }
        if bytes.is_empty() {
            bytes = shared.waiting.take();
        }
    }
    *shared.half.borrow_mut() = Some(half);
    shared.written.notify();
}
