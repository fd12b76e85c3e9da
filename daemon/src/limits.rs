//! The bounds of the process: unit, reason, and what happens when it is reached.
//!
//! What it is not    what an operator may change: that stands in `config/keys` and is checked
//!                   against these.

use std::time::Duration;

/// Helper threads of a shard whose files go through io_uring: only for what the ring does not have.
pub(crate) const HELPER_THREADS_RING: usize = 2;

/// Helper threads of a shard on epoll, where all file I/O goes through them.
pub(crate) const HELPER_THREADS_EPOLL: usize = 4;

/// Entries of a shard's submission ring with little memory (about 26 KiB); a full ring submits at
/// once.
pub(crate) const RING_ENTRIES_SMALL: u32 = 256;

/// Entries of a shard's submission ring otherwise (about 100 KiB).
pub(crate) const RING_ENTRIES_LARGE: u32 = 1024;

/// Smallest disk in bytes that a data directory is opened on: a journal, a reserve and a few
/// segments. Less is refused at start.
pub(crate) const DISK_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// Pause after `accept` failed for lack of descriptors or memory.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Time between the stop signal and the end of the process at the latest. Systemd and tests wait 10
/// s.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Time between a failure of the disk that ends the process and its stop: producers hear
/// KAFKA_STORAGE_ERROR and try again later, `/readyz` and `/metrics` say why.
pub(crate) const FAILURE_LINGER: Duration = Duration::from_secs(2);

/// Time that open connections get to receive their last answers after the stop signal.
pub(crate) const STOP_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after the stop signal in which mirrors may send the last connection events. The rest
/// follows after the next start.
pub(crate) const STOP_LAST_EVENTS_TIMEOUT: Duration = Duration::from_secs(3);

const _: () = assert!(STOP_DRAIN_TIMEOUT.as_secs() < STOP_TIMEOUT.as_secs());

/// How long a start waits for a port that is in use: a killed process's ring holds it for a moment.
pub(crate) const PORT_WAIT: Duration = Duration::from_millis(1500);

/// Pause between two looks for the signal to stop while the shards open.
pub(crate) const START_SIGNAL_PAUSE: Duration = Duration::from_millis(50);

/// Pause between two tries to take the port.
pub(crate) const PORT_PAUSE: Duration = Duration::from_millis(10);

/// How often the log repeats that a file cannot be used, so that a rotated log still says it.
pub(crate) const FILE_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// How often the files of listeners and uplinks are checked for changes.
pub(crate) const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Time after which a waiting node says so on its admin listener, and lets the service manager end
/// the start. Before that, requests wait for the start to complete.
pub(crate) const ADMIN_DELAY: Duration = Duration::from_secs(5);
