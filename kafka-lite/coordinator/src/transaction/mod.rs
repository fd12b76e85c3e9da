//! The transaction coordinator for one partition of `__transaction_state`, during one leadership.
//!
//! What it is        turns requests, time and completions into responses, appends and markers.
//! What it is not    I/O, or a partition's side of a transaction.
//! Invariants        1. a response leaves only when the state that it shows is committed. The one
//!                      exception is an early verification, which allows no acknowledgement.
//!                   2. markers are ordered only for a committed decision, and those of one id one
//!                      decision at a time.
//!                   3. an unknown outcome gets a retriable error.
//!                   4. only monotonic time aborts a transaction, counted from its start or load.
//! Source            Apache Kafka 4.3; KIP-98, KIP-360, KIP-664, KIP-890.
//! Reading order     `request`, `state`, `rules`, `entry`, this file.

mod entry;
mod filter;
mod idle;
pub mod limits;
pub mod records;
mod request;
mod retention;
mod rules;
mod state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kafka_lite::error::DecodeError;
use kafka_lite::wall_clock::ExpiryClock;

use self::entry::{Context, Entry};
pub use self::filter::Filter;
use self::idle::IdleIds;
use self::limits::{EXPIRY_INTERVAL_MS, ID_BYTES_MAX, WAITING_REQUESTS_MAX};
pub use self::request::{
    Append, AppendId, Event, MarkerOrder, Output, Producer, Reply, Request, Token, TopicPartition,
    TransactionError, Verification, Verified,
};
pub use self::state::{Decision, Partitions, STATE_NAMES, Status, TopicPartitions, Transaction};
use crate::group::Now;

/// Settings of a [`Coordinator`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The term of the leadership.
    pub coordinator_epoch: i32,
    /// `transaction.max.timeout.ms`.
    pub timeout_max_ms: i32,
    /// `transactional.id.expiration.ms`.
    pub id_expiration_ms: i64,
    /// Memory for the ids in use and their partitions; see also [`limits::IDLE_MEMORY_FACTOR`].
    pub memory_bytes_max: usize,
}

/// The transactional ids of one partition.
pub struct Coordinator {
    context: Context,
    entries: BTreeMap<Arc<str>, Box<Entry>>,
    timers: BTreeSet<(u64, Arc<str>)>,
    /// The ids for which [`Self::poll_append`] has a record.
    changed: BTreeSet<Arc<str>>,
    tombstones: VecDeque<Arc<str>>,
    idle: IdleIds,
    expiry_at_ms: u64,
    eviction_at_ms: u64,
}

impl Coordinator {
    /// A coordinator without ids.
    #[must_use]
    pub const fn new(options: Options, now: Now) -> Self {
        Self {
            context: Context {
                options,
                now,
                outputs: VecDeque::new(),
                spare_producer_id: None,
                memory_bytes: 0,
                waiting_count: 0,
            },
            entries: BTreeMap::new(),
            timers: BTreeSet::new(),
            changed: BTreeSet::new(),
            tombstones: VecDeque::new(),
            idle: IdleIds::new(),
            eviction_at_ms: 0,
            expiry_at_ms: now.monotonic_ms + EXPIRY_INTERVAL_MS,
        }
    }

    /// Applies a record of the log, before [`Self::finish_loading`].
    ///
    /// # Errors
    /// The record is not understood. Nothing may be served then: it may hold a decision.
    pub fn load_record(
        &mut self,
        offset: i64,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), DecodeError> {
        let id = records::decode_key(key)?;
        let stored = value.map(records::decode_value).transpose()?;
        self.remove(&id);
        if let Some(stored) = stored {
            self.insert(Entry::new(Arc::from(&*id), stored, offset, &self.context));
        }
        Ok(())
    }

    /// The record at `offset` is lost; call it after all others. It may have been the state of any
    /// id that has no later one. Continuing from an older state could commit a part of a
    /// transaction, or the wrong one, or give an epoch out twice. So those ids need a new producer
    /// id, and the partitions abort what they have open, which no coordinator claims any more.
    pub fn load_lost_record(&mut self, offset: i64) {
        self.invalidate(|entry| entry.offset < offset);
        self.forget_idle(usize::MAX, |_, idle| idle.offset < offset);
    }

    /// Aborts all open transactions and fences their producers, because partitions may have lost or
    /// aborted a part of them. Call it after [`Self::finish_loading`].
    pub fn abort_ongoing(&mut self, now: Now) {
        let is_ongoing = |entry: &Entry| entry.stored.status == Status::Ongoing;
        // An id has one decision at a time.
        self.invalidate(|entry| is_ongoing(entry) && entry.stored.decision.is_some());
        let ongoing = self.entries.values().filter(|entry| is_ongoing(entry));
        let ongoing: Vec<_> = ongoing.map(|entry| Arc::clone(&entry.id)).collect();
        for id in ongoing {
            self.update(now, &id, |entry, context| {
                entry.decide(context, Event::Aborted, true)
            });
        }
    }

