//! The plot of a field over a chosen time range, which is read from the log in small steps.
//!
//! A night of a busy topic takes longer to read than one request may last. So a [`RangePlot`] keeps
//! a cursor for each partition, and each update of the page continues where the last one stopped.
//! It asks for a search with [`RangePlot::poll_search`] and gets the result in
//! [`RangePlot::handle_found`].

use std::ops::RangeInclusive;

use crate::csv::LATE_RECORDS_MAX;
use crate::limits::PLOT_STEP_RECORDS;
use crate::query::Query;
use crate::search::{Filter, Found, Start};
use crate::series::Series;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// The times that a plot covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeRange {
    /// So many ms up to now.
    Last(i64),
    /// From the first time up to, but not including, the second.
    Between(i64, i64),
}

/// What a plot shows. Requests with equal subjects share one [`RangePlot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The id of the topic, because a name can be reused.
    pub topic_id: [u8; 16],
    /// The partitions.
    pub partitions: std::ops::Range<i32>,
    /// The key, the MQTT topic and the field.
    pub filter: Filter,
    /// The times.
    pub range: TimeRange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reading,
    /// The search has failed. The next request tries again.
    Failed,
    /// The end of the log was reached. The next request reads what has arrived since.
    AtEnd,
    /// The rest of the log is after the range.
    Finished,
}

#[derive(Clone, Debug)]
struct Cursor {
    partition: i32,
    /// `None` until the start of the range has been found.
    offset: Option<i64>,
    state: State,
    /// The time of the records that were read last.
    time_ms: i64,
    /// Offsets in a row whose records are after the range.
    late_offsets: i64,
}

/// A plot, and how far it has been read.
#[derive(Clone, Debug)]
pub struct RangePlot {
    /// What it shows.
    pub subject: Subject,
    pub(crate) series: Series,
    pub(crate) times: RangeInclusive<i64>,
    cursors: Vec<Cursor>,
    /// The index of the cursor that was polled last.
    turn: usize,
    skipped_batches: u64,
    /// The first failure during this request.
    failure: Option<String>,
}

impl TimeRange {
    /// The range of the parameters `start` and `end`, or else of `range`; `None` without any.
    ///
    /// # Errors
    /// A sentence for the user.
    pub fn of(query: &Query, now_ms: i64) -> Result<Option<Self>, String> {
        let midnight_ms = now_ms - now_ms.rem_euclid(DAY_MS);
        let times = (query.time_ms("start")?, query.time_ms("end")?);
        Ok(Some(match (times, query.text("range")) {
            ((None, Some(_)), _) => {
                return Err("The range needs a start. Fill in “From”.".to_owned());
            }
            ((Some(start_ms), end_ms), _) => {
                let (start_ms, end_ms) = (start_ms.max(0), end_ms.unwrap_or(now_ms));
                if end_ms <= start_ms {
                    return Err("The end of the range must be after its start.".to_owned());
                }
                // An open end is the next full hour, so that updates continue the same plot.
                let next_hour_ms = now_ms - now_ms.rem_euclid(HOUR_MS) + HOUR_MS;
                Self::Between(start_ms, times.1.unwrap_or(next_hour_ms))
            }
            (_, "") => return Ok(None),
            (_, "hour") => Self::Last(HOUR_MS),
            (_, "day") => Self::Last(DAY_MS),
            (_, "week") => Self::Last(7 * DAY_MS),
            // In UTC. The script adds the start and the end in the browser's time zone.
            (_, "night") => Self::Between(midnight_ms - 6 * HOUR_MS, midnight_ms + 6 * HOUR_MS),
            (_, other) => {
                return Err(format!(
                    "The range must be hour, night, day or week, not “{other}”."
                ));
            }
        }))
    }

    pub(crate) const fn times(self, now_ms: i64) -> RangeInclusive<i64> {
        match self {
            Self::Last(span_ms) => now_ms - span_ms..=now_ms,
            Self::Between(start_ms, end_ms) => start_ms..=end_ms,
        }
    }
}

