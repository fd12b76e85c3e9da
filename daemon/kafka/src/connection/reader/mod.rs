//! The reading half: bytes in, requests on.
//!
//! What it is        one task per connection. It waits for room (answers in flight, messages to
//!                   other shards, memory) before it takes the next frame, so that an overloaded
//!                   broker reads slowly instead of growing.
//! Invariants        1. a frame larger than the read buffer is read only after its memory is
//!                      reserved.
//!                   2. no read is ever cancelled: closing shuts the socket down and the read
//!                      returns.
//!                   3. the first frame that cannot be read, or is not a request, ends the
//!                      connection.

mod large_produce;

use std::pin::pin;
use std::rc::Rc;
use std::time::Instant;

use backpressure::input::Buffered;
use backpressure::limits::QUIET_BYTES_MAX;
use backpressure::memory_budget::Reservation;
use bytes::{Bytes, BytesMut};
use daemon_access::Session;
use daemon_access::inflow::ClientReader;
use daemon_access::limits::{EOF_GRACE, READ_BUFFER_BYTES};
use daemon_node::shard::{ConnectionId, Protocol, Shard};
use daemon_runtime::frame_pool;
use daemon_runtime::net::IoBufMut;
use daemon_runtime::stream::{self, Stream};
use daemon_runtime::task;
use kafka_lite::api::ApiKey;
use kafka_lite::frame::{FrameError, FrameSplitter, FrameStatus, LENGTH_PREFIX_BYTES};
use kafka_lite::header::{RequestHeader, Support};
use kafka_lite::limits::REQUEST_FRAME_BYTES_MIN;
use security::kafka::changes::is_administrative;

use super::admission::{KEY_END, estimate_bytes, long_list_bytes, peek_key};
use super::{Connection, login, writer};
use crate::handlers::{self, Reply, RequestContext};
use crate::limits::{
    CLIENT_ID_TOLD_CHARS, PRODUCE_BYTES_MAX_AUTO, READ_BUFFER_IDLE_BYTES, READ_BUFFER_SMALL_BYTES,
    SLOW_FRAME_TIME,
};
use crate::{KafkaService, refusals};

/// Why a connection is no longer read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The client closed its side; what it asked for is still answered.
    Eof,
    /// Nothing more may be written either.
    Close(&'static str),
}

/// Serves one connection until it ends.
pub async fn serve(shard: Rc<Shard>, mut stream: Stream, session: Session, id: ConnectionId) {
    // Boxed, so that its state takes no memory afterwards.
    if session.listener.takes_passwords()
        && !Box::pin(login::log_in(&shard, &mut stream, &session)).await
    {
        return;
    }
    if !session.count_connection(&shard, Protocol::Kafka) {
        return;
    }
    let connection = Connection::of_session(id, session, stream.descriptor());
    shard
        .service::<KafkaService>()
        .add_connection(&shard, &connection);
    let (read_half, write_half) = stream.split();
    let writing = writer::run(Rc::clone(&shard), Rc::clone(&connection), write_half);
    let writer = task::spawn_joinable(writing);
    let mut reader = Reader::new(&shard, &connection, read_half);
    let end = loop {
        if let Err(end) = reader.step().await {
            break end;
        }
    };
    if let End::Close(reason) = end {
        connection.close(reason);
    }
    connection.end_reading();
    let Reader { half, .. } = reader;
    let mut writer = writer;
    if task::timeout(EOF_GRACE, &mut writer).await.is_err() {
        connection.close("timeout completing responses after the client disconnected");
        writer.await;
    }
    connection.close("client disconnected");
    connection.descriptor.set(None);
    drop(half);
    shard
        .service::<KafkaService>()
        .remove_connection(&shard, &connection);
}

/// Keeps the time for which the broker does not read out of the connection's idle time.
struct Pause<'a>(&'a Connection);

