//! A shard that starts with less than it had says so, and a torn write is not taken for a loss.

use storage_journal::options::Options;
use storage_segments::planted::{Bug, assert_found};
use storage_segments::testing::{MemoryDisk, block_on};

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log, turn_ring};
use crate::{AppendError, Exposure, NodeSet, OpenError, Suspicion, prepare_shards};

const RING: &str = "journal/shard-000/ring-0000.journal";
const CHECKPOINT: &str = "journal/shard-000/checkpoint";
const HEAD: &str = "heads/shard-000";
const SEGMENT: &str = "logs/topic1-0~01010101/00000000000000000000.log";
const LARGE_BYTES: usize = 70_000;

fn single() -> Options {
    Options {
        keeps_head: true,
        ..small_ring()
    }
}

fn member() -> Options {
    Options {
        is_cluster_member: true,
        ..single()
    }
}

/// Appends batches of one record, each in a commit of its own, and lets the head follow.
fn write(harness: &mut Harness, log: &TestLog, sizes: &[usize]) {
    for size in sizes {
        append(log, batch(1, *size, 7));
        harness.settle();
    }
    harness.advance();
    assert!(harness.engine.is_head_current());
}

/// The disk of a killed process, and the files as they were before the `late` batches.
fn killed(late: &[usize]) -> (MemoryDisk, impl Fn(&str) -> Vec<u8>) {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, member());
    let log = new_log(&harness, 1);
    write(&mut harness, &log, &[10, LARGE_BYTES, 10]);
    let files = disk.paths().into_iter();
    let earlier: Vec<_> = files.map(|path| (disk.content(&path), path)).collect();
    write(&mut harness, &log, late);
    let version = move |path: &str| {
        let found = earlier.iter().find(|(_, other)| other == path);
        found.unwrap().0.clone().unwrap()
    };
    (disk, version)
}

fn edit(disk: &MemoryDisk, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = disk.content(path).unwrap();
    change(&mut bytes);
    disk.set_content(path, &bytes);
}

