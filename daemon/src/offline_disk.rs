//! Gives the storage engine a disk while no shard runs.

use std::path::Path;

use daemon_runtime::io::disk::{FileDisk, FileDriver};
use daemon_runtime::io::helper_thread::{Completion, Helper};
use daemon_runtime::io::probe::probe;
use daemon_runtime::mail::mailbox;
use daemon_runtime::net::AsyncReadRent;
use daemon_runtime::task;

use crate::limits::HELPER_THREADS_EPOLL;

pub(crate) type Failure = Box<dyn std::error::Error>;

/// Runs `work` on this thread, with the data directory at `root`.
pub(crate) fn with_disk(
    root: &Path,
    allows_direct_io: bool,
    work: impl AsyncFnOnce(FileDisk) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let builder = monoio::RuntimeBuilder::<monoio::LegacyDriver>::new();
    builder.enable_timer().build()?.block_on(async {
        let abilities = probe(root, allows_direct_io)?;
        work(FileDisk::new(
            root.to_owned(),
            FileDriver::Thread,
            abilities,
            helper()?,
        ))
        .await
    })
}

/// Threads for the disk, and the task that hands their results to this one.
fn helper() -> Result<Helper, Failure> {
    let (mut receiver, wakeup) = mailbox::<Completion>()?;
    let helper = Helper::new(
        "offline".to_owned(),
        HELPER_THREADS_EPOLL,
        &receiver.mailbox(),
        |job| job,
    )?;
    wakeup.set_nonblocking(true)?;
    let mut wakeup = daemon_runtime::net::UnixStream::from_std(wakeup)?;
    task::spawn(async move {
        loop {
            receiver.drain(|completion| completion());
            receiver.prepare_sleep();
            // After an error it polls.
            let (_woken, _) = wakeup.read(vec![0; 64]).await;
        }
    });
    Ok(helper)
}
