//! What each forwarded filter has done.

use mqtt_wire::filter::matches;

use super::Forwarder;

/// Since the start of the process. A message counts for every filter that matches it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilterCounts {
    /// Messages that the broker acknowledged, or that had QoS 0.
    pub messages: u64,
    /// Messages that are now in a dead-letter topic.
    pub dead_letters: u64,
}

/// One filter of `forward.filters`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterStatus {
    /// The filter.
    pub filter: String,
    /// Its counters.
    pub counts: FilterCounts,
    /// How the broker denies a topic that it matches.
    pub denial: Option<String>,
}

impl Forwarder {
    /// Changes the counts of the filters that match a queued message.
    pub(super) fn count_by_filter(&mut self, number: u64, change: fn(&mut FilterCounts)) {
        let Some(topic) = self.entry(number).map(|entry| entry.message.topic.clone()) else {
            return;
        };
        let filters = &self.selection.filters;
        let local = topic.strip_prefix(&self.selection.prefix).unwrap_or(&topic);
        for (filter, counts) in filters.iter().zip(&mut self.filter_counts) {
            if matches(filter, local) {
                change(counts);
            }
        }
    }

    pub(super) fn filter_statuses(&self) -> Vec<FilterStatus> {
        let prefix = &self.selection.prefix;
        let describe = |(filter, counts): (&String, &FilterCounts)| {
            let is_its_topic =
                |topic: &str| matches(filter, topic.strip_prefix(prefix).unwrap_or(topic));
            FilterStatus {
                filter: filter.clone(),
                counts: *counts,
                denial: self.denials.refusal_of_any(is_its_topic),
            }
        };
        let filters = self.selection.filters.iter();
        filters.zip(&self.filter_counts).map(describe).collect()
    }
}
