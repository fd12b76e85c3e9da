//! Lets timers and all tasks run on a saturated shard.
//!
//! monoio fires timers only when its run queue is empty, and puts a task that wakes itself at the
//! front of that queue. When timers are overdue, this module lets each queued task run once more
//! and sets the later ones aside. The queue empties, the timers fire, and the tasks resume.
//!
//! Invariants        1. tasks that were set aside resume in their order, before all others.
//!                   2. the shard does not sleep while a task is set aside.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use pin_project_lite::pin_project;

use super::sleep_until;

/// Time without a pass over the timers after which one is forced. Each costs a system call.
const TIMER_LAG_MAX: Duration = Duration::from_millis(5);

/// Polls between two readings of the clock.
const POLLS_PER_CHECK: u8 = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Disabled,
    /// With the number of polls until the next check.
    Running(u8),
    /// Timers are overdue. The tasks that are in the queue run once.
    Finishing,
    /// No task runs until the timers have fired.
    Paused,
}

thread_local! {
    static PHASE: Cell<Phase> = const { Cell::new(Phase::Disabled) };
    /// Counts the forced passes.
    static ROUND: Cell<u32> = const { Cell::new(0) };
    static SET_ASIDE: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// Turns the protection on for this thread, whose runtime must be its last and have timers.
pub fn prevent_starvation() {
    PHASE.set(Phase::Running(POLLS_PER_CHECK));
}

/// Yields if timers are overdue. For a loop whose other awaits may always be ready.
pub fn checkpoint() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |context| {
        if has_yielded || may_run(&mut ROUND.get(), context) {
            return Poll::Ready(());
        }
        has_yielded = true;
        Poll::Pending
    })
}

pin_project! {
    /// A task that can be set aside.
    pub(super) struct Fair<F> {
        #[pin]
        task: F,
        last_round: u32,
    }
}

impl<F> Fair<F> {
    pub(super) const fn new(task: F) -> Self {
        Self {
            task,
            last_round: 0,
        }
    }
}

impl<F: Future> Future for Fair<F> {
    type Output = F::Output;

    // The executor would inline the task's body twice.
    #[inline(never)]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        match may_run(this.last_round, context) {
            true => this.task.poll(context),
            false => Poll::Pending,
        }
    }
}

/// If false, the task is set aside and will be woken.
#[inline(never)]
fn may_run(last_round: &mut u32, context: &Context<'_>) -> bool {
    match PHASE.get() {
        Phase::Disabled => {}
        Phase::Running(0) => check_timers(),
        Phase::Running(left) => PHASE.set(Phase::Running(left - 1)),
        Phase::Finishing if *last_round != ROUND.get() => *last_round = ROUND.get(),
        Phase::Finishing | Phase::Paused => {
            SET_ASIDE.with_borrow_mut(|wakers| wakers.push(context.waker().clone()));
            return false;
        }
    }
    true
}

fn check_timers() {
    PHASE.set(Phase::Running(POLLS_PER_CHECK));
    let Some(past) = Instant::now().checked_sub(TIMER_LAG_MAX) else {
        return;
    };
    // A timer in the past is ready at once, unless the last pass was before its deadline.
    let probe = pin!(sleep_until(past));
    if probe
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_ready()
    {
        return;
    }
    PHASE.set(Phase::Finishing);
    ROUND.set(ROUND.get().wrapping_add(1));
    drop(monoio::spawn(async move {
        PHASE.set(Phase::Paused);
        sleep_until(past).await;
        // From the back of the queue, so that the tasks that this pass has woken line up first.
        drop(monoio::spawn(async {
            PHASE.set(Phase::Running(POLLS_PER_CHECK));
            SET_ASIDE.with_borrow_mut(|wakers| wakers.drain(..).for_each(Waker::wake));
        }));
    }));
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use monoio::{FusionDriver, LegacyDriver, RuntimeBuilder};

    use super::*;
    use crate::notify::Step;
    use crate::task::{sleep, spawn, spawn_joinable};

    /// Work that keeps the run queue full until a timer has fired five times.
    #[derive(Default)]
    struct Load {
        steps: Cell<u32>,
        spawned: Cell<u32>,
        has_timer_fired: Cell<bool>,
        ended: Step,
    }

    /// Counted in steps of at least 100 µs, so that a slow machine cannot fail a test.
    const STEPS_MAX: u32 = 1_000;

    impl Load {
        /// Whether the work goes on.
        fn step(&self) -> bool {
            std::thread::sleep(Duration::from_micros(100));
            self.steps.set(self.steps.get() + 1);
            if self.has_timer_fired.get() || self.steps.get() >= STEPS_MAX {
                self.ended.take();
            }
            !self.ended.is_taken()
        }
    }

    async fn timer_fires(start: fn(Rc<Load>)) -> bool {
        let load = Rc::new(Load::default());
        start(Rc::clone(&load));
        let timer = spawn_joinable(async move {
            for _ in 0..5 {
                sleep(Duration::from_millis(1)).await;
            }
            load.has_timer_fired.set(true);
            load.ended.taken().await;
            load.steps.get() < STEPS_MAX
        });
        timer.await
    }

    fn assert_starves_only_without_protection(start: fn(Rc<Load>)) {
        for (is_protected, uses_epoll) in [(false, false), (true, false), (true, true)] {
            let thread = std::thread::spawn(move || {
                if is_protected {
                    prevent_starvation();
                }
                if uses_epoll {
                    let builder = RuntimeBuilder::<LegacyDriver>::new().enable_timer();
                    return builder.build().unwrap().block_on(timer_fires(start));
                }
                let builder = RuntimeBuilder::<FusionDriver>::new().enable_timer();
                builder.build().unwrap().block_on(timer_fires(start))
            });
            assert_eq!(thread.join().unwrap(), is_protected, "epoll: {uses_epoll}");
        }
    }

    #[test]
    fn timers_fire_beside_a_full_queue_whose_order_is_kept() {
        fn chain(load: Rc<Load>) {
            let number = load.spawned.replace(load.spawned.get() + 1);
            spawn(async move {
                assert_eq!(load.steps.get(), number);
                if load.step() {
                    chain(load);
                }
            });
        }
        assert_starves_only_without_protection(|load| (0..7).for_each(|_| chain(Rc::clone(&load))));
    }

    #[test]
    fn timers_fire_beside_a_task_that_wakes_itself() {
        assert_starves_only_without_protection(|load| {
            spawn(poll_fn(move |context| {
                if !load.step() {
                    return Poll::Ready(());
                }
                context.waker().wake_by_ref();
                Poll::Pending
            }));
        });
    }

    #[test]
    fn timers_fire_beside_a_loop_that_never_waits() {
        assert_starves_only_without_protection(|load| {
            spawn(async move {
                while load.step() {
                    checkpoint().await;
                }
            });
        });
    }
}
