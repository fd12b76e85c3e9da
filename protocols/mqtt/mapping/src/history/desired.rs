//! The desired values that a subscriber may have missed, because they had another rule or none.

use super::{Basis, History, Span};
use crate::partition::PartitionName;

impl History {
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
