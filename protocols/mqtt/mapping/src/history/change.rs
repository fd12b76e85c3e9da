//! How a change of rules extends the history, and how the history stays bounded.

use std::collections::BTreeSet;

use kafka_lite::catalog::TopicId;
use kafka_lite::order::CollectByInsert;

use super::{Basis, History, Rules, Span};
use crate::mapping::CATCH_ALL_TOPIC;
use crate::partition::PartitionName;

/// A topic at the moment of a change.
#[derive(Clone, Debug)]
pub struct TopicEnds {
    /// Its id.
    pub topic_id: TopicId,
    /// Its name.
    pub name: String,
    /// The high watermark of each partition.
    pub ends: Vec<i64>,
}

impl History {
    /// Whether a change to `next` has to cut a topic.
    #[must_use]
    pub fn is_affected(&self, next: &Rules, topic: &str) -> bool {
        let meaning = next.meaning(topic);
        (self.version == 0 && !meaning.filters.is_empty())
            || meaning != self.rules.meaning(topic)
            || self.rules.incoming.may_lose(&next.incoming, topic)
    }

    /// Puts `next` in force at the catalog's `version`. `topics` are the affected ones. Any other
    /// among them is taken to hold the messages of a rule that was never recorded.
    ///
    /// # Panics
    /// If `version` is not above that of the last change.
    pub fn change(&mut self, next: Rules, version: u64, topics: &[TopicEnds]) {
        assert!(version > self.version, "changes are ordered by version");
        for topic in topics {
            let (old, new) = (self.rules.meaning(&topic.name), next.meaning(&topic.name));
            // The span tells subscribers that these values have got other MQTT topics, or none.
            let changes_desired = old.publish_rule != new.publish_rule
                && (self.rules.outgoing.retains(&topic.name) || next.outgoing.retains(&topic.name))
                && topic.ends.iter().any(|end| *end > 0);
            let basis = match (old.filters.is_empty(), self.version) {
                (true, _) => Basis::Unnamed,
                (false, 0) => Basis::Assumed,
                (false, _) => Basis::Recorded,
            };
            let known = [old, new].into_iter().find(|one| !one.filters.is_empty());
            let span = Span {
                closed_at: version,
                meaning: known.unwrap_or_else(|| Rules::default().meaning(CATCH_ALL_TOPIC)),
                basis,
                ends: topic.ends.clone(),
            };
            let mut has_grown = false;
            for (partition, &end) in (0..).zip(&topic.ends) {
                let name = PartitionName {
                    topic_id: topic.topic_id,
                    partition,
                };
                self.lower_cuts(name, end);
                has_grown |= end > self.last_cut(name);
            }
            if has_grown || changes_desired {
                self.topics.entry(topic.topic_id).or_default().push(span);
            }
        }
        if self.rules.incoming.has_variable_topics() {
            self.replaced.insert(version, self.rules.incoming.clone());
        }
        (self.rules, self.version) = (next, version);
        self.index_cuts();
    }

    /// A partition has lost its newest records, and ends at `end`.
    pub fn handle_truncated(&mut self, name: PartitionName, end: i64) {
        self.lower_cuts(name, end);
        self.index_cuts();
    }

    /// The site is restored, and its partitions have these ends. The catalog's versions begin anew,
    /// so the changes are numbered from 1.
    pub fn handle_restored(&mut self, ends: &[(PartitionName, i64)]) {
        for &(name, end) in ends {
            self.lower_cuts(name, end);
        }
        self.replaced.clear();
        let spans = self.topics.values().flatten();
        let versions: BTreeSet<_> = spans.map(|span| span.closed_at).collect_by_insert();
        for span in self.topics.values_mut().flatten() {
            span.closed_at = versions.range(..=span.closed_at).count() as u64;
        }
        self.index_cuts();
    }

    fn lower_cuts(&mut self, name: PartitionName, end: i64) {
        let index = usize::try_from(name.partition).unwrap_or(usize::MAX);
        let spans = self.topics.get_mut(&name.topic_id).into_iter().flatten();
        for cut in spans.filter_map(|span| span.ends.get_mut(index)) {
            *cut = end.min(*cut);
        }
    }

    /// Forgets deleted topics, and joins the oldest spans with their successors until the rest fits
    /// `bytes_max` or each topic has one. Returns whether any were joined: their messages are still
    /// delivered, but with the successor's publish rule and place in the order.
    pub fn compact(&mut self, bytes_max: usize, exists: impl Fn(&TopicId) -> bool) -> bool {
        self.topics.retain(|topic_id, _| exists(topic_id));
        // All are forgotten before any spans are joined, which then have had several rules.
        while !self.replaced.is_empty() && self.span_bytes() > bytes_max {
            self.replaced.pop_first();
        }
        let mut has_joined = false;
        while self.span_bytes() > bytes_max {
            let earlier = self
                .topics
                .values()
                .flat_map(|one| one.iter().rev().skip(1));
            let versions: BTreeSet<_> = earlier.map(|span| span.closed_at).collect_by_insert();
            // An eighth at once, so that most changes rewrite nothing.
            let Some(&last) = versions.iter().nth(versions.len() >> 3) else {
                break;
            };
            self.topics.values_mut().for_each(|spans| join(spans, last));
            has_joined = true;
        }
        self.index_cuts();
        has_joined
    }
}

/// Joins the spans up to the version `last` with the next one.
fn join(spans: &mut Vec<Span>, last: u64) {
    let count = spans.partition_point(|span| span.closed_at <= last);
    let old = Vec::from_iter(spans.drain(..count.min(spans.len().saturating_sub(1))));
    let Some(next) = spans.first_mut() else {
        return;
    };
    for span in old.into_iter().rev() {
        next.basis = next.basis.min(span.basis);
        let meaning = &mut next.meaning;
        meaning.filters.extend(span.meaning.filters);
        meaning.filters.sort_unstable();
        meaning.filters.dedup();
        meaning.has_publishers |= span.meaning.has_publishers;
        meaning.publish_rule = meaning.publish_rule.take().or(span.meaning.publish_rule);
    }
}