    fn invalidate(&mut self, is_outdated: impl Fn(&Entry) -> bool) {
        let outdated = self.entries.values().filter(|entry| is_outdated(entry));
        let outdated: Vec<_> = outdated
            .map(|one| (Arc::clone(&one.id), one.stored.decision.clone()))
            .collect();
        for (id, decision) in outdated {
            // Only a marker that raises the epoch cannot end a later transaction.
            let Some(decision) = decision.filter(|one| one.raises_epoch) else {
                self.remove(&id);
                self.tombstones.push_back(id);
                continue;
            };
            self.update(self.context.now, &id, |entry, context| {
                entry.stored.producer.epoch = i16::MAX;
                entry.stored.previous = None;
                entry.stored.partitions = Partitions::default();
                entry.stored.status = rules::ended(decision.is_commit);
                entry.mark_changed(context);
            });
        }
    }

    /// Starts the timeouts anew and resends outstanding markers.
    pub fn finish_loading(&mut self, now: Now) {
        let ids: Vec<_> = self.entries.keys().cloned().collect();
        for id in ids {
            self.update(now, &id, |entry, context| {
                entry.started_ms = now.monotonic_ms;
                entry.send_markers(context);
            });
        }
    }

    /// Whether the request may use up a producer id, which [`Self::handle_producer_id`] supplies.
    #[must_use]
    pub fn needs_producer_id(&self, id: &str, request: &Request) -> bool {
        let is_init = matches!(request, Request::Init { .. });
        let is_nearly_exhausted = |stored: Transaction| stored.producer.epoch >= i16::MAX - 2;
        self.context.spare_producer_id.is_none()
            && (is_init || matches!(request, Request::End { .. }))
            && self.get(id).map_or(is_init, is_nearly_exhausted)
    }

    /// Supplies an id that no producer ever had.
    pub const fn handle_producer_id(&mut self, producer_id: i64) {
        self.context.spare_producer_id = Some(producer_id);
    }

    /// Takes a request, which gets exactly one [`Output::Reply`].
    pub fn handle_request(&mut self, now: Now, token: Token, id: &str, request: Request) {
        self.context.now = now;
        match self.admit(id, request) {
            Ok(request) => self.update(now, id, |entry, context| {
                entry.handle_request(context, token, request);
            }),
            Err(error) => self.context.reply(token, Err(error), true),
        }
    }

    /// Checks a request and makes sure that its id has an entry.
    fn admit(&mut self, id: &str, request: Request) -> Result<Request, TransactionError> {
        if id.is_empty() || id.len() > ID_BYTES_MAX {
            return Err(TransactionError::InvalidId);
        }
        if self.context.waiting_count >= WAITING_REQUESTS_MAX {
            self.context.report(&id.into(), Event::Backpressure);
            return Err(TransactionError::Unavailable);
        }
        self.activate(id);
        let is_known = self.entries.contains_key(id);
        match request {
            Request::Init { timeout_ms, .. }
                if !(1..=self.context.options.timeout_max_ms).contains(&timeout_ms) =>
            {
                Err(TransactionError::InvalidTimeout)
            }
            _ if is_known => Ok(request),
            Request::Init { timeout_ms, .. } => {
                self.create(id.into())?;
                let current = None;
                Ok(Request::Init {
                    timeout_ms,
                    current,
                })
            }
            Request::Add { .. } | Request::Verify(_) | Request::End { .. } => {
                Err(TransactionError::UnknownProducer)
            }
        }
    }

    /// Adds an id whose first epoch is yet to be given out.
    fn create(&mut self, id: Arc<str>) -> Result<(), TransactionError> {
        if !self.reserve_for(&id) {
            self.context.report(&id, Event::OutOfMemory);
            return Err(TransactionError::Unavailable);
        }
        let producer_id = self.context.spare_producer_id.take();
        let stored = Transaction {
            producer: Producer {
                id: producer_id.ok_or(TransactionError::Unavailable)?,
                epoch: -1,
            },
            previous: None,
            is_v2: false,
            timeout_ms: 0,
            status: Status::Empty,
            partitions: Partitions::default(),
            decision: None,
            start_timestamp_ms: -1,
            update_timestamp_ms: -1,
        };
        self.insert(Entry::new(id, stored, -1, &self.context));
        Ok(())
    }

    /// Takes the offset at which a record was committed, or `None` if that is not known. Commits
    /// are reported in the order of the log.
    pub fn handle_appended(&mut self, now: Now, append: &AppendId, offset: Option<i64>) {
        self.update(now, &append.id, |entry, context| {
            entry.handle_appended(context, append.version, offset);
        });
    }

    /// The markers of an [`Output::Markers`] are committed in all its partitions.
    pub fn handle_markers_written(&mut self, now: Now, id: &str) {
        self.update(now, id, Entry::handle_markers_written);
    }

