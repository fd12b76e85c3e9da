//! Waking the futures of one thread: a counter of changes and an asynchronous lock.
//!
//! What it is        the waiting primitives of the engine, the replicas, the daemon and the
//!                   simulators. They work on any single-threaded executor.
//! What it is not    thread-safe, or fair.
//! Invariants        1. a change between [`Changes::seen`] and [`Changes::after`] is never missed.
//!                   2. a wait that is dropped leaves no waker behind.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::disk::Clock;

/// A counter that futures wait on until it has moved. All waits are cancel-safe.
#[derive(Debug, Default)]
pub struct Changes {
    count: Cell<u64>,
    /// No [`Changes::wait`] has returned since the last change.
    is_pending: Cell<bool>,
    next_id: Cell<u32>,
    wakers: RefCell<Vec<(u32, Waker)>>,
}

impl Changes {
    /// The count to pass to [`Changes::after`]; take it before looking at the condition.
    pub fn seen(&self) -> u64 {
        self.count.get()
    }

    /// Moves the counter and wakes every waiter.
    pub fn notify(&self) {
        self.count.set(self.count.get().wrapping_add(1));
        self.is_pending.set(true);
        if self.wakers.borrow().is_empty() {
            return;
        }
        let mut woken = self.wakers.take();
        for (_, waker) in woken.drain(..) {
            waker.wake();
        }
        // Keep the allocation: the woken tasks usually wait again.
        let mut wakers = self.wakers.borrow_mut();
        if wakers.is_empty() {
            *wakers = woken;
        }
    }

    /// Waits until `condition` holds. It is tested at once and after each change.
    pub fn until(&self, mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
        let mut registration = Registration {
            changes: self,
            entry: None,
        };
        poll_fn(move |context| {
            if condition() {
                return Poll::Ready(());
            }
            registration.renew(context.waker());
            Poll::Pending
        })
    }

    /// Waits until `condition` holds or `timeout` has passed; returns whether it holds.
    pub async fn until_timeout(
        &self,
        clock: &impl Clock,
        timeout: Duration,
        condition: impl FnMut() -> bool,
    ) -> bool {
        let timed_out = unless(self.until(condition), clock.sleep(timeout));
        timed_out.await.is_none()
    }

    /// Waits until the counter differs from `seen`.
    pub fn after(&self, seen: u64) -> impl Future<Output = ()> {
        self.until(move || self.count.get() != seen)
    }

    /// Waits for the next change, or returns at once if there was one since the last wait returned.
    /// For a task that works in a loop and must not miss what happens while it is busy.
    pub fn wait(&self) -> impl Future<Output = ()> {
        let seen = self.seen();
        self.until(move || self.is_pending.take() || self.count.get() != seen)
    }
}

/// The waker of one wait in the list of a [`Changes`].
struct Registration<'a> {
    changes: &'a Changes,
    /// The count at which it was added, and its id. A change empties the list.
    entry: Option<(u64, u32)>,
}

impl Registration<'_> {
    fn position(&self) -> Option<usize> {
        let (_, id) = self.entry.filter(|one| one.0 == self.changes.seen())?;
        let wakers = self.changes.wakers.borrow();
        wakers.iter().rposition(|(other, _)| *other == id)
    }

    fn renew(&mut self, waker: &Waker) {
        let (changes, position) = (self.changes, self.position());
        let mut wakers = changes.wakers.borrow_mut();
        if let Some((_, known)) = position.and_then(|position| wakers.get_mut(position)) {
            return known.clone_from(waker);
        }
        let id = changes.next_id.get();
        changes.next_id.set(id.wrapping_add(1));
        wakers.push((id, waker.clone()));
        self.entry = Some((changes.seen(), id));
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(position) = self.position() {
            let removed = self.changes.wakers.borrow_mut().swap_remove(position);
            // Not while the list is borrowed: the last waker frees its task, and that task's waits.
            drop(removed);
        }
    }
}

/// A lock whose waiters are futures; held across awaits, unlike a `RefCell` borrow.
#[derive(Debug, Default)]
pub struct Gate {
    taken: Cell<bool>,
    changes: Changes,
}

