//! The TLS session that the two halves of a stream share.
//!
//! Invariants        1. the session is not borrowed across an await.
//!                   2. records leave in order: only a fatal alert is sent by the receiving half,
//!                      and not while the sending half waits for the socket.
//!                   3. the session is given input only when it holds no decrypted bytes.

mod receiving;

use std::cell::{Cell, RefCell};
use std::io::{self, BufRead, IoSlice, Write};
use std::os::fd::RawFd;
use std::rc::Rc;

use monoio::buf::IoBufMut;
use monoio::io::{AsyncWriteRentExt, OwnedWriteHalf};
use monoio::net::TcpStream;
use rustls::Connection;
use rustls::pki_types::CertificateDer;

pub(super) use self::receiving::Receiving;
use crate::limits::{TLS_CHUNK_BYTES, TLS_SMALL_HANDSHAKE_BYTES};
use crate::sys::buffer::Filler;
use crate::sys::socket;

/// See [`super::Writer::split_tls_records`].
type Splitter = Box<dyn FnMut(&[u8], usize) -> usize>;

/// One `rustls` connection on one socket.
pub(super) struct Session {
    connection: RefCell<Connection>,
    descriptor: RawFd,
    /// Without one, records are as large as possible.
    splitter: RefCell<Option<Splitter>>,
    /// The sending half has taken records out and waits for the socket.
    is_flushing: Cell<bool>,
    sent: Traffic,
    received: Traffic,
}

/// Bytes in one direction: on the wire less those of the application.
#[derive(Default)]
struct Traffic(Cell<i64>);

/// The state of the sending half.
pub(super) struct Sending {
    session: Rc<Session>,
    /// Bytes that are encrypted and that the caller has not been told about yet.
    encrypted_bytes: usize,
}

/// Writes to a socket without waiting.
struct Socket(RawFd);

pub(super) fn io_error(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Session {
    pub(super) fn new(mut connection: Connection, descriptor: RawFd) -> Rc<Self> {
        connection.set_buffer_limit(Some(TLS_CHUNK_BYTES));
        Rc::new(Self {
            connection: RefCell::new(connection),
            descriptor,
            splitter: RefCell::new(None),
            is_flushing: Cell::new(false),
            sent: Traffic::default(),
            received: Traffic::default(),
        })
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.connection.borrow().is_handshaking()
    }

    pub(super) fn is_handshake_large(&self) -> bool {
        self.received.0.get() > TLS_SMALL_HANDSHAKE_BYTES
    }

    pub(super) fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        let connection = self.connection.borrow();
        connection.peer_certificates().unwrap_or_default().to_vec()
    }

    pub(super) fn take_overhead(&self) -> (u64, u64) {
        (self.sent.take(), self.received.take())
    }

    /// Sends the queued records; `WouldBlock` if the socket does not take them all.
    fn try_flush(&self) -> io::Result<()> {
        if self.is_flushing.get() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut connection = self.connection.borrow_mut();
        while connection.wants_write() {
            match connection.write_tls(&mut Socket(self.descriptor))? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => self.sent.add(count),
            }
        }
        Ok(())
    }

    /// Moves decrypted bytes into the buffer. Returns false at the peer's closing alert.
    fn take_plaintext<B: IoBufMut>(&self, filler: &mut Filler<'_, B>) -> io::Result<bool> {
        let mut connection = self.connection.borrow_mut();
        let mut reader = connection.reader();
        while filler.remaining() > 0 {
            let count = match reader.fill_buf() {
                Ok([]) => return Ok(false),
                Ok(chunk) => filler.push(chunk),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            };
            reader.consume(count);
            self.received.subtract(count);
        }
        Ok(true)
    }
}

impl Traffic {
    fn add(&self, count: usize) {
        let count = i64::try_from(count).unwrap_or(0);
        self.0.set(self.0.get().saturating_add(count));
    }

    fn subtract(&self, count: usize) {
        let count = i64::try_from(count).unwrap_or(0);
        self.0.set(self.0.get().saturating_sub(count));
    }

    /// Takes the surplus. A deficit stays until the bytes behind it have been counted.
    fn take(&self) -> u64 {
        let surplus = self.0.get().max(0);
        self.0.set(self.0.get() - surplus);
        surplus.unsigned_abs()
    }
}