impl<'a> Pause<'a> {
    fn of(connection: &'a Connection) -> Self {
        connection.is_paused.set(true);
        Self(connection)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.is_paused.set(false);
        self.0.touch();
    }
}

struct Reader<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<Connection>,
    half: ClientReader,
    splitter: FrameSplitter,
    buffer: BytesMut,
    /// How large the read buffer is made when it is empty.
    wanted_bytes: usize,
    /// Allows a read buffer above [`READ_BUFFER_SMALL_BYTES`]; kept until the connection ends.
    large_buffer: Option<Reservation>,
}

impl<'a> Reader<'a> {
    fn new(shard: &'a Rc<Shard>, connection: &'a Rc<Connection>, half: stream::Reader) -> Self {
        let frame_bytes_max = match shard.config().is_socket_request_max_auto {
            true => PRODUCE_BYTES_MAX_AUTO,
            false => shard.config().socket_request_max_bytes,
        };
        Self {
            shard,
            connection,
            half: ClientReader::new(shard, half),
            splitter: FrameSplitter::for_requests(
                usize::try_from(frame_bytes_max).unwrap_or(usize::MAX),
            ),
            buffer: BytesMut::new(),
            wanted_bytes: READ_BUFFER_SMALL_BYTES,
            large_buffer: None,
        }
    }

    /// Sizes of the read buffer while little arrives and while much does.
    fn buffer_sizes(&self) -> (usize, usize) {
        match self.large_buffer {
            Some(_) => (READ_BUFFER_IDLE_BYTES, READ_BUFFER_BYTES),
            None => (READ_BUFFER_SMALL_BYTES, READ_BUFFER_SMALL_BYTES),
        }
    }

    /// Handles one frame, or reads more bytes when none is complete.
    async fn step(&mut self) -> Result<(), End> {
        let status = self.splitter.poll_frame(&self.buffer);
        let status = status.and_then(|status| self.check_size(status));
        let status = status.map_err(|error| self.refuse_frame(&error))?;
        let (idle_bytes, busy_bytes) = self.buffer_sizes();
        match status {
            FrameStatus::Complete { frame_end } => {
                let memory = self.wait_for_room(frame_end).await?;
                let frame = self.buffer.split_to(frame_end).freeze();
                self.handle_frame(frame, memory).await
            }
            FrameStatus::BodyMissing { frame_end, .. } if frame_end <= busy_bytes => {
                self.read_more(frame_end).await
            }
            FrameStatus::BodyMissing { .. } if self.buffer.len() < KEY_END => {
                self.read_more(KEY_END).await
            }
            FrameStatus::BodyMissing { .. } if peek_key(&self.buffer).is_none() => {
                let peer = self.connection.peer();
                refusals::UNSUPPORTED_VERSION.reached(format_args!("client {peer}, unknown API"));
                Err(End::Close("unsupported API"))
            }
            // A length alone reserves nothing.
            FrameStatus::BodyMissing { .. } if self.buffer.len() < idle_bytes => {
                self.read_more(idle_bytes).await
            }
            FrameStatus::BodyMissing { frame_end, .. } if self.is_streamed(frame_end) => {
                // Boxed, so that its state takes no memory in other connections.
                Box::pin(self.stream_produce(frame_end)).await
            }
            FrameStatus::BodyMissing { frame_end, .. } => {
                let memory = self.wait_for_room(frame_end).await?;
                self.connection.frame_since.set(Some(Instant::now()));
                let frame = self.read_large_frame(frame_end).await?;
                self.connection.frame_since.set(None);
                self.handle_frame(frame, memory).await
            }
            FrameStatus::LengthMissing(missing_bytes) | FrameStatus::HeadMissing(missing_bytes) => {
                self.read_more(self.buffer.len() + missing_bytes).await
            }
        }
    }

