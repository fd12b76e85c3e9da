//! A single node stops, crashes and has one of its files damaged, again and again.
//!
//! After each damage:
//! 1. `[liveness]` within a bound the engine opens, every log reads to its end, and a producer's
//!    next batch is acknowledged;
//! 2. `[unreported loss]` each batch that anyone has seen is readable, or in the lost ranges;
//! 3. `[large loss]` no more is lost than the damage has touched;
//! 4. `[reuse]` no offset that anyone has seen gets another record.
//!
//! The same holds if the disk has no free block or inode at the start, with the known failures of
//! docs/internals/testing.md#known-failures.
//!
//! `DAMAGE_SEEDS=100..5000` chooses other seeds.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops at the first surprise"
)]

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::producer::ProducerCheck;
use kafka_lite::record_batch::{BatchBuilder, BatchHeader, BatchOptions, BatchProducer, BatchView};
use storage::{AppendError, Engine, Entry, LogEvents, OpenError, PartitionLog, prepare_shards};
use storage_journal::options::{LogConfig, OnCorruption, Options};
use storage_journal::side_table::SideKind;
use storage_segments::disk::{Clock, DiskError, Operation};
use storage_segments::log_key::LogKey;
use storage_segments::planted::{self, Bug};
use test_seeds::{KnownFailure, KnownFailures};
use test_sim::disk::{LOSSES, SimDisk};
use test_sim::executor::Executor;
use test_sim::random::Random;

const ROUNDS: usize = 5;
const COMMIT_BYTES: u32 = 16 * 1024;
const BATCH_BYTES_MAX: usize = 10_000;
/// Virtual time for one run of the engine. A reader retries an unreadable block for seconds.
const RUN_TIME_MAX: Duration = Duration::from_secs(60);
const CHECKPOINT: &str = "journal/shard-000/checkpoint";
const HEAD: &str = "heads/shard-000";
const FIRST_RING_FILE: &str = "journal/shard-000/ring-0000.journal";
/// Parts of the paths of the files to damage. A repeated one is chosen more often.
const FILE_KINDS: [&str; 10] = [
    "ring",
    "ring",
    "ring",
    ".log",
    ".log",
    ".log",
    "index",
    "checkpoint",
    "layout",
    "heads",
];

type SimEngine = Engine<SimDisk, Executor>;
type SimLog = PartitionLog<SimDisk, Executor>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Stop,
    IdleKill,
    Kill,
    PowerCut,
}

/// What clients know of one log.
#[derive(Default)]
struct Known {
    slot: u32,
    /// The batches that were acknowledged or read, and not reported as lost, by base offset.
    seen: BTreeMap<i64, Bytes>,
    seen_end: i64,
    /// The other appended ones, with their last index.
    pending: BTreeMap<i64, (u64, Bytes)>,
    deleted_below: i64,
    /// The producer's id and next sequence.
    producer: (i64, i32),
}

impl Known {
    fn see(&mut self, offset: i64, batch: Bytes) {
        self.seen_end = self.seen_end.max(offsets(offset, &batch).end);
        self.seen.insert(offset, batch);
    }
}

fn offsets(base_offset: i64, batch: &[u8]) -> Range<i64> {
    base_offset..base_offset + i64::from(BatchHeader::decode(batch).unwrap().records_count)
}

/// Damage that may cause [`KnownFailure::OnlyCopyDamaged`].
struct Excuse {
    path: String,
    is_checkpoint_missing: bool,
}

impl Excuse {
    fn explains(&self, error: &OpenError) -> bool {
        match error {
            // Without a checkpoint, a start expects the first commit at the start of the ring.
            OpenError::Damaged(damage) if self.is_checkpoint_missing => {
                damage.file == FIRST_RING_FILE && damage.position == 0
            }
            OpenError::Damaged(damage) => damage.file == self.path,
            OpenError::Disk(error) => is_failed_read(error, &self.path),
            // No checksum covers the version number.
            OpenError::NewerFormat { file, .. } => *file == self.path,
            OpenError::CheckpointMissing { .. } => self.is_checkpoint_missing,
            OpenError::JournalMissing { .. }
            | OpenError::Unmovable { .. }
            | OpenError::Salvage { .. }
            | OpenError::ForeignShard { .. } => false,
        }
    }
}

