//! Records of a partition, on whatever shard of this node it lives, or from its leader in a
//! cluster.
//!
//! Delivery ends at the last stable offset and gets no aborted records. A [`scan`] for the broker's
//! own messages goes on to the high watermark, or it would miss those behind an open transaction.
//! Only a scan waits for the bucket: delivery shares its memory and turns with other topics.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_node::append::Location;
use daemon_node::partition::{Isolation, Partition};
use daemon_node::repair;
use daemon_node::shard::Shard;
use daemon_node_base::limits::{MQTT_FETCH_BYTES, TIER_READ_TIMEOUT};
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use kafka_lite::catalog::is_internal;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchHeader, DecompressLimits, Record};
use mqtt_mapping::partition::PartitionName;
use storage::{LogRead, ReadError, for_each_batch};
use tracing::{error, warn};

use crate::base::limits::{MQTT_COMMIT_WAIT, MQTT_FETCH_WAIT, MQTT_UNREADABLE_PAUSE};
use crate::base::partitions::PartitionRef;
use crate::log::leader_reads::{self, Query};

/// The log message for a batch of sessions or retained messages that is left out.
pub(crate) const CORRUPT_STATE: &str = "stored MQTT sessions or retained messages are corrupt";

/// The high watermark of a read whose records are being downloaded. To a node of an older release
/// that is an empty read, which it repeats.
pub(crate) const DOWNLOADING: i64 = -1;

/// What a partition gave.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// As a log gives them; empty when nothing came in time.
    pub pieces: Vec<Bytes>,
    /// The last stable offset, or for an uncommitted read the high watermark; or [`DOWNLOADING`].
    pub high_watermark: i64,
    /// First offset that is there.
    pub log_start_offset: i64,
}

/// The partition is gone, or cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable;

/// Reads about `bytes_max` of what is committed from `offset` on. The first batch comes whole.
///
/// # Errors
/// The partition cannot be read now.
pub async fn fetch(
    shard: &Rc<Shard>,
    place: PartitionRef,
    offset: i64,
    bytes_max: usize,
) -> Result<Fetched, Unreadable> {
    if let Some(fetched) = leader_reads::take_watched(shard, place, offset) {
        return Ok(fetched);
    }
    fetch_with(shard, place, Isolation::ReadCommitted, offset, bytes_max).await
}

async fn fetch_with(
    shard: &Rc<Shard>,
    place: PartitionRef,
    isolation: Isolation,
    offset: i64,
    bytes_max: usize,
) -> Result<Fetched, Unreadable> {
    let PartitionRef::Local(place) = place else {
        let query = Query::records(isolation, offset, bytes_max);
        return leader_reads::ask(shard, place, query).await;
    };
    if place.shard == shard.id() {
        return fetch_here(shard, place, isolation, offset, bytes_max).await;
    }
    let fetched = shard.call_with(place.shard, move |there, answer| {
        let there = Rc::clone(there);
        task::spawn_unboxed(async move {
            let fetched = fetch_here(&there, place, isolation, offset, bytes_max).await;
            answer.send(&there, fetched);
        });
    });
    fetched.await
}

