//! The writing half of an MQTT connection.
//!
//! A write does not wait. What the socket does not take goes to a task, which lives as long as
//! there is something left. [`socket`] bounds what the kernel holds, and [`payload`] the rest.
//!
//! Invariants:
//! 1. Bytes leave in the order of the calls.
//! 2. What waits is bounded: no message is added to it, and a client that reads none of its
//!    responses is given up.
//! 3. The descriptor is not used after `finish`.

mod payload;
mod socket;

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::RawFd;
use std::rc::Rc;

use daemon_mqtt_storage::base::limits::{
    MQTT_PROBE_PAUSES, MQTT_SEND_BYTES_MAX, MQTT_SOCKET_PAUSE,
};
use daemon_mqtt_storage::base::refusals;
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::stream::Writer;
use daemon_runtime::sys::socket as system;
use daemon_runtime::task;
use mqtt::limits::SOCKET_OWN_BYTES;

use self::payload::Payload;
pub(crate) use self::payload::{HeldPayloads, may_wait};
pub(crate) use self::socket::ChargedSockets;
use self::socket::Socket;

/// Bytes on their way to one client.
pub(crate) struct Sender {
    shared: Rc<Shared>,
}

struct Shared {
    socket: Rc<Socket>,
    /// These follow what the task has.
    waiting: RefCell<Vec<u8>>,
    /// Away while a task writes.
    half: RefCell<Option<Writer>>,
    is_shut_down: Cell<bool>,
    /// The task has ended, or has to.
    changed: Notify,
}

/// What the task has to write.
struct Rest {
    bytes: Vec<u8>,
    payload: Option<Payload>,
}

impl Sender {
    pub(crate) fn new(descriptor: RawFd, half: Writer) -> Self {
        Self {
            shared: Rc::new(Shared {
                socket: Socket::new(descriptor),
                waiting: RefCell::default(),
                half: RefCell::new(Some(half)),
                is_shut_down: Cell::new(false),
                changed: Notify::default(),
            }),
        }
    }

    /// Sends bytes after those that wait, and then the payload of `message`, for which nothing may
    /// be waiting. False if too much waits, so that the client is to be given up.
    ///
    /// A failed write only shuts the socket down. What the client has sent is still read.
    pub(crate) fn send(
        &self,
        shard: &Rc<Shard>,
        bytes: &[u8],
        message: Option<&Deliverable>,
    ) -> bool {
        let shared = &self.shared;
        if bytes.is_empty() || self.is_shut_down() {
            return true;
        }
        let Some(mut half) = shared.half.take() else {
            assert!(
                message.is_none(),
                "a message waits until the socket has taken everything"
            );
            let mut waiting = shared.waiting.borrow_mut();
            waiting.extend_from_slice(bytes);
            return waiting.len() <= MQTT_SEND_BYTES_MAX;
        };
        let body = message.map_or(&[][..], |it| &it.stored.message.payload);
        let total_bytes = bytes.len() + message.map_or(0, Deliverable::payload_bytes);
        match shared.socket.try_send(shard, &mut half, (bytes, body)) {
            Ok(count) if count < total_bytes => {
                let unsent_bytes = total_bytes - count.max(bytes.len());
                let rest = Rest {
                    bytes: bytes.get(count..).unwrap_or_default().to_vec(),
                    payload: message.map(|it| Payload::new(shard, it, unsent_bytes)),
                };
                task::spawn_unboxed(write_rest(Rc::clone(shard), Rc::clone(shared), half, rest));
            }
            result => {
                shared.half.replace(Some(half));
                if result.is_err() {
                    shared.shut_down();
                }
            }
        }
        true
    }

    /// The next bytes respond to the client, so they do not wait for the pool.
    pub(crate) fn handle_response(&self) {
        self.shared.socket.has_response.set(true);
    }

    /// Whether the socket has its first page of the kernel, or may take it.
    pub(crate) fn has_page(&self, shard: &Shard) -> bool {
        self.shared.socket.has_page(shard)
    }

    /// How much the socket may be given now, at least.
    pub(crate) fn writable_bytes(&self, shard: &Shard) -> usize {
        self.shared.socket.writable_bytes(shard)
    }

    /// See [`system::acknowledge_now`].
    pub(crate) fn acknowledge_now(&self) {
        if let Some(descriptor) = self.shared.socket.descriptor() {
            system::acknowledge_now(descriptor);
        }
    }

    /// See [`start_probes`].
    pub(crate) fn start_probes(&self) {
        if let Some(descriptor) = self.shared.socket.descriptor() {
            start_probes(descriptor);
        }
    }

