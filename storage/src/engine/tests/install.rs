//! Replacing a log with a copy: the result, a crash at every step, a full disk, concurrent work.

use std::cell::Cell;
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};

use bytes::Bytes;
use kafka_lite::producer::ProducerCheck;
use storage_journal::options::{LogConfig, Options};
use storage_journal::side_table::{SideKind, SideTable};
use storage_segments::compaction::Pace;
use storage_segments::disk::DiskError;
use storage_segments::testing::batches::headers;
use storage_segments::testing::{MemoryDisk, block_on};

use crate::engine::tests::compaction::{compact, keyed, whole_log};
use crate::engine::tests::producers::{check, duplicate_of, produced};
use crate::engine::tests::replica::{append_side, save_checkpoint};
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestClock, TestLog, append, batch, key, new_log, start_term};
use crate::{AppendError, ChangeError, Manifest, prepare_shards};

const OLD_DIRECTORY: &str = "logs/topic1-0~01010101/";
const NEW_DIRECTORY: &str = "logs/topic1-0~01010101.1/";

/// Everything that a log shows.
#[derive(Debug, PartialEq, Eq)]
struct Contents {
    offsets: (i64, i64),
    next_index: u64,
    side: SideTable,
    /// Base offset and CRC of each batch.
    batches: Vec<(i64, u32)>,
}

/// What a leader sends.
struct Copy {
    pieces: Vec<Bytes>,
    manifest: Manifest,
}

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 200_000,
        ..LogConfig::default()
    }
}

/// The batches of a log that may have holes.
fn read_pieces(harness: &mut Harness, log: &TestLog, end: i64) -> Vec<Bytes> {
    let (mut next, mut pieces) = (log.log_start_offset(), Vec::new());
    while next < end {
        let piece = harness.run(log.read(next, end, 170_000, true)).unwrap();
        let piece = Bytes::from(piece.concat());
        let Some((_, last)) = headers(&piece).pop() else {
            break;
        };
        next = last.next_offset();
        pieces.push(piece);
    }
    pieces
}

fn batches_of(pieces: &[Bytes]) -> Vec<(i64, u32)> {
    let all = headers(&pieces.concat()).into_iter();
    all.map(|(_, one)| (one.base_offset, one.crc)).collect()
}

fn contents(harness: &mut Harness, log: &TestLog) -> Contents {
    assert_eq!(log.failure(), None);
    Contents {
        offsets: (log.log_start_offset(), log.log_end_offset()),
        next_index: log.next_index(),
        side: log.with_side_table(Clone::clone),
        batches: batches_of(&read_pieces(harness, log, log.log_end_offset())),
    }
}

impl Copy {
    /// A compacted log of several terms and segments, with a raised start and a producer.
    fn new() -> Self {
        let mut harness = Harness::open(&MemoryDisk::new(), small_ring());
        let log = new_log(&harness, 1);
        log.apply_config(config());
        append_side(&log, SideKind::VoterSet, b"abc");
        for seed in 0..16_u8 {
            if seed % 5 == 4 {
                start_term(&log, 2 + u32::from(seed));
            }
            append(&log, keyed(2 * (seed % 6), seed, 40_000));
            harness.settle();
        }
        assert!(compact(&mut harness, &log).unwrap() > 0);
        append(&log, produced(7, 0, 10));
        harness.run(log.set_log_start_offset(3)).unwrap();
        let manifest = harness.run(log.manifest(log.next_index() - 1)).unwrap();
        let copy = Self {
            pieces: read_pieces(&mut harness, &log, manifest.end_offset()),
            manifest: Manifest::decode(&manifest.encode()).unwrap(),
        };
        assert_eq!(copy.manifest, manifest);
        assert!(copy.pieces.len() > 2 && copy.contents().batches.len() < 15);
        copy
    }

    fn contents(&self) -> Contents {
        Contents {
            offsets: (self.manifest.log_start_offset(), self.manifest.end_offset()),
            next_index: self.manifest.last_index() + 1,
            side: self.manifest.side_table().clone(),
            batches: batches_of(&self.pieces),
        }
    }

