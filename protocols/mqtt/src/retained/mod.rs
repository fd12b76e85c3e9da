//! Retained messages: which one each topic has, and in which order updates take effect.
//!
//! A retained publish is committed twice: in the partition of its topic, where subscribers read it,
//! and then in `__mqtt_retained`, which [`Retained`] indexes. Its steps are:
//!
//! 1. [`Retained::admit`], before the first append. It reserves memory or refuses the message.
//!    Other shards use [`Tickets`], and wait for the index only when it is nearly full.
//! 2. [`Retained::handle_accepted`], when it joins a batch. With live delivery it takes effect.
//! 3. [`Retained::handle_appended`], after the first commit. It returns the message to write.
//! 4. [`Retained::handle_written`], after the second commit, in the order of that log.
//! 5. [`Retained::finish_committed`], and the acknowledgement; or at any step [`Retained::finish`].
//!
//! On flash both commits share one flush: see `ahead.rs`.
//!
//! Invariants:
//! 1. The retained value is the last that has taken effect, in whatever order connections report
//!    their commits. Without live delivery that is the last in its partition, and between
//!    partitions the order of admission decides.
//! 2. An admitted message is never dropped for lack of memory, and a topic that has a retained
//!    message can always be updated or cleared.
//! 3. A subscription gets the values from before its cut, and none from after it (`cuts.rs`).
//!
//! Source: MQTT 5.0 §3.3.1.3.

mod ahead;
mod backlog;
mod cuts;
mod desired;
mod desired_cache;
mod entry;
mod pass;
mod search;
mod snapshot;
mod table;
#[cfg(test)]
mod tests;
mod tickets;
mod unstored;

use std::collections::{BTreeSet, VecDeque, btree_set};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

pub use self::ahead::Undo;
pub use self::backlog::Backlog;
use bytes::Bytes;
use kafka_lite::wall_clock::ExpiryClock;
use mqtt_mapping::packed::{PackedMessage, Packer};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;
use smallvec::SmallVec;

pub use self::cuts::AcceptedValue;
use self::cuts::{Effect, OpenCuts};
pub use self::desired::{Desired, DesiredPage, DesiredValue};
pub use self::desired_cache::DesiredCache;
use self::entry::{Entry, EntryPool, NO_OFFSET};
pub use self::pass::PassRead;
use self::snapshot::Replaced;
pub use self::snapshot::Snapshot;
pub use self::table::{Key, Table};
use self::tickets::Reported;
pub use self::tickets::{Ticket, Tickets};
use self::unstored::Unstored;
use crate::limits::{RETAINED_CACHED_PAYLOAD_BYTES_MAX, RETAINED_ENTRY_BYTES};
use crate::live::CutId;

/// Memory that retained messages may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetainedLimits {
    /// For the index: [`RETAINED_ENTRY_BYTES`] and the name of each topic. Beyond it a new topic is
    /// refused.
    pub index_bytes: usize,
    /// For small payloads. The others are read from the log for each subscriber.
    pub cache_bytes: usize,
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
    /// Later updates reach the subscriber as ordinary messages.
    pub cut: CutId,
}

/// A retained message in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Located {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its offset in `__mqtt_retained`.
    pub offset: i64,
    /// The size of the whole message, roughly.
    pub size_bytes: usize,
    /// The message; `None` if it has to be read from that offset.
    pub cached: Option<StoredMessage>,
}

/// Where one step of a search ends.
#[derive(Clone, Copy, Debug)]
pub struct PageLimits {
    /// Entries to examine.
    pub visits: usize,
    /// Messages to return.
    pub messages: usize,
    /// The sum of their [`Located::size_bytes`], which the last message may exceed.
    pub bytes: usize,
}

/// The result of one step of a search.
#[derive(Debug, Default)]
pub struct Page {
    /// In the order of topics. There may be none although the search continues.
    pub messages: Vec<Located>,
    /// The [`Missing::from`] of the next step; `None` at the end.
    pub next: Option<Arc<str>>,
}

/// The index of retained messages, and the updates in progress.
#[derive(Debug)]
pub struct Retained {
    limits: RetainedLimits,
    entries: BTreeSet<Entry>,
    replaced: Replaced,
    /// Covers each topic that has an entry or a reservation, once.
    index_bytes: usize,
    cache_bytes: usize,
    /// The number of changes so far, and so the version of the next one.
    end: i64,
    cuts: OpenCuts,
    unstored: Unstored,
    tickets: Table<Ticket, Publish>,
    updates: Table<Bytes, Updates>,
    pool: EntryPool,
    packer: Packer,
    shared: Arc<Tickets>,
    reported: Reported,
    /// Committed publishes, each with the barrier below which a ticket is still to be reported.
    lingering: VecDeque<(Ticket, Ticket)>,
    /// When a full index was last searched for expired entries, in seconds since 1970.
    purged_second: Option<i64>,
}