    /// Whether the client has closed its side, however much of what it sent is unread.
    pub(crate) fn has_peer_closed(&self) -> bool {
        let descriptor = self.shared.socket.descriptor();
        descriptor.is_none_or(|descriptor| system::peer_end(descriptor).is_some())
    }

    /// Whether the socket has not taken everything yet.
    pub(crate) fn is_behind(&self) -> bool {
        !self.is_shut_down() && self.shared.half.borrow().is_none()
    }

    /// Waits until it is not behind.
    pub(crate) async fn written(&self) {
        self.shared.changed.until(|| !self.is_behind()).await;
    }

    /// Whether nothing reaches the client any more.
    pub(crate) fn is_shut_down(&self) -> bool {
        self.shared.is_shut_down.get()
    }

    /// Ends both directions; what the socket did not take is dropped.
    pub(crate) fn shut_down(&self) {
        self.shared.shut_down();
    }

    /// Lets the reader see the end of the stream after the bytes that have arrived.
    pub(crate) fn shut_down_reading(&self) {
        if let Some(descriptor) = self.shared.socket.descriptor() {
            system::shut_down_reading(descriptor);
        }
    }

    /// Waits until no task writes, and lets the descriptor go.
    pub(crate) async fn finish(&self) {
        let shared = &self.shared;
        shared
            .changed
            .until(|| shared.half.borrow().is_some())
            .await;
        shared.is_shut_down.set(true);
        shared.socket.release();
        shared.half.take();
    }
}

/// Has TCP notice when a client without a keep-alive vanishes. Its socket's read then fails.
pub(crate) fn start_probes(descriptor: RawFd) {
    let (first, next) = MQTT_PROBE_PAUSES;
    // Only a socket that has ended refuses that.
    let is_set = system::set_probe_pauses(descriptor, first, next).is_ok();
    system::probe(descriptor, is_set);
}

impl Shared {
    fn shut_down(&self) {
        if self.is_shut_down.replace(true) {
            return;
        }
        let Some(descriptor) = self.socket.descriptor() else {
            return;
        };
        match self.half.borrow_mut().as_mut() {
            Some(half) => half.send_close_notify(),
            // The kernel would keep its part for minutes, outside the budget.
            None => system::drop_unsent_at_close(descriptor),
        }
        system::shut_down(descriptor);
        self.changed.notify();
    }

    /// Writes until nothing waits.
    async fn write_all(
        &self,
        shard: &Rc<Shard>,
        half: &mut Writer,
        mut rest: Rest,
    ) -> io::Result<()> {
        let (first_pause, longest_pause) = MQTT_SOCKET_PAUSE;
        let mut pause = first_pause;
        while !self.is_shut_down.get() {
            if rest.is_empty() {
                rest.bytes = self.waiting.take();
                if rest.is_empty() {
                    break;
                }
            }
            half.wait_until_drained(SOCKET_OWN_BYTES).await?;
            if rest.send(shard, &self.socket, half).await? > 0 {
                pause = first_pause;
                continue;
            }
            let ended = self.changed.until(|| self.is_shut_down.get());
            let _elapsed: Result<(), _> = Box::pin(task::timeout(pause, ended)).await;
            pause = (2 * pause).min(longest_pause);
        }
        Ok(())
    }
}

impl Rest {
    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.payload.is_none()
    }

    /// Sends what the socket takes at once, and returns the count.
    async fn send(
        &mut self,
        shard: &Rc<Shard>,
        socket: &Rc<Socket>,
        half: &mut Writer,
    ) -> io::Result<usize> {
        socket.measure();
        if socket.writable_bytes(shard) == 0 {
            return Ok(0);
        }
        let body = match &mut self.payload {
            Some(payload) => payload.read(shard).await,
            None => Some(bytes::Bytes::new()),
        };
        let Some(body) = body else {
            refusals::UNDELIVERABLE.reached("a large message left the log while it was being sent");
            return Err(io::ErrorKind::NotFound.into());
        };
        let count = socket.try_send(shard, half, (&self.bytes, &body))?;
        let head_bytes = count.min(self.bytes.len());
        self.bytes = self.bytes.split_off(head_bytes);
        self.payload.take_if(|payload| {
            payload.unsent_bytes -= count - head_bytes;
            payload.unsent_bytes == 0
        });
        Ok(count)
    }
}

async fn write_rest(shard: Rc<Shard>, shared: Rc<Shared>, mut half: Writer, rest: Rest) {
    if shared.write_all(&shard, &mut half, rest).await.is_err() {
        shared.shut_down();
    }
    shared.half.replace(Some(half));
    shared.changed.notify();
}