fn is_failed_read(error: &DiskError, file: &str) -> bool {
    matches!(error, DiskError::Io { operation: Operation::Read, path, .. } if path == file)
}

/// Makes another error from the path of the damaged file.
type PlantedError = fn(&str) -> DiskError;

/// What happens between two runs.
#[derive(Clone, Copy, PartialEq)]
enum Scenario {
    /// Any damage.
    Damage,
    /// Any damage, and starts on a full disk.
    FullDisk,
    /// As `FullDisk`, but the same segment becomes wholly unreadable whenever the head is current.
    UnreadableSegment,
    /// The same with a file of the ring, and the head is torn after each run on a full disk.
    UnreadableRing,
}

struct World {
    options: Options,
    scenario: Scenario,
    /// Replaces the error of a known failure.
    planted_error: Option<PlantedError>,
    random: RefCell<Random>,
    logs: RefCell<BTreeMap<i32, Known>>,
    next_partition: Cell<i32>,
    /// The bytes of batches that the latest damage may cost.
    allowed_loss: Cell<usize>,
    /// Of the latest damage.
    excuse: RefCell<Option<Excuse>>,
    /// The files that have been unreadable as a whole.
    unreadable_paths: RefCell<BTreeSet<String>>,
    history: RefCell<String>,
}

impl LogEvents for World {
    fn handle_persisted(&self, slot: u32, last_index: u64, _term: u32) {
        for known in self
            .logs
            .borrow_mut()
            .values_mut()
            .filter(|one| one.slot == slot)
        {
            while let Some(first) = known
                .pending
                .first_entry()
                .filter(|one| one.get().0 <= last_index)
            {
                let (offset, (_, batch)) = first.remove_entry();
                known.see(offset, batch);
            }
        }
    }

    fn handle_hard_state_persisted(&self, _slot: u32, _term: u32, _vote: Option<i32>) {}

    fn handle_failed(&self, slot: u32, error: &AppendError) {
        self.fail(&format!("[liveness] slot {slot}: {error}"));
    }
}

fn key(partition: i32) -> LogKey {
    LogKey {
        topic_id: [7; 16],
        partition,
    }
}

impl World {
    fn below(&self, bound: usize) -> usize {
        self.random.borrow_mut().below(bound)
    }

    fn fail(&self, what: &str) -> ! {
        panic!("{what}; {}", self.history.borrow());
    }

    fn require<T>(&self, result: Result<T, impl std::fmt::Display>) -> T {
        result.unwrap_or_else(|error| self.fail(&format!("[liveness] {error}")))
    }

    /// As [`Self::require`], but the error of a known failure unwinds with that failure.
    fn require_readable<T>(&self, mut result: Result<T, OpenError>) -> T {
        if let Err(error) = &mut result
            && let Some(excuse) = self.excuse.take()
            && self.scenario != Scenario::Damage
        {
            if let Some(plant) = self.planted_error {
                *error = plant(&excuse.path).into();
            }
            if excuse.explains(error) {
                std::panic::resume_unwind(Box::new(KnownFailure::OnlyCopyDamaged));
            }
        }
        self.require(result)
    }

    fn partitions(&self) -> Vec<i32> {
        self.logs.borrow().keys().copied().collect()
    }

    async fn open(self: &Rc<Self>, disk: &SimDisk, clock: &Executor) -> SimEngine {
        self.require_readable(prepare_shards(disk, clock, &self.options, 1).await);
        let opened = Engine::open(
            disk.clone(),
            clock.clone(),
            self.options.clone(),
            self.clone(),
        );
        let opened = self.require_readable(opened.await);
        opened
            .workers
            .into_iter()
            .for_each(|worker| clock.spawn(worker));
        opened.engine
    }

