//! Reads of a partition in a cluster: they go to its leader, on this node or another. A single
//! node waits in the same way for the partition of another shard.
//!
//! Invariant         a shard has at most one wait for new records at each partition's leader,
//!                   however many subscribers it has.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use daemon_node::leader_call::Answered;
use daemon_node::leader_read::{ReadQuery, read_at_leader, serve_reads};
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

use crate::base::limits::{
    MQTT_CALL_TIMEOUT, MQTT_LEADER_POLL_INTERVAL, MQTT_LEADER_WAIT, MQTT_UNREADABLE_PAUSE,
    MQTT_WATCH_BYTES_MAX, MQTT_WATCH_RECORDS_MAX, MQTT_WATCH_WAIT,
};
use crate::base::partitions::PartitionRef;
use crate::base::role;
use crate::log::LogState;
use crate::log::fetch::{self, Fetched, Unreadable};

/// What a leader is asked for.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Batches from an offset to the last stable offset; aborted ones are empty.
    Records { offset: i64, bytes_max: usize },
    /// The high watermark, once what is appended now is committed.
    Start,
    /// The last stable offset, once it is above this offset or some time has passed. A few new
    /// records come with it.
    Above(i64),
    /// The high watermark, once this fence is committed.
    Fence(u64),
    /// Batches from an offset to the high watermark.
    Uncommitted { offset: i64, bytes_max: usize },
}

impl Query {
    pub(crate) const fn records(isolation: Isolation, offset: i64, bytes_max: usize) -> Self {
        match isolation {
            Isolation::ReadUncommitted => Self::Uncommitted { offset, bytes_max },
            Isolation::ReadCommitted => Self::Records { offset, bytes_max },
        }
    }

    const fn isolation(self) -> Isolation {
        match self {
            Self::Records { .. } | Self::Above(_) => Isolation::ReadCommitted,
            Self::Start | Self::Fence(_) | Self::Uncommitted { .. } => Isolation::ReadUncommitted,
        }
    }
}

impl Call for Query {
    const ID: u16 = 65;
    /// High watermark and log start offset. The payload holds the batches.
    type Response = Result<(i64, i64), Failure>;
}

impl ReadQuery for Query {
    const LEADER_TIMEOUT: Duration = MQTT_LEADER_WAIT;
    const RESPONSE_TIMEOUT: Duration = MQTT_CALL_TIMEOUT;

    fn wait(&self, partition: &Partition) -> Option<Duration> {
        matches!(*self, Self::Above(offset) if offset >= partition.last_stable_offset())
            .then_some(MQTT_WATCH_WAIT)
    }

    async fn respond(self, shard: &Rc<Shard>, partition: &Rc<Partition>) -> Answered<Self> {
        match answer(shard, partition, self).await {
            Ok(read) => (
                Ok((read.high_watermark, read.log_start_offset)),
                read.pieces,
            ),
            Err(failure) => (Err(failure), Vec::new()),
        }
    }

    /// Committed records are the same on every replica, and a subscriber asks again for more.
    fn needs_confirmation(&self) -> bool {
        matches!(self, Self::Start | Self::Fence(_))
    }

