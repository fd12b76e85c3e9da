//! The subscriptions of one client, and which messages of the log each of them covers.
//!
//! A client has one cursor per partition for all its filters. While that cursor lags, a new filter
//! must not match the older messages, so a [`Begin`] records the offset at which it starts.
//!
//! Source: MQTT 5.0 §3.3.4, §3.8.4.

use std::cell::OnceCell;

use crate::filter::{matches, overlap};
use crate::limits::{BEGINS_MAX, REPLACED_FILTERS_MAX, UNINDEXED_SUBSCRIPTIONS_MAX};
use crate::live::CutId;
use crate::message::Qos;
use crate::routing::FilterIndex;
use crate::session::{Begin, PartitionName, Session, Subscription, subscriptions_before};

/// How a message is delivered under all subscriptions that match it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Match {
    /// The highest granted QoS.
    pub qos: Qos,
    /// One of them has Retain As Published.
    pub keeps_retain: bool,
    /// Their subscription identifiers.
    pub identifiers: Vec<u32>,
}

/// Subscriptions in the order in which they were made.
#[derive(Debug, Default)]
pub struct Subscriptions {
    list: Vec<Subscription>,
    /// The first so many are active. The partitions of the others have no cursor yet, so they match
    /// no record and are not stored: the next connection would read those from the beginning.
    active: usize,
    /// The cuts of the following ones, as far as they have one.
    cuts: Vec<CutId>,
    begins: Vec<Begin>,
    /// Filters that were removed since the last one was added. A client that subscribes to `a/+`
    /// and then drops `a/x` has always wanted `a/x`, so these topics need no start of `a/+`.
    replaced: Vec<String>,
    /// Positions in a long `list`; built when a message needs it.
    index: OnceCell<Box<FilterIndex<usize>>>,
}

impl Subscriptions {
    /// The subscriptions of a session.
    #[must_use]
    pub fn resume(session: &Session) -> Self {
        Self {
            list: session.subscriptions.clone(),
            active: session.subscriptions.len(),
            cuts: Vec::new(),
            begins: session.begins.clone(),
            replaced: Vec::new(),
            index: OnceCell::new(),
        }
    }

    /// All of them, active or not.
    #[must_use]
    pub fn all(&self) -> &[Subscription] {
        &self.list
    }

    /// Those whose partitions have cursors.
    #[must_use]
    pub fn active(&self) -> &[Subscription] {
        self.list.get(..self.active).unwrap_or_default()
    }

    /// Those that have started by a cut, and are not active yet.
    #[must_use]
    pub fn inactive(&self, cut: CutId) -> &[Subscription] {
        self.list
            .get(self.active..self.count_by(cut))
            .unwrap_or_default()
    }

    /// The cuts of the subscriptions that are not active yet, ascending.
    #[must_use]
    pub fn open_cuts(&self) -> Vec<CutId> {
        let mut cuts = self.cuts.clone();
        cuts.dedup();
        cuts
    }

    /// The subscriptions that were added since the last cut start at this one.
    pub fn handle_cut(&mut self, cut: CutId) {
        self.cuts.resize(self.list.len() - self.active, cut);
    }

    fn count_by(&self, cut: CutId) -> usize {
        self.active + self.cuts.partition_point(|own| *own <= cut)
    }

    /// The subscription to a filter.
    #[must_use]
    pub fn get(&self, filter: &str) -> Option<&Subscription> {
        self.list.iter().find(|one| one.filter == filter)
    }

    /// Adds a subscription or replaces that of the same filter; false if there are too many.
    pub fn put(&mut self, subscription: Subscription, count_max: usize) -> bool {
        let mut known = self.list.iter_mut();
        if let Some(earlier) = known.find(|one| one.filter == subscription.filter) {
            *earlier = subscription;
        } else if self.list.len() < count_max {
            if let Some(index) = self.index.get_mut() {
                index.insert(&subscription.filter.as_str().into(), self.list.len());
            }
            self.list.push(subscription);
            self.replaced = Vec::new();
        } else {
            return false;
        }
        true
    }

    /// Removes the subscription to a filter; false if there is none.
    pub fn remove(&mut self, filter: &str) -> bool {
        let Some(index) = self.list.iter().position(|one| one.filter == filter) else {
            return false;
        };
        let removed = self.list.remove(index);
        let mut newer = self.list.iter().skip(index);
        if self.replaced.len() < REPLACED_FILTERS_MAX
            && newer.any(|other| overlap(&other.filter, filter))
        {
            self.replaced.push(removed.filter);
        }
        self.index.take();
        if (self.active..self.active + self.cuts.len()).contains(&index) {
            self.cuts.remove(index - self.active);
        }
        let without = |count: usize| count - usize::from(index < count);
        self.active = without(self.active);
        for begin in &mut self.begins {
            begin.earlier = without(begin.earlier);
        }
        true
    }

