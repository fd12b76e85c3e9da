//! When the ids of forwarded records are checked at the centre's registry.
//!
//! A registry can be emptied at any moment, so no record leaves before a check of its id. Each
//! check costs a request. To bound that cost, a partition with few records waits, so that more
//! records share the next check.
//!
//! Invariants        1. a check covers only records that were committed before it began.

use std::collections::BTreeMap;
use std::time::Duration;

/// The most bytes that a link saves up for checks.
const ALLOWANCE_BYTES_MAX: i64 = 256 << 10;

/// Bytes of records, or of the monthly cap, that earn one byte of allowance.
const BYTES_PER_ALLOWANCE_BYTE: u64 = 32;

/// Time that earns one byte of allowance on a link without a monthly cap: 160 MB a month.
const UNCAPPED_TIME_PER_BYTE: Duration = Duration::from_millis(16);

const MONTH: Duration = Duration::from_secs(31 * 86_400);

/// The longest pause between checks without a monthly cap, and with one.
const PAUSE_MAX: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(900));

/// A check that began longer ago than this covers no records.
const CHECK_AGE_MAX: Duration = Duration::from_secs(5);

/// A read of this size is part of a backlog, so the next read does not wait.
pub const BACKLOG_READ_BYTES: usize = 32 << 10;

/// The offset after the last record in these batches.
#[must_use]
pub fn end_of(pieces: &[impl AsRef<[u8]>]) -> i64 {
    let mut end = 0;
    mirror_state::schemas::visit(pieces, |record| end = record.offset + 1);
    end
}

/// The checks of one mirror on one shard.
#[derive(Debug)]
pub struct Checks {
    /// Bytes that checks may spend. Below zero, partitions wait.
    allowance: i64,
    /// The time up to which the allowance has been earned.
    earned_until: Option<Duration>,
    time_per_byte: Duration,
    pause_max: Duration,
    /// When the last successful check began.
    last_start: Duration,
    /// The same for each pair of a local id and the centre's, for [`CHECK_AGE_MAX`].
    starts: BTreeMap<(i32, i32), Duration>,
}

impl Checks {
    /// A link with a monthly cap starts without an allowance, so that restarts earn nothing.
    #[must_use]
    pub fn new(month_bytes_max: Option<u64>) -> Self {
        let (allowance, time_per_byte, pause_max) = match month_bytes_max {
            None => (ALLOWANCE_BYTES_MAX, UNCAPPED_TIME_PER_BYTE, PAUSE_MAX.0),
            Some(cap) => {
                let bytes = cap.div_euclid(BYTES_PER_ALLOWANCE_BYTE).max(1);
                (0, MONTH / bytes.try_into().unwrap_or(u32::MAX), PAUSE_MAX.1)
            }
        };
        Self {
            allowance,
            earned_until: None,
            time_per_byte,
            pause_max,
            last_start: Duration::ZERO,
            starts: BTreeMap::new(),
        }
    }

    /// Counts bytes of records that cross the link.
    pub fn earn(&mut self, record_bytes: usize) {
        self.add((record_bytes as u64).div_euclid(BYTES_PER_ALLOWANCE_BYTE));
    }

    fn add(&mut self, bytes: u64) {
        self.allowance = (self.allowance.saturating_add_unsigned(bytes)).min(ALLOWANCE_BYTES_MAX);
    }

    /// Records a successful check of a mapping, which began at `start` and cost `bytes`.
    pub fn confirm(&mut self, start: Duration, ids: (i32, i32), bytes: u64) {
        let elapsed = start.saturating_sub(self.earned_until.unwrap_or(start));
        let earned = elapsed.as_nanos().div_euclid(self.time_per_byte.as_nanos());
        self.add(earned.try_into().unwrap_or(u64::MAX));
        // The debt is bounded, so that a burst does not delay records long after its end.
        self.allowance = (self.allowance.saturating_sub_unsigned(bytes)).max(-ALLOWANCE_BYTES_MAX);
        (self.earned_until, self.last_start) = (Some(start), start);
        (self.starts).retain(|_, earlier| start < *earlier + CHECK_AGE_MAX);
        self.starts.insert(ids, start);
    }

    /// Whether a check of a mapping covers the records that were committed before `committed_by`.
    #[must_use]
    pub fn covers(&self, now: Duration, ids: (i32, i32), committed_by: Duration) -> bool {
        (self.starts.get(&ids))
            .is_some_and(|start| *start > committed_by && now < *start + CHECK_AGE_MAX)
    }

    /// The time until which a partition with few records waits for its next check.
    #[must_use]
    pub fn paused_until(&self) -> Duration {
        let debt = u32::try_from(-self.allowance).unwrap_or(0);
        self.last_start + self.time_per_byte.saturating_mul(debt).min(self.pause_max)
    }
}

#[cfg(test)]
mod tests {
    use super::{Checks, Duration};

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_check_covers_earlier_records_of_its_mapping_for_a_short_time() {
        let mut checks = Checks::new(None);
        checks.confirm(seconds(10), (7, 1), 600);
        assert!(checks.covers(seconds(11), (7, 1), seconds(9)));
        assert!(!checks.covers(seconds(11), (7, 1), seconds(10)));
        assert!(!checks.covers(seconds(11), (8, 1), seconds(9)));
        assert!(!checks.covers(seconds(60), (7, 1), seconds(9)));
    }

    #[test]
    fn steady_readings_spend_a_share_of_the_cap_or_wait_five_seconds_at_most() {
        let checks_in_a_day = |cap| {
            let mut checks = Checks::new(cap);
            let is_checked = |second: &u64| {
                let is_due = seconds(*second) >= checks.paused_until();
                if is_due {
                    checks.confirm(seconds(*second), (7, 1), 1000);
                }
                is_due
            };
            (0..86_400).filter(is_checked).count()
        };
        assert!((990..=1010).contains(&checks_in_a_day(Some(31 * 32 * 1_000_000))));
        assert_eq!(checks_in_a_day(Some(1)), 96);
        assert!((17_280..17_600).contains(&checks_in_a_day(None)));
    }
}
