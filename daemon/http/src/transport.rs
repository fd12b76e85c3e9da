//! A [`Stream`] as hyper's reader and writer, and the phase of the exchange on it.
//!
//! Invariant         a read or a write that has begun is polled to its end. [`Transport::finish`]
//!                   shuts the socket down to bring that about.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use backpressure::input::Buffered;
use bytes::Bytes;
use daemon_access::inflow::{ClientReader, ClientSocket};
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::stream::{Stream, Writer};
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use hyper::rt::ReadBufCursor;

use crate::limits::{FULL_READS_PER_TURN, LINGER_TIMEOUT, READ_BUFFER_BYTES, WRITE_COPY_BYTES};

/// What a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The first byte of another request, since then.
    Idle(Instant),
    /// The rest of a request's head, since then.
    Head(Instant),
    /// Its handler, or the body of the response.
    Serving,
    /// The socket, which has not taken all of the response.
    Flushing,
}

/// What the transport, the response and the connection's timer share.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) phase: Cell<Phase>,
    /// Since when the socket has taken nothing of a response.
    pub(crate) blocked_since: Cell<Option<Instant>>,
    /// hyper has refused a head by itself. Its response names no cause, and was not sent.
    pub(crate) is_head_refused: Cell<bool>,
    /// A byte has arrived.
    pub(crate) has_input: Cell<bool>,
    /// The body that is being read has its memory.
    has_body_memory: Cell<bool>,
    /// Since when the socket is not read, for lack of memory.
    paused_since: Cell<Option<Instant>>,
    /// The total of the earlier pauses.
    earlier_pauses: Cell<Duration>,
    is_finished: Cell<bool>,
    /// Ends a pause, when `has_body_memory` or `is_finished` is set.
    changed: Notify,
}

impl Progress {
    pub(crate) fn new() -> Rc<Self> {
        Rc::new(Self {
            phase: Cell::new(Phase::Head(Instant::now())),
            blocked_since: Cell::default(),
            is_head_refused: Cell::default(),
            has_input: Cell::default(),
            has_body_memory: Cell::default(),
            paused_since: Cell::default(),
            earlier_pauses: Cell::default(),
            is_finished: Cell::default(),
            changed: Notify::default(),
        })
    }

    /// A body that has its memory waits for no other, whose holders may be waiting for the body's.
    pub(crate) fn set_body_memory(&self, has_memory: bool) {
        if self.has_body_memory.replace(has_memory) != has_memory {
            self.changed.notify();
        }
    }

    /// Whether the socket is not read, for lack of memory.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused_since.get().is_some()
    }

    /// The total time of such pauses.
    pub(crate) fn paused_time(&self) -> Duration {
        let current = self.paused_since.get().map(|since| since.elapsed());
        self.earlier_pauses.get() + current.unwrap_or_default()
    }

    /// Returns when the next read has its memory.
    async fn prepare_read(&self, shard: &Shard, reader: &mut ClientReader) -> io::Result<()> {
        while reader.must_reserve(self.has_body_memory.get()).await? {
            if self.is_finished.get() {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            Box::pin(self.reserve_input(shard, reader.socket())).await;
        }
        Ok(())
    }

    /// Waits for the memory of a large TLS record. That time counts towards no timeout.
    async fn reserve_input(&self, shard: &Shard, socket: &ClientSocket) {
        let start = Instant::now();
        self.paused_since.set(Some(start));
        let is_needless = || self.has_body_memory.get() || self.is_finished.get();
        task::select! {
            biased;
            () = socket.reserve(shard, Buffered::default()) => {}
            () = self.changed.until(is_needless) => {}
        }
        self.earlier_pauses.set(self.paused_time());
        self.paused_since.set(None);
        self.phase.update(|phase| match phase {
            Phase::Idle(since) => Phase::Idle(since + start.elapsed()),
            Phase::Head(since) => Phase::Head(since + start.elapsed()),
            Phase::Serving | Phase::Flushing => phase,
        });
    }
}

type Operation<T> = Pin<Box<dyn Future<Output = (T, io::Result<usize>)>>>;

/// One direction: its half of the stream is here, or inside the operation in progress.
struct Half<T> {
    idle: Option<T>,
    operation: Option<Operation<T>>,
}

impl<T> Half<T> {
    fn new(half: T) -> Self {
        Self {
            idle: Some(half),
            operation: None,
        }
    }

    fn start(&mut self, start: impl FnOnce(T) -> Operation<T>) {
        if let Some(half) = self.idle.take() {
            self.operation = Some(start(half));
        }
    }

    fn poll_operation(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let Some(operation) = &mut self.operation else {
            return Poll::Ready(Ok(0));
        };
        let (half, result) = ready!(operation.as_mut().poll(context));
        *self = Self::new(half);
        Poll::Ready(result)
    }
}

