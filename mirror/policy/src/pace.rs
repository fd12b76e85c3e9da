//! The send window: a congestion window over the bytes of unanswered Produce requests.
//!
//! What it is        a bound on bytes that were sent and not answered. It grows while answers come
//!                   soon, and shrinks while they come late.
//! What it is not    the choice what is sent: what is urgent does not wait for this bound.
//! Invariants        1. it starts anew when a connection is lost: the next one may go over another
//!                   link. 2. a centre that is slow whatever the size does not shrink it.

use std::time::Duration;

use crate::limits::{
    LARGE_BATCH_TIME, PACE_BYTES, PASSING_TIME, PASSING_TIME_URGENT, SLOWEST_LINK_BYTES,
};
use crate::time::Now;

/// A bound up to here begins anew after so many answers: it may be the centre that has become slow.
const DOUBTFUL: (u64, u32) = (64 << 10, 32);

/// What may be on the link however low the rate is: below it most bytes would be those of headers.
const RATED_BYTES_MIN: u64 = 1 << 10;

/// The bound and what it follows from.
#[derive(Debug)]
pub struct Pace {
    /// Bytes per second that the operator allows.
    rate: Option<u64>,
    /// Something urgent may come while something else is on the link.
    pub has_priorities: bool,
    bytes_max: u64,
    /// Sent and not answered.
    under_way: u64,
    /// Time of the quickest answer since the bound was the least: the round trip, and what the
    /// centre needs.
    quickest: Duration,
    answers: u32,
    large_batch_bytes: u64,
}

/// A request on the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passage {
    /// Of its batches.
    pub bytes: u64,
    /// What had to pass until it was answered, with itself.
    until_answered: u64,
    /// When it left.
    pub sent_at: Duration,
    /// Time that those bytes may take, by what the link has carried so far.
    pub expected_time: Duration,
}

impl Pace {
    /// An empty link. `rate` is the limit in bytes per second, if there is one.
    pub fn new(rate: Option<u64>) -> Self {
        Self {
            rate,
            has_priorities: false,
            bytes_max: PACE_BYTES.0,
            under_way: 0,
            quickest: Duration::MAX,
            answers: 0,
            large_batch_bytes: 0,
        }
    }

    /// Time in which what is on the link is to pass.
    pub fn passing_time(&self) -> Duration {
        match self.has_priorities {
            true => PASSING_TIME_URGENT,
            false => PASSING_TIME,
        }
    }

    /// Bytes that may be on the link at once.
    pub fn bytes_max(&self) -> u64 {
        let seconds = self.passing_time().as_secs();
        let by_rate = self
            .rate
            .map(|rate| rate.saturating_mul(seconds).max(RATED_BYTES_MIN));
        self.bytes_max.min(by_rate.unwrap_or(u64::MAX))
    }

    /// Bytes that the link carries in [`LARGE_BATCH_TIME`], by the responses so far.
    pub fn large_batch_bytes(&self) -> u64 {
        self.large_batch_bytes
    }

    fn measure_throughput(&mut self, bytes: u64, time: Duration) {
        let (time_min, round_trips) = LARGE_BATCH_TIME;
        let allowed = time_min.max(self.quickest.saturating_mul(round_trips));
        let carried = (u128::from(bytes) * allowed.as_millis()).div_euclid(time.as_millis().max(1));
        let carried = u64::try_from(carried).unwrap_or(u64::MAX);
        // The time of a small request is mostly the round trip, so it gives only a lower bound.
        if time > allowed || carried > self.large_batch_bytes {
            self.large_batch_bytes = carried;
        }
    }

    /// Whether so many more bytes may follow what is on the link.
    pub fn has_room(&self, bytes: usize) -> bool {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.under_way.saturating_add(bytes) <= self.bytes_max()
    }

    /// Whether nothing is on the link.
    pub fn is_clear(&self) -> bool {
        self.under_way == 0
    }

    /// A request leaves.
    pub fn handle_sent(&mut self, now: &Now, bytes: u64) -> Passage {
        self.under_way = self.under_way.saturating_add(bytes);
        let rate = self.bytes_max.div_euclid(self.passing_time().as_secs());
        let seconds = self.under_way.div_euclid(rate.max(SLOWEST_LINK_BYTES));
        Passage {
            expected_time: Duration::from_secs(seconds),
            bytes,
            until_answered: self.under_way,
            sent_at: now.monotonic,
        }
    }

    /// A request will not be answered.
    pub fn handle_lost(&mut self, load: Passage) {
        self.under_way = self.under_way.saturating_sub(load.bytes);
        self.begin_anew();
    }

