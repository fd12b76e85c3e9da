//! The timestamps of a lane that its centre refuses. Only their own records lose their time.
//!
//! The centre names the records (KIP-467). If it does not, the batch is halved until one is left.
//! Nothing is stored: after a restart, one more refusal brings it back.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_lite::limits::RECORD_ERRORS_MAX;
use kafka_lite::record_batch::{BatchView, DecompressLimits};

use crate::limits::{FUTURE_MAX_MS, REFUSED_TIMES_MEMORY, UNNAMED_REFUSALS_MAX};
use crate::time::Now;

/// Kafka's timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

/// What refusals have shown about the centre's limits. These may change, so it expires.
#[derive(Clone, Debug, Default)]
struct Limits {
    /// The lowest age that was refused.
    age_ms: Option<i64>,
    /// The lowest distance into the future that was refused.
    lead_ms: Option<i64>,
    /// The gateway's present time is no use as a replacement.
    omits: bool,
    until: Duration,
}

/// A batch that the centre has refused with `INVALID_TIMESTAMP`.
#[derive(Clone, Copy, Debug)]
pub struct RefusedBatch<'a> {
    /// Those of its records, in order.
    pub timestamps: &'a [i64],
    /// The present time when it was built, if the clock was set.
    pub built_ms: Option<i64>,
    /// The gateway's corrected time is known to be that of the centre.
    pub is_clock_confirmed: bool,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct RefusedTimes {
    /// The indexes of the records that the last response has named.
    named: Vec<i32>,
    /// Refused since the last acknowledgement.
    timestamps: BTreeSet<i64>,
    limits: Limits,
    /// Records in a row that were found by halving.
    unnamed_count: u32,
}

impl RefusedTimes {
    /// Notes the indexes of the records that a response has named.
    pub fn set_named(&mut self, indexes: Vec<i32>) {
        self.named = indexes;
    }

    /// Returns how many records of the batch to send again. `None` if it must be halved first, or
    /// if a record is refused even without a timestamp.
    pub fn handle_refusal(&mut self, now: &Now, batch: RefusedBatch<'_>) -> Option<usize> {
        let mut count = batch.timestamps.len();
        let named = std::mem::take(&mut self.named).into_iter();
        let mut indexes = Vec::from_iter(named.filter_map(|index| usize::try_from(index).ok()));
        indexes.retain(|index| *index < count);
        // Up to 0.4.0, a Sluice centre names the last record, whichever is too far ahead.
        if matches!(indexes[..], [only] if only + 1 == count) {
            indexes.clear();
        }
        let is_certain = !indexes.is_empty() || count == 1;
        if indexes.len() == RECORD_ERRORS_MAX {
            // A Sluice centre names no more, so nothing is known about the rest.
            count = indexes.iter().max()? + 1;
        } else if indexes.is_empty() && (count == 1 || self.unnamed_count >= UNNAMED_REFUSALS_MAX) {
            self.unnamed_count = self.unnamed_count.saturating_add(1);
            indexes.extend(0..count);
        }
        self.expire(now);
        self.limits.until = now.monotonic + REFUSED_TIMES_MEMORY;
        self.limits.omits |= now.is_disputed;
        let mut is_replaceable = false;
        for timestamp in indexes
            .iter()
            .filter_map(|index| batch.timestamps.get(*index).copied())
        {
            if timestamp == NO_TIMESTAMP {
                continue;
            }
            is_replaceable = true;
            self.timestamps.insert(timestamp);
            if batch.built_ms == Some(timestamp) {
                // A batch that has waited through an outage says nothing about the present.
                self.limits.omits |= now.wall_ms.saturating_sub(timestamp) <= FUTURE_MAX_MS;
            } else if is_certain && batch.is_clock_confirmed {
                self.limits.narrow(timestamp.saturating_sub(now.wall_ms));
            }
        }
        is_replaceable.then_some(count)
    }

    /// The centre has stored a batch.
    pub fn handle_acknowledged(&mut self) {
        if self.timestamps.is_empty() {
            self.unnamed_count = 0;
        }
        self.timestamps.clear();
    }

    /// Forgets limits that no recent refusal has shown; to be called before a batch is built.
    pub fn expire(&mut self, now: &Now) {
        if now.monotonic >= self.limits.until && self.timestamps.is_empty() {
            self.limits = Limits::default();
        }
    }

    /// The clock was corrected, so the centre may accept its time again.
    pub fn handle_corrected(&mut self) {
        self.limits = Limits::default();
    }

    /// What a record gets instead of this timestamp, if the centre refuses it.
    pub fn replacement(&self, timestamp: i64, built_ms: Option<i64>) -> Option<i64> {
        let is_refused = self.timestamps.contains(&timestamp)
            || built_ms
                .is_some_and(|built_ms| self.limits.excludes(timestamp.saturating_sub(built_ms)));
        let replacement = built_ms
            .filter(|_| !self.limits.omits)
            .unwrap_or(NO_TIMESTAMP);
        (is_refused && timestamp != NO_TIMESTAMP).then_some(replacement)
    }
}

