//! What a replica does to its log: dense start, commit index, truncations under way, manifests.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::producer::ProducerCheck;
use storage_journal::side_table::{SideEntry, SideKind, SideTable};
use storage_segments::disk::Disk;
use storage_segments::testing::{MemoryDisk, Random, block_on};

use crate::engine::tests::producers::{check, duplicate_of, produced};
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log, read_all, start_term};
use crate::{AppendError, Entry};

pub(super) fn append_side(log: &TestLog, kind: SideKind, payload: &[u8]) {
    let entry = Entry::Side {
        index: log.next_index(),
        term: log.with_side_table(SideTable::last_term).unwrap(),
        kind,
        payload: Bytes::copy_from_slice(payload),
    };
    log.append(entry).unwrap();
}

pub(super) fn save_checkpoint(harness: &mut Harness) {
    let engine = harness.engine.clone();
    harness.run(engine.shared.checkpoint(false)).unwrap();
}

fn restart(disk: &MemoryDisk) -> (Harness, TestLog) {
    disk.lose_power();
    disk.hold_writes(None);
    let harness = Harness::open(disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.failure(), None);
    (harness, log)
}

fn poll_once(future: std::pin::Pin<&mut impl Future>) -> bool {
    future
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_ready()
}

/// One index of a log, as a table that is never pruned knows it.
#[derive(Clone, Debug)]
struct Modelled {
    offset: i64,
    term: u32,
    side: Option<SideEntry>,
}

fn check_against(log: &TestLog, model: &[Modelled], context: &str) {
    assert_eq!(log.next_index(), model.len() as u64 + 1, "{context}");
    let (side, dense_start) = (log.with_side_table(Clone::clone), log.dense_start());
    let mut in_force = std::collections::BTreeMap::new();
    for (index, entry) in (1_u64..).zip(model) {
        let is_kept_record = entry.side.is_none() && entry.offset >= log.log_start_offset();
        if is_kept_record {
            assert_eq!(side.index_of_offset(entry.offset), index, "{context}");
            assert_eq!(
                side.term_at_offset(entry.offset),
                Some(entry.term),
                "{context}"
            );
        }
        if is_kept_record || index + 1 >= dense_start {
            assert_eq!(side.offset_of_index(index), entry.offset, "{context}");
            assert_eq!(side.term_at_index(index), Some(entry.term), "{context}");
        }
        match &entry.side {
            Some(one) if index >= dense_start => assert!(side.entries().contains(one), "{context}"),
            Some(one) if one.kind != SideKind::TermStart => {
                let tag = one.payload.first().filter(|_| one.kind == SideKind::Note);
                in_force.insert(tag, one);
            }
            Some(_) | None => {}
        }
    }
    assert!(
        in_force.values().all(|one| side.entries().contains(one)),
        "{context}"
    );
}

fn append_random(log: &TestLog, model: &mut Vec<Modelled>, term: &mut u32, random: &mut Random) {
    let offset = log.log_end_offset();
    let choice = if model.is_empty() { 0 } else { random.below(7) };
    let byte = u8::try_from(random.below(3)).unwrap();
    match choice {
        0 | 1 => {
            *term += 1;
            start_term(log, *term);
        }
        2 => append_side(log, SideKind::VoterSet, &[byte]),
        3 => append_side(log, SideKind::Note, &[byte, 9]),
        4 => drop(append(log, batch(1, 70_000, byte))),
        _ => drop(append(log, batch(1, 10, byte))),
    }
    let last = log
        .with_side_table(|side| side.entries().last().cloned())
        .unwrap();
    model.push(Modelled {
        offset,
        term: last.term,
        side: (choice < 4).then_some(last),
    });
}

#[test]
fn the_side_table_stays_exact_through_pruning_truncation_and_crashes() {
    for seed in 0..40 {
        let (disk, mut random) = (MemoryDisk::new(), Random::new(seed));
        let mut harness = Harness::open(&disk, small_ring());
        // It holds the journal back, so that old entries are replayed over new checkpoints.
        append(&new_log(&harness, 2), batch(1, 10, 1));
        let mut log = harness.engine.create_log(
            key(1),
            "topic1",
            storage_journal::options::LogConfig::default(),
        );
        let (mut model, mut term) = (Vec::new(), 0);
        for step in 0..70 {
            let context = format!("seed {seed}, step {step}");
            let dense_start = log.dense_start();
            let uncommitted = usize::try_from(log.next_index() - dense_start).unwrap();
            let index = dense_start + random.below(uncommitted + 1) as u64;
            match random.below(14) {
                0 | 1 => drop(log.set_dense_start(index)),
                2 => {
                    let offset = log.with_side_table(|side| side.offset_of_index(index));
                    harness.run(log.set_log_start_offset(offset >> 1)).unwrap();
                }
                3 => {
                    harness.events.persisted.borrow_mut().clear();
                    harness.run(log.truncate_from(index)).unwrap();
                    model.truncate(usize::try_from(index - 1).unwrap());
                    harness.settle();
                    assert_eq!(log.log.state.borrow().durable.released_index(), index - 1);
                    harness.events.persisted.borrow_mut().clear();
                }
                4 => save_checkpoint(&mut harness),
                5 if !model.is_empty() && step > 20 => {
                    save_checkpoint(&mut harness);
                    append_random(&log, &mut model, &mut term, &mut random);
                    if step % 2 == 0 {
                        harness.settle();
                    }
                    let persisted = log.log.state.borrow().durable.released_index();
                    (harness, log) = restart(&disk);
                    assert!(log.next_index() > persisted, "{context}");
                    assert_eq!(
                        log.dense_start(),
                        dense_start.min(log.next_index()),
                        "{context}"
                    );
                    model.truncate(usize::try_from(log.next_index() - 1).unwrap());
                }
                6 | 7 => harness.settle(),
                _ => append_random(&log, &mut model, &mut term, &mut random),
            }
            check_against(&log, &model, &context);
        }
    }
}

