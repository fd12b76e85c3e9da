//! A bound on the unanswered bytes to a broker that throttles.
//!
//! Kafka accepts a burst above a quota at once, and then reads nothing from that connection for as
//! long as the excess takes (KIP-219). The fewer bytes are unanswered, the sooner an urgent record
//! passes. A quota is shared by all clients of a user or a client id, so a throttle time says
//! nothing about this site's rate, and never delays a request beyond its own end.
//!
//! Invariants        1. only a long pause sets or lowers the bound, and never below
//!                   [`THROTTLED_BYTES_MIN`]. 2. a bound that is used without a long pause doubles,
//!                   until there is none.

use std::time::Duration;

use crate::limits::{PACE_BYTES, QUOTA_WINDOW, THROTTLED_BYTES_MIN};

/// A Produce request and its response.
#[derive(Clone, Copy, Debug)]
pub struct Exchange {
    /// When the request left.
    pub sent_at: Duration,
    /// Of its batches.
    pub bytes: u64,
    /// Of the later requests to that broker, which are still unanswered.
    pub later_bytes: u64,
    /// What the response names.
    pub throttle_time: Duration,
}

/// The throttle times of requests that were unanswered together. A new request waits for them all.
#[derive(Clone, Copy, Debug)]
struct Pause {
    started_at: Duration,
    time: Duration,
    bytes: u64,
}

/// What is known of one broker.
#[derive(Debug, Default)]
pub struct Quota {
    bytes_max: Option<u64>,
    pause: Option<Pause>,
    /// For how long the present bound has been in use, and until when that is counted.
    used_time: Duration,
    counted_until: Duration,
}

