//! One engine on a modelled disk, and the producers that load it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use storage::{AppendError, Engine, Entry, LogEvents, PartitionLog};
use storage_journal::flush::Urgency;
use storage_journal::options::{CommitInterval, LogConfig, Options};
use storage_journal::side_table::SideKind;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use test_sim::disk::{DiskModel, SimDisk};
use test_sim::executor::Executor;
use test_sim::random::Random;

pub(crate) const MS: Duration = Duration::from_millis(1);

/// Processor time from an acknowledgement to that producer's next append; producers take turns.
const TURNAROUND: Duration = Duration::from_micros(10);

/// Timers as the broker has them: they expire at whole milliseconds.
#[derive(Clone)]
pub(crate) struct CoarseClock {
    executor: Executor,
    /// The engine measures times that are shorter by this factor.
    slowdown: u32,
}

impl Clock for CoarseClock {
    fn now(&self) -> Duration {
        self.executor.now() / self.slowdown
    }

    async fn sleep(&self, pause: Duration) {
        let now = self.executor.now();
        let due_ms = (now + pause).as_nanos().div_ceil(1_000_000);
        let due = Duration::from_millis(u64::try_from(due_ms).unwrap());
        self.executor.sleep(due - now).await;
    }
}

pub(crate) type Log = PartitionLog<SimDisk, CoarseClock>;

/// Appends that wait for their acknowledgement, by slot and index.
#[derive(Default)]
struct Acknowledgements(RefCell<BTreeMap<(u32, u64), Waker>>);

impl LogEvents for Acknowledgements {
    fn handle_persisted(&self, slot: u32, last_index: u64, _term: u32) {
        let mut waiting = self.0.borrow_mut();
        let persisted = waiting.range((slot, 0)..=(slot, last_index));
        for key in persisted.map(|(key, _)| *key).collect::<Vec<_>>() {
            waiting.remove(&key).unwrap().wake();
        }
    }

    fn handle_hard_state_persisted(&self, _slot: u32, _term: u32, _vote: Option<i32>) {}

    fn handle_failed(&self, slot: u32, error: &AppendError) {
        panic!("log {slot} failed: {error}");
    }
}

/// What the producers saw during a stretch of time.
#[derive(Debug)]
pub(crate) struct Figures {
    pub(crate) records_per_second: f64,
    pub(crate) median: Duration,
    pub(crate) p99: Duration,
    pub(crate) p999: Duration,
    pub(crate) commits: u64,
    pub(crate) bytes_written: u64,
}

pub(crate) struct World {
    pub(crate) executor: Executor,
    pub(crate) disk: SimDisk,
    pub(crate) engine: Engine<SimDisk, CoarseClock>,
    pub(crate) logs: Vec<Log>,
    acknowledgements: Rc<Acknowledgements>,
    latencies: RefCell<Vec<Duration>>,
    processor_free_at: Cell<Duration>,
    /// [`TURNAROUND`] unless a test has a slower processor.
    pub(crate) turnaround: Cell<Duration>,
    /// Of all appends.
    pub(crate) urgency: Cell<Urgency>,
}

/// A batch of one record with a key.
pub(crate) fn batch(key: u8, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = vec![key; value_bytes];
    builder.append(0, Some(&[key]), Some(&value), &[]).unwrap();
    Bytes::from(builder.finish().unwrap())
}

impl World {
    /// A gateway with 50 partitions whose first journal files are ready.
    pub(crate) fn new(model: DiskModel, commit_interval: CommitInterval) -> Rc<Self> {
        Self::open(model, commit_interval, 50, 1)
    }

    /// The same on eMMC with a flush budget.
    pub(crate) fn on_flash(commit_interval: CommitInterval) -> Rc<Self> {
        let executor = Executor::new(test_seeds::single(1));
        let disk = SimDisk::new(1, &executor, 4096);
        disk.set_model(DiskModel::EMMC);
        let options = Options {
            commit_interval,
            is_flash: true,
            ..Options::gateway(0)
        };
        Self::open_shard(executor, disk, options, 0..50, 1)
    }