    /// The batches of a log, without placeholders.
    async fn read(&self, log: &SimLog) -> BTreeMap<i64, Vec<u8>> {
        let (mut found, mut offset) = (BTreeMap::new(), log.log_start_offset());
        while offset < log.log_end_offset() {
            let read = log.read(offset, log.log_end_offset(), 40_000, true);
            let bytes = self.require(read.await).concat();
            let mut rest = self.require(
                Some(&bytes[..])
                    .filter(|all| !all.is_empty())
                    .ok_or("empty read"),
            );
            while let Some((batch, later)) = BatchView::split_first(rest).unwrap() {
                self.require(batch.check_crc());
                if !batch.header().is_placeholder() {
                    found.insert(batch.header().base_offset, batch.bytes().to_vec());
                }
                (offset, rest) = (batch.header().next_offset(), later);
            }
        }
        found
    }

    async fn check(&self, engine: &SimEngine, partition: i32) {
        let Some(log) = engine.log(key(partition)) else {
            self.fail(&format!("[reuse] log {partition} is gone"));
        };
        self.require(log.failure().map_or(Ok(()), Err));
        let (found, lost) = (self.read(&log).await, log.lost_ranges());
        let mut logs = self.logs.borrow_mut();
        let known = logs.get_mut(&partition).unwrap();
        if log.log_end_offset() < known.seen_end {
            self.fail(&format!(
                "[reuse] log {partition} ends below {}",
                known.seen_end
            ));
        }
        // After an append with an unknown outcome, the client takes a new producer id.
        known.producer.0 += i64::from(!known.pending.is_empty());
        for (offset, (_, batch)) in std::mem::take(&mut known.pending) {
            if found.contains_key(&offset) {
                known.see(offset, batch);
            }
        }
        known.seen = known.seen.split_off(&known.deleted_below);
        known.seen.retain(|offset, batch| {
            let place = format!("log {partition} at {offset}, lost {lost:?}");
            match found.get(offset) {
                Some(read) if read[16..] == batch[16..] => return true,
                Some(_) => self.fail(&format!("[reuse] {place}")),
                None => {}
            }
            if !offsets(*offset, batch).all(|one| lost.iter().any(|range| range.contains(&one))) {
                self.fail(&format!("[unreported loss] {place}"));
            }
            match self.allowed_loss.get().checked_sub(batch.len()) {
                Some(left) => self.allowed_loss.set(left),
                None => self.fail(&format!("[large loss] {place}")),
            }
            false
        });
    }

    /// Opens or creates a log and begins a term, as the leader of a partition does.
    fn lead(&self, engine: &SimEngine, partition: i32) {
        let config = LogConfig {
            segment_bytes: 48 * 1024,
            ..LogConfig::default()
        };
        let log = engine.create_log(key(partition), "sim", config);
        self.logs.borrow_mut().entry(partition).or_default().slot = log.slot();
        log.remove_empty_terms();
        let term = log.hard_state().0 + 1;
        engine.journal_hard_state(log.slot(), term, Some(0));
        self.require(log.append(Entry::Side {
            index: log.next_index(),
            term,
            kind: SideKind::TermStart,
            payload: Bytes::new(),
        }));
    }

