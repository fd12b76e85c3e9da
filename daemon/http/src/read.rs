//! Reads by offset, and server-sent events.
//!
//! Invariant         a reader holds memory for a response only while it reads or writes one, never
//!                   while it waits for records or for the bucket.

use std::rc::Rc;
use std::time::{Duration, Instant};

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_access::Session;
use daemon_node::leader_call::LeaderError;
use daemon_node::leader_read::read_at_leader;
use daemon_node::partition::DownloadPause;
use daemon_runtime::task;
use futures_util::stream::{self, StreamExt};
use http_api::Refusal;
use http_api::route::{Read, Start};
use hyper::Response;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use security::acl::Operation;
use security::quota::Direction;
use storage_segments::log_key::LogKey;

use crate::connection::Connection;
use crate::leader_reads::{AwaitRecords, DOWNLOADING, ReadRecords};
use crate::limits::{HEARTBEAT_INTERVAL, MEMORY_TIMEOUT, READ_FAILED, WAIT_STEP};
use crate::response::{self, Chunk, Content};
use crate::topics;

/// A client's position in a partition.
struct Reader {
    connection: Rc<Connection>,
    session: Rc<Session>,
    topic: String,
    /// The next read.
    key: LogKey,
    call: ReadRecords,
    /// The last read has reached the end of the partition.
    is_at_end: bool,
    /// What the quota asks for after the last read.
    pause: Duration,
}

pub(crate) async fn handle(
    connection: &Rc<Connection>,
    session: Rc<Session>,
    read: Read,
) -> Result<Response<Content>, Refusal> {
    let (style, timeout) = (read.style, Duration::from_millis(read.timeout_ms));
    let mut reader = Reader::new(connection, session, read).await?;
    if style.is_stream {
        return reader.into_stream().await;
    }
    let chunk = reader.next(Instant::now() + timeout).await?;
    let mut response = response::json(200, "[]\n");
    (response.headers_mut()).insert("sluice-next-offset", reader.next_offset().into());
    Ok(response.map(|empty| chunk.map_or_else(|| empty.into(), Content::Whole)))
}

impl Reader {
    async fn new(
        connection: &Rc<Connection>,
        session: Rc<Session>,
        read: Read,
    ) -> Result<Self, Refusal> {
        let shard = &connection.shard;
        topics::authorize(shard, &session, Operation::Read, &read.topic)?;
        let topic = topics::find(shard, &read.topic).await?;
        let topic = topic.ok_or_else(|| Refusal::unknown_topic(&read.topic))?;
        if topic.partition(read.partition).is_none() {
            let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            return Err(Refusal::unknown_partition(read.partition, count));
        }
        let key = LogKey {
            topic_id: topic.topic_id,
            partition: read.partition,
        };
        Ok(Self {
            connection: Rc::clone(connection),
            session,
            topic: read.topic,
            key,
            call: ReadRecords {
                start: read.start,
                style: read.style,
                bytes_max: read.bytes_max,
            },
            is_at_end: false,
            pause: Duration::ZERO,
        })
    }

    /// Known after the first read.
    fn next_offset(&self) -> i64 {
        match self.call.start {
            Start::Offset(offset) => offset,
            Start::Earliest | Start::Latest => -1,
        }
    }

    /// The next records; `None` if there are none by the deadline, or the connection ends.
    async fn next(&mut self, deadline: Instant) -> Result<Option<Chunk>, Refusal> {
        loop {
            while self.is_at_end || !self.pause.is_zero() {
                let left = deadline.saturating_duration_since(Instant::now());
                if left.is_zero() || self.connection.is_ending() {
                    return Ok(None);
                }
                self.wait(left.min(WAIT_STEP)).await?;
            }
            // A read may find only records that readers do not get; the next one continues.
            if let Some(chunk) = self.read().await? {
                return Ok(Some(chunk));
            }
        }
    }

    async fn wait(&mut self, time: Duration) -> Result<(), Refusal> {
        let shard = &self.connection.shard;
        topics::authorize(shard, &self.session, Operation::Read, &self.topic)?;
        if !self.pause.is_zero() {
            task::sleep(time.min(self.pause)).await;
            self.pause = self.pause.saturating_sub(time);
            return Ok(());
        }
        let call = AwaitRecords {
            offset: self.next_offset(),
            time,
        };
        let called = read_at_leader(shard, self.key, call).await;
        self.is_at_end = !called.map_err(|error| self.unreachable(error))?.0;
        Ok(())
    }

