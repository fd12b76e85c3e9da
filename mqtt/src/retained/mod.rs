//! Retained messages: which one each topic has, and in which order updates take effect.
//!
//! A retained publish is committed twice: in the partition of its topic, where subscribers read it,
//! and then in `__mqtt_retained`, which [`Retained`] indexes. Its steps are:
//!
//! 1. [`Retained::admit`], before the first append. It reserves memory or refuses the message.
//!    Other shards use [`Tickets`], and wait for the index only when it is nearly full.
//! 2. [`Retained::handle_appended`], after the first commit. It returns the message to write.
//! 3. [`Retained::handle_written`], after the second commit, in the order of that log.
//! 4. [`Retained::finish`], whatever the outcome. Only now may the publish be acknowledged.
//!
//! On flash both commits share one flush: see `ahead.rs`.
//!
//! Invariants:
//! 1. The retained value is the last in the order of the partition, in whatever order connections
//!    report their commits. Between partitions the order of admission decides.
//! 2. An admitted message is never dropped for lack of memory, and a topic that has a retained
//!    message can always be updated or cleared.
//! 3. A subscriber that waits for [`Retained::is_settled`] finds every retained message that was
//!    committed in its partition before [`Retained::barrier`].
//!
//! Source: MQTT 5.0 §3.3.1.3.

mod ahead;
mod backlog;
mod entry;
mod search;
#[cfg(test)]
mod tests;
mod tickets;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

pub use self::ahead::Undo;
pub use self::backlog::Backlog;
use kafka_lite::wall_clock::ExpiryClock;

use self::entry::Entry;
use self::tickets::Reported;
pub use self::tickets::{Ticket, Tickets};
use crate::filter::matches;
use crate::limits::{RETAINED_CACHED_PAYLOAD_BYTES_MAX, RETAINED_ENTRY_BYTES};
use crate::record::StoredMessage;
use crate::session::PartitionName;

/// Memory that retained messages may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedLimits {
    /// For the index: [`RETAINED_ENTRY_BYTES`] and the name of each topic. Beyond it a new topic is
    /// refused.
    pub index_bytes: usize,
    /// For small payloads. The others are read from the log for each subscriber.
    pub cache_bytes: usize,
}

impl RetainedLimits {
    /// The limits of a process with this memory limit. 130 MB hold 100,000 topics of 120 bytes.
    #[must_use]
    pub fn of_process(memory_bytes: u64) -> Self {
        let memory_bytes = usize::try_from(memory_bytes).unwrap_or(usize::MAX);
        Self {
            index_bytes: memory_bytes.div_euclid(7),
            cache_bytes: memory_bytes.div_euclid(16),
        }
    }
}

/// The index has no memory for another topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the index of retained messages is full")]
pub struct IndexFull;

/// The retained messages of a filter that a subscriber has not been sent yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// Topics that sort before this one have been sent.
    pub from: Arc<str>,
    /// Updates at or above this offset of `__mqtt_retained` reach the subscriber as live messages.
    pub end: i64,
}

/// A retained message in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Located {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its offset in `__mqtt_retained`.
    pub offset: i64,
    /// The message; `None` if it has to be read from that offset.
    pub cached: Option<StoredMessage>,
}

/// The index of retained messages, and the updates in progress.
#[derive(Debug)]
pub struct Retained {
    limits: RetainedLimits,
    entries: BTreeSet<Entry>,
    /// Covers each topic that has an entry or a reservation, once.
    index_bytes: usize,
    cache_bytes: usize,
    /// Offset after the last record that was applied.
    end: i64,
    tickets: BTreeMap<Ticket, Arc<str>>,
    updates: BTreeMap<Arc<str>, Updates>,
    shared: Arc<Tickets>,
    reported: Reported,
    /// When expired entries were last removed, in seconds since 1970.
    purged_second: Option<i64>,
}

/// The unfinished publishes of one topic.
#[derive(Debug, Default)]
struct Updates {
    count: usize,
    /// One of them may need an entry.
    has_reservation: bool,
    /// The highest offset that was reported for each partition. Usually there is one partition.
    highest: BTreeMap<PartitionName, i64>,
    newest: Option<(Ticket, PartitionName, StoredMessage)>,
    ahead: Option<Box<ahead::Ahead>>,
}

impl Retained {
    /// An empty index.
    #[must_use]
    pub fn new(limits: RetainedLimits) -> Self {
        Self {
            limits,
            entries: BTreeSet::new(),
            index_bytes: 0,
            cache_bytes: 0,
            end: 0,
            tickets: BTreeMap::new(),
            updates: BTreeMap::new(),
            shared: Arc::new(Tickets::new(limits.index_bytes)),
            reported: Reported::default(),
            purged_second: None,
        }
    }