impl RangePlot {
    /// A plot of which nothing has been read.
    #[must_use]
    pub fn new(subject: Subject, now_ms: i64) -> Self {
        let times = subject.range.times(now_ms);
        let cursors = subject.partitions.clone().map(|partition| Cursor {
            partition,
            offset: None,
            state: State::Reading,
            time_ms: *times.start(),
            late_offsets: 0,
        });
        Self {
            series: Series::new(times.end() - times.start(), subject.filter.key.clone()),
            cursors: cursors.collect(),
            subject,
            times,
            turn: 0,
            skipped_batches: 0,
            failure: None,
        }
    }

    /// Another request has come. Once all partitions are read, it looks for new records.
    pub fn handle_request(&mut self, now_ms: i64) {
        self.times = self.subject.range.times(now_ms);
        self.series.drop_before(*self.times.start());
        self.failure = None;
        let is_read = !self.has(State::Reading);
        for cursor in &mut self.cursors {
            if cursor.state == State::Failed || is_read && cursor.state == State::AtEnd {
                cursor.state = State::Reading;
            }
        }
    }

    /// The next search: its partition, start and filter. The partitions take turns.
    pub fn poll_search(&mut self) -> Option<(i32, Start, Filter)> {
        let count = self.cursors.len();
        let mut order = (self.turn + 1..count).chain(0..=self.turn);
        let (turn, cursor) = order.find_map(|index| {
            let cursor = self.cursors.get(index)?;
            (cursor.state == State::Reading).then_some((index, cursor))
        })?;
        self.turn = turn;
        let first = Start::Time(*self.times.start());
        let start = cursor.offset.map_or(first, Start::From);
        let filter = Filter {
            count: PLOT_STEP_RECORDS,
            ..self.subject.filter.clone()
        };
        Some((cursor.partition, start, filter))
    }

    /// Takes the result of the last search that was polled.
    pub fn handle_found(&mut self, result: Result<Found, String>) {
        let Some(cursor) = self.cursors.get_mut(self.turn) else {
            return;
        };
        let found = result.and_then(|mut found| match found.fault.take() {
            Some(fault) if found.searched.is_empty() => Err(fault),
            // The next search begins at a read that has failed, and reports it.
            Some(_) | None => Ok(found),
        });
        let found = match found {
            Ok(found) => found,
            Err(reason) => {
                let failure = format!("Partition {} is incomplete: {reason}.", cursor.partition);
                self.failure.get_or_insert(failure);
                cursor.state = State::Failed;
                return;
            }
        };
        // The records of an open transaction are read again when it has ended.
        let pending = found.coverage.first_pending_offset;
        let end = found.searched.end.min(pending.unwrap_or(i64::MAX));
        let late_from_ms = match self.subject.range {
            // The clock of a producer may be ahead.
            TimeRange::Last(span_ms) => self.times.end() + span_ms,
            TimeRange::Between(_, end_ms) => end_ms,
        };
        let wanted = *self.times.start()..late_from_ms;
        for row in &found.rows {
            if row.offset < end && wanted.contains(&row.time_ms) {
                self.series.add(row);
            }
        }
        self.skipped_batches += found.coverage.skipped_batches;
        if let Some(earliest_ms) = found.coverage.earliest_ms {
            let late_offsets = cursor.late_offsets + end - found.searched.start;
            let is_late = earliest_ms >= late_from_ms;
            cursor.late_offsets = if is_late { late_offsets } else { 0 };
            cursor.time_ms = earliest_ms;
        }
        cursor.offset = Some(end);
        let is_fixed = matches!(self.subject.range, TimeRange::Between(..));
        if is_fixed && cursor.late_offsets >= i64::from(LATE_RECORDS_MAX) {
            cursor.state = State::Finished;
        } else if end >= found.stored.end || pending.is_some() {
            cursor.state = State::AtEnd;
        }
    }

