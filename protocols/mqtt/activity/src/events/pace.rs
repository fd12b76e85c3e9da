//! When events are appended.
//!
//! Invariant: on flash, commits that only events cause are at least 10 s apart.

use std::time::Duration;

/// The least time between two flushes of flash for events alone.
const FLASH_INTERVAL: Duration = Duration::from_secs(10);

/// The same for other disks, where it only gathers the events of a storm.
const DISK_INTERVAL: Duration = Duration::from_millis(100);

/// How long an append waits for a reading. A cluster allows no more.
pub const DUE_WAIT: Duration = Duration::from_secs(1);

/// Bytes in flight on flash. They fit into one commit, which takes 256 KiB.
const FLASH_BYTES_MAX: usize = 192 << 10;

/// The same for other disks.
const DISK_BYTES_MAX: usize = 1 << 20;

/// How long a checkpoint on flash waits for further events, whose commit it then shares.
const FLASH_CHECKPOINT_DELAY: Duration = Duration::from_secs(65);

/// The pace of one writer.
#[derive(Debug)]
pub struct Pace {
    interval: Duration,
    bytes_max: usize,
    checkpoint_delay: Duration,
    /// The last commit, or append that has asked for one.
    last_flush: Option<Duration>,
}

/// What to do with the records that wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Append up to this many bytes. They may wait [`DUE_WAIT`].
    Due(usize),
    /// Ask again at this time.
    WaitUntil(Duration),
    /// Ask again after the next result.
    WaitForResult,
}

impl Pace {
    /// The pace for the disk of the data directory.
    #[must_use]
    pub fn new(is_on_flash: bool) -> Self {
        let (interval, bytes_max, checkpoint_delay) = match is_on_flash {
            true => (FLASH_INTERVAL, FLASH_BYTES_MAX, FLASH_CHECKPOINT_DELAY),
            false => (DISK_INTERVAL, DISK_BYTES_MAX, Duration::ZERO),
        };
        Self {
            interval,
            bytes_max,
            checkpoint_delay,
            last_flush: None,
        }
    }

    /// Decides on the records that wait. Those in flight are appended and have no result yet.
    pub fn poll(&mut self, now: Duration, in_flight_bytes: usize) -> Turn {
        if in_flight_bytes >= self.bytes_max {
            return Turn::WaitForResult;
        }
        let due = self.last_flush.map_or(now, |last| last + self.interval);
        if now < due {
            return Turn::WaitUntil(due);
        }
        self.last_flush = Some(now);
        Turn::Due(self.bytes_max - in_flight_bytes)
    }

    /// An append has its result.
    pub fn handle_result(&mut self, now: Duration) {
        self.last_flush = Some(now);
    }

    /// The time from which a checkpoint is written without any event.
    #[must_use]
    pub fn checkpoint_due(&self) -> Duration {
        let last_flush = self.last_flush.unwrap_or_default();
        last_flush + self.checkpoint_delay
    }
}
