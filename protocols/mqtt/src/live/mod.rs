//! Live delivery: which messages a subscriber gets before their commit, and which from the log.
//!
//! Before a shard appends a batch, its [`Publisher`] announces the messages to the [`Inbox`] of
//! each shard that wants them. There each subscriber has a [`LiveQueue`]. One that has caught up
//! sends the messages at once, and later skips their records. Only reads of the log move a cursor.
//!
//! The caller offers all messages of a batch or none, and does so before the subscriber reads any
//! of its records; `late.rs` has the exceptions. It asks [`LiveQueue::verdict`] about each record
//! that it reads.
//!
//! Invariants:
//! 1. Each stored message is sent once: from the queue or from the log.
//! 2. No message overtakes an earlier one of its publisher and topic.
//! 3. The first message of the queue waits for no other, so the two paths cannot block each other.
//!
//! Source: docs/internals/decisions/live-delivery.md.

mod batch;
mod checked;
mod claims;
mod content;
mod cut;
mod inbox;
mod late;
mod loans;
mod publisher;
mod refused;
mod replay;
#[cfg(test)]
mod tests;
mod ticket;

use std::collections::VecDeque;
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;
use smallvec::SmallVec;

pub use self::batch::{Batch, BatchId, Check, Shards};
use self::claims::{Claim, Claims};
pub use self::content::{Candidate, encode, fingerprint};
pub use self::cut::{Boundary, CutId, EarlierBatch, OpenCuts};
pub use self::inbox::{Inbox, InboxReader, Waiting};
use self::late::UnclaimedReads;
pub use self::loans::Loans;
pub use self::publisher::{Appended, Conditions, Publisher, PublisherOptions};
use self::refused::RefusedTopics;
pub use self::replay::{Replay, ReplayRequest};
use self::ticket::Fate;
pub use self::ticket::{Announcement, Fingerprint, MessageId, Outcome, Ticket};
use crate::limits::{LIVE_IDLE_CAPACITY, LIVE_LAG_MS_MAX, LIVE_ORDER_WAIT_MS, LIVE_RUN_MAX};

/// The space of the catalog that has [`DEFAULT_KEY`].
pub const SPACE: &str = "mqtt.live";

/// Release 0.8.0 has live delivery by default only where this entry exists.
pub const DEFAULT_KEY: &str = "default";

/// The number of a shard.
pub type ShardId = u16;

/// An announcement as shards pass it to each other.
pub type SharedAnnouncement<M> = Arc<Announcement<Arc<M>>>;

/// Where a subscriber gets its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// From the log. It ignores announcements.
    #[default]
    Log,
    /// From the log, in the order of the announcements.
    CatchingUp,
    /// From the announcements, where they have content.
    Live,
}

/// Whether a subscriber wants an announced message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// Not at all.
    None,
    /// From the log.
    Committed,
    /// As early as possible.
    Live,
}

/// What to do with a record of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Send it, and report its id to [`LiveQueue::handle_sent`].
    Send(Option<MessageId>),
    /// The subscriber is done with it. It may be in the send window under this id.
    Skip(Option<MessageId>),
    /// Ask again when a ticket has its outcome or the queue has changed.
    Wait,
}

/// The announced messages of one subscriber.
#[derive(Debug)]
pub struct LiveQueue<M> {
    mode: Mode,
    entries: VecDeque<Entry<M>>,
    entry_bytes: usize,
    claims: Claims,
    unclaimed: UnclaimedReads,
    /// See [`LiveQueue::hold_from`].
    held_from: Option<CutId>,
    /// When the first entry last left, or waited only for the client.
    front: LastEvent,
    /// When a message was last sent.
    sent: LastEvent,
}

/// The time of an event, as of the poll that has followed it.
#[derive(Debug, Default)]
struct LastEvent {
    has_happened: bool,
    time_ms: u64,
}

impl LastEvent {
    const fn time_ms(&self, now_ms: u64) -> u64 {
        if self.has_happened {
            now_ms
        } else {
            self.time_ms
        }
    }

    fn handle_poll(&mut self, now_ms: u64) {
        self.time_ms = self.time_ms(now_ms);
        self.has_happened = false;
    }
}

#[derive(Debug)]
struct Entry<M> {
    message: Arc<Announcement<M>>,
    interest: Interest,
    queued_ms: u64,
}

impl<M> Default for LiveQueue<M> {
    fn default() -> Self {
        Self {
            mode: Mode::Log,
            entries: VecDeque::new(),
            entry_bytes: 0,
            claims: Claims::default(),
            unclaimed: UnclaimedReads::default(),
            held_from: None,
            front: LastEvent::default(),
            sent: LastEvent::default(),
        }
    }
}

impl<M> Entry<M> {
    fn has_content(&self) -> bool {
        self.interest == Interest::Live && self.message.content.get().is_some()
    }

