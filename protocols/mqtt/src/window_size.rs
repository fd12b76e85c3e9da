//! How many unacknowledged messages suit one subscriber.
//!
//! A response waits behind all messages that the client has not worked through, so the window
//! should be small. But a collector acknowledges only after a whole batch, and a long link needs
//! many messages in flight. These clients differ in how they acknowledge:
//!
//! | Client | Sign | The window grows to twice |
//! |---|---|---|
//! | Fast, or on a long link | A message is about as prompt as the fastest | Those then in flight |
//! | Collector | It holds messages, and then acknowledges them together | That batch |
//! | Slow worker | Neither | |
//!
//! A worker's library may also acknowledge in groups while it waits for responses, as Paho does.
//! So a client that has lately needed several PUBACKs, PUBRECs or PUBRELs does not count as a
//! collector. One that only reports each batch does.
//!
//! Invariants:
//! 1. The window never shrinks, and changes only with an acknowledgement.
//! 2. Repeating the same behaviour does not grow it further.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use crate::limits::{
    SEND_WINDOW_BATCH_DIVISOR, SEND_WINDOW_IDLE_CAPACITY, SEND_WINDOW_MAX, SEND_WINDOW_OWN,
    SEND_WINDOW_QUEUE_MS, SEND_WINDOW_REQUEST_GROUP,
};

/// Grows a full window by a quarter. Thousands may stay just above their own slots, where doubling
/// would waste half of their memory.
pub(crate) fn reserve_slot<T>(window: &mut VecDeque<T>) {
    if window.len() == window.capacity() && window.len() >= SEND_WINDOW_OWN {
        window.reserve_exact(window.len() >> 2);
    }
}

/// Dates a client's packets that need a response, in groups of [`SEND_WINDOW_REQUEST_GROUP`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Requests {
    /// The requests of the latest group.
    count: u8,
    latest_group_ms: u64,
    previous_group_ms: Option<u64>,
}

impl Requests {
    /// The client has sent a PUBLISH with QoS 1 or 2, or a PUBREC.
    pub fn add(&mut self, now_ms: u64) {
        if self.count == SEND_WINDOW_REQUEST_GROUP {
            (self.count, self.previous_group_ms) = (0, Some(self.latest_group_ms));
        }
        if self.count == 0 {
            self.latest_group_ms = now_ms;
        }
        self.count += 1;
    }

    /// Whether a whole group has begun and ended since then.
    fn has_group_since(self, time_ms: u64) -> bool {
        self.previous_group_ms.is_some_and(|start| start >= time_ms)
    }
}

/// The window of one connection.
#[derive(Debug)]
pub struct WindowSize {
    size: usize,
    /// The deliveries that lack their PUBACK or PUBCOMP, the oldest first.
    sent: VecDeque<Sent>,
    /// Since the last message that was sent with no other in flight, unless the client is a worker.
    lowest_latency_ms: u64,
    batch: Batch,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    time_ms: u64,
    packet_id: u16,
    /// The messages in flight at that time, with this one.
    in_flight_count: u16,
}

/// The latest acknowledgements that have arrived together.
#[derive(Debug, Default)]
struct Batch {
    start_ms: u64,
    /// For how long the client has held the first message.
    held_ms: u64,
    count: usize,
}

impl WindowSize {
    /// A window that starts at this number of messages.
    #[must_use]
    pub fn new(size: usize) -> Self {
        Self {
            size: size.clamp(1, SEND_WINDOW_MAX),
            sent: VecDeque::new(),
            lowest_latency_ms: u64::MAX,
            batch: Batch::default(),
        }
    }

    /// Whether the next message has to wait.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.sent.len() >= self.size
    }

    /// A message with QoS 1 or 2 was sent.
    pub fn handle_sent(&mut self, now_ms: u64, packet_id: u16) {
        reserve_slot(&mut self.sent);
        self.sent.push_back(Sent {
            time_ms: now_ms,
            packet_id,
            in_flight_count: u16::try_from(self.sent.len() + 1).unwrap_or(u16::MAX),
        });
    }

    /// A message is not sent after all.
    pub fn handle_withdrawn(&mut self, packet_id: u16) {
        self.remove(packet_id);
    }

    /// A message has its PUBACK or PUBCOMP.
    pub fn handle_completed(&mut self, now_ms: u64, packet_id: u16, requests: Requests) {
        let Some(sent) = self.remove(packet_id) else {
            return;
        };
        self.batch.add(now_ms, sent.time_ms);
        // A worker makes its requests in this round or the one before.
        let rounds_start_ms = (self.batch.start_ms).saturating_sub(2 * self.batch.held_ms);
        let is_worker = requests.has_group_since(rounds_start_ms);
        let latency_ms = now_ms.saturating_sub(sent.time_ms);
        self.lowest_latency_ms = match sent.in_flight_count == 1 && !is_worker {
            true => latency_ms,
            false => self.lowest_latency_ms.min(latency_ms),
        };
        // On a short link, a longer queue at the client would only hold back its later responses.
        let queue_ms_max = self.lowest_latency_ms.min(SEND_WINDOW_QUEUE_MS);
        if latency_ms <= self.lowest_latency_ms + queue_ms_max {
            self.grow_for(sent.in_flight_count.into());
        }
        if self.batch.held_ms >= SEND_WINDOW_QUEUE_MS && !is_worker {
            self.grow_for(self.batch.count);
        }
    }

    /// The client has shown that it takes this many messages.
    fn grow_for(&mut self, count: usize) {
        self.size = (2 * count).clamp(self.size, SEND_WINDOW_MAX);
    }

    fn remove(&mut self, packet_id: u16) -> Option<Sent> {
        let index = self.sent.iter().position(|it| it.packet_id == packet_id)?;
        let sent = self.sent.remove(index);
        if self.sent.is_empty() {
            self.sent.shrink_to(SEND_WINDOW_IDLE_CAPACITY);
        }
        sent
    }
}

impl Batch {
    /// Counts an acknowledgement, or begins the next batch with it.
    fn add(&mut self, now_ms: u64, sent_ms: u64) {
        let end_ms = self.start_ms + self.held_ms.div_euclid(SEND_WINDOW_BATCH_DIVISOR);
        if now_ms > end_ms || sent_ms >= self.start_ms {
            *self = Self {
                start_ms: now_ms,
                held_ms: now_ms.saturating_sub(sent_ms),
                count: 0,
            };
        }
        self.count += 1;
    }
}
