//! The rules in force, and what earlier rules made of the records that were stored under them.
//!
//! A change of rules *cuts* each Kafka topic that it affects at the end offsets of its partitions.
//! The records between two cuts are a *span*. Those after the last cut have the present rules.
//!
//! Invariants:
//! 1. No message is being appended while the end offsets are taken.
//! 2. A topic is cut whenever an MQTT topic may leave it. So of two messages of one MQTT topic that
//!    a change has separated, the older is in a span that was closed earlier.
//! 3. The spans of a topic ascend, by version and in the end of each partition.
//!
//! Layout: `docs/formats/mqtt-rules.md`.

mod change;
mod desired;
mod order;
mod reading;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use kafka_lite::catalog::TopicId;
use mqtt_wire::filter::overlap;
use serde::{Deserialize, Serialize};

pub use self::change::TopicEnds;
use self::order::Cut;
pub use self::order::Order;
pub use self::reading::{Decoder, Publication, UnnamedRecord, is_dead_letter};
pub use self::stored::SPACE;
use crate::mapping::{CATCH_ALL_TOPIC, Mapping, Outgoing, OutgoingRule, TopicSource};
use crate::partition::PartitionName;

/// Stands for every MQTT topic, including those with `$` that `#` does not match.
const ANY_TOPIC: &str = "";

/// The rules of both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// `mqtt.rules`
    pub incoming: Mapping,
    /// `mqtt.publish.rules`
    pub outgoing: Outgoing,
}

impl Rules {
    /// Whether new records of a Kafka topic may be messages that `filter` matches.
    #[must_use]
    pub fn may_feed(&self, topic: &str, filter: &str) -> bool {
        self.incoming.may_feed(topic, filter) || self.outgoing.may_feed(topic, filter)
    }

    /// Whether a subscriber of `filter` has to read a Kafka topic. See [`Mapping::may_route`].
    /// Under a publish rule, a record can name any MQTT topic in its header.
    #[must_use]
    pub fn may_deliver(&self, topic: &str, filter: &str) -> bool {
        self.incoming.may_route(topic, filter) || self.outgoing.rule(topic).is_some()
    }

    /// The same for a bridge. A bridge keeps what it reads from retention, so it expects other
    /// MQTT topics than that of a publish rule only if the rule has `topic=header`.
    #[must_use]
    pub fn may_forward(&self, topic: &str, filter: &str) -> bool {
        let rule = self.outgoing.rule(topic);
        self.incoming.may_route(topic, filter)
            || self.outgoing.may_feed(topic, filter)
            || rule.and_then(OutgoingRule::topic_source) == Some(TopicSource::Header)
    }

    fn meaning(&self, topic: &str) -> Meaning {
        let mut filters = match topic {
            CATCH_ALL_TOPIC => vec![ANY_TOPIC.to_owned()],
            _ => self.incoming.filters_of(topic).map(str::to_owned).collect(),
        };
        let has_publishers = !filters.is_empty();
        let publish_rule = self.outgoing.rule(topic).cloned();
        filters.extend(publish_rule.iter().map(|rule| rule.filter(topic)));
        Meaning {
            filters,
            has_publishers,
            publish_rule,
        }
    }
}

/// What one set of rules makes of one Kafka topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Meaning {
    /// They cover the MQTT topics of all its messages. Empty if no rule names it.
    filters: Vec<String>,
    /// MQTT clients' messages go there.
    has_publishers: bool,
    publish_rule: Option<OutgoingRule>,
}

impl Meaning {
    fn may_feed(&self, filter: &str) -> bool {
        let meets = |own: &String| own == ANY_TOPIC || filter == ANY_TOPIC || overlap(own, filter);
        self.filters.iter().any(meets)
    }
}

/// Where the meaning of a span comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Basis {
    /// From the rules that it was stored under.
    Recorded,
    /// It is older than the history, and is taken to have the first known rules.
    Assumed,
    /// No rule named the topic. It has the next rules, whose publish rule only bridges apply.
    Unnamed,
}

/// The records of a topic between two cuts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    /// The catalog's version at the change that ended it.
    closed_at: u64,
    meaning: Meaning,
    basis: Basis,
    /// By partition number.
    ends: Vec<i64>,
}

impl Span {
    fn end(&self, partition: i32) -> i64 {
        let index = usize::try_from(partition).unwrap_or(usize::MAX);
        self.ends.get(index).copied().unwrap_or(0)
    }

    fn may_feed(&self, filters: &[&str]) -> bool {
        filters.iter().any(|filter| self.meaning.may_feed(filter))
    }
}

