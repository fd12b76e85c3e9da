//! When the metadata of each topic is requested next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// At most one time for each topic. Topics with the same time share a request.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    by_topic: BTreeMap<String, Duration>,
    by_time: BTreeMap<Duration, BTreeSet<String>>,
}

impl Schedule {
    /// Schedules a topic, unless it is due earlier.
    pub(super) fn request_by(&mut self, topic: &str, at: Duration) {
        if self.by_topic.get(topic).is_some_and(|known| *known <= at) {
            return;
        }
        self.remove(topic);
        self.by_topic.insert(topic.to_owned(), at);
        self.by_time.entry(at).or_default().insert(topic.to_owned());
    }

    pub(super) fn remove(&mut self, topic: &str) {
        if let Some(at) = self.by_topic.remove(topic)
            && let Some(topics) = self.by_time.get_mut(&at)
        {
            topics.remove(topic);
            if topics.is_empty() {
                self.by_time.remove(&at);
            }
        }
    }

    pub(super) fn contains(&self, topic: &str) -> bool {
        self.by_topic.contains_key(topic)
    }

    pub(super) fn due(&self, now: Duration) -> impl Iterator<Item = &String> {
        self.by_time.range(..=now).flat_map(|(_, topics)| topics)
    }

    pub(super) fn next_time(&self) -> Option<Duration> {
        self.by_time.keys().next().copied()
    }

    /// The number of separate requests that are scheduled.
    pub(super) fn request_count(&self) -> u64 {
        self.by_time.len() as u64
    }
}
