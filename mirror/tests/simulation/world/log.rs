//! A partition of the gateway in the real storage engine, on a simulated disk: reads come from the
//! append buffer, the cache and segments, as they do in the daemon.

use std::rc::Rc;

use bytes::Bytes;
use storage::{AppendError, Engine, Entry, LogEvents, PartitionLog, join_parts};
use storage_journal::options::{LogConfig, Options};
use storage_journal::side_table::SideKind;
use storage_segments::log_key::LogKey;
use test_sim::disk::SimDisk;
use test_sim::executor::Executor;

pub(super) struct Log {
    executor: Executor,
    _engine: Engine<SimDisk, Executor>,
    log: Rc<PartitionLog<SimDisk, Executor>>,
}

struct NoFailures;

impl LogEvents for NoFailures {
    fn handle_persisted(&self, _slot: u32, _last_index: u64, _term: u32) {}

    fn handle_hard_state_persisted(&self, _slot: u32, _term: u32, _vote: Option<i32>) {}

    fn handle_failed(&self, _slot: u32, error: &AppendError) {
        panic!("the source log failed: {error}");
    }
}

impl Log {
    pub(super) fn new(seed: u64) -> Self {
        let executor = Executor::new(seed);
        let options = Options {
            ring_files: 3,
            ring_file_bytes: 256 << 10,
            commit_bytes: 64 << 10,
            direct_bytes: 16 << 10,
            log_buffer_bytes: 32 << 10,
            ..Options::gateway(0)
        };
        let disk = SimDisk::new(seed, &executor, 512);
        let opening = Engine::open(disk, executor.clone(), options, Rc::new(NoFailures));
        let opened = executor.block_on(opening).expect("it ends");
        let opened = opened.expect("an empty disk opens");
        for worker in opened.workers {
            executor.spawn(worker);
        }
        let key = LogKey {
            topic_id: [9; 16],
            partition: 0,
        };
        let config = LogConfig {
            segment_bytes: 1 << 20,
            ..LogConfig::default()
        };
        let log = opened.engine.create_log(key, "source", config);
        let start = Entry::Side {
            index: log.next_index(),
            term: 1,
            kind: SideKind::TermStart,
            payload: Bytes::new(),
        };
        log.append(start).expect("a term starts");
        Self {
            executor,
            _engine: opened.engine,
            log: Rc::new(log),
        }
    }

    pub(super) fn append(&self, bytes: Bytes) {
        let log = Rc::clone(&self.log);
        let appended = self.executor.block_on(async move {
            log.wait_room(bytes.len()).await?;
            log.append(Entry::Batch {
                bytes,
                first_index: log.next_index(),
                term: 1,
            })
        });
        appended.expect("it ends").expect("the log takes it");
        // The journal and the write-back get a few steps.
        self.executor.run_until(20, || false);
    }

    pub(super) fn read(&self, first: i64, end: i64, bytes_max: usize) -> Vec<Bytes> {
        if first >= end.min(self.log.log_end_offset()) {
            return Vec::new();
        }
        let log = Rc::clone(&self.log);
        let reading = async move { log.read(first, end, bytes_max, true).await };
        let read = self.executor.block_on(reading).expect("it ends");
        join_parts(read.expect("the log is readable"))
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.executor.clear();
    }
}