/// An unfinished publish.
#[derive(Debug)]
struct Publish {
    topic: Bytes,
    /// `None` until it has joined a batch.
    effect: Option<Effect>,
    /// From its early write to its outcome: the corrections of its topic before that write.
    written_ahead: Option<u64>,
}

/// The unfinished publishes of one topic.
#[derive(Debug, Default)]
struct Updates {
    count: usize,
    /// One of them may need an entry.
    has_reservation: bool,
    /// The highest offset that was reported for each partition. Usually there is one partition.
    highest: SmallVec<(PartitionName, i64), 1>,
    newest: Option<(Ticket, PartitionName, PackedMessage)>,
    /// Its [`AcceptedValue::number`], if it had one.
    newest_number: Option<u64>,
    /// The topic is in the index.
    has_entry: bool,
    ahead: ahead::Ahead,
}

impl Retained {
    /// An empty index.
    #[must_use]
    pub fn new(limits: RetainedLimits) -> Self {
        Self {
            limits,
            entries: BTreeSet::new(),
            replaced: Replaced::default(),
            index_bytes: 0,
            cache_bytes: 0,
            end: 0,
            cuts: OpenCuts::new(),
            unstored: Unstored::default(),
            tickets: Table::default(),
            updates: Table::default(),
            pool: EntryPool::default(),
            packer: Packer::default(),
            shared: Arc::new(Tickets::new(limits.index_bytes)),
            reported: Reported::default(),
            lingering: VecDeque::new(),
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

    /// Bytes that count against [`RetainedLimits::cache_bytes`].
    #[must_use]
    pub fn cache_bytes(&self) -> usize {
        self.cache_bytes
    }

    /// Changes the limits. What is beyond them stays.
    pub fn set_limits(&mut self, limits: RetainedLimits) {
        self.limits = limits;
        self.shared.set_limit_bytes(limits.index_bytes);
    }

    /// Whether a publish to this topic would be admitted.
    #[must_use]
    pub fn has_space_for(&self, topic: &[u8]) -> bool {
        self.index_bytes + RETAINED_ENTRY_BYTES + topic.len() <= self.limits.index_bytes
            || self.fits(text(topic))
    }

    /// Applies a record of `__mqtt_retained` at start-up; `None` is a tombstone.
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
        if message.is_some() && !self.fits(topic) {
            return Err(IndexFull);
        }
        let message = message.map(|stored| self.packer.pack_stored(stored));
        self.apply(topic, message.as_ref(), offset);
        Ok(())
    }

    /// Admits a retained publish. One that `clears` its topic is always admitted.
    ///
    /// # Errors
    /// [`IndexFull`]: the topic has no retained message and cannot get one.
    pub fn admit(
        &mut self,
        topic: &Bytes,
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
        topic: &Bytes,
        clears: bool,
        clock: impl ExpiryClock,
    ) -> Result<(), IndexFull> {
        self.reported.insert(ticket);
        if !clears && !self.fits(text(topic)) {
            let second = Some(clock.now_ms().div_euclid(1000));
            if std::mem::replace(&mut self.purged_second, second) != second {
                self.remove_expired("", usize::MAX, clock);
            }
            if !self.fits(text(topic)) {
                self.finish_lingering();
                return Err(IndexFull);
            }
        }
        self.begin(ticket, topic, clears);
        self.finish_lingering();
        Ok(())
    }

    /// Takes a publish that [`Tickets::try_reserve`] has admitted.
    pub fn handle_reserved(&mut self, ticket: Ticket, topic: &Bytes, clears: bool) {
        self.reported.insert(ticket);
        self.begin(ticket, topic, clears);
        self.finish_lingering();
        if !clears {
            self.shared.release(text(topic));
        }
    }

    fn begin(&mut self, ticket: Ticket, topic: &Bytes, clears: bool) {
        // Inserted anew, so that a busy topic does not keep the buffer of an old key.
        let mut updates = self.updates.remove(topic).unwrap_or_else(|| Updates {
            has_entry: self.entries.contains(&topic[..]),
            ..Updates::default()
        });
        updates.count += 1;
        let is_first = !clears && !std::mem::replace(&mut updates.has_reservation, true);
        if is_first && !updates.has_entry {
            self.account(text(topic), true);
        }
        self.updates.insert(topic.clone(), updates);
        self.tickets.insert(
            ticket,
            Publish {
                topic: topic.clone(),
                effect: None,
                written_ahead: None,
            },
        );
    }

    /// The message is committed at this offset of a partition. Returns what to append to
    /// `__mqtt_retained` now: the message itself, or a later one whose commit was reported first.
    /// Writing that one again is harmless, and makes it durable before this one is acknowledged.
    pub fn handle_appended(
        &mut self,
        ticket: Ticket,
        (name, offset): (PartitionName, i64),
        message: PackedMessage,
    ) -> PackedMessage {
        let number = self.accepted_value(ticket).map(|value| value.number);
        let Some(updates) = self.updates.get_mut(message.topic()) else {
            return message;
        };
        let mut is_overtaken = false;
        match updates.highest.iter_mut().find(|one| one.0 == name) {
            Some((_, highest)) if offset < *highest => is_overtaken = true,
            Some((_, highest)) => *highest = offset,
            None => updates.highest.push((name, offset)),
        }
        if let Some((newest_ticket, newest_name, _)) = &updates.newest {
            is_overtaken |= name != *newest_name && ticket < *newest_ticket;
        }
        // Shards append independently, so the log may have a reaction before its cause.
        if let Some((number, newest_number)) = number.zip(updates.newest_number) {
            is_overtaken = number < newest_number;
        }
        if is_overtaken && let Some((.., newest)) = &updates.newest {
            let newest = newest.clone();
            self.commit_in_cuts(ticket, None);
            return newest;
        }
        updates.newest = Some((ticket, name, message.clone()));
        updates.newest_number = number;
        updates.ahead.before = None;
        self.commit_in_cuts(ticket, Some(&message));
        if self.has_unstored() {
            self.end_unstored(message.view().topic, ticket);
        }
        message
    }

    /// A result of [`Retained::handle_appended`] is committed at this offset of
    /// `__mqtt_retained`.
    pub fn handle_written(&mut self, stored: &PackedMessage, offset: i64) {
        let message = stored.view();
        if self.is_unstored(message.topic) {
            return;
        }
        self.apply(
            message.topic,
            (!message.payload.is_empty()).then_some(stored),
            offset,
        );
    }

    /// Finishes a committed publish once all tickets so far are reported. One of them may have an
    /// earlier offset, and must find this publish, or it would replace its message.
    pub fn finish_committed(&mut self, ticket: Ticket) {
        self.lingering.push_back((ticket, self.shared.next()));
        self.finish_lingering();
    }

    fn finish_lingering(&mut self) {
        while let Some(&(ticket, barrier)) = self.lingering.front()
            && self.reported.has_all_below(barrier)
        {
            self.lingering.pop_front();
            self.finish(ticket);
        }
    }

    /// The publish has failed, or was never appended.
    pub fn finish(&mut self, ticket: Ticket) {
        let Some(publish) = self.tickets.remove(&ticket) else {
            return;
        };
        self.finish_in_cuts(ticket, publish.written_ahead.is_some());
        let topic = publish.topic;
        let removed = match self.updates.get_mut(&topic) {
            Some(updates) if updates.count > 1 => {
                updates.count -= 1;
                return;
            }
            Some(_) | None => self.updates.remove(&topic),
        };
        if removed.is_some_and(|one| one.has_reservation && !one.has_entry) {
            self.account(text(&topic), false);
        }
    }

    /// Frees the expired messages among `count` entries from a topic on. Returns the next topic.
    pub fn remove_expired(
        &mut self,
        from: &str,
        count: usize,
        clock: impl ExpiryClock,
    ) -> Option<String> {
        let mut next = Some(from.to_owned());
        let mut left_count = count;
        while left_count > 0 {
            let mut entries = self.entries_from(&next?);
            let expired = entries.by_ref().take(left_count).find(|entry| {
                left_count -= 1;
                entry.is_expired(&clock)
            });
            let expired = expired.map(|entry| entry.topic().to_owned());
            next = entries.next().map(|entry| entry.topic().to_owned());
            if let Some(topic) = expired {
                self.apply(&topic, None, NO_OFFSET);
            }
        }
        next
    }

    fn snapshot(&mut self) -> Snapshot {
        self.replaced.snapshot(self.end)
    }

    /// The retained message of a topic.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<Located> {
        self.entries.get(topic.as_bytes()).map(Entry::located)
    }

