//! One connection to another node: frames over a TLS stream.
//!
//! Invariant         a read or write is cancelled only together with the whole link, whose socket
//!                   is shut down then.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::rc::Rc;

use bytes::{Buf, Bytes};
use cluster::link::{FrameLimits, FrameSize, PREFIX_BYTES, decode, decode_first, encode_frame};
use daemon_runtime::frame_pool;
use daemon_runtime::limits::TLS_CHUNK_BYTES;
use daemon_runtime::net::SliceMut;
use daemon_runtime::stream::{Reader, Stream, Writer};
use daemon_runtime::sys::socket;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::limits::READ_BUFFER_BYTES;
use super::rejections::invalid;

/// Bytes of frames on the links of one shard, without those of TLS and TCP.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) sent: Cell<u64>,
    pub(super) received: Cell<u64>,
}

/// A connection. Dropping it shuts the socket down.
pub(super) struct Link {
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
    descriptor: std::os::fd::RawFd,
}

/// The receiving half of a [`Link`].
pub(super) struct FrameReader {
    reader: Reader,
    /// Read ahead; the bytes before `start` are consumed.
    buffer: Vec<u8>,
    start: usize,
    traffic: Rc<Traffic>,
}

/// The sending half of a [`Link`]. Frames are collected and leave together.
pub(super) struct FrameWriter {
    writer: Writer,
    pieces: VecDeque<Bytes>,
    /// Lengths and headers that follow `pieces`.
    heads: Vec<u8>,
    traffic: Rc<Traffic>,
}

/// A frame that is ready to be written.
pub(super) struct Encoded {
    /// The lengths and the header.
    pub(super) head: Vec<u8>,
    pub(super) payload: Bytes,
}

impl Link {
    /// Wraps a stream whose handshake is done.
    pub(super) fn new(stream: Stream, traffic: &Rc<Traffic>) -> Self {
        Self {
            descriptor: stream.descriptor(),
            reader: FrameReader {
                reader: stream.reader,
                buffer: Vec::new(),
                start: 0,
                traffic: Rc::clone(traffic),
            },
            writer: FrameWriter {
                writer: stream.writer,
                pieces: VecDeque::new(),
                heads: Vec::new(),
                traffic: Rc::clone(traffic),
            },
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        socket::shut_down(self.descriptor);
    }
}

impl FrameReader {
    /// Reads the lengths of the next frame.
    pub(super) async fn size(&mut self, limits: FrameLimits) -> io::Result<FrameSize> {
        self.fill(PREFIX_BYTES).await?;
        let prefix = self.consume(PREFIX_BYTES).try_into().map_err(invalid)?;
        FrameSize::decode(prefix, limits).map_err(invalid)
    }

    /// Reads and decodes a header of `length` bytes.
    pub(super) async fn header<T: DeserializeOwned>(&mut self, length: usize) -> io::Result<T> {
        if length > READ_BUFFER_BYTES {
            return decode(&self.bytes(length).await?).map_err(invalid);
        }
        self.fill(length).await?;
        decode(self.consume(length)).map_err(invalid)
    }

    /// Reads a small frame that has no payload, with the fields that the sender has appended if its
    /// release has them.
    pub(super) async fn extended_message<T: DeserializeOwned, E: DeserializeOwned>(
        &mut self,
    ) -> io::Result<(T, Option<E>)> {
        let size = self.size(FrameLimits::GREETING).await?;
        let header = self.bytes(size.header_bytes).await?;
        let (message, rest) = decode_first(&header).map_err(invalid)?;
        Ok((message, decode(rest).ok()))
    }

    /// Reads `length` bytes into a buffer of their own.
    pub(super) async fn bytes(&mut self, length: usize) -> io::Result<Bytes> {
        if length == 0 {
            return Ok(Bytes::new());
        }
        if length <= READ_BUFFER_BYTES {
            self.fill(length).await?;
            return Ok(Bytes::copy_from_slice(self.consume(length)));
        }
        let mut bytes = frame_pool::take(length);
        bytes.extend_from_slice(self.consume(self.buffer.len() - self.start));
        while bytes.len() < length {
            bytes = self.read_more(bytes, length).await?;
        }
        Ok(frame_pool::freeze(bytes))
    }

