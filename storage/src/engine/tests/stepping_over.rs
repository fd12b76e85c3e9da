//! A log without a replica steps over damage: it costs the damaged batches, and is on record.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use kafka_lite::producer::without_aborted;
use kafka_lite::record_batch::field;
use storage_journal::options::{OnCorruption, Options};
use storage_segments::disk::Disk;
use storage_segments::limits::{LARGE_UNREADABLE_WAIT, SURVEY_AGE_MAX};
use storage_segments::testing::batches::headers;
use storage_segments::testing::{MemoryDisk, block_on};

use crate::engine::tests::compaction::{compact, keyed};
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::transactions::{marker, transactional};
use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log, read_all};
use crate::{PackOutcome, ReadError, join_parts};

const SEGMENT: &str = "logs/topic1-0~01010101/00000000000000000000.log";
const PACKED: &str = "logs/topic1-0~01010101/00000000000000000000.pack";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    Active,
    Closed,
    Packed,
}

/// The files of a stopped engine with one segment, and the bytes of its batches.
struct Stored(MemoryDisk, Vec<u8>);

fn options() -> Options {
    Options {
        on_corruption: OnCorruption::Continue,
        producers_maximum: 8,
        ..small_ring()
    }
}

fn open(disk: &MemoryDisk) -> (Harness, TestLog) {
    let harness = Harness::open(disk, options());
    let log = harness.engine.log(key(1)).unwrap();
    (harness, log)
}

fn flip(disk: &MemoryDisk, path: &str, bit: usize) {
    let mut bytes = disk.content(path).unwrap();
    bytes[bit >> 3] ^= 1 << (bit & 7);
    disk.set_content(path, &bytes);
}

impl Stored {
    fn new(shape: Shape, batches: impl IntoIterator<Item = Bytes>) -> Self {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, options());
        let log = new_log(&harness, 1);
        for batch in batches {
            harness.run(log.wait_room(batch.len())).unwrap();
            append(&log, batch);
        }
        let bytes = read_all(&mut harness, &log, 0);
        if shape != Shape::Active {
            harness.run(log.roll()).unwrap();
        }
        if shape == Shape::Packed {
            let packed = harness.run(log.pack(log.segments().closed[0]));
            assert_eq!(packed, Ok(PackOutcome::Packed));
        }
        let engine = harness.engine.clone();
        harness.run(engine.shutdown()).unwrap();
        Self(disk, bytes)
    }

    /// Batches of 256 bytes, so that a flipped length can lead to the start of another one.
    fn readings(shape: Shape) -> Self {
        let batches = (0..60).map(|seed| batch(5, 32, seed));
        Self::new(shape, batches.inspect(|one| assert_eq!(one.len(), 256)))
    }

    fn copy(&self) -> MemoryDisk {
        let disk = MemoryDisk::new();
        for path in self.0.paths() {
            disk.set_content(&path, &self.0.content(&path).unwrap());
        }
        disk
    }

    /// The offsets of the batches that have bytes in this range.
    fn offsets_in(&self, bytes: Range<usize>) -> BTreeSet<i64> {
        let touched = headers(&self.1).into_iter().filter(|(at, header)| {
            (*at as usize) < bytes.end && bytes.start < *at as usize + header.size_bytes
        });
        touched
            .flat_map(|(_, header)| header.base_offset..header.next_offset())
            .collect()
    }

    /// Reads from `offset` on. Each batch is the original or a placeholder; returns what is lost.
    fn read(
        &self,
        (harness, log): &mut (Harness, TestLog),
        mut offset: i64,
        bytes_max: usize,
    ) -> BTreeSet<i64> {
        let (originals, mut lost) = (headers(&self.1), BTreeSet::new());
        let end = originals.last().unwrap().1.next_offset();
        while offset < end {
            let bytes = harness
                .run(log.read(offset, end, bytes_max, true))
                .unwrap()
                .concat();
            assert!(!bytes.is_empty());
            for (at, header) in headers(&bytes) {
                assert!((header.base_offset..header.next_offset()).contains(&offset));
                assert_eq!(header.partition_leader_epoch, 1);
                if header.is_placeholder() {
                    lost.extend(offset..header.next_offset());
                } else {
                    let (start, _) = originals.iter().find(|one| one.1 == header).unwrap();
                    assert!(
                        self.1[*start as usize..]
                            .starts_with(&bytes[at as usize..][..header.size_bytes])
                    );
                }
                offset = header.next_offset();
            }
        }
        assert!(lost.is_subset(&recorded(log)));
        assert_eq!(log.failure(), None);
        lost
    }
}

fn recorded(log: &TestLog) -> BTreeSet<i64> {
    log.lost_ranges().into_iter().flatten().collect()
}

