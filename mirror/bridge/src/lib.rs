//! Store and forward to an MQTT broker: at least once, in the order of each partition.
//!
//! What it is        the cursors and the send window of one bridge, with the mirror's rules for
//!                   retention, the rate and the bytes in flight.
//! What it is not    MQTT's codec, the connection, or the choice of messages
//!                   (`mqtt_mapping::forward`).
//! Invariants        1. a stored cursor passes a message only if the broker has accepted it or its
//!                      dead letter is durable. 2. retention keeps all from the stored cursor on.
//!                   3. memory is bounded by the partitions, one read, and [`BRIDGE_QUEUE_BYTES`]
//!                      for the queue and twice that for paced topics.
//! Reading order     here, then `cursors`, `window`, `refusal`, `denials`, `deferred`,
//!                   `throttles`, `resend`, `desired`. The other direction is [`inbound`].
#![forbid(unsafe_code)]

pub mod connect_rate;
mod cursors;
mod deferred;
mod denials;
mod desired;
pub mod echo;
mod filters;
pub mod history;
pub mod inbound;
mod invariants;
pub mod limits;
mod live;
mod message;
mod refusal;
pub mod rename;
mod resend;
mod stored;
#[cfg(test)]
mod tests;
mod throttles;
mod timing;
mod window;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mqtt_mapping::forward::Selection;

use self::cursors::Cursors;
pub use self::cursors::{Hold, LogBounds, Save};
use self::deferred::{DESIRED_VALUES, TopicKey, topic_key};
use self::denials::Denials;
pub use self::desired::{DesiredRules, RecordId};
pub use self::filters::{FilterCounts, FilterStatus};
pub use self::message::Message;
use self::refusal::Refusals;
use self::resend::Resend;
pub use self::stored::{RETRY_PARTITION, StateRecord, StoredCursor};
use self::throttles::Throttles;
use self::window::Window;
pub use self::window::{BrokerLimits, Publish};
use crate::limits::{BRIDGE_LETTERS_BYTES, BRIDGE_QUEUE_BYTES};

/// What the operator chose for the forwarding of one bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardOptions {
    /// Messages per second; `None` is unlimited.
    pub rate_messages_per_second: Option<u64>,
    /// Bytes of topics, properties and payloads per second; `None` is unlimited.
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
            keep: mirror_policy::limits::KEEP_DEFAULT,
        }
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
    /// Their topics, properties and payloads.
    pub bytes: u64,
    /// Messages that are now in a dead-letter topic.
    pub dead_letters: u64,
    /// Records that were deleted before they were read.
    pub missing_records: u64,
    /// See [`Chunk::loops`].
    pub loops: u64,
    /// See [`Chunk::expired`].
    pub expired: u64,
    /// Messages of filters with `qos=0` that were not sent.
    pub dropped: u64,
    /// Messages whose properties were left out, since the last connection in MQTT 5.
    pub without_properties: u64,
}

/// How far the forwarding is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardStatus {
    /// Counters.
    pub counts: ForwardCounts,
    /// Messages without a PUBACK.
    pub in_flight: usize,
    /// MQTT topics whose messages wait because the broker denies them.
    pub denied_topics: usize,
    /// MQTT topics that are paced because of the broker's quota.
    pub throttled_topics: usize,
    /// What keeps messages from leaving, beside the connection.
    pub fault: Option<String>,
    /// One for each filter.
    pub filters: Vec<FilterStatus>,
}

#[derive(Clone, Debug)]
struct Entry {
    source: SourceKey,
    topic: Arc<str>,
    message: Message,
    topic_key: TopicKey,
    state: State,
    /// Why it cannot be sent.
    defect: Option<String>,
    /// Its refusals since the broker accepted a later message of its topic, if it has.
    late_attempts: Option<u32>,
    /// The broker has refused this very message.
    was_refused: bool,
    /// It stands for a deferred message of a paced topic, which the cursor has already passed.
    is_copy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// To be sent.
    Open,
    Sent,
    /// It waits for the trial of its topic.
    Denied,
    /// It stays in the log for later, under this key.
    Deferred(TopicKey),
    /// It waits for its dead letter.
    Refused,
    DeadLetter,
    /// It has expired, it has QoS 0, or it is a copy whose outcome is known.
    Skipped,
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
    denials: Denials,
    throttles: Throttles,
    resend: Resend,
    desired: desired::Desired,
    live: live::Live,
    /// Deferred topics were due at this time. Nothing is read until the queue is empty.
    release_at: Option<Now>,
    selection: Selection,
    timing: timing::Timing,
    counts: ForwardCounts,
    /// In the order of the selection's filters.
    filter_counts: Vec<FilterCounts>,
}

