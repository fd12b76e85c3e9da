//! Messages of a partition for those who are served from the log.
//!
//! What it is        one read of committed batches, decoded once for the router and for the
//!                   subscribers that need it shortly after.
//! What it is not    the choice of who gets what.
//! Invariants        1. memory comes from `mqtt_reads` before anything is read, and stays
//!                      reserved as long as the messages are kept for others. 2. at most
//!                      [`MQTT_SHARED_READS_MAX`] reads are kept. 3. a large payload is held only
//!                      by these reads, which are evicted by size: subscribers get a [`Tail`].

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_node_base::limits::{MQTT_FETCH_BYTES, MQTT_SHARED_READS_MAX};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use kafka_lite::producer::batch_headers;
use kafka_lite::record_batch::{BatchHeader, Record};
use mqtt::limits::{MATCHED_DENSE_RECORDS, STREAMED_PAYLOAD_BYTES};
use mqtt::retained::PassRead;
use mqtt::routing::{Pending, Selection};
use mqtt_mapping::history::History;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;

use crate::base::limits::{
    MQTT_DECODED_BYTES_MAX, MQTT_DENSE_MESSAGES_MIN, MQTT_EMPTY_READ_PAUSE, MQTT_HELD_BYTES_MAX,
    MQTT_RETAINED_BATCH_BYTES, MQTT_SELECTIONS_BYTES_MAX, MQTT_SELECTIONS_MAX,
    MQTT_SPARSE_READ_BYTES,
};
use crate::base::partitions::{PartitionRef, locate, name_of};
use crate::base::refusals;
use crate::log::fetch::{DOWNLOADING, Fetched, Unreadable, fetch, for_each_record_of};
use crate::log::{LogState, rules};

/// A message as it is held for subscribers.
#[derive(Clone)]
pub struct Deliverable {
    /// With a [tail](Self::tail) its payload is empty.
    pub stored: StoredMessage,
    /// Where its payload can be read again; `None` if it has not come from the log.
    pub in_log: Option<Tail>,
}

impl Deliverable {
    /// Its payload, if that is so large that it stays in the log.
    #[inline]
    pub fn tail(&self) -> Option<Tail> {
        self.in_log
            .filter(|tail| tail.bytes > STREAMED_PAYLOAD_BYTES)
    }

    /// The size of its payload, wherever that is.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        self.in_log
            .map_or(self.stored.message.payload.len(), |tail| tail.bytes)
    }
}

impl From<StoredMessage> for Deliverable {
    fn from(stored: StoredMessage) -> Self {
        Self {
            stored,
            in_log: None,
        }
    }
}

/// A payload in the log.
#[derive(Clone, Copy)]
pub struct Tail {
    pub(crate) place: PartitionRef,
    pub(crate) offset: i64,
    /// Its size.
    pub bytes: usize,
}

/// The offsets that a read has found missing.
#[derive(Clone)]
pub struct Gone {
    /// The offsets below it are deleted.
    pub log_start_offset: i64,
    /// To corruption.
    pub lost: Vec<Range<i64>>,
}

impl Gone {
    /// What a fetch has found missing.
    pub fn of(fetched: &Fetched) -> Self {
        let lost = batch_headers(&fetched.pieces).filter(BatchHeader::is_placeholder);
        Self {
            log_start_offset: fetched.log_start_offset,
            lost: lost.map(|one| one.base_offset..one.next_offset()).collect(),
        }
    }
}

/// A message and its offset.
pub type Read = (i64, Arc<Deliverable>);

/// Reads of one shard that others may want as well.
#[derive(Default)]
pub struct SharedReads {
    reads: RefCell<VecDeque<Rc<SharedRead>>>,
    /// Reads of other shards, with the messages that the present subscribers match.
    selections: RefCell<VecDeque<(PartitionName, Rc<Reserved>)>>,
    selected_bytes: Cell<usize>,
    /// The offsets of the last read that had only one subscriber's messages.
    last_private: Cell<Option<(PartitionRef, i64, i64)>>,
    count: Cell<u64>,
}

