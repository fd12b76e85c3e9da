//! Retained messages: the appends and the calls between shards around [`mqtt::retained::Retained`].
//!
//! The index lives on the shard that owns `__mqtt_retained`. A publisher gets an [`Admitted`] from
//! there before its first append, and passes it to [`retain`] with the offset of that commit.
//! Other shards admit a publish by themselves and report it, because a round trip for each message
//! would hold up its connection and leave one message in each batch. They ask only when the index
//! is nearly full. In a cluster it lives on shard 0 of the home node, wherever the partition is
//! led.

mod memory;
mod pages;
mod publisher;
mod reader;
mod writer;

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::MemoryBudget;
use bytes::Bytes;
use cluster::{OnCorruption, StateLog};
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::notify::{Notify, Step};
use daemon_runtime::task;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::Record;
use mqtt::retained::{IndexFull, Retained, RetainedLimits, Ticket, Tickets};
use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::record::{RETAIN, StoredMessage};
use mqtt_wire::message::Message;
use mqtt_wire::view::MessageView;

pub(super) use self::pages::uncached;
pub use self::pages::{LoadedPage, load_page};
pub use self::publisher::{Admitted, Retaining, retain, write_ahead};
pub use self::publisher::{
    accept, accept_checked, confirm_reports, poll_result, start_retaining, write_accepted,
};
pub use self::reader::{StateAtCut, current, open_cut};
pub use self::reader::{list_retained, read};
use self::writer::Report;
pub use self::writer::write_before_stop;
use crate::base::limits::{
    MQTT_RETAINED_LOAD_WAIT, MQTT_RETAINED_PAGES_MAX, MQTT_RETAINED_PER_STEP,
};
use crate::base::partitions::{PartitionRef, locate, name_of};
use crate::base::{refusals, role, stall};
use crate::log::fetch::{CORRUPT_STATE, Unreadable, fetch, scan};
use crate::log::leader_reads;
use crate::state::{StoredState, desired};

/// The index of one shard; empty unless the shard owns `__mqtt_retained`.
pub struct RetainedIndex {
    core: RefCell<Retained>,
    /// Of the owner's index, once this shard knows that it is loaded.
    tickets: OnceCell<Arc<Tickets>>,
    /// On a single node; held so that a load that has failed is reported.
    log: Cell<Option<Rc<StateLog>>>,
    is_loaded: Cell<bool>,
    loaded: Step,
    /// A ticket has been reported or has finished.
    finished: Notify,
    writer: writer::Writer,
    /// Those of this shard, wherever the index is.
    publishes: publisher::Publishes,
    /// Reports, writes or results are queued.
    has_work: Notify,
    /// Counts the pages that this shard's subscribers hold, not bytes.
    pages: Rc<MemoryBudget>,
}

/// The answer to a retained publish.
pub enum Admission {
    /// The index has a place for it.
    Admitted(Admitted),
    /// It clears a topic, and nothing was ever retained.
    Unneeded,
    /// The index has no space for a new topic.
    Full,
    /// The reason is logged.
    Refused,
}

impl RetainedIndex {
    pub(crate) fn new() -> Self {
        Self {
            core: RefCell::new(Retained::new(RetainedLimits::default())),
            tickets: OnceCell::new(),
            log: Cell::new(None),
            is_loaded: Cell::new(false),
            loaded: Step::default(),
            finished: Notify::default(),
            writer: writer::Writer::default(),
            publishes: publisher::Publishes::default(),
            has_work: Notify::default(),
            pages: MemoryBudget::new("retained pages", MQTT_RETAINED_PAGES_MAX),
        }
    }

    /// Number of retained messages.
    pub fn count(&self) -> usize {
        self.core().count()
    }

    /// Memory of the index and its limit, in bytes.
    pub fn usage(&self) -> Option<(usize, usize)> {
        let core = self.core();
        let usage = (core.index_bytes(), core.limits().index_bytes);
        self.is_loaded.get().then_some(usage)
    }

    fn core(&self) -> RefMut<'_, Retained> {
        self.core.borrow_mut()
    }
}

impl Admission {
    /// `None` unless the message is to be retained.
    pub fn into_admitted(self) -> Option<Admitted> {
        match self {
            Self::Admitted(admitted) => Some(admitted),
            Self::Unneeded | Self::Full | Self::Refused => None,
        }
    }
}

/// Returns when [`flush`] or [`poll_result`] may have something to do.
pub async fn wait_for_work(shard: &Rc<Shard>) {
    let time_left = publisher::time_left(shard);
    index(shard).has_work.wait_at_most(time_left).await;
}

/// Sends the reports that are due, and appends the queued writes now.
pub fn flush(shard: &Rc<Shard>) {
    if publisher::time_left(shard).is_some_and(|left| left.is_zero()) {
        publisher::send_reports(shard);
    }
    writer::flush(shard);
    memory::charge(shard, &mut index(shard).core());
}

