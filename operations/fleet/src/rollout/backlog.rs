//! Whether the backlog of a node grows, from the status records that follow its order.
//!
//! One record cannot tell: an order may add a topic with old records, or the link may just have
//! returned. Such a backlog shrinks, and that of a slow link stays the same.

/// The shortest time between two records that shows a trend.
const TREND_MS_MIN: i64 = 10_000;

/// Seconds by which the wait of the oldest record may vary on a link that keeps up.
const AGE_TOLERANCE_SECONDS: u64 = 4;

/// The records that wait for a node's mirrors and bridges for longer than their settings explain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Their number.
    pub records: u64,
    /// How long the oldest has waited.
    pub age_seconds: u64,
}

/// What the records of a node have shown so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trend {
    KeepsUp,
    /// It takes another record.
    Unknown,
    Grows {
        from: u64,
        to: u64,
    },
}

/// A backlog, with the timestamp of its status record.
type Sample = (i64, Backlog);

/// The first and the last record since the node last had no backlog.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BacklogHistory(Option<(Sample, Sample)>);

impl BacklogHistory {
    pub(super) fn handle_record(&mut self, seen_ms: i64, backlog: Backlog) {
        let sample = (seen_ms, backlog);
        let first = self.0.map_or(sample, |(first, _)| first);
        self.0 = (backlog.records > 0).then_some((first, sample));
    }

    pub(super) fn trend(&self) -> Trend {
        let Some(((first_ms, first), (last_ms, last))) = self.0 else {
            return Trend::KeepsUp;
        };
        if last_ms.saturating_sub(first_ms) < TREND_MS_MIN {
            return Trend::Unknown;
        }
        let added_seconds = last.age_seconds.saturating_sub(first.age_seconds);
        if last.records < first.records || added_seconds <= AGE_TOLERANCE_SECONDS {
            return Trend::KeepsUp;
        }
        Trend::Grows {
            from: first.records,
            to: last.records,
        }
    }
}
