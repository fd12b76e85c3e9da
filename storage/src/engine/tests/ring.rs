//! The ring stays in motion, whatever becomes of single logs.

use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Waker};

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use storage_journal::journal::format::{COMMIT_HEADER_BYTES, CommitHeader, seal_commit};
use storage_journal::journal::ring::Ring;
use storage_journal::options::{LogConfig, Options};
use storage_journal::side_table::SideEntry;
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::error::Corrupt;
use storage_segments::testing::MemoryDisk;

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log, read_all, start_term};

const FIRST_FILE: &str = "logs/topic1-0~01010101/00000000000000000000.log";

/// Ten rings full of small appends, each of which finds room.
fn go_round(harness: &mut Harness, log: &TestLog) {
    for round in 0..1_000_u32 {
        assert!(log.has_room(12_000), "append {round} finds no room");
        append(log, batch(1, 10_000, round.to_le_bytes()[0]));
        harness.settle();
    }
}

fn halt(harness: &Harness, log: &TestLog) {
    let damage = Corrupt {
        file: FIRST_FILE.to_owned(),
        position: 0,
        expected: "a batch".to_owned(),
        got: "another".to_owned(),
    };
    harness.engine.shared.halt_log(&log.log, damage);
}

/// A log whose segment has grown since the last checkpoint when the process is killed.
fn killed_behind_a_write_back(disk: &MemoryDisk, deletes_records: bool) -> Harness {
    let mut harness = Harness::open(disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(2, 1_000, 1));
    harness.settle();
    harness.run(log.write_back()).unwrap();
    if deletes_records {
        append(&log, batch(2, 1_000, 2));
        harness.settle();
        harness.run(log.set_log_start_offset(4)).unwrap();
    }
    drop(harness);
    Harness::open(disk, small_ring())
}

#[test]
fn a_log_that_is_deleted_after_a_crash_does_not_hold_the_ring_back() {
    let disk = MemoryDisk::new();
    let mut harness = killed_behind_a_write_back(&disk, false);
    let other = new_log(&harness, 2);
    let engine = harness.engine.clone();
    harness.run(engine.delete_log(key(1))).unwrap();
    go_round(&mut harness, &other);
}

#[test]
fn a_log_that_halts_after_a_crash_does_not_hold_the_ring_back() {
    let disk = MemoryDisk::new();
    let mut harness = killed_behind_a_write_back(&disk, false);
    let other = new_log(&harness, 2);
    halt(&harness, &harness.engine.log(key(1)).unwrap());
    go_round(&mut harness, &other);
}

#[test]
fn a_log_that_was_emptied_before_a_crash_does_not_hold_the_ring_back() {
    let disk = MemoryDisk::new();
    let mut harness = killed_behind_a_write_back(&disk, true);
    let other = new_log(&harness, 2);
    go_round(&mut harness, &other);
}

#[test]
fn what_a_halted_log_leaves_is_carried_forward_in_a_ring_that_appends_have_filled() {
    let disk = MemoryDisk::new();
    let options = Options {
        append_buffer_bytes: 4 << 20,
        ..small_ring()
    };
    let mut harness = Harness::open(&disk, options);
    let (halted, other) = (new_log(&harness, 1), new_log(&harness, 2));
    append(&halted, batch(1, 10_000, 1));
    harness.settle();
    halt(&harness, &halted);
    disk.hold_writes(Some(".log"));
    while other.has_room(10_000) {
        append(&other, batch(1, 10_000, 2));
        harness.settle();
    }
    let is_full = |ring: &Ring<_>| ring.free_bytes() < ring.total_bytes() >> 3;
    assert!(harness.engine.shared.journal.with_ring(is_full));
    disk.hold_writes(None);
    harness.settle();
    harness.advance();
    go_round(&mut harness, &other);
}

