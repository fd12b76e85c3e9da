//! Waiting for a condition on a single-threaded executor.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

use storage::disk::Clock;

/// Wakes the tasks that wait for some state, so that they test it again.
#[derive(Debug, Default)]
pub(crate) struct Signal(RefCell<Vec<Waker>>);

impl Signal {
    /// The state may have changed.
    pub(crate) fn notify(&self) {
        if self.0.borrow().is_empty() {
            return;
        }
        for waker in self.0.take() {
            waker.wake();
        }
    }

    /// Waits until `condition` holds. Cancel-safe.
    pub(crate) async fn until(&self, mut condition: impl FnMut() -> bool) {
        poll_fn(|context| {
            if condition() {
                return Poll::Ready(());
            }
            let mut wakers = self.0.borrow_mut();
            if !wakers.iter().any(|waker| waker.will_wake(context.waker())) {
                wakers.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Waits until `condition` holds or `timeout` has passed; returns whether it holds.
    pub(crate) async fn until_timeout(
        &self,
        clock: &impl Clock,
        timeout: Duration,
        condition: impl FnMut() -> bool,
    ) -> bool {
        let (mut holds, mut timer) = (pin!(self.until(condition)), pin!(clock.sleep(timeout)));
        poll_fn(|context| match holds.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(true),
            Poll::Pending => timer.as_mut().poll(context).map(|()| false),
        })
        .await
    }
}
