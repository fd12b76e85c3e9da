//! Whether a connected subscriber keeps falling behind.
//!
//! A sample marks the end of the partition in which the subscriber lags most. The subscriber is
//! behind if it has not reached that mark after [`SUBSCRIBER_LAG_WARNING_MS`], and its backlog has
//! not shrunk. So neither a busy subscriber nor one that catches up after an outage is reported.

use std::ops::Range;

use mqtt_mapping::partition::PartitionName;

use crate::limits::SUBSCRIBER_LAG_WARNING_MS;

/// The state of one subscriber between samples.
#[derive(Debug, Default)]
pub struct Lag {
    mark: Option<Mark>,
    behind_since_ms: Option<u64>,
    backlog_count: i64,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    name: PartitionName,
    end: i64,
    set_at_ms: u64,
    backlog_count: i64,
}

impl Lag {
    /// Takes the subscriber's [`super::Router::backlog`].
    pub fn handle_sample(&mut self, now_ms: u64, backlog: &[(PartitionName, Range<i64>)]) {
        let length = |(_, offsets): &(_, Range<i64>)| offsets.end - offsets.start;
        self.backlog_count = backlog.iter().map(length).sum();
        let is_unreached = |mark: &Mark| {
            let mut partitions = backlog.iter();
            partitions.any(|(name, offsets)| *name == mark.name && offsets.start < mark.end)
        };
        self.behind_since_ms = match self.mark.filter(is_unreached) {
            Some(mark) if now_ms < mark.set_at_ms + SUBSCRIBER_LAG_WARNING_MS => return,
            Some(mark) if self.backlog_count >= mark.backlog_count => {
                self.behind_since_ms.or(Some(mark.set_at_ms))
            }
            Some(_) | None => None,
        };
        let longest = backlog.iter().max_by_key(|partition| length(partition));
        self.mark = longest.map(|(name, offsets)| Mark {
            name: *name,
            end: offsets.end,
            set_at_ms: now_ms,
            backlog_count: self.backlog_count,
        });
    }

    /// Since when the subscriber has been falling behind; `None` if it is not.
    #[must_use]
    pub fn behind_since_ms(&self) -> Option<u64> {
        self.behind_since_ms
    }

    /// The records from its cursors to the ends of the partitions, including those for others.
    #[must_use]
    pub fn backlog_count(&self) -> u64 {
        u64::try_from(self.backlog_count).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::Lag;
    use crate::simulation::partition;

    /// The seconds, of 300, at which a subscriber with these rates per second counts as behind.
    fn seconds_behind(backlog: i64, published: i64, received: i64) -> Vec<u32> {
        let mut lag = Lag::default();
        let is_behind = |second: &u32| {
            let elapsed = i64::from(*second);
            let offsets = received * elapsed..backlog + published * elapsed;
            lag.handle_sample(u64::from(*second) * 1000, &[(partition(0), offsets)]);
            lag.behind_since_ms().is_some()
        };
        (0..300).step_by(5).filter(is_behind).collect()
    }

    #[test]
    fn only_a_backlog_that_is_old_and_does_not_shrink_counts() {
        let from_30_on = Vec::from_iter((30..300).step_by(5));
        assert_eq!(seconds_behind(1, 0, 0), from_30_on, "stalled");
        assert_eq!(seconds_behind(100, 10, 3), from_30_on, "too slow");
        assert!(seconds_behind(5000, 10_000, 10_000).is_empty(), "busy");
        assert!(seconds_behind(100_000, 10, 20).is_empty(), "catching up");
    }
}