fn used_bytes(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

fn flip_last_byte(bytes: &mut [u8]) {
    bytes[used_bytes(bytes) - 1] ^= 1;
}

fn reopened(disk: &MemoryDisk, options: Options) -> (Harness, TestLog) {
    let mut harness = Harness::open(disk, options);
    harness.settle();
    let log = harness.engine.log(key(1)).unwrap();
    (harness, log)
}

fn remove(disk: &MemoryDisk, path: &str) {
    block_on(storage_segments::disk::Disk::remove(disk, path)).unwrap();
}

/// Each way in which a file can lose its end, given its earlier version.
fn losses() -> [fn(&MemoryDisk, &str, Vec<u8>); 6] {
    [
        |disk, path, _| remove(disk, path),
        |disk, path, _| disk.set_content(path, &[]),
        |disk, path, earlier| edit(disk, path, |bytes| bytes.truncate(used_bytes(&earlier))),
        |disk, path, _| edit(disk, path, |bytes| bytes.fill(0)),
        |disk, path, _| edit(disk, path, |bytes| flip_last_byte(bytes)),
        |disk, path, earlier| disk.set_content(path, &earlier),
    ]
}

#[test]
fn an_intact_directory_is_not_suspect() {
    let (disk, _) = killed(&[10, LARGE_BYTES, 10]);
    for _ in 0..2 {
        let (harness, log) = reopened(&disk, member());
        assert_eq!((log.suspicion(), log.failure()), (None, None));
        assert_eq!(log.log_end_offset(), 6);
        assert_eq!(harness.engine.lost_commits(), None);
    }
}

#[test]
fn a_member_refuses_a_journal_that_has_lost_commits_and_a_single_node_reports_them() {
    for (number, lose) in losses().into_iter().enumerate() {
        let (disk, earlier) = killed(&[10, 10]);
        lose(&disk, RING, earlier(RING));
        let error = Harness::try_open(&disk, member()).err().unwrap();
        assert!(error.is_corruption(), "loss {number}: {error}");
        assert!(
            error.to_string().contains("acknowledged commits"),
            "{error}"
        );
        let harness = Harness::open(&disk, single());
        let lost = harness.engine.lost_commits().unwrap();
        assert!(lost.file.starts_with("journal/shard-000/ring-"), "{lost}");
    }
}

#[test]
fn a_short_ring_file_shows_although_a_power_cut_has_left_an_old_head() {
    for lose in &losses()[..3] {
        let (disk, earlier) = killed(&[10, 10]);
        disk.set_content(HEAD, &earlier(HEAD));
        lose(&disk, RING, earlier(RING));
        let error = Harness::try_open(&disk, member()).err().unwrap();
        assert!(error.is_corruption(), "{error}");
    }
}

#[test]
fn a_log_whose_large_batches_are_gone_halts_at_every_start() {
    for (number, lose) in losses().into_iter().enumerate() {
        let (disk, earlier) = killed(&[LARGE_BYTES, LARGE_BYTES]);
        lose(&disk, SEGMENT, earlier(SEGMENT));
        for options in [member(), single()] {
            let (_harness, log) = reopened(&disk, options);
            let failure = log.failure();
            assert!(matches!(failure, Some(AppendError::Halted(_))), "{number}");
        }
    }
}

#[test]
fn a_member_checks_the_segments_of_an_idle_log_that_was_never_replicated() {
    for is_lost in [false, true] {
        let (disk, _) = killed(&[]);
        let mut harness = Harness::open(&disk, single());
        let engine = harness.engine.clone();
        harness.run(engine.shutdown()).unwrap();
        if is_lost {
            remove(&disk, SEGMENT);
        }
        let (_harness, log) = reopened(&disk, member());
        let is_halted = matches!(log.failure(), Some(AppendError::Halted(_)));
        assert_eq!(is_halted, is_lost);
    }
}

#[test]
fn what_may_be_a_torn_write_stays_suspect_until_it_is_cleared_and_no_longer() {
    for (path, late, cause) in [
        (RING, &[10][..], Suspicion::JournalTail),
        (SEGMENT, &[LARGE_BYTES], Suspicion::SegmentTail),
        (SEGMENT, &[LARGE_BYTES, 10], Suspicion::SegmentTail),
    ] {
        let (disk, earlier) = killed(late);
        disk.set_content(HEAD, &earlier(HEAD));
        edit(&disk, path, |bytes| flip_last_byte(bytes));
        for _ in 0..2 {
            let (_harness, log) = reopened(&disk, member());
            assert_eq!((log.suspicion(), log.failure()), (Some(cause), None));
            assert_eq!(log.log_end_offset(), 3);
        }
        let (mut harness, log) = reopened(&disk, member());
        harness.engine.confirm_logs();
        log.clear_suspicion();
        harness.settle();
        assert_eq!(reopened(&disk, member()).1.suspicion(), None, "{cause}");
    }
}

fn only(nodes: &[u32]) -> NodeSet {
    NodeSet::Only(nodes.iter().copied().collect())
}

fn store_contacts(harness: &mut Harness, nodes: &[u32]) {
    let engine = harness.engine.clone();
    assert!(harness.run(engine.store_contacts(&only(nodes))));
}

/// Appends a batch of zeros while `contacts` are stored, and then loses the head's last write.
fn cut_power_after(disk: &MemoryDisk, contacts: &[u32], size: usize) {
    let (mut harness, log) = reopened(disk, member());
    store_contacts(&mut harness, contacts);
    let head = disk.content(HEAD).unwrap();
    append(&log, batch(1, size, 0));
    harness.settle();
    disk.set_content(HEAD, &head);
}

#[test]
fn an_unfinished_write_has_no_dependents_and_a_flipped_bit_among_zeros_has() {
    for (path, size) in [(RING, 3000), (SEGMENT, LARGE_BYTES)] {
        for change in ["gap", "content", "length"] {
            let (disk, _) = killed(&[]);
            cut_power_after(&disk, &[2], size);
            edit(&disk, path, |bytes| {
                let (mut start, end) = (0, used_bytes(bytes));
                let length_at =
                    |at: usize| u32::from_be_bytes(bytes[at + 8..at + 12].try_into().unwrap());
                match path {
                    RING => start = bytes.windows(4).rposition(|one| one == b"SLJ1").unwrap(),
                    _ => (0..3).for_each(|_| start += 12 + length_at(start) as usize),
                }
                match change {
                    "gap" => bytes[start + 57..end].fill(0),
                    "content" => bytes[start + 1000] ^= 4,
                    _ => bytes[start + 9] ^= 0x10,
                }
            });
            let expected = Exposure {
                contacts: only(&[2]),
                dependents: only(if change == "gap" { &[] } else { &[2] }),
            };
            assert_eq!(
                reopened(&disk, member()).1.exposure(),
                expected,
                "{path} {change}"
            );
        }
    }
}

#[test]
fn a_second_loss_widens_a_mark_and_so_does_a_run_that_keeps_no_contacts() {
    let (disk, _) = killed(&[]);
    for (contact, expected) in [(2, &[2][..]), (3, &[2, 3])] {
        cut_power_after(&disk, &[contact], 10);
        edit(&disk, RING, |bytes| flip_last_byte(bytes));
        assert_eq!(
            reopened(&disk, member()).1.exposure().dependents,
            only(expected)
        );
    }
    drop(reopened(&disk, single()));
    let (harness, log) = reopened(&disk, member());
    assert_eq!(harness.engine.contacts(), NodeSet::All);
    assert_eq!(log.exposure(), Exposure::default());
}

#[test]
fn a_large_batch_from_before_the_removal_of_a_contact_never_counts_as_torn() {
    let (disk, _) = killed(&[]);
    let (mut harness, log) = reopened(&disk, member());
    write(&mut harness, &log, &[LARGE_BYTES]);
    store_contacts(&mut harness, &[2]);
    disk.lose_power();
    edit(&disk, SEGMENT, |bytes| flip_last_byte(bytes));
    let failure = reopened(&disk, member()).1.failure();
    assert!(matches!(failure, Some(AppendError::Halted(_))));
}

#[test]
fn logs_that_a_suspect_shard_creates_are_suspect_until_it_has_them_all() {
    let options = Options {
        suspicion: Some("restored".to_owned()),
        ..member()
    };
    let (disk, _) = killed(&[]);
    drop(reopened(&disk, options));
    let (harness, log) = reopened(&disk, member());
    let lost_whole = new_log(&harness, 2);
    harness.engine.confirm_logs();
    let found = [log, lost_whole, new_log(&harness, 3)].map(|log| log.suspicion());
    let cause = Some(Suspicion::Directory);
    assert_eq!(found, [cause, cause, None]);
}

#[test]
fn a_suspect_log_stays_suspect_on_another_shard() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, member());
    let config = storage_journal::options::LogConfig::default();
    let log = harness.engine.create_log_of(1, key(1), "topic1", config);
    log.suspect(Suspicion::Leader);
    harness.settle();
    let clock = harness.clock.clone();
    block_on(prepare_shards(&disk, &clock, &member(), 2)).unwrap();
    let second = Options {
        shard: 1,
        ..member()
    };
    let (_harness, log) = reopened(&disk, second);
    assert_eq!(log.suspicion(), Some(Suspicion::Leader));
    assert_eq!(Harness::open(&disk, member()).engine.cursors(), []);
}

