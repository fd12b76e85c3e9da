//! The log start moves while the journal is slow, a file cannot be removed, or the power goes.

use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Waker};

use storage_journal::options::LogConfig;
use storage_segments::testing::MemoryDisk;

use crate::ChangeError;
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log, read_all};

/// A log of six segments and its files, since a start: the journal tells nothing of it.
fn six_old_segments(disk: &MemoryDisk) -> (Harness, TestLog, usize) {
    let (mut harness, log) = six_segments(disk);
    let files = log_files(disk);
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    drop(log);
    let (harness, log) = reopen(disk);
    (harness, log, files)
}

/// A log of six batches in as many segments, of which the last is written to.
fn six_segments(disk: &MemoryDisk) -> (Harness, TestLog) {
    let mut harness = Harness::open(disk, small_ring());
    let log = new_log(&harness, 1);
    log.apply_config(LogConfig {
        segment_bytes: 100_000,
        ..LogConfig::default()
    });
    for seed in 0..6 {
        append(&log, batch(1, 70_000, seed));
        harness.settle();
    }
    (harness, log)
}

fn reopen(disk: &MemoryDisk) -> (Harness, TestLog) {
    disk.lose_power();
    let harness = Harness::open(disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    (harness, log)
}

fn log_files(disk: &MemoryDisk) -> usize {
    let paths = disk.paths();
    paths.iter().filter(|path| path.ends_with(".log")).count()
}

#[test]
fn no_file_goes_before_the_log_start_is_durable_whoever_asked_first() {
    let disk = MemoryDisk::new();
    let (mut harness, log) = six_segments(&disk);
    let files = log_files(&disk);
    disk.hold_writes(Some("journal"));
    let mut first = pin!(log.set_log_start_offset(4));
    let mut second = pin!(log.set_log_start_offset(4));
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..4 {
        assert!(first.as_mut().poll(&mut context).is_pending());
        assert!(second.as_mut().poll(&mut context).is_pending());
        harness.settle();
    }
    assert_eq!((disk.held_count(), log_files(&disk)), (1, files));
    disk.hold_writes(None);
    harness.run(first).unwrap();
    harness.run(second).unwrap();
    assert_eq!(log_files(&disk), files - 4);
    let (mut harness, log) = reopen(&disk);
    assert_eq!((log.failure(), log.log_start_offset()), (None, 4));
    read_all(&mut harness, &log, 4);
}

#[test]
fn what_could_not_be_removed_goes_with_the_next_call() {
    let disk = MemoryDisk::new();
    let (mut harness, log) = six_segments(&disk);
    let (files, bytes) = (log_files(&disk), log.size_bytes());
    disk.refuse("remove", 2);
    let refused = harness.run(log.set_log_start_offset(5));
    assert!(matches!(refused, Err(ChangeError::Disk(_))), "{refused:?}");
    assert!(log_files(&disk) > files - 5 && log.size_bytes() > bytes >> 1);
    harness.run(log.set_log_start_offset(5)).unwrap();
    assert_eq!(log_files(&disk), files - 5);
    assert!(log.segments().closed.is_empty());
}

#[test]
fn a_crash_between_removals_leaves_no_file_below_the_log_start() {
    let mut is_complete = false;
    for stop in 0..100 {
        let disk = MemoryDisk::new();
        let (mut harness, log, files) = six_old_segments(&disk);
        disk.stop_after(Some(stop));
        is_complete = harness.run(log.set_log_start_offset(5)).is_ok();
        let (mut harness, log) = reopen(&disk);
        let removed = usize::try_from(log.log_start_offset()).unwrap();
        assert_eq!(log_files(&disk), files - removed, "operation {stop}");
        read_all(&mut harness, &log, log.log_start_offset());
        if is_complete {
            break;
        }
    }
    assert!(is_complete);
}

#[test]
fn a_checkpoint_between_removals_tells_of_what_is_left() {
    let disk = MemoryDisk::new();
    let (mut harness, log, files) = six_old_segments(&disk);
    disk.hold_writes(Some("00000000000000000004."));
    let mut removal = Box::pin(log.set_log_start_offset(5));
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..4 {
        assert!(removal.as_mut().poll(&mut context).is_pending());
        harness.settle();
    }
    assert_eq!(log_files(&disk), files - 4);
    let shared = Rc::clone(&harness.engine.shared);
    harness.run(shared.checkpoint(false)).unwrap();
    drop(removal);
    disk.hold_writes(None);
    let (mut harness, log) = reopen(&disk);
    assert_eq!((log_files(&disk), log.log_start_offset()), (files - 5, 5));
    read_all(&mut harness, &log, 5);
}

#[test]
fn a_segment_that_a_crash_left_empty_is_not_removed_with_what_the_journal_had_for_it() {
    let mut is_complete = false;
    for stop in 0..100 {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, small_ring());
        let log = new_log(&harness, 1);
        append(&log, batch(20, 100, 1));
        harness.settle();
        harness.run(log.set_log_start_offset(10)).unwrap();
        let all = read_all(&mut harness, &log, 10);
        disk.stop_after(Some(stop));
        is_complete = harness.run(log.write_back()).is_ok();
        let (mut harness, log) = reopen(&disk);
        harness.run(log.write_back()).unwrap();
        harness.run(log.set_log_start_offset(10)).unwrap();
        let engine = harness.engine.clone();
        harness.run(engine.shutdown()).unwrap();
        let (mut harness, log) = reopen(&disk);
        assert_eq!(log.log_end_offset(), 20, "operation {stop}");
        assert_eq!(read_all(&mut harness, &log, 10), all, "operation {stop}");
        if is_complete {
            break;
        }
    }
    assert!(is_complete);
}