/// One read; others wait for it while it is under way.
struct SharedRead {
    place: PartitionRef,
    from: i64,
    found: OnceCell<Result<Rc<Reserved>, Unreadable>>,
    done: Notify,
}

/// The messages of one read.
pub struct Messages {
    /// In the order of their offsets.
    messages: Vec<Read>,
    /// The payloads of those with a tail, by offset.
    payloads: Vec<(i64, Bytes)>,
    /// The offset at which the read began.
    pub start: i64,
    /// The offset after the last record that was decoded.
    pub end: i64,
    /// Of the partition, at the read.
    pub high_watermark: i64,
    /// The size of the batches that were read.
    pub log_bytes: usize,
    /// The offsets that were missing.
    pub gone: Gone,
    /// Its topic holds desired state, so a later record may have replaced a message.
    pub is_desired: bool,
    /// Messages outside a [`Selection`] were left out, so the read must not be shared.
    pub is_partial: bool,
}

/// A read with the memory that this shard has reserved for it.
pub struct Reserved {
    read: Messages,
    _memory: Option<Reservation>,
}

impl Reserved {
    /// Another shard's read, which that shard and the cache of selections bound.
    pub fn selection(read: Messages) -> Self {
        Self {
            read,
            _memory: None,
        }
    }
}

impl Deref for Reserved {
    type Target = Messages;

    fn deref(&self) -> &Messages {
        &self.read
    }
}

impl Messages {
    /// The read from `start` on with only these messages, and without large payloads.
    pub fn selection(&self, start: i64, messages: Vec<Read>) -> Self {
        Self {
            log_bytes: self.log_bytes,
            messages,
            payloads: Vec::new(),
            start,
            gone: self.gone.clone(),
            ..*self
        }
    }

    /// Its memory without large payloads, roughly.
    pub fn size_bytes(&self) -> usize {
        let sizes = self.messages.iter().map(|(_, one)| one.stored.size_bytes());
        size_of::<Self>() + sizes.sum::<usize>()
    }

    /// Whether the read is empty because its records are being downloaded.
    pub const fn is_downloading(&self) -> bool {
        self.high_watermark == DOWNLOADING
    }

    /// Whether the read covers an offset.
    pub fn holds(&self, offset: i64) -> bool {
        (self.start..self.end).contains(&offset)
    }

    /// The messages at these offsets.
    pub fn range(&self, offsets: Range<i64>) -> &[Read] {
        let index = |bound| self.messages.partition_point(|(offset, _)| *offset < bound);
        let found = self.messages.get(index(offsets.start)..index(offsets.end));
        found.unwrap_or_default()
    }
}

/// Messages that are wanted.
pub struct Wanted {
    /// In the order of their offsets.
    pub messages: Vec<Read>,
    /// There are no others below this offset.
    pub end: i64,
    /// Up to this offset (exclusive) messages were made, and are kept for a short while.
    pub decoded_end: i64,
}

impl SharedReads {
    /// Batches that were made into messages.
    pub fn count(&self) -> u64 {
        self.count.get()
    }

    /// New rules may make messages of records that were none.
    pub fn clear(&self) {
        self.reads.take();
        self.selections.take();
        self.selected_bytes.set(0);
    }

    /// Keeps another shard's read for subscribers that cannot take its messages at once.
    pub fn keep_selection(&self, name: PartitionName, read: &Rc<Reserved>) {
        let (mut all, mut bytes) = (self.selections.borrow_mut(), self.selected_bytes.get());
        while (all.len() >= MQTT_SELECTIONS_MAX || bytes > MQTT_SELECTIONS_BYTES_MAX)
            && let Some((_, oldest)) = all.pop_front()
        {
            bytes -= oldest.size_bytes();
        }
        all.push_back((name, Rc::clone(read)));
        self.selected_bytes.set(bytes + read.size_bytes());
    }