#[test]
fn elections_and_notes_without_records_do_not_grow_the_side_table() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append_side(&log, SideKind::VoterSet, b"abc");
    append(&log, batch(3, 10, 1));
    for term in 2..100 {
        start_term(&log, term);
        append_side(&log, SideKind::Note, &[u8::from(term % 2 == 0)]);
        harness.settle();
        harness.run(log.set_dense_start(log.next_index())).unwrap();
    }
    let side = log.with_side_table(Clone::clone);
    let kinds: Vec<_> = side.entries().iter().map(|one| one.kind).collect();
    assert_eq!(kinds, [SideKind::VoterSet, SideKind::Note, SideKind::Note]);
    let (_, log) = restart(&disk);
    assert_eq!(log.with_side_table(Clone::clone), side);
    assert_eq!(
        (log.dense_start(), log.end_offset_of_term(1)),
        (202, Some((1, 3)))
    );
}

#[test]
fn only_a_replicated_log_makes_the_checkpoint_version_2() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(3, 10, 1));
    start_term(&log, 2);
    harness.run(log.set_log_start_offset(1)).unwrap();
    let version = |harness: &mut Harness| {
        save_checkpoint(harness);
        disk.content("journal/shard-000/checkpoint").unwrap()[8]
    };
    assert_eq!((version(&mut harness), log.dense_start()), (1, 3));
    log.note_commit_index(5);
    assert_eq!(version(&mut harness), 2);
    let (_, log) = restart(&disk);
    log.remove_empty_terms();
    assert_eq!((log.commit_index(), log.next_index()), (5, 6));
}

/// Producer 7 has two batches, then others follow, then five of its own from offset 604 on.
fn log_with_a_full_window(harness: &mut Harness, value_bytes: usize) -> TestLog {
    let log = new_log(harness, 1);
    log.note_commit_index(1);
    for sequence in [0, 2] {
        append(&log, produced(7, sequence, value_bytes));
    }
    for seed in 0..3 {
        append(&log, batch(200, 1, seed));
        if value_bytes > 1_000 {
            harness.run(log.roll()).unwrap();
        }
    }
    harness.settle();
    log
}

fn append_window(log: &TestLog, value_bytes: usize) {
    for sequence in [4, 6, 8, 10, 12] {
        append(log, produced(7, sequence, value_bytes));
    }
}

fn check_rebuilt(log: &TestLog) {
    assert_eq!(check(log, &produced(7, 2, 1)), duplicate_of(2));
    assert_eq!(check(log, &produced(7, 4, 1)), ProducerCheck::Append);
    assert!(matches!(
        check(log, &produced(7, 6, 1)),
        ProducerCheck::Refuse(_)
    ));
}

#[test]
fn a_producer_that_loses_its_whole_window_is_rebuilt_at_any_crash() {
    for value_bytes in [10, 40_000] {
        for stop in 0.. {
            let disk = MemoryDisk::new();
            let mut harness = Harness::open(&disk, small_ring());
            let log = log_with_a_full_window(&mut harness, value_bytes);
            let index = log.next_index();
            append_window(&log, value_bytes);
            harness.settle();
            save_checkpoint(&mut harness);
            disk.stop_after(Some(stop));
            let result = harness.run(log.truncate_from(index));
            let (_, recovered) = restart(&disk);
            assert_eq!(recovered.next_index() == index, stop > 0);
            if stop > 0 {
                check_rebuilt(&recovered);
            }
            if result.is_ok() {
                check_rebuilt(&log);
                break;
            }
        }
    }
}

#[test]
fn a_producer_whose_window_a_crash_took_is_rebuilt() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = log_with_a_full_window(&mut harness, 40_000);
    disk.hold_writes(Some(".log"));
    append_window(&log, 40_000);
    save_checkpoint(&mut harness);
    let (_, log) = restart(&disk);
    assert_eq!(log.log_end_offset(), 604);
    check_rebuilt(&log);
}