impl Forwarder {
    /// A forwarder without partitions. The prefix of `selection` may change between starts.
    #[must_use]
    pub fn new(options: ForwardOptions, selection: Selection) -> Self {
        Self {
            options,
            cursors: Cursors::new(options.keep),
            queue: VecDeque::new(),
            first_number: 0,
            queue_bytes: 0,
            letters: VecDeque::new(),
            window: Window::new(&options),
            refusals: Refusals::default(),
            denials: Denials::default(),
            throttles: Throttles::default(),
            resend: Resend::default(),
            desired: desired::Desired::default(),
            live: live::Live::default(),
            release_at: None,
            filter_counts: vec![FilterCounts::default(); selection.filters.len()],
            selection,
            timing: timing::Timing::default(),
            counts: ForwardCounts::default(),
        }
    }

    /// Another node forwards from now on: only the counters and a request for a resend stay.
    pub fn reset(&mut self) {
        let is_resend_requested = self.resend.is_requested;
        *self = Self {
            counts: self.counts,
            filter_counts: std::mem::take(&mut self.filter_counts),
            ..Self::new(self.options, self.selection.clone())
        };
        if is_resend_requested {
            self.request_resend();
        }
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
        self.live.start_at(key, bounds.stable_offset);
        self.handle_source_moved(key, bounds);
        self.open_desired(key);
    }

    /// Adds a partition without a cursor, whose records below `omitted_end` are left out. Their
    /// desired values are sent all the same.
    pub fn handle_source_after(
        &mut self,
        now: &Now,
        (key, topic): (SourceKey, Arc<str>),
        omitted_end: i64,
        bounds: LogBounds,
    ) {
        let mut cursor = StoredCursor {
            offset: omitted_end
                .min(bounds.stable_offset)
                .max(bounds.log_start_offset),
            ..StoredCursor::default()
        };
        cursor.marks.release(cursor.offset);
        self.handle_source(now, (key, topic), Some((cursor, i64::MAX)), bounds);
        self.cursors.mark_unsaved(key);
        self.defer_desired(key);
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
        if let Some(now) = self.release_at.take_if(|_| self.queue.is_empty()) {
            let mut topics = [self.denials.release(&now), self.release_throttles()].concat();
            topics.extend(self.is_desired_due(&now).then_some(DESIRED_VALUES));
            self.cursors.resume(&topics);
        }
        let may_read = self.has_space() && self.release_at.is_none();
        may_read.then(|| self.cursors.next_read()).flatten()
    }

    fn has_space(&self) -> bool {
        // A refused first message of any size must not hide the ones that could show the refusal.
        let first = self.queue.front().map_or(0, |one| one.message.size_bytes());
        self.queue_bytes - first < BRIDGE_QUEUE_BYTES
    }

    /// Starts the trials of denied topics that are due; to be called about once a second.
    pub fn handle_tick(&mut self, now: &Now) {
        self.finish_resend();
        self.review_live(now);
        let needs_copies = self.review_throttles(now);
        if self.refusals.is_examining {
            return;
        }
        self.denials
            .retain(|topic| self.cursors.has_deferred(topic));
        let is_due = needs_copies || self.denials.is_any_due(now) || self.is_desired_due(now);
        self.release_at = is_due.then_some(*now);
    }

    /// The messages that are read and that the broker has not accepted.
    pub fn waiting(&self) -> impl Iterator<Item = &Message> {
        let waiting = self
            .queue
            .iter()
            .filter(|one| !matches!(one.state, State::Done | State::Skipped));
        waiting.map(|one| &one.message)
    }

    /// Whether the next read could add to [`Forwarder::waiting`].
    #[must_use]
    pub fn is_reading(&self) -> bool {
        self.has_space() && self.cursors.has_unread()
    }

    fn key_of(&self, topic: &str) -> TopicKey {
        topic_key(
            topic
                .as_bytes()
                .get(self.selection.prefix.len()..)
                .unwrap_or_default(),
        )
    }