    async fn install(&self, log: &TestLog) -> Result<(), ChangeError> {
        let mut install = log.begin_install().await?;
        for piece in &self.pieces {
            if let Err(error) = install.append(piece.clone()).await {
                install.discard().await;
                return Err(error);
            }
        }
        install.finish(&self.manifest).await
    }
}

/// A log that diverges from the copy and is longer, partly in segments and partly in the journal.
/// Another log keeps the journal from being freed.
fn follower(disk: &MemoryDisk) -> (Harness, TestLog) {
    let mut harness = Harness::open(disk, small_ring());
    append(&new_log(&harness, 2), batch(1, 10, 1));
    let log = new_log(&harness, 1);
    log.apply_config(config());
    harness.engine.journal_hard_state(log.slot(), 30, Some(3));
    append(&log, batch(40, 2_000, 1));
    append(&log, produced(9, 0, 10));
    start_term(&log, 2);
    append(&log, batch(40, 10, 2));
    harness.settle();
    (harness, log)
}

fn restart(disk: &MemoryDisk) -> (Harness, TestLog) {
    disk.lose_power();
    let harness = Harness::open(disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    log.apply_config(config());
    (harness, log)
}

fn has_files(disk: &MemoryDisk, directory: &str) -> bool {
    disk.paths().iter().any(|path| path.starts_with(directory))
}

/// The budget counts exactly the segment files.
fn check_budget(disk: &MemoryDisk, harness: &Harness) {
    let segments = disk
        .paths()
        .into_iter()
        .filter(|path| path.ends_with(".log"));
    let bytes: usize = segments
        .map(|path| disk.content(&path).unwrap().len())
        .sum();
    assert_eq!(harness.engine.disk_budget().used_bytes(), bytes as u64);
}

/// Appends by both paths and crashes; nothing is lost.
fn check_continues(disk: &MemoryDisk, mut harness: Harness, log: &TestLog) {
    start_term(log, 30);
    append(log, batch(1, 70_000, 5));
    append(log, batch(2, 10, 6));
    harness.settle();
    assert_eq!(harness.persisted(log.slot()), log.next_index() - 1);
    let before = contents(&mut harness, log);
    let (mut harness, log) = restart(disk);
    assert_eq!(contents(&mut harness, &log), before);
}

#[test]
fn an_install_replaces_everything_but_term_and_vote() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, mut log) = follower(&disk);
    harness.run(copy.install(&log)).unwrap();
    check_budget(&disk, &harness);
    assert!(log.segment_count() > 1 && !has_files(&disk, OLD_DIRECTORY));
    for _ in 0..2 {
        assert_eq!(contents(&mut harness, &log), copy.contents());
        assert_eq!(log.hard_state(), (30, Some(3)));
        let next_index = log.next_index();
        assert_eq!(
            (log.dense_start(), log.commit_index() + 1),
            (next_index, next_index)
        );
        assert_eq!(check(&log, &produced(7, 0, 10)), duplicate_of(32));
        assert_eq!(check(&log, &produced(9, 0, 10)), ProducerCheck::Append);
        (harness, log) = restart(&disk);
    }
    check_continues(&disk, harness, &log);
}

#[test]
fn a_crash_at_any_step_leaves_the_old_log_or_the_copy() {
    let (copy, mut outcomes) = (Copy::new(), [0, 0]);
    for stop in 0.. {
        let disk = MemoryDisk::new();
        let (mut harness, log) = follower(&disk);
        let old = contents(&mut harness, &log);
        let first = disk.operation_count();
        disk.stop_after(Some(stop));
        let result = harness.run(copy.install(&log));
        let is_complete = disk.operation_count() < first + stop;
        let (mut harness, log) = restart(&disk);
        let found = contents(&mut harness, &log);
        let is_installed = log.generation() == 1;
        assert!(is_installed || result.is_err(), "stop {stop}");
        let expected = if is_installed { copy.contents() } else { old };
        assert_eq!(found, expected, "stop {stop}");
        assert_eq!(log.hard_state(), (30, Some(3)), "stop {stop}");
        let directories = [OLD_DIRECTORY, NEW_DIRECTORY].map(|one| has_files(&disk, one));
        assert_eq!(directories, [!is_installed, is_installed], "stop {stop}");
        outcomes[usize::from(is_installed)] += 1;
        if stop % 3 == 0 {
            harness.run(copy.install(&log)).unwrap();
        }
        check_continues(&disk, harness, &log);
        if is_complete {
            break;
        }
    }
    assert!(outcomes[0] > 20 && outcomes[1] > 2, "{outcomes:?}");
}