#[test]
fn a_manifest_has_the_state_as_of_its_index() {
    for value_bytes in [10, 40_000] {
        let mut harness = Harness::open(&MemoryDisk::new(), small_ring());
        let log = log_with_a_full_window(&mut harness, value_bytes);
        start_term(&log, 2);
        append_window(&log, value_bytes);
        harness.settle();
        for (index, expected) in [(0, (0, 0, 0)), (2, (3, 1, 2)), (606, (606, 2, 604))] {
            let manifest = harness.run(log.manifest(index)).unwrap();
            assert_eq!(
                (
                    manifest.last_index(),
                    manifest.last_term(),
                    manifest.end_offset()
                ),
                expected
            );
        }
        let manifest = harness.run(log.manifest(500)).unwrap();
        assert_eq!((manifest.last_index(), manifest.last_term()), (605, 1));

        // The receiver has run for longer than producers are remembered.
        let mut receiver = Harness::open(&MemoryDisk::new(), small_ring());
        receiver.clock.now.set(Duration::from_secs(3 * 86_400));
        let copy = new_log(&receiver, 1);
        let install = receiver.run(copy.begin_install()).unwrap();
        receiver.run(install.finish(&manifest)).unwrap();
        check_rebuilt(&copy);
    }
}

#[test]
fn unflushed_entries_below_a_truncation_are_still_reported() {
    let mut harness = Harness::open(&MemoryDisk::new(), small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(2, 10, 1));
    start_term(&log, 2);
    append(&log, batch(2, 10, 2));
    harness.run(log.truncate_from(4)).unwrap();
    assert_eq!(harness.events.persisted.borrow()[&log.slot()], (3, 1));
}

#[test]
fn large_appends_after_a_truncation_are_written_although_they_end_lower() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(100, 1_000, 1));
    // The segment writer takes the log with its goal of 100 and waits for the truncation.
    let mut truncation = pin!(log.truncate_from(2));
    assert!(!poll_once(truncation.as_mut()));
    while !poll_once(truncation.as_mut()) {
        harness.settle();
    }
    disk.hold_writes(Some(".log"));
    append(&log, batch(1, 70_000, 2));
    harness.settle();
    append(&log, batch(1, 70_000, 3));
    disk.hold_writes(None);
    harness.settle();
    assert_eq!(harness.persisted(log.slot()), 3);
}

#[test]
fn a_read_that_overlaps_a_truncation_does_not_halt_the_log() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    for seed in 0..3 {
        append(&log, batch(1, 70_000, seed));
    }
    harness.settle();
    disk.hold_next_read();
    let mut read = pin!(log.read(0, 3, 1 << 20, true));
    assert!(!poll_once(read.as_mut()));
    harness.run(log.truncate_from(3)).unwrap();
    assert!(disk.release_read());
    let found = harness.run(read).unwrap().concat();
    assert_eq!(log.failure(), None);
    assert!(found == read_all(&mut harness, &log, 0));
}

#[test]
fn a_log_start_inside_an_unflushed_batch_never_becomes_the_log_end() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(2, 10, 1));
    harness.settle();
    disk.hold_writes(Some(".log"));
    append(&log, batch(10, 10_000, 2));
    let mut change = pin!(log.set_log_start_offset(7));
    for _ in 0..4 {
        assert!(!poll_once(change.as_mut()));
        harness.settle();
    }
    let (mut harness, log) = restart(&disk);
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (2, 2));
    append(&log, batch(10, 10_000, 2));
    harness.run(log.set_log_start_offset(7)).unwrap();
    let (_, log) = restart(&disk);
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (7, 12));
}

#[test]
fn a_replica_whose_segment_is_missing_halts_at_the_start_or_at_a_read() {
    for is_open in [false, true] {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, small_ring());
        log_with_a_full_window(&mut harness, 40_000);
        let engine = harness.engine.clone();
        harness.run(engine.shutdown()).unwrap();
        let opened = is_open.then(|| restart(&disk).0);
        block_on(disk.remove("logs/topic1-0~01010101/00000000000000000000.log")).unwrap();
        let mut harness = opened.unwrap_or_else(|| Harness::open(&disk, small_ring()));
        let log = harness.engine.log(key(1)).unwrap();
        if is_open {
            assert!(harness.run(log.read(0, 1, 1, true)).is_err());
        }
        assert!(
            matches!(log.failure(), Some(AppendError::Halted(_))),
            "{is_open}"
        );
    }
}

#[test]
fn producers_are_not_stale_when_the_log_start_moved_without_a_checkpoint() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = log_with_a_full_window(&mut harness, 10);
    save_checkpoint(&mut harness);
    append_window(&log, 10);
    harness.settle();
    disk.refuse("rename", 0);
    harness.run(log.set_log_start_offset(614)).unwrap();
    assert!(!disk.will_refuse());
    let (_, log) = restart(&disk);
    assert_eq!(check(&log, &produced(7, 14, 1)), ProducerCheck::Append);
}

#[test]
fn a_single_node_refuses_no_producer_whose_last_batches_went_without_a_checkpoint() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, produced(7, 2, 10));
    harness.settle();
    save_checkpoint(&mut harness);
    append_window(&log, 10);
    harness.settle();
    disk.refuse("rename", 0);
    harness.run(log.set_log_start_offset(12)).unwrap();
    assert!(!disk.will_refuse());
    let (_, log) = restart(&disk);
    assert_eq!(check(&log, &produced(7, 14, 1)), ProducerCheck::Append);
}