    /// Whether it can be sent without the log.
    fn is_ready(&self, mode: Mode) -> bool {
        mode == Mode::Live && self.has_content()
    }

    /// `cutoff_ms` is from [`LiveQueue::cutoff_ms`].
    fn is_overdue(&self, cutoff_ms: Option<u64>) -> bool {
        Some(self.queued_ms) <= cutoff_ms
    }

    /// Whether a later message has to wait for this one. The last retained message that a
    /// subscriber gets should be the one that stays.
    fn precedes(&self, cutoff_ms: Option<u64>, later: &Announcement<M>) -> bool {
        let is_same_publisher = self.message.publisher == later.publisher;
        if self.message.topic == later.topic {
            return is_same_publisher || later.is_retained;
        }
        is_same_publisher && !self.is_overdue(cutoff_ms)
    }

    /// Whether it will never be sent from its place in the queue.
    fn is_obsolete(&self, mode: Mode, cursor: impl Fn(PartitionName) -> Option<i64>) -> bool {
        match self.message.fate() {
            Fate::InFlight => false,
            Fate::StoredAt(offset) => cursor(self.message.ticket.name) > Some(offset),
            Fate::Absent => self.message.is_retried || !self.has_content(),
            Fate::Unknown => !self.is_ready(mode),
        }
    }
}