    /// The splitter has the limit of Produce. Other requests are much larger once decoded.
    fn check_size(&self, status: FrameStatus) -> Result<FrameStatus, FrameError> {
        let bytes_max = self.shard.config().socket_request_max_bytes as usize;
        if let FrameStatus::BodyMissing { frame_end, .. } = status
            && frame_end - LENGTH_PREFIX_BYTES > bytes_max
            && peek_key(&self.buffer).is_some_and(|key| key != ApiKey::Produce)
        {
            return Err(FrameError {
                length: i32::try_from(frame_end - LENGTH_PREFIX_BYTES).unwrap_or(i32::MAX),
                accepted: (REQUEST_FRAME_BYTES_MIN, bytes_max),
            });
        }
        Ok(status)
    }

    /// Whether the frame is a Produce request that would take too much of the budget at once.
    fn is_streamed(&self, frame_end: usize) -> bool {
        let configured = u64::from(self.shard.config().socket_request_max_bytes);
        let whole_bytes_max = configured.max(self.shard.budgets().requests.limit_bytes() >> 1);
        (frame_end - LENGTH_PREFIX_BYTES) as u64 > whole_bytes_max
            && peek_key(&self.buffer) == Some(ApiKey::Produce)
    }

    /// A client that is known and sends more than is allowed would try again without a word.
    fn refuse_frame(&self, error: &FrameError) -> End {
        let peer = self.connection.peer();
        let is_too_large = usize::try_from(error.length).is_ok_and(|size| size > error.accepted.1);
        let is_known = peek_key(&self.buffer).is_some();
        let limit = match is_too_large && is_known {
            true => &refusals::REQUEST_BYTES,
            false => &refusals::INVALID_REQUEST,
        };
        limit.reached(format_args!("client {peer}: {error}"));
        End::Close("invalid frame")
    }

    /// Waits until the request may be taken in: quotas, answers in flight, other shards, memory.
    async fn wait_for_room(&self, frame_bytes: usize) -> Result<Reservation, End> {
        self.wait_for_turn(frame_bytes).await;
        let memory = self.reserve(frame_bytes).await;
        if self.connection.is_closed() {
            return Err(End::Close("closed"));
        }
        Ok(memory)
    }

    /// Waits for all of that except memory.
    async fn wait_for_turn(&self, frame_bytes: usize) {
        // An open transaction delays every committed reader of its partitions.
        if self.connection.throttled_until.get().is_some()
            && peek_key(&self.buffer) != Some(ApiKey::EndTxn)
        {
            Box::pin(self.wait_while_throttled()).await;
        }
        if peek_key(&self.buffer) == Some(ApiKey::Produce) {
            let bytes = frame_bytes - LENGTH_PREFIX_BYTES;
            // Before its memory is reserved, which others may need meanwhile.
            if let Some(until) = self
                .connection
                .charge_produce(self.shard, &self.buffer, bytes)
            {
                Box::pin(self.connection.pause_until(until)).await;
            }
        }
        while !self.connection.has_room() && !self.connection.is_closed() {
            self.connection.room.wait().await;
        }
        self.shard.wait_until_not_congested().await;
        self.shard.watch_memory();
    }

    async fn wait_while_throttled(&self) {
        let connection = self.connection;
        while !connection.throttle_time().is_zero() && !connection.is_closed() {
            connection
                .room
                .wait_at_most(Some(connection.throttle_time()))
                .await;
        }
        connection.throttled_until.take();
    }