    async fn append(&self, log: &SimLog) {
        let partition = log.key().partition;
        // Logs with an odd number have no large batches.
        let (records, value_bytes) = match self.below(5) {
            0 if partition % 2 == 0 => (3, 3_000),
            _ => (1 + self.below(4), 20 + self.below(900)),
        };
        let (id, base_sequence) = self.logs.borrow()[&partition].producer;
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(BatchProducer {
                id,
                epoch: 0,
                base_sequence,
            }),
            ..BatchOptions::default()
        });
        for _ in 0..records {
            let mut value = self.below(usize::MAX).to_string().into_bytes();
            value.resize(value_bytes, b'x');
            builder.append(1_000, None, Some(&value), &[]).unwrap();
        }
        let bytes = Bytes::from(builder.finish().unwrap());
        self.require(log.wait_room(bytes.len()).await);
        let header = BatchHeader::decode(&bytes).unwrap();
        if log.check_producer(&header) != ProducerCheck::Append {
            self.fail(&format!(
                "[liveness] the producer of log {partition} is refused"
            ));
        }
        let appended = self.require(log.append(Entry::Batch {
            bytes: bytes.clone(),
            first_index: log.next_index(),
            term: log.hard_state().0,
        }));
        let mut logs = self.logs.borrow_mut();
        let known = logs.get_mut(&partition).unwrap();
        known.producer.1 += header.records_count;
        known
            .pending
            .insert(appended.base_offset, (appended.last_index, bytes));
    }

    async fn step(&self, engine: &SimEngine, clock: &Executor) {
        let partitions = self.partitions();
        let partition = partitions[self.below(partitions.len())];
        let log = engine.log(key(partition)).unwrap();
        match self.below(100) {
            0 if partitions.len() > 2 => {
                self.logs.borrow_mut().remove(&partition);
                self.require(engine.delete_log(key(partition)).await);
            }
            1 => {
                let start = self.logs.borrow()[&partition].seen.keys().nth(8).copied();
                if let Some(start) = start {
                    self.logs
                        .borrow_mut()
                        .get_mut(&partition)
                        .unwrap()
                        .deleted_below = start;
                    self.require(log.set_log_start_offset(start).await);
                }
            }
            2..40 => {
                clock
                    .sleep(Duration::from_micros(self.below(3_000) as u64))
                    .await
            }
            _ => self.append(&log).await,
        }
    }

    /// Waits until all appends are acknowledged and the head has followed.
    async fn become_idle(&self, clock: &Executor) {
        while self
            .logs
            .borrow()
            .values()
            .any(|known| !known.pending.is_empty())
        {
            clock.sleep(Duration::from_millis(5)).await;
        }
        clock.sleep(Duration::from_millis(100)).await;
    }

    async fn run(self: Rc<Self>, disk: SimDisk, clock: Executor, ending: Ending) {
        let (world, timer) = (self.clone(), clock.clone());
        clock.spawn(async move {
            timer.sleep(RUN_TIME_MAX).await;
            world.fail("[liveness] the run does not end");
        });
        let engine = self.open(&disk, &clock).await;
        for partition in self.partitions() {
            self.check(&engine, partition).await;
        }
        disk.set_exhausted(false);
        let created = self.next_partition.replace(self.next_partition.get() + 1);
        for partition in self.partitions().into_iter().chain([created]) {
            self.lead(&engine, partition);
            self.append(&engine.log(key(partition)).unwrap()).await;
        }
        self.become_idle(&clock).await;
        if matches!(ending, Ending::Kill | Ending::PowerCut) {
            disk.crash_at(disk.counts().operations + 1 + self.below(200) as u64);
        }
        for _ in 0..self.below(150) {
            self.step(&engine, &clock).await;
        }
        match ending {
            Ending::Stop => self.require(engine.shutdown().await),
            Ending::IdleKill => {
                self.become_idle(&clock).await;
                // After a full disk, the head writer pauses before its next attempt. The wait has a
                // limit, because the head shows a deletion only with the next commit.
                let is_outdated = || self.options.keeps_head && !engine.is_head_current();
                for _ in (0..100).take_while(|_| is_outdated()) {
                    clock.sleep(Duration::from_millis(100)).await;
                }
            }
            Ending::Kill | Ending::PowerCut => {}
        }
    }

    /// A run without any free space, which reads all logs and begins a term in each.
    async fn run_without_space(self: Rc<Self>, disk: SimDisk, clock: Executor) {
        let (world, timer) = (self.clone(), clock.clone());
        clock.spawn(async move {
            timer.sleep(RUN_TIME_MAX).await;
            world.fail("[liveness] the run without space does not end");
        });
        disk.set_exhausted(true);
        let engine = self.open(&disk, &clock).await;
        for partition in self.partitions() {
            self.check(&engine, partition).await;
            self.lead(&engine, partition);
        }
        self.require(engine.journal_cursor(b"k", b"v").await);
        let pause_ms = [0, 2_000][self.below(2)];
        clock.sleep(Duration::from_millis(pause_ms)).await;
    }

    /// The files of a kind that have content. If damage repeats, those that were unreadable before.
    fn damageable_paths(&self, disk: &SimDisk, kind: &str, repeats: bool) -> Vec<String> {
        let mut paths = disk.paths();
        paths.retain(|path| {
            path.contains(kind) && !path.starts_with("damaged/") && last_used(disk, path).is_some()
        });
        let was_unreadable = |path: &String| self.unreadable_paths.borrow().contains(path);
        if repeats && paths.iter().any(was_unreadable) {
            paths.retain(was_unreadable);
        }
        paths
    }

    /// Damages one file.
    fn damage(&self, disk: &SimDisk, ending: Ending) {
        let kind = match self.scenario {
            Scenario::Damage | Scenario::FullDisk => FILE_KINDS[self.below(FILE_KINDS.len())],
            Scenario::UnreadableSegment => ".log",
            Scenario::UnreadableRing => "ring",
        };
        let repeats = !matches!(self.scenario, Scenario::Damage | Scenario::FullDisk);
        let paths = self.damageable_paths(disk, kind, repeats);
        self.allowed_loss.set(0);
        self.excuse.replace(None);
        let Some(path) = paths.get(self.below(paths.len())) else {
            return self.history.borrow_mut().push_str(&format!("\n{ending:?}"));
        };
        let is_only_copy = matches!(kind, "checkpoint" | "layout") && paths.len() == 1;
        let (mut bytes, last) = (disk.contents(path).unwrap(), last_used(disk, path).unwrap());
        let distance = [last + 1, last.min(600)][self.below(2)];
        let at = last - self.below(distance);
        let unit = if kind == "ring" {
            COMMIT_BYTES as usize
        } else {
            BATCH_BYTES_MAX
        };
        // Without a current head, a lost end cannot be told from a write that never happened.
        let is_head_current = matches!(ending, Ending::Stop | Ending::IdleKill);
        let way = match is_head_current {
            true if repeats => 4,
            true => self.below(6),
            false => self.below(2),
        };
        let (what, cost) = match way {
            0 => {
                disk.flip_byte(path, at);
                ("flipped", if kind == "ring" { 0 } else { unit })
            }
            1 => {
                disk.set_block_unreadable(path, at);
                ("unreadable block", 4096 + 2 * unit)
            }
            2 => {
                bytes[at..=last.min(at + 40)].fill(0xa5);
                disk.plant(path, &bytes);
                ("overwritten", 2 * unit)
            }
            3 => {
                disk.plant(path, &bytes[..at]);
                ("cut", last - at + unit)
            }
            4 => {
                (0..bytes.len())
                    .step_by(4096)
                    .for_each(|at| disk.set_block_unreadable(path, at));
                self.unreadable_paths.borrow_mut().insert(path.clone());
                ("unreadable", bytes.len())
            }
            _ => {
                disk.unlink(path);
                ("removed", bytes.len())
            }
        };
        self.excuse.replace(is_only_copy.then(|| Excuse {
            path: path.clone(),
            is_checkpoint_missing: kind == "checkpoint" && disk.contents(CHECKPOINT).is_none(),
        }));
        self.allowed_loss.set(if matches!(kind, "ring" | ".log") {
            cost
        } else {
            0
        });
        self.history
            .borrow_mut()
            .push_str(&format!("\n{ending:?}, {path} {what} at {at} of {last}"));
    }
}

