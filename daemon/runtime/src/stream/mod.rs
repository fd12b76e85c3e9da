//! A TCP connection, in clear text or through TLS, as a client or as a server.
//!
//! What it is        one type for both cases, with a [`Reader`] and a [`Writer`] for separate
//!                   tasks. Without TLS every call goes straight to the socket.
//! What it is not    a choice of whom to trust: that is in the `rustls` configuration.
//! Invariants        1. a count of written bytes covers only bytes that the socket has taken.
//!                   2. an idle TLS connection holds about 5 KiB of buffers. A busy one holds two
//!                      records and at most [`TLS_CHUNK_BYTES`] in each direction.
//!                   3. reads and writes must not be cancelled: shut the descriptor down
//!                      ([`socket::shut_down`]) and they return.

pub mod refusal;
mod session;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::future::ready;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::input::Tls;
use bytes::{Buf, Bytes};
use monoio::BufResult;
use monoio::buf::{IoBuf, IoBufMut, SliceMut};
use monoio::io::{AsyncReadRent, AsyncWriteRent, OwnedReadHalf, OwnedWriteHalf, Splitable};
use monoio::net::TcpStream;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use self::session::{Receiving, Sending, Session};
use crate::limits::SHARED_READ_BYTES;
#[cfg(doc)]
use crate::limits::{TLS_CHUNK_BYTES, TLS_SMALL_HANDSHAKE_BYTES};
use crate::sys::socket;
use crate::task;

