//! `retention.ms` and `retention.bytes` for objects. They expire whole, oldest first.

use kafka_lite::wall_clock::{CLOCK_SET_MS, WALL_CLOCK_PLAUSIBLE_MS};

use crate::footer::{ObjectRef, Run};
use crate::limits::EXPIRY_FRACTION;
use crate::locate::Located;
use crate::reader::Reader;
use crate::store::Store;
use crate::uploader::Facts;

/// What objects must reach to be retained.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cutoff {
    /// A timestamp.
    time_ms: Option<i64>,
    /// An offset, which their end must exceed whatever their timestamps are.
    offset: i64,
    /// A position in the chain's bytes, which their end must exceed.
    total_bytes: Option<u64>,
}

impl Cutoff {
    /// For a log of `log_bytes` from the start of its chain. `with_slack` retains a little more.
    pub(crate) fn new(facts: &Facts, log_bytes: u64, with_slack: bool) -> Self {
        let slack = |limit: u64| u64::from(with_slack) * limit.div_euclid(EXPIRY_FRACTION);
        let widened = |limit: u64| limit.saturating_add(slack(limit));
        let retention_ms = facts
            .retention_ms
            .filter(|_| facts.wall_ms >= WALL_CLOCK_PLAUSIBLE_MS);
        Self {
            time_ms: retention_ms.map(|ms| facts.wall_ms.saturating_sub_unsigned(widened(ms))),
            offset: facts.retention_ms.map_or(0, |_| facts.aged_end),
            total_bytes: (facts.retention_bytes)
                .and_then(|most| log_bytes.checked_sub(widened(most))),
        }
    }

    /// Whether the oldest object may have expired.
    pub(crate) fn may_exclude(&self, oldest: &Run) -> bool {
        self.time_ms
            .is_some_and(|time_ms| oldest.max_timestamp < time_ms)
            || oldest.last.id.end_offset <= self.offset
            || self
                .total_bytes
                .is_some_and(|total| oldest.total_bytes <= total)
    }

    /// The log start once the expired objects are gone. What cannot be read is judged by the index.
    pub(crate) async fn log_start<S: Store>(
        &self,
        reader: &Reader<'_, S>,
        head: ObjectRef,
        log_start: i64,
    ) -> i64 {
        let mut start = log_start;
        if let Some(total) = self.total_bytes {
            let is_retained = |run: &Run| run.total_bytes > total;
            let first = reader.locate(head, start..i64::MAX, is_retained).await;
            start = start.max(first.map_or(head.id.end_offset, |first| first.offsets.start));
        }
        if self.offset > start {
            let is_retained = |run: &Run| run.last.id.end_offset > self.offset;
            start = start_by_age(reader, head, start, is_retained).await;
        }
        if let Some(time_ms) = self.time_ms {
            start = start_by_age(reader, head, start, |run| run.max_timestamp >= time_ms).await;
        }
        start
    }
}

/// The log start once the objects before the first retained one are gone. Records of unknown age go
/// with later ones: those of before the clock was set, and those whose index is lost.
async fn start_by_age<S: Store>(
    reader: &Reader<'_, S>,
    head: ObjectRef,
    start: i64,
    is_retained: impl Fn(&Run) -> bool,
) -> i64 {
    let (mut next, mut end) = (Some(start), start);
    while let Some(from) = next {
        let first = reader.locate(head, from..i64::MAX, &is_retained).await;
        let retained_from = (first.as_ref()).map_or(head.id.end_offset, |one| one.offsets.start);
        if retained_from > from {
            end = retained_from;
        }
        next = first
            .filter(Located::has_unknown_age)
            .map(|one| one.offsets.end);
    }
    let last = reader.locate(head, start.max(end - 1)..end, |_| true).await;
    let has_age = |last: Located| last.is_settled() && last.run.max_timestamp >= CLOCK_SET_MS;
    if last.is_none_or(has_age) { end } else { start }
}
