//! Lets a shard ask the control thread for the checks of `sluice status`.
//!
//! The checks need all front ends, so only the admin crate can run them. It serves these requests
//! whether or not there is an admin listener.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use daemon_runtime::task;
use health::Report;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};

/// Requests that wait for the control thread.
const REQUESTS_MAX: usize = 16;

/// Another thread cannot wake a task of a shard, so the task polls while it waits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

static REQUESTS: OnceLock<mpsc::Sender<Request>> = OnceLock::new();

/// Which checks are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Those of this machine and its view of the cluster, which ask no other node.
    Node,
    /// All of them.
    Site,
}

/// A scope, and where to send its verdict.
pub type Request = (Scope, oneshot::Sender<Report>);

/// The requests of all shards; `None` after the first call.
pub fn requests() -> Option<mpsc::Receiver<Request>> {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    REQUESTS.set(sender).ok().map(|()| receiver)
}

/// The verdict, or `None` if it does not come within `timeout`.
pub async fn ask(scope: Scope, timeout: Duration) -> Option<Report> {
    let deadline = Instant::now() + timeout;
    let (sender, mut receiver) = oneshot::channel();
    let mut request = Some((scope, sender));
    while Instant::now() < deadline {
        if let Some(requests) = REQUESTS.get()
            && let Some(unsent) = request.take()
        {
            request = requests
                .try_send(unsent)
                .err()
                .map(mpsc::error::TrySendError::into_inner);
        }
        task::sleep(POLL_INTERVAL).await;
        match receiver.try_recv() {
            Err(TryRecvError::Empty) => {}
            response => return response.ok(),
        }
    }
    None
}
