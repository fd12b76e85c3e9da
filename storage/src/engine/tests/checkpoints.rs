//! Checkpoints beside large appends: what the next start must know, and how little it reads.

use storage_journal::options::Options;
use storage_segments::limits;
use storage_segments::testing::MemoryDisk;

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, append, batch, key, new_log, read_all, turn_ring};

const LOG_FILE: &str = "logs/topic1-0";
const CHECKPOINT: &str = "/checkpoint.tmp";

#[test]
fn a_large_append_that_outlasts_a_checkpoint_is_found_by_the_next_start() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let (log, other) = (new_log(&harness, 1), new_log(&harness, 2));
    append(&log, batch(1, 70_000, 1));
    harness.settle();
    disk.hold_writes(Some(LOG_FILE));
    append(&log, batch(1, 70_000, 2));
    turn_ring(&mut harness, &other);
    assert_eq!(
        harness.persisted(log.slot()),
        2,
        "the second is not written"
    );
    disk.hold_writes(None);
    harness.settle();
    assert_eq!(harness.persisted(log.slot()), 3);
    let all = read_all(&mut harness, &log, 0);

    disk.lose_power();
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.log_end_offset(), 2);
    assert_eq!(read_all(&mut harness, &log, 0), all);
}

#[test]
fn a_large_append_while_a_checkpoint_is_written_is_found_by_the_next_start() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let (log, other) = (new_log(&harness, 1), new_log(&harness, 2));
    append(&log, batch(1, 70_000, 1));
    harness.settle();
    disk.hold_writes(Some(CHECKPOINT));
    turn_ring(&mut harness, &other);
    append(&log, batch(1, 70_000, 2));
    harness.settle();
    assert_eq!(harness.persisted(log.slot()), 3);
    disk.hold_writes(None);
    harness.settle();
    let all = read_all(&mut harness, &log, 0);

    disk.lose_power();
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.log_end_offset(), 2);
    assert_eq!(read_all(&mut harness, &log, 0), all);
}

fn append_megabytes(harness: &mut Harness, megabytes: u8) {
    let log = harness.engine.log(key(1)).unwrap();
    for seed in 0..megabytes {
        append(&log, batch(1, 1_000_000, seed));
        harness.settle();
    }
}

/// Opens again after a power cut; returns the bytes that this read as well.
fn reopen(disk: &MemoryDisk) -> (Harness, u64) {
    disk.lose_power();
    let before = disk.read_bytes();
    let mut harness = Harness::open(disk, Options::gateway(0));
    harness.settle();
    (harness, disk.read_bytes() - before)
}

#[test]
fn a_start_reads_no_more_than_a_bound_however_much_large_appends_have_written() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, Options::gateway(0));
    new_log(&harness, 1);
    append_megabytes(&mut harness, 150);
    let (harness, read) = reopen(&disk);
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.log_end_offset(), 150);
    let bound = limits::CHECKPOINT_AFTER_BYTES + 4_000_000;
    assert!(read < bound, "{read} bytes");
}

#[test]
fn what_a_start_has_read_counts_for_the_next_checkpoint() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, Options::gateway(0));
    new_log(&harness, 1);
    append_megabytes(&mut harness, 60);
    let (mut harness, read) = reopen(&disk);
    assert!(read > 60_000_000, "{read} bytes: no checkpoint yet");
    append_megabytes(&mut harness, 10);
    let (harness, read) = reopen(&disk);
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.log_end_offset(), 70);
    assert!(read < 20_000_000, "{read} bytes");
}