#[test]
fn a_crash_at_any_step_and_another_shard_count_leave_one_whole_log() {
    let copy = Copy::new();
    let prepare = |disk: &MemoryDisk, shards| {
        block_on(prepare_shards(
            disk,
            &TestClock::default(),
            &small_ring(),
            shards,
        ))
        .unwrap();
    };
    for stop in (0..).step_by(2) {
        let disk = MemoryDisk::new();
        prepare(&disk, 1);
        let (mut harness, _) = follower(&disk);
        let log = harness.engine.create_log_of(1, key(1), "topic1", config());
        save_checkpoint(&mut harness);
        let old = contents(&mut harness, &log);
        let first = disk.operation_count();
        disk.stop_after(Some(stop));
        let result = harness.run(copy.install(&log));
        let is_complete = disk.operation_count() < first + stop;
        disk.lose_power();
        prepare(&disk, 2);
        let options = Options {
            shard: 1,
            ..small_ring()
        };
        let mut harness = Harness::open(&disk, options);
        let log = harness.engine.log(key(1)).unwrap();
        let is_installed = log.generation() == 1;
        assert!(is_installed || result.is_err(), "stop {stop}");
        assert_ne!(
            has_files(&disk, OLD_DIRECTORY),
            has_files(&disk, NEW_DIRECTORY)
        );
        let expected = if is_installed { copy.contents() } else { old };
        assert_eq!(contents(&mut harness, &log), expected, "stop {stop}");
        // The new shard's journal numbers must not look like commits from before the install.
        append(&log, batch(1, 10, 1));
        harness.settle();
        disk.lose_power();
        prepare(&disk, 1);
        assert_eq!(restart(&disk).1.next_index(), expected.next_index + 1);
        if is_complete {
            break;
        }
    }
}

#[test]
fn a_full_disk_at_any_step_leaves_the_old_log_working() {
    let (copy, mut refusals) = (Copy::new(), 0);
    for free_bytes in (0..).step_by(30_000) {
        let disk = MemoryDisk::new();
        let (mut harness, log) = follower(&disk);
        let old = contents(&mut harness, &log);
        let paths = disk.paths().into_iter();
        let used: usize = paths.map(|path| disk.content(&path).unwrap().len()).sum();
        disk.set_capacity(used as u64 + free_bytes);
        let Err(error) = harness.run(copy.install(&log)) else {
            break;
        };
        assert!(
            matches!(error, ChangeError::Disk(DiskError::Full { .. })),
            "{error}"
        );
        assert_eq!(contents(&mut harness, &log), old);
        assert!(!has_files(&disk, NEW_DIRECTORY));
        check_budget(&disk, &harness);
        disk.set_capacity(u64::MAX);
        check_continues(&disk, harness, &log);
        refusals += 1;
    }
    assert!(refusals > 10, "{refusals}");
}

#[test]
fn a_refused_checkpoint_leaves_the_old_log_working() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, log) = follower(&disk);
    let old = contents(&mut harness, &log);
    disk.refuse("rename", 0);
    assert!(harness.run(copy.install(&log)).is_err() && !disk.will_refuse());
    assert_eq!(contents(&mut harness, &log), old);
    assert!(!has_files(&disk, NEW_DIRECTORY));
    check_continues(&disk, harness, &log);
}

#[test]
fn an_append_that_exceeded_the_byte_budget_can_be_repeated() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let options = Options {
        disk_limit_bytes: Some(2_000_000),
        ..small_ring()
    };
    let mut harness = Harness::open(&disk, options);
    let (log, budget) = (new_log(&harness, 1), harness.engine.disk_budget().clone());
    budget.adopt(1_700_000);
    let mut install = harness.run(log.begin_install()).unwrap();
    let all = Bytes::from(copy.pieces.concat());
    let refused = harness.run(install.append(all.clone()));
    assert!(matches!(
        refused,
        Err(ChangeError::Disk(DiskError::Full { .. }))
    ));
    assert!(install.next_offset() > 3, "a part is staged");
    budget.give_back(1_700_000);
    harness.run(install.append(all)).unwrap();
    harness.run(install.finish(&copy.manifest)).unwrap();
    assert_eq!(contents(&mut harness, &log), copy.contents());
}