/// The position of the last byte of a file that is not zero.
fn last_used(disk: &SimDisk, path: &str) -> Option<usize> {
    disk.contents(path)?.iter().rposition(|byte| *byte != 0)
}

fn options() -> Options {
    Options {
        ring_files: 3,
        ring_file_bytes: 64 * 1024,
        commit_bytes: COMMIT_BYTES,
        commits_in_flight: 2,
        direct_bytes: 6 * 1024,
        append_buffer_bytes: 256 * 1024,
        log_buffer_bytes: 16 * 1024,
        keeps_head: true,
        on_corruption: OnCorruption::Continue,
        ..Options::gateway(0)
    }
}

fn simulate(seed: u64, options: Options) {
    simulate_with(seed, options, Scenario::Damage, None);
}

/// Returns the known failure that has ended the run, or else the message of a failed check.
fn simulate_full_disk(
    seed: u64,
    planted_error: Option<PlantedError>,
) -> Result<Option<KnownFailure>, String> {
    let run = || simulate_with(seed, options(), Scenario::FullDisk, planted_error);
    let Err(panic) = std::panic::catch_unwind(run) else {
        return Ok(None);
    };
    match panic.downcast::<KnownFailure>() {
        Ok(failure) => Ok(Some(*failure)),
        Err(panic) => Err(panic.downcast_ref::<String>().cloned().unwrap_or_default()),
    }
}

