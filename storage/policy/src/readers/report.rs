//! The lag of each reader, summed over partitions, shards and nodes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Reader, ReaderKind, ReaderState};

/// What waits for a reader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// Offsets from its position to the last stable offset.
    pub records: u64,
    /// Their bytes on the local disk.
    pub bytes: u64,
    /// The age of the oldest.
    pub age_seconds: u64,
    /// How long a record has waited in this broker.
    pub waited_seconds: u64,
}

/// One reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The reader.
    pub reader: Reader,
    /// What waits for it, in orphaned topics too.
    pub lag: Lag,
    /// The partitions that its settings select.
    pub partitions: u64,
    /// The topics in which it has a position and no settings.
    pub orphaned_topics: BTreeSet<String>,
    /// The records that wait in those.
    pub orphaned_records: u64,
}

/// The readers of some partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Sorted by reader.
    pub readers: Vec<Summary>,
    /// The kinds whose stored positions cannot be loaded, which suspends retention.
    pub unloaded: BTreeSet<ReaderKind>,
    /// The nodes that are up and did not report.
    pub nodes_missing: Vec<i32>,
}

impl Report {
    /// What waits for one reader.
    pub fn lag(&self, kind: ReaderKind, name: &str) -> Lag {
        let mut readers = self.readers.iter();
        let found = readers.find(|one| one.reader.kind == kind && one.reader.name == name);
        found.map(|one| one.lag).unwrap_or_default()
    }

    /// Adds a reader of one partition of `topic`.
    pub fn add(&mut self, topic: &str, state: ReaderState, lag: Lag) {
        self.add_summary(Summary {
            reader: state.reader,
            lag,
            partitions: u64::from(!state.is_orphaned),
            orphaned_topics: BTreeSet::from_iter(state.is_orphaned.then(|| topic.to_owned())),
            orphaned_records: if state.is_orphaned { lag.records } else { 0 },
        });
    }

    /// Adds the report of other partitions.
    pub fn merge(&mut self, other: Self) {
        self.unloaded.extend(other.unloaded);
        for summary in other.readers {
            self.add_summary(summary);
        }
    }

    fn add_summary(&mut self, part: Summary) {
        let place = self.readers.partition_point(|one| one.reader < part.reader);
        let Some(sum) = (self.readers.get_mut(place)).filter(|one| one.reader == part.reader)
        else {
            return self.readers.insert(place, part);
        };
        sum.lag.records = sum.lag.records.saturating_add(part.lag.records);
        sum.lag.bytes = sum.lag.bytes.saturating_add(part.lag.bytes);
        sum.lag.waited_seconds = sum.lag.waited_seconds.max(part.lag.waited_seconds);
        sum.lag.age_seconds = sum.lag.age_seconds.max(part.lag.age_seconds);
        sum.partitions = sum.partitions.saturating_add(part.partitions);
        sum.orphaned_topics.extend(part.orphaned_topics);
        sum.orphaned_records = sum.orphaned_records.saturating_add(part.orphaned_records);
    }
}
