//! The publishing side of live delivery: the batches that one shard has in flight.
//!
//! A message that no live subscriber wants costs a copy of its topic, and no allocation.
//!
//! Invariants:
//! 1. [`Publisher::release`] precedes the append of a batch, which gets no message after it.
//! 2. Each batch ends with [`Publisher::close`] or [`Publisher::close_unstored`].
//! 3. A message for a transform or a schema gets its content only in `checked.rs`.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use bytes::Bytes;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::{RecordParts, StoredMessage};
use mqtt_wire::filter_set::FilterSet;
use mqtt_wire::message::Qos;

use super::batch::{Announced, Batch, BatchId, Check, Records, Shards};
use super::content::{Candidate, announcement, as_stored, fingerprint};
use super::inbox::{Complete, Inbox};
use super::{
    Announcement, Boundary, CutId, EarlierBatch, OpenCuts, Outcome, RefusedTopics, ShardId,
    SharedAnnouncement, Ticket,
};
use crate::limits::LIVE_PARTITIONS_MAX;
use crate::spares::Spares;

/// What a [`Publisher`] knows of its process.
#[derive(Clone, Copy, Debug)]
pub struct PublisherOptions {
    /// Its own shard.
    pub shard: ShardId,
    /// The shards of the node.
    pub shard_count: ShardId,
    /// Whether the node is part of a cluster.
    pub is_clustered: bool,
    /// The size up to which the caller reuses the buffer of an encoded batch.
    pub reused_bytes_max: usize,
}

/// The settings and the state of the node when a message is announced.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Live delivery is on. It is read only for a batch that is [`Check::Unobserved`].
    pub is_enabled: bool,
    /// The shard keeps its batches until the disk has space.
    pub is_disk_full: bool,
    /// A larger payload comes from the log.
    pub payload_bytes_max: usize,
    /// See [`Batch::bytes_max`].
    pub batch_bytes_max: usize,
}

/// The result of a batch's append.
#[derive(Clone, Copy, Debug)]
pub enum Appended {
    /// It is committed, from this offset on.
    At(i64),
    /// It was acknowledged without being stored.
    Discarded,
    /// The append has failed.
    Failed {
        /// Its publishers will try again.
        is_temporary: bool,
        /// It may be committed nevertheless.
        is_unknown: bool,
    },
}

/// The batches of one shard. `M` is the form in which subscribers send a message.
pub struct Publisher<M> {
    pub(super) options: PublisherOptions,
    pub(super) batches: BTreeMap<BatchId, Batch<M>>,
    opened_count: i64,
    /// After the last batch that each partition has stored.
    end_offsets: BTreeMap<PartitionName, i64>,
    refused: RefusedTopics,
    /// Of the shards that have had a subscriber.
    inboxes: BTreeMap<ShardId, Arc<Inbox<M>>>,
    /// One of those has taken announcements.
    has_had_listener: bool,
    cuts: OpenCuts,
    unreleased: BTreeMap<ShardId, Vec<SharedAnnouncement<M>>>,
    spare_topics: Spares<String>,
    spare_records: Spares<Vec<u8>>,
    /// When a batch was last stored whose acceptance was awaited and not reported.
    pub(super) unreported_ms: Option<u64>,
    /// The shards that want the message at hand.
    pub(super) targets: Vec<ShardId>,
    /// The unreleased announcement for which these were found. A burst shares its names.
    previous: Option<SharedAnnouncement<M>>,
}

impl<M: From<StoredMessage>> Announced<M> {
    pub(super) fn set_content(
        &mut self,
        message: &Announcement<Arc<M>>,
        stored: StoredMessage,
        is_clustered: bool,
    ) {
        if is_clustered {
            self.fingerprints.push(fingerprint(&stored));
        }
        message.content.get_or_init(|| Arc::new(M::from(stored)));
    }
}

impl<M: From<StoredMessage>> Publisher<M> {
    /// A publisher without batches or listeners.
    #[must_use]
    pub fn new(options: PublisherOptions) -> Self {
        Self {
            options,
            batches: BTreeMap::new(),
            opened_count: 0,
            end_offsets: BTreeMap::new(),
            refused: RefusedTopics::default(),
            inboxes: BTreeMap::new(),
            has_had_listener: false,
            cuts: OpenCuts::default(),
            unreleased: BTreeMap::new(),
            spare_topics: Spares::default(),
            spare_records: Spares::default(),
            unreported_ms: None,
            targets: Vec::new(),
            previous: None,
        }
    }

