//! How long new records wait for others.
//!
//! The records of an urgent topic do not wait, up to [`BURST_BATCHES`] times in a row. One such
//! batch is regained in each linger, so a busy urgent topic costs no more than any other.

use std::time::Duration;

/// Batches in a row that an urgent topic sends at once.
const BURST_BATCHES: u32 = 4;

/// The linger of one lane.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Linger {
    /// Each batch waits for the whole linger.
    Full,
    /// A token bucket, as the time at which it is full again.
    Urgent { full_at: Duration },
}

impl Linger {
    /// The linger of an urgent topic that has sent nothing.
    pub(crate) const URGENT: Self = Self::Urgent {
        full_at: Duration::ZERO,
    };

    /// Plans a batch for records that have arrived now, and returns when it is due.
    pub(crate) fn plan_batch(&mut self, now: Duration, linger: Duration) -> Duration {
        let Self::Urgent { full_at } = self else {
            return now + linger;
        };
        let has_token_at = full_at.saturating_sub(linger * (BURST_BATCHES - 1));
        let due = has_token_at.clamp(now, now + linger);
        *full_at = (*full_at).clamp(due, due + linger * (BURST_BATCHES - 1)) + linger;
        due
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Linger;

    /// When each batch is due, in seconds, for records at these times and a linger of a minute.
    fn due(mut linger: Linger, arrivals: &[u64]) -> Vec<u64> {
        let plan = |at: &u64| linger.plan_batch(Duration::from_secs(*at), Duration::from_mins(1));
        arrivals.iter().map(plan).map(|due| due.as_secs()).collect()
    }

    #[test]
    fn an_urgent_topic_sends_four_batches_at_once_and_then_one_in_each_linger() {
        let arrivals = [0, 1, 2, 3, 4, 61, 121];
        assert_eq!(due(Linger::URGENT, &arrivals), [0, 1, 2, 3, 60, 120, 180]);
        assert_eq!(due(Linger::Full, &[0, 61]), [60, 121]);
    }

    #[test]
    fn a_silence_restores_no_more_than_four_batches() {
        let arrivals = [0, 1, 2, 3, 9000, 9001, 9002, 9003, 9004];
        let expected = [0, 1, 2, 3, 9000, 9001, 9002, 9003, 9060];
        assert_eq!(due(Linger::URGENT, &arrivals), expected);
    }

    #[test]
    fn records_that_are_a_linger_apart_never_wait() {
        let arrivals = Vec::from_iter((0..20).map(|count| 60 * count));
        assert_eq!(due(Linger::URGENT, &arrivals), arrivals);
    }
}