    /// Memory of the request whose frame begins in the buffer.
    async fn reserve(&self, frame_bytes: usize) -> Reservation {
        let (budgets, key) = (self.shard.budgets(), peek_key(&self.buffer));
        let bytes = estimate_bytes(key, frame_bytes);
        let (borrowed, own) = match key == Some(ApiKey::Fetch) {
            true => (
                budgets.requests.try_reserve_leaving_half(bytes),
                &budgets.long_polls,
            ),
            false => (None, &budgets.requests),
        };
        if let Some(memory) = borrowed.or_else(|| own.try_reserve(bytes)) {
            return memory;
        }
        let is_quiet = key != Some(ApiKey::Produce)
            || (frame_bytes <= QUIET_BYTES_MAX && self.connection.in_flight() == 0);
        let small = &budgets.small_requests;
        let reserving = async move {
            match (frame_bytes <= READ_BUFFER_BYTES, is_quiet) {
                (true, true) => small.reserve(bytes).await,
                (true, false) => small.reserve_in_turn(bytes, &budgets.backlog_turn).await,
                (false, _) => own.reserve(bytes).await,
            }
        };
        // Boxed, so that connections that never wait do not carry the timer.
        Box::pin(self.outwait_slow_frames(reserving)).await
    }

    /// Waits for memory, and closes those who hold it for frames that never end. The place in the
    /// queue is kept.
    async fn outwait_slow_frames(&self, reserve: impl Future<Output = Reservation>) -> Reservation {
        let mut reserve = pin!(reserve);
        let _paused = (
            self.half.socket().pause(self.shard),
            Pause::of(self.connection),
        );
        loop {
            match task::timeout(SLOW_FRAME_TIME, &mut reserve).await {
                Ok(memory) => return memory,
                Err(_elapsed) => {
                    for connection in self.shard.service::<KafkaService>().connections() {
                        connection.end_slow_frame(SLOW_FRAME_TIME);
                    }
                }
            }
        }
    }

    /// Waits for the memory of a large TLS record. A large frame has its memory already.
    async fn wait_for_input_memory(&mut self) -> Result<(), End> {
        let is_covered = self.connection.frame_since.get().is_some();
        let must_reserve = self.half.must_reserve(is_covered).await;
        if must_reserve.map_err(|_| End::Close("connection reset by client"))? {
            let _paused = Pause::of(self.connection);
            let reserving = self.half.socket().reserve(self.shard, Buffered::default());
            let reserved = Box::pin(self.connection.unless_closed(reserving)).await;
            reserved.ok_or(End::Close("closed"))?;
        }
        Ok(())
    }

    /// Waits for the memory of a request that lists very much. Who has such memory waits for no
    /// other of requests, so that it comes back.
    async fn wait_for_long_list(
        &self,
        request: &RequestContext,
    ) -> Result<Option<Reservation>, End> {
        let budgets = self.shard.budgets();
        let elements_max = budgets.plan.request_elements_max(self.shard.shard_count());
        let bytes = long_list_bytes(request.key, request.version, request.body(), elements_max);
        let Some(bytes) = bytes else {
            return Ok(None);
        };
        let memory = match budgets.long_lists.try_reserve(bytes) {
            Some(memory) => memory,
            None => Box::pin(self.outwait_slow_frames(budgets.long_lists.reserve(bytes))).await,
        };
        match self.connection.is_closed() {
            true => Err(End::Close("closed")),
            false => Ok(Some(memory)),
        }
    }

    /// Reads at least one byte into the read buffer, which has room for `needed_bytes` in all.
    async fn read_more(&mut self, needed_bytes: usize) -> Result<(), End> {
        self.wait_for_input_memory().await?;
        let mut buffer = std::mem::take(&mut self.buffer);
        if buffer.is_empty() {
            // From its start again if no request holds it: at its end a frame takes two reads.
            let _is_free = buffer.try_reclaim(self.wanted_bytes);
        }
        if buffer.is_empty() && buffer.capacity() > self.wanted_bytes {
            buffer = BytesMut::new();
        }
        if buffer.capacity() < needed_bytes || buffer.capacity() == buffer.len() {
            let room = self.wanted_bytes.max(needed_bytes).max(buffer.len() + 1);
            buffer.reserve(room - buffer.len());
        }
        let start = buffer.len();
        let spare = buffer.capacity() - start;
        let (result, slice) = self.half.read(buffer.slice_mut(start..)).await;
        self.buffer = slice.into_inner();
        let count = self.handle_read(result)?;
        if count == spare && self.large_buffer.is_none() {
            let budget = &self.shard.budgets().read_buffers;
            self.large_buffer = budget.try_reserve(READ_BUFFER_BYTES as u64);
        }
        let (idle_bytes, busy_bytes) = self.buffer_sizes();
        if count == spare {
            self.wanted_bytes = busy_bytes;
        } else if count < idle_bytes {
            self.wanted_bytes = idle_bytes;
        }
        Ok(())
    }