    /// Waits for the end of a link on which the other node sends nothing.
    pub(super) async fn ended(&mut self) -> io::Error {
        match self.reader.read(Vec::with_capacity(1)).await.0 {
            Ok(0) => io::ErrorKind::UnexpectedEof.into(),
            Ok(_) => invalid("bytes in the wrong direction of a link"),
            Err(error) => error,
        }
    }

    /// Reads until the buffer has `length` bytes, which is at most its capacity.
    async fn fill(&mut self, length: usize) -> io::Result<()> {
        while self.buffer.len() - self.start < length {
            let mut buffer = std::mem::take(&mut self.buffer);
            buffer.drain(..std::mem::take(&mut self.start));
            buffer.reserve_exact(READ_BUFFER_BYTES - buffer.len());
            self.buffer = self.read_more(buffer, READ_BUFFER_BYTES).await?;
        }
        Ok(())
    }

    /// Appends at least one byte to `buffer`, which may grow to the length `end`.
    async fn read_more(&mut self, buffer: Vec<u8>, end: usize) -> io::Result<Vec<u8>> {
        let filled = buffer.len();
        let (result, part) = self.reader.read(SliceMut::new(buffer, filled, end)).await;
        match result? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                add(&self.traffic.received, count);
                Ok(part.into_inner())
            }
        }
    }

    fn consume(&mut self, length: usize) -> &[u8] {
        let range = self.start..self.start + length;
        self.start = range.end;
        self.buffer.get(range).unwrap_or_default()
    }
}

impl FrameWriter {
    /// Adds a frame. The payload is not copied.
    pub(super) fn push(&mut self, header: &impl Serialize, payload: Vec<Bytes>) -> io::Result<()> {
        let payload_bytes = payload.iter().map(Bytes::len).sum();
        encode_frame(&mut self.heads, header, payload_bytes).map_err(io::Error::other)?;
        payload.into_iter().for_each(|piece| self.push_piece(piece));
        Ok(())
    }

    /// Adds a frame that was encoded before.
    pub(super) fn push_encoded(&mut self, frame: Encoded) {
        self.push_piece(frame.head.into());
        self.push_piece(frame.payload);
    }

    fn push_piece(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.end_heads();
            self.pieces.push_back(piece);
        }
    }

    fn end_heads(&mut self) {
        if !self.heads.is_empty() {
            self.pieces
                .push_back(std::mem::take(&mut self.heads).into());
        }
    }

    /// Writes one frame, and those before it.
    pub(super) async fn send(&mut self, header: &impl Serialize) -> io::Result<()> {
        self.push(header, Vec::new())?;
        self.flush().await.map(drop)
    }

    /// Writes all frames, with one system call for each chunk of TLS; returns their bytes.
    pub(super) async fn flush(&mut self) -> io::Result<usize> {
        self.end_heads();
        let bytes = self.pieces.iter().map(Bytes::len).sum();
        while let Some(first) = self.pieces.front() {
            let mut offered = 0;
            let chunk = self.pieces.iter().take_while(|piece| {
                let is_wanted = offered < TLS_CHUNK_BYTES;
                offered += piece.len();
                is_wanted
            });
            let slices: Vec<IoSlice<'_>> = chunk.map(|piece| IoSlice::new(piece)).collect();
            let count = match self.writer.try_send(&slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.writer.write(first.clone()).await.0?
                }
                result => result?,
            };
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            add(&self.traffic.sent, count);
            self.advance(count);
        }
        Ok(bytes)
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(first) = self.pieces.front_mut() {
            if count < first.len() {
                return first.advance(count);
            }
            count -= first.len();
            self.pieces.pop_front();
        }
    }
}

fn add(counter: &Cell<u64>, bytes: usize) {
    counter.set(counter.get() + u64::try_from(bytes).unwrap_or(0));
}