    /// A card with default settings. Without pacing, the engine's clock is so slow that it takes
    /// the card for a fast disk.
    pub(crate) fn on_card(partitions: i32, is_paced: bool) -> Rc<Self> {
        let auto = CommitInterval::Auto;
        let slowdown = if is_paced { 1 } else { 1000 };
        Self::open(DiskModel::CARD, auto, partitions, slowdown)
    }

    /// The gateway of `./tests/bench card`, with 130 MB of memory. Its files all exist.
    pub(crate) fn as_in_benchmark(model: DiskModel, commit_interval: CommitInterval) -> Rc<Self> {
        let executor = Executor::new(test_seeds::single(1));
        let disk = SimDisk::new(1, &executor, 512);
        disk.set_model(DiskModel::NVME);
        let options = Options {
            commit_interval,
            append_buffer_bytes: 12 << 20,
            ..Options::gateway(0)
        };
        let world = Self::open_shard(executor, disk, options, 0..50, 1);
        let producer = world.clone();
        let fill = async move {
            let bytes = batch(0, 60_000);
            for log in producer.logs.iter().cycle().take(600) {
                producer.produce(log, bytes.clone()).await;
            }
        };
        world.executor.block_on(fill).unwrap();
        world.executor.run_until(u64::MAX, || false);
        world.disk.set_model(model);
        world
    }

    /// Another shard on the same disk, without partitions.
    pub(crate) fn add_shard(&self, shard: u32) -> Rc<Self> {
        let (executor, disk) = (self.executor.clone(), self.disk.clone());
        Self::open_shard(executor, disk, Options::gateway(shard), 0..0, 1)
    }

    fn open(
        model: DiskModel,
        commit_interval: CommitInterval,
        partitions: i32,
        slowdown: u32,
    ) -> Rc<Self> {
        let executor = Executor::new(test_seeds::single(1));
        let disk = SimDisk::new(1, &executor, 4096);
        disk.set_model(model);
        let options = Options {
            commit_interval,
            ..Options::gateway(0)
        };
        Self::open_shard(executor, disk, options, 0..partitions, slowdown)
    }

    fn open_shard(
        executor: Executor,
        disk: SimDisk,
        options: Options,
        partitions: Range<i32>,
        slowdown: u32,
    ) -> Rc<Self> {
        let acknowledgements = Rc::new(Acknowledgements::default());
        let events: Rc<dyn LogEvents> = acknowledgements.clone();
        let clock = CoarseClock {
            executor: executor.clone(),
            slowdown,
        };
        let open = Engine::open(disk.clone(), clock, options, events);
        let opened = executor.block_on(open).unwrap().unwrap();
        for worker in opened.workers {
            executor.spawn(worker);
        }
        let logs = partitions.map(|partition| create_log(&opened.engine, partition));
        let world = Rc::new(Self {
            logs: logs.collect(),
            executor,
            disk,
            engine: opened.engine,
            acknowledgements,
            latencies: RefCell::default(),
            processor_free_at: Cell::default(),
            turnaround: Cell::new(TURNAROUND),
            urgency: Cell::default(),
        });
        world.executor.run_until(u64::MAX, || false);
        world
    }

    pub(crate) fn clock(&self) -> CoarseClock {
        CoarseClock {
            executor: self.executor.clone(),
            slowdown: 1,
        }
    }