/// Brings the charge of this shard's index and its limits up to date.
pub fn settle_memory(shard: &Shard) {
    memory::settle(shard, &mut index(shard).core());
}

fn pack(shard: &Shard, stored: &StoredMessage) -> PackedMessage {
    StoredState::of(shard)
        .packer
        .borrow_mut()
        .pack_stored(stored)
}

fn copy_topic(shard: &Shard, topic: &str) -> Bytes {
    StoredState::of(shard)
        .packer
        .borrow_mut()
        .join(&[topic.as_bytes()])
}

fn index(shard: &Shard) -> &RetainedIndex {
    &StoredState::of(shard).retained
}

fn place(shard: &Shard) -> Option<PartitionRef> {
    locate(shard, shard.catalog().topic(MQTT_RETAINED_TOPIC)?, 0)
}

/// The shard that has the index. The home of a cluster keeps it on shard 0, wherever the log is.
const fn index_shard(place: PartitionRef) -> ShardId {
    match place {
        PartitionRef::Local(location) => location.shard,
        PartitionRef::Named(_) => 0,
    }
}

/// Builds the index of a single node, on the partition's shard. If the log is corrupt the index
/// stays empty: any of the messages that could be read may have been replaced.
pub async fn load(shard: Rc<Shard>, log: Rc<StateLog>) {
    index(&shard).log.set(Some(Rc::clone(&log)));
    let loaded = log.load(OnCorruption::Skip(CORRUPT_STATE), |record| {
        apply(&shard, record);
        Ok(())
    });
    if loaded.await.is_err() {
        unload(&shard);
    }
    finish_loading(&shard);
}

/// Builds the index of a new home, after the last write of earlier ones; false if that failed.
pub async fn load_as_home(shard: Rc<Shard>, term: u32) -> bool {
    let Some(place) = place(&shard) else {
        return false;
    };
    let loading = async {
        leader_reads::fence(&shard, place, term).await?;
        let start = fetch(&shard, place, i64::MAX, 0).await?.log_start_offset;
        let visit = |record: &Record<'_>| {
            apply(&shard, record);
            false
        };
        scan(&shard, place, start, visit).await
    };
    loading.await.map(|_| finish_loading(&shard)).is_ok()
}

fn apply(shard: &Shard, record: &Record<'_>) {
    let Some(topic) = record.key.and_then(|key| std::str::from_utf8(key).ok()) else {
        return;
    };
    let message = record.value.and_then(|_| StoredMessage::read(record));
    let (mut core, clock) = (index(shard).core(), shard.expiry_clock());
    memory::prepare(shard, &mut core, topic.as_bytes());
    let reason = match core.load(topic, message.as_ref(), record.offset, clock) {
        Err(IndexFull) => "the index is full",
        Ok(()) if message.is_none() && record.value.is_some() => "invalid topic name",
        Ok(()) => return,
    };
    refusals::RETAINED_UNSERVED.reached(format_args!("topic {topic:?}: {reason}"));
}

/// Waits until the index, if there is one, is loaded; false if that takes too long.
pub async fn wait_until_loaded(shard: &Rc<Shard>) -> bool {
    let tickets = &index(shard).tickets;
    let Some(place) = place(shard).filter(|_| tickets.get().is_none()) else {
        return true;
    };
    let loaded = shard.call_async(index_shard(place), |there| async move {
        // The catalog lists a new topic before its partition is open.
        let index = index(&there);
        let loaded = task::timeout(MQTT_RETAINED_LOAD_WAIT, index.loaded.taken());
        loaded.await.ok().map(|()| index.core().tickets())
    });
    loaded
        .await
        .map(|shared| tickets.get_or_init(|| shared))
        .is_some()
}

fn finish_loading(shard: &Shard) {
    index(shard).core().handle_loaded();
    index(shard).is_loaded.set(true);
    settle_memory(shard);
    index(shard).loaded.take();
}

/// Empties the index, and leaves what is stored.
pub fn unload(shard: &Shard) {
    let index = index(shard);
    index.core().clear();
    index.is_loaded.set(false);
    settle_memory(shard);
    index.finished.notify();
}

/// Admits a retained publish if that needs no waiting.
pub fn try_admit(shard: &Rc<Shard>, message: &MessageView<'_>) -> Option<Admission> {
    let clears = message.payload.is_empty();
    let Some(place) = place(shard) else {
        return clears.then_some(Admission::Unneeded);
    };
    if !role::is_loaded(shard) {
        return Some(Admission::Refused);
    }
    let tickets = index(shard).tickets.get()?;
    let topic = copy_topic(shard, message.topic);
    if index_shard(place) == shard.id() {
        let admitted = Admitted::new(shard, place, tickets.draw());
        return Some(match decide(shard, admitted.ticket, &topic, clears) {
            true => Admission::Admitted(admitted),
            false => Admission::Full,
        });
    }
    let admitted = Admitted::new(shard, place, tickets.try_reserve(message.topic, clears)?);
    publisher::report(shard, admitted.ticket, Report::Reserved { topic, clears });
    Some(Admission::Admitted(admitted))
}