fn simulate_with(
    seed: u64,
    options: Options,
    scenario: Scenario,
    planted_error: Option<PlantedError>,
) {
    let world = Rc::new(World {
        options,
        scenario,
        planted_error,
        random: RefCell::new(Random::new(seed, 1)),
        logs: RefCell::default(),
        next_partition: Cell::new(0),
        allowed_loss: Cell::new(0),
        excuse: RefCell::default(),
        unreadable_paths: RefCell::default(),
        history: RefCell::new(format!("seed {seed}")),
    });
    let restart = |disk: SimDisk, old: Executor, is_power_cut: bool| {
        let executor = Executor::new(seed);
        let disk = match is_power_cut {
            true => disk.after_crash(LOSSES[world.below(LOSSES.len())], &executor),
            false => disk.after_exit(&executor),
        };
        old.clear();
        (disk, executor)
    };
    let mut executor = Executor::new(seed);
    let mut disk = SimDisk::new(seed, &executor, 512);
    for _ in 0..=ROUNDS {
        let ending = [
            Ending::Stop,
            Ending::IdleKill,
            Ending::IdleKill,
            Ending::Kill,
            Ending::PowerCut,
        ][world.below(5)];
        let ended = executor.block_on(world.clone().run(disk.clone(), executor.clone(), ending));
        world.require(
            ended
                .or_else(|| executor.is_stopped().then_some(()))
                .ok_or("stalled"),
        );
        (disk, executor) = restart(disk, executor, ending == Ending::PowerCut);
        world.damage(&disk, ending);
        if scenario != Scenario::Damage {
            for _ in 0..world.below(3) {
                world.history.borrow_mut().push_str(", then a full disk");
                let run = world
                    .clone()
                    .run_without_space(disk.clone(), executor.clone());
                world.require(executor.block_on(run).ok_or("stalled"));
                let is_power_cut = world.below(2) == 0;
                (disk, executor) = restart(disk, executor, is_power_cut);
                if scenario == Scenario::UnreadableRing {
                    disk.plant(HEAD, b"torn");
                }
            }
            disk.set_exhausted(world.below(2) == 0);
        } else if world.below(3) == 0 {
            world
                .history
                .borrow_mut()
                .push_str(", then a crash in recovery");
            disk.crash_at(1 + world.below(150) as u64);
            let (starting, files, clock) = (world.clone(), disk.clone(), executor.clone());
            executor.block_on(async move { drop(starting.open(&files, &clock).await) });
            (disk, executor) = restart(disk, executor, ending != Ending::IdleKill);
        }
    }
}

#[test]
fn a_single_node_continues_after_damage_and_reports_what_it_has_lost() {
    let mut failed = Vec::from_iter(test_seeds::choose("DAMAGE_SEEDS", 0..60, 2000));
    failed.retain(|seed| std::panic::catch_unwind(|| simulate(*seed, options())).is_err());
    assert!(failed.is_empty(), "seeds {failed:?}");
}