#[test]
fn a_flipped_bit_costs_at_most_its_batch() {
    let stored = Stored::readings(Shape::Closed);
    for number in [0, 17, 20, 59] {
        let start = number * 256;
        let offsets = stored.offsets_in(start..start + 1);
        let fields = [6..12, 26..27]
            .into_iter()
            .flat_map(|bytes| bytes.start * 8..bytes.end * 8);
        for bit in fields.chain((0..70 * 8).step_by(23)) {
            let disk = stored.copy();
            flip(&disk, SEGMENT, start * 8 + bit);
            let mut opened = open(&disk);
            let last = *offsets.last().unwrap();
            let from = [0, last, last + 1][(bit + number) % 3];
            stored.read(&mut opened, from, [1, 1 << 20][bit & 1]);
            let is_corrected = field::PARTITION_LEADER_EPOCH.contains(&(bit >> 3));
            let expected = if is_corrected {
                BTreeSet::new()
            } else {
                offsets.clone()
            };
            assert_eq!(
                stored.read(&mut opened, 0, 1000),
                expected,
                "{number}, {bit}"
            );
            assert_eq!(recorded(&opened.1), expected);
        }
    }
}

#[test]
fn an_unreadable_block_costs_its_batches_and_appends_continue() {
    for shape in [Shape::Active, Shape::Closed] {
        let stored = Stored::readings(shape);
        for start in (0..stored.1.len()).step_by(4096) {
            let disk = stored.copy();
            disk.set_unreadable(SEGMENT, start as u64..start as u64 + 4096);
            check_continues(&stored, &disk, start..start + 4096);
        }
    }
}

#[test]
fn a_short_or_missing_segment_costs_what_is_gone() {
    for shape in [Shape::Active, Shape::Closed] {
        let stored = Stored::readings(shape);
        for length in [0, 30, 5000, 5120] {
            let disk = stored.copy();
            match length {
                0 => block_on(disk.remove(SEGMENT)).unwrap(),
                _ => disk.set_content(SEGMENT, &stored.1[..length]),
            }
            check_continues(&stored, &disk, length..usize::MAX);
        }
    }
}

fn check_continues(stored: &Stored, disk: &MemoryDisk, damaged: Range<usize>) {
    for _start in 0..2 {
        let mut opened = open(disk);
        let offset = append(&opened.1, batch(1, 10, 200)).base_offset;
        opened.0.run(opened.1.write_back()).unwrap();
        let found = opened.0.run(opened.1.offset_for_timestamp(1, offset + 1));
        assert!(found.unwrap().is_some());
        assert_eq!(
            stored.read(&mut opened, 0, 1000),
            stored.offsets_in(damaged.clone())
        );
        let (mut harness, log) = opened;
        assert_eq!(
            headers(&read_all(&mut harness, &log, offset))[0]
                .1
                .records_count,
            1
        );
        let engine = harness.engine.clone();
        harness.run(engine.shutdown()).unwrap();
    }
}

#[test]
fn the_scrub_records_a_loss_durably_and_keeps_the_bytes() {
    let stored = Stored::readings(Shape::Closed);
    let disk = stored.copy();
    flip(&disk, SEGMENT, 700 * 8);
    for _start in 0..2 {
        let (mut harness, log) = open(&disk);
        let step = harness.run(log.scrub_step(0, 1 << 20)).unwrap().unwrap();
        assert_eq!(step.next_offset, log.log_end_offset());
        disk.lose_power();
    }
    let (mut harness, log) = open(&disk);
    assert_eq!(recorded(&log), stored.offsets_in(700..701));
    assert_eq!(
        harness.engine.losses()[0].count,
        recorded(&log).len() as u64
    );
    let kept = disk
        .paths()
        .into_iter()
        .filter(|path| path.starts_with("damaged/"));
    let kept: Vec<_> = kept.map(|path| disk.content(&path).unwrap()).collect();
    assert_eq!(kept, [&disk.content(SEGMENT).unwrap()[512..768]]);
    let packed = harness.run(log.pack(log.segments().closed[0]));
    assert_eq!(packed, Ok(PackOutcome::Skipped));
}

#[test]
fn a_whole_segment_is_skipped_only_if_it_stays_unreadable() {
    let stored = Stored::new(Shape::Closed, (0..30).map(|seed| batch(1, 50_000, seed)));
    for still_unreadable in [0, stored.1.len()] {
        let disk = stored.copy();
        let mut opened = open(&disk);
        disk.set_unreadable(SEGMENT, 0..u64::MAX);
        for _retry in 0..2 {
            let read = opened.0.run(opened.1.read(0, 30, 1, true));
            assert!(matches!(read, Err(ReadError::Disk(_))));
        }
        disk.set_unreadable(SEGMENT, 0..still_unreadable as u64);
        opened.0.clock.now.update(|now| now + LARGE_UNREADABLE_WAIT);
        assert_eq!(
            stored.read(&mut opened, 0, 1),
            stored.offsets_in(0..still_unreadable)
        );
    }
}

