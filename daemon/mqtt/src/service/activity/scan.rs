//! Finds the topics of new messages in the partitions that this node leads.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_mqtt_storage::base::refusals;
use daemon_mqtt_storage::log::{flows, rules};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_node_base::limits::PARTITIONS_PER_STEP;
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits, Record};
use kafka_lite::wall_clock::arrival_ms;
use mqtt_activity::Extent;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::{CLIENT, RETAIN};
use storage_segments::disk::Clock as _;

use super::state;

/// Bytes of one read; a larger batch comes whole.
pub(super) const READ_BYTES: usize = 64 << 10;

/// In the background, the pauses are this many times as long as the reads.
const PAUSE_FACTOR: u32 = 50;

/// Shorter pauses are added up, and longer ones cut.
const PAUSES: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Background,
    /// An operator is waiting.
    Full,
}

/// Reads the partitions in turn, until all are read or the deadline has passed.
pub(super) async fn run(shard: &Rc<Shard>, deadline: Duration, pace: Pace) {
    let (state, clock) = (state(shard), shard.clock());
    let mut queue = VecDeque::new();
    for id in 0..shard.shard_count() {
        // Offsets that arrived out of order would seem to be those of a restored log.
        let _turn = state.read_turn.reserve(1).await;
        let extents = shard.call_async(id, extents).await;
        let (mut tables, now_ms) = (state.tables.borrow_mut(), shard.wall_clock_ms());
        for (name, extent) in extents {
            tables.handle_extent(name, extent, now_ms);
            queue.extend(tables.poll_read(name).map(|_| (id, name)));
        }
    }
    // If the time is too short for all, it is not always the same ones that wait.
    let first = (clock.now().subsec_micros() as usize).checked_rem(queue.len());
    queue.rotate_left(first.unwrap_or(0));
    let mut pause = Duration::ZERO;
    while let Some((id, name)) = queue.pop_front()
        && !shard.is_stopping()
    {
        let started = clock.now();
        if step(shard, id, name).await.is_some() {
            queue.push_back((id, name));
        }
        pause += clock.now().saturating_sub(started) * PAUSE_FACTOR;
        match pace == Pace::Background && pause >= PAUSES.start {
            true => task::sleep(std::mem::take(&mut pause).min(PAUSES.end)).await,
            false => shard.yield_now().await,
        }
        if clock.now() >= deadline {
            break;
        }
    }
}

/// The partitions that a shard leads and that may hold messages.
async fn extents(shard: Rc<Shard>) -> Vec<(PartitionName, Extent)> {
    let (history, mut extents) = (rules::history(&shard), Vec::new());
    for (partition, number) in shard.state().partitions().all().into_iter().zip(1_usize..) {
        if number.is_multiple_of(PARTITIONS_PER_STEP) {
            shard.yield_if_due().await;
        }
        let name = PartitionName {
            topic_id: partition.topic_id().0,
            partition: partition.index(),
        };
        let has_records = partition.is_ready() && partition.high_watermark() > 0;
        if has_records && rules::decoder(&history, partition.topic(), name).has_messages() {
            let extent = Extent {
                start: partition.first_offset(),
                local_start: partition.first_local_offset(),
                end: partition.last_stable_offset(),
            };
            extents.push((name, extent));
        }
    }
    extents
}

fn client_id<'a>(record: &Record<'a>) -> Option<&'a str> {
    let header = { record.headers }.find(|header| header.key == CLIENT)?;
    str::from_utf8(header.value?).ok()
}

fn clears_retained(record: &Record<'_>) -> bool {
    let mut headers = record.headers;
    record.value.is_none_or(<[u8]>::is_empty) && headers.any(|header| header.key == RETAIN)
}

/// One read; `None` if the partition has nothing more for now.
async fn step(shard: &Rc<Shard>, owner: ShardId, name: PartitionName) -> Option<()> {
    let state = state(shard);
    let _turn = state.read_turn.reserve(1).await;
    let window = state.tables.borrow_mut().poll_read(name)?;
    let _memory = shard.budgets().reserve_first_batch(0, 1).await;
    let offsets = window.clone();
    let (pieces, own_offset) = shard
        .call_async(owner, move |there| read(there, name, offsets))
        .await?;
    let (catalog, history) = (shard.catalog(), rules::history(shard));
    let kafka_topic = &catalog.topic_by_id(&name.topic_id)?.name;
    let decoder = rules::decoder(&history, kafka_topic, name);
    let mut publications = Vec::new();
    let (mut tables, now_ms) = (state.tables.borrow_mut(), shard.wall_clock_ms());
    let end = visit_records(shard, &pieces, &mut |batch, record| {
        // Earlier records belong to another process or node.
        if window.contains(&record.offset) && record.offset >= own_offset {
            publications.extend(decoder.publication(batch, record));
        }
        if window.contains(&record.offset)
            && let Some(topic) = decoder.topic(batch, record)
        {
            let names = (&*topic, client_id(record).unwrap_or_default());
            tables.handle_message(names, (name, record.offset), arrival_ms(record), now_ms);
            if decoder.ignores_retain(record) {
                refusals::RETAIN_HEADER.reached(format_args!("MQTT topic {topic:?}"));
            }
            if clears_retained(record) {
                tables.handle_cleared(&topic, (name, record.offset));
            }
        }
    });
    flows::count_publications(shard, kafka_topic, &publications);
    // Compaction may have left nothing.
    let end = end
        .filter(|end| window.contains(&(end - 1)))
        .unwrap_or(window.end);
    tables.handle_read(name, window.start..end, now_ms);
    Some(())
}

/// The batches, and the first offset of the present leadership.
///
/// `None` if the offsets cannot be read now. The scrub repairs damage, or records it as lost.
async fn read(
    shard: Rc<Shard>,
    name: PartitionName,
    offsets: Range<i64>,
) -> Option<(Vec<Bytes>, i64)> {
    let partition = shard
        .state()
        .partitions()
        .get(Uuid(name.topic_id), name.partition)?;
    let is_readable = partition.is_ready()
        && partition.failure().is_none()
        && !partition.is_remote(offsets.start)
        && offsets.end <= partition.last_stable_offset();
    if !is_readable {
        return None;
    }
    let own_offset = partition.own_offset();
    let pieces = partition
        .try_read_stable(offsets, READ_BYTES)
        .await
        .ok()??;
    Some((pieces, own_offset))
}

/// Visits the records of the intact batches. Returns the offset after the last batch.
pub(super) fn visit_records(
    shard: &Shard,
    pieces: &[Bytes],
    visit: &mut dyn FnMut(&BatchHeader, &Record<'_>),
) -> Option<i64> {
    let output_bytes_max = shard.budgets().plan.stored_decompressed_bytes_max();
    let (limits, mut scratch, mut end) = (DecompressLimits { output_bytes_max }, Vec::new(), None);
    for mut rest in pieces.iter().map(|piece| &**piece) {
        while let Ok(Some((batch, after))) = BatchView::split_first(rest) {
            (rest, end) = (after, Some(batch.header().next_offset()));
            if !batch.header().is_control()
                && batch.check_crc().is_ok()
                && let Ok(records) = batch.records(&limits, &mut scratch)
            {
                records
                    .map_while(Result::ok)
                    .for_each(|record| visit(batch.header(), &record));
            }
        }
    }
    end
}
