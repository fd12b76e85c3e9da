//! The body of a request, and the memory for it and its batches.
//!
//! A small body is read into the connection's own memory. A large one waits for its memory before
//! it is read. One that outgrows that is refused if no more is free: bodies that wait for more
//! could wait for each other. Bodies hold at most half of the budget, so their batches can wait.

use std::time::{Duration, Instant};

use backpressure::memory_budget::Reservation;
use daemon_runtime::task::timeout;
use http_api::limits::BODY_BYTES_MAX;
use http_api::spool::{self, Bounds, Spool};
use http_api::{Refusal, body};
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::{Body, Incoming};
use hyper::header::CONTENT_ENCODING;

use crate::connection::Connection;
use crate::dispatch::header;
use crate::limits::{
    BODY_PAUSE_MAX, BODY_PROGRESS_BYTES, BODY_TIMEOUT, CHUNKED_BODY_BYTES, MEMORY_TIMEOUT,
    PART_BYTES, PARTS_TIMEOUT, SMALL_BODY_BYTES,
};

/// Time for which the small body of a refused request is awaited, to keep the connection.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(200);

/// A body that has not been read to its end.
pub(crate) struct Upload {
    body: Incoming,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unread,
    Begun,
    Complete,
}

/// The reservations of one request.
#[derive(Default)]
pub(crate) struct Memory {
    /// From the shard's budget for requests, or for the responses of reads.
    shared: Option<Reservation>,
    /// From [`crate::HttpService::uploads`], for a large request.
    own: Option<Reservation>,
    bytes: usize,
    /// From the budget for requests, for the batches of a large request.
    parts: Option<Reservation>,
}

impl Upload {
    pub(crate) fn new(body: Incoming) -> Self {
        Self {
            body,
            state: State::Unread,
        }
    }

    /// Whether the body is known to be small.
    pub(crate) fn is_small(&self, headers: &HeaderMap) -> bool {
        let length = self.body.size_hint().exact();
        length.is_some_and(|one| one <= SMALL_BODY_BYTES as u64)
            && !headers.contains_key(CONTENT_ENCODING)
    }

    /// The whole body, with its memory.
    pub(crate) async fn read(
        &mut self,
        connection: &Connection,
        headers: &HeaderMap,
        bounds: Bounds,
    ) -> Result<(spool::Body, Memory), Refusal> {
        let is_gzip = body::is_gzip(header(headers, CONTENT_ENCODING)?)?;
        let announced = usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
        let mut memory = Memory::default();
        let wanted = |length| {
            bounds
                .memory_for(length)
                .map(|bytes| bytes + SMALL_BODY_BYTES)
        };
        if announced > SMALL_BODY_BYTES {
            Box::pin(memory.wait_for(connection, wanted(announced)?)).await?;
        }
        self.state = State::Begun;
        let mut spool = Spool::new(bounds, is_gzip, announced);
        let allowed = BODY_TIMEOUT / connection.shard.config().timeout_divisor();
        let (mut deadline, mut progress_bytes) = (Instant::now() + allowed, 0);
        while let Some(data) = self.next_data(connection, &memory, &mut deadline).await? {
            // A client on a slow link would repeat its backlog for ever.
            progress_bytes += data.len();
            if progress_bytes >= BODY_PROGRESS_BYTES
                && !connection.service().uploads.is_waited_for()
            {
                (deadline, progress_bytes) = (Instant::now() + allowed, 0);
            }
            let length = spool.push(&data)?;
            if length > SMALL_BODY_BYTES {
                if memory.own.is_none() {
                    let start = Instant::now();
                    Box::pin(memory.wait_for(connection, CHUNKED_BODY_BYTES)).await?;
                    deadline += start.elapsed();
                }
                memory.grow_to(connection, spool.memory_bytes())?;
            }
        }
        self.state = State::Complete;
        connection.progress.set_body_memory(false);
        let expected = spool.expected_bytes();
        if expected > SMALL_BODY_BYTES && memory.grow_to(connection, wanted(expected)?).is_err() {
            memory.hold_parts(connection).await?;
        }
        let body = spool.finish()?;
        let is_covered = memory.parts.is_some() && body.bytes.len() <= BODY_BYTES_MAX;
        if body.bytes.len() > SMALL_BODY_BYTES && !is_covered {
            memory.grow_to(connection, wanted(body.bytes.len())?)?;
        }
        Ok((body, memory))
    }

    async fn next_data(
        &mut self,
        connection: &Connection,
        memory: &Memory,
        deadline: &mut Instant,
    ) -> Result<Option<bytes::Bytes>, Refusal> {
        let progress = &connection.progress;
        progress.set_body_memory(memory.own.is_some());
        while !self.body.is_end_stream() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Refusal::new(
                    408,
                    format!("the body took more than {BODY_TIMEOUT:?}"),
                ));
            }
            let paused_before = progress.paused_time();
            let frame = timeout(left.min(BODY_PAUSE_MAX), self.body.frame()).await;
            let paused = progress.paused_time().saturating_sub(paused_before);
            *deadline += paused;
            match frame {
                Ok(None) => break,
                Ok(Some(Ok(frame))) => return Ok(Some(frame.into_data().unwrap_or_default())),
                Ok(Some(Err(error))) => {
                    let cause = std::error::Error::source(&error).unwrap_or(&error);
                    return Err(Refusal::malformed(format!(
                        "the body is incomplete: {cause}"
                    )));
                }
                Err(_) if !paused.is_zero() => {}
                Err(_) if memory.own.is_some() && connection.service().uploads.is_waited_for() => {
                    let message = "the body paused while other requests needed its memory";
                    return Err(Refusal::new(408, message));
                }
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Skips a small body that no handler has read. False if the connection has to end.
    pub(crate) async fn discard(&mut self) -> bool {
        if self.state == State::Complete || self.body.is_end_stream() {
            return true;
        }
        let length = self.body.size_hint().exact();
        if self.state == State::Begun || length.is_none_or(|one| one > SMALL_BODY_BYTES as u64) {
            return false;
        }
        let discarding = async { while let Some(Ok(_)) = self.body.frame().await {} };
        let _late: Result<(), _> = Box::pin(timeout(DISCARD_TIMEOUT, discarding)).await;
        self.body.is_end_stream()
    }
}

