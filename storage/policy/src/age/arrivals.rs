//! When the records of one log arrived, so that they age whatever their timestamps say.

use std::ops::Range;

use kafka_lite::wall_clock::CLOCK_SET_MS;
use serde::{Deserialize, Serialize};

use super::limits::MARKS_MAX;
use super::{ClockHistory, cheapest_merge};
use crate::SegmentFacts;

/// All records below an offset had arrived by a running time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    end_offset: i64,
    at_ms: i64,
}

/// The arrival marks of one log, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrivals(Vec<Mark>);

impl Arrivals {
    /// Notes the offsets that the log holds now. Marks are spread evenly up to the age `limit_ms`,
    /// the log's shortest time limit, and in proportion to their age beyond it.
    pub fn handle_offsets(&mut self, history: &ClockHistory, offsets: Range<i64>, limit_ms: i64) {
        let (marks, now_ms) = (&mut self.0, history.running_ms());
        marks.push(Mark {
            end_offset: offsets.end,
            at_ms: now_ms,
        });
        // A log that has lost its end assigns those offsets again.
        for mark in marks.iter_mut() {
            mark.end_offset = mark.end_offset.min(offsets.end);
        }
        marks.dedup_by_key(|mark| mark.end_offset);
        marks.retain(|mark| mark.end_offset > offsets.start);
        let cost = |first: &Mark, last: &Mark| {
            (last.at_ms - first.at_ms, limit_ms.max(now_ms - last.at_ms))
        };
        if marks.len() >= MARKS_MAX
            && let Some(index) = cheapest_merge(marks, 3, cost)
        {
            marks.remove(index + 1);
        }
    }

    /// The least time for which all records below `end_offset` have been stored.
    pub fn age_ms(&self, history: &ClockHistory, end_offset: i64) -> Option<i64> {
        let mark = self.0.iter().find(|mark| mark.end_offset >= end_offset)?;
        Some(history.elapsed_since(mark.at_ms))
    }

    /// The least running time since a record arrived. No wall clock enters it.
    pub fn running_age_ms(&self, history: &ClockHistory, offset: i64) -> Option<i64> {
        let mark = self.0.iter().find(|mark| mark.end_offset > offset)?;
        Some(history.running_ms() - mark.at_ms)
    }

    /// The offset below which all records have been stored for more than `age_ms`.
    pub fn older_than(&self, history: &ClockHistory, age_ms: i64) -> i64 {
        let is_older = |mark: &&Mark| history.elapsed_since(mark.at_ms) > age_ms;
        let last = self.0.iter().take_while(is_older).last();
        last.map_or(0, |mark| mark.end_offset)
    }

    /// Replaces each largest timestamp by `now_ms` minus the segment's age: that of the timestamp
    /// on the record clock, or the time since its arrival if that is longer.
    ///
    /// Timestamps of an unset clock stay, because retention has its own rule for them.
    pub fn date_segments(
        &self,
        history: &ClockHistory,
        segments: &mut SegmentFacts,
        log_end_offset: i64,
        now_ms: i64,
    ) {
        let lag_ms = history.wall_ms() - history.record_clock_ms();
        let files = segments.closed.iter_mut().chain(&mut segments.active);
        let files = files.map(|one| (&mut one.max_timestamp, one.next_offset));
        let buffer = (&mut segments.buffered_max_timestamp, log_end_offset);
        for (timestamp, end_offset) in files.chain([buffer]) {
            if let Some(stamped_ms @ CLOCK_SET_MS..) = *timestamp {
                let age_ms = self.age_ms(history, end_offset);
                let age_ms = age_ms.filter(|_| !planted!(ArrivalIgnored));
                let arrived_ms = age_ms.map_or(i64::MAX, |age_ms| now_ms - age_ms);
                *timestamp = Some(stamped_ms.saturating_add(lag_ms).min(arrived_ms));
            }
        }
    }
}
