//! A single-threaded executor with virtual time that picks the next ready task by seed.
//!
//! What it is        the stand-in for a shard's runtime when `storage` is simulated.
//! Invariants        1. a task runs only when woken. 2. time moves only when no task is ready.
//!                   3. after [`Executor::stop`] no task runs again: that is the crash.
//! Processes         [`Executor::new_process`] gives a handle whose tasks stop and pause together,
//!                   while the others go on: one node of a cluster.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use storage_segments::disk::Clock;

use super::random::Random;

/// A future that stays on this thread.
pub type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

/// The executor; clones share it.
#[derive(Clone)]
pub struct Executor {
    state: Rc<RefCell<State>>,
    ready: Arc<Mutex<Vec<u64>>>,
    /// `None` for the handle that stands for all processes.
    process: Option<Rc<Process>>,
}

#[derive(Default)]
struct Process {
    /// Monotonic clocks of different machines have nothing in common.
    clock_offset: Duration,
    is_stopped: Cell<bool>,
    is_paused: Cell<bool>,
    /// Tasks that were woken during a pause.
    deferred: RefCell<Vec<u64>>,
    polls: Cell<u64>,
}

struct Task {
    process: Option<Rc<Process>>,
    /// `None` while it is polled.
    future: Option<LocalFuture>,
}

struct State {
    random: Random,
    now: Duration,
    tasks: BTreeMap<u64, Task>,
    task_next: u64,
    timers: BTreeMap<(Duration, u64), Waker>,
    timer_next: u64,
    stopped: bool,
}

struct TaskWaker {
    task: u64,
    ready: Arc<Mutex<Vec<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Ok(mut ready) = self.ready.lock()
            && !ready.contains(&self.task)
        {
            ready.push(self.task);
        }
    }
}

impl Executor {
    /// An executor whose choices follow `seed`.
    pub fn new(seed: u64) -> Self {
        let state = State {
            random: Random::new(seed, 1),
            now: Duration::from_secs(1),
            tasks: BTreeMap::new(),
            task_next: 0,
            timers: BTreeMap::new(),
            timer_next: 0,
            stopped: false,
        };
        Self {
            state: Rc::new(RefCell::new(state)),
            ready: Arc::default(),
            process: None,
        }
    }

    /// A process on this executor, whose clock is `clock_offset` ahead.
    #[must_use]
    pub fn new_process(&self, clock_offset: Duration) -> Self {
        let process = Process {
            clock_offset,
            ..Process::default()
        };
        Self {
            process: Some(Rc::new(process)),
            ..self.clone()
        }
    }

    /// Suspends or resumes the tasks of this process, as SIGSTOP and SIGCONT do. Its clock runs on.
    pub fn set_paused(&self, is_paused: bool) {
        let Some(process) = &self.process else {
            return;
        };
        process.is_paused.set(is_paused);
        for task in process.deferred.take() {
            self.waker(task).wake();
        }
    }

    /// How often tasks of this process were polled.
    pub fn polls(&self) -> u64 {
        let process = self.process.as_ref();
        process.map_or(0, |process| process.polls.get())
    }

    fn waker(&self, task: u64) -> Waker {
        Waker::from(Arc::new(TaskWaker {
            task,
            ready: self.ready.clone(),
        }))
    }