/// Visits the records from `offset` to the present high watermark, until `visit` returns true.
/// Those of transactions are left out. Returns the lowest high watermark that it has read.
///
/// # Errors
/// The partition cannot be read now.
pub async fn scan(
    shard: &Rc<Shard>,
    place: PartitionRef,
    mut offset: i64,
    mut visit: impl FnMut(&Record<'_>) -> bool,
) -> Result<i64, Unreadable> {
    let (mut end, mut is_done) = (i64::MAX, false);
    while offset < end && !is_done {
        let isolation = Isolation::ReadUncommitted;
        let fetched = fetch_with(shard, place, isolation, offset, MQTT_FETCH_BYTES).await?;
        if fetched.high_watermark == DOWNLOADING {
            return Err(Unreadable);
        }
        end = end.min(fetched.high_watermark);
        let is_plain = |header: &BatchHeader| !header.is_transactional();
        let next = for_each_record_of(fetched.pieces, offset, is_plain, |_, record| {
            is_done = is_done || visit(record);
        });
        // Retention may have overtaken the read.
        let next = next.max(fetched.log_start_offset);
        is_done |= next <= offset;
        offset = next;
    }
    Ok(end)
}

/// The last stable offset.
///
/// # Errors
/// The partition cannot be read now.
pub async fn end_offset(shard: &Rc<Shard>, place: PartitionRef) -> Result<i64, Unreadable> {
    let fetched = fetch(shard, place, i64::MAX, 0).await?;
    Ok(fetched.high_watermark)
}

/// The end of the committed records. A stored cursor above it would skip messages after a crash.
///
/// # Errors
/// The partition cannot be read now.
pub async fn high_watermark(shard: &Rc<Shard>, place: PartitionRef) -> Result<i64, Unreadable> {
    let PartitionRef::Local(place) = place else {
        return start_offset(shard, place).await;
    };
    let fetched = shard.call_async(place.shard, move |there| async move {
        // Boxed, so that the task is small while it is queued: each subscriber may have one.
        let isolation = Isolation::ReadUncommitted;
        Box::pin(fetch_here(&there, place, isolation, i64::MAX, 0)).await
    });
    Ok(fetched.await?.high_watermark)
}

/// The same after a brief wait for the commit of everything that is appended now.
///
/// # Errors
/// The partition cannot be read now.
pub async fn start_offset(shard: &Rc<Shard>, place: PartitionRef) -> Result<i64, Unreadable> {
    let PartitionRef::Local(place) = place else {
        let start = leader_reads::ask(shard, place, Query::Start).await?;
        return Ok(start.high_watermark);
    };
    let start = shard.call_with(place.shard, move |there, answer| {
        let there = Rc::clone(there);
        task::spawn(async move {
            answer.send(&there, start_offset_here(&there, place).await);
        });
    });
    start.await
}

async fn start_offset_here(shard: &Rc<Shard>, place: Location) -> Result<i64, Unreadable> {
    let partition = shard.state().partitions().get(place.topic_id, place.index);
    let partition = partition.ok_or(Unreadable)?;
    crate::base::stall::unless_stalled(shard, wait_for_commit(&partition)).await;
    let start = fetch_here(shard, place, Isolation::ReadUncommitted, i64::MAX, 0).await?;
    Ok(start.high_watermark)
}

/// The offsets up to which these partitions are readable now or soon, as far as this node's
/// replicas know. Unlike [`start_offset`], it asks no leader.
pub async fn stable_ends(
    shard: &Rc<Shard>,
    names: Vec<PartitionName>,
) -> Vec<(PartitionName, i64)> {
    let (names, mut ends) = (Arc::new(names), Vec::new());
    for target in 0..shard.shard_count() {
        let names = Arc::clone(&names);
        let found = shard.call(target, move |there| {
            Vec::from_iter(names.iter().filter_map(|name| stable_end(there, *name)))
        });
        ends.extend(found.await);
    }
    ends
}

fn stable_end(shard: &Shard, name: PartitionName) -> Option<(PartitionName, i64)> {
    let partitions = shard.state().partitions();
    let partition = partitions.get(Uuid(name.topic_id), name.partition)?;
    let stable = partition.last_stable_offset();
    // A follower learns of a commit later than the publisher.
    let end = match shard.is_clustered() && stable == partition.high_watermark() {
        true => partition.log_end_offset(),
        false => stable,
    };
    partition.failure().is_none().then_some((name, end))
}

/// Waits briefly until what is appended now is committed.
pub(crate) async fn wait_for_commit(partition: &Partition) {
    let end = partition.log_end_offset();
    let committed = async {
        while partition.high_watermark() < end
            && partition.failure().is_none()
            && !partition.is_deleted()
        {
            let signal = ReadSignal::new();
            partition.watch(&signal);
            signal.raised().await;
        }
    };
    if partition.high_watermark() < end {
        let _late: Result<(), _> = task::timeout(MQTT_COMMIT_WAIT, committed).await;
    }
}

/// Waits until there is something to read at `offset`, or the partition is gone, or for
/// [`MQTT_FETCH_WAIT`]; false when the reader's `end` comes first.
pub async fn wait_for_more(
    shard: &Rc<Shard>,
    place: PartitionRef,
    offset: i64,
    end: impl Future<Output = ()>,
) -> bool {
    let place = match place {
        PartitionRef::Local(location) if location.shard == shard.id() => location,
        PartitionRef::Local(_) | PartitionRef::Named(_) => {
            return task::select! {
                () = leader_reads::wait_for_more(shard, place, offset) => true,
                () = end => false,
            };
        }
    };
    let signal = ReadSignal::new();
    watch(shard, place, offset, &signal);
    task::select! {
        () = signal.raised() => true,
        () = task::sleep(MQTT_FETCH_WAIT) => true,
        () = end => false,
    }
}

/// Raises `signal` when a partition of this shard has more than `offset` or cannot be read.
fn watch(shard: &Shard, place: Location, offset: i64, signal: &Rc<ReadSignal>) {
    let partition = shard.state().partitions().get(place.topic_id, place.index);
    match partition.filter(|one| offset >= one.last_stable_offset() && one.failure().is_none()) {
        Some(partition) => partition.watch(signal),
        None => signal.signal(),
    }
}

/// Waits before a partition that could not be read is tried again; false when its topic is gone.
pub async fn wait_until_retry(shard: &Rc<Shard>, place: PartitionRef) -> bool {
    if shard.catalog().topic_by_id(&place.topic_id().0).is_none() {
        return false;
    }
    task::sleep(MQTT_UNREADABLE_PAUSE).await;
    true
}

async fn fetch_here(
    shard: &Rc<Shard>,
    place: Location,
    isolation: Isolation,
    offset: i64,
    bytes_max: usize,
) -> Result<Fetched, Unreadable> {
    let partitions = shard.state().partitions();
    let partition = partitions
        .get(place.topic_id, place.index)
        .ok_or(Unreadable)?;
    partition.wait_until_ready().await;
    read(shard, &partition, isolation, offset, bytes_max).await
}

/// Reads what is committed in a partition of this shard.
///
/// # Errors
/// The partition cannot be read now.
pub async fn read(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    isolation: Isolation,
    offset: i64,
    bytes_max: usize,
) -> Result<Fetched, Unreadable> {
    if partition.is_deleted() || partition.failure().is_some() {
        return Err(Unreadable);
    }
    let mut fetched = Fetched {
        pieces: Vec::new(),
        high_watermark: partition.readable_end(isolation),
        log_start_offset: partition.first_offset(),
    };
    let (from, is_scan) = (
        offset.max(fetched.log_start_offset),
        isolation == Isolation::ReadUncommitted,
    );
    if from >= fetched.high_watermark {
        return Ok(fetched);
    }
    if is_scan {
        let downloading = partition.wait_for_download(from..from + 1, TIER_READ_TIMEOUT);
        downloading.await.map_err(|_| Unreadable)?;
    }
    match partition
        .try_read(from..fetched.high_watermark, isolation, bytes_max)
        .await
    {
        Ok(Some(mut records)) => {
            records.pieces = intact(shard, partition, from, records.pieces).await?;
            fetched.pieces = match is_scan {
                true => records.pieces,
                // After the checksums: a corrupt header must not decide what is aborted.
                false => (records.into_stable(partition).await).map_err(|_| Unreadable)?,
            };
        }
        // The tier reports a failed download, and decides when to try it again.
        Ok(None) | Err(_) if !is_scan && partition.is_remote(from) => {
            // A reader below the log start first moves up to it.
            if from == offset {
                fetched.high_watermark = DOWNLOADING;
            }
        }
        // Retention was faster.
        Err(ReadError::OutOfRange { .. }) => fetched.log_start_offset = partition.first_offset(),
        Ok(None) | Err(ReadError::Disk(_)) => return Err(Unreadable),
        Err(ReadError::Corrupt(_)) => {
            find_damage(shard, partition, from).await;
            hand_over_state(partition, from);
            return Err(Unreadable);
        }
    }
    Ok(fetched)
}

/// Lets another replica serve sessions or retained messages that are corrupt here. Returns false
/// for other topics, and if there is no such replica.
fn hand_over_state(partition: &Partition, offset: i64) -> bool {
    let has_successor = is_internal(partition.topic()) && partition.hand_over();
    if has_successor {
        warn!(
            ?partition,
            offset, "stored MQTT state is corrupt; handing it to another node"
        );
    }
    has_successor
}

/// Makes the damage that a read from `offset` has met known to the next start. It may lie in a
/// later segment.
async fn find_damage(shard: &Rc<Shard>, partition: &Rc<Partition>, mut offset: i64) {
    let mut sound_bytes = 0;
    while sound_bytes <= MQTT_FETCH_BYTES
        && let Ok(Some(step)) = repair::examine(shard, partition, offset).await
    {
        sound_bytes += step.bytes as usize;
        offset = step.next_offset;
    }
}

/// What was read up to the first batch whose checksum is wrong: a subscriber gets none to judge by.
/// When that one is next, damage on the disk halts the log; of sessions and retained messages only
/// the batch is given up, if no other replica has it and it can be told where it ends.
async fn intact(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    from: i64,
    pieces: Vec<Bytes>,
) -> Result<Vec<Bytes>, Unreadable> {
    let mut found = LogRead {
        pieces,
        next_offset: None,
    };
    match found.bytes_before_damage() {
        None => Ok(found.pieces),
        Some(0) if hand_over_state(partition, from) => Err(Unreadable),
        Some(0) if is_internal(partition.topic()) => {
            let checked = partition.check_extent(from).await;
            checked.map_err(|_halted| Unreadable)?;
            Ok(found.take_front(0, true).pieces)
        }
        Some(0) => {
            if repair::examine(shard, partition, from).await.is_ok() {
                warn!(
                    ?partition,
                    from,
                    "checksum mismatch in cached records that are valid on disk; reading them again"
                );
                partition.forget_cached();
            }
            Err(Unreadable)
        }
        Some(bytes) => Ok(found.take_front(bytes, false).pieces),
    }
}

/// Calls `look` with every record of the pieces at `from` or behind it. Returns the offset behind
/// the last batch, or `from`.
pub fn for_each_record(pieces: Vec<Bytes>, from: i64, mut look: impl FnMut(&Record<'_>)) -> i64 {
    for_each_record_of(pieces, from, |_| true, |_, record| look(record))
}

/// As [`for_each_record`], for some of the batches, and with the header of each.
pub(crate) fn for_each_record_of(
    pieces: Vec<Bytes>,
    from: i64,
    is_wanted: fn(&BatchHeader) -> bool,
    mut look: impl FnMut(&BatchHeader, &Record<'_>),
) -> i64 {
    let mut next = from;
    for_each_batch(pieces, |view| {
        next = next.max(view.header().next_offset());
        if view.header().is_control() || !is_wanted(view.header()) {
            return;
        }
        if let Err(error) = view.check_crc() {
            let offset = view.header().base_offset;
            error!(offset, %error, "{CORRUPT_STATE}");
            return;
        }
        let mut scratch = Vec::new();
        let Ok(records) = view.records(&DecompressLimits::default(), &mut scratch) else {
            return;
        };
        for record in records
            .map_while(Result::ok)
            .filter(|one| one.offset >= from)
        {
            look(view.header(), &record);
        }
    });
    next
}
