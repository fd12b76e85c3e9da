//! The receiving half of a TLS session.
//!
//! It waits with a small buffer, and takes a larger one only for bytes that have arrived. A record
//! can only be decrypted whole, so a caller that has to bound its memory first waits with
//! [`Receiving::prefetch`], which leaves most of a large record in the socket.

use std::io::{self, Read};
use std::rc::Rc;

use backpressure::input::Tls;
use backpressure::tls_record::RecordCursor;
use monoio::buf::{IoBufMut, SliceMut};
use monoio::io::{AsyncReadRent, OwnedReadHalf};
use monoio::net::TcpStream;

use super::{Session, io_error};
use crate::limits::{TLS_CHUNK_BYTES, TLS_IDLE_BUFFER_BYTES};
use crate::sys::buffer::Filler;
use crate::sys::{receive_queue, socket};

type Half = OwnedReadHalf<TcpStream>;

/// The state of the receiving half.
pub(in crate::stream) struct Receiving {
    session: Rc<Session>,
    /// Bytes from the socket; the session has taken those before `start`.
    input: Vec<u8>,
    start: usize,
    /// At the end of `input`.
    records: RecordCursor,
    ends_at_record: bool,
    /// The last read of the socket got all that it asked for.
    has_more: bool,
    /// This buffer or those of the session may be large.
    has_grown: bool,
}

/// A source that never has anything.
struct NoInput;

impl Receiving {
    pub(in crate::stream) fn new(session: Rc<Session>) -> Self {
        Self {
            session,
            input: Vec::new(),
            start: 0,
            records: RecordCursor::default(),
            ends_at_record: false,
            has_more: false,
            has_grown: false,
        }
    }

    pub(in crate::stream) fn session(&self) -> &Session {
        &self.session
    }

    pub(in crate::stream) const fn has_more(&self) -> bool {
        self.has_more
    }

    pub(in crate::stream) const fn end_at_record(&mut self, must_end: bool) {
        self.ends_at_record = must_end;
    }

    /// Decrypts into the buffer until it is full or the socket would have to be waited for again.
    pub(in crate::stream) async fn read<B: IoBufMut>(
        &mut self,
        half: &mut Half,
        buffer: &mut B,
    ) -> io::Result<usize> {
        let mut filler = Filler::new(buffer);
        loop {
            let is_open = self.session.take_plaintext(&mut filler)?;
            let must_wait = self.start == self.input.len();
            let has_result = filler.remaining() == 0 || (must_wait && filler.filled() > 0);
            if !is_open || has_result || !self.receive(half, filler.remaining()).await? {
                return Ok(filler.filled());
            }
        }
    }

    /// See [`crate::stream::Reader::read_small`].
    pub(in crate::stream) async fn read_small(
        &mut self,
        half: &mut Half,
        buffer: &mut Vec<u8>,
    ) -> io::Result<bool> {
        let has_input = self.prefetch(half).await?;
        let mut filler = Filler::new(buffer);
        let is_open = self.decrypt_into(&mut filler)? && has_input;
        if !is_open && filler.filled() == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(filler.remaining() == 0 || self.has_more)
    }

