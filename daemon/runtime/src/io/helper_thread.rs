//! Helper threads of one shard: system calls that block and that the runtime does not have.
//!
//! What it is        a few threads made on first need; a job goes in as a closure, its result comes
//!                   back to the shard as a message through the mailbox.
//!                   Work of the processor has a further thread: [`Helper::compute`].
//! Invariants        1. at most [`HELPER_JOBS_MAX`] jobs are in flight, so that completions always
//!                      fit the ring.
//!                   2. a job runs even if its caller stopped waiting.
//!                   3. names change, and then are synced, never both at once: ext4 writes another
//!                      transaction for each directory that is synced while something changes.

use std::cell::{Cell, OnceCell};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::name_changes::{NameChange, make_durable};
use crate::limits::{HELPER_JOBS_MAX, HELPER_STACK_BYTES, INLINE_WORK_BYTES_MAX, MAIL_RING_SLOTS};
use crate::machine;
use crate::mail::{MailSender, Mailbox, TooManySenders};
use crate::notify::Notify;
use crate::promise::promise;
use crate::sys::process::unpin_thread;

const _: () = assert!(HELPER_JOBS_MAX < MAIL_RING_SLOTS);

/// What a job sends to its shard when it is done: run it there.
pub type Completion = Box<dyn FnOnce() + Send>;

type Job = Box<dyn FnOnce() -> Completion + Send>;

/// A job that changes names.
type NameJob = Box<dyn FnOnce() -> Outcome + Send>;

/// What a helper thread has after such a job.
enum Outcome {
    Done(Completion),
    NotDurable(NameChange),
}

/// What a helper thread does next.
enum Task {
    Run(Job),
    ChangeNames(NameJob),
    MakeDurable(Vec<NameChange>),
}

type CompletionSender = Box<dyn FnMut(Completion) + Send>;

/// The helper threads of one shard; clones share them.
#[derive(Clone)]
pub struct Helper {
    local: Rc<Local>,
}

struct Local {
    name: String,
    threads_max: usize,
    threads: Cell<usize>,
    in_flight: Cell<usize>,
    room: Notify,
    shared: Arc<Shared>,
    /// Its threads stay on the processor of a pinned shard.
    is_pinned: bool,
    compute: OnceCell<Helper>,
    compute_time: Cell<Duration>,
}

struct Shared {
    state: Mutex<State>,
    wake: Condvar,
    completions: Arc<Mutex<CompletionSender>>,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    name_jobs: VecDeque<NameJob>,
    /// Threads that change names now.
    changing: usize,
    changes: Vec<NameChange>,
    /// Whether a thread makes changes durable now.
    syncs: bool,
    idle: usize,
}

impl State {
    fn next_task(&mut self) -> Option<Task> {
        if !self.syncs {
            if let Some(job) = self.name_jobs.pop_front() {
                self.changing += 1;
                return Some(Task::ChangeNames(job));
            }
            if self.changing == 0 && !self.changes.is_empty() {
                self.syncs = true;
                return Some(Task::MakeDurable(std::mem::take(&mut self.changes)));
            }
        }
        self.jobs.pop_front().map(Task::Run)
    }
}

impl std::fmt::Debug for Helper {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Helper")
            .field("threads", &self.local.threads)
            .field("in_flight", &self.local.in_flight)
            .finish_non_exhaustive()
    }
}

