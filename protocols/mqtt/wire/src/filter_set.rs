//! A set of topic filters that is matched against many topics.

use crate::filter_index::FilterIndex;

/// Topic filters. A match follows the levels of the topic, and does not visit every filter.
#[derive(Debug, Default)]
pub struct FilterSet(FilterIndex<()>);

impl FilterSet {
    /// Adds a filter, without `$share/GROUP/`.
    pub fn insert(&mut self, filter: &str) {
        self.0.insert(&filter.into(), ());
    }

    /// Whether any filter matches the topic.
    #[must_use]
    pub fn matches(&self, topic: &str) -> bool {
        let mut is_match = false;
        self.0.visit(topic, &mut |_| is_match = true);
        is_match
    }
}
