//! Transactions in one log, against a model of its whole history.
//!
//! Method    seeded histories of three producers with truncations, checkpoints, power cuts,
//!           deletions, compactions and copies. The shard remembers only a few aborted
//!           transactions, so that most reads search the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_lite::producer::{ProducerCheck, ProducerTable, batch_headers, without_aborted};
use kafka_lite::record_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BatchProducer, BatchView, ControlRecord,
    DecompressLimits,
};
use storage_journal::options::{LogConfig, Options};
use storage_segments::compaction::{CompactionPlan, CompactionRules, Pace};
use storage_segments::planted::{Bug, assert_found};
use storage_segments::retention::WallClock;
use storage_segments::testing::MemoryDisk;

use crate::engine::tests::full_disk::only_the_reserve_is_left;
use crate::engine::tests::producers::produced;
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, key, new_log, start_term};
use crate::{CompactionRequest, Manifest, join_parts};

fn options() -> Options {
    Options {
        producers_maximum: 8,
        ..small_ring()
    }
}

pub(super) fn transactional(producer_id: i64, key: u8, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: Some(BatchProducer {
            id: producer_id,
            epoch: 0,
            base_sequence: 0,
        }),
        is_transactional: true,
        ..BatchOptions::default()
    });
    let value = vec![key; value_bytes];
    builder.append(1, Some(&[key]), Some(&value), &[]).unwrap();
    builder.finish().unwrap().into()
}

pub(super) fn marker(producer_id: i64, is_commit: bool) -> Bytes {
    let control = ControlRecord {
        is_commit,
        coordinator_epoch: 3,
    };
    control.to_batch(producer_id, 0, 1).into()
}

/// What one offset holds.
#[derive(Clone, Copy, Debug)]
enum Written {
    Record { producer_id: i64, key: u8 },
    Marker { producer_id: i64, is_commit: bool },
}

struct History {
    random: u64,
    disk: MemoryDisk,
    harness: Harness,
    log: TestLog,
    written: Vec<Written>,
    /// Nothing below is truncated.
    committed_end: i64,
    clean_end: i64,
    now_ms: i64,
}

impl History {
    fn new(seed: u64) -> Self {
        let disk = MemoryDisk::new();
        let mut harness = Harness::open(&disk, options());
        let log = new_log(&harness, 1);
        harness
            .run(harness.engine.shared.clone().journal.flush())
            .unwrap();
        Self {
            random: seed,
            log,
            disk,
            harness,
            written: Vec::new(),
            committed_end: 0,
            clean_end: 0,
            now_ms: 0,
        }
    }

