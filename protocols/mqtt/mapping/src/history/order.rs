//! The order in which a subscriber or a bridge reads the spans of different partitions.
//!
//! A span waits only for spans that were closed earlier, so the oldest unread one never waits.

use super::{History, span_at};
use crate::partition::PartitionName;

/// The end of a span in a partition in which it has records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cut {
    closed_at: u64,
    name: PartitionName,
    end: i64,
}

/// Remembers the cuts that one reader has passed, so that a reader without a backlog does no work.
/// Start a new one when a cursor is added or moves back.
#[derive(Clone, Copy, Debug, Default)]
pub struct Order {
    version: u64,
    passed: usize,
}

impl Order {
    /// Whether the reader has passed all cuts. `cursor` gives its first unsent offset in each
    /// partition that it reads.
    pub fn is_current(
        &mut self,
        history: &History,
        cursor: impl Fn(PartitionName) -> Option<i64>,
    ) -> bool {
        if self.version != history.version {
            (self.version, self.passed) = (history.version, 0);
        }
        let rest = history.cuts.iter().skip(self.passed);
        self.passed += rest.take_while(|cut| cut.is_passed(&cursor)).count();
        self.passed >= history.cuts.len()
    }

    /// The end of the records from `offset` on that may be sent now.
    ///
    /// # Errors
    /// A partition that may hold older messages of the same MQTT topics.
    pub fn sendable_end(
        &mut self,
        history: &History,
        (topic, name, offset): (&str, PartitionName, i64),
        cursor: impl Fn(PartitionName) -> Option<i64>,
    ) -> Result<i64, PartitionName> {
        if self.is_current(history, &cursor) {
            return Ok(i64::MAX);
        }
        let present;
        let (closed_at, end, meaning) =
            match span_at(history.spans(&name.topic_id), name.partition, offset) {
                Some(span) => (span.closed_at, span.end(name.partition), &span.meaning),
                None => {
                    present = history.rules.meaning(topic);
                    (u64::MAX, i64::MAX, &present)
                }
            };
        let filters = Vec::from_iter(meaning.filters.iter().map(String::as_str));
        let is_related = |cut: &Cut| {
            let spans = history.spans(&cut.name.topic_id);
            span_at(spans, cut.name.partition, cut.end - 1)
                .is_some_and(|one| one.may_feed(&filters))
        };
        let rest = history.cuts.iter().skip(self.passed);
        let first = rest
            .take_while(|cut| cut.closed_at < closed_at)
            .find(|cut| cut.name != name && !cut.is_passed(&cursor) && is_related(cut));
        first.map_or(Ok(end), |cut| Err(cut.name))
    }
}

impl Cut {
    fn is_passed(&self, cursor: impl Fn(PartitionName) -> Option<i64>) -> bool {
        cursor(self.name).is_none_or(|offset| offset >= self.end)
    }
}

impl History {
    pub(super) fn index_cuts(&mut self) {
        self.cuts.clear();
        for (&topic_id, spans) in &self.topics {
            let previous = std::iter::once(None).chain(spans.iter().map(Some));
            for (previous, span) in previous.zip(spans) {
                let ends = (0..).zip(span.ends.iter().copied());
                let grown = ends.filter(|(at, end)| *end > previous.map_or(0, |one| one.end(*at)));
                self.cuts.extend(grown.map(|(partition, end)| Cut {
                    closed_at: span.closed_at,
                    name: PartitionName {
                        topic_id,
                        partition,
                    },
                    end,
                }));
            }
        }
        self.cuts.sort_unstable();
        let has_cut = |version: &u64| self.cuts.binary_search_by_key(version, |cut| cut.closed_at);
        self.replaced.retain(|version, _| has_cut(version).is_ok());
    }
}