/// Whether the index, which is on this shard, admits a publish. A refusal is logged.
fn decide(shard: &Shard, ticket: Ticket, topic: &Bytes, clears: bool) -> bool {
    let mut core = index(shard).core();
    memory::prepare(shard, &mut core, topic);
    let admitted = core.admit_ticket(ticket, topic, clears, shard.expiry_clock());
    let (count, limit) = (core.count(), core.limits().index_bytes);
    drop(core);
    index(shard).finished.notify();
    if admitted.is_err() {
        let topic = String::from_utf8_lossy(topic);
        refusals::RETAINED.reached(format_args!(
            "{count} topics fill the index of {limit} bytes{}; topic {topic:?}",
            shard.pool().largest_user()
        ));
    }
    admitted.is_ok()
}

/// Admits a retained publish, after creating `__mqtt_retained` or waiting for its index.
pub async fn admit(shard: &Rc<Shard>, message: &Message) -> Admission {
    let mut created = Ok(());
    let mut admission = try_admit(shard, &message.view());
    if admission.is_none() && index(shard).tickets.get().is_none() {
        let ensured = controller::ensure_internal_topic(shard, MQTT_RETAINED_TOPIC).await;
        created = ensured.map(drop);
        wait_until_loaded(shard).await;
        admission = try_admit(shard, &message.view());
    }
    if let Some(admission) = admission {
        return admission;
    }
    let Some((place, tickets)) = place(shard).zip(index(shard).tickets.get()) else {
        let cause = created.err().map_or("timeout", |code| code.name());
        refusals::APPEND.reached(format_args!("opening {MQTT_RETAINED_TOPIC}: {cause}"));
        return Admission::Refused;
    };
    // The index decides with the earlier tickets of this shard.
    publisher::send_reports(shard);
    // Made first, so that the ticket is finished even if the caller stops waiting.
    let admitted = Admitted::new(shard, place, tickets.draw());
    let (ticket, topic) = (admitted.ticket, copy_topic(shard, &message.topic));
    let clears = message.payload.is_empty();
    let decided = shard.call(index_shard(place), move |there| {
        decide(there, ticket, &topic, clears)
    });
    match decided.await {
        true => Admission::Admitted(admitted),
        false => Admission::Full,
    }
}

/// As [`admit`]; `None` if a stalled disk keeps `__mqtt_retained` from being created.
pub async fn admit_unless_stalled(shard: &Rc<Shard>, message: &Message) -> Option<Admission> {
    if !exists(shard) {
        return stall::unless_stalled(shard, admit(shard, message)).await;
    }
    Some(admit(shard, message).await)
}

/// Whether a message was ever retained.
pub fn exists(shard: &Shard) -> bool {
    place(shard).is_some()
}

/// Finishes a QoS 2 publish that is in its partition and perhaps not retained: its client will not
/// send it again. A later message of the same topic in that partition takes its place.
///
/// Errors: a log cannot be read or written.
pub(crate) async fn restore(
    shard: &Rc<Shard>,
    partition: PartitionRef,
    (mut offset, mut message): (i64, StoredMessage),
) -> Result<(), ErrorCode> {
    if !wait_until_loaded(shard).await {
        return Err(ErrorCode::KafkaStorageError);
    }
    let topic = Arc::clone(&message.message.topic);
    if let Some(located) = current(shard, Arc::clone(&topic)).await
        && let Some(current) = read(shard, located).await
        && (current.stored.timestamp_ms > message.timestamp_ms
            || current.tail().is_none()
                && current.stored.message.payload == message.message.payload)
    {
        return Ok(());
    }
    let Admission::Admitted(admitted) = admit(shard, &message.message).await else {
        return Ok(());
    };
    let scanned = scan(shard, partition, offset + 1, |record| {
        let mut headers = record.headers;
        if headers.any(|header| header.key == RETAIN)
            && let Some(later) = StoredMessage::read(record)
            && later.message.topic == topic
        {
            (offset, message) = (record.offset, later);
        }
        false
    });
    scanned
        .await
        .map_err(|Unreadable| ErrorCode::KafkaStorageError)?;
    retain(
        shard,
        partition,
        vec![(offset, admitted.with_message(pack(shard, &message)))],
    )
    .await
}

/// Frees the entries of expired messages, and the unused messages of passes, on any shard.
pub async fn expire(shard: &Shard) {
    if let Some(place) = place(shard) {
        desired::remove_unused(shard, name_of(place));
    }
    let mut next = Some(String::new());
    while let Some(from) = next {
        shard.yield_if_due().await;
        let mut core = index(shard).core();
        next = core.remove_expired(&from, MQTT_RETAINED_PER_STEP, shard.expiry_clock());
    }
}
