//! When a reader of the status records could read the centre, and so what it can know.
//!
//! Invariant         only the time in which the centre was read counts towards silence.

use std::collections::VecDeque;

use crate::limits::{OUTAGES_MAX, READ_GAP_MS_MAX};

/// A time in which the centre was not read.
#[derive(Clone, Copy, Debug)]
struct Outage {
    start_ms: i64,
    end_ms: i64,
    /// The length of all earlier outages.
    earlier_ms: i64,
}

/// The reads of the centre up to a present time. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    now_ms: i64,
    /// The time of the last read that has succeeded.
    read_ms: Option<i64>,
    /// The time of the first read that has failed since.
    failed_ms: Option<i64>,
    /// Those that have ended, the oldest first.
    outages: VecDeque<Outage>,
    /// When the last of them was noticed. An older record may be from before it.
    noticed_ms: Option<i64>,
}

impl Observation {
    /// That of a command which has just read the centre.
    #[must_use]
    pub fn at(now_ms: i64) -> Self {
        let mut observation = Self::default();
        observation.handle_read(now_ms);
        observation
    }

    /// Lets time pass without a read.
    pub const fn handle_time(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
    }

    /// A read has failed.
    pub fn handle_failure(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        self.failed_ms.get_or_insert(now_ms);
    }

    /// The status records have been read to their end.
    pub fn handle_read(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        if let Some(noticed_ms) = self.outage_noticed_ms() {
            let last_end_ms = self.outages.back().map(|outage| outage.end_ms);
            // The clock may have been set back.
            let start_ms = self.read_ms.max(last_end_ms).unwrap_or(noticed_ms);
            self.outages.push_back(Outage {
                start_ms,
                end_ms: now_ms.max(start_ms),
                earlier_ms: self.unread_ms_before(start_ms),
            });
            if self.outages.len() > OUTAGES_MAX {
                self.outages.pop_front();
            }
            self.noticed_ms = Some(noticed_ms);
        }
        (self.read_ms, self.failed_ms) = (Some(now_ms), None);
    }

    /// The present time.
    #[must_use]
    pub const fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// The time of the last read that has succeeded.
    #[must_use]
    pub const fn read_ms(&self) -> Option<i64> {
        self.read_ms
    }

    /// Whether the last read has succeeded, and the next is not overdue.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.read_ms.is_some() && self.outage_noticed_ms().is_none()
    }

    /// Whether a record with this timestamp still shows that its gateway is well.
    pub(crate) fn confirms(&self, seen_ms: i64, ttl_seconds: u64) -> bool {
        let age_seconds = seconds(self.read_ms.unwrap_or(self.now_ms).saturating_sub(seen_ms));
        Some(seen_ms) >= self.noticed_ms && age_seconds <= ttl_seconds
    }

    /// For how long the centre was read since this time.
    pub(crate) fn observed_seconds(&self, since_ms: i64) -> u64 {
        let until_ms = self.read_ms.unwrap_or(since_ms);
        let unread_ms = self.unread_ms_before(until_ms) - self.unread_ms_before(since_ms);
        seconds(until_ms.saturating_sub(since_ms).saturating_sub(unread_ms))
    }

    /// When the present outage was noticed, if there is one. A read may also hang.
    fn outage_noticed_ms(&self) -> Option<i64> {
        let due_ms = self.read_ms.map(|read_ms| read_ms + READ_GAP_MS_MAX);
        let overdue_ms = due_ms.filter(|due_ms| self.now_ms > *due_ms);
        self.failed_ms.into_iter().chain(overdue_ms).min()
    }

    fn unread_ms_before(&self, time_ms: i64) -> i64 {
        let count = (self.outages).partition_point(|outage| outage.start_ms <= time_ms);
        self.outages.get(count.saturating_sub(1)).map_or(0, |last| {
            last.earlier_ms + time_ms.clamp(last.start_ms, last.end_ms) - last.start_ms
        })
    }
}

/// Whole seconds; 0 for a time in the future.
pub(crate) fn seconds(milliseconds: i64) -> u64 {
    u64::try_from(milliseconds.div_euclid(1000)).unwrap_or(0)
}
