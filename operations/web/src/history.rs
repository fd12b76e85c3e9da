//! The last hour and the last day of a node, in two rings of fixed size.
//!
//! Times are seconds of a monotonic clock, so setting the wall clock changes nothing.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::{DAY_POINT_SECONDS, DAY_POINTS, HOUR_POINTS, WARM_UP_SECONDS};

const _: () = assert!((HOUR_POINTS + DAY_POINTS + 2) * size_of::<Point>() <= 100_000);

/// The state of the links of all mirrors, in rising order of trouble.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Link {
    /// There is no mirror.
    #[default]
    Absent,
    /// Up, or nothing to send.
    Up,
    /// Paused, or waiting for a time window or the next month.
    Held,
    /// The centre is not reached.
    Down,
}

/// Totals since the start, or their increase during a [`Point`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Records from clients.
    pub records: u64,
    /// Their size as stored.
    pub record_bytes: u64,
    /// Bytes written to the data directory.
    pub written_bytes: u64,
    /// Flushes of the journal.
    pub flushes: u64,
    /// Their total time.
    pub flush_microseconds: u64,
    /// Records that were deleted before a mirror sent them, or that the centre lost.
    pub lost_records: u64,
}

/// Values at one moment, or the highest during a [`Point`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Records that the centre does not have.
    pub lag_records: u64,
    /// The worst link.
    pub link: Link,
    /// Resident memory.
    pub memory_bytes: u64,
    /// The size of all logs.
    pub disk_bytes: u64,
}

/// One interval.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Point {
    /// When it ended.
    pub end: f64,
    /// Its length.
    pub seconds: f64,
    /// What happened during it.
    pub counters: Counters,
    /// The values during it.
    pub gauges: Gauges,
}

/// What a node takes in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Intake {
    /// During the last sample.
    pub records_per_second: f64,
    /// The average of up to a day.
    pub bytes_per_second: f64,
    /// Whether a mirror has lost records in that time.
    pub has_losses: bool,
}

/// What one interval of a node adds to the plots of all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Share {
    /// Seconds from its start to the node's last sample.
    age: f64,
    records_per_second: f64,
    lag_records: u64,
    link: Link,
}

/// The two rings.
#[derive(Clone, Debug, Default)]
pub struct History {
    last: Option<(f64, Counters)>,
    /// The end of the first minute, and the bytes written until then.
    warmed_up: Option<(f64, u64)>,
    hour: VecDeque<Point>,
    /// The newest point grows until it covers [`DAY_POINT_SECONDS`].
    day: VecDeque<Point>,
}

impl Link {
    /// From the `link` of a mirror's status.
    #[must_use]
    pub fn of(state: &str) -> Self {
        match state {
            "up" | "idle" => Self::Up,
            "paused" | "waiting" => Self::Held,
            _ => Self::Down,
        }
    }
}

impl Counters {
    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            records: with(self.records, other.records),
            record_bytes: with(self.record_bytes, other.record_bytes),
            written_bytes: with(self.written_bytes, other.written_bytes),
            flushes: with(self.flushes, other.flushes),
            flush_microseconds: with(self.flush_microseconds, other.flush_microseconds),
            lost_records: with(self.lost_records, other.lost_records),
        }
    }
}

impl Point {
    /// An outage stays visible, however short it was.
    fn merge(self, later: Self) -> Self {
        let (one, other) = (self.gauges, later.gauges);
        Self {
            end: later.end,
            seconds: self.seconds + later.seconds,
            counters: self.counters.combine(later.counters, u64::saturating_add),
            gauges: Gauges {
                lag_records: one.lag_records.max(other.lag_records),
                link: one.link.max(other.link),
                memory_bytes: one.memory_bytes.max(other.memory_bytes),
                disk_bytes: one.disk_bytes.max(other.disk_bytes),
            },
        }
    }

    /// A count of this interval per second.
    #[must_use]
    pub fn rate(&self, count: u64) -> f64 {
        count as f64 / self.seconds.max(f64::EPSILON)
    }
}

impl Share {
    /// The sum of the nodes' shares `age` seconds before their last samples: the records per
    /// second, the lag and the worst link.
    pub(crate) fn total(nodes: &[Vec<Self>], age: f64) -> (f64, u64, Link) {
        let shares = nodes
            .iter()
            .filter_map(|all| all.get(all.partition_point(|one| one.age > age).checked_sub(1)?));
        shares.fold((0.0, 0, Link::Absent), |(rate, lag, link), one| {
            (
                rate + one.records_per_second,
                lag + one.lag_records,
                link.max(one.link),
            )
        })
    }
}

impl History {
    /// Takes a sample. The first one only sets the base of the counters.
    pub fn handle_sample(&mut self, now: Duration, totals: Counters, gauges: Gauges) {
        let end = now.as_secs_f64();
        let Some((start, before)) = self.last.replace((end, totals)) else {
            self.hour.reserve_exact(HOUR_POINTS);
            return self.day.reserve_exact(DAY_POINTS);
        };
        let mut point = Point {
            end,
            seconds: end - start,
            counters: totals.combine(before, u64::saturating_sub),
            gauges,
        };
        if self.hour.is_empty() {
            // The mirrors have just loaded their stored count.
            point.counters.lost_records = 0;
        }
        if end >= WARM_UP_SECONDS {
            self.warmed_up.get_or_insert((end, totals.written_bytes));
        }
        push(&mut self.hour, point, HOUR_POINTS);
        match self.day.back_mut() {
            Some(open) if open.seconds < DAY_POINT_SECONDS => *open = open.merge(point),
            Some(_) | None => push(&mut self.day, point, DAY_POINTS),
        }
    }

