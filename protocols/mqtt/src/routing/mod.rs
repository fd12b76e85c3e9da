//! Which records of the log are for which subscriber, on one shard.
//!
//! The caller reads each partition once, at its [`Router::head`], and reports the topics of the
//! records. An index of all filters finds their subscribers, and each of these gets the offset, not
//! the message: the log stays the only queue. The others are not touched, since their position is
//! that of a scan which they share.
//!
//! A subscriber that returns, or that lags by more than [`MATCHED_RANGES_MAX`] ranges of offsets,
//! is in a scan below the head. The caller reads for those at [`Router::next_catch_up`]. Scans that
//! meet are merged, and the last one merges with the live one.
//!
//! If another shard reads the partition, the caller gets only the records that [`Followers`] has
//! selected for it, and passes the others with [`Router::skip_to`].
//!
//! Invariants:
//! 1. Every record between a subscriber's cursor and its scan that one of its filters matched is in
//!    one of its ranges. A range may hold other records too, so the caller matches again.
//! 2. The work for a record does not depend on the subscribers that it does not match.

mod backpressure;
mod checkpoint;
mod discovery;
mod dispatch;
mod lag;
mod partition;
mod selection;
mod spread;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter_index::FilterIndex;

pub use self::backpressure::{Backpressure, ReadKind};
pub use self::checkpoint::Checkpoints;
pub use self::discovery::{Discovery, Holder};
pub use self::dispatch::{FilterChange, Followers, Interests, LiveRead};
pub use self::lag::Lag;
use self::partition::Partition;
pub use self::selection::Selection;
pub use self::spread::Spread;
use crate::gaps::Gaps;
use crate::lazy::SmallMap;
use crate::limits::{MATCHED_DENSE_RECORDS, MATCHED_RANGES_MAX, SUBSCRIPTION_BYTES};

/// A client, a shared subscription or an offline session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriberId(u64);

/// What a subscriber had not consumed of some offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missed {
    /// Ranges with records that match its filters, and perhaps others between them.
    pub matched: Vec<Range<i64>>,
    /// Records that were never compared with its filters; may be empty.
    pub unscanned: Range<i64>,
}

/// How far a partition is matched for a subscriber. It holds for any router, given these filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Ascending, and below `scanned`.
    matched: VecDeque<Range<i64>>,
    scanned: i64,
}

impl Progress {
    /// Nothing is known from this offset on.
    #[must_use]
    pub fn at(cursor: i64) -> Self {
        Self {
            matched: VecDeque::new(),
            scanned: cursor,
        }
    }

    /// What a stored session knows from its cursor on.
    #[must_use]
    pub fn restored(gaps: &Gaps, name: PartitionName, cursor: i64) -> Self {
        let mut progress = Self::at(cursor);
        for gap in gaps.above(name, cursor).take(MATCHED_RANGES_MAX) {
            if gap.start > progress.scanned {
                progress.matched.push_back(progress.scanned..gap.start);
            }
            progress.scanned = gap.end;
        }
        progress
    }

    /// The same with the records at these offsets pending, whether a filter matches them or not.
    #[must_use]
    pub fn including(mut self, offsets: impl IntoIterator<Item = i64>) -> Self {
        for offset in offsets {
            // The subscriber itself matches what is skipped here.
            let added = offset.min(self.scanned)..offset + 1;
            self.scanned = self.scanned.max(added.end);
            let index = self.matched.partition_point(|it| it.end < added.start);
            match self.matched.get_mut(index) {
                Some(range) if range.start <= added.end => {
                    *range = range.start.min(added.start)..range.end.max(added.end);
                }
                Some(_) | None => self.matched.insert(index, added),
            }
        }
        self
    }

    /// The same without the records below `cursor`.
    #[must_use]
    pub fn skip_to(mut self, cursor: i64) -> Self {
        remove_below(&mut self.matched, cursor);
        self.scanned = self.scanned.max(cursor);
        self
    }
}

