//! The values of a field over time, thinned to a bounded number of points.
//!
//! The time axis is cut into buckets. Each keeps its lowest and its highest value with their times,
//! so no peak is lost, and the order in which records are added does not matter.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kafka_lite::order::StableSort;

use crate::display::show;
use crate::limits::{PLOT_BUCKETS, PLOTTED_KEYS_MAX};
use crate::search::Row;

/// A line is interrupted where two buckets are this many times as far apart as usual.
const GAP_FACTOR: i64 = 5;

/// A time in ms, and a value.
pub(crate) type Point = (i64, f64);

#[derive(Clone, Copy, Debug)]
struct Bucket {
    lowest: Point,
    highest: Point,
    count: u64,
}

type Buckets = BTreeMap<i64, Bucket>;

/// Which keys have lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keys {
    /// Each key has its own.
    Separate,
    /// There are too many, so all share one line.
    Merged,
    /// A key equals the searched text, so those that only contain it are left out.
    Exact,
}

/// The lines of one plot.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    bucket_ms: i64,
    searched_key: Option<String>,
    keys: Keys,
    lines: BTreeMap<String, Buckets>,
    /// The number of all records in each bucket, also of those that no line has.
    record_counts: BTreeMap<i64, u64>,
}

/// One line as it is drawn.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) name: String,
    /// Its parts between gaps, each in the order of time.
    pub(crate) segments: Vec<Vec<Point>>,
    pub(crate) record_count: u64,
}

fn merge(buckets: &mut Buckets, index: i64, added: Bucket) {
    let bucket = buckets.entry(index).or_insert(Bucket { count: 0, ..added });
    bucket.count += added.count;
    if added.lowest.1 < bucket.lowest.1 {
        bucket.lowest = added.lowest;
    }
    if added.highest.1 > bucket.highest.1 {
        bucket.highest = added.highest;
    }
}

impl Series {
    /// An empty series for a time axis of this length. The caller bounds the times that it adds.
    pub(crate) fn new(span_ms: i64, searched_key: Option<String>) -> Self {
        Self {
            bucket_ms: span_ms
                .saturating_add(PLOT_BUCKETS)
                .div_euclid(PLOT_BUCKETS),
            searched_key,
            keys: Keys::Separate,
            lines: BTreeMap::new(),
            record_counts: BTreeMap::new(),
        }
    }

    /// Adds the number of a record, or counts the record as skipped.
    pub(crate) fn add(&mut self, row: &Row) {
        let index = row.time_ms.div_euclid(self.bucket_ms);
        *self.record_counts.entry(index).or_default() += 1;
        let (Some(number), Some(name)) = (row.number, self.line_name(row)) else {
            return;
        };
        // No difference of two such numbers overflows.
        let point = (row.time_ms, number.clamp(-1e300, 1e300));
        let added = Bucket {
            lowest: point,
            highest: point,
            count: 1,
        };
        merge(self.lines.entry(name).or_default(), index, added);
        if self.lines.len() > PLOTTED_KEYS_MAX {
            let mut all = Buckets::new();
            for (index, bucket) in std::mem::take(&mut self.lines).into_values().flatten() {
                merge(&mut all, index, bucket);
            }
            self.keys = Keys::Merged;
            self.lines.insert(merged_name(), all);
        }
    }

    fn line_name(&mut self, row: &Row) -> Option<String> {
        let both = row.key.as_ref().zip(self.searched_key.as_ref());
        let is_exact = both.is_some_and(|(key, searched)| key.bytes == searched.as_bytes());
        if is_exact && self.keys != Keys::Exact {
            self.keys = Keys::Exact;
            self.lines.clear();
        }
        match (self.keys, &row.key) {
            (Keys::Exact, _) if !is_exact => None,
            (Keys::Merged, _) => Some(merged_name()),
            (Keys::Separate | Keys::Exact, Some(key)) => Some(show(key, "")),
            (Keys::Separate | Keys::Exact, None) => Some("no key".to_owned()),
        }
    }

    /// Forgets the buckets that end before this time.
    pub(crate) fn drop_before(&mut self, time_ms: i64) {
        let first = time_ms.div_euclid(self.bucket_ms);
        self.record_counts = self.record_counts.split_off(&first);
        self.lines.retain(|_, buckets| {
            *buckets = buckets.split_off(&first);
            !buckets.is_empty()
        });
    }

