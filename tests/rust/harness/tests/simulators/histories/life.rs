//! One life of the broker: it starts, shows what earlier lives left, works, and ends.
//!
//! What it is        what the daemon does with the log engine, on the simulated disk.
//! Invariants        1. a start fails only when the disk was made to fail in it. 2. so does a step,
//!                   or when the disk is full. 3. whatever happens, all of it ends in time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use storage::{AppendError, ChangeError, Engine, LogEvents, OpenError, prepare_shards};
use storage_journal::options::{LogConfig, Options};
use storage_segments::disk::{Clock, DiskError};
use storage_segments::log_key::LogKey;
use test_sim::disk::{Faults, SimDisk};
use test_sim::executor::Executor;

use crate::histories::history::{End, FLUSH_MESSAGES, Fault, LOGS, Life, Settings, UNFLUSHED_LOG};
use crate::histories::model::{Known, Model};
use crate::histories::{SimEngine, SimLog};

/// Longest time that anything may take: a slow disk does a thousand operations in it.
const TIME_MAX: Duration = Duration::from_secs(1_000);
/// Polls of tasks in one life.
const POLLS_MAX: u64 = 3_000_000;
pub(crate) const PRODUCER_EXPIRATION: Duration = Duration::from_secs(3_600);

/// The running broker.
pub(crate) struct Process {
    pub(crate) disk: SimDisk,
    pub(crate) clock: Executor,
    pub(crate) model: Rc<Model>,
    settings: Settings,
    is_slow: bool,
    pub(crate) engines: RefCell<Vec<SimEngine>>,
    /// Number and generation of the log that a shard calls by a slot.
    slots: RefCell<BTreeMap<(u32, u32), (usize, u8)>>,
    /// Steps of each log that the next ones did not wait for.
    pub(crate) pending: [Cell<usize>; LOGS],
    pub(crate) is_compacting: [Cell<bool>; LOGS],
    pub(crate) is_packing: [Cell<bool>; LOGS],
    /// The disk has failed a log or the journal, and the broker stops.
    is_ending: Cell<bool>,
    /// The disk was full in this life.
    pub(crate) was_full: Cell<bool>,
    /// Makes every record another one.
    pub(crate) record_next: Cell<u64>,
}

/// Lives one life on `disk`.
pub(crate) fn live(life: &Life, disk: &SimDisk, clock: &Executor, model: &Rc<Model>) {
    let mut faults = Faults::default();
    match life.fault {
        Some(Fault::Write(number)) => faults.fail_write = Some(number),
        Some(Fault::Sync(number)) => faults.fail_sync = Some(number),
        Some(Fault::Name(number)) => faults.fail_name = Some(number),
        None => {}
    }
    disk.inject(faults);
    disk.set_slow(life.is_slow);
    let process = Rc::new(Process {
        disk: disk.clone(),
        clock: clock.clone(),
        model: model.clone(),
        settings: life.settings,
        is_slow: life.is_slow,
        engines: RefCell::default(),
        slots: RefCell::default(),
        pending: Default::default(),
        is_compacting: Default::default(),
        is_packing: Default::default(),
        is_ending: Cell::new(false),
        was_full: Cell::new(false),
        record_next: Cell::new(life.seed % 1_000_000 * 1_000),
    });
    let end = life.end;
    let is_over = Rc::new(Cell::new(false));
    let (running, ended, life) = (process.clone(), is_over.clone(), life.clone());
    clock.spawn(async move {
        running.run(&life).await;
        ended.set(true);
    });
    let has_ended = clock.run_until(POLLS_MAX, || is_over.get());
    assert!(has_ended || clock.is_stopped(), "the broker hangs");
    if process.has_failed() || process.was_full.get() {
        // Records go although the checkpoint that should tell of their producers had no room.
        process.model.forget_producers();
    }
    if !matches!(end, End::Stop(_)) {
        process.model.was_cut_off.set(true);
    }
    process.engines.borrow_mut().clear();
    clock.clear();
}

impl Process {
    async fn run(self: Rc<Self>, life: &Life) {
        let last = life.steps.len().checked_sub(1);
        if last.is_none() {
            self.end_soon(life.end);
        }
        if let Err(error) = self.open().await {
            assert!(self.has_failed(), "the broker does not start: {error}");
            return;
        }
        self.remove_orphans().await;
        self.compare().await;
        for (number, step) in life.steps.iter().enumerate() {
            if Some(number) == last {
                self.end_soon(life.end);
            }
            if !self.is_ending.get() {
                self.clone().take(*step).await;
            }
            if self.settings.packs {
                self.clock.spawn(self.clone().pack(step.log));
            }
        }
        match life.end {
            End::Kill { .. } | End::PowerCut { .. } if !self.is_ending.get() => {
                self.clock.sleep(TIME_MAX).await;
            }
            End::Stop(_) | End::Kill { .. } | End::PowerCut { .. } => self.stop().await,
        }
    }