    /// Whether the last sample saw no record arrive and none wait for the centre.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let last = self.hour.back();
        last.is_some_and(|one| one.counters.records == 0 && one.gauges.lag_records == 0)
    }

    /// The points of the last hour or day, the oldest first.
    #[must_use]
    pub fn points(&self, is_day: bool) -> Vec<Point> {
        let (ring, seconds) = match is_day {
            true => (&self.day, 86_400.0),
            false => (&self.hour, 3600.0),
        };
        let start = self.last.map_or(0.0, |(end, _)| end - seconds);
        ring.iter().filter(|one| one.end > start).copied().collect()
    }

    /// This node's part of the plots of all nodes, the oldest first.
    #[must_use]
    pub fn shares(&self, is_day: bool) -> Vec<Share> {
        let now = self.last.map_or(0.0, |(end, _)| end);
        let share = |one: &Point| Share {
            age: now - one.end + one.seconds,
            records_per_second: one.rate(one.counters.records),
            lag_records: one.gauges.lag_records,
            link: one.gauges.link,
        };
        self.points(is_day).iter().map(share).collect()
    }

    /// The last day as one point.
    #[must_use]
    pub fn total(&self) -> Option<Point> {
        self.points(true).into_iter().reduce(Point::merge)
    }

    /// Bytes written per second, and the seconds that this is the average of: up to a day, without
    /// the first minute.
    #[must_use]
    pub fn write_rate(&self) -> Option<(f64, f64)> {
        let ((start, before), (end, totals), day) = (self.warmed_up?, self.last?, self.total()?);
        let (bytes, seconds) = match end - start < day.seconds {
            true => (totals.written_bytes.saturating_sub(before), end - start),
            false => (day.counters.written_bytes, day.seconds),
        };
        (seconds > 0.0).then(|| (bytes as f64 / seconds, seconds))
    }

    /// The rates at which records arrive.
    #[must_use]
    pub fn intake(&self) -> Intake {
        let (last, total) = (self.hour.back(), self.total());
        Intake {
            records_per_second: last.map_or(0.0, |one| one.rate(one.counters.records)),
            bytes_per_second: total.map_or(0.0, |one| one.rate(one.counters.record_bytes)),
            has_losses: total.is_some_and(|one| one.counters.lost_records > 0),
        }
    }
}

fn push(ring: &mut VecDeque<Point>, point: Point, capacity: usize) {
    if ring.len() == capacity {
        ring.pop_front();
    }
    ring.push_back(point);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Counters, DAY_POINTS, Gauges, HOUR_POINTS, History, Link, Share};

    fn run(step: u64, seconds: u64, outage_at: u64) -> History {
        let mut history = History::default();
        for now in (0..=seconds).step_by(usize::try_from(step).unwrap()) {
            let totals = Counters {
                records: 1000 + 3 * now,
                record_bytes: 50 * now,
                written_bytes: 7 * now + now.min(20) * 1_000_000,
                ..Counters::default()
            };
            let link = if now == outage_at {
                Link::Down
            } else {
                Link::Up
            };
            history.handle_sample(
                Duration::from_secs(now),
                totals,
                Gauges {
                    link,
                    ..Gauges::default()
                },
            );
        }
        history
    }

    #[test]
    fn a_week_takes_no_more_memory_than_a_day() {
        let history = run(10, 7 * 86_400, 0);
        assert_eq!(
            (history.hour.capacity(), history.day.capacity()),
            (HOUR_POINTS, DAY_POINTS)
        );
        assert_eq!(history.total().unwrap().counters.records, 3 * 86_400);
        assert!((history.intake().records_per_second - 3.0).abs() < 1e-9);
        assert!((history.intake().bytes_per_second - 50.0).abs() < 1e-9);
    }

    #[test]
    fn one_sample_of_an_outage_shows_in_the_day() {
        let history = run(10, 86_400, 40_000);
        let outages = |is_day| {
            history
                .points(is_day)
                .iter()
                .filter(|one| one.gauges.link == Link::Down)
                .count()
        };
        assert_eq!((outages(true), outages(false)), (1, 0));
    }

    #[test]
    fn the_allocation_of_the_journal_is_not_taken_for_wear() {
        let rates = [60, 600, 200_000].map(|seconds| run(10, seconds, 0).write_rate());
        assert_eq!(
            rates.map(|rate| rate.map(|(bytes, _)| bytes)),
            [None, Some(7.0), Some(7.0)]
        );
    }

    #[test]
    fn the_shares_of_nodes_add_up_where_they_overlap() {
        let nodes = [run(10, 600, 0), run(60, 120, 60)].map(|one| one.shares(false));
        let totals = [5.0, 100.0, 300.0].map(|age| Share::total(&nodes, age));
        assert_eq!(
            totals,
            [(6.0, 0, Link::Up), (6.0, 0, Link::Down), (3.0, 0, Link::Up)]
        );
    }

    #[test]
    fn rare_samples_do_not_stretch_the_hour() {
        assert_eq!(run(60, 86_400, 0).points(false).len(), 60);
    }
}
