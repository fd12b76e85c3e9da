//! Desired state: the last record of each MQTT topic, in the Kafka topics with `retain=true`.
//!
//! The index holds only positions. It is built from the logs, so it stores nothing.
//!
//! Invariant: in one partition the higher offset wins. Between partitions, as after a topic has got
//! more of them, the later timestamp does, and at the same time a deletion.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;

use super::{IndexFull, search};
use crate::session::Cursor;

/// The memory of an entry without its name, with the unused space of the tree's nodes.
const ENTRY_BYTES: usize = 144;

/// The last record of an MQTT topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DesiredValue {
    /// Its partition.
    pub partition: PartitionName,
    /// Its offset.
    pub offset: i64,
    /// Its timestamp.
    pub timestamp_ms: i64,
    /// The size of its message; 0 if it has no value, or an empty one.
    pub size_bytes: u32,
}

impl DesiredValue {
    /// Whether it has no value, or an empty one.
    #[must_use]
    pub fn is_cleared(&self) -> bool {
        self.size_bytes == 0
    }

    fn replaces(&self, known: &Self) -> bool {
        let rank = |value: &Self| (value.timestamp_ms, value.is_cleared());
        self.partition == known.partition || rank(self) >= rank(known)
    }
}

/// One step of a search, in the order of topics.
#[derive(Debug, Default)]
pub struct DesiredPage {
    /// Cleared topics are included.
    pub values: Vec<(Arc<str>, DesiredValue)>,
    /// Where the next step begins; `None` at the end.
    pub next: Option<Arc<str>>,
}

/// The index.
#[derive(Debug, Default)]
pub struct Desired {
    values: BTreeMap<Box<str>, DesiredValue>,
    /// The offset from which each partition is still to be read.
    positions: BTreeMap<PartitionName, i64>,
    bytes: usize,
    cleared_count: usize,
}

impl Desired {
    /// The offset from which a partition is still to be read.
    #[must_use]
    pub fn position(&self, partition: PartitionName) -> i64 {
        self.positions.get(&partition).copied().unwrap_or(0)
    }

    /// Its memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The partitions that have been read.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionName> {
        self.positions.keys().copied()
    }

    /// The records of a partition below `end` have been applied.
    pub fn advance(&mut self, partition: PartitionName, end: i64) {
        self.positions.insert(partition, end);
    }

    /// Takes the next record of a partition.
    ///
    /// # Errors
    /// Its topic is new, and the index would exceed `bytes_max`.
    pub fn apply(
        &mut self,
        topic: &str,
        value: DesiredValue,
        bytes_max: usize,
    ) -> Result<(), IndexFull> {
        if let Some(known) = self.values.get_mut(topic) {
            if value.replaces(known) {
                self.cleared_count += usize::from(value.is_cleared());
                self.cleared_count -= usize::from(known.is_cleared());
                *known = value;
            }
            return Ok(());
        }
        if self.bytes + entry_bytes(topic) > bytes_max {
            self.remove_cleared();
        }
        if self.bytes + entry_bytes(topic) > bytes_max {
            return Err(IndexFull);
        }
        self.bytes += entry_bytes(topic);
        self.cleared_count += usize::from(value.is_cleared());
        self.values.insert(topic.into(), value);
        Ok(())
    }

    /// It visits every entry, so it waits until a hundredth of them are cleared.
    fn remove_cleared(&mut self) {
        if self.cleared_count * 100 >= self.values.len() {
            self.values.retain(|_, value| !value.is_cleared());
            self.bytes = self.values.keys().map(|topic| entry_bytes(topic)).sum();
            self.cleared_count = 0;
        }
    }

    /// The last record of a topic.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<DesiredValue> {
        self.values.get(topic).copied()
    }

    /// Whether a later record has replaced this one.
    #[must_use]
    pub fn is_replaced(&self, topic: &str, record: Cursor) -> bool {
        let is_other =
            |last: &DesiredValue| last.partition != record.name || last.offset != record.offset;
        record.offset < self.position(record.name) && self.values.get(topic).is_some_and(is_other)
    }

    /// Up to `count_max` topics of a filter, from the name `from` on.
    #[must_use]
    pub fn page(
        &self,
        filter: &str,
        from: &str,
        visits_max: usize,
        count_max: usize,
    ) -> DesiredPage {
        let seek = |first: &str| {
            let entries = self
                .values
                .range::<str, _>((Bound::Included(first), Bound::Unbounded));
            entries.map(|(topic, value)| (&**topic, (&**topic, *value)))
        };
        let mut values = Vec::new();
        let next = search::step(filter, (from, visits_max), seek, |(topic, value)| {
            if values.len() == count_max {
                return ControlFlow::Break(());
            }
            values.push((Arc::from(topic), value));
            ControlFlow::Continue(())
        });
        DesiredPage {
            values,
            next: next.map(Arc::from),
        }
    }
}

fn entry_bytes(topic: &str) -> usize {
    ENTRY_BYTES + topic.len()
}

#[cfg(test)]
mod tests {
    use super::{Cursor, Desired, DesiredValue, PartitionName, entry_bytes};

    fn value(partition: i32, offset: i64, timestamp_ms: i64) -> DesiredValue {
        DesiredValue {
            partition: PartitionName {
                topic_id: [1; 16],
                partition,
            },
            offset,
            timestamp_ms,
            size_bytes: 1,
        }
    }

    fn index_of(records: &[DesiredValue]) -> Desired {
        let mut index = Desired::default();
        for record in records {
            index.apply("a", *record, usize::MAX).unwrap();
            index.advance(record.partition, record.offset + 1);
        }
        index
    }

    fn is_replaced(index: &Desired, record: DesiredValue) -> bool {
        index.is_replaced(
            "a",
            Cursor {
                name: record.partition,
                offset: record.offset,
            },
        )
    }

    #[test]
    fn the_offset_decides_in_a_partition_and_the_time_between_partitions() {
        for (records, last) in [
            ([value(0, 0, 9), value(0, 1, 3)], 1),
            ([value(0, 7, 3), value(1, 0, 9)], 1),
            ([value(1, 0, 9), value(0, 7, 3)], 0),
        ] {
            let index = index_of(&records);
            assert_eq!(
                index.page("#", "", 9, 9).values,
                [("a".into(), records[last])]
            );
            assert!(!is_replaced(&index, records[last]));
            assert!(is_replaced(&index, records[1 - last]));
            assert!(!is_replaced(&index, value(0, 8, 0)), "it has not been read");
        }
    }

    #[test]
    fn a_deletion_of_the_same_time_wins_in_either_order_of_reading() {
        let tombstone = DesiredValue {
            size_bytes: 0,
            ..value(0, 0, 5)
        };
        for records in [[tombstone, value(1, 0, 5)], [value(1, 0, 5), tombstone]] {
            assert_eq!(index_of(&records).get("a"), Some(tombstone));
        }
    }

    #[test]
    fn a_full_index_takes_updates_and_reuses_the_space_of_cleared_topics() {
        let bytes_max = entry_bytes("a");
        let mut index = index_of(&[value(0, 0, 0)]);
        index.apply("b", value(0, 1, 0), bytes_max).unwrap_err();
        let tombstone = DesiredValue {
            size_bytes: 0,
            ..value(0, 2, 0)
        };
        index.apply("a", tombstone, bytes_max).unwrap();
        index.apply("b", value(0, 3, 0), bytes_max).unwrap();
        assert_eq!(
            index.page("+", "", 9, 9).values,
            [("b".into(), value(0, 3, 0))]
        );
    }
}
