//! The lag of readers, measured on the leaders of their partitions.

use std::rc::Rc;

use bytes::Bytes;
use daemon_node_base::limits::{BACKLOG_READ_TIMEOUT, PARTITIONS_PER_STEP, READERS_REPORT_TIMEOUT};
use daemon_runtime::metrics::{Collector, Family, Kind};
use daemon_runtime::task;
use kafka_lite::record_batch::{BatchView, DecompressLimits};
use kafka_lite::serialize::to_postcard;
use kafka_lite::wall_clock::{Arrival, ClockTag, arrival_ms};
use serde::{Deserialize, Serialize};
use storage_policy::readers::{Backlog, Lag, ReaderState, Report};
use storage_segments::disk::Clock;

use super::load::is_overdue;
use super::{store_of, stores};
use crate::deletion::ages;
use crate::partition::{Isolation, Partition};
use crate::peers::{self, Call};
use crate::shard::Shard;
use crate::site::routes;

/// The payload of the response is the node's [`Report`].
#[derive(Clone, Serialize, Deserialize)]
struct ReportCall;

impl Call for ReportCall {
    const ID: u16 = 191;
    type Response = ();
}

pub(super) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, _: ReportCall, _| async move {
        let encoded = to_postcard(&of_node(&shard).await);
        ((), Bytes::from(encoded))
    });
}

/// The readers of the partitions that this shard leads. The caller continues in a time slice.
#[inline(never)]
pub fn of_shard(shard: &Shard) -> impl Future<Output = Report> {
    task::boxed(async move {
        let report = shard.readers.report.run(shard, measure(shard)).await;
        shard.yield_if_due().await;
        report
    })
}

async fn measure(shard: &Shard) -> Report {
    let mut report = Report::default();
    let kinds = stores(shard).map(super::PositionStore::kind);
    report
        .unloaded
        .extend(kinds.filter(|kind| is_overdue(shard, *kind)));
    let partitions = shard.state().partitions().all();
    for step in partitions.chunks(PARTITIONS_PER_STEP) {
        shard.yield_if_due().await;
        for partition in step.iter().filter(|partition| !partition.is_deleted()) {
            for state in observe(shard, partition) {
                let lag = lag(shard, partition, &state);
                report.add(partition.topic(), state, lag.unwrap_or_default());
            }
        }
    }
    report
}

/// The readers of the partitions that this node leads.
#[inline(never)]
pub fn of_node(shard: &Rc<Shard>) -> impl Future<Output = Report> {
    task::boxed(async move {
        let mut report = Report::default();
        for target in 0..shard.shard_count() {
            let part = shard.call_async(target, |there| async move { of_shard(&there).await });
            report.merge(part.await);
        }
        report
    })
}

/// The readers of all partitions that have a leader.
#[inline(never)]
pub fn of_cluster(shard: &Rc<Shard>) -> impl Future<Output = Report> {
    task::boxed(async move {
        let mut report = of_node(shard).await;
        for (node, response) in peers::call_others(shard, ReportCall, READERS_REPORT_TIMEOUT).await
        {
            match response
                .ok()
                .and_then(|((), payload)| postcard::from_bytes(&payload).ok())
            {
                Some(part) => report.merge(part),
                None if peers::is_up(shard, node) => report.nodes_missing.push(node),
                None => {}
            }
        }
        report
    })
}

/// Keeps the ages of backlogs current between reports.
pub fn sample(shard: &Shard, partition: &Partition, has_changed: bool) {
    if has_changed || !partition.registered.backlogs.borrow().is_empty() {
        observe(shard, partition);
    }
}

/// Updates the backlogs of a partition and returns its readers; none on a follower.
fn observe(shard: &Shard, partition: &Partition) -> Vec<ReaderState> {
    let mut before = partition.registered.backlogs.take();
    if !partition.decides_start() {
        return Vec::new();
    }
    let (now, end) = (shard.clock().now(), partition.last_stable_offset());
    // Or else each start would report the whole log for a moment.
    let is_loading = |state: &ReaderState| {
        let store = store_of(shard, state.reader.kind).filter(|_| !state.is_known);
        store.is_some_and(|one| partition.awaits_load(shard, one) && !is_overdue(shard, one.kind()))
    };
    let readers = partition.readers();
    for state in readers
        .iter()
        .filter(|one| one.position < end && !is_loading(one))
    {
        let known = before.iter().position(|(one, _)| *one == state.reader);
        let is_inherited = state.position < partition.own_offset();
        let backlog = known
            .and_then(|place| {
                before
                    .swap_remove(place)
                    .1
                    .continued(now, state.position..end)
            })
            .unwrap_or_else(|| Backlog::new(now, state.position..end, is_inherited));
        if backlog.due_read(now).is_some()
            && let Some(shard) = partition.shard()
            && !shard.readers.is_read_due.replace(true)
            && !shard.readers.is_reading.replace(true)
        {
            task::spawn(read_timestamps(shard));
        }
        let mut backlogs = partition.registered.backlogs.borrow_mut();
        backlogs.reserve_exact(1);
        backlogs.push((state.reader.clone(), backlog));
    }
    readers
}

