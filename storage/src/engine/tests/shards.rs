//! Another number of shards at the next start, with a crash at every operation of the move.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use storage_journal::options::{LogConfig, Options};
use storage_segments::disk::{Clock, Disk};
use storage_segments::limits::FINISH_TIME_MAX;
use storage_segments::testing::{MemoryDisk, block_on};

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestClock, append, batch, key, new_log, read_all, start_term};
use crate::{OpenError, prepare_shards};

fn options(shard: u32) -> Options {
    Options {
        shard,
        ..small_ring()
    }
}

fn prepare(disk: &MemoryDisk, shards: u32) -> Result<(), OpenError> {
    block_on(prepare_shards(
        disk,
        &TestClock::default(),
        &options(0),
        shards,
    ))
}

/// Three shards with two logs each; log `n` is of shard `n / 2`. Returns what the logs hold.
fn build(disk: &MemoryDisk) -> Vec<Vec<u8>> {
    prepare(disk, 3).unwrap();
    let mut contents = Vec::new();
    for shard in 0..3_u8 {
        let mut harness = Harness::open(disk, options(u32::from(shard)));
        for number in [2 * shard, 2 * shard + 1] {
            let log = new_log(&harness, number);
            append(&log, batch(2, 100, number));
            append(&log, batch(1, 70_000, number));
            append(&log, batch(1, 50, number));
            harness.settle();
            contents.push(read_all(&mut harness, &log, 0));
        }
    }
    disk.lose_power();
    contents
}

fn check(disk: &MemoryDisk, shards: u8, contents: &[Vec<u8>], context: &str) {
    for shard in 0..shards {
        let mut harness = Harness::open(disk, options(u32::from(shard)));
        for (number, expected) in (0_u8..).zip(contents) {
            let home = number >> 1;
            let log = harness.engine.log(key(number));
            assert_eq!(
                log.is_some(),
                home % shards == shard,
                "{context}: log {number}"
            );
            let Some(log) = log else { continue };
            assert_eq!(read_all(&mut harness, &log, 0), *expected, "{context}");
            assert_eq!(log.next_index(), 6, "{context}");
        }
    }
}

#[test]
fn logs_follow_the_number_of_shards_down_and_up_again() {
    let disk = MemoryDisk::new();
    let contents = build(&disk);
    for shards in [2, 1, 4, 3] {
        prepare(&disk, u32::from(shards)).unwrap();
        check(&disk, shards, &contents, &format!("{shards} shards"));
    }
}

#[test]
fn a_crash_at_any_operation_of_the_move_is_finished_by_the_next_start() {
    let disk = MemoryDisk::new();
    let contents = build(&disk);
    let before = disk.operation_count();
    prepare(&disk, 2).unwrap();
    let operations = disk.operation_count() - before;
    for stop in 0..operations {
        let disk = MemoryDisk::new();
        build(&disk);
        disk.stop_after(Some(stop));
        assert!(prepare(&disk, 2).is_err(), "stopped at {stop}");
        disk.lose_power();
        prepare(&disk, 2).unwrap();
        check(&disk, 2, &contents, &format!("stopped at {stop}"));
    }
}

#[test]
fn new_entries_after_a_move_survive_and_old_commits_do_not_return() {
    let disk = MemoryDisk::new();
    build(&disk);
    prepare(&disk, 1).unwrap();
    let mut harness = Harness::open(&disk, options(0));
    for number in 0..6 {
        let log = harness.engine.log(key(number)).unwrap();
        append(&log, batch(1, 30, number));
    }
    harness.settle();
    disk.lose_power();
    let harness = Harness::open(&disk, options(0));
    assert_eq!(harness.recovered.len(), 6);
    assert!(harness.recovered.iter().all(|log| log.log_end_offset == 5));
}

/// The clock of a slow disk: every look at it is later than a stop has time.
#[derive(Clone, Default)]
struct SlowClock(Rc<Cell<Duration>>);

impl Clock for SlowClock {
    fn now(&self) -> Duration {
        self.0.set(self.0.get() + FINISH_TIME_MAX);
        self.0.get()
    }

    async fn sleep(&self, _pause: Duration) {}
}

/// Four logs of one shard: the records of `written` are in segments that no checkpoint knows, those
/// of the others in the journal alone. Returns what the logs hold.
fn build_behind_checkpoint(disk: &MemoryDisk, written: u8) -> Vec<Vec<u8>> {
    prepare(disk, 1).unwrap();
    let mut harness = Harness::open(disk, options(0));
    let mut contents = Vec::new();
    for number in 0..4 {
        let log = new_log(&harness, 2 * number);
        append(&log, batch(3, 100, number));
        harness.settle();
        if number < written {
            harness.run(log.write_back()).unwrap();
        }
        contents.push(read_all(&mut harness, &log, 0));
    }
    disk.lose_power();
    contents
}

