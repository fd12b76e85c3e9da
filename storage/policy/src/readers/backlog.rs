//! The age of the oldest record that waits for a reader.
//!
//! It is that of the record's timestamp, so it survives restarts and failovers. If the timestamp is
//! missing or in the future, it is the time for which the record was seen waiting. The log is read
//! only for a backlog that lasts, so a reader that keeps up costs no read.

use std::ops::Range;
use std::time::Duration;

use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use storage_segments::limits::{BACKLOG_READ_DELAY, BACKLOG_READ_INTERVAL};

/// The waiting records of one reader in one partition. Times are monotonic.
#[derive(Clone, Debug)]
pub struct Backlog {
    offsets: Range<i64>,
    /// The records below this offset have waited at least since this time.
    seen: (i64, Duration),
    /// The offset and the timestamp that were read last.
    read: Option<(i64, i64)>,
    read_due: Duration,
    is_inherited: bool,
}

impl Backlog {
    /// A backlog that is seen for the first time. One from before this leadership is read at once.
    pub fn new(now: Duration, offsets: Range<i64>, is_inherited: bool) -> Self {
        Self {
            seen: (offsets.end, now),
            offsets,
            read: None,
            is_inherited,
            read_due: match is_inherited {
                true => now,
                false => now + BACKLOG_READ_DELAY,
            },
        }
    }

    /// The same backlog later; `None` if the reader has passed all of it, or has gone back.
    pub fn continued(mut self, now: Duration, offsets: Range<i64>) -> Option<Self> {
        let is_same = self.offsets.contains(&offsets.start);
        if offsets.start >= self.seen.0 {
            self.seen = (offsets.end, now);
            self.is_inherited = false;
        }
        self.offsets = offsets;
        is_same.then_some(self)
    }

    /// The offset whose timestamp is to be read now.
    pub fn due_read(&self, now: Duration) -> Option<i64> {
        let is_read = self.read.map(|(offset, _)| offset) == Some(self.offsets.start);
        (!is_read && now >= self.read_due).then_some(self.offsets.start)
    }

    /// Takes the timestamp at `offset`; `None` if the read has failed.
    pub fn handle_read(&mut self, now: Duration, offset: i64, timestamp_ms: Option<i64>) {
        self.read_due = now + BACKLOG_READ_INTERVAL;
        self.read = timestamp_ms.map(|ms| (offset, ms)).or(self.read);
    }

    /// How long it has waited here, given its [`Self::age`]. A record may arrive with an old
    /// timestamp, so timestamps count only for records from before this leadership.
    pub fn waited(&self, now: Duration, age: Duration) -> Duration {
        match self.is_inherited {
            true => age,
            false => now.saturating_sub(self.seen.1),
        }
    }

    /// The age. `appended_ms` is the wall clock at the partition's last append, if that is known.
    pub fn age(&self, now: Duration, wall_ms: i64, appended_ms: Option<i64>) -> Duration {
        let times = self.read.map(|(_, ms)| ms).into_iter().chain(appended_ms);
        let oldest_ms = times.filter(|ms| *ms >= WALL_CLOCK_PLAUSIBLE_MS).min();
        let age_ms = oldest_ms.and_then(|ms| u64::try_from(wall_ms.saturating_sub(ms)).ok());
        Duration::from_millis(age_ms.unwrap_or(0)).max(now.saturating_sub(self.seen.1))
    }
}
