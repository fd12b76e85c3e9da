//! Decides whether records that the centre has deleted were expired on their arrival.
//!
//! Invariants        1. records that were younger than the centre's retention when they arrived are
//!                      no loss, whenever and however the centre deletes them.
//!                   2. without the true time, a deletion that the retention explains is no loss.

use std::ops::Range;
use std::time::Duration;

use kafka_lite::api::describe_configs::DescribeConfigsResult;

/// The configs that [`Retention::of`] reads.
pub const RETENTION_CONFIGS: [&str; 2] = ["retention.ms", "retention.bytes"];

/// A deletion this soon counts as one on arrival. Kafka applies retention every five minutes.
const PROMPT_DELETION: Duration = Duration::from_secs(15 * 60);

/// Younger records are never expired on arrival: such a delay is normal.
const FRESH_MS: i64 = 60_000;

/// Few centres have a shorter retention, so younger records cause no request.
pub const OLD_MS: i64 = 3_600_000;

/// Kafka's default, which is assumed for a topic that the centre does not describe.
const DEFAULT_RETENTION_MS: i64 = 7 * 86_400_000;

/// The centre has applied its retention to records that it has had for this long.
const SURVIVAL_TIME: Duration = Duration::from_mins(8);

/// Arrivals that have survived are forgotten after this time.
const ARRIVAL_LIFETIME: Duration = Duration::from_secs(86_400);

/// Arrivals that one lane keeps apart; further ones are merged.
const ARRIVALS_MAX: usize = 8;

/// The retention of a topic at the centre.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// The centre does not describe the topic.
    #[default]
    Unknown,
    /// Records do not expire by time.
    Unlimited,
    /// They expire after this many milliseconds, and perhaps earlier by size.
    Limited {
        /// `retention.ms`.
        time_ms: i64,
        /// `retention.bytes` is set.
        is_by_size: bool,
    },
}

impl Retention {
    /// Reads what the centre has described of a topic.
    pub fn of(result: &DescribeConfigsResult<'_>) -> Self {
        let [time_ms, bytes] = RETENTION_CONFIGS.map(|name| {
            let config = result.configs.iter().find(|config| config.name == name)?;
            config.value.as_deref()?.parse::<i64>().ok()
        });
        match time_ms {
            None => Self::Unknown,
            Some(..0) => Self::Unlimited,
            Some(time_ms) => Self::Limited {
                time_ms,
                is_by_size: bytes.is_some_and(|bytes| bytes >= 0),
            },
        }
    }
}

/// The best known time at the centre.
#[derive(Clone, Copy, Debug)]
pub struct CentreTime {
    /// When it was that time.
    pub monotonic: Duration,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
    /// The centre or a time service has confirmed it.
    pub is_confirmed: bool,
}

/// Records that the centre has acknowledged. Of several batches, all fields but `source_offsets`
/// describe the one that was oldest when it arrived, so that its deletion counts for all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// Their offsets at the gateway.
    pub source_offsets: Range<i64>,
    /// The offset of the last record at the centre.
    pub target_offset: i64,
    /// The largest timestamp as it was sent.
    pub max_timestamp: i64,
    /// In monotonic time.
    pub acknowledged_at: Duration,
    /// The centre still had them after it had applied its retention.
    pub has_survived: bool,
}

impl Arrival {
    /// Records that were [overdue](Self::is_overdue) before a restart. Their age is not stored.
    pub fn resumed(now: Duration, source_offsets: Range<i64>, target_offset: i64) -> Self {
        Self {
            source_offsets,
            target_offset,
            max_timestamp: i64::MIN,
            acknowledged_at: now,
            has_survived: false,
        }
    }

    /// Whether the centre is expected to delete the records when it next applies its retention.
    pub fn is_overdue(&self, now: CentreTime, retention: Retention) -> bool {
        let time_ms = match retention {
            Retention::Unlimited => return false,
            Retention::Unknown => DEFAULT_RETENTION_MS,
            Retention::Limited { time_ms, .. } => time_ms.max(OLD_MS),
        };
        !self.has_survived && self.age_ms(now) > time_ms
    }

    /// The age of the youngest record when the last one arrived.
    pub fn age_ms(&self, now: CentreTime) -> i64 {
        let since = now.monotonic.saturating_sub(self.acknowledged_at);
        let since_ms = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
        (now.wall_ms.saturating_sub(since_ms)).saturating_sub(self.max_timestamp)
    }

    /// Whether it is an expiry on arrival if the centre has deleted the records by now.
    pub fn is_expired(&self, now: CentreTime, retention: Retention) -> bool {
        let since = now.monotonic.saturating_sub(self.acknowledged_at);
        let is_prompt = since <= PROMPT_DELETION;
        match retention {
            _ if self.is_overdue(now, retention) => true,
            Retention::Unlimited => false,
            Retention::Unknown => is_prompt && (!now.is_confirmed || self.age_ms(now) > OLD_MS),
            Retention::Limited { time_ms, .. } if self.age_ms(now) > time_ms.max(FRESH_MS) => true,
            Retention::Limited {
                time_ms,
                is_by_size,
            } => {
                let is_early = since * 2 < Duration::from_millis(time_ms.unsigned_abs());
                !now.is_confirmed && !is_by_size && is_prompt && is_early && time_ms > FRESH_MS
            }
        }
    }

    /// Orders arrivals by [`Self::age_ms`], whatever the time is.
    fn age_rank(&self) -> i128 {
        self.acknowledged_at.as_millis().cast_signed() - i128::from(self.max_timestamp)
    }

    /// Whether no retention could make [`Self::is_expired`] true.
    pub fn is_harmless(&self, now: CentreTime) -> bool {
        self.age_ms(now) <= FRESH_MS && !self.is_expired(now, Retention::Unknown)
    }
}

