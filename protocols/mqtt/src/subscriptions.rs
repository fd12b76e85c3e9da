//! The subscriptions of one client, and which messages of the log each of them covers.
//!
//! A client has one cursor per partition for all its filters. While that cursor lags, a new filter
//! must not match the older messages, so a [`Begin`] records the offset at which it starts.
//!
//! Source: MQTT 5.0 §3.3.4, §3.8.4.

use std::cell::OnceCell;
use std::ops::Range;

use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter::{matches, overlap};
use mqtt_wire::filter_index::FilterIndex;
use mqtt_wire::message::Qos;
use smallvec::SmallVec;

use crate::limits::{BEGINS_MAX, REPLACED_FILTERS_MAX, UNINDEXED_SUBSCRIPTIONS_MAX};
use crate::live::CutId;
use crate::session::{Begin, Session, Subscription, subscriptions_before};
use crate::store::Kept;
use crate::sys::is_in_tree;

/// How a message is delivered under all subscriptions that match it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Match {
    /// The highest granted QoS.
    pub qos: Qos,
    /// One of those without an identifier has Retain As Published.
    keeps_retain: bool,
    /// Ordered by their identifiers.
    identified: SmallVec<MessageCopy, 2>,
}

/// One PUBLISH of a message. Each subscription identifier gets its own, because Node-RED ignores a
/// PUBLISH with several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCopy {
    /// `None` if no subscription that matches has one.
    pub identifier: Option<u32>,
    /// One of its subscriptions has Retain As Published.
    pub keeps_retain: bool,
    /// The highest QoS granted to them.
    granted_qos: Qos,
}

impl Match {
    fn add(&mut self, subscription: &Subscription) {
        let (identifier, qos) = (subscription.identifier, subscription.quality());
        self.qos = self.qos.max(qos);
        if identifier.is_none() {
            self.keeps_retain |= subscription.retain_as_published;
            return;
        }
        let copies = &mut self.identified;
        let position = copies.partition_point(|copy| copy.identifier < identifier);
        match copies.get_mut(position) {
            Some(copy) if copy.identifier == identifier => {
                copy.keeps_retain |= subscription.retain_as_published;
                copy.granted_qos = copy.granted_qos.max(qos);
            }
            Some(_) | None => {
                let copy = MessageCopy {
                    identifier,
                    keeps_retain: subscription.retain_as_published,
                    granted_qos: qos,
                };
                copies.insert(position, copy);
            }
        }
    }

    /// The copies that go first with QoS 0, and the one that has [`Match::qos`] and a place in the
    /// send window. That one also serves the subscriptions without an identifier.
    ///
    /// The choice does not depend on the order of the subscriptions, so a resend repeats it.
    #[inline]
    pub fn into_copies(self) -> (impl Iterator<Item = MessageCopy>, MessageCopy) {
        let all = self.identified;
        let highest = all.iter().max_by_key(|copy| copy.granted_qos);
        let mut tracked = highest.copied().unwrap_or_default();
        tracked.keeps_retain |= self.keeps_retain;
        let is_untracked = move |copy: &MessageCopy| copy.identifier != tracked.identifier;
        (all.into_iter().filter(is_untracked), tracked)
    }
}

/// Subscriptions in the order in which they were made.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// A removed one leaves a hole until half are holes, so that the others keep their positions.
    list: Vec<Option<Subscription>>,
    hole_count: usize,
    /// How many are in `$SYS`.
    sys_count: usize,
    /// Those below this position are active. The partitions of the others have no cursor yet, so
    /// they match no record and are not stored: the next connection would read those from the
    /// beginning.
    active: usize,
    /// The cuts of the following positions, as far as they have one.
    cuts: Vec<CutId>,
    /// Below this position nothing has changed since the last snapshot.
    unchanged_end: usize,
    /// Nor from this position on, if the list has not grown.
    unchanged_start: Option<usize>,
    /// Their `earlier` is a position, and becomes a count in a session.
    begins: Vec<Begin>,
    /// Filters that were removed since the last one was added. A client that subscribes to `a/+`
    /// and then drops `a/x` has always wanted `a/x`, so these topics need no start of `a/+`.
    replaced: Vec<String>,
    /// Positions in a long `list`; built when it is needed.
    index: OnceCell<Box<FilterIndex<usize>>>,
}

