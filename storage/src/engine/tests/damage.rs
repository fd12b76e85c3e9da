//! Damaged segments under an open log: a read gives records or an error, never nothing.

use kafka_lite::record_batch::field;
use storage_journal::options::LogConfig;
use storage_segments::testing::MemoryDisk;
use storage_segments::testing::batches::headers;

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log, read_all, start_term};
use crate::{AppendError, ReadError};

const FIRST_LOG: &str = "logs/topic1-0~01010101/00000000000000000000.log";
const ACTIVE_LOG: &str = "logs/topic1-0~01010101/00000000000000000016.log";

/// A log with two closed segments of four batches and a clean stop after it.
fn written() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let config = LogConfig {
        segment_bytes: 4 * 5_000,
        ..LogConfig::default()
    };
    let log = harness.engine.create_log(key(1), "topic1", config);
    start_term(&log, 1);
    for seed in 0..9 {
        append(&log, batch(2, 2_400, seed));
        harness.settle();
    }
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    assert_eq!(headers(&disk.content(FIRST_LOG).unwrap()).len(), 4);
    disk
}

fn opened(disk: &MemoryDisk) -> (Harness, TestLog) {
    let harness = Harness::open(disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    (harness, log)
}

/// Writes another base offset into a batch of the first segment.
fn forge_base_offset(disk: &MemoryDisk, number: usize, base_offset: i64) {
    let mut bytes = disk.content(FIRST_LOG).unwrap();
    let at = headers(&bytes)[number].0 as usize;
    bytes[at..at + 8].copy_from_slice(&base_offset.to_be_bytes());
    disk.set_content(FIRST_LOG, &bytes);
}

/// The base offset lies outside the CRC; with one above the end the log answered with nothing.
#[test]
fn a_read_of_a_batch_with_a_wrong_base_offset_is_an_error_and_halts_the_log() {
    for (number, forged) in [(0, 0xff00_0000), (0, -3), (2, 3), (3, 7), (1, i64::MAX - 7)] {
        let disk = written();
        forge_base_offset(&disk, number, forged);
        let (mut harness, log) = opened(&disk);
        let end = log.log_end_offset();
        assert_eq!(end, 18);
        let mut next = 0;
        let error = loop {
            // One batch at a time, as a consumer with a small fetch size does.
            match harness.run(log.read(next, end, 1, true)) {
                Ok(pieces) => {
                    let header = headers(&pieces.concat())[0].1;
                    assert_eq!(header.base_offset, next, "batch {number} at {forged}");
                    next = header.next_offset();
                }
                Err(error) => break error,
            }
        };
        // The walk of the index may have met the damage before the reader did.
        assert!(next <= 2 * i64::try_from(number).unwrap(), "{error}");
        assert!(matches!(error, ReadError::Corrupt(_)), "{error}");
        assert!(matches!(log.failure(), Some(AppendError::Halted(_))));
        // What is good is still read.
        assert!(harness.run(log.read(8, end, 1, true)).is_ok());
    }
}

#[test]
fn a_batch_that_claims_offsets_of_the_next_one_halts_the_log_when_asked() {
    let disk = written();
    let mut bytes = disk.content(FIRST_LOG).unwrap();
    let at = headers(&bytes)[1].0 as usize + field::LAST_OFFSET_DELTA.end - 1;
    bytes[at] ^= 2;
    disk.set_content(FIRST_LOG, &bytes);
    let (mut harness, log) = opened(&disk);
    for sound in [0, 8, 17] {
        harness.run(log.check_extent(sound)).unwrap();
    }
    let checked = harness.run(log.check_extent(2));
    assert!(matches!(checked, Err(ReadError::Corrupt(_))), "{checked:?}");
    assert!(matches!(log.failure(), Some(AppendError::Halted(_))));
}

/// Changes a byte in the header of the only batch of the active segment.
fn with_damaged_last_header(at: usize) -> MemoryDisk {
    let disk = written();
    let mut bytes = disk.content(ACTIVE_LOG).unwrap();
    bytes[at] ^= 1;
    disk.set_content(ACTIVE_LOG, &bytes);
    disk
}

fn assert_serves(harness: &mut Harness, log: &TestLog) {
    append(log, batch(1, 70_000, 9));
    harness.settle();
    let read = read_all(harness, log, 18);
    assert_eq!((headers(&read).len(), log.failure()), (1, None));
}

#[test]
fn a_log_whose_last_header_is_damaged_serves_again_when_all_of_it_is_deleted() {
    let places = [5, field::MAGIC.start, field::LAST_OFFSET_DELTA.start + 2];
    for (at, is_cut_off) in places.into_iter().flat_map(|at| [(at, false), (at, true)]) {
        let disk = with_damaged_last_header(at);
        let (mut harness, mut log) = opened(&disk);
        harness.run(log.set_log_start_offset(17)).unwrap();
        assert!(disk.content(ACTIVE_LOG).is_some());
        harness.run(log.set_log_start_offset(18)).unwrap();
        if is_cut_off {
            disk.lose_power();
            (harness, log) = opened(&disk);
        }
        assert_eq!(disk.content(ACTIVE_LOG), None);
        assert_serves(&mut harness, &log);
    }
}

#[test]
fn nothing_is_appended_to_a_damaged_segment_that_was_deleted_while_its_log_was_halted() {
    let disk = with_damaged_last_header(field::MAGIC.start);
    let (mut harness, log) = opened(&disk);
    assert!(harness.run(log.read(16, 18, 1, true)).is_err());
    harness.run(log.set_log_start_offset(18)).unwrap();
    disk.lose_power();
    let (mut harness, log) = opened(&disk);
    assert_serves(&mut harness, &log);
    disk.lose_power();
    let (mut harness, log) = opened(&disk);
    let read = read_all(&mut harness, &log, 18);
    assert_eq!((headers(&read).len(), log.failure()), (1, None));
}

#[test]
fn a_lookup_by_time_over_a_wrong_base_offset_is_an_error() {
    let disk = written();
    forge_base_offset(&disk, 1, 70);
    let (mut harness, log) = opened(&disk);
    let found = harness.run(log.offset_for_timestamp(1_500, 18));
    assert!(matches!(found, Err(ReadError::Corrupt(_))), "{found:?}");
}

#[test]
fn an_entry_of_a_later_term_than_the_hard_state_is_a_term_that_was_seen() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    harness.engine.journal_hard_state(log.slot(), 1, Some(1));
    start_term(&log, 7);
    harness.settle();
    disk.lose_power();
    let harness = Harness::open(&disk, small_ring());
    assert_eq!(
        (harness.recovered[0].term, harness.recovered[0].vote),
        (7, None)
    );
    assert_eq!(harness.engine.log(key(1)).unwrap().hard_state(), (7, None));
}