    /// A partition has a subscriber whose messages the selections may lack.
    pub fn forget_selections(&self, name: PartitionName) {
        self.selections.borrow_mut().retain(|(other, read)| {
            if *other == name {
                self.selected_bytes
                    .update(|bytes| bytes - read.size_bytes());
            }
            *other != name
        });
    }

    fn find_selection(&self, name: PartitionName, from: i64) -> Option<Rc<Reserved>> {
        let all = self.selections.borrow();
        let found = all
            .iter()
            .rfind(|(other, read)| *other == name && read.holds(from));
        found.map(|(_, read)| Rc::clone(read))
    }

    /// A read at this offset, or one that is there and holds it.
    fn find(&self, place: PartitionRef, from: i64) -> Option<Rc<SharedRead>> {
        let reads = self.reads.borrow();
        let mut found = reads
            .iter()
            .filter(|one| one.place == place && (one.from == from || one.holds(from)));
        found.next().cloned()
    }

    /// Whether another subscriber has just read this offset for itself. More are likely to follow,
    /// so one read for all of them costs less.
    fn is_in_demand(&self, place: PartitionRef, offset: i64) -> bool {
        let last = self.last_private.get();
        last.is_some_and(|(other, start, end)| other == place && (start..end).contains(&offset))
    }

    fn add(&self, read: &Rc<SharedRead>) {
        let mut reads = self.reads.borrow_mut();
        if reads.len() >= MQTT_SHARED_READS_MAX {
            reads.pop_front();
        }
        reads.push_back(Rc::clone(read));
    }

    /// Evicts the oldest reads until large payloads fit `limit_bytes`, or one read is left.
    fn evict_payloads(&self, limit_bytes: u64) {
        let limit_bytes = usize::try_from(limit_bytes).unwrap_or(usize::MAX);
        let mut reads = self.reads.borrow_mut();
        let mut total_bytes: usize = reads.iter().map(|read| read.payload_bytes()).sum();
        reads.retain(|read| {
            let bytes = read.payload_bytes();
            let is_evicted = bytes > 0 && total_bytes > limit_bytes.max(bytes);
            total_bytes -= usize::from(is_evicted) * bytes;
            !is_evicted
        });
    }

    fn remove(&self, read: &Rc<SharedRead>) {
        let mut reads = self.reads.borrow_mut();
        reads.retain(|other| !Rc::ptr_eq(other, read));
    }
}

/// The first pending messages of a subscriber that `is_wanted` accepts, as many as it may hold.
/// `None` while they are being downloaded. `selection` has its pending records if they are sparse.
///
/// # Errors
/// The partition cannot be read now.
pub async fn read_wanted(
    shard: &Rc<Shard>,
    place: PartitionRef,
    (pending, selection): (&Pending, Option<Selection>),
    is_wanted: impl Fn(i64, &StoredMessage) -> bool,
) -> Result<Option<Wanted>, Unreadable> {
    let bytes_max = match pending.is_dense {
        true => MQTT_FETCH_BYTES,
        false => MQTT_SPARSE_READ_BYTES,
    };
    let from = pending.offsets.start;
    let reads = &LogState::of(shard).reads;
    let selection = selection.filter(|_| !reads.is_in_demand(place, from));
    let all = match (reads.find_selection(name_of(place), from), selection) {
        (Some(of_other_shard), _) => of_other_shard,
        (None, Some(selection)) => {
            let likely_end = from.saturating_add(MATCHED_DENSE_RECORDS);
            reads.last_private.set(Some((place, from, likely_end)));
            let read = Box::pin(read_needed(shard, place, from, bytes_max, selection)).await?;
            reads.last_private.set(Some((place, from, read.end)));
            read
        }
        (None, None) => read_all(shard, place, from, bytes_max).await?,
    };
    if all.is_downloading() {
        return Ok(None);
    }
    let mut wanted = Wanted {
        messages: Vec::new(),
        end: all.end.min(pending.offsets.end),
        decoded_end: all.end,
    };
    let (mut bytes, mut examined) = (0, 1);
    for (offset, message) in all.range(from..wanted.end) {
        examined += 1;
        if !is_wanted(*offset, &message.stored) {
            continue;
        }
        bytes += message.stored.size_bytes();
        if !wanted.messages.is_empty() && bytes > MQTT_HELD_BYTES_MAX {
            // What a slow client waits for is in the log.
            wanted.end = *offset;
            break;
        }
        wanted.messages.push((*offset, Arc::clone(message)));
    }
    drop(all);
    if wanted.end <= from {
        task::sleep(MQTT_EMPTY_READ_PAUSE).await;
    }
    let pace = &shard.budgets().deliveries;
    pace.admit(shard.yield_now(), examined).await;
    Ok(Some(wanted))
}