    /// The new filters start at `end` in a partition whose cursor is at `oldest`. False if that
    /// cannot be recorded ([`BEGINS_MAX`]): they also match the messages in between.
    pub fn begin_at(&mut self, name: PartitionName, oldest: i64, end: i64) -> bool {
        let begins = &mut self.begins;
        begins.retain(|begin| begin.name != name || oldest < begin.offset);
        let is_known = |one: &Begin| one.name == name && one.offset >= end;
        if oldest >= end || begins.iter().any(is_known) {
            return true;
        }
        let fits = begins.len() < BEGINS_MAX;
        begins.extend(fits.then_some(Begin {
            name,
            offset: end,
            earlier: self.active,
        }));
        fits
    }

    /// Every partition of the filters of a cut has a cursor now.
    pub fn activate(&mut self, cut: CutId) {
        let count = self.count_by(cut);
        self.cuts = self.cuts.split_off(count - self.active);
        self.active = count;
    }

    /// Matches the message at an offset; `is_own` if this client published it.
    #[must_use]
    pub fn matching(
        &self,
        topic: &str,
        is_own: bool,
        (name, offset): (PartitionName, i64),
    ) -> Option<Match> {
        let count = subscriptions_before(&self.begins, name, offset).min(self.active);
        self.matching_first(count, topic, is_own)
    }

    /// Matches an announced message that follows this cut and no later one.
    #[must_use]
    pub fn matching_announced(&self, topic: &str, is_own: bool, last_cut: CutId) -> Option<Match> {
        self.matching_first(self.count_by(last_cut), topic, is_own)
    }

    fn matching_first(&self, mut count: usize, topic: &str, is_own: bool) -> Option<Match> {
        if count < self.list.len() && self.replaced.iter().any(|filter| matches(filter, topic)) {
            count = self.list.len();
        }
        let mut found: Option<Match> = None;
        let mut add = |one: &Subscription| {
            if !one.is_shared() && matches(&one.filter, topic) && !(one.no_local && is_own) {
                let found = found.get_or_insert_default();
                found.qos = found.qos.max(one.quality());
                found.keeps_retain |= one.retain_as_published;
                found.identifiers.extend(one.identifier);
            }
        };
        if self.list.len() <= UNINDEXED_SUBSCRIPTIONS_MAX {
            self.list.iter().take(count).for_each(add);
        } else {
            self.index().visit(topic, &mut |positions| {
                let begun = positions.iter().filter(|position| **position < count);
                begun.filter_map(|at| self.list.get(*at)).for_each(&mut add);
            });
        }
        found
    }

    fn index(&self) -> &FilterIndex<usize> {
        self.index.get_or_init(|| {
            let mut index = FilterIndex::default();
            for (position, one) in self.list.iter().enumerate() {
                index.insert(&one.filter.as_str().into(), position);
            }
            Box::new(index)
        })
    }

    /// Writes the subscriptions into a session whose cursors are set.
    pub fn snapshot(&mut self, session: &mut Session) {
        let (active, new) = self.list.split_at(self.active);
        // A shared subscription has cursors of its own.
        let new = new.iter().filter(|one| one.is_shared());
        session.subscriptions = active.iter().chain(new).cloned().collect();
        self.begins.retain(|begin| {
            let mut cursors = session.cursors.iter();
            cursors.any(|cursor| cursor.name == begin.name && cursor.offset < begin.offset)
        });
        session.begins.clone_from(&self.begins);
    }
}

#[cfg(test)]
mod tests {
    use super::{Subscription, Subscriptions, UNINDEXED_SUBSCRIPTIONS_MAX, matches};
    use crate::simulation::{Random, partition, random_filter, random_topic};

    #[test]
    fn a_long_list_matches_like_a_short_one() {
        let (mut random, mut subscriptions) =
            (Random(test_seeds::single(1)), Subscriptions::default());
        for identifier in 0..1000 {
            let subscription = Subscription {
                filter: random_filter(&mut random),
                qos: 1,
                no_local: false,
                retain_as_published: false,
                identifier: Some(identifier),
            };
            assert!(subscriptions.put(subscription, usize::MAX));
            if random.one_in(5) {
                subscriptions.remove(&random_filter(&mut random));
            }
            subscriptions.handle_cut(0);
            subscriptions.activate(0);
            let topic = random_topic(&mut random);
            let all = subscriptions.all().iter();
            let matching = all.filter(|one| matches(&one.filter, &topic));
            let mut expected: Vec<u32> = matching.filter_map(|one| one.identifier).collect();
            let found = subscriptions.matching(&topic, false, (partition(0), 0));
            let mut found = found.unwrap_or_default().identifiers;
            found.sort_unstable();
            expected.sort_unstable();
            assert_eq!(found, expected, "{topic}");
        }
        assert!(subscriptions.all().len() > UNINDEXED_SUBSCRIPTIONS_MAX);
    }
}