    fn has(&self, state: State) -> bool {
        self.cursors.iter().any(|cursor| cursor.state == state)
    }

    /// The share of the range that has been read, from 0 to 1; `None` when the plot is complete.
    pub(crate) fn progress(&self) -> Option<f64> {
        let (start_ms, end_ms) = (*self.times.start(), *self.times.end());
        let share = |cursor: &Cursor| match cursor.state {
            State::Reading | State::Failed => {
                let read_ms = cursor.time_ms.clamp(start_ms, end_ms) - start_ms;
                read_ms as f64 / (end_ms - start_ms) as f64
            }
            State::AtEnd | State::Finished => 1.0,
        };
        let sum: f64 = self.cursors.iter().map(share).sum();
        let is_incomplete = self.has(State::Reading) || self.has(State::Failed);
        is_incomplete.then(|| sum / self.cursors.len() as f64)
    }

    /// What is missing from the plot, in sentences.
    pub(crate) fn notes(&self) -> Vec<String> {
        let skipped = self.skipped_batches;
        let skipped = (skipped > 0)
            .then(|| format!("Batches that are unreadable and not plotted: {skipped}."));
        self.failure.clone().into_iter().chain(skipped).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Filter, Found, RangePlot, Start, Subject, TimeRange};
    use crate::search::{Coverage, Row};
    use crate::series::tests::row;

    /// Each step examines 30,000 records of a log whose times are its offsets, apart from one step
    /// from a wrong clock. Every 1,000th record matches.
    fn step(start: Start, end: i64, pending: Option<i64>) -> Found {
        let (Start::Time(first) | Start::From(first) | Start::Before(first)) = start;
        let searched = first..end.min(first + 30_000);
        let time = |offset| if first == 130_000 { i64::MAX } else { offset };
        let rows = searched.clone().step_by(1000).map(|offset| Row {
            offset,
            ..row("a", time(offset), 1.0)
        });
        Found {
            rows: rows.collect(),
            stored: 0..end,
            fault: None,
            coverage: Coverage {
                earliest_ms: Some(time(first)),
                first_pending_offset: pending.filter(|offset| searched.contains(offset)),
                skipped_batches: 0,
            },
            searched,
        }
    }

    /// One request. Returns the number of its searches, and that of the plotted records.
    fn request(plot: &mut RangePlot, end: i64, pending: Option<i64>) -> (usize, u64) {
        let mut searches = 0;
        plot.handle_request(0);
        while let Some((_, start, _)) = plot.poll_search() {
            plot.handle_found(Ok(step(start, end, pending)));
            searches += 1;
        }
        (searches, plot.series.lines(&plot.times)[0].record_count)
    }

    #[test]
    fn each_record_of_the_range_is_read_once_and_the_rest_of_the_log_is_not() {
        let subject = Subject {
            topic_id: [0; 16],
            partitions: 0..1,
            filter: Filter::default(),
            range: TimeRange::Between(100_000, 400_000),
        };
        let mut plot = RangePlot::new(subject, 0);
        plot.poll_search().unwrap();
        plot.handle_found(Err("it has no leader".to_owned()));
        assert!(plot.progress().is_some() && plot.notes().len() == 1);
        plot.handle_request(0);
        plot.poll_search().unwrap();
        // A search may end before its first records have come from the bucket.
        plot.handle_found(Ok(Found {
            stored: 0..200_000,
            searched: 100_000..100_000,
            ..Found::default()
        }));
        assert!(plot.progress().is_some());
        assert_eq!(request(&mut plot, 200_000, Some(175_000)), (3, 45));
        assert_eq!(request(&mut plot, 100_000_000, None), (12, 270));
        assert_eq!(request(&mut plot, 100_000_000, None), (0, 270));
        assert!(plot.progress().is_none() && plot.notes().is_empty());
    }
}
