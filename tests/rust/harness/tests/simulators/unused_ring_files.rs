//! The journal crashes while it moves into an unused file of its ring.
//!
//! The other simulators have ring files that are too small for the header of an unused file.
//!
//! 1. `[loss]` whatever was acknowledged is there after each crash;
//! 2. `[unnoticed]` a scan concludes the same as one that searches all files, also after damage.
//!
//! `SEEDS=100..5000` chooses other seeds.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops at the first surprise"
)]

use std::cell::Cell;
use std::rc::Rc;

use storage::{AppendError, Engine, LogEvents};
use storage_journal::journal::scan::{ReplayStart, scan_ring};
use storage_journal::options::Options;
use storage_segments::notify::run_all;
use storage_segments::planted::{self, Bug};
use test_sim::disk::{LOSSES, SimDisk};
use test_sim::executor::Executor;
use test_sim::random::Random;

const FILE_BYTES: usize = 1088 * 1024;
const FIRST: &str = "journal/shard-000/ring-0000.journal";
const SECOND: &str = "journal/shard-000/ring-0001.journal";
const MAGIC: &[u8] = b"SLUNUSED";
const SECTOR_BYTES: usize = 512;
/// Enough to fill more than one commit at a time, so that two are in flight.
const WRITERS: u8 = 12;
const VALUE_BYTES: usize = 3000;

/// The last acknowledged number of each writer.
type Acknowledged = [Cell<u64>; WRITERS as usize];

struct NoLogs;

impl LogEvents for NoLogs {
    fn handle_persisted(&self, _slot: u32, _last_index: u64, _term: u32) {}

    fn handle_hard_state_persisted(&self, _slot: u32, _term: u32, _vote: Option<i32>) {}

    fn handle_failed(&self, _slot: u32, _error: &AppendError) {}
}

fn options() -> Options {
    Options {
        ring_file_bytes: FILE_BYTES as u64,
        commit_bytes: 16 * 1024,
        commits_in_flight: 2,
        ..Options::gateway(0)
    }
}

/// Opens the engine, checks it, and journals about `bytes` in cursors, unless the disk crashes.
fn run(disk: &SimDisk, executor: &Executor, acknowledged: &Rc<Acknowledged>, bytes: usize) {
    let (disk, clock, acknowledged) = (disk.clone(), executor.clone(), acknowledged.clone());
    let finished = executor.block_on(async move {
        let opened = Engine::open(disk, clock.clone(), options(), Rc::new(NoLogs)).await;
        let opened = opened.unwrap_or_else(|error| panic!("[loss] {error}"));
        for worker in opened.workers {
            clock.spawn(worker);
        }
        let (engine, acknowledged) = (&opened.engine, &acknowledged);
        let cursors = engine.cursors();
        let writers = (0..WRITERS).map(|writer| {
            let stored = cursors.iter().find(|(key, _)| *key == [writer]);
            let stored = stored.and_then(|(_, value)| value.first_chunk().copied());
            let stored = stored.map_or(0, u64::from_le_bytes);
            let last = &acknowledged[usize::from(writer)];
            assert!(stored >= last.get(), "[loss] {stored} of {last:?}");
            async move {
                while engine.stats().journal.bytes < bytes as u64 {
                    let mut value = (last.get() + 1).to_le_bytes().to_vec();
                    value.resize(VALUE_BYTES, b'x');
                    engine.journal_cursor(&[writer], &value).await.unwrap();
                    last.update(|number| number + 1);
                }
            }
        });
        run_all(writers, WRITERS.into()).await;
        engine.shutdown().await.unwrap();
    });
    assert!(finished.is_some() || executor.is_stopped(), "stalled");
    executor.clear();
}

fn edit(disk: &SimDisk, path: &str, change: impl FnOnce(&mut [u8])) {
    let mut bytes = disk.contents(path).unwrap();
    change(&mut bytes);
    disk.plant(path, &bytes);
}

/// Leaves the unused files as release 0.8.0 does.
fn remove_headers(disk: &SimDisk) {
    for path in disk.paths() {
        if disk.contents(&path).unwrap().starts_with(MAGIC) {
            edit(disk, &path, |bytes| bytes[..SECTOR_BYTES].fill(0));
        }
    }
}

