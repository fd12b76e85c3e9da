//! A limit on bytes per second that several threads share without a lock.
//!
//! It is the generic cell rate algorithm: the only state is the time at which all bytes so far are
//! paid for. Callers that each wait for the time they were given take turns, and an idle one takes
//! nothing from the others.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The state of one limit. All callers must use the same monotonic clock.
#[derive(Debug, Default)]
pub struct SharedRate {
    paid_until_ns: AtomicU64,
}

impl SharedRate {
    /// A limit of which nothing is used.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            paid_until_ns: AtomicU64::new(0),
        }
    }

    /// Counts bytes, and returns the time at which they and all earlier ones are paid for.
    pub fn spend(&self, now: Duration, bytes: u64, bytes_per_second: u64) -> Duration {
        let now_ns = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        let cost_ns = bytes
            .saturating_mul(1_000_000_000)
            .div_ceil(bytes_per_second.max(1));
        let after = |before: u64| before.max(now_ns).saturating_add(cost_ns);
        let order = Ordering::Relaxed;
        let updated = (self.paid_until_ns).try_update(order, order, |before| Some(after(before)));
        let (Ok(before) | Err(before)) = updated;
        Duration::from_nanos(after(before))
    }

    /// The time at which all bytes so far are paid for.
    pub fn paid_until(&self) -> Duration {
        Duration::from_nanos(self.paid_until_ns.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::SharedRate;

    /// How many requests of 100 bytes each of the senders gets through in a minute at 1,000 B/s.
    fn requests_of(senders: usize) -> Vec<u32> {
        let (rate, mut turns) = (SharedRate::new(), vec![(Duration::ZERO, 0); senders]);
        while let Some((at, count)) = turns.iter_mut().min()
            && *at < Duration::from_secs(60)
        {
            (*at, *count) = (rate.spend(*at, 100, 1000), *count + 1);
        }
        turns.into_iter().map(|(_, count)| count).collect()
    }

    #[test]
    fn one_sender_gets_the_whole_rate_and_several_take_turns() {
        assert_eq!(requests_of(1), [600]);
        assert_eq!(requests_of(3), [201, 201, 200]);
    }
}