#[test]
fn unflushed_entries_of_the_old_log_vanish_without_an_event() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, log) = follower(&disk);
    let mut install = harness.run(log.begin_install()).unwrap();
    harness
        .run(install.append(Bytes::from(copy.pieces.concat())))
        .unwrap();
    start_term(&log, 3);
    append(&log, batch(1, 70_000, 3));
    append(&log, batch(1, 10, 4));
    harness.run(install.finish(&copy.manifest)).unwrap();
    harness.events.persisted.borrow_mut().clear();
    harness.settle();
    assert_eq!(harness.persisted(log.slot()), 0);
    assert_eq!(harness.engine.shared.bulk_bytes(), 0);
    assert_eq!(contents(&mut harness, &log), copy.contents());
    check_continues(&disk, harness, &log);
}

#[test]
fn a_copy_may_end_with_a_hole_or_have_no_batch() {
    for pieces in [0, 2] {
        let (mut copy, disk) = (Copy::new(), MemoryDisk::new());
        copy.pieces.truncate(pieces);
        let (mut harness, log) = follower(&disk);
        harness.run(copy.install(&log)).unwrap();
        assert_eq!(contents(&mut harness, &log), copy.contents());
        let step = harness.run(log.scrub_step(33, 4096)).unwrap();
        assert_eq!(step.map(|step| step.next_offset), Some(34));
        if pieces > 0 {
            compact(&mut harness, &log).unwrap();
        }
        let (harness, log) = restart(&disk);
        assert_eq!(log.log_end_offset(), copy.manifest.end_offset());
        check_continues(&disk, harness, &log);
    }
}

#[test]
fn a_raised_log_start_removes_the_segments_below_it() {
    for start in [25, 34, 1_000] {
        let (mut copy, disk) = (Copy::new(), MemoryDisk::new());
        copy.manifest.raise_log_start(start);
        let (mut harness, log) = follower(&disk);
        harness.run(copy.install(&log)).unwrap();
        assert_eq!(log.log_start_offset(), start.min(34));
        assert!(
            log.segments()
                .closed
                .iter()
                .all(|one| one.next_offset > start)
        );
        check_continues(&disk, harness, &log);
    }
}

#[test]
fn invalid_batches_are_refused_and_the_log_goes_on() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, log) = follower(&disk);
    let [first, second, ..] = &copy.pieces[..] else {
        unreachable!()
    };
    let mut flipped = first.to_vec();
    flipped[100] ^= 1;
    let mut install = harness.run(log.begin_install()).unwrap();
    for bytes in [
        flipped,
        first[..first.len() - 1].to_vec(),
        [&second[..], first].concat(),
    ] {
        let refused = harness.run(install.append(Bytes::from(bytes)));
        assert!(
            matches!(refused, Err(ChangeError::Corrupt(_))),
            "{refused:?}"
        );
        assert_eq!(install.next_offset(), 0);
    }
    harness.run(install.append(first.clone())).unwrap();
    let empty = harness.engine.create_log(key(3), "topic3", config());
    let short = harness.run(empty.manifest(0)).unwrap();
    let refused = harness.run(install.finish(&short));
    assert!(
        matches!(refused, Err(ChangeError::Corrupt(_))),
        "{refused:?}"
    );
    assert!(!has_files(&disk, NEW_DIRECTORY));
    check_continues(&disk, harness, &log);
}

#[test]
fn a_damaged_manifest_is_refused() {
    let bytes = Copy::new().manifest.encode();
    for position in 0..bytes.len() {
        assert!(Manifest::decode(&bytes[..position]).is_err(), "{position}");
        let mut changed = bytes.clone();
        changed[position] ^= 0x41;
        assert!(Manifest::decode(&changed).is_err(), "{position}");
        // With a matching CRC the other checks decide; whatever passes has a last index.
        let end = changed.len() - 4;
        let crc = crc32c::crc32c(&changed[..end]);
        changed[end..].copy_from_slice(&crc.to_le_bytes());
        if let Ok(manifest) = Manifest::decode(&changed) {
            assert!(manifest.last_index() >= manifest.end_offset().unsigned_abs());
        }
    }
}

