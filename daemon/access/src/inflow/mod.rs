//! Reads the socket of a client within the rules of `backpressure`, for all protocols.
//!
//! MQTT waits with [`ClientReader::read_small`], and takes the rest of what has arrived through a
//! buffer of the shard. Kafka and HTTP bound their own buffers, so they only call
//! [`ClientReader::must_reserve`] for those of TLS before each [`ClientReader::read`].
//!
//! Invariant: a socket is in the table of [`sockets`] only while its reader keeps it open.

mod sockets;

use std::io;
use std::rc::Rc;

use backpressure::input::{Buffered, Front, Step, Tls};
use backpressure::limits::READ_AHEAD_BYTES;
use daemon_node::shard::Shard;
use daemon_runtime::net::IoBufMut;
use daemon_runtime::stream::Reader;

pub(crate) use self::sockets::Sockets;
pub use self::sockets::{ClientSocket, Paused, review};

/// The receiving half of a client's connection.
pub struct ClientReader {
    shard: Rc<Shard>,
    half: Reader,
    socket: Rc<ClientSocket>,
    /// Of the next [`ClientReader::read`].
    is_covered: bool,
}

impl ClientReader {
    /// Gives the socket its share of the receive queues.
    pub fn new(shard: &Rc<Shard>, mut half: Reader) -> Self {
        let socket = sockets::add(shard, half.descriptor(), half.tls_buffers());
        Self {
            shard: Rc::clone(shard),
            half,
            socket,
            is_covered: false,
        }
    }

    /// Its accounts, which other tasks of the connection need too.
    pub const fn socket(&self) -> &Rc<ClientSocket> {
        &self.socket
    }

    /// As [`Reader::read_small`], after [`Step::Read`].
    ///
    /// # Errors
    /// As there.
    pub async fn read_small(&mut self, buffer: &mut Vec<u8>, front: Front) -> io::Result<bool> {
        self.limit_tls(front);
        self.socket.is_read.set(true);
        let result = self.half.read_small(buffer).await;
        self.handle_read(buffer.len());
        result
    }

    /// As [`Reader::wait_for_rest_of_record`], before memory is reserved. A read waits in this way
    /// itself, unless it has the bytes of an earlier record to return.
    ///
    /// # Errors
    /// As there.
    pub async fn wait_for_rest_of_record(&self) -> io::Result<()> {
        self.socket.is_read.set(true);
        let result = self.half.wait_for_rest_of_record().await;
        self.socket.is_read.set(false);
        result
    }

    /// How many bytes may follow those of [`ClientReader::read_small`], together with them.
    pub fn readable_bytes(&mut self, buffered: Buffered) -> usize {
        let budgets = &self.shard.budgets().input;
        let bytes = (self.socket.input.borrow_mut()).readable_bytes(budgets, buffered);
        self.limit_tls(buffered.front);
        bytes
    }

    /// As [`Reader::take_arrived`], within [`ClientReader::readable_bytes`].
    pub fn take_arrived<T>(
        &mut self,
        start: &[u8],
        bytes_max: usize,
        take: impl FnOnce(&[u8]) -> T,
    ) -> (T, io::Result<()>) {
        let (shard, socket) = (&self.shard, &self.socket);
        self.half.take_arrived(start, bytes_max, |bytes, tls| {
            socket.handle_read(shard, bytes.len() - start.len(), tls);
            take(bytes)
        })
    }

    /// Waits for the start of the next TLS record. Returns whether the caller has to await
    /// [`ClientSocket::reserve`] before it reads. That is never so if the read `is_covered` by the
    /// reservation of a request, for which the holders of input may be waiting.
    ///
    /// # Errors
    /// An error of the socket or of TLS.
    pub async fn must_reserve(&mut self, is_covered: bool) -> io::Result<bool> {
        self.is_covered = is_covered;
        if !self.half.has_tls() {
            return Ok(false);
        }
        let mut has_more = false;
        if !is_covered {
            self.socket.settle(&self.shard, Buffered::default());
            self.wait_for_rest_of_record().await?;
            if self.socket.input.borrow().tls() == Tls::Idle {
                self.limit_tls(Front::Unknown);
                has_more = self.half.wait_for_record().await?;
                self.handle_read(0);
            }
        }
        let budgets = &self.shard.budgets().input;
        let reads_ahead =
            (is_covered || has_more) && self.socket.input.borrow_mut().try_read_ahead(budgets);
        if reads_ahead && has_more {
            self.limit_tls(Front::Unknown);
            self.half.fetch_arrived(READ_AHEAD_BYTES)?;
            self.handle_read(0);
        }
        Ok(self.socket.poll_step(&self.shard, self.buffered()) == Step::Reserve)
    }

    /// As [`Reader::read`], after [`ClientReader::must_reserve`].
    pub async fn read<B: IoBufMut>(&mut self, buffer: B) -> (io::Result<usize>, B) {
        if self.half.has_tls() {
            self.limit_tls(self.buffered().front);
            self.socket.settle(&self.shard, self.buffered());
        }
        self.socket.is_read.set(true);
        let (result, buffer) = self.half.read(buffer).await;
        self.handle_read(result.as_ref().copied().unwrap_or(0));
        self.socket.settle(&self.shard, self.buffered());
        (result, buffer)
    }

    /// What the core has to know of a protocol that bounds its own buffers.
    fn buffered(&self) -> Buffered {
        let front = match self.is_covered {
            true => Front::Covered(usize::MAX),
            false => Front::Unknown,
        };
        Buffered {
            front,
            ..Buffered::default()
        }
    }

    fn limit_tls(&mut self, front: Front) {
        if self.half.has_tls() {
            let budgets = &self.shard.budgets().input;
            let must_end = self
                .socket
                .input
                .borrow()
                .must_end_at_record(budgets, front);
            self.half.end_at_record(must_end);
        }
    }

    fn handle_read(&mut self, bytes: usize) {
        self.socket.is_read.set(false);
        let tls = self.half.tls_buffers();
        self.socket.handle_read(&self.shard, bytes, tls);
    }
}

impl Drop for ClientReader {
    fn drop(&mut self) {
        sockets::remove(&self.shard, &self.socket);
    }
}