impl Subscriptions {
    /// The subscriptions of a session.
    #[must_use]
    pub fn resume(session: &Session) -> Self {
        let all = session.subscriptions.iter();
        Self {
            sys_count: all.filter(|it| is_in_tree(&it.filter)).count(),
            list: session.subscriptions.iter().cloned().map(Some).collect(),
            active: session.subscriptions.len(),
            begins: session.begins.clone(),
            ..Self::default()
        }
    }

    /// The length of [`Subscriptions::all`].
    #[must_use]
    pub fn count(&self) -> usize {
        self.list.len() - self.hole_count
    }

    /// Whether any is in `$SYS`.
    #[must_use]
    pub fn has_sys_filter(&self) -> bool {
        self.sys_count > 0
    }

    /// All of them, active or not.
    pub fn all(&self) -> impl Iterator<Item = &Subscription> {
        self.list.iter().flatten()
    }

    /// Those whose partitions have cursors.
    pub fn active(&self) -> impl Iterator<Item = &Subscription> {
        self.between(0..self.active)
    }

    /// Those that have started by a cut, and are not active yet.
    pub fn inactive(&self, cut: CutId) -> impl Iterator<Item = &Subscription> {
        self.between(self.active..self.count_by(cut))
    }

    fn between(&self, positions: Range<usize>) -> impl Iterator<Item = &Subscription> {
        let slots = self.list.get(positions).unwrap_or_default();
        slots.iter().flatten()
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
        self.at(self.position(filter)?)
    }

    fn at(&self, position: usize) -> Option<&Subscription> {
        self.list.get(position)?.as_ref()
    }

    fn position(&self, filter: &str) -> Option<usize> {
        if self.list.len() > UNINDEXED_SUBSCRIPTIONS_MAX {
            return self.index().values(filter).first().copied();
        }
        let mut slots = self.list.iter();
        slots.position(|slot| slot.as_ref().is_some_and(|it| it.filter == filter))
    }

    /// Adds a subscription or replaces that of the same filter; false if there are too many.
    pub fn put(&mut self, subscription: Subscription, count_max: usize) -> bool {
        if let Some(position) = self.position(&subscription.filter)
            && let Some(earlier) = self.list.get_mut(position)
        {
            *earlier = Some(subscription);
            self.handle_changed(position);
        } else if self.count() < count_max {
            if let Some(index) = self.index.get_mut() {
                index.insert(&subscription.filter.as_str().into(), self.list.len());
            }
            self.sys_count += usize::from(is_in_tree(&subscription.filter));
            if self.list.is_empty() {
                self.list.reserve_exact(1);
            }
            self.list.push(Some(subscription));
            self.unchanged_start = None;
            self.replaced = Vec::new();
        } else {
            return false;
        }
        true
    }

    /// Removes the subscription to a filter; false if there is none.
    pub fn remove(&mut self, filter: &str) -> bool {
        let Some(position) = self.position(filter) else {
            return false;
        };
        if self.replaced.len() < REPLACED_FILTERS_MAX && self.has_replacement(filter, position) {
            self.replaced.push(filter.to_owned());
        }
        if let Some(slot) = self.list.get_mut(position) {
            *slot = None;
            self.hole_count += 1;
            self.handle_changed(position);
            self.sys_count -= usize::from(is_in_tree(filter));
        }
        if let Some(index) = self.index.get_mut() {
            index.remove(filter, position);
        }
        if self.hole_count > self.count() {
            self.close_holes();
        }
        true
    }

    fn handle_changed(&mut self, position: usize) {
        self.unchanged_end = self.unchanged_end.min(position);
        self.unchanged_start = self.unchanged_start.map(|start| start.max(position + 1));
    }

    /// Whether a newer filter overlaps this one, and does not cover all waiting messages.
    fn has_replacement(&self, filter: &str, position: usize) -> bool {
        let starts = self.begins.iter().map(|begin| begin.earlier);
        let first = starts.fold(self.active, usize::min).max(position + 1);
        self.between(first..self.list.len())
            .any(|newer| overlap(&newer.filter, filter))
    }