    /// The records that no line has.
    pub(crate) fn skipped_count(&self) -> u64 {
        let buckets = self.lines.values().flat_map(Buckets::values);
        let plotted_count: u64 = buckets.map(|bucket| bucket.count).sum();
        self.record_counts.values().sum::<u64>() - plotted_count
    }

    /// Whether only the searched key has a line, and not those that contain it.
    pub(crate) fn has_exact_key(&self) -> bool {
        self.keys == Keys::Exact
    }

    /// The lines that have points at these times.
    pub(crate) fn lines(&self, times: &RangeInclusive<i64>) -> Vec<Line> {
        let lines = self.lines.iter().map(|(name, buckets)| {
            let mut line = Line {
                name: name.clone(),
                segments: Vec::new(),
                record_count: 0,
            };
            let (gap_min, mut previous) = (usual_distance(buckets) * GAP_FACTOR, None);
            for (index, bucket) in buckets {
                let mut points = vec![bucket.lowest, bucket.highest];
                points.retain(|(time_ms, _)| times.contains(time_ms));
                points.stable_sort_by_key(|(time_ms, _)| *time_ms);
                if points.is_empty() {
                    continue;
                }
                line.record_count += bucket.count;
                let distance = previous.replace(*index).map(|earlier| index - earlier);
                match line.segments.last_mut() {
                    Some(segment) if distance <= Some(gap_min) => segment.append(&mut points),
                    Some(_) | None => line.segments.push(points),
                }
            }
            line
        });
        lines.filter(|line| line.record_count > 0).collect()
    }
}

fn merged_name() -> String {
    format!("more than {PLOTTED_KEYS_MAX} keys; search for one")
}

/// The median distance of neighbouring buckets.
fn usual_distance(buckets: &Buckets) -> i64 {
    let pairs = buckets.keys().zip(buckets.keys().skip(1));
    let mut distances = Vec::from_iter(pairs.map(|(earlier, later)| later - earlier));
    distances.stable_sort();
    distances.get(distances.len() >> 1).copied().unwrap_or(1)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{PLOT_BUCKETS, Row, Series};
    use crate::search::Excerpt;

    pub(crate) fn row(key: &str, time_ms: i64, number: f64) -> Row {
        Row {
            offset: 0,
            time_ms,
            key: Some(Excerpt::of(key.as_bytes(), 99)),
            value: None,
            headers: Vec::new(),
            header_count: 0,
            number: Some(number),
            uncommitted: None,
        }
    }

    #[test]
    fn thinning_keeps_each_peak_at_its_time_and_shows_an_outage_as_a_gap() {
        let peaks = [(12_345, 99.0), (12_346, -7.0), (77_777, 55.0)];
        let mut series = Series::new(100_000, None);
        for time_ms in (0..40_000).chain(60_000..100_000).rev() {
            let peak = peaks.iter().find(|(at, _)| *at == time_ms);
            series.add(&row("a", time_ms, peak.map_or(20.0, |(_, value)| *value)));
        }
        let line = series.lines(&(0..=100_000)).remove(0);
        assert_eq!((line.record_count, line.segments.len()), (80_000, 2));
        let points = line.segments.concat();
        assert!(points.len() <= 2 * usize::try_from(PLOT_BUCKETS).unwrap());
        assert!(points.is_sorted_by_key(|(time_ms, _)| *time_ms));
        assert!(peaks.iter().all(|peak| points.contains(peak)));
    }

    #[test]
    fn many_keys_share_a_line_unless_one_is_the_searched_key() {
        let mut series = Series::new(1000, Some("tank-1".to_owned()));
        let counts = |series: &Series| {
            Vec::from_iter(series.lines(&(0..=9)).iter().map(|line| line.record_count))
        };
        for number in 10..30 {
            series.add(&row(&format!("tank-{number}"), 0, 1.0));
        }
        assert_eq!(counts(&series), [20]);
        for key in ["tank-1", "tank-11", "tank-1"] {
            series.add(&row(key, 0, 1.0));
        }
        assert_eq!((counts(&series), series.skipped_count()), (vec![2], 21));
    }
}
