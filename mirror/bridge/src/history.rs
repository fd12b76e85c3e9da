//! What a bridge remembers of its earlier settings, so that a change of them loses nothing.
//!
//! Layout            "Settings of a bridge" in `docs/formats/mqtt-sessions.md`.
//! Invariants        1. a new address, prefix or filter continues at the bridge's cursors.
//!                   2. one that returns continues where it stopped, and the filters that stayed
//!                      send nothing again for it.

use std::collections::BTreeMap;

use kafka_lite::serialize::append_postcard;
use mqtt_wire::filter::{covers, matches};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::limits::{BRIDGE_FORMER_CLIENTS_MAX, BRIDGE_FORMER_ROUTES_MAX};

const VERSION: u8 = 1;

/// A topic id and a partition number.
pub type PartitionKey = ([u8; 16], i32);

/// An offset in each partition.
pub type Offsets = BTreeMap<PartitionKey, i64>;

/// The value of a record.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    append_postcard(vec![VERSION], value)
}

/// `None` for a value of another version, or a damaged one.
#[must_use]
pub fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    postcard::from_bytes(value.strip_prefix(&[VERSION])?).ok()
}

/// A session that a bridge has had at a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteSession {
    /// `HOST:PORT`
    pub address: String,
    /// The client identifier, which also marks the messages that came from there.
    pub client_id: String,
    /// `topic.prefix`
    pub prefix: String,
    /// Its subscriptions.
    pub filters: Vec<String>,
}

impl RemoteSession {
    /// Whether they are the same session at the broker.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.address, &self.client_id) == (&other.address, &other.client_id)
    }

    /// Makes it the first of the sessions of its bridge.
    pub fn put_first(self, sessions: &mut Vec<Self>) {
        sessions.retain(|other| !self.is_same(other));
        sessions.truncate(BRIDGE_FORMER_CLIENTS_MAX);
        sessions.insert(0, self);
    }
}

/// Where messages are forwarded to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// `HOST:PORT`
    pub address: String,
    /// `forward.prefix`
    pub prefix: String,
}

/// Filters that have been equally far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Route {
    destination: Destination,
    filters: Vec<String>,
    /// It needs nothing below these. A current route lists only those above the cursors.
    sent: Offsets,
}

/// What a bridge forwards, and what it has forwarded before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    current: Vec<Route>,
    /// The latest first.
    former: Vec<Route>,
}

/// The effect of new settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The filters that are new for this destination, and lack what was forwarded before.
    pub added: Vec<String>,
    /// Those that were forwarded there before.
    pub returned: Vec<String>,
    /// Where the cursors go back to for them. 0 stands for the start of the log.
    pub rewinds: Offsets,
}

impl Route {
    fn offset(&self, key: &PartitionKey) -> i64 {
        self.sent.get(key).copied().unwrap_or(0)
    }
}

impl Routes {
    /// The filters that it forwards to a destination now; `None` if it forwards elsewhere.
    pub(crate) fn filters_to(&self, destination: &Destination) -> Option<Vec<&String>> {
        let mut routes = self.current.iter().peekable();
        routes
            .peek()
            .filter(|route| route.destination == *destination)?;
        Some(routes.flat_map(|route| &route.filters).collect())
    }

    /// Takes the settings with which a bridge starts, and its stored cursors.
    pub fn adopt(
        &mut self,
        destination: &Destination,
        filters: &[String],
        cursors: &Offsets,
    ) -> Change {
        let (mut change, mut front) = (Change::default(), cursors.clone());
        let Self {
            mut current,
            former,
        } = std::mem::take(self);
        for route in &mut current {
            for (key, cursor) in cursors {
                let offset = route.offset(key).max(*cursor);
                route.sent.insert(*key, offset);
                front
                    .entry(*key)
                    .and_modify(|known| *known = offset.max(*known));
            }
        }
        let (current_count, mut added) = (current.len(), filters.to_vec());
        for (index, mut route) in current.into_iter().chain(former).enumerate() {
            route.sent.retain(|key, _| cursors.contains_key(key));
            let is_wanted =
                |one: &String| route.destination == *destination && filters.contains(one);
            let (wanted, others): (Vec<_>, Vec<_>) =
                route.filters.iter().cloned().partition(is_wanted);
            added.retain(|one| !wanted.contains(one));
            if index >= current_count {
                change.returned.extend(wanted.iter().cloned());
            }
            for (list, filters) in [(&mut self.current, wanted), (&mut self.former, others)] {
                list.extend((!filters.is_empty()).then(|| Route {
                    filters,
                    ..route.clone()
                }));
            }
        }
        self.former.truncate(BRIDGE_FORMER_ROUTES_MAX);
        if !added.is_empty() {
            if current_count > 0 && front.values().any(|offset| *offset > 0) {
                change.added.clone_from(&added);
            }
            self.current.push(Route {
                destination: destination.clone(),
                filters: added,
                sent: front,
            });
        }
        for (key, cursor) in cursors {
            let first = self
                .current
                .iter()
                .map(|one| one.offset(key))
                .fold(*cursor, i64::min);
            if !change.returned.is_empty() {
                change.rewinds.insert(*key, first);
            }
            for route in self
                .current
                .iter_mut()
                .filter(|one| one.offset(key) <= first)
            {
                route.sent.remove(key);
            }
        }
        change
    }

