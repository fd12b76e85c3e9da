//! Compaction of a log inside the engine: beside appends, over crashes, with or without checkpoint.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView};
use storage_journal::options::{LogConfig, Options};
use storage_segments::compaction::{CompactionFacts, CompactionRules, Pace, plan_compaction};
use storage_segments::disk::{Disk, DiskError};
use storage_segments::planted::{Bug, assert_found};
use storage_segments::retention::WallClock;
use storage_segments::testing::{MemoryDisk, block_on};

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, append, key, new_log};
use crate::{ChangeError, CompactionRequest};

/// What each key was last set to.
type State = BTreeMap<u8, Vec<u8>>;

pub(super) fn keyed(first_key: u8, seed: u8, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for key in [first_key, first_key + 1] {
        let value = vec![seed; value_bytes];
        builder
            .append(1000, Some(&[key]), Some(&value), &[])
            .unwrap();
    }
    Bytes::from(builder.finish().unwrap())
}

/// Appends batches of two keys each, large ones straight to segments and small ones to the journal.
fn fill(harness: &mut Harness, log: &TestLog, state: &mut State, rounds: u8) {
    for seed in 0..rounds {
        let (first, bytes) = (seed % 3, if seed % 4 == 3 { 50 } else { 40_000 });
        append(log, keyed(first, seed, bytes));
        for key in [first, first + 1] {
            state.insert(key, vec![seed; bytes]);
        }
        harness.settle();
    }
}

fn filled(disk: &MemoryDisk) -> (Harness, TestLog, State) {
    let mut harness = Harness::open(disk, small_ring());
    let log = new_log(&harness, 1);
    log.apply_config(LogConfig {
        segment_bytes: 200_000,
        ..LogConfig::default()
    });
    let mut state = State::new();
    fill(&mut harness, &log, &mut state, 16);
    (harness, log, state)
}

pub(super) fn compact(harness: &mut Harness, log: &TestLog) -> Result<u64, ChangeError> {
    let mut pace = Pace::new(harness.clock.clone(), 0);
    let figures = harness.run(log.compact(whole_log(log), &mut pace))?;
    assert!(figures.bytes_after <= figures.bytes_before);
    Ok(figures.bytes_before - figures.bytes_after)
}

/// A round over all that is closed.
pub(super) fn whole_log(log: &TestLog) -> CompactionRequest<'static> {
    let facts = log.segments();
    let rules = CompactionRules {
        min_cleanable_dirty_ratio: 0.0,
        min_compaction_lag_ms: 0,
        max_compaction_lag_ms: u64::MAX,
        delete_retention_ms: 1000,
        segment_bytes: 200_000,
    };
    let clock = WallClock {
        now_ms: 5000,
        is_synchronised: true,
    };
    let facts = CompactionFacts {
        closed: &facts.closed,
        first_dirty_offset: 0,
        end_offset: log.log_end_offset(),
        earliest_dirty_timestamp: None,
    };
    CompactionRequest {
        plan: plan_compaction(&facts, &rules, clock).unwrap(),
        rules,
        clock,
        map_bytes: 10_000,
        aborted: &[],
    }
}

/// Reads the whole log as a consumer does.
fn state_of(harness: &mut Harness, log: &TestLog) -> State {
    let (mut state, mut next, end) = (State::new(), 0, log.log_end_offset());
    while next < end {
        let pieces = harness
            .run(log.read(next, end, 1 << 20, true))
            .unwrap()
            .concat();
        assert!(!pieces.is_empty(), "no progress at {next} of {end}");
        let mut rest = &pieces[..];
        while let Some((view, later)) = BatchView::split_first(rest).unwrap() {
            view.check_crc().unwrap();
            for record in view.records(&Default::default(), &mut Vec::new()).unwrap() {
                let record = record.unwrap();
                state.insert(record.key.unwrap()[0], record.value.unwrap().to_vec());
            }
            next = view.header().next_offset();
            rest = later;
        }
    }
    state
}