/// Earlier rules that gave a transform messages which now bypass it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bypassed {
    /// The transform's name at that time.
    pub transform: String,
    /// Its topic at that time.
    pub topic: String,
    /// The rules.
    pub rules: Mapping,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    rules: Rules,
    version: u64,
    /// What the warnings about bypassed transforms are based on.
    pub bypassed: Vec<Bypassed>,
    topics: BTreeMap<TopicId, Vec<Span>>,
    /// The rules that each change has replaced, by its version, if they have variable topics. They
    /// only spare subscribers the spans of other devices' topics, so any may be forgotten.
    replaced: BTreeMap<u64, Mapping>,
    /// Derived from `topics`, in the order of the changes.
    cuts: Vec<Cut>,
}

impl History {
    /// Rules that are not stored, and whose predecessors are unknown.
    #[must_use]
    pub fn unrecorded(rules: Rules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    /// The rules for new records.
    #[must_use]
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// The catalog's version when it was last stored; 0 if it never was.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Whether a topic has records from before a change of its rules.
    #[must_use]
    pub fn has_spans(&self, topic_id: &TopicId) -> bool {
        self.topics.contains_key(topic_id)
    }

    /// Whether earlier rules stored MQTT clients' messages in a topic, which a filter may match.
    #[must_use]
    pub fn had_publishers(&self, topic_id: &TopicId, filters: &[&str]) -> bool {
        let mut spans = self.spans(topic_id).iter();
        spans.any(|span| span.meaning.has_publishers && span.may_feed(filters))
    }

    /// The end of the last span that a filter may match; 0 if there is none.
    #[must_use]
    pub fn backlog_end(&self, name: PartitionName, filters: &[&str]) -> i64 {
        let mut spans = self.spans(&name.topic_id).iter();
        let last = spans.rfind(|span| span.may_feed(filters));
        last.map_or(0, |span| span.end(name.partition))
    }

    /// Whether a change after `version` has ended a span that a filter may match.
    #[must_use]
    pub fn was_fed_after(&self, topic_id: &TopicId, filters: &[&str], version: u64) -> bool {
        let mut spans = self.spans(topic_id).iter();
        spans.any(|span| span.closed_at > version && span.may_feed(filters))
    }

    /// The offset from which a partition has the present rules.
    #[must_use]
    pub fn last_cut(&self, name: PartitionName) -> i64 {
        let last = self.spans(&name.topic_id).last();
        last.map_or(0, |span| span.end(name.partition))
    }

    /// Where a subscriber starts in a partition that it had no reason to read at the catalog's
    /// version `since`; `None` if it still has none. With `is_new`, the partition is younger.
    #[must_use]
    pub fn start(
        &self,
        (topic, name): (&str, PartitionName),
        filters: &[&str],
        (since, is_new): (u64, bool),
    ) -> Option<i64> {
        let mut start = 0;
        for span in self.spans(&name.topic_id) {
            if span.closed_at > since
                && (is_new || span.basis == Basis::Recorded)
                && self.may_deliver(topic, span, filters)
            {
                return Some(start);
            }
            start = span.end(name.partition);
        }
        let is_fed = filters.iter().any(|one| self.rules.may_deliver(topic, one));
        is_fed.then_some(start)
    }

    /// Whether a subscriber at `cursor` still has to read a partition for earlier rules. A home of
    /// an older release may have stored the messages of clients after the cut.
    #[must_use]
    pub fn has_backlog(
        &self,
        (topic, name): (&str, PartitionName),
        filters: &[&str],
        cursor: i64,
    ) -> bool {
        self.spans(&name.topic_id).iter().any(|span| {
            (cursor < span.end(name.partition) || span.meaning.has_publishers)
                && self.may_deliver(topic, span, filters)
        })
    }

    /// As [`Rules::may_deliver`], for the records of a span.
    fn may_deliver(&self, topic: &str, span: &Span, filters: &[&str]) -> bool {
        if span.meaning.publish_rule.is_some() {
            return !filters.is_empty();
        }
        let is_exact = span.basis == Basis::Recorded;
        let rules = self.replaced.get(&span.closed_at).filter(|_| is_exact);
        span.may_feed(filters)
            && rules.is_none_or(|rules| filters.iter().any(|filter| rules.may_route(topic, filter)))
    }

    fn spans(&self, topic_id: &TopicId) -> &[Span] {
        self.topics.get(topic_id).map_or(&[], Vec::as_slice)
    }
}

/// `None` for an offset after the last cut.
fn span_at(spans: &[Span], partition: i32, offset: i64) -> Option<&Span> {
    spans.get(spans.partition_point(|span| span.end(partition) <= offset))
}