impl<M> LiveQueue<M> {
    /// The present mode.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// [`Mode::Live`] requires that no message which was not offered is still to be sent.
    /// [`Mode::Log`] leaves the queued messages to the log.
    pub fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
        if mode == Mode::Log {
            self.entries = VecDeque::new();
            self.entry_bytes = 0;
            self.claims.shrink();
        }
    }

    /// Takes a message that one of the subscriber's filters matches.
    pub fn handle_announced(
        &mut self,
        now_ms: u64,
        message: &Arc<Announcement<M>>,
        interest: Interest,
    ) {
        if self.mode == Mode::Log {
            return;
        }
        if message.original_topic.is_some() {
            self.handle_renamed(now_ms, message, interest);
        } else {
            self.push(now_ms, message, interest);
        }
    }

    fn push(&mut self, now_ms: u64, message: &Arc<Announcement<M>>, interest: Interest) {
        if interest == Interest::None {
            return self.claims.add(&message.ticket, None);
        }
        self.claims.add(&message.ticket, Some(message.id()));
        self.entry_bytes += message.size_bytes;
        self.entries.push_back(Entry {
            message: Arc::clone(message),
            interest,
            queued_ms: now_ms,
        });
    }

    /// A message that was sent has to be sent again, first. The log has not passed it.
    pub fn handle_returned(&mut self, now_ms: u64, message: &Arc<Announcement<M>>) {
        if self.mode == Mode::Log {
            return self.claims.add(&message.ticket, Some(message.id()));
        }
        if self.position(message.id()).is_none() {
            self.push(now_ms, message, Interest::Live);
            self.entries.rotate_right(1);
        }
    }

    /// The next messages to send, in order; all have content. `cursor` gives the first offset of a
    /// partition that the subscriber has not consumed.
    pub fn poll_sendable(
        &mut self,
        now_ms: u64,
        cursor: impl Fn(PartitionName) -> Option<i64>,
    ) -> SmallVec<Arc<Announcement<M>>, 2> {
        self.front.has_happened |= self
            .entries
            .front()
            .is_some_and(|it| it.is_ready(self.mode));
        self.front.handle_poll(now_ms);
        self.sent.handle_poll(now_ms);
        let cutoff_ms = self.cutoff_ms(now_ms);
        let mut sendable = SmallVec::new();
        let mut obsolete = Vec::new();
        let mut waiting: Vec<&Entry<M>> = Vec::new();
        for (position, entry) in self.entries.iter().enumerate() {
            let message = &entry.message;
            if self.is_held(&message.ticket) {
                continue;
            }
            if entry.is_obsolete(self.mode, &cursor) {
                obsolete.push(position);
            } else if !entry.is_ready(self.mode) {
                // Its publisher has the acknowledgement, which may have caused any later message.
                if matches!(message.fate(), Fate::StoredAt(_)) && !entry.is_overdue(cutoff_ms) {
                    break;
                }
                waiting.push(entry);
            } else if waiting.iter().any(|it| it.precedes(cutoff_ms, message)) {
                waiting.push(entry);
            } else if sendable.len() < LIVE_RUN_MAX {
                sendable.push(Arc::clone(message));
            } else {
                break;
            }
        }
        for position in obsolete.into_iter().rev() {
            self.remove(position);
        }
        sendable
    }

    /// A message was sent from the queue or the log, or skipped for good.
    pub fn handle_sent(&mut self, id: MessageId) {
        self.claims.handle_done(id);
        self.sent.has_happened = true;
        let Some(position) = self.position(id) else {
            return;
        };
        let Some(sent) = self.remove(position) else {
            return;
        };
        // The log may have had to go first. What it has overtaken in this topic is not stored.
        let is_overtaken = |it: &Entry<M>| {
            it.message.publisher == sent.publisher && it.message.topic == sent.topic
        };
        for earlier in (0..position).rev() {
            if self.entries.get(earlier).is_some_and(is_overtaken) {
                self.remove(earlier);
            }
        }
    }

    /// Judges the subscriber's next record of a partition.
    pub fn verdict(
        &mut self,
        now_ms: u64,
        (name, offset): (PartitionName, i64),
        fingerprint: impl FnOnce() -> Fingerprint,
    ) -> Verdict {
        match self.claims.find(name, offset) {
            Claim::None if self.claims.recognises(fingerprint) => Verdict::Skip(None),
            Claim::None => {
                self.unclaimed.insert(name, offset);
                Verdict::Send(None)
            }
            Claim::Undecided => Verdict::Wait,
            Claim::Done(id) => Verdict::Skip(Some(id)),
            Claim::Unsent(id) if self.must_wait(now_ms, id) => Verdict::Wait,
            Claim::Unsent(id) => Verdict::Send(Some(id)),
        }
    }

    /// If this record and the rest of its batch all get [`Verdict::Skip`], the offset after them.
    pub fn skipped_end(&mut self, name: PartitionName, offset: i64) -> Option<i64> {
        self.claims.finished_end(name, offset)
    }

    fn must_wait(&self, now_ms: u64, id: MessageId) -> bool {
        let mut numbered = self.entries.iter().enumerate();
        let Some((position, own)) = numbered.find(|(_, it)| it.message.id() == id) else {
            return false;
        };
        let cutoff_ms = self.cutoff_ms(now_ms);
        let mut must_wait = false;
        for earlier in self.entries.range(..position) {
            if self.is_held(&earlier.message.ticket) {
                continue;
            }
            if !earlier.is_ready(self.mode) {
                let is_same_log = earlier.message.ticket.name == own.message.ticket.name;
                match earlier.message.fate() {
                    // It was announced first and stored later, so it waits for this record.
                    Fate::StoredAt(_) if is_same_log => return false,
                    // It waits for the end of a catch-up, which may need this record.
                    Fate::Absent => continue,
                    Fate::StoredAt(_) | Fate::InFlight | Fate::Unknown => {}
                }
            }
            must_wait |= earlier.precedes(cutoff_ms, &own.message)
                || (earlier.is_ready(self.mode) && !earlier.is_overdue(cutoff_ms));
        }
        must_wait
    }

    /// The subscriber has consumed a partition below this offset.
    pub fn handle_passed(&mut self, name: PartitionName, cursor: i64) {
        self.claims.handle_passed(name, cursor);
    }

    /// Whether all claimed batches have ended, and `is_passed` holds for their end offsets.
    pub fn is_settled(&mut self, is_passed: impl Fn(PartitionName, i64) -> bool) -> bool {
        self.claims.are_passed(is_passed)
    }

    /// Whether a message that the client could not take has waited too long without any progress.
    #[must_use]
    pub fn is_late(&self, now_ms: u64, id: MessageId) -> bool {
        let entry = self.entries.iter().find(|it| it.message.id() == id);
        entry.is_some_and(|it| {
            now_ms >= it.queued_ms.max(self.sent.time_ms(now_ms)) + LIVE_LAG_MS_MAX
        })
    }

    /// The batch of a message that was sent, until the subscriber's cursor passes it.
    #[must_use]
    pub fn ticket_of(&self, id: MessageId) -> Option<Arc<Ticket>> {
        self.claims.ticket_of(id).cloned()
    }

    /// The number of queued messages.
    #[must_use]
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Its memory, roughly. Messages count fully although subscribers share them.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.entry_bytes + self.claims.size_bytes()
    }

    /// Messages that were queued by this time are overdue. None is while the queue moves.
    fn cutoff_ms(&self, now_ms: u64) -> Option<u64> {
        let cutoff_ms = now_ms.checked_sub(LIVE_ORDER_WAIT_MS)?;
        (self.front.time_ms(now_ms) <= cutoff_ms).then_some(cutoff_ms)
    }

    fn position(&self, id: MessageId) -> Option<usize> {
        self.entries.iter().position(|it| it.message.id() == id)
    }

    fn remove(&mut self, position: usize) -> Option<Arc<Announcement<M>>> {
        let message = self.entries.remove(position)?.message;
        self.front.has_happened |= position == 0;
        self.entry_bytes -= message.size_bytes;
        if self.entries.is_empty() {
            self.entries.shrink_to(LIVE_IDLE_CAPACITY);
        }
        Some(message)
    }
}