pub(crate) struct Transport {
    shard: Rc<Shard>,
    descriptor: RawFd,
    /// Reads that filled the buffer, since the last yield.
    full_reads: u32,
    reading: Half<(ClientReader, Vec<u8>)>,
    /// Bytes at the end of the read buffer that hyper has not taken.
    unread_bytes: usize,
    writing: Half<Writer>,
    progress: Rc<Progress>,
}

impl Transport {
    pub(crate) fn new(shard: Rc<Shard>, stream: Stream, progress: Rc<Progress>) -> Self {
        let descriptor = stream.descriptor();
        let reader = ClientReader::new(&shard, stream.reader);
        Self {
            shard,
            full_reads: 0,
            descriptor,
            reading: Half::new((reader, Vec::with_capacity(READ_BUFFER_BYTES))),
            unread_bytes: 0,
            writing: Half::new(stream.writer),
            progress,
        }
    }

    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.reading.start(|(mut reader, mut buffer)| {
            // With epoll, the reads of a fast sender never wait, and would keep the shard.
            self.full_reads += u32::from(buffer.len() == buffer.capacity());
            let must_yield = self.full_reads >= FULL_READS_PER_TURN;
            if must_yield {
                self.full_reads = 0;
            }
            let (shard, progress) = (Rc::clone(&self.shard), Rc::clone(&self.progress));
            Box::pin(async move {
                if must_yield {
                    shard.yield_now().await;
                }
                buffer.clear();
                if let Err(error) = progress.prepare_read(&shard, &mut reader).await {
                    return ((reader, buffer), Err(error));
                }
                let (result, buffer) = reader.read(buffer).await;
                ((reader, buffer), result)
            })
        });
        self.reading.poll_operation(context)
    }

    /// Sends `last` if the socket takes it at once, and ends the outgoing direction. With
    /// `lingers`, input is then discarded until the client closes, for a short time.
    pub(crate) async fn finish(&mut self, last: &[u8], lingers: bool) {
        if let Some(mut writer) = self.writing.idle.take().filter(|_| !last.is_empty()) {
            let _best_effort: io::Result<usize> = writer.try_send(&[IoSlice::new(last)]);
        }
        if lingers && self.writing.operation.is_none() {
            let discarding = async {
                while let Ok(1..) = poll_fn(|context| self.poll_receive(context)).await {}
            };
            let _late: Result<(), _> = task::timeout(LINGER_TIMEOUT, discarding).await;
        }
        if self.reading.operation.is_some() || self.writing.operation.is_some() {
            socket::shut_down(self.descriptor);
            self.progress.is_finished.set(true);
            self.progress.changed.notify();
            drop(poll_fn(|context| self.reading.poll_operation(context)).await);
            drop(poll_fn(|context| self.writing.poll_operation(context)).await);
        }
    }
}

impl hyper::rt::Read for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut target: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread_bytes == 0 {
            self.unread_bytes = ready!(self.poll_receive(context))?;
        }
        let buffer = self
            .reading
            .idle
            .as_ref()
            .map_or(&[][..], |(_, buffer)| buffer);
        let (_, unread) = buffer.split_at(buffer.len() - self.unread_bytes);
        let (taken, left) = unread.split_at(unread.len().min(target.remaining()));
        target.put_slice(taken);
        if !taken.is_empty() {
            self.progress.has_input.set(true);
            if let Phase::Idle(_) = self.progress.phase.get() {
                self.progress.phase.set(Phase::Head(Instant::now()));
            }
        }
        self.unread_bytes = left.len();
        Poll::Ready(Ok(()))
    }
}

impl hyper::rt::Write for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    /// After `Pending`, hyper offers the same bytes again, which the operation has copied.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Phase::Idle(_) | Phase::Head(_) = self.progress.phase.get() {
            self.progress.is_head_refused.set(true);
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        if let Some(writer) = &mut self.writing.idle {
            match writer.try_send(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
            let bytes = slices.iter().flat_map(|slice| slice.iter().copied());
            let copy = Bytes::from_iter(bytes.take(WRITE_COPY_BYTES));
            self.progress.blocked_since.set(Some(Instant::now()));
            self.writing.start(|mut writer| {
                Box::pin(async move {
                    let (result, _) = writer.write(copy).await;
                    (writer, result)
                })
            });
        }
        let written = ready!(self.writing.poll_operation(context));
        self.progress.blocked_since.set(None);
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// hyper calls this once it has written all that it had.
    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.progress.phase.get() == Phase::Flushing {
            self.progress.phase.set(Phase::Idle(Instant::now()));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