    /// False if examining `visits_max` entries shows that no message matches a filter.
    #[must_use]
    pub fn may_match(&self, filter: &str, visits_max: usize) -> bool {
        self.search(filter, ("", visits_max), |_| ControlFlow::Break(()))
            .is_some()
    }

    /// The messages of a filter from the topic `from` on, in a snapshot or else now. A topic that
    /// was cleared since the snapshot is left out.
    #[must_use]
    pub fn page(
        &self,
        filter: &str,
        from: &str,
        snapshot: Option<&Snapshot>,
        limits: PageLimits,
    ) -> Page {
        let end = snapshot.map_or(self.end, |snapshot| snapshot.end);
        let mut messages = Vec::new();
        let mut bytes = 0;
        let next = self.search(filter, (from, limits.visits), |current| {
            if messages.len() >= limits.messages || bytes >= limits.bytes {
                return ControlFlow::Break(());
            }
            if let Some(entry) = self.replaced.value_at(current, end) {
                let located = entry.located();
                bytes += located.size_bytes;
                messages.push(located);
            }
            ControlFlow::Continue(())
        });
        let mut page = Page {
            messages,
            next: next.map(Arc::from),
        };
        if let Some(snapshot) = snapshot {
            snapshot.complete(&mut page, filter, from, limits.messages);
        }
        page
    }

