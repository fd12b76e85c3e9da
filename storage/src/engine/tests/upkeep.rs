//! Housekeeping of one log: roll, settle, scrub, and what the disk budget counts.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};

use storage_journal::options::LogConfig;
use storage_segments::testing::MemoryDisk;

use crate::ChangeError;
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, append, batch, key, new_log, read_all, turn_ring};

const LOG_FILE: &str = "logs/topic1-0~01010101/00000000000000000000.log";

#[test]
fn a_settled_log_ends_with_its_last_batch_and_takes_appends() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(2, 100, 1));
    append(&log, batch(1, 70_000, 2));
    append(&log, batch(2, 100, 3));
    harness.settle();
    assert!(harness.run(log.settle()).unwrap());
    let bytes = read_all(&mut harness, &log, 0);
    assert_eq!(disk.content(LOG_FILE).unwrap(), bytes);
    assert!(!harness.run(log.settle()).unwrap(), "nothing is left to do");
    let budget = harness.engine.disk_budget().clone();
    assert_eq!(budget.used_bytes(), bytes.len() as u64);

    append(&log, batch(2, 100, 4));
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    let stopped = disk.content(LOG_FILE).unwrap();
    assert!(stopped.len() > bytes.len() && stopped.starts_with(&bytes));
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(read_all(&mut harness, &log, 0), stopped);
    assert!(!harness.run(log.settle()).unwrap(), "the stop settled it");
}

#[test]
fn a_roll_takes_the_append_buffer_along() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(3, 100, 1));
    harness.settle();
    let facts = log.segments();
    assert_eq!((facts.closed.len(), facts.active), (0, None));
    assert!(facts.buffered_bytes > 300);
    harness.run(log.roll()).unwrap();
    let facts = log.segments();
    assert_eq!((facts.closed.len(), facts.buffered_bytes), (1, 0));
    assert_eq!(facts.closed[0].next_offset, 3);
}

#[test]
fn a_deleted_log_gives_back_all_that_it_took() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    log.apply_config(LogConfig {
        segment_bytes: 100_000,
        ..LogConfig::default()
    });
    for seed in 0..5 {
        append(&log, batch(1, 70_000, seed));
        harness.settle();
    }
    let budget = harness.engine.disk_budget().clone();
    assert!(budget.used_bytes() > 350_000);
    // A cut into the last closed segment makes it the active one again: counted once.
    let index = log.with_side_table(|side| side.index_of_offset(3));
    harness.run(log.truncate_from(index)).unwrap();
    let engine = harness.engine.clone();
    harness.run(engine.delete_log(key(1))).unwrap();
    assert_eq!(budget.used_bytes(), 0);
}

#[test]
fn a_deletion_that_fails_is_tried_again_behind_an_orderly_stop() {
    let mut refused = 0;
    for before in 0..10 {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, small_ring());
        let log = new_log(&harness, 1);
        for seed in 0..2 {
            append(&log, batch(1, 70_000, seed));
            harness.settle();
            harness.run(log.close_segment()).unwrap();
        }
        append(&log, batch(1, 70_000, 3));
        harness.settle();
        let engine = harness.engine.clone();
        disk.refuse("remove", before);
        let result = harness.run(engine.delete_log(key(1)));
        refused += usize::from(result.is_err());
        harness.run(engine.shutdown()).unwrap();
        let mut harness = Harness::open(&disk, small_ring());
        let engine = harness.engine.clone();
        assert_eq!(engine.log(key(1)).is_some(), result.is_err());
        harness.run(engine.delete_log(key(1))).unwrap();
        let is_left = |path: &String| path.starts_with("logs/");
        assert!(!disk.paths().iter().any(is_left), "{:?}", disk.paths());
    }
    assert!(refused > 2, "{refused}");
}