#[test]
fn replaced_abandoned_and_deleted_installs_leave_no_files() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, log) = follower(&disk);
    let begin = |harness: &mut Harness| {
        let mut install = harness.run(log.begin_install()).unwrap();
        assert!(!has_files(&disk, NEW_DIRECTORY));
        harness.run(install.append(copy.pieces[0].clone())).unwrap();
        install
    };
    let (mut first, second) = (begin(&mut harness), begin(&mut harness));
    let refused = harness.run(first.append(copy.pieces[1].clone()));
    assert_eq!(refused, Err(ChangeError::Closed));
    harness.run(first.discard());
    harness.run(log.remove_abandoned_install());
    assert!(has_files(&disk, NEW_DIRECTORY));
    drop(second);
    harness.run(log.remove_abandoned_install());
    assert!(!has_files(&disk, NEW_DIRECTORY));
    check_budget(&disk, &harness);
    let (third, engine) = (begin(&mut harness), harness.engine.clone());
    harness.run(engine.delete_log(key(1))).unwrap();
    assert_eq!(
        harness.run(third.finish(&copy.manifest)),
        Err(ChangeError::Closed)
    );
    assert!(!has_files(&disk, "logs/topic1"));
    check_budget(&disk, &harness);
}

#[test]
fn a_read_that_overlaps_an_install_reads_the_copy() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, log) = follower(&disk);
    disk.hold_next_read();
    let mut read = pin!(log.read(3, 34, usize::MAX, true));
    assert!(
        read.as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    harness.run(copy.install(&log)).unwrap();
    assert!(disk.release_read());
    assert_eq!(
        batches_of(&harness.run(read).unwrap()),
        copy.contents().batches
    );
    assert_eq!(contents(&mut harness, &log), copy.contents());
}

#[test]
fn a_compaction_that_overlaps_an_install_stops() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, log) = follower(&disk);
    // Both generations have the same segments, so only the generation tells them apart.
    harness.run(copy.install(&log)).unwrap();
    let mut pace = Pace::new(harness.clock.clone(), 0);
    let mut round = pin!(log.compact(whole_log(&log), &mut pace));
    disk.hold_next_read();
    for _ in 0..4 {
        assert!(
            round
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        harness.settle();
    }
    harness.run(copy.install(&log)).unwrap();
    assert!(disk.release_read());
    assert!(harness.run(round).unwrap().was_stopped);
    assert!(!has_files(&disk, NEW_DIRECTORY));
    assert_eq!(contents(&mut harness, &log), copy.contents());
    check_budget(&disk, &harness);
}

#[test]
fn a_compaction_that_gives_way_to_a_copy_can_run_again() {
    for batches in [1, 20] {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, small_ring());
        let log = new_log(&harness, 1);
        log.apply_config(config());
        for seed in 0..16 {
            append(&log, keyed(0, seed, 40_000));
            harness.settle();
        }
        let (mut pace, calls) = (Pace::new(harness.clock.clone(), 0), Cell::new(0));
        pace.stop_when(move || calls.replace(calls.get() + 1) >= batches);
        let figures = harness
            .run(log.compact(whole_log(&log), &mut pace))
            .unwrap();
        assert_eq!((figures.was_stopped, figures.first_dirty_offset), (true, 0));
        assert!(!disk.paths().iter().any(|path| path.ends_with(".cleaned")));
        assert!(compact(&mut harness, &log).unwrap() > 0);
        check_continues(&disk, harness, &log);
    }
}

#[test]
fn an_install_repairs_a_halted_log() {
    let (copy, disk) = (Copy::new(), MemoryDisk::new());
    let (mut harness, _) = follower(&disk);
    save_checkpoint(&mut harness);
    disk.set_content(
        &format!("{OLD_DIRECTORY}00000000000000000000.log"),
        &[1; 100],
    );
    let (mut harness, log) = restart(&disk);
    assert!(matches!(log.failure(), Some(AppendError::Halted(_))));
    harness.run(copy.install(&log)).unwrap();
    assert_eq!(contents(&mut harness, &log), copy.contents());
    check_continues(&disk, harness, &log);
}