#[test]
fn a_write_back_that_the_ring_has_overtaken_journals_nothing_again() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let [first, quiet, busy] = [1, 2, 3].map(|number| new_log(&harness, number));
    append(&first, batch(1, 10_000, 1));
    harness.settle();
    let shared = Rc::clone(&harness.engine.shared);
    let mut write_back = pin!(shared.write_back_to(shared.journal.acknowledged()));
    append(&quiet, batch(1, 10_000, 2));
    disk.hold_writes(Some(".log"));
    let mut context = Context::from_waker(Waker::noop());
    assert!(write_back.as_mut().poll(&mut context).is_pending());
    while !shared.journal.with_ring(Ring::is_half_used) {
        append(&busy, batch(1, 10_000, 3));
        harness.settle();
    }
    let entry_bytes = harness.engine.stats().journal.entry_bytes;
    disk.hold_writes(None);
    harness.run(write_back).unwrap();
    harness.settle();
    assert_eq!(harness.engine.stats().journal.entry_bytes, entry_bytes);
    assert_eq!(quiet.segments().buffered_bytes, 0);
}

/// A log of two lives with some closed segments, cut off with its last batch in the journal alone.
fn written_in_two_lives(disk: &MemoryDisk) -> (i64, Vec<u8>) {
    let mut harness = Harness::open(disk, small_ring());
    let config = LogConfig {
        segment_bytes: 20_000,
        ..LogConfig::default()
    };
    let log = harness.engine.create_log(key(1), "topic1", config);
    start_term(&log, 1);
    for seed in 0..5 {
        append(&log, batch(2, 5_000, seed));
    }
    harness.settle();
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    let mut harness = Harness::open(disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    start_term(&log, 2);
    append(&log, batch(3, 100, 6));
    harness.settle();
    let written = (log.log_end_offset(), read_all(&mut harness, &log, 0));
    disk.lose_power();
    written
}

#[test]
fn what_only_the_journal_has_of_a_damaged_log_is_there_when_its_files_are_back() {
    let is_log = |path: &String| path.contains("topic1-0") && path.ends_with(".log");
    for place in 0..5 {
        let disk = MemoryDisk::new();
        let (end, all) = written_in_two_lives(&disk);
        let path = disk.paths().into_iter().filter(is_log).nth(place).unwrap();
        let sound = disk.content(&path).unwrap();
        disk.set_content(&path, &sound[..100]);
        for _ in 0..2 {
            let mut harness = Harness::open(&disk, small_ring());
            let found = &harness.recovered[0];
            assert!(found.damaged.is_some());
            // What Raft is told fits together.
            let behind = |side: &SideEntry| side.index > found.last_index;
            assert!(!found.side_table.entries().iter().any(behind), "{found:?}");
            let log = harness.engine.log(key(1)).unwrap();
            assert_eq!(log.next_index() - 1, found.last_index);
            log.with_side_table(|side| assert_eq!(*side, found.side_table));
            let other = harness.engine.log(key(2));
            let other = other.unwrap_or_else(|| new_log(&harness, 2));
            go_round(&mut harness, &other);
            disk.lose_power();
        }
        disk.set_content(&path, &sound);
        let mut harness = Harness::open(&disk, small_ring());
        let log = harness.engine.log(key(1)).unwrap();
        assert_eq!((log.failure(), log.log_end_offset()), (None, end));
        assert_eq!(read_all(&mut harness, &log, 0), all);
    }
}

#[test]
fn a_ring_file_that_found_no_room_does_not_keep_the_broker_from_reading() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    append(&log, batch(1, 1_000, 1));
    harness.settle();
    let all = read_all(&mut harness, &log, 0);
    drop(harness);
    // As a crash between the file's creation and its blocks leaves it.
    let path = "journal/shard-000/ring-0003.journal";
    disk.set_content(path, &[]);
    disk.set_capacity(1);
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(read_all(&mut harness, &log, 0), all);
    disk.set_capacity(u64::MAX);
    for _ in 0..3 {
        harness.advance();
    }
    go_round(&mut harness, &log);
}