    fn below(&mut self, bound: i64) -> i64 {
        self.random = (self.random.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        i64::try_from(self.random >> 33).unwrap() % bound.max(1)
    }

    /// The committed records below `end` by offset, and the first offset of each open transaction.
    fn replay(&self, end: i64) -> (BTreeMap<i64, u8>, Vec<i64>) {
        let (mut committed, mut open) = (BTreeMap::new(), BTreeMap::<i64, Vec<_>>::new());
        for (offset, written) in (0..end).zip(&self.written) {
            match *written {
                Written::Record { producer_id, key } => {
                    open.entry(producer_id).or_default().push((offset, key));
                }
                Written::Marker {
                    producer_id,
                    is_commit,
                } => {
                    let records = open.remove(&producer_id).into_iter().flatten();
                    committed.extend(records.filter(|_| is_commit));
                }
            }
        }
        let mut open: Vec<i64> = open.values().map(|records| records[0].0).collect();
        open.sort_unstable();
        (committed, open)
    }

    fn step(&mut self) {
        match self.below(40) {
            0 => self.truncate(),
            1 => self.lose_power(),
            2 => self.harness.run(self.log.roll()).map(drop).unwrap(),
            3 => self.compact(),
            4 if self.below(3) == 0 => self.copy(),
            4 if self.below(3) == 0 => self.delete(),
            4..=9 => self.commit(),
            _ => self.append(),
        }
    }

    fn append(&mut self) {
        // Producer 0 has long transactions.
        let producer_id = self.below(3);
        let (bytes, written) = if self.below(if producer_id == 0 { 8 } else { 2 }) == 0 {
            let is_commit = self.below(2) == 0;
            let written = Written::Marker {
                producer_id,
                is_commit,
            };
            (marker(producer_id, is_commit), written)
        } else {
            let key = u8::try_from(self.below(12)).unwrap();
            let value_bytes = if self.below(30) == 0 { 70_000 } else { 10 };
            let written = Written::Record { producer_id, key };
            (transactional(producer_id, key, value_bytes), written)
        };
        self.harness.run(self.log.wait_room(bytes.len())).unwrap();
        append(&self.log, bytes);
        self.written.push(written);
    }

    fn flush(&mut self) {
        let (log, last_index) = (self.log.clone(), self.log.next_index() - 1);
        while log.persisted().0 < last_index {
            self.harness.advance();
        }
    }

    fn commit(&mut self) {
        self.flush();
        self.committed_end += self.below(self.log.log_end_offset() - self.committed_end + 1);
        self.log.release_markers(self.committed_end);
    }

    fn index_of(&self, offset: i64) -> u64 {
        (self.log).with_side_table(|table| table.index_of_offset(offset))
    }

    fn start_next_term(&self) {
        let term = self.log.with_side_table(|table| table.last_term().unwrap());
        start_term(&self.log, term + 1);
    }

    fn truncate(&mut self) {
        self.flush();
        let end = self.committed_end + self.below(self.log.log_end_offset() - self.committed_end);
        let term = self.log.with_side_table(|table| table.last_term().unwrap());
        let truncation = self.log.truncate_from(self.index_of(end));
        self.harness.run(truncation).unwrap();
        self.written.truncate(usize::try_from(end).unwrap());
        start_term(&self.log, term + 1);
    }

    fn lose_power(&mut self) {
        if self.below(2) == 0 {
            // The checkpoint may know batches that are lost.
            let shared = self.harness.engine.shared.clone();
            self.harness.run(shared.checkpoint(false)).unwrap();
        }
        self.disk.lose_power();
        self.harness = Harness::open(&self.disk, options());
        self.log = self.harness.engine.log(key(1)).unwrap();
        let end = self.log.log_end_offset();
        self.written.truncate(usize::try_from(end).unwrap());
        self.start_next_term();
    }

    fn delete(&mut self) {
        let start = self.below(self.committed_end + 1);
        let moved = self.harness.run(self.log.set_log_start_offset(start));
        moved.unwrap();
    }

    fn compact(&mut self) {
        let stable_end = self.log.last_stable_offset(self.committed_end);
        let closed = self.log.segments().closed;
        let Some(last) = closed.iter().rfind(|one| one.next_offset <= stable_end) else {
            return;
        };
        let mut plan = CompactionPlan {
            first_dirty_offset: self.clean_end.max(self.log.log_start_offset()),
            end_offset: last.next_offset,
            dirty_ratio: 1.0,
        };
        if plan.first_dirty_offset > plan.end_offset {
            return;
        }
        let aborted = self.harness.run(self.log.aborted_for_compaction(&mut plan));
        let aborted = aborted.unwrap();
        self.now_ms += 600;
        let request = CompactionRequest {
            plan,
            rules: CompactionRules {
                min_cleanable_dirty_ratio: 0.0,
                min_compaction_lag_ms: 0,
                max_compaction_lag_ms: u64::MAX,
                delete_retention_ms: 1000,
                segment_bytes: 200_000,
            },
            clock: WallClock {
                now_ms: self.now_ms,
                is_synchronised: true,
            },
            map_bytes: 10_000,
            aborted: if planted!(AbortedValueWins) {
                &[]
            } else {
                &aborted
            },
        };
        let mut pace = Pace::new(self.harness.clock.clone(), 0);
        let figures = self.harness.run(self.log.compact(request, &mut pace));
        self.clean_end = figures.unwrap().first_dirty_offset;
    }

    /// Goes on with a copy, on another disk, of what is committed.
    fn copy(&mut self) {
        if self.committed_end <= self.log.log_start_offset() {
            return;
        }
        let manifest = self.log.manifest(self.index_of(self.committed_end - 1));
        let manifest = self.harness.run(manifest).unwrap();
        let manifest = Manifest::decode(&manifest.encode()).unwrap();
        let pieces = self.read(self.log.log_start_offset(), self.committed_end, 1 << 30);
        self.disk = MemoryDisk::new();
        self.harness = Harness::open(&self.disk, options());
        self.log = new_log(&self.harness, 1);
        let mut install = self.harness.run(self.log.begin_install()).unwrap();
        for piece in pieces {
            self.harness.run(install.append(piece)).unwrap();
        }
        self.harness.run(install.finish(&manifest)).unwrap();
        (self.written).truncate(usize::try_from(self.committed_end).unwrap());
        self.start_next_term();
    }

    fn read(&mut self, from: i64, end: i64, bytes_max: usize) -> Vec<Bytes> {
        let read = self.harness.run(self.log.read(from, end, bytes_max, true));
        join_parts(read.unwrap())
    }

    /// The keys that a stable reader gets, by offset, and the number of markers that it passes.
    fn read_stable(&mut self, end: i64) -> (BTreeMap<i64, u8>, usize) {
        let (mut found, mut markers) = (BTreeMap::new(), 0);
        let mut next = self.log.log_start_offset();
        while next < end {
            let bytes_max = usize::try_from(self.below(1500)).unwrap();
            let pieces = self.read(next, end, bytes_max);
            next = (batch_headers(&pieces).last()).map_or(end, |last| last.next_offset());
            let aborted = self.harness.run(self.log.aborted_in(&pieces)).unwrap();
            let all = without_aborted(pieces, &aborted).concat();
            let (mut rest, mut scratch) = (&all[..], Vec::new());
            while let Some((batch, later)) = BatchView::split_first(rest).unwrap() {
                batch.check_crc().unwrap();
                markers += usize::from(batch.header().is_control());
                let records = batch.records(&DecompressLimits::default(), &mut scratch);
                let records = records.unwrap().map(Result::unwrap);
                found.extend(records.map(|record| (record.offset, record.key.unwrap()[0])));
                rest = later;
            }
        }
        found.retain(|offset, _| *offset < end);
        (found, markers)
    }

    fn check(&mut self, seed: u64) {
        let start = self.log.log_start_offset();
        let open = self.log.open_transactions().into_iter();
        let open: Vec<i64> = open.map(|one| one.first_offset).collect();
        assert_eq!(open, self.replay(i64::MAX).1, "[state] seed {seed}");
        let (mut expected, open) = self.replay(self.committed_end);
        let stable_end = open.first().map_or(self.committed_end, |first| *first);
        let stable_end = stable_end.max(start);
        let found = self.log.last_stable_offset(self.committed_end);
        assert_eq!(found, stable_end, "[stable offset] seed {seed}");
        expected.retain(|offset, _| (start..stable_end).contains(offset));
        let found = self.read_stable(stable_end).0;
        let unexpected = found.keys().find(|offset| !expected.contains_key(offset));
        assert!(
            unexpected.is_none(),
            "[aborted read] seed {seed}: {unexpected:?}"
        );
        let latest: BTreeMap<u8, i64> = expected.iter().map(|(at, key)| (*key, *at)).collect();
        let must_stay = |(at, key): &(&i64, &u8)| **at >= self.clean_end || latest[key] == **at;
        let lost = (expected.iter().filter(must_stay)).find(|(at, _)| !found.contains_key(at));
        assert!(lost.is_none(), "[lost value] seed {seed}: {lost:?}");
        self.check_markers_follow(stable_end, seed);
    }

    /// A consumer that has a batch of a transaction also gets its marker.
    fn check_markers_follow(&mut self, stable_end: i64, seed: u64) {
        let all = self.read(self.log.log_start_offset(), self.committed_end, 1 << 30);
        let stored: Vec<i64> = batch_headers(&all).map(|one| one.base_offset).collect();
        for header in batch_headers(&all).filter(|one| one.base_offset < stable_end) {
            let mut later = (0..)
                .zip(&self.written)
                .filter(|one| one.0 >= header.base_offset);
            let marker = later.find(|(_, written)| {
                let own = header.producer_id;
                matches!(written, Written::Marker { producer_id, .. } if *producer_id == own)
            });
            let offset = marker.unwrap().0;
            assert!(
                stored.contains(&offset),
                "[lost marker] seed {seed}: {offset}"
            );
        }
    }
}

#[test]
fn stable_readers_get_exactly_the_committed_records() {
    check_histories(test_seeds::choose("TRANSACTION_SEEDS", 0..20, 200));
}

fn check_histories(seeds: std::ops::Range<u64>) {
    let mut searches = 0;
    for seed in seeds {
        let mut history = History::new(seed);
        for step in 0..400 {
            history.step();
            if step % 20 == 19 {
                history.check(seed);
                let indexed_from = history.log.with_producers(ProducerTable::indexed_from);
                searches += usize::from(indexed_from > history.log.log_start_offset());
            }
        }
    }
    assert!(searches > 0);
}

#[test]
fn the_planted_bugs_of_transactions_are_found() {
    // With other seeds, another check may fail first.
    let test = || check_histories(0..20);
    assert_found(Bug::AbortedValueWins, "[lost value]", test);
    assert_found(Bug::MarkerDroppedEarly, "[lost marker]", test);
    assert_found(Bug::AbortedLostInCopy, "[aborted read]", test);
    let test = an_open_transaction_keeps_its_producer_and_the_bounds_hold;
    assert_found(Bug::OpenProducerEvicted, "[open producer]", test);
}

#[test]
fn markers_go_once_their_records_have_been_gone_for_the_retention_time() {
    let mut history = History::new(0);
    for _ in 0..20 {
        append(&history.log, transactional(1, 7, 10));
        append(&history.log, marker(1, true));
    }
    history.flush();
    history.committed_end = 40;
    history.harness.run(history.log.roll()).unwrap();
    // At 600, 1200 and 1800 ms; the first round sets the horizon to 1600 ms.
    let markers = [(); 3].map(|()| {
        history.compact();
        let (found, markers) = history.read_stable(40);
        assert_eq!(found, BTreeMap::from([(38, 7)]));
        markers
    });
    assert_eq!(markers, [20, 20, 1]);
}

#[test]
fn an_open_transaction_keeps_its_producer_and_the_bounds_hold() {
    let mut history = History::new(0);
    let log = history.log.clone();
    for producer_id in 0..4 {
        assert!(log.has_room_for_transaction());
        append(&log, transactional(producer_id, 0, 10));
    }
    assert!(!log.has_room_for_transaction());
    for producer_id in 10..40 {
        append(&log, produced(producer_id, 0, 10));
    }
    assert!(log.with_producers(ProducerTable::len) <= 8);
    for producer_id in 0..4 {
        let retry = BatchHeader::decode(&transactional(producer_id, 0, 10)).unwrap();
        let check = log.check_producer(&retry);
        assert!(
            matches!(check, ProducerCheck::Duplicate { .. }),
            "[open producer] the retry of producer {producer_id} gets {check:?}"
        );
    }
    for _ in 0..50 {
        append(&log, marker(0, false));
        assert!(log.has_room_for_transaction());
        history.flush();
        log.release_markers(log.log_end_offset());
        append(&log, transactional(0, 0, 10));
        assert!(log.with_producers(ProducerTable::aborted_count) <= 8);
    }
    let (aborted, end) = (history.harness)
        .run(log.aborted_transactions(0..log.log_end_offset(), usize::MAX))
        .unwrap();
    assert_eq!((aborted.len(), end), (50, log.log_end_offset()));
}

#[test]
fn a_transaction_is_never_acknowledged_before_its_flush() {
    let mut history = History::new(0);
    history.flush();
    let log = history.log.clone();
    log.apply_config(LogConfig {
        flush_messages: 100,
        ..LogConfig::default()
    });
    history.disk.hold_writes(Some("journal"));
    let plain = append(&log, produced(5, 0, 10)).last_index;
    append(&log, transactional(1, 0, 10));
    history.harness.settle();
    history.harness.advance();
    assert_eq!(log.persisted().0, plain);
}

#[test]
fn a_transaction_whose_marker_was_deleted_without_a_checkpoint_is_not_open() {
    let mut history = History::new(0);
    let log = history.log.clone();
    append(&log, transactional(1, 0, 10));
    history.flush();
    let shared = history.harness.engine.shared.clone();
    history.harness.run(shared.checkpoint(false)).unwrap();
    append(&log, marker(1, true));
    history.harness.run(log.roll()).unwrap();
    append(&log, transactional(2, 0, 10));
    history.flush();
    // As on a full disk, where the checkpoint before the deletion fails.
    log.log.state.borrow_mut().producers_kept_to = 2;
    history.harness.run(log.set_log_start_offset(2)).unwrap();
    history.disk.lose_power();
    let harness = Harness::open(&history.disk, options());
    let open = harness.engine.log(key(1)).unwrap().open_transactions();
    assert_eq!(
        open.iter().map(|one| one.producer_id).collect::<Vec<_>>(),
        [2]
    );
}

#[test]
fn a_marker_takes_the_large_append_before_it_into_the_reserve() {
    let mut history = History::new(0);
    let log = history.log.clone();
    append(&log, transactional(1, 0, 10));
    history.flush();
    let large = append(&log, produced(5, 0, 100_000)).last_index;
    only_the_reserve_is_left(&history.harness);
    (0..3).for_each(|_| history.harness.advance());
    assert!(log.persisted().0 < large && !log.has_room(100));
    let ended = append(&log, marker(1, true)).last_index;
    (0..5).for_each(|_| history.harness.advance());
    assert_eq!(log.persisted().0, ended);
    assert!(!log.has_room(100));
}
