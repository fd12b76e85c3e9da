//! When events are appended.
//!
//! Invariant: on flash, commits that only events cause are at least 10 s apart.

use std::time::Duration;

/// The least time between two flushes of flash for events alone.
const FLASH_INTERVAL: Duration = Duration::from_secs(10);

/// The same for other disks, where it only gathers the events of a storm.
const DISK_INTERVAL: Duration = Duration::from_millis(100);

/// How long an early append waits for a reading. It exceeds the interval, so that the events
/// which were held back join its commit.
const EARLY_WAIT: Duration = Duration::from_millis(10_200);

/// The time after a commit in which nothing is appended early. A mirror flushes its intent for the
/// committed events then. That would commit further events, which would cause another intent.
const EARLY_PAUSE: Duration = Duration::from_secs(5);

/// How long any other append waits for a reading. A cluster allows no more.
pub const DUE_WAIT: Duration = Duration::from_secs(1);

/// Bytes that may wait in the journal. Its commit would start by itself at 64 KiB.
const EARLY_BYTES_MAX: usize = 40 << 10;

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
    early_bytes_max: usize,
    bytes_max: usize,
    checkpoint_delay: Duration,
    /// The last commit, or append that has asked for one.
    last_flush: Option<Duration>,
}

/// What to do with the records that wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Append up to this many bytes, for the commit of a reading. They may wait for this time.
    Early(usize, Duration),
    /// Append up to this many bytes, for a commit of their own. They may wait [`DUE_WAIT`].
    Due(usize),
    /// Ask again at this time.
    WaitUntil(Duration),
    /// Ask again after the next result.
    WaitForResult,
}

impl Pace {
    /// Only the journal of a single node on flash lets an append wait for a whole interval.
    #[must_use]
    pub fn new(is_on_flash: bool, is_clustered: bool) -> Self {
        let (interval, bytes_max, checkpoint_delay) = match is_on_flash {
            true => (FLASH_INTERVAL, FLASH_BYTES_MAX, FLASH_CHECKPOINT_DELAY),
            false => (DISK_INTERVAL, DISK_BYTES_MAX, Duration::ZERO),
        };
        let early_bytes_max = match is_on_flash && !is_clustered {
            true => EARLY_BYTES_MAX,
            false => 0,
        };
        Self {
            interval,
            early_bytes_max,
            bytes_max,
            checkpoint_delay,
            last_flush: None,
        }
    }

    /// Decides on the records that wait. Those in flight are appended and have no result yet.
    pub fn poll(&mut self, now: Duration, in_flight_bytes: usize) -> Turn {
        if in_flight_bytes < self.early_bytes_max {
            let bytes_max = self.early_bytes_max - in_flight_bytes;
            return match self.last_flush {
                Some(last) if now < last + EARLY_PAUSE => Turn::WaitUntil(last + EARLY_PAUSE),
                Some(last) if now < last + self.interval => {
                    Turn::Early(bytes_max, (last + EARLY_WAIT).saturating_sub(now))
                }
                Some(_) | None => Turn::Early(bytes_max, EARLY_WAIT),
            };
        }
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
