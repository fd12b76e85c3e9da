//! The topics that a downlink looks for, and the interval at which it does so.

use std::time::Duration;

use kafka_lite::backoff::Backoff;
use mirror_policy::limits::{
    FREE_LISTING_BYTES, LISTING_INTERVAL_MAX, METADATA_AGE_DEFAULT, METADATA_PAUSE,
};
use mirror_policy::refusal::price;
use mirror_policy::topic_names::TopicPatterns;

use super::topic::Topic;

/// The shortest pause between two requests for a topic that the centre does not have yet.
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(2);

/// Topics that are looked for, whether they exist or not.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Their names.
    pub patterns: TopicPatterns,
    /// Time after which they are looked for again.
    pub age: Duration,
}

/// The periodic refresh of a [`Selection`].
#[derive(Debug)]
pub(super) struct Refresh {
    pub(super) selection: Selection,
    pub(super) due_at: Duration,
    /// Until then, a refresh requests only the known topics.
    list_at: Duration,
    backoff: Backoff,
}

impl Selection {
    /// The patterns without a wildcard.
    pub(super) fn full_names(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().filter(|name| !name.contains('*'))
    }

    /// The pause before an absent topic is requested again, which costs `bytes`. A broker that has
    /// just started may not know a topic yet, and a deleted one soon costs no more than the others.
    pub(super) fn search_pause(&self, now: Duration, topic: &mut Topic, bytes: u64) -> Duration {
        if topic.wanted_partitions.is_some() {
            let first = METADATA_PAUSE.0;
            return topic.backoff.fail_without_jitter(first, self.age);
        }
        let pause = topic.streak.fail(now, bytes);
        pause.max(SEARCH_PAUSE_MIN).min(self.age)
    }
}

impl Refresh {
    pub(super) fn new(selection: Selection) -> Self {
        Self {
            selection,
            due_at: Duration::ZERO,
            list_at: Duration::ZERO,
            backoff: Backoff::default(),
        }
    }

    /// Whether the refresh is a request for all topics of the centre.
    pub(super) fn lists_all(&self, now: Duration) -> bool {
        self.selection.patterns.has_wildcard() && self.list_at <= now
    }

    /// `list_bytes` is the size of a list of all topics, or 0. A large list delays the next one,
    /// unless the operator has asked for a shorter interval than the default.
    pub(super) fn handle_answered(&mut self, now: Duration, list_bytes: u64) {
        self.due_at = now + self.selection.age;
        self.backoff.reset();
        if self.selection.age >= METADATA_AGE_DEFAULT && list_bytes > FREE_LISTING_BYTES {
            self.list_at = now + price(list_bytes).min(LISTING_INTERVAL_MAX);
        }
    }

    pub(super) fn handle_failed(&mut self, now: Duration) {
        let (first, longest) = (METADATA_PAUSE.0, self.selection.age);
        self.due_at = now + self.backoff.fail_without_jitter(first, longest);
    }
}