/// All messages of about `bytes_max` from an offset on, or a cached read that holds the offset.
///
/// # Errors
/// The partition cannot be read now.
pub async fn read_all(
    shard: &Rc<Shard>,
    place: PartitionRef,
    from: i64,
    bytes_max: usize,
) -> Result<Rc<Reserved>, Unreadable> {
    let log = Rc::clone(LogState::of(shard));
    let known = log.reads.find(place, from);
    if let Some(read) = known {
        return read.wait().await;
    }
    let read = Rc::new(SharedRead {
        place,
        from,
        found: OnceCell::new(),
        done: Notify::default(),
    });
    log.reads.add(&read);
    let request = Request {
        place,
        from,
        bytes_max,
        scope: Scope::All,
    };
    // Boxed, so that its state takes no memory in the thousands of subscribers that share it.
    let found = Box::pin(fetch_all(shard, request)).await;
    // What is empty or unreadable now may be different when the next one comes.
    let is_kept = found.as_ref().is_ok_and(|found| found.end > from);
    if !is_kept {
        log.reads.remove(&read);
    }
    let _first: Result<(), _> = read.found.set(found.clone());
    log.reads
        .evict_payloads(shard.budgets().plan.responses_bytes);
    read.done.notify();
    found
}

/// As [`read_all`], but the result may lack the messages outside `selection`.
///
/// # Errors
/// The partition cannot be read now.
pub async fn read_needed(
    shard: &Rc<Shard>,
    place: PartitionRef,
    from: i64,
    bytes_max: usize,
    selection: Selection,
) -> Result<Rc<Reserved>, Unreadable> {
    let reads = &LogState::of(shard).reads;
    if let Some(read) = reads.find(place, from) {
        return read.wait().await;
    }
    let request = Request {
        place,
        from,
        bytes_max,
        scope: Scope::Needed(selection),
    };
    let found = Box::pin(fetch_all(shard, request)).await?;
    if !found.is_partial && found.end > from {
        reads.add(&Rc::new(SharedRead {
            place,
            from,
            found: OnceCell::from(Ok(Rc::clone(&found))),
            done: Notify::default(),
        }));
        reads.evict_payloads(shard.budgets().plan.responses_bytes);
    }
    Ok(found)
}

impl SharedRead {
    fn payload_bytes(&self) -> usize {
        let found = self.found.get().and_then(|found| found.as_ref().ok());
        let payloads = found.into_iter().flat_map(|found| &found.payloads);
        payloads.map(|(_, payload)| payload.len()).sum()
    }

    fn holds(&self, offset: i64) -> bool {
        let found = self.found.get().and_then(|found| found.as_ref().ok());
        found.is_some_and(|found| found.holds(offset))
    }

    async fn wait(&self) -> Result<Rc<Reserved>, Unreadable> {
        loop {
            if let Some(found) = self.found.get() {
                return found.clone();
            }
            self.done.wait().await;
        }
    }
}

/// What one read is for.
struct Request {
    place: PartitionRef,
    from: i64,
    bytes_max: usize,
    scope: Scope,
}

/// The records that are made into messages.
enum Scope {
    All,
    /// Those at these rising offsets.
    Offsets(Arc<[i64]>),
    /// At least these.
    Needed(Selection),
}

