//! Packed segments inside the engine: reads, accounting, crashes, truncation and corruption.

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use storage_journal::options::LogConfig;
use storage_segments::disk::DiskError;
use storage_segments::disk_budget::DeviceSpace;
use storage_segments::testing::batches::headers;
use storage_segments::testing::{MemoryDisk, Random};

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, key, new_log, read_all};
use crate::{ChangeError, PackOutcome, ReadError};

const FIRST: &str = "logs/topic1-0~01010101/00000000000000000000";

/// Two records of text, or of random bytes. Timestamps rise by 10 ms and fall back now and then.
fn reading(number: i64, random: Option<&mut Random>) -> Bytes {
    let mut value = format!("{{\"reading\":{number}}}").repeat(200).into_bytes();
    if let Some(random) = random {
        value.fill_with(|| random.next().to_le_bytes()[0]);
    }
    let timestamp = 10_000 + number * 10 - if number % 7 == 0 { 500 } else { 0 };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for (later, part) in (0..).zip(value.chunks(value.len().div_ceil(2))) {
        builder
            .append(timestamp + later, None, Some(part), &[])
            .unwrap();
    }
    Bytes::from(builder.finish().unwrap())
}

/// A log with two closed segments, of three blocks and of two, and its bytes.
fn filled(disk: &MemoryDisk, mut random: Option<Random>) -> (Harness, TestLog, Vec<u8>) {
    let mut harness = Harness::open(disk, small_ring());
    let log = new_log(&harness, 1);
    log.apply_config(LogConfig {
        segment_bytes: 700_000,
        ..LogConfig::default()
    });
    for number in 0..360 {
        let batch = reading(number, random.as_mut());
        harness.run(log.wait_room(batch.len())).unwrap();
        append(&log, batch);
        if number % 10 == 0 {
            harness.settle();
        }
    }
    harness.run(log.roll()).unwrap();
    assert_eq!(log.segments().closed.len(), 2);
    let all = read_all(&mut harness, &log, 0);
    log.forget_cached();
    (harness, log, all)
}

fn pack_all(harness: &mut Harness, log: &TestLog) -> Result<Vec<PackOutcome>, ChangeError> {
    let mut outcomes = Vec::new();
    while let Some(segment) = log.next_to_pack(i64::MAX) {
        outcomes.push(harness.run(log.pack(segment))?);
    }
    Ok(outcomes)
}

fn reopen(disk: &MemoryDisk) -> (Harness, TestLog) {
    disk.lose_power();
    let harness = Harness::open(disk, small_ring());
    assert_eq!(harness.recovered[0].damaged, None);
    let log = harness.engine.log(key(1)).unwrap();
    (harness, log)
}

/// The extensions of the log's files, after checking that the budget counts what they take.
fn files(disk: &MemoryDisk, harness: &Harness) -> Vec<String> {
    let mut paths = disk.paths();
    paths.retain(|path| path.starts_with("logs/") && !path.ends_with("index"));
    let bytes: usize = paths
        .iter()
        .map(|path| disk.content(path).unwrap().len())
        .sum();
    // An untouched active segment counts a byte more.
    let counted = harness.engine.stats().segment_bytes;
    assert!(
        (0..=1).contains(&counted.wrapping_sub(bytes as u64)),
        "{counted} for {bytes}"
    );
    let extension = |path: &String| path.split_once('.').unwrap().1.to_owned();
    paths.iter().map(extension).collect()
}

#[test]
fn reads_by_offset_and_time_and_the_scrub_see_no_difference() {
    let disk = MemoryDisk::new();
    let (mut harness, log, all) = filled(&disk, None);
    let observe = |harness: &mut Harness| {
        let by_offset = (0..720).step_by(13).flat_map(|offset| {
            [1, 9_000, 400_000].map(|bytes| {
                log.forget_cached();
                let read = harness.run(log.read(offset, 720, bytes, true));
                crc32c::crc32c(&read.unwrap().concat())
            })
        });
        let by_offset: Vec<u32> = by_offset.collect();
        let times = (9_000..14_000).step_by(37);
        let by_time = times.map(|time| harness.run(log.offset_for_timestamp(time, 720)).unwrap());
        (by_offset, by_time.collect::<Vec<_>>())
    };
    let (before, log_file) = (observe(&mut harness), disk.content(&format!("{FIRST}.log")));
    assert_eq!(
        pack_all(&mut harness, &log),
        Ok(vec![PackOutcome::Packed; 2])
    );
    assert_eq!(observe(&mut harness), before);
    assert_eq!(files(&disk, &harness), ["pack", "pack"]);
    assert_eq!(log.size_bytes(), all.len() as u64);
    assert!(log.stored_bytes() * 10 < log.size_bytes());
    let packed = disk.content(&format!("{FIRST}.pack")).unwrap();
    assert!(zstd::decode_all(packed.as_slice()).ok() == log_file);
    let (mut offset, mut scrubbed) = (0, 0);
    while let Some(step) = harness.run(log.scrub_step(offset, 100_000)).unwrap() {
        (offset, scrubbed) = (step.next_offset, scrubbed + step.bytes as usize);
    }
    assert_eq!(scrubbed, all.len());
    harness.run(log.set_log_start_offset(720)).unwrap();
    assert_eq!(files(&disk, &harness), [""; 0]);
    assert_eq!(harness.engine.stats().block_cache_bytes, 0);
}

