//! A start neither reads nor zeroes an unused file of the ring, unless something puts it in doubt.

use storage_journal::journal::ring::Ring;
use storage_journal::options::Options;
use storage_segments::planted::{Bug, assert_found};
use storage_segments::testing::MemoryDisk;

use crate::OpenError;
use crate::engine::tests::{Harness, append, batch, key, new_log};

const FIRST: &str = "journal/shard-000/ring-0000.journal";
const SECOND: &str = "journal/shard-000/ring-0001.journal";
const FILE_BYTES: usize = 2 << 20;
/// Where a test leaves a byte in a file, to see whether a start zeroes it.
const PROBE: usize = 1_000_000;

fn options() -> Options {
    Options {
        ring_file_bytes: FILE_BYTES as u64,
        ..Options::gateway(0)
    }
}

fn edit(disk: &MemoryDisk, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = disk.content(path).unwrap();
    change(&mut bytes);
    disk.set_content(path, &bytes);
}

fn position(harness: &Harness) -> (u32, u64) {
    harness.engine.shared.journal.with_ring(Ring::position)
}

/// Appends until the journal has passed `goal`, which is a file and a position.
fn append_until(harness: &mut Harness, goal: (u32, u64)) {
    let log = harness.engine.log(key(1));
    let log = log.unwrap_or_else(|| new_log(harness, 1));
    while position(harness) <= goal {
        append(&log, batch(1, 30_000, 1));
        harness.settle();
    }
}

/// The disk of a process that was killed after the journal had passed `goal`.
fn killed_at(goal: (u32, u64)) -> MemoryDisk {
    let disk = MemoryDisk::new();
    append_until(&mut Harness::open(&disk, options()), goal);
    disk
}

/// Whether a start searches the second file, and whether it zeroes it.
fn searches_and_zeroes(disk: &MemoryDisk, options: Options) -> (bool, bool) {
    disk.set_unreadable(SECOND, PROBE as u64..PROBE as u64 + 1);
    let searches = Harness::try_open(disk, options.clone()).is_err();
    disk.set_unreadable(SECOND, 0..0);
    edit(disk, SECOND, |bytes| bytes[PROBE] = 1);
    Harness::open(disk, options).settle();
    (searches, disk.content(SECOND).unwrap()[PROBE] == 0)
}

#[test]
fn a_start_leaves_an_unused_file_alone_after_a_power_cut_and_after_a_stop() {
    let disk = killed_at((0, 0));
    disk.lose_power();
    assert_eq!(searches_and_zeroes(&disk, options()), (false, false));
    let mut harness = Harness::open(&disk, options());
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    assert_eq!(searches_and_zeroes(&disk, options()), (false, false));
}

#[test]
fn a_file_without_a_valid_header_is_searched_and_zeroed_once() {
    let changes: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes.fill(0),
        |bytes| bytes[3] ^= 1,
        |bytes| bytes[300] ^= 1,
        |bytes| bytes.truncate(FILE_BYTES - 4096),
    ];
    for change in changes {
        let disk = killed_at((0, 0));
        edit(&disk, SECOND, change);
        assert_eq!(searches_and_zeroes(&disk, options()), (true, true));
        assert_eq!(searches_and_zeroes(&disk, options()), (false, false));
    }
}

#[test]
fn an_unused_file_is_searched_if_the_next_commit_may_have_gone_there() {
    let disk = killed_at((0, 1 << 20));
    assert_eq!(searches_and_zeroes(&disk, options()), (true, false));
}

#[test]
fn an_unused_file_is_searched_and_zeroed_after_a_torn_commit() {
    let disk = killed_at((0, 100_000));
    edit(&disk, FIRST, |bytes| {
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[last - 1000..=last].fill(0);
    });
    assert_eq!(searches_and_zeroes(&disk, options()), (true, true));
}

#[test]
fn an_unused_file_is_zeroed_when_it_grows() {
    let disk = killed_at((0, 0));
    let larger = Options {
        ring_file_bytes: 2 * FILE_BYTES as u64,
        ..options()
    };
    assert_eq!(searches_and_zeroes(&disk, larger.clone()), (false, true));
    assert_eq!(searches_and_zeroes(&disk, larger), (false, false));
}

#[test]
fn commits_behind_a_header_that_a_lost_write_has_left_are_found() {
    let disk = killed_at((0, 0));
    let header = disk.content(SECOND).unwrap()[..512].to_vec();
    append_until(&mut Harness::open(&disk, options()), (1, 100_000));
    edit(&disk, SECOND, |bytes| bytes[..512].copy_from_slice(&header));
    let error = Harness::try_open(&disk, options()).err();
    let is_found = matches!(error, Some(OpenError::Damaged(_)));
    assert!(is_found, "[unnoticed loss] {error:?}");
}

#[test]
fn a_start_that_always_believes_the_header_is_found() {
    let test = commits_behind_a_header_that_a_lost_write_has_left_are_found;
    assert_found(Bug::UnusedRingFilesNeverSearched, "[unnoticed loss]", test);
}

#[test]
fn a_start_after_a_stop_reads_little_more_than_the_rest_of_the_current_file() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, options());
    let log = new_log(&harness, 1);
    // Each file then begins with a commit that takes more than a first read.
    while position(&harness).0 < 2 {
        for _ in 0..4 {
            append(&log, batch(1, 50_000, 1));
        }
        harness.settle();
    }
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    let before = disk.read_bytes();
    Harness::open(&disk, options());
    let read_bytes = disk.read_bytes() - before;
    assert!(read_bytes < FILE_BYTES as u64 + (1 << 20), "{read_bytes}");
}