fn remove_below(ranges: &mut VecDeque<Range<i64>>, end: i64) {
    while ranges.front().is_some_and(|range| range.end <= end) {
        ranges.pop_front();
    }
    match ranges.front_mut() {
        Some(first) => first.start = first.start.max(end),
        None => ranges.shrink_to(4),
    }
}

/// The records that wait for a subscriber in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// From the first of them to the end of the last.
    pub offsets: Range<i64>,
    /// Others follow the first one closely, so a large read pays off.
    pub is_dense: bool,
}

/// The subscribers of one shard.
#[derive(Debug, Default)]
pub struct Router {
    index: FilterIndex<SubscriberId>,
    subscribers: BTreeMap<SubscriberId, Subscriber>,
    /// None is without subscribers.
    partitions: BTreeMap<PartitionName, Partition>,
    last_id: u64,
    steps: u64,
    filter_bytes: usize,
    /// `None` before [`Router::track_filters`].
    filter_changes: Option<Vec<FilterChange>>,
}

#[derive(Debug)]
struct Subscriber {
    filters: SmallMap<Arc<str>, ()>,
    partitions: Vec<PartitionName>,
    is_online: bool,
}

/// Memory of one subscription, in the router and at its subscriber.
#[must_use]
pub fn subscription_bytes(filter: &str) -> usize {
    SUBSCRIPTION_BYTES + 2 * filter.len()
}

impl Router {
    /// Adds a subscriber. One that is not online is never notified, and catches up last.
    pub fn add(&mut self, is_online: bool) -> SubscriberId {
        self.last_id += 1;
        let subscriber = Subscriber {
            filters: SmallMap::default(),
            partitions: Vec::new(),
            is_online,
        };
        let id = SubscriberId(self.last_id);
        self.subscribers.insert(id, subscriber);
        id
    }

    /// Removes a subscriber, and returns its progress in each partition.
    pub fn remove(&mut self, id: SubscriberId) -> Vec<(PartitionName, Progress)> {
        let Some(subscriber) = self.subscribers.remove(&id) else {
            return Vec::new();
        };
        for filter in subscriber.filters.keys() {
            self.remove_filter(id, Arc::clone(filter), subscriber.is_online);
        }
        let detach = |name| {
            let partition = self.partitions.get_mut(&name)?;
            let progress = partition.detach(id)?;
            if partition.is_empty() {
                self.partitions.remove(&name);
            }
            Some((name, progress))
        };
        let names = subscriber.partitions.into_iter();
        names.filter_map(detach).collect()
    }

    /// Whether a subscriber has been added and not removed.
    #[must_use]
    pub fn contains(&self, id: SubscriberId) -> bool {
        self.subscribers.contains_key(&id)
    }

    /// Adds a filter, without `$share/GROUP/`. It applies to records that are not matched yet.
    pub fn subscribe(&mut self, id: SubscriberId, filter: &Arc<str>) {
        let changes = self
            .filter_changes
            .as_mut()
            .filter(|_| !self.index.contains(filter));
        if let Some(subscriber) = self.subscribers.get_mut(&id)
            && let Some(shared) = self.index.insert(filter, id)
        {
            if let Some(changes) = changes {
                changes.push(FilterChange::Added(Arc::clone(&shared)));
            }
            subscriber.filters.insert(shared, ());
            self.filter_bytes += usize::from(subscriber.is_online) * subscription_bytes(filter);
        }
    }

    /// Removes a filter.
    pub fn unsubscribe(&mut self, id: SubscriberId, filter: &str) {
        if let Some(subscriber) = self.subscribers.get_mut(&id)
            && let Some((filter, ())) = subscriber.filters.remove(filter)
        {
            let is_online = subscriber.is_online;
            self.remove_filter(id, filter, is_online);
        }
    }

    fn remove_filter(&mut self, id: SubscriberId, filter: Arc<str>, is_online: bool) {
        self.index.remove(&filter, id);
        self.filter_bytes -= usize::from(is_online) * subscription_bytes(&filter);
        if let Some(changes) = &mut self.filter_changes
            && !self.index.contains(&filter)
        {
            changes.push(FilterChange::Removed(filter));
        }
    }