    /// Whether it forwards a filter that `earlier` does not, to whichever destination.
    #[must_use]
    pub fn has_filter_beyond(&self, earlier: &Self) -> bool {
        let is_known = |filter| {
            earlier
                .current
                .iter()
                .any(|route| route.filters.contains(filter))
        };
        !self
            .current
            .iter()
            .flat_map(|route| &route.filters)
            .all(is_known)
    }

    /// The filters whose messages are held after a change to `filters`, given those `held` so far.
    /// A change that brings a held filter back undoes a mistake, so what it removes is not held.
    #[must_use]
    pub fn removed_filters(&self, held: &[String], filters: &[String]) -> Vec<String> {
        let mut removed = held.to_vec();
        removed.retain(|one| !filters.contains(one));
        if removed.len() == held.len() {
            let is_kept = |old: &String| filters.iter().any(|new| covers(new, old));
            let current = self.current.iter().flat_map(|route| &route.filters);
            removed.extend(
                current
                    .filter(|old| !is_kept(old) && !held.contains(old))
                    .cloned(),
            );
        }
        removed
    }

    /// Whether a message with this local topic was sent before the cursors went back.
    #[must_use]
    pub fn is_sent(&self, key: &PartitionKey, offset: i64, topic: &str) -> bool {
        let has_passed = |route: &Route| offset < route.offset(key);
        let is_due = |route: &Route| {
            !has_passed(route) && route.filters.iter().any(|one| matches(one, topic))
        };
        self.current.iter().any(has_passed) && !self.current.iter().any(is_due)
    }

    /// A replay sends a partition again from `offset` on.
    pub fn rewind(&mut self, key: &PartitionKey, offset: i64) {
        for sent in self
            .current
            .iter_mut()
            .filter_map(|one| one.sent.get_mut(key))
        {
            *sent = offset.min(*sent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Change, Destination, PartitionKey, Routes, decode, encode};

    const KEY: PartitionKey = ([1; 16], 0);

    fn start(routes: &mut Routes, prefix: &str, filters: &str, cursor: i64) -> Change {
        *routes = decode(&encode(routes)).unwrap();
        let destination = Destination {
            address: "b:1".to_owned(),
            prefix: prefix.to_owned(),
        };
        let filters = Vec::from_iter(filters.split(' ').map(str::to_owned));
        routes.adopt(&destination, &filters, &[(KEY, cursor)].into())
    }

    #[test]
    fn each_destination_continues_where_it_stopped() {
        let routes = &mut Routes::default();
        assert_eq!(start(routes, "a/", "#", 5), Change::default());
        let unchanged = routes.clone();
        assert_eq!(
            (start(routes, "a/", "#", 7), &*routes),
            (Change::default(), &unchanged)
        );
        let change = start(routes, "b/", "#", 10);
        assert_eq!((change.added.len(), change.rewinds.len()), (1, 0));
        assert_eq!(start(routes, "a/", "#", 30).rewinds[&KEY], 10);
        assert!(!routes.is_sent(&KEY, 10, "t"));
        assert_eq!(start(routes, "b/", "#", 20).rewinds[&KEY], 20);
        assert!(routes.is_sent(&KEY, 29, "t") && !routes.is_sent(&KEY, 30, "t"));
    }

    #[test]
    fn a_filter_that_returns_does_not_repeat_the_others() {
        let routes = &mut Routes::default();
        start(routes, "", "a b", 0);
        start(routes, "", "a typo", 10);
        assert_eq!(start(routes, "", "a b", 30).rewinds[&KEY], 10);
        assert_eq!(start(routes, "", "a b", 15), Change::default());
        assert!(routes.is_sent(&KEY, 29, "a") && !routes.is_sent(&KEY, 29, "b"));
        routes.rewind(&KEY, 20);
        assert!(routes.is_sent(&KEY, 19, "a") && !routes.is_sent(&KEY, 20, "a"));
    }
}