async fn fetch_all(shard: &Rc<Shard>, request: Request) -> Result<Rc<Reserved>, Unreadable> {
    let place = request.place;
    let bytes = u64::try_from(MQTT_FETCH_BYTES).unwrap_or(u64::MAX);
    let memory = shard.budgets().mqtt_reads.reserve(bytes).await;
    // Counted twice, since a batch of MQTT messages may be larger than a usual first batch.
    let _first_batch = shard.budgets().reserve_first_batch(bytes, 2).await;
    let fetched = fetch(shard, place, request.from, request.bytes_max).await?;
    rules::settled(shard).await;
    let gone = Gone::of(&fetched);
    (LogState::of(shard).report_gone)(shard, name_of(place), &gone);
    let log = LogState::of(shard);
    // A new topic may not have reached this shard's catalog, and its records must not be skipped.
    let topic = topic_of(shard, place).ok_or(Unreadable)?;
    let history = rules::history(shard);
    // Only decompression counts, so that MQTT's own batches never wait for the compute thread.
    let work_bytes = batch_headers(&fetched.pieces)
        .map(|header| header.estimated_record_bytes() - header.size_bytes)
        .sum();
    let decode = move || decode_all(fetched, &history, &topic.name, &request);
    let read = shard.helper().compute(work_bytes, decode).await;
    log.reads.count.set(log.reads.count.get() + 1);
    Ok(Rc::new(Reserved {
        read,
        _memory: Some(memory),
    }))
}

fn decode_all(fetched: Fetched, history: &History, name: &str, request: &Request) -> Messages {
    let Request {
        place,
        from,
        bytes_max,
        ..
    } = *request;
    let gone = Gone::of(&fetched);
    let decoder = rules::decoder(history, name, name_of(place));
    let (mut messages, mut decoded_bytes, mut rest) = (Vec::new(), 0, None);
    let (mut payloads, mut is_partial) = (Vec::new(), false);
    // The first batch comes whole, and a small read should not decode all of a large one.
    let decoded_bytes_max = match request.scope {
        Scope::Offsets(_) => MQTT_DECODED_BYTES_MAX,
        Scope::All | Scope::Needed(_) => MQTT_DECODED_BYTES_MAX.min(bytes_max * 32),
    };
    // The log may start within the first batch.
    let first_offset = from.max(fetched.log_start_offset);
    let decode = |batch: &BatchHeader, record: &Record<'_>| {
        if let Scope::Offsets(offsets) = &request.scope
            && offsets.binary_search(&record.offset).is_err()
        {
            return;
        }
        if decoded_bytes >= decoded_bytes_max {
            rest.get_or_insert(record.offset);
            return;
        }
        if let Scope::Needed(selection) = &request.scope
            && (is_partial || messages.len() < MQTT_DENSE_MESSAGES_MIN)
            && !selection.contains(record.offset, || decoder.borrowed_topic(batch, record))
        {
            is_partial = true;
            return;
        }
        let decoded = decoder.message(batch, record).inspect_err(|error| {
            let offset = record.offset;
            refusals::UNDELIVERABLE.reached(format_args!("topic {name} offset {offset}: {error}"));
        });
        let Ok(Some(mut stored)) = decoded else {
            return;
        };
        share_names(&mut stored, messages.last());
        decoded_bytes += stored.size_bytes();
        let (offset, bytes) = (record.offset, stored.message.payload.len());
        let in_log = Some(Tail {
            place,
            offset,
            bytes,
        });
        if bytes > STREAMED_PAYLOAD_BYTES {
            payloads.push((offset, std::mem::take(&mut stored.message.payload)));
        }
        messages.push((offset, Arc::new(Deliverable { stored, in_log })));
    };
    let log_bytes = fetched.pieces.iter().map(Bytes::len).sum();
    let behind = for_each_record_of(fetched.pieces, first_offset, |_| true, decode);
    Messages {
        messages,
        payloads,
        log_bytes,
        start: from,
        end: rest.unwrap_or(behind).max(fetched.log_start_offset),
        high_watermark: fetched.high_watermark,
        gone,
        is_desired: history.rules().outgoing.retains(name),
        is_partial,
    }
}