fn lag(shard: &Shard, partition: &Partition, state: &ReaderState) -> Option<Lag> {
    let backlogs = partition.registered.backlogs.borrow();
    let (_, backlog) = backlogs.iter().find(|(one, _)| *one == state.reader)?;
    let age = backlog.age(
        shard.clock().now(),
        shard.wall_clock_ms(),
        partition.last_append_ms(),
    );
    let stored_seconds = ages::stored_ms(shard, partition, state.position).div_euclid(1000);
    Some(Lag {
        records: partition.lag_records(state),
        bytes: partition.bytes_from(state.position),
        waited_seconds: backlog
            .waited(shard.clock().now(), age)
            .as_secs()
            .max(stored_seconds),
        age_seconds: age.as_secs().max(stored_seconds),
    })
}

/// Reads the timestamps that are due, one batch at a time.
async fn read_timestamps(shard: Rc<Shard>) {
    let mut is_bucket_silent = false;
    while shard.readers.is_read_due.take() {
        read_round(&shard, &mut is_bucket_silent).await;
    }
    shard.readers.is_reading.set(false);
}

async fn read_round(shard: &Shard, is_bucket_silent: &mut bool) {
    for partition in shard.state().partitions().all() {
        let (backlogs, now) = (&partition.registered.backlogs, shard.clock().now());
        let due = || {
            backlogs
                .borrow()
                .iter()
                .find_map(|(_, one)| one.due_read(now))
        };
        while let Some(offset) = due().filter(|_| !shard.is_stopping()) {
            shard.yield_if_due().await;
            let (is_remote, mut timestamp_ms) = (partition.is_remote(offset), None);
            if !is_remote {
                timestamp_ms = timestamp_at(shard, &partition, offset).await;
            } else if !*is_bucket_silent {
                let read = task::timeout(
                    BACKLOG_READ_TIMEOUT,
                    timestamp_at(shard, &partition, offset),
                );
                timestamp_ms = read.await.ok().flatten();
                *is_bucket_silent = timestamp_ms.is_none();
            }
            for (_, backlog) in backlogs.borrow_mut().iter_mut() {
                if backlog.due_read(now) == Some(offset) {
                    backlog.handle_read(now, offset, timestamp_ms);
                }
            }
        }
    }
}

/// Record bytes of a batch that is decompressed in case it has an arrival from another site. The
/// age of a larger one counts from its timestamp.
const ARRIVAL_READ_BYTES_MAX: usize = 1 << 20;

async fn timestamp_at(shard: &Shard, partition: &Partition, offset: i64) -> Option<i64> {
    let pieces = partition
        .read(offset..i64::MAX, Isolation::ReadUncommitted, 1)
        .await
        .ok()?;
    let (first, _) = BatchView::split_first(pieces.first()?).ok()??;
    let header = first.header();
    let has_device_times = routes::has_device_times(shard, partition.topic());
    // Any other topic may get such times from a mirror or a downlink.
    let is_small = header.estimated_record_bytes() <= ARRIVAL_READ_BYTES_MAX;
    if !has_device_times && (header.clock_tag() != ClockTag::NONE || !is_small) {
        return Some(header.max_timestamp);
    }
    let mut scratch = Vec::new();
    let records = first.records(&DecompressLimits::default(), &mut scratch);
    let record = records.ok().and_then(|mut records| records.next()?.ok());
    match record.as_ref().and_then(Arrival::of) {
        Some(Arrival::Forwarded(forwarded_ms)) => Some(forwarded_ms),
        _ if has_device_times => Some(arrival_ms(&record?)),
        _ => Some(header.max_timestamp),
    }
}

/// Adds the metrics of a shard's report.
pub(crate) fn collect(report: &Report, collector: &mut Collector) {
    for one in &report.readers {
        let labels = [
            ("kind", one.reader.kind.name()),
            ("reader", one.reader.name.as_str()),
        ];
        collector.number(&LAG, &labels, one.lag.records);
        collector.number(&AGE, &labels, one.lag.age_seconds);
        collector.number(&ORPHANED, &labels, one.orphaned_topics.len() as u64);
    }
}

static LAG: Family = Family {
    name: "sluice_reader_lag_records",
    help: "Records that wait for a mirror, bridge, upload or transform, whether it runs or not.",
    kind: Kind::Gauge,
};
static AGE: Family = Family {
    name: "sluice_reader_oldest_age_seconds",
    help: "Age of the oldest record that waits for a reader.",
    kind: Kind::Gauge,
};
static ORPHANED: Family = Family {
    name: "sluice_reader_orphaned_topics",
    help: "Topics that are kept for a reader whose settings no longer select them.",
    kind: Kind::Gauge,
};