    /// One step of a search for the current messages that have to be read from the log.
    #[must_use]
    pub fn uncached(&self, filter: &str, from: &str, visits_max: usize) -> Page {
        let mut messages = Vec::new();
        let next = self.search(filter, (from, visits_max), |entry| {
            if entry.cache_bytes() == 0 {
                messages.push(entry.located());
            }
            ControlFlow::Continue(())
        });
        Page {
            messages,
            next: next.map(Arc::from),
        }
    }

    fn search<'a>(
        &'a self,
        filter: &str,
        extent: (&str, usize),
        take: impl FnMut(&'a Entry) -> ControlFlow<()>,
    ) -> Option<String> {
        let seek = |first: &str| self.entries_from(first).map(|entry| (entry.topic(), entry));
        search::step(filter, extent, seek, take)
    }

    fn entries_from(&self, topic: &str) -> btree_set::Range<'_, Entry> {
        let bounds = (Bound::Included(topic.as_bytes()), Bound::Unbounded);
        self.entries.range::<[u8], _>(bounds)
    }

    fn apply(&mut self, topic: &str, message: Option<&PackedMessage>, offset: i64) {
        let version = self.end;
        self.end += 1;
        let previous = match message {
            Some(stored) => {
                let is_small = stored.view().payload.len() <= RETAINED_CACHED_PAYLOAD_BYTES_MAX;
                let caches = offset == NO_OFFSET || (is_small && self.may_cache(topic));
                let entry = self.pool.make(topic, stored, offset, version, caches);
                self.cache_bytes += entry.cache_bytes();
                self.entries.replace(entry)
            }
            None => self.entries.take(topic.as_bytes()),
        };
        if previous.is_some() != message.is_some() {
            let updates = self.updates.get_mut(topic.as_bytes());
            if !updates.is_some_and(|updates| updates.set_entry(message.is_some())) {
                self.account(topic, message.is_some());
            }
        }
        if let Some(previous) = previous {
            self.cache_bytes -= previous.cache_bytes();
            if let Some(unneeded) = self.replaced.keep(previous, version) {
                self.pool.recycle(unneeded);
            }
        }
    }

    fn may_cache(&self, topic: &str) -> bool {
        let freed_bytes = || {
            self.entries
                .get(topic.as_bytes())
                .map_or(0, Entry::cache_bytes)
        };
        self.cache_bytes < self.limits.cache_bytes
            || self.cache_bytes - freed_bytes() < self.limits.cache_bytes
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
            .get(topic.as_bytes())
            .is_some_and(|updates| updates.has_reservation)
    }

    fn fits(&self, topic: &str) -> bool {
        self.index_bytes + entry_bytes(topic) <= self.limits.index_bytes
            || self.is_reserved(topic)
            || self.entries.contains(topic.as_bytes())
    }
}

impl Updates {
    /// Returns whether a reservation covers the topic, with or without its entry.
    fn set_entry(&mut self, has_entry: bool) -> bool {
        self.has_entry = has_entry;
        self.has_reservation
    }
}

fn text(topic: &[u8]) -> &str {
    std::str::from_utf8(topic).unwrap_or_default()
}

fn entry_bytes(topic: &str) -> usize {
    RETAINED_ENTRY_BYTES + topic.len()
}