    /// Lets the process end after some more operations of the disk.
    fn end_soon(&self, end: End) {
        if let End::Kill { after } | End::PowerCut { after, .. } = end {
            self.disk.crash_at(self.disk.counts().operations + after);
        }
    }

    fn options(&self, shard: u32) -> Options {
        let settings = self.settings;
        Options {
            ring_files: settings.ring_files,
            ring_file_bytes: settings.ring_file_kib * 1024,
            commit_bytes: 16 * 1024,
            // As on a gateway, which has one commit in flight.
            is_flash: settings.commits_in_flight == 1,
            commits_in_flight: settings.commits_in_flight,
            direct_bytes: settings.direct_kib * 1024,
            bulk_bytes: 64 * 1024,
            append_buffer_bytes: 64 * 1024,
            // Below a quarter of all, so that logs are written back without a checkpoint too.
            log_buffer_bytes: settings.direct_kib * 1024 + 2048,
            open_files: 4,
            producer_expiration: PRODUCER_EXPIRATION,
            ..Options::gateway(shard)
        }
    }

    async fn open(self: &Rc<Self>) -> Result<(), OpenError> {
        let shards = self.settings.shards;
        prepare_shards(&self.disk, &self.clock, &self.options(0), shards).await?;
        for shard in 0..shards {
            let owner = Rc::new(Owner {
                shard,
                process: self.clone(),
            });
            let (disk, clock) = (self.disk.clone(), self.clock.clone());
            let opened = Engine::open(disk, clock, self.options(shard), owner).await?;
            for log in &opened.logs {
                // What is left of a deletion that failed may look like anything.
                let is_known = self.keys().contains(&log.key);
                assert!(
                    !is_known || log.damaged.is_none(),
                    "a crash is not damage: {log:?}"
                );
            }
            for worker in opened.workers {
                self.clock.spawn(worker);
            }
            self.engines.borrow_mut().push(opened.engine);
        }
        Ok(())
    }

    pub(crate) fn engines(&self) -> Vec<SimEngine> {
        self.engines.borrow().clone()
    }

    fn keys(&self) -> [LogKey; LOGS] {
        let logs = self.model.logs.each_ref();
        logs.map(|log| log.borrow().key())
    }

    /// Logs of topics that are no more go, with all their files.
    async fn remove_orphans(&self) {
        let keys = self.keys();
        for engine in self.engines() {
            for key in engine.keys() {
                if !keys.contains(&key) {
                    let is_deleted = self.model.is_deleted(key);
                    assert!(!is_deleted, "{key:?} is back although it was deleted");
                    self.check(engine.delete_log(key).await);
                }
            }
        }
        let is_known = |path: &String| {
            let mut keys = keys.iter();
            !path.starts_with("logs/") || keys.any(|key| path.starts_with(&key.directory("sim")))
        };
        let left = self.disk.paths().into_iter().find(|path| !is_known(path));
        assert!(left.is_none() || self.has_failed(), "{left:?} is left");
    }

    async fn compare(&self) {
        for number in 0..LOGS {
            let mut known = self.model.logs[number].borrow().clone();
            let log = self.existing(number);
            known.compare(log.as_ref()).await;
            *self.model.logs[number].borrow_mut() = known;
        }
    }

    /// The engine of the shard that log `number` belongs to.
    pub(crate) fn home(&self, number: usize) -> SimEngine {
        let engines = self.engines.borrow();
        engines[number % engines.len()].clone()
    }

    /// The log, if it was made.
    pub(crate) fn existing(&self, number: usize) -> Option<SimLog> {
        self.home(number)
            .log(self.model.logs[number].borrow().key())
    }

    /// The log with the settings of its topic; makes it when it is not there.
    pub(crate) fn log(&self, number: usize) -> SimLog {
        let (key, generation) = {
            let known = self.model.logs[number].borrow();
            (known.key(), known.generation)
        };
        let config = LogConfig {
            segment_bytes: 40 * 1024,
            flush_messages: match number {
                UNFLUSHED_LOG => FLUSH_MESSAGES,
                _ => 1,
            },
            flush_interval: Duration::from_millis(4),
            ..LogConfig::default()
        };
        let home = u32::try_from(number).expect("few logs");
        let log = self.home(number).create_log_of(home, key, "sim", config);
        let shard = home % self.settings.shards;
        let mut slots = self.slots.borrow_mut();
        slots.insert((shard, log.slot()), (number, generation));
        log
    }