    /// Whether this coordinator will see to the end of a transaction that a partition has open. If
    /// none does, the partition aborts it. The answer needs a confirmation of the leadership.
    pub fn claim(&mut self, now: Now, producer: Producer, partition: &TopicPartition) -> bool {
        if let Some(id) = self.idle.id_of(producer) {
            self.activate(&id);
        }
        let has_producer = |stored: &Transaction| {
            let decided = stored.decision.as_ref().map(|one| one.producer);
            let known = [Some(stored.producer), stored.previous, decided];
            known.iter().flatten().any(|one| one.id == producer.id)
        };
        let Some(entry) = self.entries.values().find(|one| has_producer(&one.stored)) else {
            return false;
        };
        let (id, stored) = (Arc::clone(&entry.id), &entry.stored);
        let is_decided = (stored.decision.iter()).any(|one| one.ends(producer, partition));
        if !entry.is_epoch_committed() || is_decided {
            return true;
        }
        if stored.producer != producer || !stored.is_v2 {
            return stored.producer == producer && stored.partitions.contains(partition);
        }
        // An early verification whose addition was lost. The producer may still retry the batch.
        self.update(now, &id, |entry, context| {
            let _asked_again: Result<(), _> = entry.add(context, std::slice::from_ref(partition));
        });
        true
    }

    /// The monotonic time at which [`Self::handle_timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        let first = self.timers.first().map(|one| one.0);
        let expiry = (self.entries.len() + self.idle.count > 0).then_some(self.expiry_at_ms);
        first.into_iter().chain(expiry).min()
    }

    /// Does what is due. Ids expire only if there is a `clock` to trust.
    pub fn handle_timeout(&mut self, now: Now, clock: Option<&dyn ExpiryClock>) {
        while let Some((due_ms, id)) = self.timers.first().cloned()
            && due_ms <= now.monotonic_ms
        {
            self.update(now, &id, Entry::handle_timeout);
        }
        if self.expiry_at_ms <= now.monotonic_ms {
            self.expiry_at_ms = now.monotonic_ms + EXPIRY_INTERVAL_MS;
            if let Some(clock) = clock {
                self.expire(now, clock);
            }
        }
    }

    /// The next thing to do, apart from appends.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.context.outputs.pop_front()
    }

    /// The next record to append. It covers all changes of its id so far, so it pays to take all
    /// requests that are at hand first.
    pub fn poll_append(&mut self) -> Option<Append> {
        if let Some(id) = self.tombstones.pop_front() {
            let (key, id, value) = (records::encode_key(&id), None, None);
            return Some(Append { id, key, value });
        }
        let id = self.changed.pop_first()?;
        let entry = self.entries.get_mut(&id)?;
        entry.appended_version = entry.version;
        entry.appends_in_flight += 1;
        Some(Append {
            key: records::encode_key(&id),
            value: Some(records::encode_value(&entry.stored)),
            id: Some(AppendId {
                id,
                version: entry.version,
            }),
        })
    }

    /// The state of an id, which may not be committed yet.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<Transaction> {
        let active = self.entries.get(id).map(|entry| entry.stored.clone());
        active.or_else(|| Some(self.idle.get(id)?.transaction()))
    }

    /// All ids with their states.
    pub fn all(&self) -> impl Iterator<Item = (String, Transaction)> {
        let active = self
            .entries
            .iter()
            .map(|(id, one)| (id.to_string(), one.stored.clone()));
        active.chain(self.idle.rows().map(|(id, one)| (id, one.transaction())))
    }

    /// The numbers of ids that are idle, that have an open transaction, and that wait for markers.
    #[must_use]
    pub fn counts(&self) -> [usize; 3] {
        let states = || self.entries.values().map(|entry| &entry.stored);
        let idle = states().filter(|one| one.is_finished()).count();
        let ongoing = states().filter(|one| one.status == Status::Ongoing).count();
        [
            idle + self.idle.count,
            ongoing,
            self.entries.len() - idle - ongoing,
        ]
    }

    /// The memory of all ids.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        self.context.memory_bytes + self.idle.memory_bytes
    }

    /// Changes an entry, and keeps the timers and the totals in step.
    fn update(&mut self, now: Now, id: &str, change: impl FnOnce(&mut Entry, &mut Context)) {
        let (context, Some(entry)) = (&mut self.context, self.entries.get_mut(id)) else {
            return;
        };
        context.now = now;
        let (bytes, waiting_count) = (entry.memory_bytes(), entry.waiting_count());
        if let Some(due_ms) = entry.due_ms() {
            self.timers.remove(&(due_ms, Arc::clone(&entry.id)));
        }
        change(entry, context);
        context.memory_bytes = context.memory_bytes - bytes + entry.memory_bytes();
        context.waiting_count = context.waiting_count - waiting_count + entry.waiting_count();
        if let Some(due_ms) = entry.due_ms() {
            self.timers.insert((due_ms, Arc::clone(&entry.id)));
        }
        if entry.wants_append() {
            self.changed.insert(Arc::clone(&entry.id));
        }
    }

    fn insert(&mut self, entry: Entry) {
        self.limit_entries();
        self.context.memory_bytes += entry.memory_bytes();
        self.entries.insert(Arc::clone(&entry.id), Box::new(entry));
    }

    fn remove(&mut self, id: &str) {
        if let Some(entry) = self.entries.remove(id) {
            self.context.memory_bytes -= entry.memory_bytes();
            if let Some(due_ms) = entry.due_ms() {
                self.timers.remove(&(due_ms, entry.id));
            }
        } else {
            self.idle.remove(id);
        }
    }
}