    /// Adds a task; it runs when the executor does.
    pub fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        let mut state = self.state.borrow_mut();
        let task = state.task_next;
        state.task_next += 1;
        let entry = Task {
            process: self.process.clone(),
            future: Some(Box::pin(future)),
        };
        state.tasks.insert(task, entry);
        drop(state);
        self.waker(task).wake();
    }

    /// Runs until `done` says so, or nothing can run any more, or `steps_max` polls were made.
    /// Returns whether `done` said so.
    pub fn run_until(&self, steps_max: u64, mut done: impl FnMut() -> bool) -> bool {
        for _ in 0..steps_max {
            if done() {
                return true;
            }
            if !self.step() {
                return done();
            }
        }
        done()
    }

    /// Runs `future` to its end and returns its value; `None` when the world stopped or stalled
    /// before.
    pub fn block_on<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> Option<T> {
        let slot = Rc::new(RefCell::new(None));
        let result = slot.clone();
        self.spawn(async move {
            let value = future.await;
            *slot.borrow_mut() = Some(value);
        });
        let seen = result.clone();
        self.run_until(u64::MAX, move || seen.borrow().is_some());
        result.borrow_mut().take()
    }

    /// No task runs any more: the process is gone.
    pub fn stop(&self) {
        match &self.process {
            Some(process) => process.is_stopped.set(true),
            None => self.state.borrow_mut().stopped = true,
        }
    }

    /// Drops all tasks, which often hold this executor: without it a finished world is never freed.
    pub fn clear(&self) {
        self.stop();
        let mut state = self.state.borrow_mut();
        let mut tasks = std::mem::take(&mut state.tasks);
        let mut timers = BTreeMap::new();
        if self.process.is_some() {
            let is_stopped = |process: &Rc<Process>| process.is_stopped.get();
            (tasks, state.tasks) = tasks
                .into_iter()
                .partition(|(_, task)| task.process.as_ref().is_some_and(is_stopped));
        } else {
            timers = std::mem::take(&mut state.timers);
        }
        // What they drop may ask for the state.
        drop(state);
        drop((tasks, timers));
    }

    /// Whether [`Executor::stop`] was called.
    pub fn is_stopped(&self) -> bool {
        let process = self.process.as_ref();
        self.state.borrow().stopped || process.is_some_and(|process| process.is_stopped.get())
    }

    /// Polls one ready task, or moves time to the next timer. False when there is neither.
    pub fn step(&self) -> bool {
        if self.is_stopped() {
            return false;
        }
        let Some(task) = self.choose() else {
            return self.advance_time();
        };
        let Some(mut future) = self.take_runnable(task) else {
            return true;
        };
        let waker = self.waker(task);
        let finished = future
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_ready();
        let mut state = self.state.borrow_mut();
        if finished {
            state.tasks.remove(&task);
        } else if let Some(slot) = state.tasks.get_mut(&task) {
            slot.future = Some(future);
        }
        true
    }

    fn take_runnable(&self, number: u64) -> Option<LocalFuture> {
        let mut state = self.state.borrow_mut();
        let task = state.tasks.get_mut(&number)?;
        if let Some(process) = &task.process {
            if process.is_stopped.get() {
                return None;
            }
            if process.is_paused.get() {
                process.deferred.borrow_mut().push(number);
                return None;
            }
            process.polls.set(process.polls.get() + 1);
        }
        task.future.take()
    }

    fn choose(&self) -> Option<u64> {
        let mut ready = self.ready.lock().ok()?;
        if ready.is_empty() {
            return None;
        }
        let choice = self.state.borrow_mut().random.below(ready.len());
        Some(ready.swap_remove(choice))
    }

    fn advance_time(&self) -> bool {
        let mut state = self.state.borrow_mut();
        let Some((&(deadline, number), _)) = state.timers.iter().next() else {
            return false;
        };
        state.now = state.now.max(deadline);
        let waker = state.timers.remove(&(deadline, number));
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }
}

impl Clock for Executor {
    fn now(&self) -> Duration {
        let process = self.process.as_ref();
        self.state.borrow().now + process.map_or(Duration::ZERO, |process| process.clock_offset)
    }

    async fn sleep(&self, pause: Duration) {
        let deadline = self.state.borrow().now + pause;
        // One timer per sleep, however often it is polled: a task that waits for several things at
        // once would multiply them.
        let mut timer = None;
        std::future::poll_fn(|context| {
            let mut state = self.state.borrow_mut();
            if state.now >= deadline {
                return Poll::Ready(());
            }
            let number = *timer.get_or_insert(state.timer_next);
            state.timer_next = state.timer_next.max(number + 1);
            state
                .timers
                .insert((deadline, number), context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;
    use std::time::Duration;

    use storage_segments::disk::Clock;

    use super::Executor;

    fn order_of(seed: u64) -> Vec<u32> {
        let executor = Executor::new(seed);
        let order = Rc::new(RefCell::new(Vec::new()));
        for name in 0..8 {
            let (order, clock) = (order.clone(), executor.clone());
            executor.spawn(async move {
                clock.sleep(Duration::from_millis(5)).await;
                order.borrow_mut().push(name);
            });
        }
        assert!(executor.run_until(1000, || order.borrow().len() == 8));
        assert_eq!(executor.now(), Duration::from_millis(1005));
        order.take()
    }

    #[test]
    fn one_seed_is_one_run_and_another_seed_another() {
        assert_eq!(order_of(3), order_of(3));
        assert!((0..16).any(|seed| order_of(seed) != order_of(3)));
    }

    #[test]
    fn a_process_pauses_and_stops_while_the_others_run() {
        let executor = Executor::new(1);
        let second = Duration::from_secs(1);
        let [steady, paused, stopped] = [0, 1, 2].map(|ahead| executor.new_process(second * ahead));
        let ended = Rc::new(RefCell::new(Vec::new()));
        for process in [&steady, &paused, &stopped] {
            let (ended, clock) = (ended.clone(), process.clone());
            process.spawn(async move {
                clock.sleep(second).await;
                ended.borrow_mut().push(clock.now().as_secs());
            });
        }
        executor.run_until(3, || false);
        paused.set_paused(true);
        stopped.clear();
        executor.run_until(100, || false);
        assert_eq!(*ended.borrow(), [2]);
        paused.set_paused(false);
        executor.run_until(100, || false);
        assert_eq!(*ended.borrow(), [2, 3]);
        assert_eq!([&steady, &paused, &stopped].map(Executor::polls), [2, 2, 1]);
    }

    #[test]
    fn a_stopped_world_runs_nothing() {
        let executor = Executor::new(1);
        let clock = executor.clone();
        executor.spawn(async move { clock.stop() });
        assert_eq!(executor.block_on(std::future::pending::<u8>()), None);
    }
}