    /// Whether a write or sync was made to fail.
    pub(crate) fn has_failed(&self) -> bool {
        self.disk.counts().failures > 0
    }

    /// Ends the process after a failure of the disk, as the daemon does.
    pub(crate) fn end(&self, why: impl Display) {
        assert!(self.has_failed(), "the disk is sound: {why}");
        self.is_ending.set(true);
    }

    /// Whether a step was done; what it may fail for is a full disk, or a failure of it.
    pub(crate) fn check<T, E: Into<ChangeError>>(&self, result: Result<T, E>) -> bool {
        match result.map_err(Into::into) {
            Ok(_) => return true,
            Err(ChangeError::Disk(DiskError::Full { .. })) if self.was_full.get() => {}
            Err(error) => assert!(self.has_failed(), "{error}"),
        }
        false
    }

    /// The value of `work`; an operator makes room when a full disk keeps it waiting.
    pub(crate) async fn in_time<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        for _ in 0..2 {
            let mut alarm = pin!(self.clock.sleep(TIME_MAX));
            let done = poll_fn(|context| {
                if let Poll::Ready(value) = work.as_mut().poll(context) {
                    return Poll::Ready(Some(value));
                }
                alarm.as_mut().poll(context).map(|()| None)
            });
            if let Some(value) = done.await {
                return value;
            }
            assert!(
                self.was_full.get() || self.has_failed(),
                "{what} never ends"
            );
            self.free_disk();
        }
        panic!("{what} never ends although there is room");
    }

    pub(crate) fn free_disk(&self) {
        self.disk.leave_room(None);
        for engine in self.engines() {
            engine.handle_space_freed();
        }
    }

    /// Waits for the steps of a log that the next ones did not wait for.
    pub(crate) async fn wait_pending(&self, number: usize) {
        while self.pending[number].get() > 0 {
            self.clock.sleep(Duration::from_millis(1)).await;
        }
    }

    async fn stop(&self) {
        for number in 0..LOGS {
            self.wait_pending(number).await;
            while self.is_packing[number].get() {
                self.clock.sleep(Duration::from_millis(1)).await;
            }
            let known = self.model.logs[number].borrow().clone();
            if let Some(log) = self.existing(number).filter(|_| !self.has_failed()) {
                known.compare_records(&log).await;
            }
        }
        let mut is_done = true;
        for engine in self.engines() {
            is_done &= self.check(self.in_time("a stop", engine.shutdown()).await);
        }
        // On a slow disk a stop has no time for everything.
        if is_done && !self.is_slow && !self.was_full.get() && !self.has_failed() {
            self.check_budget();
        }
    }

    /// The budget counts what is there, and a byte more for a log that nobody has touched. A life
    /// that was cut off before its first commit may leave preallocated space that no later one
    /// knows of.
    fn check_budget(&self) {
        let paths = self.disk.paths().into_iter();
        let segments = paths.filter(|path| path.ends_with(".log") || path.ends_with(".pack"));
        let sizes = segments.map(|path| self.disk.contents(&path).map_or(0, |all| all.len()));
        let stored = sizes.sum::<usize>() as u64;
        let engines = self.engines();
        let counted: u64 = engines.iter().map(|one| one.stats().segment_bytes).sum();
        let is_all = counted >= stored || self.model.was_cut_off.get();
        let is_right = is_all && counted <= stored + LOGS as u64;
        assert!(is_right, "{stored} bytes are stored, {counted} counted");
    }
}

/// Hears what the engine of one shard says.
struct Owner {
    shard: u32,
    process: Rc<Process>,
}

impl Owner {
    fn with_log(&self, slot: u32, hear: impl FnOnce(&mut Known)) {
        let slots = self.process.slots.borrow();
        let (number, generation) = slots[&(self.shard, slot)];
        let mut known = self.process.model.logs[number].borrow_mut();
        if known.generation == generation {
            hear(&mut known);
        }
    }
}

impl LogEvents for Owner {
    fn handle_persisted(&self, slot: u32, last_index: u64, _term: u32) {
        self.with_log(slot, |known| {
            let end = known.end_of_index.get(&last_index).copied();
            let end = end.expect("an index that was appended");
            known.acknowledged_end = known.acknowledged_end.max(end);
            known.is_there = true;
        });
    }

    fn handle_hard_state_persisted(&self, slot: u32, term: u32, _vote: Option<i32>) {
        self.with_log(slot, |known| known.term = known.term.max(term));
    }

    fn handle_failed(&self, slot: u32, error: &AppendError) {
        assert!(
            matches!(error, AppendError::Poisoned(_)),
            "slot {slot} of shard {}: {error}",
            self.shard
        );
        self.process.end(error);
    }
}