#[test]
fn a_packed_segment_loses_nothing_to_a_bit_and_only_the_blocks_that_are_unreadable() {
    let mut random = storage_segments::testing::Random::new(1);
    let mut reading = |_| {
        let mut value = vec![0; 30_000];
        value[..1500].fill_with(|| random.next().to_le_bytes()[0]);
        let mut builder = kafka_lite::record_batch::BatchBuilder::new(Default::default());
        builder.append(1, None, Some(&value), &[]).unwrap();
        Bytes::from(builder.finish().unwrap())
    };
    // Four blocks of eight batches.
    let stored = Stored::new(Shape::Packed, (0..32).map(&mut reading));
    let length = stored.0.content(PACKED).unwrap().len();
    for at in [
        9,
        17,
        32,
        40,
        20_000,
        length - 500,
        length - 100,
        length - 1,
    ] {
        let disk = stored.copy();
        flip(&disk, PACKED, at * 8 + (at & 7));
        let mut opened = open(&disk);
        assert_eq!(
            stored.read(&mut opened, 0, 100_000),
            BTreeSet::new(),
            "{at}"
        );
        assert_eq!(opened.0.engine.repair_count(), 1);
    }
    for (at, lost) in [(0, 0..8), (16_384, 8..16), (length as u64 - 1000, 24..32)] {
        let disk = stored.copy();
        disk.set_unreadable(PACKED, at..at + 4096);
        assert_eq!(stored.read(&mut open(&disk), 0, 100_000), lost.collect());
    }
}

#[test]
fn compaction_replaces_damage_with_a_placeholder() {
    let stored = Stored::new(Shape::Closed, [0, 2, 0, 4].map(|key| keyed(key, 1, 100)));
    let disk = stored.copy();
    flip(&disk, SEGMENT, (headers(&stored.1)[1].0 as usize + 80) * 8);
    let (mut harness, log) = open(&disk);
    compact(&mut harness, &log).unwrap();
    let left = headers(&disk.content(SEGMENT).unwrap());
    let left = left
        .iter()
        .map(|(_, one)| (one.base_offset, one.is_placeholder()));
    assert_eq!(
        left.collect::<Vec<_>>(),
        [(2, true), (4, false), (6, false)]
    );
    assert_eq!(recorded(&log), [2, 3].into());
}

#[test]
fn a_lost_abort_marker_shows_no_aborted_record_and_hides_no_later_one() {
    // With many later aborts, the table no longer has the first.
    for later_aborts in [0, 20] {
        let outcomes = [false, true].into_iter().chain(vec![false; later_aborts]);
        let batches = outcomes.flat_map(|commits| [transactional(7, 1, 10), marker(7, commits)]);
        let stored = Stored::new(Shape::Closed, batches);
        let disk = stored.copy();
        flip(&disk, SEGMENT, (headers(&stored.1)[1].0 as usize + 65) * 8);
        let (mut harness, log) = open(&disk);
        log.release_markers(log.log_end_offset());
        harness.engine.shared.limit_transactions();
        let is_listed = log.with_producers(|table| table.indexed_from()) <= 1;
        assert_eq!(is_listed, later_aborts == 0);
        for (offset, expected) in [(0, [0, 0]), (2, [1, 0])] {
            let pieces = join_parts(harness.run(log.read(offset, 4, 1 << 20, true)).unwrap());
            let aborted = harness.run(log.aborted_in(&pieces)).unwrap();
            let visible = headers(&without_aborted(pieces, &aborted).concat());
            let counts = visible.iter().map(|(_, header)| header.records_count);
            assert_eq!(counts.collect::<Vec<_>>(), expected);
        }
    }
}

#[test]
fn records_that_are_readable_again_are_served_and_survive_compaction() {
    let stored = Stored::new(Shape::Closed, [0, 2, 4].map(|key| keyed(key, 1, 3000)));
    for compacts in [false, true] {
        let disk = stored.copy();
        disk.set_unreadable(SEGMENT, 0..4096);
        let mut opened = open(&disk);
        assert_eq!(stored.read(&mut opened, 0, 1), [0, 1].into());
        disk.set_unreadable(SEGMENT, 0..0);
        match compacts {
            true => assert_eq!(compact(&mut opened.0, &opened.1), Ok(0)),
            false => opened.0.clock.now.update(|now| now + SURVEY_AGE_MAX * 2),
        }
        assert_eq!(stored.read(&mut opened, 0, 1), BTreeSet::new());
    }
}