impl Sending {
    pub(super) fn new(session: Rc<Session>) -> Self {
        Self {
            session,
            encrypted_bytes: 0,
        }
    }

    pub(super) const fn encrypted_bytes(&self) -> usize {
        self.encrypted_bytes
    }

    pub(super) fn split_records(&self, splitter: Splitter) {
        // What the splitter has taken must be encrypted whole, so `write_records` has the limit.
        self.session.connection.borrow_mut().set_buffer_limit(None);
        self.session.splitter.replace(Some(splitter));
    }

    pub(super) fn try_send(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.encrypt(slices)?;
        self.session.try_flush()?;
        Ok(self.take_count(slices.iter().map(|slice| slice.len()).sum()))
    }

    pub(super) async fn write(
        &mut self,
        half: &mut OwnedWriteHalf<TcpStream>,
        bytes: &[u8],
    ) -> io::Result<usize> {
        self.encrypt(&[IoSlice::new(bytes)])?;
        self.flush(half).await?;
        Ok(self.take_count(bytes.len()))
    }

    /// Sends the queued records, waiting for the socket.
    pub(super) async fn flush(&self, half: &mut OwnedWriteHalf<TcpStream>) -> io::Result<()> {
        let mut records = Vec::new();
        {
            let mut connection = self.session.connection.borrow_mut();
            while connection.wants_write() {
                connection.write_tls(&mut records)?;
            }
        }
        if records.is_empty() {
            return Ok(());
        }
        self.session.sent.add(records.len());
        self.session.is_flushing.set(true);
        let (result, _records) = half.write_all(records).await;
        self.session.is_flushing.set(false);
        result.map(drop)
    }

    pub(super) fn send_close_notify(&self) {
        self.session.connection.borrow_mut().send_close_notify();
        let _best_effort: io::Result<()> = self.session.try_flush();
    }

    /// Encrypts the start of the slices, unless an earlier call has done so.
    fn encrypt(&mut self, slices: &[IoSlice<'_>]) -> io::Result<()> {
        if self.encrypted_bytes == 0 {
            let mut connection = self.session.connection.borrow_mut();
            self.encrypted_bytes = match self.session.splitter.borrow_mut().as_mut() {
                Some(splitter) => write_records(&mut connection, splitter, slices)?,
                None => connection.writer().write_vectored(slices)?,
            };
            self.session.sent.subtract(self.encrypted_bytes);
        }
        Ok(())
    }

    /// How many of `offered_bytes` are sent, now that no record is queued.
    fn take_count(&mut self, offered_bytes: usize) -> usize {
        let count = self.encrypted_bytes.min(offered_bytes);
        self.encrypted_bytes -= count;
        count
    }
}

/// Encrypts up to [`TLS_CHUNK_BYTES`] in the records that the splitter chooses, and returns the
/// count. A record takes bytes of at most two slices.
fn write_records(
    connection: &mut Connection,
    splitter: &mut Splitter,
    slices: &[IoSlice<'_>],
) -> io::Result<usize> {
    let mut slices = slices.iter().map(|slice| &**slice);
    let (mut front, mut back): (&[u8], &[u8]) = (&[], &[]);
    let mut written_bytes = 0;
    while written_bytes < TLS_CHUNK_BYTES {
        if front.is_empty() {
            (front, back) = match slices.next() {
                Some(next) => (back, next),
                None if back.is_empty() => break,
                None => (back, &[][..]),
            };
            continue;
        }
        let offered_bytes = (front.len() + back.len()).min(TLS_CHUNK_BYTES - written_bytes);
        let count = splitter(
            front.split_at(front.len().min(offered_bytes)).0,
            offered_bytes,
        );
        let (head, tail);
        (head, front) = front.split_at(count.min(front.len()));
        (tail, back) = back.split_at(count - head.len());
        let record = [IoSlice::new(head), IoSlice::new(tail)];
        let record = record.split_at(if tail.is_empty() { 1 } else { 2 }).0;
        let taken_bytes = connection.writer().write_vectored(record)?;
        if taken_bytes < count {
            return Err(io::ErrorKind::WriteZero.into());
        }
        written_bytes += count;
    }
    Ok(written_bytes)
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        socket::try_send(self.0, slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