#[test]
fn checkpoints_that_a_full_disk_refuses_do_not_use_the_ring_up() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let (large, small) = (new_log(&harness, 1), new_log(&harness, 2));
    for seed in 0..40 {
        append(&small, batch(1, 10_000, seed));
        harness.settle();
    }
    // A checkpoint would free the first file.
    harness.run(small.write_back()).unwrap();
    disk.set_capacity(1);
    append(&large, batch(1, 70_000, 1));
    harness.settle();
    // Any commit has write-back look at what is to be done.
    harness.engine.journal_hard_state(small.slot(), 2, None);
    harness.advance();
    let commits = harness.engine.stats().journal.commits;
    for _ in 0..100 {
        harness.advance();
    }
    let more = harness.engine.stats().journal.commits - commits;
    assert!(more < 3, "{more} commits while nothing is appended");
}

/// A batch with an empty commit of the journal at the start of some block, wherever it is stored.
fn batch_of_commits(acknowledged: u64) -> Bytes {
    let mut commit = AlignedBuffer::with_capacity(512);
    commit.set_len(COMMIT_HEADER_BYTES);
    let header = CommitHeader {
        number: u64::MAX,
        acknowledged,
        incarnation: u64::MAX,
        previous_crc: 0,
        shard: 0,
        entry_count: 0,
        block_bytes: 512,
    };
    seal_commit(&mut commit, &header);
    // Of an odd length, so that 512 of them begin at each place of a block.
    let value = commit.as_slice()[..=COMMIT_HEADER_BYTES].repeat(512);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(1000, None, Some(&value), &[]).unwrap();
    Bytes::from(builder.finish().unwrap())
}

#[test]
fn records_that_look_like_commits_are_none() {
    for acknowledged in [0, u64::MAX] {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, small_ring());
        let log = new_log(&harness, 1);
        for _ in 0..60 {
            append(&log, batch_of_commits(acknowledged));
            harness.settle();
        }
        let all = read_all(&mut harness, &log, 0);
        // The start reads the last of them in the journal, and what is left of the lap before.
        disk.lose_power();
        let mut harness = Harness::open(&disk, small_ring());
        let log = harness.engine.log(key(1)).unwrap();
        assert_eq!(read_all(&mut harness, &log, 0), all);
        for seed in 0..20 {
            append(&log, batch(1, 100, seed));
            harness.settle();
        }
        let engine = harness.engine.clone();
        harness.run(engine.shutdown()).unwrap();
        let harness = Harness::open(&disk, small_ring());
        assert_eq!(harness.recovered[0].log_end_offset, 80);
    }
}

#[test]
fn a_commit_whose_predecessor_a_crash_took_from_another_file_is_forgotten() {
    let disk = MemoryDisk::new();
    let options = Options {
        commits_in_flight: 2,
        ..small_ring()
    };
    let mut harness = Harness::open(&disk, options.clone());
    let log = new_log(&harness, 1);
    let position = |harness: &Harness| harness.engine.shared.journal.with_ring(Ring::position);
    while position(&harness).1 + 60_000 < options.ring_file_bytes {
        append(&log, batch(1, 10_000, 1));
        harness.settle();
    }
    let end = log.log_end_offset();
    disk.hold_writes(Some("ring-0000"));
    for value_bytes in [100, 60_000] {
        append(&log, batch(1, value_bytes, 2));
        harness.settle();
    }
    assert_eq!((disk.held_count(), position(&harness).0), (1, 1));
    disk.lose_power();
    disk.hold_writes(None);

    let mut harness = Harness::open(&disk, options.clone());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.log_end_offset(), end);
    for seed in 0..4 {
        append(&log, batch(1, 100, seed));
        harness.settle();
    }
    harness.run(log.write_back()).unwrap();
    let shared = Rc::clone(&harness.engine.shared);
    harness.run(shared.checkpoint(false)).unwrap();
    append(&log, batch(1, 100, 9));
    harness.settle();
    let all = read_all(&mut harness, &log, 0);
    disk.lose_power();
    let mut harness = Harness::open(&disk, options);
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(read_all(&mut harness, &log, 0), all);
}
