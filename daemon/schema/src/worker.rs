//! Runs jobs on helper threads, from which they reach the parsers in child processes.
//!
//! There are two lanes, each with a thread per shard and its own processes. Validation uses the
//! fast one, whose deadline is short. Requests, decoding and the topics that have proved costly use
//! the slow one, so they never hold up the other topics.

use std::cell::{Cell, OnceCell};
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use daemon_node::shard::Shard;
use daemon_runtime::io::helper_thread::Helper;
use daemon_runtime::lock::lock;
use daemon_runtime::sandbox::{Fault, Invocation, Sandbox};
use daemon_runtime::task;
use kafka_lite::serialize::to_postcard;
use schema::parser::{Engine, Failure, Job, Parser, Reply};

use crate::SchemaService;
use crate::limits::{
    FAST_CPU_TIME_MAX, FAST_PARSERS_MAX, PARSER_ENDED, PARSER_IDLE_TIME, PARSING_TIME_MAX,
    RECORD_CPU_TIME_MAX, SCHEMA_CPU_TIME_MAX, TURN_TIME, fast_parsers, parser_bytes_max,
};

/// The purpose of the child processes.
pub const SANDBOX: &str = "schemas";

/// A process, once it is needed, and when it was last used.
type Slot = Mutex<Option<(Sandbox, Instant)>>;

static SLOW: Slot = Mutex::new(None);
static FAST: [Slot; FAST_PARSERS_MAX] = [const { Mutex::new(None) }; FAST_PARSERS_MAX];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Fast,
    Slow,
}

/// One lane of one shard.
#[derive(Default)]
pub(crate) struct Worker {
    helper: OnceCell<Helper>,
    /// A task waits to end the process.
    is_watched: Cell<bool>,
}

/// The parser for one job of a helper thread.
pub(crate) struct Isolated {
    pub(crate) lane: Lane,
    slot: &'static Slot,
    memory_bytes: u64,
    queued_at: Instant,
    /// What its process has used so far.
    pub(crate) cpu_time: Cell<Duration>,
}

impl Parser for Isolated {
    fn run(&self, job: &Job, payloads: &[u8]) -> Result<Reply, Failure> {
        let request = to_postcard(job);
        let cpu_time_max = match (self.lane, job) {
            (Lane::Fast, _) => FAST_CPU_TIME_MAX,
            (Lane::Slow, Job::Apply(..)) => RECORD_CPU_TIME_MAX,
            (Lane::Slow, _) => SCHEMA_CPU_TIME_MAX,
        };
        match self.call([&request, payloads], cpu_time_max) {
            Ok(response) => postcard::from_bytes(&response)
                .map_err(|error| Failure::Unavailable(format!("{error:?}")))?,
            Err(fault) if fault.is_fatal() => {
                self.cpu_time.set(self.cpu_time.get() + cpu_time_max);
                if self.lane == Lane::Slow {
                    PARSER_ENDED.reached(fault.to_string().escape_debug());
                }
                Err(Failure::Fatal(fault.to_string()))
            }
            Err(fault) => Err(Failure::Unavailable(fault.to_string())),
        }
    }
}

impl Isolated {
    fn call(&self, request: [&[u8]; 2], cpu_time_max: Duration) -> Result<Vec<u8>, Fault> {
        let mut slot = lock(self.slot);
        if self.queued_at.elapsed() > PARSING_TIME_MAX {
            return Err(Fault::Lost("it is overloaded".to_owned()));
        }
        loop {
            let (mut sandbox, is_new) = match slot.take() {
                Some((sandbox, _)) => (sandbox, false),
                None => (Sandbox::start(SANDBOX, self.memory_bytes)?, true),
            };
            match sandbox.call(request, cpu_time_max) {
                Ok((response, cpu_time)) => {
                    self.cpu_time.set(self.cpu_time.get() + cpu_time);
                    *slot = Some((sandbox, Instant::now()));
                    return Ok(response);
                }
                // It may have been killed while it was idle, or be full of other schemas.
                Err(Fault::Lost(_) | Fault::Memory(_) | Fault::Crash(_)) if !is_new => {}
                Err(fault) => return Err(fault),
            }
        }
    }
}

/// Runs a job after those that are queued in its lane.
pub(crate) async fn run<T: Send + 'static>(
    shard: &Shard,
    lane: Lane,
    job: impl FnOnce(&Isolated) -> T + Send + 'static,
) -> Result<T, Failure> {
    let service = shard.service::<SchemaService>();
    let worker = service.worker(lane);
    let helper = match worker.helper.get() {
        Some(helper) => helper,
        None => {
            let helper = shard.new_helper("schemas", 1);
            let helper = helper.map_err(|error| Failure::Unavailable(error.to_string()))?;
            worker.helper.get_or_init(|| helper)
        }
    };
    let fast = FAST.get(usize::from(shard.id()) % fast_parsers(shard));
    let slot = fast.filter(|_| lane == Lane::Fast).unwrap_or(&SLOW);
    let parser = Isolated {
        lane,
        slot,
        memory_bytes: parser_bytes_max(shard, lane),
        queued_at: Instant::now(),
        cpu_time: Cell::default(),
    };
    if !worker.is_watched.replace(true) {
        task::spawn(end_when_idle(Rc::clone(service), lane, slot));
    }
    Ok(helper.run(move || job(&parser)).await)
}

async fn end_when_idle(service: Rc<SchemaService>, lane: Lane, slot: &'static Slot) {
    let worker = service.worker(lane);
    let end = move || {
        let mut slot = lock(slot);
        slot.take_if(|(_, used_at)| used_at.elapsed() >= PARSER_IDLE_TIME);
        slot.is_none()
    };
    while let Some(helper) = worker.helper.get() {
        task::sleep(PARSER_IDLE_TIME).await;
        if helper.run(end).await && helper.in_flight() == 0 {
            break;
        }
    }
    worker.is_watched.set(false);
}

/// The `main` of a child process.
pub fn serve_sandbox(invocation: &Invocation) -> ExitCode {
    let engine = Engine::new(usize::try_from(invocation.memory_bytes >> 2).unwrap_or(usize::MAX));
    invocation.serve(|[job, payloads]| {
        let start = Instant::now();
        let job =
            postcard::from_bytes(job).map_err(|error| Failure::Unavailable(format!("{error:?}")));
        let reply =
            job.and_then(|job| engine.run_until(&job, payloads, &|| start.elapsed() > TURN_TIME));
        to_postcard(&reply)
    })
}
