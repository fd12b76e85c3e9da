//! When publishers have to pause, so that they cannot starve delivery.
//!
//! Only the broker's own reads count. A client that is slow to take its messages pauses nobody.

use std::collections::BTreeMap;
use std::ops::Range;

use mqtt_mapping::partition::PartitionName;

use crate::limits::{ROUTING_LAG_RECORDS_MAX, SUBSCRIBER_READS_MAX};

/// The two readers of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadKind {
    /// At the head.
    Live,
    /// Below it.
    CatchUp,
}

/// The reads of one shard that do not keep up.
#[derive(Debug, Default)]
pub struct Backpressure {
    /// By how many records each is late; always positive.
    late: BTreeMap<(PartitionName, ReadKind), i64>,
    subscriber_reads: usize,
}

impl Backpressure {
    /// Whether publishers have to pause.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.late.is_empty() || self.subscriber_reads > SUBSCRIBER_READS_MAX
    }

    /// A read at the head had records for a connected subscriber, and left these committed ones.
    pub fn handle_live_read(&mut self, name: PartitionName, left: Range<i64>) {
        let excess = left.end - left.start - ROUTING_LAG_RECORDS_MAX;
        self.set((name, ReadKind::Live), excess);
    }

    /// A catch-up read covered `read_count` records while the head moved by `appended_count`. It
    /// has to be twice as fast as the publishers on average, so that it ends.
    pub fn handle_catch_up_read(
        &mut self,
        name: PartitionName,
        read_count: i64,
        appended_count: i64,
    ) {
        let reader = (name, ReadKind::CatchUp);
        let earlier = self.late.get(&reader).copied().unwrap_or(0);
        self.set(reader, earlier + 2 * appended_count - read_count);
    }

    /// A reader has nothing to deliver, or cannot read.
    pub fn handle_idle(&mut self, name: PartitionName, kind: ReadKind) {
        self.set((name, kind), 0);
    }

    /// A lagging subscriber begins to wait for a read of its own.
    pub fn begin_subscriber_read(&mut self) {
        self.subscriber_reads += 1;
    }

    /// That read has ended.
    pub fn end_subscriber_read(&mut self) {
        self.subscriber_reads -= 1;
    }

    fn set(&mut self, reader: (PartitionName, ReadKind), late_count: i64) {
        match late_count > 0 {
            true => self.late.insert(reader, late_count),
            false => self.late.remove(&reader),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{Backpressure, ROUTING_LAG_RECORDS_MAX, ReadKind, SUBSCRIBER_READS_MAX};
    use crate::simulation::partition;

    const READ: i64 = 900;

    /// In each turn publishers append `flood` records unless they are paused, and each reader reads
    /// once. Returns the largest lag of the head, and the turns until a catch-up has reached it.
    fn run(flood: i64, backlog: i64) -> (i64, i64) {
        let (mut backpressure, name) = (Backpressure::default(), partition(0));
        let (mut end, mut head, mut scan, mut lag_max) = (backlog, backlog, 0, 0);
        for turn in 1..10_000 {
            end += i64::from(!backpressure.is_on()) * flood;
            let routed = READ.min(end - head);
            head += routed;
            backpressure.handle_live_read(name, head..end);
            lag_max = lag_max.max(end - head);
            scan += READ;
            backpressure.handle_catch_up_read(name, READ, routed);
            if scan >= head {
                return (lag_max, turn);
            }
        }
        (lag_max, i64::MAX)
    }

    #[test]
    fn routing_and_a_catch_up_keep_up_with_any_flood() {
        for flood in [500, 900, 2000, 20_000] {
            let (lag_max, turns) = run(flood, 10 * READ);
            assert!(lag_max <= flood + ROUTING_LAG_RECORDS_MAX, "{flood}");
            // Twice the backlog, and the flood that may have come before the first pause.
            assert!(turns <= 21 + flood.div_euclid(READ), "{flood}");
        }
    }

    #[test]
    fn publishers_are_not_paused_for_reads_that_keep_up() {
        let (mut backpressure, name) = (Backpressure::default(), partition(0));
        backpressure.handle_live_read(name, 0..ROUTING_LAG_RECORDS_MAX);
        backpressure.handle_catch_up_read(name, READ, 100);
        for _ in 0..SUBSCRIBER_READS_MAX {
            backpressure.begin_subscriber_read();
        }
        assert!(!backpressure.is_on());
        backpressure.begin_subscriber_read();
        assert!(backpressure.is_on());
        backpressure.end_subscriber_read();
        backpressure.handle_catch_up_read(name, READ, READ);
        assert!(backpressure.is_on());
        backpressure.handle_idle(name, ReadKind::CatchUp);
        assert!(!backpressure.is_on());
    }
}