/// Lets the messages of a burst share their names, which halves the allocations that a read holds.
fn share_names(stored: &mut StoredMessage, previous: Option<&Read>) {
    if let Some((_, previous)) = previous
        && previous.stored.message.topic == stored.message.topic
        && previous.stored.client_id == stored.client_id
    {
        stored.message.topic = Arc::clone(&previous.stored.message.topic);
        stored.client_id.clone_from(&previous.stored.client_id);
    }
}

/// The message at an offset; `None` when the log has none there any more.
///
/// # Errors
/// The partition cannot be read now.
pub async fn read_one(
    shard: &Rc<Shard>,
    place: PartitionRef,
    offset: i64,
) -> Result<Option<Arc<Deliverable>>, Unreadable> {
    let found = read_all(shard, place, offset, MQTT_RETAINED_BATCH_BYTES).await?;
    if found.is_downloading() {
        return Err(Unreadable);
    }
    let found = found.range(offset..offset + 1).first();
    Ok(found.map(|(_, message)| Arc::clone(message)))
}

/// The next messages at these rising offsets. The read is not shared.
pub(crate) async fn read_selected(
    shard: &Rc<Shard>,
    place: PartitionRef,
    offsets: &Arc<[i64]>,
    read: PassRead,
) -> Result<Rc<Reserved>, Unreadable> {
    let bytes_max = match read {
        PassRead::Single(_) => MQTT_SPARSE_READ_BYTES,
        PassRead::Continued(_) => MQTT_FETCH_BYTES,
    };
    let request = Request {
        place,
        from: read.offset(),
        bytes_max,
        scope: Scope::Offsets(Arc::clone(offsets)),
    };
    let found = Box::pin(fetch_all(shard, request)).await?;
    match found.is_downloading() {
        true => Err(Unreadable),
        false => Ok(found),
    }
}

/// As [`read_all`], but waits a few seconds for the bucket.
///
/// # Errors
/// The partition cannot be read now.
pub async fn read_downloaded(
    shard: &Rc<Shard>,
    place: PartitionRef,
    from: i64,
) -> Result<Rc<Reserved>, Unreadable> {
    let mut pause = DownloadPause::default();
    while !pause.is_exhausted() {
        let found = read_all(shard, place, from, MQTT_FETCH_BYTES).await?;
        if !found.is_downloading() {
            return Ok(found);
        }
        drop(found);
        pause.wait().await;
    }
    Err(Unreadable)
}

/// The whole payload; `None` if it cannot be read. Holding it across a wait needs a budget.
pub async fn read_tail(shard: &Rc<Shard>, tail: Tail) -> Option<Bytes> {
    let found = read_downloaded(shard, tail.place, tail.offset).await.ok()?;
    let (_, message) = found.range(tail.offset..tail.offset + 1).first()?;
    let mut payloads = found.payloads.iter();
    let large = payloads.find(|(offset, _)| *offset == tail.offset);
    let payload = large.map_or(&message.stored.message.payload, |(_, payload)| payload);
    (payload.len() == tail.bytes).then(|| payload.clone())
}

fn topic_of(shard: &Rc<Shard>, place: PartitionRef) -> Option<Arc<Topic>> {
    shard.catalog().topic_by_id(&place.topic_id().0).cloned()
}

/// The partitions of a topic, if new records may be messages that one of the filters matches.
pub fn places<'a>(
    shard: &Rc<Shard>,
    topic: &Arc<Topic>,
    mut filters: impl Iterator<Item = &'a str>,
) -> Vec<(PartitionRef, PartitionName)> {
    let history = rules::history(shard);
    let may_feed = |filter: &str| history.rules().may_deliver(&topic.name, filter);
    if topic.is_internal() || !filters.any(may_feed) {
        return Vec::new();
    }
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    let place = |index| {
        let place = locate(shard, topic, index)?;
        Some((place, name_of(place)))
    };
    (0..count).filter_map(place).collect()
}
