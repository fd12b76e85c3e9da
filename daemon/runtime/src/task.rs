//! Tasks and timers of a shard. Other crates reach the executor only through this module.

use std::pin::Pin;
use std::time::Instant;

pub use monoio::task::JoinHandle;
pub use monoio::time::error::Elapsed;
pub use monoio::time::{Sleep, sleep, timeout};
pub use monoio::{join, select};

/// A future whose code is compiled only where it is made, not in each crate that awaits it.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Runs a task on this shard. All such tasks share one instance of the executor's code.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    spawn_boxed(Box::pin(task));
}

#[inline(never)]
fn spawn_boxed(task: Boxed<'static, ()>) {
    spawn_unboxed(task);
}

/// As [`spawn`], for a task that starts for each request or record. It saves an allocation, and
/// costs an instance of the executor's code.
pub fn spawn_unboxed(task: impl Future<Output = ()> + 'static) {
    drop(spawn_joinable(task));
}

/// As [`spawn_unboxed`], with a handle for the result. The task outlives a dropped handle.
pub fn spawn_joinable<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    monoio::spawn(task)
}

/// Waits until `deadline`.
pub fn sleep_until(deadline: Instant) -> Sleep {
    monoio::time::sleep_until(deadline.into())
}
