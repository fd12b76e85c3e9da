//! The retained messages that one subscriber still has to receive.
//!
//! The backlog is a position per filter, not a list: messages stay in the index until the client
//! can take them, so a slow subscriber holds no memory.
//!
//! Invariants:
//! 1. Filters are served in the order of their subscription.
//! 2. The saved position never passes a message that was not acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_lite::order::CollectByInsert;

use super::Missing;
use crate::lazy::{Empty, Lazy};
use crate::live::CutId;
use crate::session::Subscription;

impl Missing {
    /// Stands for the subscription of a filter that has none, if this is a message that was
    /// unacknowledged at [`Backlog::handle_unsubscribed`].
    #[must_use]
    pub fn begun_delivery(&self, filter: &str) -> Option<Subscription> {
        (*self.from == *filter).then(|| Subscription {
            filter: filter.to_owned(),
            qos: 1,
            no_local: false,
            retain_as_published: false,
            identifier: None,
        })
    }
}

/// The place of a filter in the order of service: its cut, and a rising number.
type Place = (CutId, u64);

/// The backlog of one subscriber.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Each filter at most once.
    missing: BTreeMap<Place, (Arc<str>, Missing)>,
    /// The keys of `missing`, by filter.
    places: BTreeMap<Arc<str>, Place>,
    last_number: u64,
    /// Filter and topic of unacknowledged messages, by packet identifier.
    in_flight: BTreeMap<u16, (Arc<str>, Arc<str>)>,
    /// By filter, the first topic whose value has to follow the session's waiting messages.
    deferred: BTreeMap<Arc<str>, Arc<str>>,
}

impl Empty for Backlog {
    const EMPTY: &'static Self = &Self {
        missing: BTreeMap::new(),
        places: BTreeMap::new(),
        last_number: 0,
        in_flight: BTreeMap::new(),
        deferred: BTreeMap::new(),
    };
}

impl Lazy<Backlog> {
    /// Changes a backlog unless it is empty, and frees it once it is.
    pub fn update(&mut self, change: impl FnOnce(&mut Backlog)) {
        if let Some(backlog) = self.get_mut() {
            change(backlog);
        }
        self.free_if(Backlog::is_empty);
    }
}

impl Backlog {
    /// The backlog of a stored session. Each filter yields nothing until it is looked up again.
    #[must_use]
    pub fn resume(saved: &[(String, String)]) -> Self {
        let mut backlog = Self::default();
        for (filter, from) in saved {
            let from = from.as_str().into();
            backlog.set(&filter.as_str().into(), Some(Missing { from, cut: 0 }));
        }
        backlog
    }

    /// Whether all messages have been sent and acknowledged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.in_flight.is_empty() && self.deferred.is_empty()
    }

    /// What to store: filters, each with the first topic that the client may not have.
    #[must_use]
    pub fn snapshot(&self) -> Vec<(String, String)> {
        let missing = self.missing.values();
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
        self.remove_missing(filter);
        self.deferred.remove(filter);
        if let Some(missing) = missing {
            self.last_number += 1;
            let place = (missing.cut, self.last_number);
            self.places.insert(Arc::clone(filter), place);
            self.missing.insert(place, (Arc::clone(filter), missing));
        }
    }

    fn remove_missing(&mut self, filter: &str) {
        if let Some(place) = self.places.remove(filter) {
            self.missing.remove(&place);
        }
    }

    /// The filter to serve next.
    #[must_use]
    pub fn first(&self) -> Option<(Arc<str>, Missing)> {
        self.missing.values().next().cloned()
    }

    /// Whether messages of a cut are missing.
    #[must_use]
    pub fn has_missing(&self, cut: CutId) -> bool {
        let mut of_cut = self.missing.range((cut, 0)..=(cut, u64::MAX));
        of_cut.next().is_some()
    }

    /// The messages of that filter before the topic `next` were sent or skipped; all with `None`.
    pub fn advance(&mut self, next: Option<Arc<str>>) {
        if let Some((from, (_, missing))) = next.zip(self.missing.values_mut().next()) {
            missing.from = from;
        } else if let Some((filter, _)) = self.first() {
            self.remove_missing(&filter);
        }
    }

    /// A topic's message was sent, and an acknowledgement follows.
    pub fn handle_sent(&mut self, filter: &Arc<str>, topic: &Arc<str>, packet_id: u16) {
        let sent = (Arc::clone(filter), Arc::clone(topic));
        self.in_flight.insert(packet_id, sent);
    }

    /// A topic's message was left out, and is missing until its filter is [set](Self::set) again.
    pub fn defer(&mut self, filter: &Arc<str>, topic: &Arc<str>) {
        if self.deferred.get(filter).is_none_or(|first| topic < first) {
            self.deferred.insert(Arc::clone(filter), Arc::clone(topic));
        }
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

    /// The client unsubscribed from a filter. Each of its unacknowledged messages is still owed
    /// [MQTT-3.10.4-3], and from now on has its topic as its filter.
    pub fn handle_unsubscribed(&mut self, filter: &str) {
        self.remove_missing(filter);
        self.deferred.remove(filter);
        for (own_filter, topic) in self.in_flight.values_mut() {
            if **own_filter == *filter {
                *own_filter = Arc::clone(topic);
            }
        }
    }
}