#[test]
fn a_cut_that_fails_halfway_stops_the_log_and_is_finished_by_the_next_start() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, small_ring());
    let log = new_log(&harness, 1);
    for seed in 0..3 {
        append(&log, batch(1, 70_000, seed));
        harness.settle();
    }
    disk.fail_next_sync();
    assert!(harness.run(log.truncate_from(4)).is_err());
    assert!(matches!(log.failure(), Some(AppendError::Poisoned(_))));
    assert!(harness.run(log.truncate_from(3)).is_err());
    disk.lose_power();
    let harness = Harness::open(&disk, small_ring());
    assert_eq!(harness.engine.log(key(1)).unwrap().log_end_offset(), 2);
}

#[test]
fn missing_bytes_after_a_failed_flush_are_a_disk_error_and_not_corruption() {
    let disk = written();
    let (mut harness, log) = opened(&disk);
    start_term(&log, 2);
    append(&log, batch(2, 2_400, 9));
    harness.settle();
    disk.fail_next_sync();
    assert!(harness.run(log.write_back()).is_err());
    assert!(matches!(log.failure(), Some(AppendError::Poisoned(_))));
    disk.set_content(FIRST_LOG, &[]);
    let error = harness.run(log.read(0, 2, 1, true)).err();
    assert!(matches!(error, Some(ReadError::Disk(_))), "{error:?}");
}

#[test]
fn a_log_whose_truncation_stopped_at_a_corrupt_segment_stays_halted_after_a_checkpoint() {
    let disk = written();
    let intact = disk.content(FIRST_LOG).unwrap();
    let (mut harness, log) = opened(&disk);
    // The second batch of the first segment, whose header breaks once the cut has begun.
    let mut cut = std::pin::pin!(log.truncate_from(4));
    disk.hold_writes(Some(".journal"));
    let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
    assert!(cut.as_mut().poll(context).is_pending());
    let mut corrupt = intact.clone();
    corrupt[headers(&intact)[1].0 as usize..].fill(0xff);
    disk.set_content(FIRST_LOG, &corrupt);
    disk.hold_writes(None);
    let error = harness.run(cut).unwrap_err();
    assert!(matches!(error, crate::ChangeError::Corrupt(_)), "{error}");
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    disk.set_content(FIRST_LOG, &intact);
    let (_harness, log) = opened(&disk);
    assert!(matches!(log.failure(), Some(AppendError::Halted(_))));
}