impl Quota {
    /// The most bytes that may be unanswered. A larger batch goes alone.
    #[must_use]
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max.unwrap_or(u64::MAX)
    }

    /// Whether a request that left at this time has waited for the throttle time of an earlier one.
    #[must_use]
    pub fn has_delayed(&self, sent_at: Duration) -> bool {
        self.pause.is_some_and(|pause| sent_at <= pause.started_at)
    }

    /// Takes a response. A pause of up to `pause_max` is short enough for the mirror's records.
    pub fn handle_response(&mut self, now: Duration, exchange: Exchange, pause_max: Duration) {
        if !exchange.throttle_time.is_zero() {
            let pause = self.extend_pause(now, exchange);
            if pause.time > pause_max {
                return self.lower(pause, pause_max);
            }
        }
        self.count_use(now, exchange);
    }

    fn extend_pause(&mut self, now: Duration, exchange: Exchange) -> Pause {
        let earlier = self.pause.filter(|_| self.has_delayed(exchange.sent_at));
        let mut pause = earlier.unwrap_or(Pause {
            started_at: now,
            time: Duration::ZERO,
            bytes: 0,
        });
        pause.time += exchange.throttle_time;
        pause.bytes += exchange.bytes;
        self.pause = Some(pause);
        pause
    }

    fn lower(&mut self, pause: Pause, pause_max: Duration) {
        let share = u128::from(pause.bytes) * pause_max.as_micros();
        let bytes = u64::try_from(share.div_euclid(pause.time.as_micros())).unwrap_or(u64::MAX);
        self.bytes_max = Some(bytes.clamp(THROTTLED_BYTES_MIN, self.bytes_max()));
        self.used_time = Duration::ZERO;
    }

    /// The quota may have been raised, or other sites may use less of it. A bound that is hardly
    /// used stays, or the next backlog would begin with a long pause again.
    fn count_use(&mut self, now: Duration, exchange: Exchange) {
        let unanswered_bytes = exchange.bytes + exchange.later_bytes;
        let Some(bytes_max) = self
            .bytes_max
            .filter(|bytes| unanswered_bytes >= bytes >> 2)
        else {
            return;
        };
        let start = exchange.sent_at.max(self.counted_until);
        self.counted_until = self.counted_until.max(now + exchange.throttle_time);
        self.used_time += self.counted_until.saturating_sub(start);
        if self.used_time >= QUOTA_WINDOW {
            self.bytes_max = Some(bytes_max << 1).filter(|bytes| *bytes < PACE_BYTES.1);
            self.used_time = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Exchange, Quota, THROTTLED_BYTES_MIN};
    use crate::limits::PASSING_TIME_URGENT;

    /// Kafka's rule: the mean over eleven samples of a second.
    #[derive(Default)]
    struct Broker {
        now: Duration,
        requests: Vec<(u64, u64)>,
    }

    impl Broker {
        /// Takes a request; returns its throttle time.
        fn handle_request(&mut self, bytes: u64, limit: u64) -> Duration {
            let second = self.now.as_secs();
            self.requests.retain(|(at, _)| at + 10 >= second);
            self.requests.push((second, bytes));
            let total: u64 = self.requests.iter().map(|(_, bytes)| bytes).sum();
            let window = Duration::new(10, self.now.subsec_nanos());
            Duration::from_millis((total * 1000).div_euclid(limit)).saturating_sub(window)
        }

        /// Sends a backlog for this time, four requests at once. Returns the bytes per second and
        /// the longest pause.
        fn drain(&mut self, quota: &mut Quota, seconds: u64, limit: u64) -> (u64, Duration) {
            let end = self.now + Duration::from_secs(seconds);
            let (mut sent, mut longest) = (0, Duration::ZERO);
            while self.now < end {
                let (sent_at, bytes) = (self.now, quota.bytes_max().min(4_000_000) >> 2);
                self.now += Duration::from_millis(50);
                for later_count in (0..4).rev() {
                    let exchange = Exchange {
                        sent_at,
                        bytes,
                        later_bytes: later_count * bytes,
                        throttle_time: self.handle_request(bytes, limit),
                    };
                    quota.handle_response(self.now, exchange, PASSING_TIME_URGENT);
                    self.now += exchange.throttle_time;
                }
                (sent, longest) = (sent + 4 * bytes, longest.max(self.now - sent_at));
            }
            (sent.div_euclid(seconds), longest)
        }
    }

    fn after_one_response(bytes: u64, throttle_time: Duration) -> Quota {
        let mut quota = Quota::default();
        let exchange = Exchange {
            sent_at: Duration::ZERO,
            bytes,
            later_bytes: 0,
            throttle_time,
        };
        quota.handle_response(Duration::ZERO, exchange, PASSING_TIME_URGENT);
        quota
    }

    #[test]
    fn a_quota_is_used_with_short_pauses_and_followed_when_it_is_raised() {
        for limit in [20_000, 50_000, 300_000] {
            let (mut broker, mut quota) = (Broker::default(), Quota::default());
            broker.drain(&mut quota, 600, limit);
            let (rate, longest) = broker.drain(&mut quota, 3600, limit);
            assert!(rate * 10 > limit * 8, "{rate} of {limit}");
            assert!(longest < Duration::from_secs(10), "{longest:?} at {limit}");
            broker.drain(&mut quota, 90, 50 * limit);
            let (rate, _) = broker.drain(&mut quota, 60, 50 * limit);
            assert!(rate > 40 * limit, "{rate} after {limit}");
        }
    }

    #[test]
    fn a_short_throttle_time_changes_nothing() {
        let quota = after_one_response(200, PASSING_TIME_URGENT);
        assert_eq!(quota.bytes_max(), u64::MAX);
    }

    #[test]
    fn a_bound_that_a_neighbour_has_caused_stays_usable_and_ends_with_use() {
        let mut quota = after_one_response(200, Duration::from_secs(6));
        assert_eq!(quota.bytes_max(), THROTTLED_BYTES_MIN);
        Broker::default().drain(&mut quota, 80, u64::MAX);
        assert_eq!(quota.bytes_max(), u64::MAX);
    }

    #[test]
    fn a_bound_stays_while_the_site_sends_little() {
        let mut quota = after_one_response(1_000_000, Duration::from_secs(10));
        for second in 10..1_000 {
            let sent_at = Duration::from_secs(second);
            let exchange = Exchange {
                sent_at,
                bytes: 1_000,
                later_bytes: 0,
                throttle_time: Duration::ZERO,
            };
            let now = sent_at + Duration::from_millis(900);
            quota.handle_response(now, exchange, PASSING_TIME_URGENT);
        }
        assert_eq!(quota.bytes_max(), 200_000);
    }
}