#[test]
fn a_compacted_log_goes_on_and_survives_a_power_cut_without_a_checkpoint() {
    let disk = MemoryDisk::new();
    let (mut harness, log, mut state) = filled(&disk);
    let before = log.segments().closed.len();
    assert!(before >= 3, "{before}");
    assert!(compact(&mut harness, &log).unwrap() > 100_000);
    assert_eq!(state_of(&mut harness, &log), state);
    fill(&mut harness, &log, &mut state, 7);
    let end = log.log_end_offset();
    let closed = log.segments().closed;

    disk.lose_power();
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.log_end_offset(), end);
    assert_eq!(log.segments().closed, closed);
    assert_eq!(state_of(&mut harness, &log), state);
    fill(&mut harness, &log, &mut state, 9);
    compact(&mut harness, &log).unwrap();
    assert_eq!(state_of(&mut harness, &log), state);

    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    disk.lose_power();
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(state_of(&mut harness, &log), state);
}

#[test]
fn a_crash_at_any_operation_of_a_compaction_loses_nothing() {
    let disk = MemoryDisk::new();
    let (mut harness, log, _) = filled(&disk);
    let start = disk.operation_count();
    compact(&mut harness, &log).unwrap();
    let operations = disk.operation_count() - start;
    assert!(operations > 20, "{operations}");
    for stop in 0..operations {
        let disk = MemoryDisk::new();
        let (mut harness, log, mut state) = filled(&disk);
        let end = log.log_end_offset();
        disk.stop_after(Some(stop));
        drop(compact(&mut harness, &log));
        disk.lose_power();
        let mut harness = Harness::open(&disk, small_ring());
        let log = harness.engine.log(key(1)).unwrap();
        assert_eq!(log.log_end_offset(), end, "operation {stop}");
        assert_eq!(state_of(&mut harness, &log), state, "operation {stop}");
        fill(&mut harness, &log, &mut state, 5);
        compact(&mut harness, &log).unwrap();
        assert_eq!(state_of(&mut harness, &log), state, "operation {stop}");
    }
}

/// The disk after a power cut at this operation of a compaction; `None` if that has fewer.
fn interrupted(stop: u64) -> Option<(MemoryDisk, State)> {
    let disk = MemoryDisk::new();
    let (mut harness, log, mut state) = filled(&disk);
    let mut once = 100..;
    // Keys that are written once, so that every segment holds a record that must stay.
    for seed in 0..16 {
        let first = once.nth(1).unwrap();
        append(&log, keyed(first, seed, 10));
        state.extend([first, first + 1].map(|key| (key, vec![seed; 10])));
        fill(&mut harness, &log, &mut state, 1);
    }
    disk.stop_after(Some(stop));
    compact(&mut harness, &log).err()?;
    disk.lose_power();
    Some((disk, state))
}

#[test]
fn a_segment_that_is_lost_after_a_crash_in_a_compaction_halts_the_log_at_every_start() {
    let (mut halts, mut files_before) = (0, None);
    for stop in 0.. {
        let Some((disk, _)) = interrupted(stop) else {
            break;
        };
        let mut paths = disk.paths();
        paths.retain(|path| path.contains(".log") && !path.contains(".cleaned"));
        let journal = disk.content("journal/shard-000/ring-0000.journal");
        let files = (paths.clone(), journal);
        if files_before.replace(files.clone()) == Some(files) {
            continue;
        }
        // The end of the active segment is the business of the journal head.
        paths.pop();
        for (path, is_removed) in paths.iter().flat_map(|path| [(path, true), (path, false)]) {
            let (disk, state) = interrupted(stop).unwrap();
            match is_removed {
                true => block_on(disk.remove(path)).unwrap(),
                false => disk.set_content(path, &[]),
            }
            for _ in 0..2 {
                let mut harness = Harness::open(&disk, small_ring());
                let log = harness.engine.log(key(1)).unwrap();
                let is_halted = log.failure().is_some();
                halts += usize::from(is_halted);
                // A single node opens the segments of an unchanged log only when it reads them.
                let is_unreadable = log.segments().closed.iter().any(|one| {
                    let read = log.read(one.base_offset, one.next_offset, 1, true);
                    harness.run(read).is_err()
                });
                let is_safe = is_halted || is_unreadable || state_of(&mut harness, &log) == state;
                assert!(is_safe, "[unnoticed loss] {path} after operation {stop}");
                let engine = harness.engine.clone();
                harness.run(engine.shutdown()).unwrap();
            }
        }
    }
    assert!(halts > 50, "{halts}");
}

