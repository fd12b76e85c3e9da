//! The record with the largest timestamp: after stops, beside uncommitted and deleted ones.

use std::pin::pin;
use std::task::{Context, Waker};

use storage_journal::options::Options;
use storage_segments::testing::MemoryDisk;

use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log};

/// Offset and timestamp of the record with the largest one below `end_offset`.
fn largest(harness: &mut Harness, log: &TestLog, end_offset: i64) -> Option<(i64, i64)> {
    let found = harness.run(log.offset_of_max_timestamp(end_offset));
    found.unwrap().map(|found| (found.offset, found.timestamp))
}

#[test]
fn the_largest_timestamp_is_known_after_every_stop() {
    for is_clean in [true, false] {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, Options::gateway(0));
        let log = new_log(&harness, 1);
        assert_eq!(largest(&mut harness, &log, 0), None);
        for seed in [3, 9, 5] {
            append(&log, batch(1, 10, seed));
        }
        assert_eq!(largest(&mut harness, &log, 3), Some((1, 9000)));
        harness.settle();
        if is_clean {
            let engine = harness.engine.clone();
            harness.run(engine.shutdown()).unwrap();
        }
        let mut harness = Harness::open(&disk, Options::gateway(0));
        let log = harness.engine.log(key(1)).unwrap();
        assert_eq!(largest(&mut harness, &log, 3), Some((1, 9000)));
        append(&log, batch(1, 10, 7));
        assert_eq!(largest(&mut harness, &log, 4), Some((1, 9000)));
    }
}

#[test]
fn records_that_are_not_committed_or_deleted_do_not_hide_the_others() {
    for is_in_segment in [false, true] {
        let mut harness = Harness::open(&MemoryDisk::new(), Options::gateway(0));
        let log = new_log(&harness, 1);
        for seed in [8, 2, 5, 9] {
            append(&log, batch(1, 10, seed));
        }
        harness.settle();
        if is_in_segment {
            harness.run(log.write_back()).unwrap();
        }
        assert_eq!(largest(&mut harness, &log, 4), Some((3, 9000)));
        harness.run(log.set_log_start_offset(1)).unwrap();
        assert_eq!(largest(&mut harness, &log, 3), Some((2, 5000)));
        harness.run(log.set_log_start_offset(4)).unwrap();
        assert_eq!(largest(&mut harness, &log, 4), None);
    }
}

#[test]
fn a_record_that_moves_to_a_segment_during_the_search_is_found() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, Options::gateway(0));
    let log = new_log(&harness, 1);
    for seed in [9, 1] {
        append(&log, batch(1, 10, seed));
    }
    harness.settle();
    harness.run(log.write_back()).unwrap();
    // The segment has a younger record, which is deleted: it must be read to know.
    harness.run(log.set_log_start_offset(1)).unwrap();
    append(&log, batch(1, 10, 5));
    harness.settle();
    disk.hold_next_read();
    let mut search = pin!(log.offset_for_timestamp(5000, 3));
    let mut context = Context::from_waker(Waker::noop());
    assert!(search.as_mut().poll(&mut context).is_pending());
    harness.run(log.write_back()).unwrap();
    assert!(disk.release_read());
    let found = harness.run(search).unwrap();
    assert_eq!(found.map(|found| found.offset), Some(2));
}