impl Limits {
    fn narrow(&mut self, ahead_ms: i64) {
        let limit = if ahead_ms > 0 {
            &mut self.lead_ms
        } else {
            &mut self.age_ms
        };
        let distance_ms = ahead_ms.saturating_abs();
        // Closer to the present, it is not certain on which side of the centre's clock a time is.
        if distance_ms > FUTURE_MAX_MS {
            *limit = Some(limit.map_or(distance_ms, |known_ms| known_ms.min(distance_ms)));
        }
    }

    fn excludes(&self, ahead_ms: i64) -> bool {
        let limit = if ahead_ms > 0 {
            self.lead_ms
        } else {
            self.age_ms
        };
        limit.is_some_and(|limit_ms| ahead_ms.saturating_abs() >= limit_ms)
            || self.omits && ahead_ms == 0
    }
}

/// The timestamps of a batch that the mirror has built.
pub fn timestamps_of(batch: &[u8]) -> Option<Vec<i64>> {
    let view = BatchView::new(batch).ok()?;
    let mut scratch = Vec::new();
    let records = view
        .records(&DecompressLimits::default(), &mut scratch)
        .ok()?;
    records.map(|record| Some(record.ok()?.timestamp)).collect()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::{Now, RECORD_ERRORS_MAX, RefusedBatch, RefusedTimes};

    const NOW: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// What a centre stores that names at most `named_max` records, and how often it has refused.
    fn forward(source: &[i64], accepted: Range<i64>, named_max: usize) -> (Vec<i64>, usize) {
        let now = Now {
            wall_ms: NOW,
            ..Now::default()
        };
        let mut refused = RefusedTimes::default();
        let mut stored = Vec::new();
        let mut count = usize::MAX;
        let mut refusals = 0;
        while stored.len() < source.len() {
            let waiting = source[stored.len()..].iter().take(count);
            let sent = Vec::from_iter(
                waiting.map(|time| refused.replacement(*time, Some(NOW)).unwrap_or(*time)),
            );
            let invalid = (0..)
                .zip(&sent)
                .filter(|(_, time)| **time != -1 && !accepted.contains(time));
            let mut invalid = Vec::from_iter(invalid.map(|(index, _)| index));
            if invalid.is_empty() {
                stored.extend(sent);
                refused.handle_acknowledged();
                count = usize::MAX;
                continue;
            }
            refusals += 1;
            invalid.truncate(named_max);
            refused.set_named(invalid);
            let batch = RefusedBatch {
                timestamps: &sent,
                built_ms: Some(NOW),
                is_clock_confirmed: accepted.contains(&NOW),
            };
            count = refused
                .handle_refusal(&now, batch)
                .unwrap_or(sent.len() >> 1);
        }
        (stored, refusals)
    }

    #[test]
    fn only_refused_records_lose_their_time() {
        let hours = [-30, -2, 3, -23, -25, -4].into_iter().cycle();
        let source = Vec::from_iter(
            (1..600)
                .zip(hours)
                .map(|(index, hours)| NOW + hours * HOUR + index),
        );
        for named_max in [0, 1, RECORD_ERRORS_MAX, usize::MAX] {
            // The second centre refuses the gateway's present time too.
            for (end_ms, replacement) in [(NOW + HOUR, NOW), (NOW - 3 * HOUR, -1)] {
                let accepted = NOW - 24 * HOUR..end_ms;
                let expected = source.iter().map(|time| {
                    if accepted.contains(time) {
                        *time
                    } else {
                        replacement
                    }
                });
                assert_eq!(
                    forward(&source, accepted.clone(), named_max).0,
                    Vec::from_iter(expected)
                );
            }
        }
    }

    #[test]
    fn the_last_record_is_not_blamed_for_another() {
        let mut refused = RefusedTimes::default();
        refused.set_named(vec![1]);
        let batch = RefusedBatch {
            timestamps: &[NOW + 3 * HOUR, NOW - HOUR],
            built_ms: Some(NOW),
            is_clock_confirmed: true,
        };
        assert_eq!(refused.handle_refusal(&Now::default(), batch), None);
        assert_eq!(refused.replacement(NOW - HOUR, Some(NOW)), None);
    }

    #[test]
    fn a_long_run_that_the_centre_does_not_name_is_not_sent_record_by_record() {
        let source = Vec::from_iter((0..5000).map(|index| NOW - 30 * HOUR + index));
        let (stored, refusals) = forward(&source, NOW - HOUR..NOW + HOUR, 0);
        assert_eq!(stored, [NOW].repeat(5000));
        assert!(refusals < 2000, "{refusals} refusals");
    }
}