    /// Appends a batch and waits for its acknowledgement.
    pub(crate) async fn produce(&self, log: &Log, bytes: Bytes) {
        log.wait_room(bytes.len()).await.unwrap();
        let entry = Entry::Batch {
            bytes,
            first_index: log.next_index(),
            term: 1,
        };
        let key = (
            log.slot(),
            log.append_with(entry, self.urgency.get())
                .unwrap()
                .last_index,
        );
        let mut is_registered = false;
        poll_fn(|context| {
            let mut waiting = self.acknowledgements.0.borrow_mut();
            if is_registered && !waiting.contains_key(&key) {
                return Poll::Ready(());
            }
            is_registered = true;
            waiting.insert(key, context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    async fn produce_timed(&self, partition: usize, bytes: Bytes) {
        let started = self.executor.now();
        let log = &self.logs[partition % self.logs.len()];
        self.produce(log, bytes).await;
        let latency = self.executor.now() - started;
        self.latencies.borrow_mut().push(latency);
    }

    /// Starts producers that each keep one record of 200 bytes in flight.
    pub(crate) fn start_closed_loop(self: &Rc<Self>, producers: usize) {
        let bytes = batch(0, 200);
        for producer in 0..producers {
            let (world, bytes) = (self.clone(), bytes.clone());
            self.executor.spawn(async move {
                loop {
                    let now = world.executor.now();
                    let due = world.processor_free_at.get().max(now) + world.turnaround.get();
                    world.processor_free_at.set(due);
                    world.executor.sleep(due - now).await;
                    world.produce_timed(producer, bytes.clone()).await;
                }
            });
        }
    }

    /// Starts records of `value_bytes` that arrive at random, whatever is acknowledged.
    pub(crate) fn start_open_loop(self: &Rc<Self>, per_second: u32, value_bytes: usize) {
        let (world, bytes) = (self.clone(), batch(0, value_bytes));
        self.executor.spawn(async move {
            // The arrivals are the workload of a figure, so they are the same with every seed.
            let mut random = Random::new(test_seeds::single(1), 7);
            for partition in 0..usize::MAX {
                let uniform = (random.below(10_000) + 1) as f64 / 10_000.0;
                let gap = Duration::from_secs_f64(-uniform.ln() / f64::from(per_second));
                world.executor.sleep(gap).await;
                let (producer, bytes) = (world.clone(), bytes.clone());
                let record = async move { producer.produce_timed(partition, bytes).await };
                world.executor.spawn(record);
            }
        });
    }

    /// Starts a sensor that sends a record every `period`, whatever is acknowledged.
    pub(crate) fn start_periodic(self: &Rc<Self>, period: Rc<Cell<Duration>>) {
        let (world, bytes) = (self.clone(), batch(0, 200));
        self.executor.spawn(async move {
            loop {
                world.executor.sleep(period.get()).await;
                let (producer, bytes) = (world.clone(), bytes.clone());
                let record = async move { producer.produce_timed(0, bytes).await };
                world.executor.spawn(record);
            }
        });
    }

    /// Lets `time` pass, and reports on the records that were acknowledged in it.
    pub(crate) fn run(&self, time: Duration) -> Figures {
        let commits = self.engine.stats().journal.commits;
        let bytes_written = self.disk.counts().bytes_written;
        self.latencies.take();
        let clock = self.executor.clone();
        let pause = async move { clock.sleep(time).await };
        self.executor.block_on(pause).unwrap();
        let mut latencies = self.latencies.take();
        latencies.sort_unstable();
        let quantile = |per_mille: usize| {
            let place = (latencies.len() * per_mille).div_euclid(1000);
            latencies.get(place).copied().unwrap_or(Duration::MAX)
        };
        Figures {
            records_per_second: latencies.len() as f64 / time.as_secs_f64(),
            median: quantile(500),
            p99: quantile(990),
            p999: quantile(999),
            commits: self.engine.stats().journal.commits - commits,
            bytes_written: self.disk.counts().bytes_written - bytes_written,
        }
    }

    /// Frees the world, which its tasks keep alive.
    pub(crate) fn end(&self) {
        self.executor.clear();
    }
}

pub(crate) fn create_log(engine: &Engine<SimDisk, CoarseClock>, partition: i32) -> Log {
    let key = LogKey {
        topic_id: [1; 16],
        partition,
    };
    let log = engine.create_log(key, "sensors", LogConfig::default());
    let term_start = Entry::Side {
        index: log.next_index(),
        term: 1,
        kind: SideKind::TermStart,
        payload: Bytes::new(),
    };
    log.append(term_start).unwrap();
    log
}