fn check_first_shard(disk: &MemoryDisk, contents: &[Vec<u8>], context: &str) {
    let mut harness = Harness::open(disk, options(0));
    for (number, expected) in (0_u8..).zip(contents) {
        let log = harness.engine.log(key(2 * number)).unwrap();
        let found = read_all(&mut harness, &log, 0);
        assert!(found == *expected, "{context}: log {number}");
    }
}

#[test]
fn a_move_behind_a_crash_takes_the_time_that_a_slow_disk_needs() {
    for written in [4, 2] {
        let disk = MemoryDisk::new();
        let contents = build_behind_checkpoint(&disk, written);
        block_on(prepare_shards(&disk, &SlowClock::default(), &options(0), 2)).unwrap();
        check_first_shard(&disk, &contents, &format!("{written} written"));
    }
}

#[test]
fn a_log_whose_segment_cannot_be_flushed_is_not_moved() {
    let mut unmovable = 0;
    for before in 0..12 {
        let disk = MemoryDisk::new();
        let contents = build_behind_checkpoint(&disk, 4);
        disk.refuse("sync", before);
        if let Err(error) = prepare(&disk, 2) {
            unmovable += usize::from(matches!(error, OpenError::Unmovable { .. }));
            disk.lose_power();
            prepare(&disk, 2).unwrap();
        }
        check_first_shard(&disk, &contents, &format!("sync {before} refused"));
    }
    assert_eq!(unmovable, 4, "each log once");
}

#[test]
fn a_log_that_was_made_late_goes_where_its_home_is() {
    let disk = MemoryDisk::new();
    prepare(&disk, 2).unwrap();
    let mut harness = Harness::open(&disk, options(1));
    // With four shards it was placed on the last one, which did not live to make it.
    let engine = &harness.engine;
    let log = engine.create_log_of(3, key(1), "late", LogConfig::default());
    start_term(&log, 1);
    append(&log, batch(1, 100, 1));
    harness.settle();
    disk.lose_power();
    prepare(&disk, 4).unwrap();
    let harness = Harness::open(&disk, options(3));
    assert_eq!(harness.engine.log(key(1)).unwrap().log_end_offset(), 1);
}

#[test]
fn a_log_that_was_made_late_by_an_earlier_version_gets_its_home() {
    let disk = MemoryDisk::new();
    prepare(&disk, 2).unwrap();
    drop(Harness::open(&disk, options(0)));
    let mut harness = Harness::open(&disk, options(1));
    append(&new_log(&harness, 1), batch(1, 100, 1));
    harness.settle();
    let engine = harness.engine.clone();
    drop(engine.create_log_of(3, key(1), "late", LogConfig::default()));
    harness.run(engine.shutdown()).unwrap();
    prepare(&disk, 4).unwrap();
    let harness = Harness::open(&disk, options(3));
    assert_eq!(harness.engine.log(key(1)).unwrap().log_end_offset(), 1);
}

/// Removes every file whose path begins like this.
fn remove_below(disk: &MemoryDisk, prefix: &str) -> usize {
    let paths = disk.paths();
    let removed = paths.iter().filter(|path| path.starts_with(prefix));
    removed
        .map(|path| block_on(disk.remove(path)).unwrap())
        .count()
}

#[test]
fn records_without_their_journal_are_refused_and_nothing_is_changed() {
    for (gone, named) in [
        ("journal/", "journal"),
        ("journal/shard-001/", "journal/shard-001"),
    ] {
        let disk = MemoryDisk::new();
        build(&disk);
        assert!(remove_below(&disk, gone) > 0);
        let before = disk.paths();
        let error = prepare(&disk, 3).unwrap_err();
        let OpenError::JournalMissing { directory, found } = &error else {
            panic!("{gone}: {error}");
        };
        assert_eq!(directory, named);
        assert!(before.contains(found) && found.ends_with(".log"), "{found}");
        assert!(error.is_final());
        assert_eq!(disk.paths(), before);
    }
}

#[test]
fn a_first_start_that_was_interrupted_has_no_journal_and_no_records() {
    let disk = MemoryDisk::new();
    prepare(&disk, 2).unwrap();
    // One shard was faster than the other.
    drop(Harness::open(&disk, options(0)));
    disk.lose_power();
    prepare(&disk, 2).unwrap();
    prepare(&disk, 3).unwrap();
}