#[test]
fn a_corrupt_head_makes_a_member_suspect_and_a_missing_one_if_it_is_expected() {
    let (disk, _) = killed(&[10]);
    remove(&disk, HEAD);
    let expecting = Options {
        expects_head: true,
        ..member()
    };
    let (_harness, log) = reopened(&disk, expecting);
    assert_eq!(log.suspicion(), Some(Suspicion::JournalHead));
    let (disk, _) = killed(&[10]);
    remove(&disk, HEAD);
    assert_eq!(reopened(&disk, member()).1.suspicion(), None);
    edit(&disk, HEAD, |bytes| bytes[30] ^= 1);
    let (_harness, log) = reopened(&disk, member());
    assert_eq!(log.suspicion(), Some(Suspicion::JournalHead));
}

#[test]
fn a_member_refuses_an_older_checkpoint() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, member());
    let log = new_log(&harness, 1);
    turn_ring(&mut harness, &log);
    let older = disk.content(CHECKPOINT).unwrap();
    let engine = harness.engine.clone();
    write(&mut harness, &log, &[10]);
    harness.run(engine.shutdown()).unwrap();
    disk.set_content(CHECKPOINT, &older);
    let error = Harness::try_open(&disk, member()).err().unwrap();
    assert!(error.is_corruption(), "{error}");
    assert!(error.to_string().contains("an older one"), "{error}");
}