#[test]
fn it_also_continues_on_a_full_disk() {
    let mut failed = Vec::new();
    let mut known = KnownFailures::default();
    for seed in test_seeds::choose("DAMAGE_SEEDS", 0..40, 2000) {
        match simulate_full_disk(seed, None) {
            Ok(known_failure) => known.record(seed, known_failure),
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?}");
    known.assert_rare();
}

#[test]
fn a_known_failure_excuses_no_other_error() {
    fn failed(operation: Operation, path: &str) -> DiskError {
        DiskError::Io {
            operation,
            path: path.to_owned(),
            code: None,
            reason: "planted".to_owned(),
        }
    }
    let other_operation: PlantedError = |path| failed(Operation::Write, path);
    let other_file: PlantedError = |_| failed(Operation::Read, "journal/other");
    for seed in [387, 1310, 1023] {
        let failure = KnownFailure::OnlyCopyDamaged;
        assert_eq!(simulate_full_disk(seed, None), Ok(Some(failure)));
        for plant in [other_operation, other_file] {
            let message = simulate_full_disk(seed, Some(plant)).unwrap_err();
            assert!(message.contains("planted"), "{message}");
        }
    }
}

/// The journal loses the creation of a log, and a power cut on a full disk then tears the head.
#[test]
fn a_log_that_only_the_head_names_keeps_its_offsets() {
    let run = || simulate_with(2, options(), Scenario::UnreadableRing, None);
    planted::assert_found(Bug::LostEntriesNotRepeated, "[reuse]", run);
    run();
}

/// A kill interrupts a commit. A start in a damaged ring serves it, and then the power fails.
#[test]
fn what_a_start_in_a_damaged_ring_has_served_survives_a_power_cut() {
    let runs: [fn(); 2] = [
        || simulate_with(2596, options(), Scenario::FullDisk, None),
        || simulate_with(5146, options(), Scenario::FullDisk, None),
    ];
    for run in runs {
        planted::assert_found(Bug::DamagedRingNotFlushed, "[large loss]", run);
        run();
    }
}

/// The disk has just refused the head when a log is created, and the journal loses that entry.
#[test]
fn the_head_names_a_log_that_is_created_right_after_a_full_disk() {
    let run = || simulate_with(5333, options(), Scenario::FullDisk, None);
    planted::assert_found(Bug::HeadPausesDespiteNewLog, "[reuse]", run);
    run();
}

/// The file has unreadable blocks after the end of the segment, which no survey covers.
#[test]
fn readers_step_over_a_segment_that_is_unreadable_again() {
    let run = || simulate_with(149, options(), Scenario::UnreadableSegment, None);
    planted::assert_found(Bug::ReadsPastSegmentEnd, "[liveness] read logs/", run);
    run();
}

#[test]
fn seeds_that_have_found_bugs() {
    // Damage over a version number; a journaled batch inside an unreadable block; and a missing
    // segment that passed for compacted.
    for seed in [115, 363, 2690] {
        simulate(seed, options());
    }
    // On a full disk: a failed salvage that cut a damaged tail; a layout without any copy; a
    // truncated active segment that passed for compacted; and a reused ring file that kept the
    // replay point of the last stop.
    for seed in [167, 184, 217, 1059] {
        simulate_with(seed, options(), Scenario::FullDisk, None);
    }
}

fn assert_found(check: &str, options: &Options) {
    let is_found = (0..60).any(|seed| {
        let failure = std::panic::catch_unwind(|| simulate(seed, options.clone())).err();
        failure.is_some_and(|message| message.downcast::<String>().unwrap().starts_with(check))
    });
    assert!(is_found, "no seed fails {check}");
}

#[test]
fn a_recovery_that_halts_is_found() {
    assert_found(
        "[liveness]",
        &Options {
            on_corruption: OnCorruption::Halt,
            ..options()
        },
    );
}

#[test]
fn a_recovery_that_does_not_know_where_the_logs_ended_is_found() {
    assert_found(
        "[reuse]",
        &Options {
            keeps_head: false,
            ..options()
        },
    );
}
