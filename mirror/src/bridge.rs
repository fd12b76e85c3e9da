//! Store and forward to an MQTT broker: at least once, in the order of each partition.
//!
//! What it is        the cursors and the send window of one bridge, with the mirror's rules for
//!                   retention, the rate and the bytes in flight.
//! What it is not    MQTT's codec, the connection, or the choice of messages (`mqtt::forward`).
//! Invariants        1. a cursor passes a message only when the broker has acknowledged it, or its
//!                      dead letter is durable. 2. retention keeps all from the stored cursor on.
//!                   3. memory is bounded by the partitions, [`BRIDGE_QUEUE_BYTES`] and one read.
//! Reading order     here, then `cursors`, `window`, `refusal`.

mod cursors;
mod refusal;
#[cfg(test)]
mod tests;
mod window;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::cursors::Cursors;
pub use self::cursors::{Hold, LogBounds, Save, StoredCursor};
use self::refusal::Refusals;
pub use self::window::Publish;
use self::window::Window;
use crate::limits::{BRIDGE_LETTERS_BYTES, BRIDGE_MESSAGE_OVERHEAD_BYTES, BRIDGE_QUEUE_BYTES};
use crate::output::SourceKey;
use crate::time::Now;

/// What the operator chose for the forwarding of one bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardOptions {
    /// Messages per second; `None` is unlimited.
    pub rate_messages_per_second: Option<u64>,
    /// Bytes of topics and payloads per second; `None` is unlimited.
    pub rate_bytes_per_second: Option<u64>,
    /// Messages without a PUBACK.
    pub in_flight_max: usize,
    /// Time that a record stays after it was forwarded, at least.
    pub keep: Duration,
}

impl Default for ForwardOptions {
    fn default() -> Self {
        Self {
            rate_messages_per_second: None,
            rate_bytes_per_second: None,
            in_flight_max: 100,
            keep: crate::limits::KEEP_DEFAULT,
        }
    }
}

/// A message for the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Offset of its record.
    pub offset: i64,
    /// Timestamp of its record, ms.
    pub timestamp_ms: i64,
    /// Its topic at the broker.
    pub topic: Arc<str>,
    /// Its payload.
    pub payload: Bytes,
    /// The retain flag.
    pub is_retained: bool,
}

impl Message {
    /// Bytes of its topic and payload.
    #[must_use]
    pub fn content_bytes(&self) -> usize {
        self.topic.len() + self.payload.len()
    }

    /// Bytes of memory that it takes, roughly.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.content_bytes() + BRIDGE_MESSAGE_OVERHEAD_BYTES
    }
}

/// The result of one read of a partition.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// The partition at the time of the read.
    pub bounds: LogBounds,
    /// Exclusive end of the offsets that were examined.
    pub end_offset: i64,
    /// The messages among them, each with the reason if it cannot be sent.
    pub messages: Vec<(Message, Option<String>)>,
    /// Messages that were skipped because they came from this broker.
    pub loops: u64,
    /// Messages that were skipped because their expiry had passed.
    pub expired: u64,
    /// Offsets whose records were lost to damage.
    pub lost: Vec<std::ops::Range<i64>>,
}

/// Messages of one partition for its dead-letter topic.
#[derive(Clone, Debug)]
pub struct DeadLetters {
    /// The partition.
    pub source: SourceKey,
    /// Its topic.
    pub topic: Arc<str>,
    /// Each with the reason.
    pub messages: Vec<(Message, String)>,
}

/// What a bridge has forwarded since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForwardCounts {
    /// Messages that the broker acknowledged.
    pub messages: u64,
    /// Their topics and payloads.
    pub bytes: u64,
    /// Messages that are now in a dead-letter topic.
    pub dead_letters: u64,
    /// Records that were deleted before they were read.
    pub missing_records: u64,
    /// See [`Chunk::loops`].
    pub loops: u64,
    /// See [`Chunk::expired`].
    pub expired: u64,
}