#[test]
fn a_newer_format_is_refused_and_is_no_corruption() {
    let newer_commit = |at: usize, value: u8| {
        move |bytes: &mut Vec<u8>| {
            bytes[at] = value;
            let length = u32::from_le_bytes(bytes[8..12].try_into().unwrap()) as usize;
            let crc = crc32c::crc32c(&bytes[8..length]);
            bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        }
    };
    let assert_refused = |disk: &MemoryDisk| {
        let before = disk.paths().into_iter().map(|path| disk.content(&path));
        let before: Vec<_> = before.collect();
        let error = Harness::try_open(disk, member()).err().unwrap();
        assert!(
            matches!(error, OpenError::NewerFormat { .. }),
            "[newer format] {error}"
        );
        assert!(error.is_final() && !error.is_corruption());
        let after = disk.paths().into_iter().map(|path| disk.content(&path));
        assert!(after.eq(before));
    };
    // The version of the first commit, and the kind of its first entry.
    for (at, value) in [(12, 2), (56, 200)] {
        let (disk, _) = killed(&[]);
        edit(&disk, RING, newer_commit(at, value));
        assert_refused(&disk);
    }
    let (disk, _) = killed(&[]);
    let (mut harness, _log) = reopened(&disk, member());
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    edit(&disk, CHECKPOINT, |bytes| bytes[8] = 3);
    assert_refused(&disk);
}

#[test]
fn a_newer_format_that_counts_as_corrupt_is_found() {
    let test = a_newer_format_is_refused_and_is_no_corruption;
    assert_found(Bug::NewerFormatIsCorrupt, "[newer format]", test);
}

#[test]
fn a_missing_head_does_not_hide_an_older_journal() {
    let (disk, earlier) = killed(&[10, 10]);
    disk.set_content(RING, &earlier(RING));
    remove(&disk, HEAD);
    let options = Options {
        expects_head: true,
        ..member()
    };
    let (_harness, log) = reopened(&disk, options);
    let end = log.log_end_offset();
    assert!(log.suspicion().is_some(), "[unnoticed loss] ends at {end}");
}

#[test]
fn a_missing_head_that_is_ignored_is_found() {
    let test = a_missing_head_does_not_hide_an_older_journal;
    assert_found(Bug::MissingHeadIgnored, "[unnoticed loss]", test);
}

#[test]
fn a_start_flushes_what_a_killed_process_wrote_to_the_file_before_the_last() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, member());
    let log = new_log(&harness, 1);
    let mut versions = Vec::new();
    let next_file = || disk.content("journal/shard-000/ring-0001.journal");
    while !next_file().is_some_and(|bytes| bytes.starts_with(b"SLJ1")) {
        versions.push(disk.content(RING).unwrap());
        write(&mut harness, &log, &[20_000]);
    }
    // The last commit of the first file and the first of the second were in flight together.
    disk.set_durable(RING, &versions[versions.len() - 2]);
    let (mut harness, log) = reopened(&disk, member());
    write(&mut harness, &log, &[10]);
    disk.lose_power();
    let opened = Harness::try_open(&disk, member());
    let end = opened.map(|harness| harness.engine.log(key(1)).unwrap().log_end_offset());
    let end = end.map_err(|error| error.to_string());
    assert!(end == Ok(log.log_end_offset()), "[loss] {end:?}");
}

#[test]
fn a_start_that_flushes_only_the_last_file_is_found() {
    let test = a_start_flushes_what_a_killed_process_wrote_to_the_file_before_the_last;
    assert_found(Bug::OnlyLastRingFileFlushed, "[loss]", test);
}

#[test]
fn the_copy_of_a_missing_head_vouches_only_for_a_journal_with_the_newest_contacts() {
    let options = || Options {
        keeps_head_copy: true,
        expects_head: true,
        ..member()
    };
    let only = |nodes: &[u32]| NodeSet::Only(nodes.iter().copied().collect());
    for (later, is_journal_older, expected) in [
        (&[2][..], false, only(&[2])),
        (&[2], true, NodeSet::All),
        (&[2, 3, 4], false, only(&[2, 3, 4])),
        (&[2, 3, 4], true, NodeSet::All),
    ] {
        let disk = MemoryDisk::new();
        let first = Options {
            expects_head: false,
            ..options()
        };
        let mut harness = Harness::open(&disk, first);
        let (engine, log) = (harness.engine.clone(), new_log(&harness, 1));
        assert!(harness.run(engine.store_contacts(&only(&[2, 3]))));
        let older = disk.content(RING).unwrap();
        write(&mut harness, &log, &[10]);
        assert!(harness.run(engine.store_contacts(&only(later))));
        drop((harness, engine, log));
        if is_journal_older {
            disk.set_content(RING, &older);
        }
        remove(&disk, HEAD);
        let (_harness, log) = reopened(&disk, options());
        assert_eq!(log.suspicion(), Some(Suspicion::JournalHead));
        assert_eq!(log.exposure().dependents, expected, "{later:?}");
    }
}