    /// Reads the rest of a frame straight into a buffer of its own.
    async fn read_large_frame(&mut self, frame_end: usize) -> Result<Bytes, End> {
        let mut frame = frame_pool::take(frame_end);
        frame.extend_from_slice(&self.buffer);
        self.buffer.clear();
        while frame.len() < frame_end {
            self.wait_for_input_memory().await?;
            let start = frame.len();
            let end = frame_end.min(start + self.half.socket().read_bytes_max());
            let (result, slice) = self.half.read(frame.slice_mut(start..end)).await;
            frame = slice.into_inner();
            self.handle_read(result)?;
        }
        Ok(frame_pool::freeze(frame))
    }

    fn handle_read(&self, result: std::io::Result<usize>) -> Result<usize, End> {
        match result {
            Ok(0) if self.half.socket().is_overdue() => {
                refusals::SLOW_REQUEST.reached(format_args!("client {}", self.connection.peer()));
                Err(End::Close(
                    "timeout reading a request while others wait for memory",
                ))
            }
            Ok(0) => Err(End::Eof),
            Ok(count) => {
                self.connection.touch();
                self.connection.silent_checks.set(0);
                self.shard.metrics().count_received(count);
                Ok(count)
            }
            Err(_reset) => Err(End::Close("connection reset by client")),
        }
    }

    /// Says in the log why the client is closed: Kafka has no answer for it, and old clients come
    /// again at once without a word of their own.
    fn tell_unsupported(&self, header: &RequestHeader<'_>) {
        let RequestHeader { key, version, .. } = *header;
        let peer = self.connection.peer();
        let api = ApiKey::from_code(key).map_or("unknown", ApiKey::name);
        let client_id = header.client_id.unwrap_or_default().chars();
        let client_id: String = client_id.take(CLIENT_ID_TOLD_CHARS).collect();
        refusals::UNSUPPORTED_VERSION.reached(format_args!(
            "client {peer}, {api} (key {key}) version {version}, client id '{client_id}'"
        ));
    }

    /// Hands a whole frame, length prefix included, to the handlers.
    async fn handle_frame(&mut self, frame: Bytes, memory: Reservation) -> Result<(), End> {
        let frame = frame.slice(LENGTH_PREFIX_BYTES..);
        let (header, body) = RequestHeader::decode(&frame).map_err(|error| {
            let peer = self.connection.peer();
            refusals::INVALID_REQUEST.reached(format_args!("client {peer}: {error}"));
            End::Close("invalid request header")
        })?;
        let key = match header.support() {
            Support::Supported(key) => key,
            Support::UnknownApiVersions => ApiKey::ApiVersions,
            Support::Unsupported => {
                self.tell_unsupported(&header);
                return Err(End::Close("unsupported API or version"));
            }
        };
        self.splitter.handle_valid_request();
        let connection = Rc::clone(self.connection);
        let request = RequestContext::new(connection, frame.clone(), key, &header, body.len());
        let long_list = self.wait_for_long_list(&request).await?;
        if is_administrative(key)
            && self.connection.session.is_restricted()
            && !Box::pin(self.connection.confirm_rights(self.shard, key)).await
        {
            return Err(End::Close("the rights could not be confirmed"));
        }
        let sequence = self.connection.enqueue(key, memory, long_list);
        handlers::admit(self.shard, &request, Reply::new(&request, sequence));
        if self.connection.is_closed() {
            return Err(End::Close("closed"));
        }
        Ok(())
    }
}