impl Helper {
    /// At most `threads_max` helper threads for the shard that owns the mailbox; `wrap` makes the
    /// shard's message of a completion.
    ///
    /// # Errors
    /// [`TooManySenders`].
    pub fn new<T: Send + 'static>(
        name: String,
        threads_max: usize,
        mailbox: &Arc<Mailbox<T>>,
        wrap: fn(Completion) -> T,
    ) -> Result<Self, TooManySenders> {
        let sender = mailbox.connect(None)?;
        let completions = Arc::new(Mutex::new(completion_sender(sender, wrap)));
        Ok(Self::with_sender(name, threads_max, true, completions))
    }

    fn with_sender(
        name: String,
        threads_max: usize,
        is_pinned: bool,
        completions: Arc<Mutex<CompletionSender>>,
    ) -> Self {
        let shared = Shared {
            state: Mutex::new(State::default()),
            wake: Condvar::new(),
            completions,
        };
        Self {
            local: Rc::new(Local {
                name,
                threads_max,
                threads: Cell::new(0),
                in_flight: Cell::new(0),
                room: Notify::default(),
                shared: Arc::new(shared),
                is_pinned,
                compute: OnceCell::new(),
                compute_time: Cell::default(),
            }),
        }
    }

    /// Runs `job`, which compresses or parses about `work_bytes`, without holding the shard. A
    /// small job runs at once. The others run one at a time, which bounds their memory.
    pub async fn compute<T: Send + 'static>(
        &self,
        work_bytes: usize,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if work_bytes <= INLINE_WORK_BYTES_MAX {
            return job();
        }
        let helper = self.local.compute.get_or_init(|| {
            let name = format!("{}-compute", self.local.name);
            let completions = Arc::clone(&self.local.shared.completions);
            Self::with_sender(name, 1, false, completions)
        });
        let (value, thread_time) = helper.run(|| (job(), machine::cpu_times().0)).await;
        self.local.compute_time.update(|time| time.max(thread_time));
        value
    }

    /// The CPU time of the thread of [`Helper::compute`], up to its last result.
    pub fn compute_time(&self) -> Duration {
        self.local.compute_time.get()
    }

    /// Runs `job` on a helper thread and returns its result. Waits first while too many jobs are in
    /// flight.
    pub async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        self.wait_for_room().await;
        let (fulfil, result) = promise();
        let job: Job = Box::new(move || {
            let value = job();
            Box::new(move || fulfil.fulfil(value))
        });
        let guard = self.submit(|state| state.jobs.push_back(job));
        let value = result.await;
        drop(guard);
        value
    }

    /// The same for a job that changes names: it lists the directories in which it did, and they
    /// are on stable storage when this completes, after a failure too. Changes under way at the
    /// same time are synced together.
    ///
    /// # Errors
    /// What the job says, or the sync.
    pub async fn change_names<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Vec<File>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.wait_for_room().await;
        let (fulfil, result) = promise();
        let job: NameJob = Box::new(move || {
            let mut directories = Vec::new();
            let value = job(&mut directories);
            if directories.is_empty() {
                return Outcome::Done(Box::new(move || fulfil.fulfil(value)));
            }
            Outcome::NotDurable(NameChange::new(directories, move |synced| {
                let value = synced.and(value);
                Box::new(move || fulfil.fulfil(value))
            }))
        });
        let guard = self.submit(|state| state.name_jobs.push_back(job));
        let value = result.await;
        drop(guard);
        value
    }

    /// Jobs that wait or run.
    pub fn in_flight(&self) -> usize {
        self.local.in_flight.get()
    }

    async fn wait_for_room(&self) {
        while self.local.in_flight.get() >= HELPER_JOBS_MAX {
            self.local.room.wait().await;
        }
    }

    fn submit(&self, add: impl FnOnce(&mut State)) -> InFlight<'_> {
        self.local.in_flight.set(self.local.in_flight.get() + 1);
        let mut state = lock(&self.local.shared.state);
        add(&mut state);
        let too_few_idle = state.idle < state.jobs.len() + state.name_jobs.len();
        drop(state);
        self.local.shared.wake.notify_one();
        if too_few_idle && self.local.threads.get() < self.local.threads_max {
            self.start_thread();
        }
        InFlight { local: &self.local }
    }

    fn start_thread(&self) {
        let shared = Arc::clone(&self.local.shared);
        let is_pinned = self.local.is_pinned;
        let started = thread::Builder::new()
            .name(format!("{}-helper", self.local.name))
            .stack_size(HELPER_STACK_BYTES)
            .spawn(move || {
                if !is_pinned {
                    unpin_thread();
                }
                work(&shared);
            });
        match started {
            Ok(_detached) => self.local.threads.set(self.local.threads.get() + 1),
            // With a thread already there the jobs are only slower; without one they could never
            // finish.
            Err(error) => {
                assert!(
                    self.local.threads.get() > 0,
                    "failed to start the first helper thread: {error}"
                );
            }
        }
    }
}

/// Counts a job as done even if its caller stops waiting.
struct InFlight<'a> {
    local: &'a Local,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.local.in_flight.set(self.local.in_flight.get() - 1);
        self.local.room.notify();
    }
}

fn work(shared: &Shared) {
    let send = |completion| {
        let mut send = lock(&shared.completions);
        (*send)(completion);
    };
    loop {
        match next_task(shared) {
            Task::Run(job) => send(job()),
            Task::ChangeNames(job) => {
                let outcome = job();
                let mut state = lock(&shared.state);
                state.changing -= 1;
                match outcome {
                    Outcome::NotDurable(change) => state.changes.push(change),
                    Outcome::Done(completion) => {
                        drop(state);
                        send(completion);
                    }
                }
            }
            Task::MakeDurable(changes) => {
                make_durable(changes).into_iter().for_each(send);
                lock(&shared.state).syncs = false;
                // Those that came for a change of names meanwhile went to sleep again.
                shared.wake.notify_all();
            }
        }
    }
}

fn next_task(shared: &Shared) -> Task {
    let mut state = lock(&shared.state);
    loop {
        if let Some(task) = state.next_task() {
            return task;
        }
        state.idle += 1;
        state = shared
            .wake
            .wait(state)
            .unwrap_or_else(PoisonError::into_inner);
        state.idle -= 1;
    }
}

fn completion_sender<T: Send + 'static>(
    mut sender: MailSender<T>,
    wrap: fn(Completion) -> T,
) -> CompletionSender {
    Box::new(move |completion| {
        let mut message = wrap(completion);
        // The shard keeps draining the ring, so a refusal is temporary.
        while let Err(returned) = sender.try_send(message) {
            message = returned;
            thread::sleep(Duration::from_millis(1));
        }
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