    /// Begins a batch. `is_checked` if a transform or a schema has to accept it.
    pub fn open(&mut self, name: PartitionName, is_checked: bool, last_cut: CutId) -> BatchId {
        self.opened_count += 1;
        let first_of_round = self.opened_count * i64::from(self.options.shard_count);
        let id = BatchId(first_of_round + i64::from(self.options.shard));
        let batch = Batch {
            name,
            offset_min: self.end_offsets.get(&name).copied().unwrap_or_default(),
            check: if is_checked {
                Check::Unobserved
            } else {
                Check::Passed
            },
            last_cut,
            unchecked_retained: None,
            has_retried: false,
            records: None,
            bytes_max: OnceCell::new(),
            topics: self.spare_topics.take().unwrap_or_default(),
            count: 0,
            announced: None,
        };
        self.batches.insert(id, batch);
        id
    }

    /// The batches in flight, the oldest first.
    pub const fn batches(&self) -> &BTreeMap<BatchId, Batch<M>> {
        &self.batches
    }

    /// A batch in flight.
    pub fn batch_mut(&mut self, id: BatchId) -> Option<&mut Batch<M>> {
        self.batches.get_mut(&id)
    }

    /// Whether the caller has to find the shards that want a message, before it adds it.
    pub fn needs_targets(&mut self, record: &RecordParts<'_>) -> bool {
        self.previous.take_if(|previous| {
            *previous.topic != *record.message.topic || *previous.publisher != *record.client_id
        });
        self.previous.is_none() && self.has_had_listener
    }

    /// Begins the list of the shards that want the next message.
    pub fn reset_targets(&mut self, is_wanted_here: bool) {
        self.targets.clear();
        self.previous = None;
        if is_wanted_here {
            self.targets.push(self.options.shard);
        }
    }

    /// Another shard has a filter for the next message. It gets it if it takes announcements.
    pub fn add_target(&mut self, other: ShardId) {
        let inbox = self.inboxes.get(&other);
        if inbox.is_some_and(|inbox| inbox.has_listeners()) && !self.targets.contains(&other) {
            self.targets.push(other);
        }
    }

    /// Adds a message. Returns its batch if the caller has to go on with [`Self::announce`].
    pub fn add(&mut self, id: BatchId, candidate: &Candidate<'_>) -> Option<&Batch<M>> {
        let Some(batch) = self.batches.get_mut(&id) else {
            debug_assert!(false, "a batch is open until it has its result");
            return None;
        };
        batch.count += 1;
        batch.add_topic(candidate.record.message.topic);
        batch.has_retried |= candidate.is_retried;
        // A transform may give it a topic that has subscribers.
        let may_be_renamed = batch.check == Check::Unobserved && self.has_had_listener;
        (may_be_renamed || !self.targets.is_empty()).then_some(batch)
    }

    /// Announces the message that was added last, with its content if it may precede its commit.
    pub fn announce(&mut self, id: BatchId, candidate: &Candidate<'_>, conditions: Conditions) {
        let record = candidate.record;
        let previous = self.previous.take();
        let Some(batch) = self.batches.get_mut(&id) else {
            return;
        };
        let may_repeat =
            candidate.is_retried && self.refused.contains(batch.name, record.message.topic);
        let may_be_live = !may_repeat
            && record.message.qos != Qos::ExactlyOnce
            && record.message.payload.len() <= conditions.payload_bytes_max
            && candidate.batch_bytes <= conditions.batch_bytes_max;
        if batch.check == Check::Unobserved
            && self.has_had_listener
            && conditions.is_enabled
            && may_be_live
        {
            batch.check = Check::Awaited;
        }
        if self.targets.is_empty() {
            return;
        }
        let index = batch.count - 1;
        let is_checked = batch.check != Check::Passed;
        let content = may_be_live
            .then(|| as_stored(record, previous.as_deref()))
            .flatten();
        let announced = batch.announce(id, &self.targets);
        let message = Arc::new(announcement(
            candidate,
            (&announced.ticket, index),
            content.as_ref(),
        ));
        match content {
            Some(_) if is_checked => announced.unaccepted = Some(Arc::clone(&message)),
            Some(stored) => announced.set_content(&message, stored, self.options.is_clustered),
            None => announced.withheld.push(Arc::clone(&message)),
        }
        if !candidate.is_retried && conditions.is_disk_full {
            self.mark_predecessors(&message);
        }
        self.queue(&message);
        self.previous = Some(message);
    }