/// The recent arrivals of one lane, oldest first.
#[derive(Debug, Default)]
pub struct Arrivals(pub Vec<Arrival>);

impl Arrivals {
    /// Adds the newest arrival.
    pub fn push(&mut self, new: Arrival) {
        // A centre that has lost its end assigns those offsets again.
        self.0.retain(|old| {
            let is_recent = old.acknowledged_at + ARRIVAL_LIFETIME > new.acknowledged_at;
            old.target_offset < new.target_offset && (is_recent || !old.has_survived)
        });
        if self.0.len() >= ARRIVALS_MAX {
            self.merge_closest();
        }
        self.0.push(new);
    }

    /// The centre has reported the start of its log.
    pub fn handle_log_start(&mut self, now: Duration, offset: i64) {
        for arrival in &mut self.0 {
            arrival.has_survived |=
                arrival.target_offset >= offset && arrival.acknowledged_at + SURVIVAL_TIME <= now;
        }
    }

    /// Merges the neighbours that expire most nearly together, or else drops the oldest arrival.
    fn merge_closest(&mut self) {
        let pairs = self.0.iter().zip(self.0.iter().skip(1)).zip(0..);
        let closest = pairs
            .filter(|((first, next), _)| first.source_offsets.end == next.source_offsets.start)
            .min_by_key(|((first, next), _)| first.max_timestamp.abs_diff(next.max_timestamp));
        let index: Option<usize> = closest.map(|(_, index)| index);
        let removed = self.0.remove(index.unwrap_or(0));
        if let Some(next) = index.and_then(|index| self.0.get_mut(index)) {
            let source_offsets = removed.source_offsets.start..next.source_offsets.end;
            if removed.age_rank() > next.age_rank() {
                *next = removed;
            }
            next.source_offsets = source_offsets;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Arrival, Arrivals, CentreTime, Duration, Retention};

    const NOW: i64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    fn arrival(offset: i64, age_ms: i64) -> Arrival {
        Arrival {
            source_offsets: offset..offset + 1,
            target_offset: offset,
            max_timestamp: NOW - age_ms,
            acknowledged_at: Duration::ZERO,
            has_survived: false,
        }
    }

    #[test]
    fn only_a_deletion_on_arrival_is_a_loss() {
        let limited = |time_ms, is_by_size| Retention::Limited {
            time_ms,
            is_by_size,
        };
        let week = limited(7 * DAY, false);
        // Age by the best known time, whether that is confirmed, seconds until the deletion.
        for (age_ms, is_confirmed, seconds, retention, is_loss) in [
            (10 * DAY, true, 300, week, true),
            (6 * DAY, true, 300, week, false),
            (0, true, 5, week, false),
            (0, false, 300, week, true),
            (0, false, 7200, week, false),
            (0, false, 5, limited(7 * DAY, true), false),
            (0, false, 301, limited(300_000, false), false),
            (3000, true, 1, limited(1000, false), false),
            (10 * DAY, false, 5, Retention::Unlimited, false),
            (0, false, 300, Retention::Unknown, true),
            (0, false, 3600, Retention::Unknown, false),
            (0, true, 300, Retention::Unknown, false),
            (2 * DAY, true, 300, Retention::Unknown, true),
            (2 * DAY, true, 86_400 * 6, Retention::Unknown, false),
            (10 * DAY, true, 86_400 * 6, Retention::Unknown, true),
        ] {
            let now = CentreTime {
                monotonic: Duration::from_secs(seconds),
                wall_ms: NOW + i64::try_from(seconds).unwrap() * 1000,
                is_confirmed,
            };
            let arrival = arrival(0, age_ms);
            let row = format!("{age_ms} {is_confirmed} {seconds} {retention:?}");
            assert_eq!(arrival.is_expired(now, retention), is_loss, "{row}");
            assert!(!(is_loss && arrival.is_harmless(now)), "{row}");
        }
    }

    #[test]
    fn merged_arrivals_keep_every_offset_and_separate_old_records_from_new_ones() {
        let mut arrivals = Arrivals::default();
        for offset in 0..1000 {
            arrivals.push(arrival(offset, i64::from(offset < 600) * 10 * DAY - offset));
        }
        let count = |is_old: bool| -> i64 {
            let all = arrivals.0.iter();
            all.filter(|arrival| (arrival.max_timestamp < NOW) == is_old)
                .map(|arrival| arrival.source_offsets.end - arrival.source_offsets.start)
                .sum()
        };
        assert_eq!((count(true), count(false), arrivals.0.len()), (600, 400, 8));
    }

    #[test]
    fn a_range_that_is_deleted_in_part_counts_whole() {
        let week = Retention::Limited {
            time_ms: 7 * DAY,
            is_by_size: false,
        };
        let now = CentreTime {
            monotonic: Duration::from_secs(300),
            wall_ms: NOW + 300_000,
            is_confirmed: true,
        };
        // An hourly batch during an outage of so many hours.
        for hours in [100, 170, 240, 504] {
            let mut arrivals = Arrivals::default();
            for offset in 0..hours {
                arrivals.push(arrival(offset, (hours - offset) * 3_600_000));
            }
            let log_start = (hours - 7 * 24).max(0);
            let mut noticed = arrivals.0.clone();
            noticed.retain(|range| range.target_offset < log_start && range.is_expired(now, week));
            let is_noticed = |offset| noticed.iter().any(|it| it.source_offsets.contains(&offset));
            assert!((0..log_start).all(is_noticed), "{hours}");
            assert!(
                noticed.iter().all(|it| it.source_offsets.start < log_start),
                "{hours}"
            );
        }
    }
}
