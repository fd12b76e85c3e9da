//! The checks that read: the bytes that replicas serve, and what their disks would keep.

use std::collections::BTreeMap;
use std::rc::Rc;

use kafka_lite::producer::ProducerTable;
use kafka_lite::record_batch::{BatchView, DecompressLimits};
use replication::VoterSet;
use storage::{AppendError, Engine, LogEvents, OpenError, ReadError};
use test_sim::disk::SimDisk;
use test_sim::executor::Executor;

use crate::cluster::model::{PartitionModel, is_quorum, term_at};
use crate::cluster::moves::losses;
use crate::cluster::node::Hosted;
use crate::cluster::scenario::{GROWING_PARTITION, log_key};
use crate::cluster::world::World;

/// Reads a replica from `from` to its high watermark, as a consumer would, and compares each
/// record. Returns whether the read was complete.
pub(crate) async fn read_and_compare(world: &World, hosted: &Hosted, from: i64) -> bool {
    compare_read(world, hosted, from, false).await
}

/// The same up to the last stable offset: exactly the committed records must come.
pub(crate) async fn read_stable_and_compare(world: &World, hosted: &Hosted, from: i64) -> bool {
    let log = hosted.replica.log();
    if from.max(log.log_start_offset()) < log.with_producers(ProducerTable::indexed_from) {
        world.count("searches for markers");
    }
    compare_read(world, hosted, from, true).await
}

/// Whether a record is neither a marker nor part of a transaction that is open or aborted.
pub(crate) fn is_visible(world: &World, partition: usize, offset: i64) -> bool {
    let transactions = world.transactions.as_ref();
    transactions.is_none_or(|one| one.history.borrow().is_visible(partition, offset))
}

async fn compare_read(world: &World, hosted: &Hosted, from: i64, is_stable: bool) -> bool {
    let (replica, log) = (&hosted.replica, hosted.replica.log());
    let end = match is_stable {
        true => replica.last_stable_offset(),
        false => replica.high_watermark(),
    };
    // After a restart, a follower's last stable offset may be below what it has compacted.
    let has_all_keys = !is_stable || replica.leadership().is_some();
    let name = format!("p{} n{}", hosted.partition, hosted.node);
    let rewrites = hosted.rewrites();
    let start = from.max(log.log_start_offset());
    let (mut next, mut found) = (start, Vec::new());
    while next < end {
        let read = match is_stable {
            true => replica.read_stable(next..end, 2 * 1024).await,
            false => log.read(next, end, 16 * 1024, true).await,
        };
        // An older image may be from when it was the sole voter, which verifies no checksums.
        let is_unverified = log.failure().is_some() || !log.is_repairable();
        if is_unverified && world.corruption.was_hit(hosted.partition, hosted.node) {
            return false;
        }
        let bytes = match read {
            Ok(pieces) if pieces.is_empty() => break,
            Ok(pieces) => pieces.concat(),
            Err(ReadError::OutOfRange { start, .. }) if start > next => return false,
            // Retention or a copy may remove a segment under the read.
            Err(ReadError::Disk(_)) => return false,
            Err(error) => panic!("[read] {name} at offset {next}: {error}"),
        };
        let model = world.models[hosted.partition].borrow();
        next = compare_batches(&model, &name, &bytes, next, &mut found);
    }
    if hosted.is_closed.get() {
        // The partition has left the node, and its log is being deleted.
        return false;
    }
    found.retain(|offset| *offset < end);
    let is_visible = |offset: &i64| is_visible(world, hosted.partition, *offset);
    if is_stable {
        let hidden = found.iter().find(|offset| !is_visible(offset));
        assert!(hidden.is_none(), "[aborted read] {name}: {hidden:?}");
    }
    let model = world.models[hosted.partition].borrow();
    let is_patched = is_patched_follower(world, hosted);
    if !world.scenario.partitions[hosted.partition].is_compacted {
        // A patch does not restore deleted records, and the follower's log start moves after it.
        let first = match is_patched {
            true => start.max(model.start_allowed),
            false => start,
        };
        let mut expected = (first..end).filter(|offset| !is_stable || is_visible(offset));
        let missing = expected.find(|offset| {
            found.binary_search(offset).is_err()
                && !world.corruption.is_destroyed(hosted.partition, *offset)
        });
        if log.log_start_offset() <= start {
            assert!(missing.is_none(), "[loss] {name} lacks {missing:?}");
        }
    } else if has_all_keys && rewrites.is_some() && rewrites == hosted.rewrites() {
        if found.len() < usize::try_from(end - start).unwrap_or(0) {
            world.count("reads with holes");
        }
        if log.log_start_offset() <= start {
            compare_keys(world, &model, &name, start..end, &found, is_patched);
        }
    }
    world.count("compared reads");
    true
}

fn is_patched_follower(world: &World, hosted: &Hosted) -> bool {
    world.counted("patches") > 0
        && world.corruption.was_hit(hosted.partition, hosted.node)
        && hosted.replica.leadership().is_none()
}