    /// Marks the batches for which subscribers hold this QoS 0 message back.
    fn mark_predecessors(&mut self, message: &Announcement<Arc<M>>) {
        let precedes = |earlier: &SharedAnnouncement<M>| {
            earlier.topic == message.topic
                && (message.is_retained || earlier.publisher == message.publisher)
        };
        for batch in self.batches.values_mut() {
            if let Some(announced) = &mut batch.announced {
                announced.delays_qos_0 |= announced.withheld.iter().any(precedes);
            }
        }
    }

    /// Queues an announcement for [`Self::release`].
    pub(super) fn queue(&mut self, message: &SharedAnnouncement<M>) {
        for target in &self.targets {
            let messages = self.unreleased.entry(*target).or_default();
            messages.push(Arc::clone(message));
        }
    }

    /// Passes the announcements of all batches to their inboxes. Returns whether `own_inbox` is
    /// among them, and the other shards that have to be woken.
    pub fn release(&mut self, own_inbox: &Inbox<M>) -> (bool, Vec<ShardId>) {
        let mut has_own = false;
        self.previous = None;
        let complete = (self.unreleased.len() > 1).then(Complete::default);
        let mut sleeping = Vec::new();
        while let Some((target, messages)) = self.unreleased.pop_first() {
            if target == self.options.shard {
                own_inbox.push(messages, None);
                has_own = true;
            } else if let Some(inbox) = self.inboxes.get(&target)
                && inbox.push(messages, complete.clone())
            {
                sleeping.push(target);
            }
        }
        if let Some(complete) = complete {
            complete.get_or_init(|| ());
        }
        (has_own, sleeping)
    }

    /// Whether a replay or a full disk may need the records of a batch.
    pub fn needs_records(&self, id: BatchId, is_stalled: bool) -> bool {
        self.batches.get(&id).is_some_and(|batch| {
            let is_needed = self.has_had_listener || batch.has_retried || is_stalled;
            is_needed && batch.check == Check::Passed
        })
    }

    /// Keeps the records of a batch. The memory that its messages have reserved covers that.
    pub fn keep_records(&mut self, id: BatchId, bytes: &Bytes) {
        let Some(batch) = self.batches.get_mut(&id) else {
            return;
        };
        if bytes.len() > self.options.reused_bytes_max {
            batch.records = Some(Records::Shared(bytes.clone()));
            return;
        }
        let mut copy = self.spare_records.take().unwrap_or_default();
        copy.clear();
        copy.extend_from_slice(bytes);
        batch.records = Some(Records::Copied(copy));
    }

    /// What [`Self::keep_records`] has kept.
    pub fn records(&self, id: BatchId) -> Option<Bytes> {
        self.batches.get(&id)?.records()
    }

    /// Whether subscribers hold a QoS 0 message back until this batch has ended.
    pub fn delays_qos_0(&self, id: BatchId) -> bool {
        let batch = self.batches.get(&id);
        let announced = batch.and_then(|batch| batch.announced.as_ref());
        announced.is_some_and(|announced| announced.delays_qos_0)
    }

    /// A batch has its result. The messages with the ascending indexes `withdrawn` were not in it.
    /// Returns the shards that know of it. `now_ms` is read only if it [`Self::is_awaited`].
    pub fn close(
        &mut self,
        now_ms: u64,
        id: BatchId,
        result: Appended,
        withdrawn: Vec<u32>,
    ) -> Option<Shards> {
        let batch = self.batches.get(&id)?;
        let name = batch.name;
        let preceding_cuts = self.cuts.preceding(batch.last_cut, batch.topics());
        if let Appended::Failed { is_temporary, .. } = result
            && batch.has_retried
            && (is_temporary || !withdrawn.is_empty())
        {
            self.refused.insert(name, batch.topics());
        }
        let batch = self.remove(id)?;
        if self.end_offsets.len() >= LIVE_PARTITIONS_MAX {
            self.end_offsets.clear();
        }
        let count = i64::from(batch.count) - i64::try_from(withdrawn.len()).unwrap_or(0);
        let mut outcome = Outcome::Absent;
        if let Appended::At(base_offset) = result {
            let offsets = base_offset..base_offset + count;
            self.end_offsets.insert(name, offsets.end);
            self.refused.handle_stored(name);
            self.cuts.handle_stored(&preceding_cuts, name, base_offset);
            outcome = Outcome::Stored { offsets, withdrawn };
        }
        if batch.check == Check::Awaited && outcome != Outcome::Absent {
            self.unreported_ms = Some(now_ms);
        }
        let announced = batch.announced?;
        if let Appended::Failed { is_unknown, .. } = result
            && is_unknown
            && !announced.fingerprints.is_empty()
        {
            outcome = Outcome::Unknown(announced.fingerprints);
        }
        announced.ticket.resolve(outcome);
        Some(announced.shards)
    }

