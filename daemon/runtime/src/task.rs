//! Tasks and timers of a shard. Other crates reach the executor only through this module.

mod fairness;

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

pub use monoio::task::JoinHandle;
pub use monoio::time::error::Elapsed;
pub use monoio::time::{Sleep, sleep, timeout};
pub use monoio::{join, select};
use pin_project_lite::pin_project;

pub use self::fairness::{checkpoint, prevent_starvation};

/// Runs a task on this shard. All such tasks share one instance of the executor's code.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    spawn_boxed(Box::pin(task));
}

#[inline(never)]
fn spawn_boxed(task: Pin<Box<dyn Future<Output = ()>>>) {
    spawn_unboxed(task);
}

/// As [`spawn`], for a task that starts for each request or record. It saves an allocation, and
/// costs an instance of the executor's code.
pub fn spawn_unboxed(task: impl Future<Output = ()> + 'static) {
    drop(spawn_joinable(task));
}

/// As [`spawn_unboxed`], with a handle for the result. The task outlives a dropped handle.
pub fn spawn_joinable<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    monoio::spawn(fairness::Fair::new(task))
}

/// Waits until `deadline`.
pub fn sleep_until(deadline: Instant) -> Sleep {
    monoio::time::sleep_until(deadline.into())
}

/// Keeps the code of a future in the crate that makes it. Each crate that awaits an `async fn`
/// compiles it again, with all the generic code that it calls.
///
/// Return this from a function that is `#[inline(never)]` and not generic.
pub fn boxed<'a, T>(future: impl Future<Output = T> + 'a) -> Pin<Box<dyn Future<Output = T> + 'a>> {
    Box::pin(future)
}

/// As [`boxed`], without an allocation. The caller holds the state, and compiles only its drop.
pub fn outlined<T, F: Future<Output = T>>(future: F) -> Outlined<F, T> {
    let poll = F::poll;
    Outlined { future, poll }
}

pin_project! {
    /// A future that is polled through a function pointer: see [`outlined`].
    pub struct Outlined<F, T> {
        #[pin]
        future: F,
        poll: fn(Pin<&mut F>, &mut Context<'_>) -> Poll<T>,
    }
}

impl<F, T> Future for Outlined<F, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let this = self.project();
        (this.poll)(this.future, context)
    }
}