impl From<Reservation> for Memory {
    fn from(reservation: Reservation) -> Self {
        Self {
            shared: Some(reservation),
            ..Self::default()
        }
    }
}

impl Memory {
    /// What one body can reserve.
    pub(crate) fn body_bytes_max(connection: &Connection) -> usize {
        let upload_bytes = connection.service().uploads.limit_bytes();
        usize::try_from(upload_bytes - (upload_bytes >> 3)).unwrap_or(usize::MAX)
    }

    /// Makes sure that `bytes` are reserved until this is dropped.
    pub(crate) async fn hold(
        &mut self,
        connection: &Connection,
        bytes: usize,
    ) -> Result<(), Refusal> {
        let is_held = self.try_hold(connection, bytes).await?;
        is_held.then_some(()).ok_or_else(no_memory)
    }

    /// As [`Self::hold`]. False if they are not free, and too many to keep while waiting.
    pub(crate) async fn try_hold(
        &mut self,
        connection: &Connection,
        bytes: usize,
    ) -> Result<bool, Refusal> {
        if self.parts.is_some() {
            return Ok(true);
        }
        if (self.bytes + 1..=2 * self.bytes).contains(&bytes) {
            Box::pin(self.add(connection, bytes - self.bytes)).await?;
            return Ok(true);
        }
        if self.shared.is_some() || bytes > 2 * SMALL_BODY_BYTES {
            return Ok(self.grow_to(connection, bytes).is_ok());
        }
        let budgets = connection.shard.budgets();
        let bytes = bytes as u64 + daemon_access::limits::REQUEST_OVERHEAD_BYTES;
        self.shared = budgets.requests.try_reserve(bytes);
        if self.shared.is_none() {
            let reserved = Box::pin(timeout(
                MEMORY_TIMEOUT,
                budgets.small_requests.reserve(bytes),
            ));
            self.shared = Some(reserved.await.map_err(|_| no_memory())?);
        }
        Ok(true)
    }

    /// Reserves what any one part of a large request takes.
    pub(crate) async fn hold_parts(&mut self, connection: &Connection) -> Result<(), Refusal> {
        match self.parts {
            Some(_) => Ok(()),
            None => Box::pin(self.add(connection, PART_BYTES)).await,
        }
    }

    /// As [`Self::hold_parts`], with `bytes` more. No part may be in memory meanwhile.
    pub(crate) async fn hold_parts_and(
        &mut self,
        connection: &Connection,
        bytes: usize,
    ) -> Result<(), Refusal> {
        self.parts = None;
        Box::pin(self.add(connection, PART_BYTES + bytes)).await
    }

    async fn add(&mut self, connection: &Connection, bytes: usize) -> Result<(), Refusal> {
        let budget = &connection.shard.budgets().requests;
        let bytes = (bytes as u64).min(budget.limit_bytes() >> 1);
        // A tightened budget would wait for the end of this very request.
        self.parts = budget.try_reserve_perishable(bytes);
        if self.parts.is_none() {
            let reserved = timeout(PARTS_TIMEOUT, budget.reserve(bytes)).await;
            self.parts = Some(reserved.map_err(|_| no_memory())?);
        }
        Ok(())
    }

    async fn wait_for(&mut self, connection: &Connection, bytes: usize) -> Result<(), Refusal> {
        let reserving = async {
            self.own = Some(connection.service().uploads.reserve(bytes as u64).await);
            self.shared = Some(
                connection
                    .shard
                    .budgets()
                    .requests
                    .reserve(bytes as u64)
                    .await,
            );
            self.bytes = bytes;
        };
        timeout(MEMORY_TIMEOUT, reserving)
            .await
            .map_err(|_| no_memory())
    }

    fn grow_to(&mut self, connection: &Connection, bytes: usize) -> Result<(), Refusal> {
        if bytes <= self.bytes {
            return Ok(());
        }
        let budgets = [
            (&mut self.own, &connection.service().uploads),
            (&mut self.shared, &connection.shard.budgets().requests),
        ];
        for (reservation, budget) in budgets {
            // As in `reserve`, a request that is larger than the budget takes most of it.
            let limit = budget.limit_bytes();
            let wanted = (bytes as u64).min(limit - (limit >> 3));
            if reservation.is_none() {
                *reservation = budget.try_reserve(wanted);
            }
            if !reservation
                .as_mut()
                .is_some_and(|one| one.try_grow_to(wanted))
            {
                return Err(no_memory());
            }
        }
        self.bytes = bytes;
        Ok(())
    }
}

pub(crate) fn no_memory() -> Refusal {
    Refusal::new(503, "the memory for requests or responses is used up")
}