#[test]
fn a_recovery_that_trusts_compacted_files_is_found() {
    let test = a_segment_that_is_lost_after_a_crash_in_a_compaction_halts_the_log_at_every_start;
    assert_found(Bug::CompactedFilesTrusted, "[unnoticed loss]", test);
}

#[test]
fn a_switch_that_fails_at_any_operation_is_finished_behind_an_orderly_stop() {
    let mut stop = 0;
    let mut halts = 0;
    loop {
        let disk = MemoryDisk::new();
        let (mut harness, log, state) = filled(&disk);
        // Nothing of it is in the journal alone: the last checkpoint leaves all of that behind.
        harness.run(log.write_back()).unwrap();
        disk.stop_after(Some(stop));
        let result = compact(&mut harness, &log);
        disk.stop_after(None);
        halts += usize::from(log.failure().is_some());
        let engine = harness.engine.clone();
        // It fails when the journal has.
        drop(harness.run(engine.shutdown()));
        let mut harness = Harness::open(&disk, small_ring());
        let log = harness.engine.log(key(1)).unwrap();
        assert_eq!(log.failure(), None, "operation {stop}");
        assert_eq!(state_of(&mut harness, &log), state, "operation {stop}");
        // What the start has finished holds over a crash before anything is written.
        disk.lose_power();
        let mut harness = Harness::open(&disk, small_ring());
        let log = harness.engine.log(key(1)).unwrap();
        assert_eq!(log.failure(), None, "operation {stop}, second start");
        let is_left = |path: &String| path.ends_with(".cleaned") || path.ends_with(".swap");
        compact(&mut harness, &log).unwrap();
        assert!(!disk.paths().iter().any(is_left), "{:?}", disk.paths());
        if result.is_ok() {
            break;
        }
        stop += 1;
    }
    assert!(halts > 0, "no switch stopped halfway");
}

#[test]
fn a_switch_whose_output_is_damaged_is_finished_when_that_is_back() {
    let is_swap = |path: &String| path.ends_with(".swap");
    let stopped_halfway = |stop| {
        let disk = MemoryDisk::new();
        let (mut harness, log, state) = filled(&disk);
        harness.run(log.write_back()).unwrap();
        disk.stop_after(Some(stop));
        drop(compact(&mut harness, &log));
        disk.stop_after(None);
        let engine = harness.engine.clone();
        drop(harness.run(engine.shutdown()));
        let path = disk.paths().into_iter().find(is_swap)?;
        Some((disk, path, state))
    };
    let (disk, path, state) = (0..100).find_map(stopped_halfway).unwrap();
    let sound = disk.content(&path).unwrap();
    disk.set_content(&path, &[1; 100]);
    for _ in 0..2 {
        let mut harness = Harness::open(&disk, small_ring());
        assert!(harness.recovered[0].damaged.is_some());
        let engine = harness.engine.clone();
        harness.run(engine.shutdown()).unwrap();
    }
    disk.set_content(&path, &sound);
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.failure(), None);
    assert_eq!(state_of(&mut harness, &log), state);
}