    /// Forgets all messages and publishes. Tickets go on counting, so no number is used again.
    pub fn clear(&mut self) {
        *self = Self {
            shared: Arc::clone(&self.shared),
            reported: std::mem::take(&mut self.reported),
            ..Self::new(self.limits)
        };
        self.shared.set_index_bytes(0);
    }

    /// What other shards need to admit publishes.
    #[must_use]
    pub fn tickets(&self) -> Arc<Tickets> {
        Arc::clone(&self.shared)
    }

    /// Number of retained messages.
    #[must_use]
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Bytes that count against [`RetainedLimits::index_bytes`].
    #[must_use]
    pub fn index_bytes(&self) -> usize {
        self.index_bytes
    }

    /// The limits in force.
    #[must_use]
    pub fn limits(&self) -> RetainedLimits {
        self.limits
    }

    /// Applies a record of `__mqtt_retained` at start-up; `None` is a tombstone. The index may grow
    /// to twice its limit here, because the log may have been written with more memory.
    ///
    /// # Errors
    /// [`IndexFull`]: the message stays in the log and is not served.
    pub fn load(
        &mut self,
        topic: &str,
        message: Option<&StoredMessage>,
        offset: i64,
        clock: impl ExpiryClock,
    ) -> Result<(), IndexFull> {
        let message = message.filter(|message| message.expiry_left(&clock).is_ok());
        if message.is_some() && !self.fits(topic, self.limits.index_bytes.saturating_mul(2)) {
            return Err(IndexFull);
        }
        self.apply(topic, message, offset);
        Ok(())
    }

    /// Admits a retained publish. One that `clears` its topic is always admitted.
    ///
    /// # Errors
    /// [`IndexFull`]: the topic has no retained message and cannot get one.
    pub fn admit(
        &mut self,
        topic: &Arc<str>,
        clears: bool,
        clock: impl ExpiryClock,
    ) -> Result<Ticket, IndexFull> {
        let ticket = self.shared.draw();
        let admitted = self.admit_ticket(ticket, topic, clears, clock);
        admitted.map(|()| ticket)
    }

    /// As [`Retained::admit`], for a ticket from [`Tickets::draw`].
    ///
    /// # Errors
    /// [`IndexFull`]: the topic has no retained message and cannot get one.
    pub fn admit_ticket(
        &mut self,
        ticket: Ticket,
        topic: &Arc<str>,
        clears: bool,
        clock: impl ExpiryClock,
    ) -> Result<(), IndexFull> {
        self.reported.insert(ticket);
        if !clears && !self.fits(topic, self.limits.index_bytes) {
            self.remove_expired(clock);
            if !self.fits(topic, self.limits.index_bytes) {
                return Err(IndexFull);
            }
        }
        self.begin(ticket, topic, clears);
        Ok(())
    }

    /// Takes a publish that [`Tickets::try_reserve`] has admitted.
    pub fn handle_reserved(&mut self, ticket: Ticket, topic: &Arc<str>, clears: bool) {
        self.reported.insert(ticket);
        self.begin(ticket, topic, clears);
        if !clears {
            self.shared.release(topic);
        }
    }

    fn begin(&mut self, ticket: Ticket, topic: &Arc<str>, clears: bool) {
        let updates = self.updates.entry(Arc::clone(topic)).or_default();
        updates.count += 1;
        let is_first = !clears && !std::mem::replace(&mut updates.has_reservation, true);
        if is_first && !self.entries.contains(topic.as_bytes()) {
            self.account(topic, true);
        }
        self.tickets.insert(ticket, Arc::clone(topic));
    }

    /// The message is committed at this offset of a partition. Returns what to append to
    /// `__mqtt_retained` now: the message itself, or a later one whose commit was reported first.
    /// Writing that one again is harmless, and makes it durable before this one is acknowledged.
    pub fn handle_appended(
        &mut self,
        ticket: Ticket,
        (name, offset): (PartitionName, i64),
        message: StoredMessage,
    ) -> StoredMessage {
        let Some(updates) = self.updates.get_mut(&message.message.topic) else {
            return message;
        };
        let highest = updates.highest.entry(name).or_insert(offset);
        *highest = offset.max(*highest);
        if let Some((newest_ticket, newest_name, newest)) = &updates.newest
            && (offset < *highest || (name != *newest_name && ticket < *newest_ticket))
        {
            return newest.clone();
        }
        updates.newest = Some((ticket, name, message.clone()));
        message
    }

    /// A result of [`Retained::handle_appended`] is committed at this offset of
    /// `__mqtt_retained`.
    pub fn handle_written(&mut self, stored: &StoredMessage, offset: i64) {
        let message = Some(stored).filter(|stored| !stored.message.payload.is_empty());
        self.apply(&stored.message.topic, message, offset);
    }