#[test]
fn records_that_do_not_shrink_stay() {
    let disk = MemoryDisk::new();
    let (mut harness, log, _) = filled(&disk, Some(Random::new(1)));
    let operations = disk.operation_count();
    assert_eq!(
        pack_all(&mut harness, &log),
        Ok(vec![PackOutcome::Skipped; 2])
    );
    assert_eq!(disk.operation_count(), operations);
}

#[test]
fn a_power_cut_at_any_step_of_packing_and_truncating_loses_nothing() {
    for operations in 0.. {
        let disk = MemoryDisk::new();
        let (mut harness, log, all) = filled(&disk, None);
        let index = log.with_side_table(|side| side.index_of_offset(200));
        disk.stop_after(Some(operations));
        let is_done =
            pack_all(&mut harness, &log).is_ok() && harness.run(log.truncate_from(index)).is_ok();
        let (mut harness, log) = reopen(&disk);
        let kept = match log.log_end_offset() {
            720 if !is_done => all.len(),
            200 => headers(&all)[100].0 as usize,
            other => panic!("the log ends at {other} after {operations} operations"),
        };
        assert!(
            read_all(&mut harness, &log, 0) == all[..kept],
            "{operations}"
        );
        let files = files(&disk, &harness);
        assert_eq!(files.len(), log.segment_count(), "{operations}: {files:?}");
        append(&log, reading(0, None));
        harness.run(log.write_back()).unwrap();
        if is_done {
            assert_eq!(files, ["log"]);
            assert!(operations > 30);
            break;
        }
    }
}

#[test]
fn the_active_segment_of_the_checkpoint_may_be_packed() {
    let disk = MemoryDisk::new();
    let (mut harness, log, mut all) = filled(&disk, None);
    append(&log, reading(1, None));
    let engine = harness.engine.clone();
    all.extend(read_all(&mut harness, &log, 720));
    harness.run(engine.shutdown()).unwrap();
    let (mut harness, log) = reopen(&disk);
    harness.run(log.close_segment()).unwrap();
    pack_all(&mut harness, &log).unwrap();
    let closed = log.segments().closed;
    let (mut harness, log) = reopen(&disk);
    assert_eq!(log.segments().closed, closed);
    append(&log, reading(2, None));
    harness.run(log.write_back()).unwrap();
    assert!(read_all(&mut harness, &log, 0).starts_with(&all));
    assert_eq!(files(&disk, &harness), ["pack", "pack", "pack", "log"]);
}

#[test]
fn packing_takes_the_reserve_and_leaves_nothing_on_a_full_device() {
    let disk = MemoryDisk::new();
    let (mut harness, log, all) = filled(&disk, None);
    let budget = harness.engine.disk_budget().clone();
    let set_free = |free_bytes| {
        budget.set_device_space(DeviceSpace {
            free_bytes,
            total_bytes: 1 << 30,
            reserve: Some(100_000),
        });
    };
    set_free(1_000);
    let refused = pack_all(&mut harness, &log);
    assert!(matches!(
        refused,
        Err(ChangeError::Disk(DiskError::Full { .. }))
    ));
    assert_eq!(files(&disk, &harness), ["log", "log"]);
    set_free(100_000);
    assert!(budget.has_at_most_left(8));
    pack_all(&mut harness, &log).unwrap();
    assert_eq!(
        budget.available_bytes(),
        all.len() as u64 - log.stored_bytes()
    );
    assert!(!budget.has_at_most_left(2));
}

#[test]
fn every_changed_or_missing_byte_is_found_and_other_blocks_stay_readable() {
    let disk = MemoryDisk::new();
    let (mut harness, log, all) = filled(&disk, None);
    pack_all(&mut harness, &log).unwrap();
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    let path = format!("{FIRST}.pack");
    let sound = disk.content(&path).unwrap();
    let positions = (0..32).chain((32..sound.len()).step_by(97));
    let flipped = positions.map(|at| {
        let mut bytes = sound.clone();
        bytes[at] ^= 1;
        bytes
    });
    let truncated = [0, 20, 2_000, sound.len() - 1].map(|length| sound[..length].to_vec());
    let mut partly_readable = 0;
    for bytes in flipped.chain(truncated) {
        disk.set_content(&path, &bytes);
        let (mut harness, log) = reopen(&disk);
        let mut offset = 0;
        let damage = loop {
            match harness.run(log.scrub_step(offset, 100_000)) {
                Ok(step) => offset = step.expect("corruption is found").next_offset,
                Err(ChangeError::Corrupt(damage)) => break damage,
                Err(error) => panic!("{error}"),
            }
        };
        assert_eq!(damage.file, path);
        match harness.run(log.read(0, 10, 1 << 20, true)) {
            Ok(pieces) => partly_readable += usize::from(all.starts_with(&pieces.concat())),
            Err(error) => assert!(matches!(error, ReadError::Corrupt(_)), "{error}"),
        }
    }
    assert!(partly_readable > 5, "{partly_readable}");
}

#[test]
fn a_corrupt_segment_is_not_packed() {
    let disk = MemoryDisk::new();
    let (mut harness, log, _) = filled(&disk, None);
    let path = format!("{FIRST}.log");
    let mut bytes = disk.content(&path).unwrap();
    bytes[600_000] ^= 1;
    disk.set_content(&path, &bytes);
    log.shared.store.forget(&log.directory(), 0);
    assert!(matches!(
        pack_all(&mut harness, &log),
        Err(ChangeError::Corrupt(_))
    ));
    assert!(log.failure().is_some());
    assert_eq!(files(&disk, &harness), ["log", "log"]);
}
