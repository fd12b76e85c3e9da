//! One transform on one shard: its instance, the timeouts, and the attempts at a record.
//!
//! Invariants        1. an instance that failed, or was left in the middle of a record, never runs
//!                   again. 2. the outputs of a failed attempt are dropped.

use std::sync::Arc;
use std::time::Duration;

use json_fields::presence::Summary;

use crate::builtin::{Births, Expected, Native, Occurrences};
use crate::definition::Definition;
use crate::failure::{Failure, FailureKind, Unavailable};
use crate::guest::{Context, Environment, Instance, Slice, Work};
use crate::limits::{ATTEMPTS_MAX, START_TIMEOUT, TURN};
use crate::log::Log;
use crate::memory::MemoryPool;
use crate::module::Module;
use crate::output::Output;
use crate::stateful::PartitionState;

/// The clocks for one call.
#[derive(Clone, Copy)]
pub struct Turn<'a> {
    /// Reads a monotonic clock.
    pub clock: &'a dyn Fn() -> Duration,
    /// The wall clock, ms since 1970.
    pub wall_ms: i64,
}

/// What to do after a call that may run guest code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Progress {
    /// Let other work run, then call again.
    Yield,
    /// It is finished.
    Done,
}

/// What a processor has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Records that the module has finished.
    pub read_records: u64,
    /// Their keys, values and headers.
    pub read_bytes: u64,
    /// Records that it wrote for them.
    pub written_records: u64,
    /// Their keys, values and headers.
    pub written_bytes: u64,
    /// Records that were given up.
    pub rejected_records: u64,
    /// Records that the module has failed on, and has finished in a later attempt.
    pub retried_records: u64,
    /// Closes of `summary` for lack of memory, or keys that `alarm` has forgotten.
    pub overflows: u64,
    /// Instances that were stopped, by [`FailureKind::ALL`].
    pub failures: [u64; 6],
    /// Time in guest code and its host calls.
    pub busy: Duration,
}

/// How [`Processor::run`] ended.
pub(crate) enum Outcome {
    Yield,
    /// The work offers no further record.
    Drained,
    /// The current record has failed every attempt.
    Rejected(Failure),
}

#[derive(Debug)]
enum Code {
    Module(Arc<Module>),
    Builtin(Box<Native>),
}

/// Runs a built-in, or a module whose instance it replaces when that fails.
#[derive(Debug)]
pub struct Processor {
    code: Code,
    memory_bytes: usize,
    timeout: Duration,
    context: Context,
    instance: Option<Instance>,
    /// Rises whenever the module loses its state.
    generation: u64,
    /// Guest time and failed attempts of the current record.
    spent: Duration,
    attempts: u32,
    pub(crate) counters: Counters,
}

impl Processor {
    /// A processor without an instance. `seed` is the secret behind the module's random bytes.
    #[must_use]
    pub fn new(module: Arc<Module>, definition: &Definition, seed: [u8; 32]) -> Self {
        Self::with_code(Code::Module(module), definition, seed)
    }

    /// A processor for the built-in that the definition names. Its state is charged to `pool`.
    ///
    /// # Errors
    /// The definition names none, or has a variable that the built-in cannot use.
    pub fn builtin(definition: &Definition, pool: &Arc<MemoryPool>) -> Result<Self, String> {
        let builtin = definition.builtin.ok_or("no built-in is named")?;
        let code = Code::Builtin(Box::new(Native::new(builtin, definition, pool)?));
        Ok(Self::with_code(code, definition, [0; 32]))
    }

    fn with_code(code: Code, definition: &Definition, seed: [u8; 32]) -> Self {
        let context = Context {
            environment: Environment::new(&definition.name, definition.environment(), seed),
            topics: definition.writable_topics().to_vec(),
            place: definition.on,
            ..Context::default()
        };
        Self {
            code,
            memory_bytes: definition.memory_bytes,
            timeout: definition.timeout(),
            context,
            instance: None,
            generation: 0,
            spent: Duration::ZERO,
            attempts: 0,
            counters: Counters::default(),
        }
    }

    /// What it has done.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Counts the summaries of [`crate::stateful::Action::Write`].
    pub fn count_summaries(&mut self, state: &mut PartitionState, summaries: &Output) {
        self.counters.written_records += summaries.len() as u64;
        self.counters.written_bytes += summaries.payload_bytes() as u64;
        self.counters.overflows += state.take_overflow_count();
    }

    /// What the module has printed, and its failures.
    pub fn log(&mut self) -> &mut Log {
        &mut self.context.log
    }

