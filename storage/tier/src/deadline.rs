//! How late the uploads of a log are. It uses neither timestamps, which producers choose, nor the
//! uploader, which may be the one that hangs.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::limits::{DEADLINES_MAX, UPLOAD_GRACE};

/// By when which offsets should be in the bucket, during one leadership.
#[derive(Debug, Default)]
pub struct Deadlines {
    /// Ascending times, each with the end of the offsets that are due then.
    waiting: VecDeque<(Duration, i64)>,
    has_sampled: bool,
}

impl Deadlines {
    /// The offsets `pending` are not uploaded. Those that a leader finds are due at once, later
    /// ones after `interval`.
    pub fn handle_sample(&mut self, now: Duration, pending: Range<i64>, interval: Duration) {
        let is_first = !std::mem::replace(&mut self.has_sampled, true);
        self.waiting.retain(|(_, end)| *end > pending.start);
        if self.waiting.back().map_or(pending.start, |(_, end)| *end) >= pending.end {
            return;
        }
        if self.waiting.len() == DEADLINES_MAX {
            let neighbours = self.waiting.iter().zip(self.waiting.iter().skip(2));
            let spans = neighbours.map(|(before, after)| after.0.saturating_sub(before.0));
            let closest = spans.zip(1..).min().map_or(1, |(_, index)| index);
            self.waiting.remove(closest);
        }
        let due_at = if is_first { now } else { now + interval };
        let grace = interval.clamp(UPLOAD_GRACE.0, UPLOAD_GRACE.1);
        self.waiting.push_back((due_at + grace, pending.end));
    }

    /// For how long the record at `uploaded_end` has been late.
    pub fn lateness(&self, now: Duration, uploaded_end: i64) -> Duration {
        let first = self.waiting.iter().find(|(_, end)| *end > uploaded_end);
        first.map_or(Duration::ZERO, |(at, _)| now.saturating_sub(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::{DEADLINES_MAX, Deadlines, Duration};

    /// The lateness in each minute, with one record a minute and an interval of an hour.
    fn run(backlog: u32, uploaded_end: fn(u32) -> u32) -> Vec<u64> {
        let (mut deadlines, minute) = (Deadlines::default(), Duration::from_secs(60));
        let sample = |number: u32| {
            let (now, start) = (minute * number, uploaded_end(number).into());
            deadlines.handle_sample(now, start..(backlog + number).into(), minute * 60);
            assert!(deadlines.waiting.len() <= DEADLINES_MAX);
            deadlines.lateness(now, start).as_secs()
        };
        (0..2000).map(sample).collect()
    }

    #[test]
    fn uploads_are_late_only_if_they_miss_the_interval() {
        assert!(
            run(0, |minute| minute - minute % 60)
                .iter()
                .all(|late| *late == 0)
        );
        assert_eq!(run(0, |_| 0)[66..68], [0, 60]);
        assert_eq!(run(9, |_| 0)[5..7], [0, 60]);
        assert!(
            run(0, |minute| minute >> 1)[300..]
                .iter()
                .all(|late| *late > 0)
        );
    }
}
