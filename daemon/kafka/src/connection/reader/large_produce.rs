//! Reads a Produce request batch by batch, so that its size does not depend on the memory limit.
//!
//! Invariants        1. every wait for memory ends with the request's timeout. The remaining
//!                      batches are then skipped, so a stalled partition holds no memory for long.
//!                   2. the request is read to its end before it gets a response.

use std::rc::Rc;
use std::time::{Duration, Instant};

use backpressure::memory_budget::Reservation;
use bytes::{Buf, Bytes};
use daemon_runtime::task;
use kafka_lite::api::ApiKey;
use kafka_lite::frame::LENGTH_PREFIX_BYTES;
use kafka_lite::produce_splitter::{Item, LOOKAHEAD_BYTES, Polled, ProduceSplitter};

use super::{End, Reader};
use crate::connection::admission::estimate_bytes;
use crate::handlers::StreamedProduce;
use crate::limits::REQUEST_ELEMENT_BYTES;
use crate::refusals;

/// Memory for the read buffer, the fields of the request, and the first entries of its response.
const INITIAL_BYTES: u64 = 4 * LOOKAHEAD_BYTES as u64;

impl Reader<'_> {
    /// Serves the Produce request whose frame begins in the buffer.
    pub(super) async fn stream_produce(&mut self, frame_end: usize) -> Result<(), End> {
        self.wait_for_turn(frame_end).await;
        let reserving = self.shard.budgets().long_lists.reserve(INITIAL_BYTES);
        let reserving = self.outwait_slow_frames(reserving);
        let memory = self.connection.unless_closed(reserving).await;
        let memory = memory.ok_or(End::Close("closed"))?;
        self.connection.frame_since.set(Some(Instant::now()));
        self.buffer.advance(LENGTH_PREFIX_BYTES);
        let frame_bytes = frame_end - LENGTH_PREFIX_BYTES;
        let begin = |buffered: &[u8]| ProduceSplitter::begin(buffered, frame_bytes);
        let (splitter, head) = self.decode_next(begin).await?;
        self.splitter.handle_valid_request();
        let mut produce = StreamedProduce::new(Rc::clone(self.connection), head);
        let (memory, is_late) = self.read_batches(splitter, &mut produce, memory).await?;
        self.connection.frame_since.set(None);
        if !is_late {
            let completing = produce.wait_for_results(0);
            self.wait_at_most(produce.timeout(), completing).await?;
        }
        let sequence = self.connection.enqueue(ApiKey::Produce, memory, None);
        produce.respond(self.shard, sequence);
        match self.connection.is_closed() {
            true => Err(End::Close("closed")),
            false => Ok(()),
        }
    }

    /// Reads the frame to its end. Returns the memory for the response, and whether batches were
    /// skipped after a timeout.
    async fn read_batches(
        &mut self,
        mut splitter: ProduceSplitter,
        produce: &mut StreamedProduce,
        mut memory: Reservation,
    ) -> Result<(Reservation, bool), End> {
        let (mut response_bytes, mut covered_bytes) = (0, INITIAL_BYTES - LOOKAHEAD_BYTES as u64);
        let mut is_late = false;
        loop {
            let next = |buffered: &[u8]| splitter.poll_item(buffered);
            match self.decode_next(next).await? {
                Item::Topic(topic) => {
                    response_bytes += topic.name.len() as u64 + REQUEST_ELEMENT_BYTES;
                    produce.add_topic(topic);
                }
                Item::Batch { partition, bytes } => {
                    response_bytes += REQUEST_ELEMENT_BYTES;
                    if !produce.add_partition(self.shard, partition, bytes) || is_late {
                        self.skip(bytes).await?;
                    } else if let Some(memory) = self.reserve_batch(produce, bytes).await? {
                        let batch = self.read_batch(bytes).await?;
                        produce.append(self.shard, partition, batch, memory);
                    } else {
                        is_late = true;
                        self.skip(bytes).await?;
                    }
                }
                Item::End { bytes } => return self.skip(bytes).await.map(|()| (memory, is_late)),
            }
            if response_bytes > covered_bytes {
                covered_bytes = response_bytes + (response_bytes >> 2);
                drop(memory);
                memory = self.reserve_response(covered_bytes)?;
            }
        }
    }

    /// Does not wait, because the entries so far would be outside every budget meanwhile.
    fn reserve_response(&self, bytes: u64) -> Result<Reservation, End> {
        let budgets = self.shard.budgets();
        let elements_max = budgets.plan.request_elements_max(self.shard.shard_count());
        let limit = match bytes <= elements_max as u64 * REQUEST_ELEMENT_BYTES {
            true => match budgets
                .long_lists
                .try_reserve(bytes + LOOKAHEAD_BYTES as u64)
            {
                Some(memory) => return Ok(memory),
                None => &refusals::REQUEST_MEMORY,
            },
            false => &refusals::REQUEST_ELEMENTS,
        };
        limit.reached(format_args!("client {}, Produce", self.connection.peer()));
        Err(End::Close("no memory for the response to a large request"))
    }

    /// Reads until `poll` has a value, and consumes its bytes.
    async fn decode_next<T>(&mut self, mut poll: impl FnMut(&[u8]) -> Polled<T>) -> Result<T, End> {
        loop {
            let polled = poll(&self.buffer).map_err(|error| {
                let peer = self.connection.peer();
                refusals::INVALID_REQUEST.reached(format_args!("client {peer}, Produce: {error}"));
                End::Close("failed to decode request")
            })?;
            if let Some((value, consumed)) = polled {
                self.buffer.advance(consumed);
                return Ok(value);
            }
            self.read_more(self.buffer.len() + 1).await?;
        }
    }

    /// The memory for the next batch; `None` after the request's timeout. One request leaves most
    /// of the budget to other clients, of which not all can wait.
    async fn reserve_batch(
        &self,
        produce: &StreamedProduce,
        bytes: usize,
    ) -> Result<Option<Reservation>, End> {
        let budget = &self.shard.budgets().requests;
        let reserving = async {
            produce.wait_for_results(budget.limit_bytes() >> 2).await;
            self.shard.wait_until_not_congested().await;
            self.shard.watch_memory();
            let bytes = estimate_bytes(Some(ApiKey::Produce), bytes);
            self.outwait_slow_frames(budget.reserve(bytes)).await
        };
        // The client is not slow while the broker does not read.
        let since = self.connection.frame_since.take();
        let memory = self.wait_at_most(produce.timeout(), reserving).await;
        self.connection.frame_since.set(since);
        memory
    }

    /// `None` after the timeout.
    async fn wait_at_most<T>(
        &self,
        timeout: Duration,
        wait: impl Future<Output = T>,
    ) -> Result<Option<T>, End> {
        let waiting = self.connection.unless_closed(task::timeout(timeout, wait));
        waiting.await.map(Result::ok).ok_or(End::Close("closed"))
    }

    /// A batch is copied out of the read buffer, which it would otherwise keep in memory.
    async fn read_batch(&mut self, bytes: usize) -> Result<Bytes, End> {
        match bytes <= self.buffer.len() {
            true => Ok(Bytes::copy_from_slice(&self.buffer.split_to(bytes))),
            false => self.read_large_frame(bytes).await,
        }
    }

    async fn skip(&mut self, mut bytes: usize) -> Result<(), End> {
        while bytes > self.buffer.len() {
            bytes -= self.buffer.len();
            self.buffer.clear();
            self.read_more(LOOKAHEAD_BYTES).await?;
            self.shard.yield_now().await;
        }
        self.buffer.advance(bytes);
        Ok(())
    }
}