    /// Ends a batch that was not meant for the log. Returns the shards that know of it.
    pub fn close_unstored(&mut self, id: BatchId) -> Option<Shards> {
        let announced = self.remove(id)?.announced?;
        announced.ticket.resolve(Outcome::Absent);
        Some(announced.shards)
    }

    fn remove(&mut self, id: BatchId) -> Option<Batch<M>> {
        let mut batch = self.batches.remove(&id)?;
        let mut topics = std::mem::take(&mut batch.topics);
        topics.clear();
        let heap_bytes = topics.capacity();
        self.spare_topics.keep(topics, heap_bytes);
        if let Some(Records::Copied(bytes)) = batch.records.take() {
            let heap_bytes = bytes.capacity();
            self.spare_records.keep(bytes, heap_bytes);
        }
        Some(batch)
    }

    /// Those of `shards` whose subscribers wait for a batch. The fence pairs with theirs.
    pub fn waiting_shards(&self, shards: Shards) -> impl Iterator<Item = ShardId> {
        fence(Ordering::SeqCst);
        let is_waiting = |shard: &ShardId| {
            self.inboxes
                .get(shard)
                .is_some_and(|inbox| inbox.has_waiters())
        };
        shards.into_iter().filter(is_waiting)
    }

    /// Whether a batch is in flight for a partition whose last append has failed.
    pub fn has_failing_batch(&self) -> bool {
        let is_failing = |batch: &Batch<M>| self.refused.is_failing(batch.name);
        self.batches.values().any(is_failing)
    }

    /// Messages were taken out of a refused batch, and their publishers will send them again.
    pub fn handle_refused(&mut self, id: BatchId) {
        if let Some(batch) = self.batches.get(&id) {
            self.refused.insert(batch.name, batch.topics());
        }
    }

    /// The next message of this topic is no retry.
    pub fn forget_refused(&mut self, topic: &str) {
        self.refused.remove(topic);
    }

    /// Whether any shard takes announcements.
    pub fn has_listeners(&self) -> bool {
        self.inboxes.values().any(|inbox| inbox.has_listeners())
    }

    /// A shard has a new subscriber, or new filters.
    pub fn add_inbox(&mut self, listener: ShardId, inbox: &Arc<Inbox<M>>, is_listening: bool) {
        self.inboxes.insert(listener, Arc::clone(inbox));
        self.has_had_listener |= is_listening;
        self.previous = None;
    }

    /// Lets a shard know the batches in flight that have a message for these filters.
    pub fn announce_matching(
        &mut self,
        listener: ShardId,
        filters: &FilterSet,
    ) -> Vec<Arc<Ticket>> {
        let mut tickets = Vec::new();
        for (id, batch) in &mut self.batches {
            if batch.matches(filters) {
                tickets.push(Arc::clone(&batch.announce(*id, &[listener]).ticket));
            }
        }
        tickets
    }

    /// See [`OpenCuts::open`]. `set` holds the same filters.
    pub fn open_cut(
        &mut self,
        cut: CutId,
        listener: ShardId,
        filters: Arc<[Arc<str>]>,
        set: &FilterSet,
    ) {
        let mut earlier = Vec::new();
        for (id, batch) in &mut self.batches {
            if batch.matches(set) {
                let ticket = Arc::clone(&batch.announce(*id, &[listener]).ticket);
                let topics = batch.final_topics();
                earlier.push(EarlierBatch { ticket, topics });
            }
        }
        self.cuts.open(cut, filters, earlier);
    }

    /// See [`OpenCuts::close`].
    pub fn close_cut(&mut self, cut: CutId, next: &[CutId], listener: ShardId) -> Boundary {
        let mut later = Vec::new();
        let newest_first = self.batches.iter_mut().rev();
        for (id, batch) in newest_first.take_while(|(_, batch)| batch.last_cut >= cut) {
            let preceding = self.cuts.preceding(batch.last_cut, batch.topics());
            if preceding
                .iter()
                .any(|other| *other == cut || next.contains(other))
            {
                later.push(Arc::clone(&batch.announce(*id, &[listener]).ticket));
            }
        }
        let mut boundary = self.cuts.close(cut, next);
        boundary.later = later;
        boundary
    }
}
