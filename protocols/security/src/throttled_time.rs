//! How long each user has been throttled on a node.
//!
//! Pauses that overlap count once. So the time grows by at most a second each second, however many
//! connections the user has, and however often they ask for their pause.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kafka_lite::order::StableSort;

use crate::quota::Direction;

/// The throttled time of one user in one direction. Connections on all shards add to it.
#[derive(Debug, Default)]
pub struct ThrottledTime {
    /// The end of the latest pause.
    until_us: AtomicU64,
    total_us: AtomicU64,
}

/// The times of the users that have a quota.
#[derive(Debug, Default)]
pub struct ThrottledTimes {
    times: BTreeMap<(String, Direction), Arc<ThrottledTime>>,
    /// The number of times at which the next one starts a sweep.
    sweep_count: usize,
    forgotten_count: usize,
}

impl ThrottledTime {
    /// A connection has to pause from now on.
    pub fn handle_pause(&self, now: Duration, pause: Duration) {
        let microseconds = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let end_us = microseconds(now.saturating_add(pause));
        let counted_until_us = self.until_us.fetch_max(end_us, Ordering::Relaxed);
        let added_us = end_us.saturating_sub(counted_until_us.max(microseconds(now)));
        self.total_us.fetch_add(added_us, Ordering::Relaxed);
    }

    fn total(&self) -> Duration {
        Duration::from_micros(self.total_us.load(Ordering::Relaxed))
    }
}

impl ThrottledTimes {
    /// The time of a user. It is kept while it is held, or is among the `count_max` longest.
    pub fn open(
        &mut self,
        user: &str,
        direction: Direction,
        count_max: usize,
    ) -> Arc<ThrottledTime> {
        if self.times.len() >= self.sweep_count {
            self.sweep(count_max);
        }
        Arc::clone(self.times.entry((user.to_owned(), direction)).or_default())
    }

    /// The `count_max` longest times, the longest first, and the number of the others.
    #[must_use]
    pub fn longest(&self, count_max: usize) -> (Vec<(String, Direction, Duration)>, usize) {
        let mut all = Vec::from_iter(self.times.iter().map(|(key, time)| (key, time.total())));
        all.stable_sort_by_key(|(_, total)| Reverse(*total));
        let omitted_count = all.len().saturating_sub(count_max) + self.forgotten_count;
        let longest = all.into_iter().take(count_max);
        let longest = longest.map(|((user, direction), total)| (user.clone(), *direction, total));
        (longest.collect(), omitted_count)
    }

    fn sweep(&mut self, count_max: usize) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.times));
        all.stable_sort_by_key(|(_, time)| Reverse(time.total()));
        for (rank, (key, time)) in all.into_iter().enumerate() {
            if rank < count_max || Arc::strong_count(&time) > 1 {
                self.times.insert(key, time);
            } else {
                self.forgotten_count += 1;
            }
        }
        self.sweep_count = 2 * self.times.len().max(count_max);
    }
}

#[cfg(test)]
mod tests {
    use super::{Direction, Duration, ThrottledTime, ThrottledTimes};

    #[test]
    fn pauses_that_overlap_count_once() {
        let time = ThrottledTime::default();
        for (now, pause) in [(10, 5), (10, 5), (12, 1), (14, 3), (100, 2)] {
            time.handle_pause(Duration::from_secs(now), Duration::from_secs(pause));
        }
        assert_eq!(time.total(), Duration::from_secs(9));
    }

    #[test]
    fn ever_new_users_displace_neither_a_connected_one_nor_the_longest_time() {
        let mut times = ThrottledTimes::default();
        let connected = times.open("connected", Direction::Fetch, 2);
        for number in 0..100 {
            let time = times.open(&number.to_string(), Direction::Produce, 2);
            time.handle_pause(Duration::ZERO, Duration::from_secs(100 - number));
        }
        assert!(times.times.len() <= 6);
        connected.handle_pause(Duration::ZERO, Duration::from_secs(500));
        let (longest, omitted_count) = times.longest(2);
        let users = Vec::from_iter(longest.iter().map(|(user, ..)| user.as_str()));
        assert_eq!((users, omitted_count), (vec!["connected", "0"], 99));
    }
}