    fn begin_anew(&mut self) {
        self.bytes_max = PACE_BYTES.0;
        self.quickest = Duration::MAX;
        self.answers = 0;
        self.large_batch_bytes = 0;
    }

    /// A request was answered after a throttle time, so its delay says nothing about the link.
    pub fn handle_delayed(&mut self, load: Passage) {
        self.under_way = self.under_way.saturating_sub(load.bytes);
    }

    /// A request was answered.
    pub fn handle_answered(&mut self, now: &Now, load: Passage) {
        self.under_way = self.under_way.saturating_sub(load.bytes);
        let time = now.monotonic.saturating_sub(load.sent_at);
        self.quickest = self.quickest.min(time);
        self.measure_throughput(load.until_answered, time);
        if load.until_answered < self.bytes_max >> 2 {
            // It says nothing of larger ones.
            return;
        }
        // Only the time that the size takes counts.
        let passing = time.saturating_sub(self.quickest);
        let (least, most) = PACE_BYTES;
        if passing.saturating_mul(2) < self.passing_time() {
            // On a thin link even the quickest response is mostly transmission time, so a slow
            // response supports only the bytes that it covered.
            let supported_bytes = match time > self.passing_time() {
                true => load.until_answered.min(self.bytes_max),
                false => self.bytes_max,
            };
            self.bytes_max = (supported_bytes << 1).clamp(self.bytes_max, most);
        } else if passing > self.passing_time() {
            self.bytes_max = (self.bytes_max >> 1).max(least);
        }
        self.answers += 1;
        let (bytes, answers) = DOUBTFUL;
        if self.answers >= answers && self.bytes_max <= bytes {
            self.begin_anew();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Now, PACE_BYTES, Pace};

    /// Sends as much as may be, one after the other; returns the most that it came to in the end.
    fn settle(pace: &mut Pace, quickest_ms: u64, bytes_per_second: u64) -> u64 {
        let mut now = Now::default();
        let mut most = 0;
        for turn in 0..200 {
            let load = pace.handle_sent(&now, pace.bytes_max());
            let passing_ms = (pace.bytes_max() * 1000).div_euclid(bytes_per_second);
            now.monotonic += Duration::from_millis(quickest_ms + passing_ms);
            pace.handle_answered(&now, load);
            if turn >= 100 {
                most = most.max(pace.bytes_max());
            }
        }
        most
    }

    #[test]
    fn what_is_on_the_link_passes_soon_and_a_slow_centre_is_not_a_thin_link() {
        let mut pace = Pace::new(None);
        let (least, most) = PACE_BYTES;
        // 10 kbit/s, 1 Mbit/s by satellite, and a good one.
        assert!((20_000..=40_000).contains(&settle(&mut pace, 0, 1250)));
        pace.has_priorities = true;
        assert!(settle(&mut pace, 0, 1250) <= 2 * least);
        assert!(settle(&mut pace, 1_200, 125_000) >= 100_000);
        assert_eq!(settle(&mut pace, 100, 12_500_000), most);
        assert_eq!(settle(&mut pace, 3_000, u64::MAX), most);
    }

    #[test]
    fn a_partly_used_window_grows_further_only_after_a_prompt_response() {
        for (response_ms, expected_bytes) in [(100, 16_384), (2_900, 7_200)] {
            let mut pace = Pace::new(None);
            pace.has_priorities = true;
            let mut now = Now::default();
            for _ in 0..2 {
                let request = pace.handle_sent(&now, 3_600);
                now.monotonic += Duration::from_millis(response_ms);
                pace.handle_answered(&now, request);
            }
            assert_eq!(pace.bytes_max(), expected_bytes);
        }
    }

    #[test]
    fn only_a_link_that_carries_it_in_a_few_seconds_gets_a_large_batch() {
        let mut pace = Pace::new(None);
        // 20 Mbit/s by satellite, which then falls to 300 kbit/s.
        settle(&mut pace, 600, 2_500_000);
        assert!(pace.large_batch_bytes() > 1_000_000);
        settle(&mut pace, 600, 37_500);
        assert!((75_000..120_000).contains(&pace.large_batch_bytes()));
    }

    #[test]
    fn a_rate_that_is_set_bounds_it_on_the_best_link() {
        let mut pace = Pace::new(Some(1250));
        settle(&mut pace, 1, u64::MAX);
        assert_eq!(pace.bytes_max(), 37_500);
        pace.has_priorities = true;
        assert_eq!(pace.bytes_max(), 2_500);
        assert!(pace.has_room(2_500) && !pace.has_room(2_501));
    }
}