/// Adds the offsets of the records from `from` on to `found`; returns the offset after them.
fn compare_batches(
    model: &PartitionModel,
    name: &str,
    mut bytes: &[u8],
    from: i64,
    found: &mut Vec<i64>,
) -> i64 {
    let (mut next, mut scratch) = (from, Vec::new());
    while let Some((batch, rest)) = BatchView::split_first(bytes).unwrap() {
        let header = batch.header();
        assert!(batch.check_crc().is_ok(), "[read] {name}: {header:?}");
        assert!(header.next_offset() > next, "[read] {name}: offsets fall");
        for record in batch
            .records(&DecompressLimits::default(), &mut scratch)
            .unwrap()
        {
            let record = record.unwrap();
            let is_same = model.record_at(record.offset).is_some_and(|committed| {
                let (key, value) = &committed.batch.records[committed.index_in_batch];
                record.key == key.as_deref()
                    && record.value == value.as_deref()
                    && u32::try_from(header.partition_leader_epoch) == Ok(committed.term)
            });
            assert!(
                is_same,
                "[agreement] {name}: the record at {} is not the committed one: {header:?}",
                record.offset
            );
            if record.offset >= next {
                found.push(record.offset);
            }
        }
        (next, bytes) = (header.next_offset(), rest);
    }
    next
}

/// A consumer of a compacted log ends up with the latest value of each key, and without the keys
/// that were deleted.
fn compare_keys(
    world: &World,
    model: &PartitionModel,
    name: &str,
    range: std::ops::Range<i64>,
    found: &[i64],
    is_patched_follower: bool,
) {
    let record = |offset: i64| {
        let committed = model.record_at(offset).unwrap();
        let (key, value) = &committed.batch.records[committed.index_in_batch];
        (key.as_deref(), (offset, value.is_none()))
    };
    // A log that was compacted before its node joined the cluster may reach a follower as appends.
    // Until that has caught up, it lacks records whose successors it does not have yet. So does a
    // follower that has patched its log from a longer one.
    let is_replaced_later = |key: Option<&[u8]>| {
        (model.number == GROWING_PARTITION || is_patched_follower)
            && (range.end..model.committed_end()).any(|offset| record(offset).0 == key)
    };
    let is_visible = |offset: &i64| is_visible(world, model.number, *offset);
    let was_patched = |offset| {
        world
            .corruption
            .patched_offsets
            .contains(model.number, offset)
    };
    let latest: BTreeMap<_, _> = range.clone().filter(is_visible).map(record).collect();
    let found = found.iter().copied().filter(is_visible);
    let latest_found: BTreeMap<_, _> = found.map(record).collect();
    for (key, (offset, is_tombstone)) in latest {
        match latest_found.get(&key) {
            Some((found, _)) if *found == offset => {}
            None if is_tombstone => world.count("removed tombstones"),
            Some((_, true)) if is_tombstone => {}
            Some((old, _)) if is_tombstone && (was_patched(offset) || was_patched(*old)) => {
                world.count(crate::cluster::known_failure::RETURNED_KEYS);
            }
            other if is_tombstone => {
                panic!(
                    "[deleted keys] {name}: key {key:?}, deleted at {offset}, is back: {other:?}"
                )
            }
            _ if is_replaced_later(key) => {}
            _ => panic!("[loss] {name} lacks offset {offset}, the latest of key {key:?}"),
        }
    }
}

pub(crate) struct IgnoredEvents;

impl LogEvents for IgnoredEvents {
    fn handle_persisted(&self, _: u32, _: u64, _: u32) {}
    fn handle_hard_state_persisted(&self, _: u32, _: u32, _: Option<i32>) {}
    fn handle_failed(&self, _: u32, _: &AppendError) {}
}

/// Recovers a copy of what a node has flushed. Its own disk does not change.
pub(crate) fn recover_copy(
    world: &World,
    node: usize,
) -> Result<Engine<SimDisk, Executor>, OpenError> {
    let executor = Executor::new(0);
    let disk = world.nodes[node].disk().flushed_copy(&executor);
    let options = world.scenario.storage_options();
    let opening = Engine::open(disk, executor.clone(), options, Rc::new(IgnoredEvents));
    let opened = executor.block_on(opening).unwrap();
    executor.clear();
    opened.map(|opened| opened.engine)
}

/// Recovers a copy of each disk as a power cut would leave it now: a majority must have the last
/// committed record. Unlike the model's count, this does not believe what storage reports.
pub(crate) fn check_disks(world: &World, partition: usize, voters: [&VoterSet; 2]) {
    if world.corruption.affects_disks(partition) {
        return;
    }
    let model = world.models[partition].borrow();
    let offset = model.committed_end() - 1;
    let term = model.record_at(offset).unwrap().term;
    let holds = |number: &usize| {
        let engine = match recover_copy(world, *number) {
            Ok(engine) => engine,
            // It may have had the record.
            Err(_) if losses::has_corrupt_journal(world, *number) => return true,
            Err(error) => panic!("[recovery] n{number}: {error}"),
        };
        let log = engine.log(log_key(partition));
        log.is_some_and(|log| log.log_end_offset() > offset && term_at(&log, offset) == Some(term))
    };
    let holders: Vec<usize> = (0..world.nodes.len()).filter(holds).collect();
    assert!(
        voters.iter().any(|set| is_quorum(set, &holders)),
        "[majority] p{partition}: offset {offset} is committed, and would survive a power cut \
         only on {holders:?} of {voters:?}"
    );
    world.count("compared disks");
}