thread_local! {
    /// See [`Reader::take_arrived`].
    static SHARED_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A connection. It starts in clear text; a handshake turns it into TLS.
pub struct Stream {
    /// The receiving half.
    pub reader: Reader,
    /// The sending half.
    pub writer: Writer,
}

/// The receiving half of a [`Stream`].
pub struct Reader {
    half: OwnedReadHalf<TcpStream>,
    descriptor: RawFd,
    tls: Option<Box<Receiving>>,
}

/// The sending half of a [`Stream`]. Dropping it ends the outgoing direction.
pub struct Writer {
    half: OwnedWriteHalf<TcpStream>,
    descriptor: RawFd,
    tls: Option<Sending>,
}

impl Stream {
    /// Wraps a socket.
    pub fn new(socket: TcpStream) -> Self {
        let descriptor = socket.as_raw_fd();
        let (read_half, write_half) = socket.into_split();
        Self {
            reader: Reader {
                half: read_half,
                descriptor,
                tls: None,
            },
            writer: Writer {
                half: write_half,
                descriptor,
                tls: None,
            },
        }
    }

    /// The socket, which stays open until both halves are dropped.
    pub fn descriptor(&self) -> RawFd {
        self.writer.descriptor
    }

    /// Performs the server's side of the TLS handshake.
    ///
    /// # Errors
    /// `TimedOut`, `UnexpectedEof`, an error of the socket, or one that [`tls_error`] recognizes.
    /// The socket is shut down then.
    pub async fn accept_tls(
        &mut self,
        config: Arc<ServerConfig>,
        timeout: Duration,
    ) -> io::Result<()> {
        self.accept_tls_with_permit(config, timeout, ready(true))
            .await
    }

    /// As [`Stream::accept_tls`], but awaits `permit` before it reads on after
    /// [`TLS_SMALL_HANDSHAKE_BYTES`].
    ///
    /// # Errors
    /// Also `ConnectionAborted`, if the permit is denied.
    pub async fn accept_tls_with_permit(
        &mut self,
        config: Arc<ServerConfig>,
        timeout: Duration,
        permit: impl Future<Output = bool>,
    ) -> io::Result<()> {
        let connection = ServerConnection::new(config).map_err(session::io_error)?;
        let session = Session::new(connection.into(), self.descriptor());
        Box::pin(self.handshake(session, timeout, permit)).await
    }

    /// Performs the client's side of the TLS handshake with the server `name`.
    ///
    /// # Errors
    /// As [`Stream::accept_tls`].
    pub async fn connect_tls(
        &mut self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        timeout: Duration,
    ) -> io::Result<()> {
        let connection = ClientConnection::new(config, name).map_err(session::io_error)?;
        let session = Session::new(connection.into(), self.descriptor());
        Box::pin(self.handshake(session, timeout, ready(true))).await
    }

    async fn handshake(
        &mut self,
        session: Rc<Session>,
        timeout: Duration,
        permit: impl Future<Output = bool>,
    ) -> io::Result<()> {
        let mut permit = Some(permit);
        let mut receiving = Box::new(Receiving::new(Rc::clone(&session)));
        let sending = Sending::new(Rc::clone(&session));
        let exchange = async {
            loop {
                sending.flush(&mut self.writer.half).await?;
                if !session.is_handshaking() {
                    return Ok(());
                }
                if session.is_handshake_large()
                    && let Some(permit) = permit.take()
                    && !permit.await
                {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                if !receiving.receive(&mut self.reader.half, 0).await? {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        };
        let result = task::timeout(timeout, exchange).await;
        let result: io::Result<()> = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if result.is_err() {
            socket::shut_down(self.descriptor());
        }
        self.reader.tls = Some(receiving);
        self.writer.tls = Some(sending);
        result
    }

    /// The certificates that the peer presented in the handshake, its own first.
    pub fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        let tls = self.reader.tls.as_ref();
        tls.map_or_else(Vec::new, |tls| tls.session().peer_certificates())
    }

    /// The two halves.
    pub fn split(self) -> (Reader, Writer) {
        (self.reader, self.writer)
    }
}

/// The TLS failure behind an error of a [`Stream`], if it is one.
pub fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

impl Reader {
    /// Reads at least one byte to the start of the buffer, as monoio does. 0 is the end of the
    /// stream, with or without TLS's closing alert: protocols with frames notice a truncation.
    pub async fn read<B: IoBufMut>(&mut self, mut buffer: B) -> BufResult<usize, B> {
        // With epoll, the reads from a fast sender never wait.
        if crate::net::uses_epoll() {
            task::checkpoint().await;
        }
        match &mut self.tls {
            None => self.half.read(buffer).await,
            // Boxed, so that connections without TLS do not carry its state.
            Some(tls) => {
                let result = Box::pin(tls.read(&mut self.half, &mut buffer)).await;
                (result, buffer)
            }
        }
    }

    /// Waits for input without enlarging any buffer, and puts its start into `buffer`. That stays
    /// empty if a large TLS record has begun. Returns whether more may have arrived.
    ///
    /// # Errors
    /// `UnexpectedEof` at the end of the stream, or an error of the socket or of TLS.
    pub async fn read_small(&mut self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        if crate::net::uses_epoll() {
            task::checkpoint().await;
        }
        buffer.clear();
        if let Some(tls) = &mut self.tls {
            return Box::pin(tls.read_small(&mut self.half, buffer)).await;
        }
        let result;
        (result, *buffer) = self.half.read(std::mem::take(buffer)).await;
        match result? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(count == buffer.capacity()),
        }
    }

    /// Calls `take` with `start`, what has arrived after it up to `bytes_max` in all, and the state
    /// of TLS. The bytes are in a buffer that the thread's readers share. An error of the socket or
    /// of TLS follows them.
    pub fn take_arrived<T>(
        &mut self,
        start: &[u8],
        bytes_max: usize,
        take: impl FnOnce(&[u8], Tls) -> T,
    ) -> (T, io::Result<()>) {
        let more_bytes = bytes_max.min(SHARED_READ_BYTES).saturating_sub(start.len());
        if more_bytes == 0 {
            return (take(start, self.tls_buffers()), Ok(()));
        }
        let mut buffer = SHARED_BUFFER.take();
        buffer.clear();
        buffer.reserve_exact(SHARED_READ_BYTES);
        buffer.extend_from_slice(start);
        let result = match &mut self.tls {
            None => socket::try_receive(self.descriptor, &mut buffer, more_bytes).map(drop),
            Some(tls) => {
                let mut rest = SliceMut::new(buffer, start.len(), start.len() + more_bytes);
                let result = tls.read_arrived(&mut rest);
                buffer = rest.into_inner();
                result
            }
        };
        let taken = take(&buffer, self.tls_buffers());
        SHARED_BUFFER.set(buffer);
        (taken, result)
    }

    /// The socket.
    pub const fn descriptor(&self) -> RawFd {
        self.descriptor
    }

    /// Whether a handshake has turned it into TLS.
    pub const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Frees the large buffers of TLS if they are drained, and says what it still holds.
    #[inline]
    pub fn tls_buffers(&mut self) -> Tls {
        self.tls.as_mut().map_or(Tls::Off, |tls| tls.trim())
    }

    /// Whether TLS is to fetch nothing beyond the end of a record.
    pub fn end_at_record(&mut self, must_end: bool) {
        if let Some(tls) = &mut self.tls {
            tls.end_at_record(must_end);
        }
    }

    /// Waits with the small buffers of TLS until they have decrypted bytes, a large record has
    /// begun or the stream has ended. Returns whether more may have arrived.
    ///
    /// # Errors
    /// An error of the socket or of TLS.
    pub async fn wait_for_record(&mut self) -> io::Result<bool> {
        match &mut self.tls {
            Some(tls) => Ok(Box::pin(tls.prefetch(&mut self.half)).await? && tls.has_more()),
            None => Ok(false),
        }
    }

    /// If the small buffers of TLS have only the start of a large record, waits until the socket
    /// has its rest, or as much as its queue takes. So a link that fails meanwhile holds no memory.
    ///
    /// # Errors
    /// An error of the socket.
    pub async fn wait_for_rest_of_record(&self) -> io::Result<()> {
        match &self.tls {
            Some(tls) => Box::pin(tls.wait_for_rest_of_record(&self.half)).await,
            None => Ok(()),
        }
    }

    /// Has TLS fetch about `bytes` more, if they have arrived.
    ///
    /// # Errors
    /// An error of the socket.
    pub fn fetch_arrived(&mut self, bytes: usize) -> io::Result<()> {
        self.tls
            .as_mut()
            .map_or(Ok(()), |tls| tls.fetch_once(bytes))
    }

    /// Waits with a small buffer until the peer sends something after its handshake. False if the
    /// stream ends or fails first. Without TLS it does not wait.
    pub async fn wait_for_tls_input(&mut self) -> bool {
        match &mut self.tls {
            Some(tls) => tls.wait_for_input(&mut self.half).await,
            None => true,
        }
    }

    /// Fills the buffer up to its length. `on_progress` receives the size of each part.
    ///
    /// # Errors
    /// `UnexpectedEof` if the stream ends first, or an error of the socket or of TLS.
    pub async fn read_exact(
        &mut self,
        mut buffer: Vec<u8>,
        on_progress: impl Fn(usize),
    ) -> io::Result<Vec<u8>> {
        let end = buffer.len();
        let mut filled = 0;
        while filled < end {
            let (result, part) = self.read(SliceMut::new(buffer, filled, end)).await;
            buffer = part.into_inner();
            match result? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => {
                    filled += count;
                    on_progress(count);
                }
            }
        }
        Ok(buffer)
    }

    /// Bytes that TLS added on the wire since the last call: sent and received.
    pub fn take_overhead(&self) -> (u64, u64) {
        let tls = self.tls.as_ref();
        tls.map_or((0, 0), |tls| tls.session().take_overhead())
    }
}

impl Writer {
    /// Sends what the socket takes without waiting, and returns the count.
    ///
    /// The next call of this or of [`Writer::write`] must continue with the first byte that was not
    /// counted, since TLS may have encrypted it already.
    ///
    /// # Errors
    /// `WouldBlock` if the socket is full, or another error of the socket.
    pub fn try_send(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => socket::try_send(self.descriptor, slices),
            Some(tls) => tls.try_send(slices),
        }
    }

    /// Lets `take_record` decide where the following TLS records end. Without TLS it does nothing.
    ///
    /// That function gets the start of the offered bytes, which is not empty, and their count. It
    /// returns how many of them the next record takes, at least 1. Each byte is taken once.
    pub fn split_tls_records(&self, take_record: impl FnMut(&[u8], usize) -> usize + 'static) {
        if let Some(tls) = &self.tls {
            tls.split_records(Box::new(take_record));
        }
    }

    /// The bytes that TLS holds because the socket was full. They have not been counted as sent.
    #[must_use]
    pub fn encrypted_bytes(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.encrypted_bytes())
    }

    /// Writes at least one byte, waiting for the socket, and returns the count.
    pub async fn write<B: IoBuf + AsRef<[u8]>>(&mut self, buffer: B) -> BufResult<usize, B> {
        match &mut self.tls {
            None => self.half.write(buffer).await,
            Some(tls) => {
                let result = Box::pin(tls.write(&mut self.half, buffer.as_ref())).await;
                (result, buffer)
            }
        }
    }

    /// Waits without a buffer until the socket takes a write and has fewer than `unsent_bytes` that
    /// TCP has not sent, or until it has ended.
    ///
    /// # Errors
    /// An error of the socket.
    pub async fn wait_until_drained(&self, unsent_bytes: usize) -> io::Result<()> {
        socket::limit_unsent(self.descriptor, unsent_bytes);
        let result = socket::writable(&self.half).await;
        socket::limit_unsent(self.descriptor, 0);
        result
    }

    /// Writes all bytes.
    ///
    /// # Errors
    /// An error of the socket.
    pub async fn write_all(&mut self, mut bytes: Bytes) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.write(bytes.clone()).await.0? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => bytes.advance(count),
            }
        }
        Ok(())
    }

    /// Sends TLS's closing alert, if the socket takes it at once. Nothing may be written after it.
    pub fn send_close_notify(&mut self) {
        if let Some(tls) = &self.tls {
            tls.send_close_notify();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.send_close_notify();
    }
}