    async fn read(&mut self) -> Result<Option<Chunk>, Refusal> {
        let (shard, mut wanted_bytes) = (&self.connection.shard, self.call.bytes_max as u64);
        let mut pause = DownloadPause::default();
        loop {
            let reserving = shard.budgets().responses.reserve(wanted_bytes);
            let reserved = task::timeout(MEMORY_TIMEOUT, reserving).await;
            let mut memory =
                reserved.map_err(|_| Refusal::new(503, "the memory for responses is used up"))?;
            let called = read_at_leader(shard, self.key, self.call.clone()).await;
            let (result, mut pieces) = called.map_err(|error| self.unreachable(error))?;
            let may_wait = !pause.is_exhausted() && !self.connection.is_ending();
            if may_wait && matches!(result, Err((DOWNLOADING, _))) {
                drop(memory);
                pause.wait().await;
                continue;
            }
            let position = result.map_err(|(status, message)| Refusal::new(status, message))?;
            topics::authorize(shard, &self.session, Operation::Read, &self.topic)?;
            let bytes = pieces.pop().unwrap_or_default();
            // A first record may be larger than what was asked for. It is then read again.
            if bytes.len() as u64 > wanted_bytes && !memory.try_grow_to(bytes.len() as u64) {
                wanted_bytes = bytes.len() as u64;
                continue;
            }
            self.call.start = Start::Offset(position.next_offset);
            self.is_at_end = position.is_at_end;
            self.pause = self.session.charge(shard, Direction::Fetch, bytes.len());
            if let Some(topic) = shard.catalog().topic(&self.topic) {
                daemon_node::traffic::count_fetched(shard, topic.topic_id, bytes.len());
            }
            let _memory = memory.into();
            return Ok((!bytes.is_empty()).then_some(Chunk { bytes, _memory }));
        }
    }

    fn unreachable(&self, error: LeaderError) -> Refusal {
        match error {
            LeaderError::Absent => Refusal::unknown_topic(&self.topic),
            LeaderError::NotSent | LeaderError::Unknown(_) => {
                Refusal::new(503, error).at(format_args!("partition {}", self.key.partition))
            }
        }
    }

    /// The first read precedes the response, so that its errors have a status.
    async fn into_stream(mut self) -> Result<Response<Content>, Refusal> {
        let streams = &self.connection.service().streams;
        let place = streams.try_reserve(1).ok_or_else(|| {
            let count = streams.limit_bytes();
            Refusal::new(503, format!("a shard serves {count} event streams"))
        })?;
        let first = self.read().await?.unwrap_or_else(|| self.heartbeat());
        let rest = stream::unfold(Some((self, place)), Self::next_events);
        let events = stream::once(std::future::ready(first)).chain(rest);
        let mut response = Response::new(Content::Stream(events.boxed_local()));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(response)
    }

    /// An id without data is no event, but a client that reconnects continues after it.
    fn heartbeat(&self) -> Chunk {
        Bytes::from(format!("id: {}\n\n", self.next_offset() - 1)).into()
    }

    async fn next_events(
        state: Option<(Self, Reservation)>,
    ) -> Option<(Chunk, Option<(Self, Reservation)>)> {
        let (mut reader, place) = state?;
        if reader.connection.shard.is_stopping() {
            return None;
        }
        (reader.session).select_quota(&reader.connection.shard, Direction::Fetch, crate::CLIENT_ID);
        match reader.next(Instant::now() + HEARTBEAT_INTERVAL).await {
            Ok(Some(chunk)) => Some((chunk, Some((reader, place)))),
            Ok(None) if reader.connection.is_ending() => None,
            Ok(None) => Some((reader.heartbeat(), Some((reader, place)))),
            Err(refusal) => {
                if refusal.status >= 500 {
                    let (peer, topic) = (reader.session.peer, &reader.topic);
                    READ_FAILED.reached(format_args!(
                        "client {peer}, topic {topic}: {}",
                        refusal.message
                    ));
                }
                let event = format!("event: error\ndata: {}\n", refusal.to_json());
                Some((Bytes::from(event).into(), None))
            }
        }
    }
}
