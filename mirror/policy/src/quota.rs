//! The rate at which a broker takes records, as learned from its throttle times.
//!
//! Kafka accepts a burst above a quota at once, and then reads nothing from that connection for as
//! long as the excess takes (KIP-219). Small, evenly spaced requests keep those pauses short, so
//! that an urgent record does not wait behind a backlog.
//!
//! Invariants        1. a broker that has never throttled has no rate. 2. a throttle time never
//!                   raises the rate. 3. a rate that is used without a throttle time rises.

use std::collections::VecDeque;
use std::time::Duration;

use crate::limits::{PACE_BYTES, PASSING_TIME_URGENT, QUOTA_WINDOW, SLOWEST_LINK_BYTES};
use crate::rate::Rate;

/// The first rise after a throttle time is by 1/16. Each further one is twice as large, until the
/// rate doubles.
const FIRST_RISE_SHIFT: u32 = 4;

/// What is known of one broker.
#[derive(Debug)]
pub struct Quota {
    rate: Rate,
    /// The start of each second in the window with a response, and the bytes of those requests.
    samples: VecDeque<(Duration, u64)>,
    /// When the last throttle time ends, and the bytes that were answered after its response.
    throttle_end: Duration,
    bytes_since_throttle: u64,
    changed_at: Duration,
    rise_shift: u32,
}

impl Default for Quota {
    fn default() -> Self {
        Self {
            rate: Rate::new(None),
            samples: VecDeque::new(),
            throttle_end: Duration::ZERO,
            bytes_since_throttle: 0,
            changed_at: Duration::ZERO,
            rise_shift: FIRST_RISE_SHIFT,
        }
    }
}

impl Quota {
    /// The most bytes of a request, which cause a short throttle time at worst.
    #[must_use]
    pub fn request_bytes_max(&self) -> usize {
        let rate = self.rate.per_second.unwrap_or(u64::MAX);
        // After a rise, the rate can be twice the quota.
        let bytes = rate.saturating_mul(PASSING_TIME_URGENT.as_secs()) >> 1;
        usize::try_from(bytes.max(PACE_BYTES.0)).unwrap_or(usize::MAX)
    }

    /// When the next request may leave that is not urgent.
    #[must_use]
    pub const fn clear_at(&self) -> Duration {
        self.rate.clear_at
    }

    /// A Produce request leaves.
    pub fn handle_sent(&mut self, now: Duration, bytes: u64) {
        self.rate.spend(now, bytes);
    }

    /// The response to a Produce request of so many bytes.
    pub fn handle_response(&mut self, now: Duration, bytes: u64, throttle_time: Duration) {
        let window_bytes = self.count(now, bytes);
        self.bytes_since_throttle = self.bytes_since_throttle.saturating_add(bytes);
        if throttle_time.is_zero() {
            return self.raise(now, window_bytes);
        }
        // Kafka chooses the time that brings the mean over its window down to the quota. That says
        // too little after a long pause; then the bytes between two throttle times say more.
        let by_window = per_second(window_bytes, QUOTA_WINDOW + throttle_time);
        let end = now + throttle_time;
        let elapsed = end.saturating_sub(std::mem::replace(&mut self.throttle_end, end));
        let by_interval = per_second(std::mem::take(&mut self.bytes_since_throttle), elapsed);
        let rate = match self.rate.per_second {
            Some(rate) => by_window.max(by_interval).min(rate),
            None => by_window,
        };
        self.rate.per_second = Some(rate.max(SLOWEST_LINK_BYTES));
        (self.changed_at, self.rise_shift) = (end, FIRST_RISE_SHIFT);
    }

    /// Adds a request to the window; returns the bytes in that.
    fn count(&mut self, now: Duration, bytes: u64) -> u64 {
        let second = Duration::from_secs(now.as_secs());
        self.samples
            .retain(|(start, _)| *start + QUOTA_WINDOW >= second);
        match self
            .samples
            .back_mut()
            .filter(|(start, _)| *start == second)
        {
            Some((_, sum)) => *sum += bytes,
            None => self.samples.push_back((second, bytes)),
        }
        self.samples.iter().map(|(_, bytes)| bytes).sum()
    }

    /// The quota may have been raised, or other sites may use less of it. A rate that is hardly
    /// used stays, or the next backlog would begin with a burst again.
    fn raise(&mut self, now: Duration, window_bytes: u64) {
        if let Some(rate) = &mut self.rate.per_second
            && now >= self.changed_at + QUOTA_WINDOW
            && per_second(window_bytes, QUOTA_WINDOW) >= *rate >> 2
        {
            *rate = rate.saturating_add(*rate >> self.rise_shift);
            (self.changed_at, self.rise_shift) = (now, self.rise_shift.saturating_sub(1));
        }
    }
}

fn per_second(bytes: u64, time: Duration) -> u64 {
    let rate = (u128::from(bytes) * 1000).div_euclid(time.as_millis().max(1));
    u64::try_from(rate).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Quota};

    /// Kafka's rule: the mean over eleven samples of a second.
    #[derive(Default)]
    struct Broker {
        now: Duration,
        requests: Vec<(u64, u64)>,
    }

    impl Broker {
        /// Sends a backlog for this time; returns the bytes per second and the longest throttle.
        fn drain(&mut self, quota: &mut Quota, seconds: u64, limit: u64) -> (u64, Duration) {
            let end = self.now + Duration::from_secs(seconds);
            let (mut sent, mut longest) = (0, Duration::ZERO);
            while self.now < end {
                self.now = self.now.max(quota.clear_at());
                let bytes = quota.request_bytes_max().min(1_000_000) as u64;
                quota.handle_sent(self.now, bytes);
                self.now += Duration::from_millis(50);
                let second = self.now.as_secs();
                self.requests.retain(|(at, _)| at + 10 >= second);
                self.requests.push((second, bytes));
                let total: u64 = self.requests.iter().map(|(_, bytes)| bytes).sum();
                let window = Duration::new(10, self.now.subsec_nanos());
                let needed = Duration::from_millis((total * 1000).div_euclid(limit));
                let throttle_time = needed.saturating_sub(window);
                quota.handle_response(self.now, bytes, throttle_time);
                self.now += throttle_time;
                (sent, longest) = (sent + bytes, longest.max(throttle_time));
            }
            (sent.div_euclid(seconds), longest)
        }
    }

    #[test]
    fn a_quota_is_used_with_short_pauses_and_followed_when_it_is_raised() {
        for limit in [5_000, 20_000, 300_000] {
            let (mut broker, mut quota) = (Broker::default(), Quota::default());
            broker.drain(&mut quota, 300, limit);
            let (rate, longest) = broker.drain(&mut quota, 3600, limit);
            assert!(rate * 10 > limit * 8, "{rate} of {limit}");
            assert!(longest < Duration::from_secs(5), "{longest:?} at {limit}");
            broker.drain(&mut quota, 150, 50 * limit);
            let (rate, _) = broker.drain(&mut quota, 60, 50 * limit);
            assert!(rate > 30 * limit, "{rate} after {limit}");
        }
    }

    #[test]
    fn a_rate_that_other_sites_have_pushed_down_recovers_within_minutes() {
        let (mut broker, mut quota) = (Broker::default(), Quota::default());
        quota.handle_response(Duration::ZERO, 200, Duration::from_secs(3));
        broker.drain(&mut quota, 180, 1_000_000);
        assert!(broker.drain(&mut quota, 60, 1_000_000).0 > 700_000);
    }
}
