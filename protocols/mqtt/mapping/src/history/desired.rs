//! The desired values that a subscriber may have missed, because they had another rule or none.

use super::{Basis, History, Span};
use crate::mapping::OutgoingRule;
use crate::partition::PartitionName;

impl History {
    /// The offset at which a rule with `retain=true` first stopped naming a partition's values.
    /// Devices may still have its values, so later tombstones must stay in case it returns.
    #[must_use]
    pub fn desired_rule_end(&self, topic: &str, name: PartitionName) -> Option<i64> {
        let route = |rule: &OutgoingRule| rule.retains().then(|| rule.route());
        let route_of = |span: &Span| {
            let rule = span.meaning.publish_rule.as_ref();
            rule.filter(|_| span.basis != Basis::Unnamed)
                .and_then(route)
        };
        let spans = self.spans(&name.topic_id);
        let present = self.rules.outgoing.rule(topic).and_then(route);
        let following = spans.iter().skip(1).map(route_of).chain([present]);
        let has_ended = |(span, next): &(&Span, Option<String>)| {
            route_of(span).is_some_and(|own| Some(&own) != next.as_ref())
        };
        let (span, _) = spans.iter().zip(following).find(has_ended)?;
        Some(span.end(name.partition))
    }

    /// The offset below which a subscriber may lack the desired values of a partition, if it has
    /// had those of the rules at the catalog's version `since`. With `is_new`, the partition is
    /// younger.
    #[must_use]
    pub fn missed_desired_end(
        &self,
        (topic, name): (&str, PartitionName),
        (since, is_new): (u64, bool),
    ) -> i64 {
        let Some(rule) = self
            .rules
            .outgoing
            .rule(topic)
            .filter(|rule| rule.retains())
        else {
            return 0;
        };
        let had_other_rule = |span: &Span| match span.basis {
            Basis::Recorded => span.meaning.publish_rule.as_ref() != Some(rule),
            // The subscriber reads a new partition from its beginning.
            Basis::Assumed => !is_new,
            Basis::Unnamed => true,
        };
        let mut spans = self.spans(&name.topic_id).iter();
        let last = spans.rfind(|span| span.closed_at > since && had_other_rule(span));
        last.map_or(0, |span| span.end(name.partition))
    }
}