/// All that a scan concludes about the end of the journal.
fn conclusion(disk: &SimDisk, keeps_headers: bool) -> String {
    let executor = Executor::new(0);
    let disk = disk.flushed_copy(&executor);
    if !keeps_headers {
        remove_headers(&disk);
    }
    let scanned = executor.block_on(async move {
        let directory = options().journal_directory();
        scan_ring(&disk, &directory, ReplayStart::default(), &mut |_| true).await
    });
    let found = scanned.unwrap().map(|ring| {
        let remnants = (ring.has_remnants, ring.may_be_corrupt);
        (ring.end, ring.next_number, ring.incarnation, remnants)
    });
    format!("{found:?}")
}

/// Damages a copy of `disk` where the first file ends or the second begins, and compares the scans.
fn compare_scans(disk: &SimDisk, before: &SimDisk, random: &mut Random, story: &str) {
    let disk = disk.flushed_copy(&Executor::new(0));
    let length = SECTOR_BYTES << random.below(8);
    let (path, range) = match random.happens(30) {
        true => (FIRST, FILE_BYTES - length..FILE_BYTES),
        false => (SECOND, 0..length),
    };
    let earlier = before.contents(path).unwrap();
    match random.below(4) {
        0 => {}
        1 => disk.flip_byte(path, range.start + random.below(length)),
        2 => edit(&disk, path, |bytes| bytes[range].fill(0)),
        // The device has lost these writes.
        _ => edit(&disk, path, |bytes| {
            bytes[range.clone()].copy_from_slice(&earlier[range]);
        }),
    }
    let (found, expected) = (conclusion(&disk, true), conclusion(&disk, false));
    assert!(
        found == expected,
        "[unnoticed] {story}: {found}, not {expected}"
    );
}

/// A stopped journal, with about 64 KiB left in its first file.
fn nearly_full() -> (SimDisk, Acknowledged) {
    let executor = Executor::new(0);
    let (disk, acknowledged) = (SimDisk::new(0, &executor, 512), Rc::default());
    run(&disk, &executor, &acknowledged, FILE_BYTES - 100_000);
    assert!(disk.contents(SECOND).unwrap().starts_with(MAGIC));
    (disk, Acknowledged::clone(&acknowledged))
}

fn simulate(seed: u64, (image, acknowledged): &(SimDisk, Acknowledged)) {
    let mut random = Random::new(seed, 1);
    let acknowledged = Rc::new(acknowledged.clone());
    let mut executor = Executor::new(seed);
    let mut disk = image.flushed_copy(&executor);
    for round in 0..3 {
        let story = format!("seed {seed}, round {round}");
        if random.happens(30) {
            remove_headers(&disk);
        }
        disk.crash_at(10 + random.below(40) as u64);
        run(&disk, &executor, &acknowledged, 100_000);
        executor = Executor::new(random.draw());
        disk = match random.happens(20) {
            true => disk.after_exit(&executor),
            false => disk.after_crash(LOSSES[random.below(LOSSES.len())], &executor),
        };
        compare_scans(&disk, image, &mut random, &story);
    }
    run(&disk, &executor, &acknowledged, 0);
}

fn simulate_all(seeds: impl Iterator<Item = u64>) {
    let image = nearly_full();
    seeds.for_each(|seed| simulate(seed, &image));
}

#[test]
fn a_crash_at_the_change_of_files_loses_nothing_and_hides_no_damage() {
    simulate_all(test_seeds::choose("SEEDS", 0..20, 500));
}

#[test]
fn an_unused_file_that_is_never_searched_is_found() {
    let test = || simulate_all(0..100);
    planted::assert_found(Bug::UnusedRingFilesNeverSearched, "[unnoticed]", test);
}

#[test]
fn a_header_on_top_of_a_commit_is_found() {
    let test = || simulate_all(0..100);
    planted::assert_found(Bug::UsedRingFileGetsHeader, "[loss]", test);
}