impl Gate {
    /// Waits until nobody holds the gate and takes it.
    pub async fn enter(self: &Rc<Self>) -> GateGuard {
        loop {
            let seen = self.changes.seen();
            if let Some(guard) = self.try_enter() {
                return guard;
            }
            self.changes.after(seen).await;
        }
    }

    /// Takes the gate when nobody holds it.
    pub(crate) fn try_enter(self: &Rc<Self>) -> Option<GateGuard> {
        if self.taken.replace(true) {
            return None;
        }
        Some(GateGuard {
            gate: Rc::clone(self),
        })
    }
}

/// Proof that the gate is held; dropping it opens the gate.
#[derive(Debug)]
pub struct GateGuard {
    gate: Rc<Gate>,
}

impl Drop for GateGuard {
    fn drop(&mut self) {
        self.gate.taken.set(false);
        self.gate.changes.notify();
    }
}

/// The value of `work`, or `None` if `interruption` ends first.
pub async fn unless<T>(
    interruption: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let (mut interruption, mut work) = (pin!(interruption), pin!(work));
    poll_fn(|context| {
        if interruption.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        work.as_mut().poll(context).map(Some)
    })
    .await
}

/// Runs two futures until one of them ends.
pub async fn run_first(one: impl Future<Output = ()>, other: impl Future<Output = ()>) {
    unless(one, other).await;
}

/// Runs all futures to their end, `width` at a time.
pub async fn run_all<F: Future<Output = ()>>(futures: impl IntoIterator<Item = F>, width: usize) {
    let mut waiting = futures.into_iter();
    let mut running: Vec<Pin<Box<F>>> = waiting.by_ref().take(width).map(Box::pin).collect();
    poll_fn(|context| {
        let mut place = 0;
        while let Some(future) = running.get_mut(place) {
            if pin!(future).poll(context).is_pending() {
                place += 1;
                continue;
            }
            // The next one takes the place and is polled at once, so that its waker is known.
            match waiting.next() {
                Some(next) => running
                    .splice(place..=place, [Box::pin(next)])
                    .for_each(drop),
                None => drop(running.swap_remove(place)),
            }
        }
        if running.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::{Pin, pin};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake, Waker};

    use super::Changes;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn is_ready(wait: Pin<&mut impl Future<Output = ()>>, task: &Arc<Task>) -> bool {
        let waker = Waker::from(Arc::clone(task));
        wait.poll(&mut Context::from_waker(&waker)).is_ready()
    }

    #[test]
    fn a_change_before_the_wait_is_kept_for_one_wait() {
        let (changes, task) = (Changes::default(), Arc::default());
        changes.notify();
        assert!(is_ready(pin!(changes.wait()), &task));
        assert!(!is_ready(pin!(changes.wait()), &task));
    }

    #[test]
    fn a_change_ends_all_waits_and_wakes_each_once() {
        let (changes, task) = (Changes::default(), Arc::default());
        let (mut first, mut second) = (pin!(changes.wait()), pin!(changes.wait()));
        for _ in 0..3 {
            assert!(!is_ready(first.as_mut(), &task) && !is_ready(second.as_mut(), &task));
        }
        changes.notify();
        assert_eq!(task.0.load(Ordering::Relaxed), 2);
        assert!(is_ready(first, &task) && is_ready(second, &task));
    }

    #[test]
    fn a_condition_that_does_not_hold_yet_is_woken_again() {
        let (changes, task, value) = (Changes::default(), Arc::default(), Cell::new(0));
        let mut wait = pin!(changes.until(|| value.get() == 2));
        for next in 1..=2 {
            assert!(!is_ready(wait.as_mut(), &task));
            value.set(next);
            changes.notify();
            assert_eq!(task.0.load(Ordering::Relaxed), next);
        }
        assert!(is_ready(wait, &task));
    }

    #[test]
    fn a_dropped_wait_removes_its_waker_and_no_other() {
        let (changes, task) = (Changes::default(), Arc::default());
        let mut kept = pin!(changes.wait());
        assert!(!is_ready(kept.as_mut(), &task));
        for _ in 0..100 {
            assert!(!is_ready(pin!(changes.wait()), &task));
        }
        assert_eq!(Arc::strong_count(&task), 2);
        changes.notify();
        assert_eq!(task.0.load(Ordering::Relaxed), 1);
    }
}