    /// The publish is retained, has failed, or was never appended.
    pub fn finish(&mut self, ticket: Ticket) {
        self.forget_ahead(ticket);
        let Some(topic) = self.tickets.remove(&ticket) else {
            return;
        };
        let removed = match self.updates.get_mut(&topic) {
            Some(updates) if updates.count > 1 => {
                updates.count -= 1;
                return;
            }
            Some(_) | None => self.updates.remove(&topic),
        };
        if removed.is_some_and(|one| one.has_reservation)
            && !self.entries.contains(topic.as_bytes())
        {
            self.account(&topic, false);
        }
    }

    /// Frees the entries of expired messages. Scans the index at most once per second.
    pub fn remove_expired(&mut self, clock: impl ExpiryClock) {
        let second = Some(clock.now_ms().div_euclid(1000));
        if std::mem::replace(&mut self.purged_second, second) == second {
            return;
        }
        self.entries.retain(|entry| {
            if !entry.is_expired(&clock) {
                return true;
            }
            self.cache_bytes -= entry.cache_bytes();
            let updates = self.updates.get(entry.topic());
            if !updates.is_some_and(|updates| updates.has_reservation) {
                self.index_bytes -= entry_bytes(entry.topic());
            }
            false
        });
        self.shared.set_index_bytes(self.index_bytes);
    }

    /// Separates the publishes that were admitted so far from later ones.
    #[must_use]
    pub fn barrier(&self) -> Ticket {
        self.shared.next()
    }

    /// Whether all publishes before the barrier that match the filter have finished.
    #[must_use]
    pub fn is_settled(&self, filter: &str, barrier: Ticket) -> bool {
        let mut earlier = self.tickets.range(..barrier);
        self.reported.has_all_below(barrier) && !earlier.any(|(_, topic)| matches(filter, topic))
    }

    /// The [`Missing::end`] of a new subscription; `None` if no retained message matches.
    #[must_use]
    pub fn end_for(&self, filter: &str) -> Option<i64> {
        self.find(filter, "", i64::MAX).map(|_| self.end)
    }

    /// Whether the topic has a retained message below this offset.
    #[must_use]
    pub fn has(&self, topic: &str, end: i64) -> bool {
        let entry = self.entries.get(topic.as_bytes());
        entry.is_some_and(|entry| entry.offset() < end)
    }

    /// The next missing message of a filter, in the order of topics.
    #[must_use]
    pub fn next(&self, filter: &str, missing: &Missing) -> Option<Located> {
        let entry = self.find(filter, &missing.from, missing.end);
        entry.map(Entry::located)
    }

    fn find(&self, filter: &str, from: &str, end: i64) -> Option<&Entry> {
        if !filter.contains(['+', '#']) {
            let entry = self.entries.get(filter.as_bytes());
            return entry.filter(|entry| from <= filter && entry.offset() < end);
        }
        let seek = |first: &str| {
            let bounds = (Bound::Included(first.as_bytes()), Bound::Unbounded);
            let entries = self.entries.range::<[u8], _>(bounds);
            entries.map(|entry| (entry.topic(), entry))
        };
        search::find(filter, from, seek, |entry| entry.offset() < end)
    }

    fn apply(&mut self, topic: &str, message: Option<&StoredMessage>, offset: i64) {
        self.end = self.end.max(offset + 1);
        let previous = self.entries.take(topic.as_bytes());
        self.cache_bytes -= previous.as_ref().map_or(0, Entry::cache_bytes);
        if previous.is_some() != message.is_some() && !self.is_reserved(topic) {
            self.account(topic, message.is_some());
        }
        let Some(stored) = message else { return };
        let is_small = stored.message.payload.len() <= RETAINED_CACHED_PAYLOAD_BYTES_MAX;
        let caches = is_small && self.cache_bytes < self.limits.cache_bytes;
        let entry = Entry::new(topic, stored, offset, caches);
        self.cache_bytes += entry.cache_bytes();
        self.entries.insert(entry);
    }

    /// A topic has got an entry or a reservation and had neither, or the reverse.
    fn account(&mut self, topic: &str, is_added: bool) {
        match is_added {
            true => self.index_bytes += entry_bytes(topic),
            false => self.index_bytes -= entry_bytes(topic),
        }
        self.shared.set_index_bytes(self.index_bytes);
    }

    fn is_reserved(&self, topic: &str) -> bool {
        self.updates
            .get(topic)
            .is_some_and(|updates| updates.has_reservation)
    }

    fn fits(&self, topic: &str, limit_bytes: usize) -> bool {
        self.index_bytes + entry_bytes(topic) <= limit_bytes
            || self.is_reserved(topic)
            || self.entries.contains(topic.as_bytes())
    }
}

fn entry_bytes(topic: &str) -> usize {
    RETAINED_ENTRY_BYTES + topic.len()
}