#[test]
fn what_a_power_cut_left_preallocated_is_given_back() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let (quiet, settled, other) = (
        new_log(&harness, 1),
        new_log(&harness, 2),
        new_log(&harness, 3),
    );
    for log in [&quiet, &settled] {
        append(log, batch(1, 70_000, 1));
        harness.settle();
    }
    harness.run(settled.settle()).unwrap();
    // The replay no longer mentions them.
    for _ in 0..3 {
        turn_ring(&mut harness, &other);
    }
    disk.lose_power();
    let mut harness = Harness::open(&disk, small_ring());
    let length = |number: u8| {
        let name = format!("/topic{number}-0~");
        let is_log = |path: &&String| path.contains(&name) && path.ends_with(".log");
        let paths = disk.paths();
        disk.content(paths.iter().find(is_log).unwrap())
            .unwrap()
            .len()
    };
    let (exact, before) = (length(2), disk.operation_count());
    assert!(length(1) > exact);
    let settled = harness.engine.log(key(2)).unwrap();
    harness.run(settled.settle()).unwrap();
    assert_eq!(disk.operation_count(), before, "it was settled");
    let quiet = harness.engine.log(key(1)).unwrap();
    harness.run(quiet.settle()).unwrap();
    assert_eq!(length(1), exact);
}

#[test]
fn a_log_that_was_cut_and_has_grown_to_the_same_end_is_settled_again() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(2, 100, 1));
    append(&log, batch(2, 100, 2));
    assert!(harness.run(log.settle()).unwrap());
    let index = log.with_side_table(|side| side.index_of_offset(2));
    harness.run(log.truncate_from(index)).unwrap();
    append(&log, batch(2, 300, 3));
    assert!(harness.run(log.settle()).unwrap());
    let bytes = read_all(&mut harness, &log, 0);
    assert_eq!(disk.content(LOG_FILE).unwrap(), bytes);
}

#[test]
fn what_a_stop_did_not_come_to_settle_the_next_life_settles() {
    let written = || {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, small_ring());
        let log = new_log(&harness, 1);
        append(&log, batch(2, 100, 1));
        harness.settle();
        (disk, harness)
    };
    let (disk, mut harness) = written();
    let (engine, before) = (harness.engine.clone(), disk.operation_count());
    harness.run(engine.shutdown()).unwrap();
    let operations = disk.operation_count() - before;
    for stop in 0..operations {
        let (disk, mut harness) = written();
        let engine = harness.engine.clone();
        disk.stop_after(Some(stop));
        drop(harness.run(engine.shutdown()));
        disk.lose_power();
        let mut harness = Harness::open(&disk, small_ring());
        let log = harness.engine.log(key(1)).unwrap();
        harness.run(log.settle()).unwrap();
        let bytes = read_all(&mut harness, &log, 0);
        assert!(
            disk.content(LOG_FILE).unwrap() == bytes,
            "stopped at {stop}"
        );
    }
}

#[test]
fn what_a_killed_life_wrote_and_the_journal_does_not_know_is_cut() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    append(&new_log(&harness, 1), batch(2, 100, 1));
    new_log(&harness, 2);
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    let mut harness = Harness::open(&disk, small_ring());
    let [log, other] = [1, 2].map(|number| harness.engine.log(key(number)).unwrap());
    append(&other, batch(1, 100, 1));
    harness.settle();
    disk.hold_writes(Some("journal"));
    append(&log, batch(2, 100, 2));
    let mut context = Context::from_waker(Waker::noop());
    let is_written = pin!(log.write_back()).poll(&mut context);
    assert!(is_written.is_ready());
    disk.lose_power();
    disk.hold_writes(None);
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    harness.run(log.settle()).unwrap();
    let bytes = read_all(&mut harness, &log, 0);
    assert_eq!(
        (log.log_end_offset(), disk.content(LOG_FILE).unwrap()),
        (2, bytes)
    );
}

#[test]
fn scrub_halts_a_log_whose_closed_segment_is_damaged() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    for seed in 0..4 {
        append(&log, batch(2, 1000, seed));
    }
    harness.run(log.roll()).unwrap();
    let mut next_offset = |offset, bytes_max| {
        let step = harness.run(log.scrub_step(offset, bytes_max)).unwrap();
        step.map(|step| step.next_offset)
    };
    assert_eq!(next_offset(0, 3000), Some(4));
    assert_eq!(next_offset(4, 1 << 20), Some(8));
    assert_eq!(next_offset(8, 3000), None);

    let mut bytes = disk.content(LOG_FILE).unwrap();
    bytes[500] ^= 1;
    disk.set_content(LOG_FILE, &bytes);
    let directory = "logs/topic1-0~01010101".into();
    harness.engine.shared.store.forget(&directory, 0);
    let found = harness.run(log.scrub_step(0, 1 << 20));
    assert!(matches!(found, Err(ChangeError::Corrupt(_))), "{found:?}");
    assert!(log.failure().is_some(), "no further record is taken");
}