    /// All distinct filters. From now on [`Router::take_filter_changes`] has their changes.
    pub fn track_filters(&mut self) -> Vec<FilterChange> {
        let changes = self.filter_changes.get_or_insert_default();
        debug_assert!(changes.is_empty(), "they would be applied twice");
        self.index
            .filters()
            .cloned()
            .map(FilterChange::Added)
            .collect()
    }

    /// The changes since the last call, in order.
    pub fn take_filter_changes(&mut self) -> Vec<FilterChange> {
        self.filter_changes
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Memory of the subscriptions of all online subscribers.
    #[must_use]
    pub fn subscription_bytes(&self) -> usize {
        self.filter_bytes
    }

    /// The filters of a subscriber, sorted.
    pub fn filters(&self, id: SubscriberId) -> impl Iterator<Item = &Arc<str>> {
        let subscriber = self.subscribers.get(&id);
        subscriber.into_iter().flat_map(|it| it.filters.keys())
    }

    /// The partitions that a subscriber reads.
    #[must_use]
    pub fn partitions(&self, id: SubscriberId) -> &[PartitionName] {
        self.subscribers.get(&id).map_or(&[], |one| &one.partitions)
    }

    /// The subscriber reads a partition from here on; false if it was removed or reads it already.
    /// No read moves it before [`Router::admit`] or [`Router::handle_joined`].
    pub fn attach(&mut self, id: SubscriberId, name: PartitionName, progress: Progress) -> bool {
        let is_new = self.cursor(id, name).is_none();
        let Some(subscriber) = self.subscribers.get_mut(&id).filter(|_| is_new) else {
            return false;
        };
        if subscriber.partitions.is_empty() {
            subscriber.partitions.reserve_exact(1);
        }
        subscriber.partitions.push(name);
        let partition = self.partitions.entry(name).or_default();
        partition.attach(id, subscriber.is_online, progress);
        true
    }

    /// All further reads of the partition have the records of this subscriber.
    pub fn admit(&mut self, id: SubscriberId, name: PartitionName) {
        if let Some(partition) = self.partitions.get_mut(&name) {
            partition.admit(id);
        }
    }

    /// From `position` on, another shard selects records with the filters of these subscribers.
    /// Whoever is below it needs a catch-up.
    pub fn handle_joined(&mut self, name: PartitionName, position: i64, ids: &[SubscriberId]) {
        if let Some(partition) = self.partitions.get_mut(&name) {
            partition.head = partition.head.max(Some(position));
            ids.iter().for_each(|id| partition.admit(*id));
        }
    }

    /// No record from the head up to `end` matches a subscriber that has joined.
    pub fn skip_to(&mut self, name: PartitionName, end: i64) {
        if let Some(head) = self.head(name) {
            let notified = self.route(name, head..end, std::iter::empty());
            debug_assert!(notified.is_empty(), "no scan below the head has moved");
        }
    }

    /// Whether any subscriber reads a partition.
    #[must_use]
    pub fn is_read(&self, name: PartitionName) -> bool {
        self.partitions.contains_key(&name)
    }

    /// The subscribers of a partition.
    #[must_use]
    pub fn subscribers_of(&self, name: PartitionName) -> Vec<SubscriberId> {
        let partition = self.partitions.get(&name).into_iter();
        partition.flat_map(Partition::subscribers).collect()
    }

    /// A partition was deleted. Returns its subscribers.
    pub fn handle_deleted(&mut self, name: PartitionName) -> Vec<SubscriberId> {
        let ids = self.subscribers_of(name);
        self.partitions.remove(&name);
        for id in &ids {
            if let Some(subscriber) = self.subscribers.get_mut(id) {
                subscriber.partitions.retain(|other| *other != name);
            }
        }
        ids
    }

    /// The end of a partition is known: live reading begins there, unless it has begun.
    pub fn handle_end(&mut self, name: PartitionName, end: i64) {
        if let Some(partition) = self.partitions.get_mut(&name) {
            partition.head.get_or_insert(end);
        }
    }

    /// Where to read new records.
    #[must_use]
    pub fn head(&self, name: PartitionName) -> Option<i64> {
        self.partitions.get(&name)?.head
    }

    /// Where to read next for subscribers from `lowest` up to the head; `None` if none needs it.
    /// Offline sessions need it up to `offline_max` records below the head.
    pub fn next_catch_up(
        &mut self,
        name: PartitionName,
        lowest: i64,
        offline_max: i64,
    ) -> Option<i64> {
        self.partitions
            .get_mut(&name)?
            .next_catch_up(lowest, offline_max)
    }

    /// Whether a connected subscriber waits for a catch-up.
    #[must_use]
    pub fn is_catch_up_awaited(&self, name: PartitionName) -> bool {
        let partition = self.partitions.get(&name);
        partition.is_some_and(|partition| partition.is_awaited(0))
    }

    /// Takes the offsets and topics of all messages in `span`, in ascending order. Reads may
    /// overlap and finish in any order. Returns the online subscribers that have new
    /// [`Router::pending`] records or have reached the head.
    pub fn route<'a>(
        &mut self,
        name: PartitionName,
        span: Range<i64>,
        records: impl Iterator<Item = (i64, &'a str)>,
    ) -> Vec<SubscriberId> {
        let Some(partition) = self.partitions.get_mut(&name).filter(|_| !span.is_empty()) else {
            return Vec::new();
        };
        let (notified, steps) = partition.route(&self.index, span, records);
        self.steps += steps;
        notified
    }

    /// Visits the subscribers of each filter that matches a topic.
    pub fn visit_subscribers(&self, topic: &str, mut visit: &mut dyn FnMut(&[SubscriberId])) {
        self.index.visit(topic, &mut visit);
    }

    /// Whether a subscription matches some topic of this filter.
    #[must_use]
    pub fn is_subscribed(&self, filter: &str) -> bool {
        let mut filters = self.subscribers.values().flat_map(|it| it.filters.keys());
        filters.any(|known| mqtt_wire::filter::overlap(known, filter))
    }

    /// Lookups in the index and subscribers touched by [`Router::route`], in total.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// What waits for a subscriber; `None` if nothing does.
    #[must_use]
    pub fn pending(&self, id: SubscriberId, name: PartitionName) -> Option<Pending> {
        let matched = self.partitions.get(&name)?.matched(id)?;
        let (first, last) = (matched.front()?, matched.back()?);
        let is_near = |third: &Range<i64>| third.start - first.start <= MATCHED_DENSE_RECORDS;
        Some(Pending {
            offsets: first.start..last.end,
            is_dense: first.end - first.start > 2 || matched.get(2).is_some_and(is_near),
        })
    }

    /// The offsets from a subscriber's first pending record to the head, where it has any.
    #[must_use]
    pub fn backlog(&self, id: SubscriberId) -> Vec<(PartitionName, Range<i64>)> {
        let of_partition = |&name: &PartitionName| {
            let Range { start, end } = self.pending(id, name)?.offsets;
            Some((name, start..self.head(name).unwrap_or(end).max(end)))
        };
        self.partitions(id)
            .iter()
            .filter_map(of_partition)
            .collect()
    }

    /// What a subscriber misses because the offsets `gone` cannot be read any more.
    #[must_use]
    pub fn missed(
        &self,
        id: SubscriberId,
        name: PartitionName,
        gone: &Range<i64>,
    ) -> Option<Missed> {
        self.partitions.get(&name)?.missed(id, gone)
    }

    /// The subscriber is done with its pending records below `end`. True if it needs a catch-up.
    pub fn consume(&mut self, id: SubscriberId, name: PartitionName, end: i64) -> bool {
        let partition = self.partitions.get_mut(&name);
        partition.is_some_and(|partition| partition.consume(id, end))
    }

    /// The first offset that may hold a record which the subscriber has not consumed.
    #[must_use]
    pub fn cursor(&self, id: SubscriberId, name: PartitionName) -> Option<i64> {
        self.partitions.get(&name)?.cursor(id)
    }
}
