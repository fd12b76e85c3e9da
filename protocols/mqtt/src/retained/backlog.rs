//! The retained messages that one subscriber still has to receive.
//!
//! The backlog is a position per filter, not a list: messages stay in the index until the client
//! can take them, so a slow subscriber holds no memory.
//!
//! Invariants:
//! 1. A topic's retained message is sent before later live messages of that topic.
//! 2. The saved position never passes a message that was not acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_lite::order::CollectByInsert;

use super::Missing;
use crate::filter::matches;

/// The backlog of one subscriber.
#[derive(Debug, Default)]
pub struct Backlog {
    /// By filter.
    missing: BTreeMap<Arc<str>, Missing>,
    /// Filter and topic of unacknowledged messages, by packet identifier.
    in_flight: BTreeMap<u16, (Arc<str>, Arc<str>)>,
}

impl Backlog {
    /// The backlog of a stored session. Each filter yields nothing until it is looked up again.
    #[must_use]
    pub fn resume(saved: &[(String, String)]) -> Self {
        let missing = saved.iter().map(|(filter, from)| {
            let from = from.as_str().into();
            (filter.as_str().into(), Missing { from, end: 0 })
        });
        Self {
            missing: missing.collect_by_insert(),
            in_flight: BTreeMap::new(),
        }
    }

    /// What to store: filters, each with the first topic that the client may not have.
    #[must_use]
    pub fn snapshot(&self) -> Vec<(String, String)> {
        let missing = self.missing.iter();
        let mut saved: BTreeMap<&str, &str> = missing
            .map(|(filter, one)| (&**filter, &*one.from))
            .collect_by_insert();
        for (filter, topic) in self.in_flight.values() {
            let from = saved.entry(filter).or_insert(topic);
            *from = (*from).min(topic);
        }
        let owned = |(filter, from): (&str, &str)| (filter.to_owned(), from.to_owned());
        saved.into_iter().map(owned).collect()
    }

    /// Sets what is missing for a filter; `None` when nothing is.
    pub fn set(&mut self, filter: &Arc<str>, missing: Option<Missing>) {
        match missing {
            Some(missing) => self.missing.insert(Arc::clone(filter), missing),
            None => self.missing.remove(filter),
        };
    }

    /// The filter to serve next.
    #[must_use]
    pub fn first(&self) -> Option<(Arc<str>, Missing)> {
        let first = self.missing.first_key_value();
        first.map(|(filter, one)| (Arc::clone(filter), one.clone()))
    }

    /// A live message of this topic waits while the index has the topic below the returned offset.
    #[must_use]
    pub fn end_for(&self, topic: &str) -> Option<i64> {
        let missing = self.missing.iter();
        let ahead = missing.filter(|(filter, one)| *one.from <= *topic && matches(filter, topic));
        ahead.map(|(_, one)| one.end).max()
    }

    /// A topic's message was sent or skipped. With a packet identifier an acknowledgement follows.
    pub fn handle_sent(&mut self, filter: &Arc<str>, topic: &Arc<str>, packet_id: Option<u16>) {
        if let Some(packet_id) = packet_id {
            let sent = (Arc::clone(filter), Arc::clone(topic));
            self.in_flight.insert(packet_id, sent);
        }
        if let Some(one) = self.missing.get_mut(filter) {
            // The next name in the order of the index, since no topic contains NUL.
            one.from = format!("{topic}\0").into();
        }
    }

    /// The client acknowledged a message, which may be a retained one.
    pub fn handle_acknowledged(&mut self, packet_id: u16) {
        self.in_flight.remove(&packet_id);
    }

    /// The client unsubscribed from a filter.
    pub fn handle_unsubscribed(&mut self, filter: &str) {
        self.missing.remove(filter);
        self.in_flight.retain(|_, (other, _)| **other != *filter);
    }
}
