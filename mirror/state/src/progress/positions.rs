//! Which mirrors read a partition according to the stored state alone, and how far they are.
//!
//! A mirror reads a topic if it is registered for it, or has a cursor from before format 1.17.
//! Forgetting leaves the cursors, so a mirror that is configured again sends nothing twice.

use std::collections::BTreeSet;
use std::ops::Range;

use kafka_lite::primitive::Uuid;

use super::key::{KIND_LANE, KIND_REGISTRATION};
use super::{
    LaneKey, Progress, ProgressTable, Reader, Receipts, StateKeeper, StateKey, StateRecord, VERSION,
};
use crate::SourceKey;

/// Bytes of a lane's key after the mirror's name: topic id, partition and lane.
const LANE_KEY_BYTES: usize = 24;

/// Whether a mirror reads a topic, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registration {
    /// It no longer reads the topic, after `sluice mirror forget`.
    Forgotten = 0,
    /// It reads the topic for as long as a pattern matches.
    Matched = 1,
    /// It reads a private topic, for as long as `topics` has the full name.
    Named = 2,
}

impl StateKeeper {
    /// The record that says whether a mirror reads a topic.
    #[must_use]
    pub fn registration(mirror: &str, topic_id: Uuid, registration: Registration) -> StateRecord {
        let key = StateKey::Registration(mirror.to_owned(), topic_id);
        (key.encode(), vec![registration as u8])
    }

    /// The offsets of a partition that a mirror's centre has lost, and that await a replay.
    #[must_use]
    pub fn lost_at_centre(&self, mirror: &str, source: SourceKey) -> Vec<Range<i64>> {
        let mut prefix =
            StateKey::Receipts(mirror.to_owned(), LaneKey { source, lane: 0 }).encode();
        prefix.truncate(prefix.len() - size_of::<i32>());
        let lanes = self.table.starting_with(prefix);
        let receipts = lanes.filter_map(|(_, value)| Receipts::decode(value).ok());
        receipts.flat_map(|one| one.lost).collect()
    }

    /// Each mirror that reads a partition, and the first offset that the centre may lack.
    #[must_use]
    pub fn positions(&self, source: SourceKey) -> Vec<(String, i64)> {
        let position = |mirror: String| self.table.position(&mirror, source).map(|at| (mirror, at));
        self.table
            .mirrors()
            .into_iter()
            .filter_map(position)
            .collect()
    }
}

impl ProgressTable {
    /// Visits one key for each kind and name.
    fn mirrors(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for prefix in [KIND_LANE, KIND_REGISTRATION].map(|kind| [VERSION, kind]) {
            let mut from = prefix.to_vec();
            while let Some((key, _)) = self.values.range(from..).next()
                && let Some(rest) = key.strip_prefix(&prefix)
            {
                let mut reader = Reader(rest);
                names.extend(reader.text("mirror"));
                let name = key.strip_suffix(reader.0).unwrap_or(key);
                let after_name = [name, &[u8::MAX; LANE_KEY_BYTES]].concat();
                from = after_name.max([key.as_slice(), &[0]].concat());
            }
        }
        names
    }

    fn position(&self, mirror: &str, source: SourceKey) -> Option<i64> {
        let key = |lane| StateKey::Lane(mirror.to_owned(), LaneKey { source, lane }).encode();
        let (registration, forgotten) =
            StateKeeper::registration(mirror, source.topic_id, Registration::Forgotten);
        let mut of_topic = key(0);
        of_topic.truncate(of_topic.len() - 2 * size_of::<i32>());
        // The lanes of a retry have partition -1, and sort last.
        let of_retry = [of_topic.as_slice(), &[u8::MAX]].concat();
        let is_reading = match self.get(&registration) {
            Some(value) => value != forgotten,
            None => self
                .starting_with(of_topic)
                .any(|(key, _)| !key.starts_with(&of_retry)),
        };
        let progress = |lane| Progress::decode(self.get(&key(lane))?).ok();
        let mut lanes = 0..progress(0).map_or(1, |first| first.lanes.max(1));
        let least = lanes.try_fold(i64::MAX, |least, lane| {
            Some(progress(lane)?.cursor.min(least))
        });
        is_reading.then_some(least.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(topic: u8, partition: i32) -> SourceKey {
        SourceKey {
            topic_id: Uuid([topic; 16]),
            partition,
        }
    }

    fn store(
        keeper: &mut StateKeeper,
        mirror: &str,
        source: SourceKey,
        (lane, lanes): (i32, i32),
        cursor: i64,
    ) {
        let key = StateKey::Lane(mirror.to_owned(), LaneKey { source, lane });
        let progress = Progress {
            cursor,
            lanes,
            ..Progress::default()
        };
        keeper.load(&key.encode(), Some(&progress.encode()));
    }

    #[test]
    fn cursors_without_a_registration_cover_their_whole_topic() {
        let mut keeper = StateKeeper::default();
        store(&mut keeper, "a", source(255, 0), (0, 2), 7);
        store(&mut keeper, "b", source(255, 1), (0, 1), 9);
        store(&mut keeper, "retry", source(255, -1), (0, 1), 9);
        store(&mut keeper, "other", source(1, 0), (0, 1), 9);
        let both = |a, b| [("a".to_owned(), a), ("b".to_owned(), b)];
        assert_eq!(keeper.positions(source(255, 0)), both(0, 0));
        store(&mut keeper, "a", source(255, 0), (1, 2), 5);
        assert_eq!(keeper.positions(source(255, 0)), both(5, 0));
        assert_eq!(keeper.positions(source(255, 1)), both(0, 9));
    }

    #[test]
    fn a_registration_decides_and_forgetting_leaves_the_cursor() {
        let mut keeper = StateKeeper::default();
        store(&mut keeper, "a", source(1, 0), (0, 1), 7);
        for (topic, registration, expected) in [
            (1, Registration::Forgotten, None),
            (1, Registration::Matched, Some(7)),
            (1, Registration::Named, Some(7)),
            (2, Registration::Matched, Some(0)),
        ] {
            let (key, value) = StateKeeper::registration("a", Uuid([topic; 16]), registration);
            keeper.load(&key, Some(&value));
            assert_eq!(
                keeper.positions(source(topic, 0)).pop().map(|one| one.1),
                expected
            );
        }
    }
}
