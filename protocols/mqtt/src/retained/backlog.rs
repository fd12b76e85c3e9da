//! The retained messages that one subscriber still has to receive.
//!
//! The backlog is a position per filter, not a list: messages stay in the index until the client
//! can take them, so a slow subscriber holds no memory.
//!
//! Invariants:
//! 1. Filters are served in the order of their subscription.
//! 2. The saved position never passes a message that was not acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kafka_lite::order::CollectByInsert;

use super::Missing;
use crate::live::CutId;

/// The backlog of one subscriber.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Each filter at most once.
    missing: VecDeque<(Arc<str>, Missing)>,
    /// Filter and topic of unacknowledged messages, by packet identifier.
    in_flight: BTreeMap<u16, (Arc<str>, Arc<str>)>,
    /// By filter, the first topic whose value has to follow the session's waiting messages.
    deferred: BTreeMap<Arc<str>, Arc<str>>,
}

impl Backlog {
    /// The backlog of a stored session. Each filter yields nothing until it is looked up again.
    #[must_use]
    pub fn resume(saved: &[(String, String)]) -> Self {
        let missing = saved.iter().map(|(filter, from)| {
            let from = from.as_str().into();
            (filter.as_str().into(), Missing { from, cut: 0 })
        });
        Self {
            missing: missing.collect(),
            ..Self::default()
        }
    }

    /// What to store: filters, each with the first topic that the client may not have.
    #[must_use]
    pub fn snapshot(&self) -> Vec<(String, String)> {
        let missing = self.missing.iter();
        let mut saved: BTreeMap<&str, &str> = missing
            .map(|(filter, one)| (&**filter, &*one.from))
            .collect_by_insert();
        let in_flight = self
            .in_flight
            .values()
            .map(|(filter, topic)| (filter, topic));
        for (filter, topic) in in_flight.chain(&self.deferred) {
            let from = saved.entry(filter).or_insert(topic);
            *from = (*from).min(topic);
        }
        let owned = |(filter, from): (&str, &str)| (filter.to_owned(), from.to_owned());
        saved.into_iter().map(owned).collect()
    }

    /// Sets what is missing for a filter; `None` when nothing is.
    pub fn set(&mut self, filter: &Arc<str>, missing: Option<Missing>) {
        self.missing.retain(|(other, _)| other != filter);
        self.deferred.remove(filter);
        if let Some(missing) = missing {
            self.missing.push_back((Arc::clone(filter), missing));
        }
    }

    /// The filter to serve next.
    #[must_use]
    pub fn first(&self) -> Option<(Arc<str>, Missing)> {
        self.missing.front().cloned()
    }

    /// Whether messages of a cut are missing.
    #[must_use]
    pub fn has_missing(&self, cut: CutId) -> bool {
        self.missing.iter().any(|(_, missing)| missing.cut == cut)
    }

    /// The messages of that filter before the topic `next` were sent or skipped; all with `None`.
    pub fn advance(&mut self, next: Option<Arc<str>>) {
        if let Some((from, (_, missing))) = next.zip(self.missing.front_mut()) {
            missing.from = from;
            return;
        }
        self.missing.pop_front();
        if self.missing.is_empty() {
            self.missing.shrink_to_fit();
        }
    }

    /// A topic's message was sent, and an acknowledgement follows.
    pub fn handle_sent(&mut self, filter: &Arc<str>, topic: &Arc<str>, packet_id: u16) {
        let sent = (Arc::clone(filter), Arc::clone(topic));
        self.in_flight.insert(packet_id, sent);
    }

    /// A topic's message was left out, and is missing until its filter is [set](Self::set) again.
    pub fn defer(&mut self, filter: &Arc<str>, topic: &Arc<str>) {
        self.deferred
            .entry(Arc::clone(filter))
            .or_insert_with(|| Arc::clone(topic));
    }

    /// The filters with such messages, each with the first topic.
    #[must_use]
    pub fn deferred(&self) -> BTreeMap<Arc<str>, Arc<str>> {
        self.deferred.clone()
    }

    /// The client acknowledged a message, which may be a retained one.
    pub fn handle_acknowledged(&mut self, packet_id: u16) {
        self.in_flight.remove(&packet_id);
    }

    /// The client unsubscribed from a filter.
    pub fn handle_unsubscribed(&mut self, filter: &str) {
        self.missing.retain(|(other, _)| **other != *filter);
        self.deferred.remove(filter);
        self.in_flight.retain(|_, (other, _)| **other != *filter);
    }
}