#[test]
fn a_round_that_retention_overtakes_ends_and_is_no_failure() {
    let disk = MemoryDisk::new();
    let (mut harness, log, _) = filled(&disk);
    let mut pace = Pace::new(harness.clock.clone(), 0);
    let mut round = pin!(log.compact(whole_log(&log), &mut pace));
    disk.hold_next_read();
    let begins = poll_fn(|context| Poll::Ready(round.as_mut().poll(context).is_pending()));
    assert!(harness.run(begins), "it reads the first segment");
    let start = log.segments().closed.last().unwrap().base_offset;
    harness.run(log.set_log_start_offset(start)).unwrap();
    assert!(disk.release_read());
    assert!(harness.run(round).unwrap().was_stopped);
}

#[test]
fn scrub_goes_on_at_its_offset_after_a_compaction() {
    let disk = MemoryDisk::new();
    let (mut harness, log, _) = filled(&disk);
    let first = harness.run(log.scrub_step(0, 1)).unwrap().unwrap();
    compact(&mut harness, &log).unwrap();
    let mut offset = first.next_offset;
    while let Some(step) = harness.run(log.scrub_step(offset, 1)).unwrap() {
        assert!(step.next_offset > offset);
        offset = step.next_offset;
    }
    assert!(offset >= log.segments().closed.last().unwrap().next_offset);
}

#[test]
fn a_used_up_byte_budget_keeps_no_compaction_and_nothing_goes_for_one() {
    let disk = MemoryDisk::new();
    let (mut harness, log, state) = filled(&disk);
    let engine = harness.engine.clone();
    harness.run(engine.shutdown()).unwrap();
    drop(log);
    let options = Options {
        disk_limit_bytes: Some(1),
        ..small_ring()
    };
    let mut harness = Harness::open(&disk, options);
    let log = harness.engine.log(key(1)).unwrap();
    let before = log.size_bytes();
    compact(&mut harness, &log).unwrap();
    assert!(log.size_bytes() < before);
    assert_eq!(state_of(&mut harness, &log), state);
    assert_eq!(harness.engine.disk_budget().refused_count(), 0);
}

#[test]
fn a_switch_that_finds_no_descriptor_goes_on_when_there_is_one() {
    for operation in ["rename", "remove"] {
        for before in 0..20 {
            let disk = MemoryDisk::new();
            let (mut harness, log, mut state) = filled(&disk);
            disk.refuse(operation, before);
            if let Err(error) = compact(&mut harness, &log) {
                // Before the first step nothing has changed: a later round does it.
                let is_full = matches!(error, ChangeError::Disk(DiskError::Full { .. }));
                assert!(is_full && operation == "rename", "{error}");
                compact(&mut harness, &log).unwrap();
            }
            if disk.will_refuse() {
                assert!(before > 1, "{operation}");
                break;
            }
            assert_eq!(log.failure(), None, "{operation} {before}");
            fill(&mut harness, &log, &mut state, 3);
            assert_eq!(state_of(&mut harness, &log), state);
        }
    }
}

#[test]
fn the_active_segment_of_the_checkpoint_may_be_rolled_and_compacted_since() {
    let disk = MemoryDisk::new();
    let (mut harness, log, mut state) = filled(&disk);
    let shared = std::rc::Rc::clone(&harness.engine.shared);
    harness.run(shared.write_back_to(u64::MAX)).unwrap();
    let active = log.segments().closed.last().unwrap().next_offset;
    fill(&mut harness, &log, &mut state, 16);
    let closed = log.segments().closed;
    assert!(closed.iter().any(|segment| segment.base_offset == active));
    compact(&mut harness, &log).unwrap();
    let end = log.log_end_offset();

    disk.lose_power();
    let mut harness = Harness::open(&disk, small_ring());
    let log = harness.engine.log(key(1)).unwrap();
    assert_eq!(log.failure(), None);
    assert_eq!(log.log_end_offset(), end);
    assert_eq!(state_of(&mut harness, &log), state);
}