    fn is_not_leader(response: &Self::Response) -> bool {
        matches!(response, Err(Failure::NotLeader))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    NotLeader,
    Unreadable,
}

/// The partitions for which readers of one shard wait.
#[derive(Default)]
pub(crate) struct Watches(RefCell<BTreeMap<LogKey, Rc<Watch>>>);

#[derive(Default)]
struct Watch {
    high_watermark: Cell<i64>,
    is_deleted: Cell<bool>,
    /// The records that came with the last response, and the offset from which they were read.
    records: RefCell<Option<(i64, Fetched)>>,
    readers: RefCell<Vec<Weak<ReadSignal>>>,
}

/// Serves the reads of other nodes.
pub fn register(shard: &Shard) {
    serve_reads::<Query>(shard);
}

/// The records from `offset` on, if they came with the end of a wait.
pub(crate) fn take_watched(shard: &Shard, place: PartitionRef, offset: i64) -> Option<Fetched> {
    let watches = LogState::of(shard).watches.0.borrow();
    let mut records = watches.get(&place.key())?.records.borrow_mut();
    let (_, fetched) = records.take_if(|(from, _)| *from == offset)?;
    Some(fetched)
}

/// Asks the leader of a partition, and waits a few seconds for one.
pub(crate) async fn ask(
    shard: &Rc<Shard>,
    place: PartitionRef,
    query: Query,
) -> Result<Fetched, Unreadable> {
    let called = read_at_leader(shard, place.key(), query);
    let Ok((Ok((high_watermark, log_start_offset)), pieces)) = called.await else {
        return Err(Unreadable);
    };
    Ok(Fetched {
        pieces,
        high_watermark,
        log_start_offset,
    })
}

/// Returns when every batch that an earlier home has sent to a partition, and every batch of this
/// one whose outcome is unknown, is either committed there or never will be. The result is the
/// high watermark.
pub(crate) async fn fence(
    shard: &Rc<Shard>,
    place: PartitionRef,
    term: u32,
) -> Result<i64, Unreadable> {
    let query = Query::Fence(peers::current_fence(shard, term));
    ask(shard, place, query)
        .await
        .map(|read| read.high_watermark)
}

async fn answer(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    query: Query,
) -> Result<Fetched, Failure> {
    let (mut from, mut wanted_bytes) = (i64::MAX, 0);
    match query {
        Query::Records { offset, bytes_max } | Query::Uncommitted { offset, bytes_max } => {
            (from, wanted_bytes) = (offset, bytes_max);
        }
        Query::Start => fetch::wait_for_commit(partition).await,
        Query::Above(offset) => {
            if let Some(read) = read_few(shard, partition, offset).await {
                return Ok(read);
            }
        }
        Query::Fence(fence) => {
            let raised = partition.raise_fence(fence).await;
            raised.map_err(|_| Failure::NotLeader)?;
        }
    }
    if !partition.is_ready() {
        return Err(Failure::NotLeader);
    }
    let read = fetch::read(shard, partition, query.isolation(), from, wanted_bytes).await;
    read.map_err(|Unreadable| Failure::Unreadable)
}

/// The records from `offset` on, if they are few and small. A watch asks for 0 to learn the end.
async fn read_few(shard: &Rc<Shard>, partition: &Rc<Partition>, offset: i64) -> Option<Fetched> {
    let count = partition.last_stable_offset().saturating_sub(offset);
    if offset == 0 || !(1..=MQTT_WATCH_RECORDS_MAX).contains(&count) || !partition.is_ready() {
        return None;
    }
    let read = fetch::read(
        shard,
        partition,
        Isolation::ReadCommitted,
        offset,
        MQTT_WATCH_BYTES_MAX,
    );
    let read = read.await.ok()?;
    let bytes: usize = read.pieces.iter().map(|piece| piece.len()).sum();
    (1..=MQTT_WATCH_BYTES_MAX).contains(&bytes).then_some(read)
}

/// Waits until a partition has a committed record at `offset` or above, or is deleted.
pub async fn wait_for_more(shard: &Rc<Shard>, place: PartitionRef, offset: i64) {
    let watch = watch_of(shard, place);
    while offset >= watch.high_watermark.get() && !watch.is_deleted.get() {
        let signal = ReadSignal::new();
        watch.add(&signal);
        signal.raised().await;
    }
}

fn watch_of(shard: &Rc<Shard>, place: PartitionRef) -> Rc<Watch> {
    let mut watches = LogState::of(shard).watches.0.borrow_mut();
    let watch = watches.entry(place.key()).or_insert_with(|| {
        let watch = Rc::new(Watch::default());
        let following = follow(Rc::clone(shard), place, Rc::clone(&watch));
        task::spawn(following);
        watch
    });
    Rc::clone(watch)
}

/// Follows the last stable offset of a partition for as long as readers wait for it.
async fn follow(shard: Rc<Shard>, place: PartitionRef, watch: Rc<Watch>) {
    loop {
        let known = watch.high_watermark.get();
        match ask(&shard, place, Query::Above(known)).await {
            Ok(fetched) => {
                watch.high_watermark.set(known.max(fetched.high_watermark));
                let has_records = !fetched.pieces.is_empty();
                watch
                    .records
                    .replace(has_records.then_some((known, fetched)));
            }
            Err(Unreadable) if shard.catalog().topic_by_id(&place.topic_id().0).is_none() => {
                watch.is_deleted.set(true);
            }
            Err(Unreadable) if shard.is_stopping() => {
                task::sleep(MQTT_UNREADABLE_PAUSE).await;
            }
            Err(Unreadable) => task::sleep(MQTT_LEADER_POLL_INTERVAL).await,
        }
        let readers: Vec<_> = watch.readers.take();
        let readers: Vec<_> = readers.iter().filter_map(Weak::upgrade).collect();
        readers.iter().for_each(|reader| reader.signal());
        // The map and this task hold it; any other holder is a reader.
        if Rc::strong_count(&watch) <= 2 || watch.is_deleted.get() {
            let watches = &LogState::of(&shard).watches;
            watches.0.borrow_mut().remove(&place.key());
            return;
        }
    }
}

impl Watch {
    fn add(&self, signal: &Rc<ReadSignal>) {
        let mut readers = self.readers.borrow_mut();
        if readers.len() == readers.capacity() {
            readers.retain(|reader| reader.strong_count() > 0);
        }
        readers.push(Rc::downgrade(signal));
    }
}

/// Fences a partition for the current home, if this is a cluster.
///
/// # Errors
/// The partition has not confirmed the fence.
pub async fn fence_if_clustered(shard: &Rc<Shard>, place: PartitionRef) -> Result<(), Unreadable> {
    match role::term(shard) {
        Some(term) => fence(shard, place, term).await.map(drop),
        None if shard.is_clustered() => Err(Unreadable),
        None => Ok(()),
    }
}