    /// Waits until there are decrypted bytes, or until a large record has arrived.
    /// Returns false if the stream ends first.
    pub(in crate::stream) async fn prefetch(&mut self, half: &mut Half) -> io::Result<bool> {
        let mut has_fetched = false;
        while self.session.connection.borrow().wants_read() {
            let is_open = if self.start < self.input.len() {
                self.decrypt()?
            } else if has_fetched && self.is_in_large_record() {
                self.wait_for_rest_of_record(half).await?;
                break;
            } else {
                has_fetched = true;
                self.fetch_small(half).await?
            };
            if !is_open {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// See [`crate::stream::Reader::wait_for_rest_of_record`].
    pub(in crate::stream) async fn wait_for_rest_of_record(&self, half: &Half) -> io::Result<()> {
        if self.has_grown || self.has_input() || !self.is_in_large_record() {
            return Ok(());
        }
        let (descriptor, bytes) = (self.session.descriptor, self.records.missing_bytes());
        receive_queue::wait_for_bytes(half, descriptor, bytes).await
    }

    /// Waits until a read has something to begin with. False if the stream ends or fails first.
    pub(in crate::stream) async fn wait_for_input(&mut self, half: &mut Half) -> bool {
        self.has_input() || matches!(self.fetch_small(half).await, Ok(true))
    }

    /// Gives the session more input, waiting for it if necessary. Returns false at the end of the
    /// stream. About `wanted_bytes` are fetched at once if they have arrived.
    pub(in crate::stream) async fn receive(
        &mut self,
        half: &mut Half,
        wanted_bytes: usize,
    ) -> io::Result<bool> {
        if self.start == self.input.len() {
            if !self.fetch_small(half).await? {
                return Ok(false);
            }
            self.fetch_once(wanted_bytes)?;
        }
        self.decrypt()
    }

    /// Decrypts into the buffer until it is full or the socket is empty.
    pub(in crate::stream) fn read_arrived(
        &mut self,
        buffer: &mut SliceMut<Vec<u8>>,
    ) -> io::Result<()> {
        let mut filler = Filler::new(buffer);
        while self.decrypt_into(&mut filler)? && filler.remaining() > 0 && self.has_more {
            self.input.clear();
            self.start = 0;
            self.fetch_more(filler.remaining())?;
        }
        // The next fetch waits, so that a fast sender lets other tasks run.
        self.has_more = false;
        Ok(())
    }

    /// Adds about `wanted_bytes` to the input if they have arrived. The next fetch waits.
    pub(in crate::stream) fn fetch_once(&mut self, wanted_bytes: usize) -> io::Result<()> {
        if self.has_more {
            self.fetch_more(wanted_bytes)?;
        }
        self.has_more = false;
        Ok(())
    }

    /// Frees what it can of the large buffers, and says what is left.
    pub(in crate::stream) fn trim(&mut self) -> Tls {
        if self.has_grown {
            let unread = self.input.get(self.start..).unwrap_or_default();
            if self.input.capacity() > TLS_IDLE_BUFFER_BYTES.max(2 * unread.len()) {
                (self.input, self.start) = (unread.to_vec(), 0);
            }
            if self.has_input() || self.is_in_large_record() {
                return Tls::Grown;
            }
            self.shrink_session();
            // The session keeps its large buffer while that has the start of a small record.
            self.has_grown = !self.records.is_at_boundary();
        }
        if self.has_grown {
            Tls::Grown
        } else if self.is_in_large_record() && !self.has_input() {
            Tls::Begun(self.records.record_bytes())
        } else {
            Tls::Idle
        }
    }

    fn has_input(&self) -> bool {
        self.start < self.input.len() || !self.session.connection.borrow().wants_read()
    }

    fn is_in_large_record(&self) -> bool {
        self.records.record_bytes() > TLS_IDLE_BUFFER_BYTES
    }

    /// Fills the buffer from the input that was fetched. Returns false at the end of the stream.
    fn decrypt_into<B: IoBufMut>(&mut self, filler: &mut Filler<'_, B>) -> io::Result<bool> {
        while self.session.take_plaintext(filler)? {
            if filler.remaining() == 0 || self.start == self.input.len() {
                return Ok(true);
            }
            if !self.decrypt()? {
                break;
            }
        }
        Ok(false)
    }

    /// Gives the session the input that was fetched. Returns false if it takes no more.
    fn decrypt(&mut self) -> io::Result<bool> {
        let mut rest = self.input.get(self.start..).unwrap_or_default();
        let mut connection = self.session.connection.borrow_mut();
        let count = connection.read_tls(&mut rest)?;
        self.start += count;
        self.session.received.add(count);
        let processed = connection.process_new_packets();
        drop(connection);
        if let Err(error) = processed {
            // The alert tells the peer why, if it still listens.
            let _best_effort: io::Result<()> = self.session.try_flush();
            return Err(io_error(error));
        }
        Ok(count > 0)
    }

    /// Replaces the input, which is used up, by the next bytes. False at the end of the stream.
    async fn fetch_small(&mut self, half: &mut Half) -> io::Result<bool> {
        let mut input = std::mem::take(&mut self.input);
        self.start = 0;
        input.clear();
        if input.capacity() != TLS_IDLE_BUFFER_BYTES {
            input = Vec::with_capacity(TLS_IDLE_BUFFER_BYTES);
            self.shrink_session();
        }
        self.has_grown |= self.is_in_large_record();
        let bytes_max = self.fetch_bytes_max(TLS_IDLE_BUFFER_BYTES);
        let (result, input) = half.read(SliceMut::new(input, 0, bytes_max)).await;
        self.input = input.into_inner();
        self.has_more = result? == bytes_max;
        self.records.advance(&self.input);
        Ok(!self.input.is_empty())
    }

    /// Appends to the input without waiting.
    fn fetch_more(&mut self, wanted_bytes: usize) -> io::Result<()> {
        self.has_more = false;
        if self.ends_at_record && self.records.is_at_boundary() {
            return Ok(());
        }
        self.has_grown = true;
        let wanted_bytes = wanted_bytes.clamp(3 * TLS_IDLE_BUFFER_BYTES, TLS_CHUNK_BYTES);
        let (end, bytes_max) = (self.input.len(), self.fetch_bytes_max(wanted_bytes));
        let count = socket::try_receive(self.session.descriptor, &mut self.input, bytes_max)?;
        self.has_more = count == bytes_max;
        (self.records).advance(self.input.get(end..).unwrap_or_default());
        Ok(())
    }

    fn fetch_bytes_max(&self, wanted_bytes: usize) -> usize {
        match self.ends_at_record {
            true => wanted_bytes.min(self.records.missing_bytes()),
            false => wanted_bytes,
        }
    }

    /// The session shrinks its own buffer, if that is empty, when it is asked to read.
    fn shrink_session(&self) {
        let mut connection = self.session.connection.borrow_mut();
        let _would_block: io::Result<usize> = connection.read_tls(&mut NoInput);
    }
}

impl Read for NoInput {
    fn read(&mut self, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}