    /// Memory that the instance is charged.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match &self.code {
            Code::Module(_) => self.instance.as_ref().map_or(0, Instance::memory_bytes),
            Code::Builtin(native) => native.memory_bytes(),
        }
    }

    /// Which members of a built-in have occurred.
    pub fn occurrences(&mut self) -> Occurrences {
        match &mut self.code {
            Code::Module(_) => Occurrences::default(),
            Code::Builtin(native) => native.occurrences(),
        }
    }

    /// What a built-in expects of its records, at which path, and how often they had it.
    pub fn summarize_fields(&mut self, now: Duration) -> Vec<(Expected, String, Summary)> {
        match &mut self.code {
            Code::Module(_) => Vec::new(),
            Code::Builtin(native) => native.summarize_fields(now),
        }
    }

    /// Whether such a field has first occurred, was lost or has returned since the last call.
    pub fn take_field_change(&mut self) -> bool {
        match &mut self.code {
            Code::Module(_) => false,
            Code::Builtin(native) => std::mem::take(&mut native.has_field_changed),
        }
    }

    /// The state of the built-in `sparkplug`.
    pub fn births(&mut self) -> Option<&mut Births> {
        match &mut self.code {
            Code::Module(_) => None,
            Code::Builtin(native) => native.births(),
        }
    }

    /// The new warnings of a built-in, which are also added to the log. `is_at_end` says that no
    /// record will follow.
    pub fn take_warnings(&mut self, is_at_end: bool) -> Vec<String> {
        let Code::Builtin(native) = &mut self.code else {
            return Vec::new();
        };
        let (warnings, context) = (native.take_warnings(is_at_end), &mut self.context);
        for warning in &warnings {
            context.log.push(context.wall_ms, true, warning.as_bytes());
        }
        warnings
    }

    /// Whether the value of a rejected record must not be copied.
    pub(crate) fn hides_rejected_values(&self) -> bool {
        matches!(&self.code, Code::Builtin(native) if native.builtin.removes_data())
    }

    /// A number that changes whenever the module loses its state.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Frees the instance. The module forgets the records that it has seen.
    pub fn reset(&mut self) {
        if let Code::Builtin(native) = &mut self.code {
            native.reset();
        }
        self.instance = None;
        self.generation += 1;
        self.spent = Duration::ZERO;
    }

    /// Starts the module and runs it until it asks for a record.
    ///
    /// # Errors
    /// [`Unavailable`].
    pub fn start(&mut self, turn: Turn<'_>) -> Result<Progress, Unavailable> {
        match self.run(&mut Work::default(), None, turn)? {
            Outcome::Yield => Ok(Progress::Yield),
            Outcome::Drained | Outcome::Rejected(_) => Ok(Progress::Done),
        }
    }

    /// Prepares for new work: the previous one may have been abandoned in the middle of a record.
    pub(crate) fn begin(&mut self) {
        self.attempts = 0;
        if self.instance.as_ref().is_some_and(|one| !one.is_waiting()) {
            self.reset();
        }
    }

    /// Runs the module for one turn.
    pub(crate) fn run(
        &mut self,
        work: &mut Work,
        mut state: Option<&mut PartitionState>,
        turn: Turn<'_>,
    ) -> Result<Outcome, Unavailable> {
        self.context.wall_ms = turn.wall_ms;
        let began = (turn.clock)();
        let mut before = began;
        loop {
            let position = self.position(work);
            let slice = self.run_slice(work, state.as_deref_mut());
            let now = (turn.clock)();
            let elapsed = now.saturating_sub(std::mem::replace(&mut before, now));
            self.counters.busy += elapsed;
            self.spent += elapsed;
            let (finished_count, has_started) = self.position(work);
            if position != (finished_count, has_started) {
                self.spent = Duration::ZERO;
            }
            if position.0 != finished_count {
                self.counters.retried_records += u64::from(self.attempts > 0);
                self.attempts = 0;
            }
            let timeout = match has_started {
                true => self.timeout,
                false => self.timeout.max(START_TIMEOUT),
            };
            let failure = match slice {
                Slice::Waiting => return Ok(Outcome::Drained),
                Slice::Running if self.spent > timeout => {
                    let cause = format!("the module exceeded its timeout of {timeout:?}");
                    Failure::new(FailureKind::Timeout, cause)
                }
                Slice::Running if now.saturating_sub(began) < TURN => continue,
                Slice::Running => return Ok(Outcome::Yield),
                Slice::Rejected(failure) => {
                    let Context { log, wall_ms, .. } = &mut self.context;
                    log.push(*wall_ms, true, failure.cause.as_bytes());
                    return Ok(Outcome::Rejected(failure));
                }
                Slice::Failed(failure) => failure,
                Slice::Starved => {
                    self.reset();
                    work.rewind();
                    return Err(Unavailable::Memory);
                }
            };
            return self.handle_failure(work, failure);
        }
    }

    /// Changes when the module has started or finished a record.
    fn position(&self, work: &Work) -> (u64, bool) {
        let has_started = self.instance.as_ref().is_some_and(Instance::has_started);
        (work.finished_count, has_started)
    }

    fn run_slice(&mut self, work: &mut Work, state: Option<&mut PartitionState>) -> Slice {
        let module = match &mut self.code {
            Code::Module(module) => module,
            Code::Builtin(native) => return native.run(work, state),
        };
        if let Some(instance) = &mut self.instance {
            return instance.run(&mut self.context, work);
        }
        self.context.environment.realtime_ms = self.context.wall_ms;
        self.context.log.begin_record();
        match Instance::new(module, self.memory_bytes) {
            Ok(instance) => {
                self.instance = Some(instance);
                Slice::Running
            }
            Err(slice) => slice,
        }
    }

    fn handle_failure(
        &mut self,
        work: &mut Work,
        mut failure: Failure,
    ) -> Result<Outcome, Unavailable> {
        let is_of_record = work.is_begun();
        self.reset();
        work.rewind();
        let kinds = FailureKind::ALL.into_iter();
        for (kind, count) in kinds.zip(&mut self.counters.failures) {
            *count += u64::from(kind == failure.kind);
        }
        let Context { log, wall_ms, .. } = &mut self.context;
        failure.guest_text = log.end_instance(*wall_ms);
        log.push(*wall_ms, true, failure.cause.as_bytes());
        if !is_of_record {
            return Err(Unavailable::Start(failure));
        }
        self.attempts += 1;
        if self.attempts < ATTEMPTS_MAX {
            return Ok(Outcome::Yield);
        }
        self.attempts = 0;
        Ok(Outcome::Rejected(failure))
    }
}