    /// The read from [`Forwarder::poll_read`] has ended. One that failed is repeated after the next
    /// [`Forwarder::retry_reads`].
    pub fn handle_read(&mut self, (key, offset): (SourceKey, i64), read: Result<Chunk, String>) {
        let Some(topic) = self.cursors.handle_read_ended(key, offset, read.as_ref()) else {
            return;
        };
        let Ok(chunk) = read else { return };
        if self.cursors.is_new(key, offset) {
            self.counts.loops += chunk.loops;
            self.counts.expired += chunk.expired;
        }
        let mut entries =
            Vec::from_iter(chunk.messages.into_iter().map(|(message, defect)| Entry {
                source: key,
                topic: Arc::clone(&topic),
                topic_key: self.key_of(&message.topic),
                message,
                state: State::Open,
                late_attempts: None,
                was_refused: false,
                is_copy: false,
                defect,
            }));
        entries.retain(|entry| {
            let is_unsent = self
                .cursors
                .is_unsent(key, entry.topic_key, entry.message.offset);
            (is_unsent || self.is_desired_again(entry))
                && self.admit_live(entry)
                && self.resend.admit(entry)
        });
        self.handle_source_moved(key, chunk.bounds);
        (self.cursors).advance_read(key, chunk.end_offset, entries.len());
        for offsets in chunk.lost {
            self.cursors.skip(key, offsets);
        }
        for entry in entries {
            let number = self.first_number + self.queue.len() as u64;
            self.queue_bytes += entry.message.size_bytes();
            let is_new = self.cursors.is_new(key, entry.message.offset)
                && self.denials.refusal(entry.topic_key).is_none()
                && !self.throttles.contains(entry.topic_key);
            let refusal = entry.defect.clone().filter(|_| is_new);
            self.queue.push_back(entry);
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
                self.count_by_filter(number, |counts| counts.dead_letters += 1);
                self.finish(number, State::DeadLetter);
            }
        }
    }

    /// The cursors to store now. With `is_sweep`, also those whose retention marks are due.
    pub fn poll_saves(&mut self, now: &Now, is_sweep: bool) -> Vec<Save> {
        self.cursors.poll_saves(now, is_sweep)
    }

    /// The present holds and the new offsets of `saves`, if these may wait for the flush of the
    /// next record: until then no cursor moves again.
    #[must_use]
    pub fn idle_saves(&self, now: &Now, saves: &[Save]) -> Option<Vec<(SourceKey, Hold, i64)>> {
        let is_idle =
            self.queue.is_empty() && !self.cursors.has_unread() && self.denials.count() == 0;
        let moved = |save: &Save| {
            Some((
                save.key,
                self.hold(now, save.key)?,
                self.cursors.plain_move(save)?,
            ))
        };
        is_idle.then(|| saves.iter().map(moved).collect())?
    }

    /// The offsets skipped since the last call, and those that stored cursors have passed.
    pub fn poll_outcomes(&mut self) -> mirror::Outcomes {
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
            denied_topics: self.denials.count(),
            throttled_topics: self.throttles.count(),
            filters: self.filter_statuses(),
            fault: (self.cursors.fault())
                .or_else(|| self.denials.fault())
                .or_else(|| self.throttles.fault()),
        }
    }

    fn entry(&self, number: u64) -> Option<&Entry> {
        let index = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        self.queue.get(index)
    }

    fn entry_mut(&mut self, number: u64) -> Option<&mut Entry> {
        let index = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        self.queue.get_mut(index)
    }

    fn set_state(&mut self, number: u64, state: State) {
        if let Some(entry) = self.entry_mut(number) {
            entry.state = state;
        }
    }

    fn refuse(&mut self, number: u64, reason: String) {
        self.set_state(number, State::Refused);
        self.letters.push_back((number, reason));
    }

    fn finish(&mut self, number: u64, state: State) {
        self.set_state(number, state);
        self.pass_finished();
    }

    /// Cursors pass the finished messages at the front of the queue.
    fn pass_finished(&mut self) {
        while let Some(first) = self.queue.front() {
            let deferred = match first.state {
                State::Done | State::DeadLetter | State::Skipped => None,
                State::Deferred(topic) => Some(topic),
                State::Open | State::Sent | State::Denied | State::Refused => return,
            };
            let Some(first) = self.queue.pop_front() else {
                return;
            };
            self.first_number += 1;
            self.queue_bytes -= first.message.size_bytes();
            if deferred == Some(first.topic_key) {
                self.copy_deferred(&first);
            }
            if !first.is_copy {
                (self.cursors).pass(first.source, first.message.offset, deferred);
            }
        }
    }
}