    fn close_holes(&mut self) {
        self.begins = self.counted_begins();
        let mut slots = self.list.iter().skip(self.active);
        self.cuts
            .retain(|_| slots.next().is_some_and(Option::is_some));
        self.active = self.active().count();
        self.list.retain(Option::is_some);
        self.hole_count = 0;
        self.forget_snapshot();
        self.index.take();
    }

    /// The starts as they are without the holes.
    fn counted_begins(&self) -> Vec<Begin> {
        if self.hole_count == 0 || self.begins.is_empty() {
            return self.begins.clone();
        }
        let holes = (0..self.list.len()).filter(|position| self.at(*position).is_none());
        let holes = Vec::from_iter(holes);
        let counted = self.begins.iter().map(|begin| Begin {
            earlier: begin.earlier - holes.partition_point(|hole| *hole < begin.earlier),
            ..*begin
        });
        counted.collect()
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
                found.get_or_insert_default().add(one);
            }
        };
        if self.list.len() <= UNINDEXED_SUBSCRIPTIONS_MAX {
            self.between(0..count).for_each(add);
        } else {
            self.index().visit(topic, &mut |positions| {
                let begun = positions.iter().filter(|position| **position < count);
                begun.filter_map(|at| self.at(*at)).for_each(&mut add);
            });
        }
        found
    }

    fn index(&self) -> &FilterIndex<usize> {
        self.index.get_or_init(|| {
            let mut index = FilterIndex::default();
            for (position, slot) in self.list.iter().enumerate() {
                if let Some(subscription) = slot {
                    index.insert(&subscription.filter.as_str().into(), position);
                }
            }
            Box::new(index)
        })
    }

    /// The next snapshot has to have all subscriptions.
    pub fn forget_snapshot(&mut self) {
        self.unchanged_end = 0;
        self.unchanged_start = None;
    }

    /// Writes the subscriptions into a session whose cursors are set. It leaves out the first and
    /// the last ones as far as they are those of the last snapshot, and returns their numbers.
    pub fn snapshot(&mut self, session: &mut Session) -> Kept {
        let start = std::mem::replace(&mut self.unchanged_end, self.active);
        let end = self.unchanged_start.unwrap_or(self.active).max(start);
        self.unchanged_start = (self.active == self.list.len()).then_some(0);
        let new = self.between(self.active..self.list.len());
        // A shared subscription has cursors of its own.
        let new = new.filter(|one| one.is_shared());
        session.subscriptions = self.between(start..end).chain(new).cloned().collect();
        self.begins.retain(|begin| {
            let mut cursors = session.cursors.iter();
            cursors.any(|cursor| cursor.name == begin.name && cursor.offset < begin.offset)
        });
        session.begins = self.counted_begins();
        Kept {
            first_count: self.between(0..start).count(),
            last_count: self.between(end..self.active).count(),
        }
    }
}

#[cfg(test)]
mod tests {
    use mqtt_wire::testing::{Random, random_filter, random_topic};

    use super::{Match, Subscription, Subscriptions, UNINDEXED_SUBSCRIPTIONS_MAX, matches};
    use crate::session::{Cursor, Session};
    use crate::simulation::partition;
    use crate::store::{Kept, SessionStore};

    /// The identifier and Retain As Published of each copy, and the QoS of the last one.
    fn copies(subscriptions: &[(Option<u32>, u8, bool)]) -> (Vec<(Option<u32>, bool)>, u8) {
        let mut found = Match::default();
        for &(identifier, qos, retain_as_published) in subscriptions {
            found.add(&Subscription {
                filter: "#".to_owned(),
                qos,
                no_local: false,
                retain_as_published,
                identifier,
            });
        }
        let level = found.qos.level();
        let (untracked, tracked) = found.into_copies();
        let all = untracked.chain([tracked]);
        let all = all.map(|copy| (copy.identifier, copy.keeps_retain));
        (all.collect(), level)
    }