/// How far the forwarding is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardStatus {
    /// Counters.
    pub counts: ForwardCounts,
    /// Messages without a PUBACK.
    pub in_flight: usize,
    /// What keeps messages from leaving, beside the connection.
    pub fault: Option<String>,
}

#[derive(Debug)]
struct Entry {
    source: SourceKey,
    topic: Arc<str>,
    message: Message,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// To be sent, or sent and not acknowledged.
    Open,
    /// It waits for its dead letter.
    Refused,
    Done,
}

/// The state machine; see the module.
#[derive(Debug)]
pub struct Forwarder {
    options: ForwardOptions,
    cursors: Cursors,
    /// What was read, from the first message on that a cursor has not passed.
    queue: VecDeque<Entry>,
    /// Messages are numbered as they are read. This is the number of the first in the queue.
    first_number: u64,
    queue_bytes: usize,
    /// Numbers and reasons of the refused entries.
    letters: VecDeque<(u64, String)>,
    window: Window,
    refusals: Refusals,
    counts: ForwardCounts,
}

impl Forwarder {
    /// A forwarder without partitions.
    #[must_use]
    pub fn new(options: ForwardOptions) -> Self {
        Self {
            options,
            cursors: Cursors::new(options.keep),
            queue: VecDeque::new(),
            first_number: 0,
            queue_bytes: 0,
            letters: VecDeque::new(),
            window: Window::new(&options),
            refusals: Refusals::default(),
            counts: ForwardCounts::default(),
        }
    }

    /// Another node forwards from now on: only the counters stay.
    pub fn reset(&mut self) {
        *self = Self {
            counts: self.counts,
            ..Self::new(self.options)
        };
    }

    /// A partition that may hold messages. `stored` is its cursor, and the offset at which the
    /// cursor's leader epoch ends in the log.
    pub fn handle_source(
        &mut self,
        now: &Now,
        (key, topic): (SourceKey, Arc<str>),
        stored: Option<(StoredCursor, i64)>,
        bounds: LogBounds,
    ) {
        self.cursors.add(now, (key, topic), stored, bounds);
        self.handle_source_moved(key, bounds);
    }

    /// A partition has grown or lost its beginning.
    pub fn handle_source_moved(&mut self, key: SourceKey, bounds: LogBounds) {
        self.cursors.handle_moved(key, bounds);
    }

    /// The topic of a partition was deleted. What was read of it is still sent.
    pub fn handle_source_deleted(&mut self, key: SourceKey) {
        self.cursors.remove(key);
    }

    /// Stops reading a partition if its stored cursor has reached `end`. Returns that cursor, which
    /// stays stored.
    pub fn retire_source(&mut self, now: &Now, key: SourceKey, end: i64) -> Option<Vec<u8>> {
        self.cursors.retire(now, key, end)
    }

    /// The first offset of a partition that is not queued yet.
    #[must_use]
    pub fn read_offset(&self, key: SourceKey) -> Option<i64> {
        self.cursors.read_offset(key)
    }

    /// The partition and offset to read next, one read at a time.
    pub fn poll_read(&mut self) -> Option<(SourceKey, i64)> {
        // A refused first message of any size must not hide the ones that could show the refusal.
        let first = self.queue.front().map_or(0, |one| one.message.size_bytes());
        let has_space = self.queue_bytes - first < BRIDGE_QUEUE_BYTES;
        has_space.then(|| self.cursors.next_read()).flatten()
    }

    /// The read from [`Forwarder::poll_read`] has ended. One that failed is repeated after the next
    /// [`Forwarder::retry_reads`].
    pub fn handle_read(&mut self, (key, offset): (SourceKey, i64), read: Result<Chunk, String>) {
        let Some(topic) = self.cursors.handle_read_ended(key, offset, read.as_ref()) else {
            return;
        };
        let Ok(chunk) = read else { return };
        self.handle_source_moved(key, chunk.bounds);
        (self.cursors).advance_read(key, chunk.end_offset, chunk.messages.len());
        for offsets in chunk.lost {
            self.cursors.skip(key, offsets);
        }
        self.counts.loops += chunk.loops;
        self.counts.expired += chunk.expired;
        for (message, refusal) in chunk.messages {
            let number = self.first_number + self.queue.len() as u64;
            self.queue_bytes += message.size_bytes();
            self.queue.push_back(Entry {
                source: key,
                topic: Arc::clone(&topic),
                message,
                state: State::Open,
            });
            if let Some(reason) = refusal {
                self.refuse(number, reason);
            }
        }
    }