    #[test]
    fn each_identifier_gets_one_copy_and_the_highest_qos_is_last() {
        let mut subscriptions = [
            (Some(9), 0, true),
            (Some(4), 0, false),
            (Some(4), 2, false),
            (Some(2), 2, false),
            (Some(9), 1, false),
        ];
        let expected = vec![(Some(2), false), (Some(9), true), (Some(4), false)];
        for _ in 0..subscriptions.len() {
            assert_eq!(copies(&subscriptions), (expected.clone(), 2));
            subscriptions.rotate_left(1);
        }
    }

    #[test]
    fn subscriptions_without_an_identifier_add_no_copy() {
        let plain = [(None, 0, true), (None, 1, false)];
        assert_eq!(copies(&plain), (vec![(None, true)], 1));
        let mixed = [(Some(7), 0, false), (None, 2, true)];
        assert_eq!(copies(&mixed), (vec![(Some(7), true)], 2));
    }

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
            let all = subscriptions.all();
            let matching = all.filter(|one| matches(&one.filter, &topic));
            let mut expected: Vec<u32> = matching.filter_map(|one| one.identifier).collect();
            let found = subscriptions.matching(&topic, false, (partition(0), 0));
            let (untracked, tracked) = found.unwrap_or_default().into_copies();
            let copies = untracked.chain([tracked]);
            let mut found = Vec::from_iter(copies.filter_map(|copy| copy.identifier));
            found.sort_unstable();
            expected.sort_unstable();
            assert_eq!(found, expected, "{topic}");
        }
        assert!(subscriptions.count() > UNINDEXED_SUBSCRIPTIONS_MAX);
    }

    #[test]
    fn the_stored_session_follows_snapshots_of_the_changes() {
        let mut random = Random(test_seeds::single(1));
        let mut subscriptions = Subscriptions::default();
        let mut store = SessionStore::default();
        let mut reloaded = SessionStore::default();
        for identifier in 0..2000 {
            let subscription = Subscription {
                filter: random_filter(&mut random),
                qos: 1,
                no_local: false,
                retain_as_published: false,
                identifier: Some(identifier),
            };
            if random.one_in(3) || (1000..1500).contains(&identifier) {
                subscriptions.remove(&subscription.filter);
            } else {
                subscriptions.put(subscription, usize::MAX);
            }
            subscriptions.handle_cut(0);
            subscriptions.activate(0);
            let mut session = Session {
                expiry_seconds: 60,
                ..Session::default()
            };
            let kept = subscriptions.snapshot(&mut session);
            let is_whole = kept == Kept::default();
            assert!(session.subscriptions.len() <= 1 || is_whole);
            for (key, value) in store.save_rest("c", kept, session).unwrap().records {
                reloaded.load(&key, value.as_deref()).unwrap();
            }
            for store in [&store, &reloaded] {
                let stored = store.session("c").unwrap().subscriptions.iter();
                assert!(stored.eq(subscriptions.all()));
            }
        }
    }

    #[test]
    fn filters_keep_their_starts_while_others_are_removed() {
        let name = partition(0);
        let mut subscriptions = Subscriptions::default();
        for number in 0..300 {
            let subscription = Subscription {
                filter: format!("tag/{number}"),
                qos: 1,
                no_local: false,
                retain_as_published: false,
                identifier: None,
            };
            assert!(subscriptions.put(subscription, usize::MAX));
            subscriptions.handle_cut(number);
            // The last ten stay inactive, and the others start at the offset of their number.
            if number < 290 {
                assert!(subscriptions.begin_at(name, -1, i64::try_from(number).unwrap()));
                subscriptions.activate(number);
            }
        }
        for number in (0..300_u64).filter(|number| !number.is_multiple_of(5)) {
            assert!(subscriptions.remove(&format!("tag/{number}")));
            let mut session = Session::default();
            session.cursors.push(Cursor { name, offset: -1 });
            subscriptions.forget_snapshot();
            subscriptions.snapshot(&mut session);
            for version in [&subscriptions, &Subscriptions::resume(&session)] {
                let found = [199, 200].map(|at| version.matching("tag/200", false, (name, at)));
                assert_eq!(found.map(|it| it.is_some()), [false, true]);
            }
            let found =
                [294, 295].map(|cut| subscriptions.matching_announced("tag/295", false, cut));
            assert_eq!(found.map(|it| it.is_some()), [false, true]);
        }
        assert_eq!(subscriptions.count(), 60);
    }
}