    /// Lets the reads that have failed be tried again; to be called about once a second.
    pub fn retry_reads(&mut self) {
        self.cursors.retry_reads();
    }

    /// The next dead letters. They are returned again until [`Forwarder::handle_dead_letters`].
    #[must_use]
    pub fn dead_letters(&self) -> Option<DeadLetters> {
        let first = self.entry(self.letters.front()?.0)?;
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for (number, reason) in &self.letters {
            let entry = self.entry(*number)?;
            bytes += entry.message.size_bytes();
            let is_full = bytes > BRIDGE_LETTERS_BYTES && !messages.is_empty();
            if entry.source != first.source || is_full {
                break;
            }
            messages.push((entry.message.clone(), reason.clone()));
        }
        Some(DeadLetters {
            source: first.source,
            topic: Arc::clone(&first.topic),
            messages,
        })
    }

    /// The first `count` dead letters are durable.
    pub fn handle_dead_letters(&mut self, count: usize) {
        for _ in 0..count {
            if let Some((number, _)) = self.letters.pop_front() {
                self.counts.dead_letters += 1;
                self.complete(number);
            }
        }
    }

    /// The cursors to store now. With `is_sweep`, also those whose retention marks are due.
    pub fn poll_saves(&mut self, now: &Now, is_sweep: bool) -> Vec<Save> {
        self.cursors.poll_saves(now, is_sweep)
    }

    /// The offsets skipped since the last call, and those that stored cursors have passed.
    pub fn poll_outcomes(&mut self) -> crate::Outcomes {
        std::mem::take(&mut self.cursors.outcomes)
    }

    /// Whether [`Forwarder::poll_outcomes`] would return any.
    #[must_use]
    pub fn has_outcomes(&self) -> bool {
        !self.cursors.outcomes.is_empty()
    }

    /// Takes the bridge's total in the loss list, for the status.
    pub fn set_missing_records(&mut self, records: u64) {
        self.counts.missing_records = records;
    }

    /// These cursors are durable.
    pub fn handle_saved(&mut self, saves: &[Save]) {
        self.cursors.handle_saved(saves);
    }

    /// What retention must leave of one partition.
    #[must_use]
    pub fn hold(&self, now: &Now, key: SourceKey) -> Option<Hold> {
        self.cursors.hold(now, key)
    }

    /// The partitions.
    pub fn sources(&self) -> impl Iterator<Item = SourceKey> {
        self.cursors.keys()
    }

    /// Everything that an operator may want to know.
    #[must_use]
    pub fn status(&self) -> ForwardStatus {
        ForwardStatus {
            counts: self.counts,
            in_flight: self.window.in_flight(),
            fault: self.suspicion().or_else(|| self.cursors.fault()),
        }
    }

    fn entry(&self, number: u64) -> Option<&Entry> {
        let index = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        self.queue.get(index)
    }

    fn set_state(&mut self, number: u64, state: State) {
        let index = usize::try_from(number - self.first_number).unwrap_or(usize::MAX);
        if let Some(entry) = self.queue.get_mut(index) {
            entry.state = state;
        }
    }

    fn refuse(&mut self, number: u64, reason: String) {
        self.set_state(number, State::Refused);
        self.letters.push_back((number, reason));
    }

    /// A message needs no more sending. Cursors pass those at the front.
    fn complete(&mut self, number: u64) {
        self.set_state(number, State::Done);
        while (self.queue.front()).is_some_and(|first| first.state == State::Done)
            && let Some(entry) = self.queue.pop_front()
        {
            self.first_number += 1;
            self.queue_bytes -= entry.message.size_bytes();
            self.cursors.pass(entry.source, entry.message.offset);
        }
    }
}
