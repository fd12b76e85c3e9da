//! Which shards get which records of a partition.
//!
//! One shard reads a partition for all others. It knows their filters, but not their subscribers,
//! and sends a shard nothing about a read in which none of its filters matches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use mqtt_wire::filter_index::FilterIndex;

use crate::limits::ROUTING_LAG_RECORDS_MAX;

/// A change of the set of distinct filters on one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilterChange {
    /// It has got its first subscriber.
    Added(Arc<str>),
    /// It has lost its last one.
    Removed(Arc<str>),
}

/// The filters of other shards.
#[derive(Debug, Default)]
pub struct Interests {
    index: FilterIndex<u16>,
    count: usize,
    /// By shard, the filters that did not fit; never 0. Such a shard gets every record.
    unindexed: BTreeMap<u16, usize>,
}

impl Interests {
    /// Applies a shard's change. False if the index already has `count_max` filters.
    pub fn apply(&mut self, shard: u16, change: &FilterChange, count_max: usize) -> bool {
        match change {
            FilterChange::Added(_) if self.count >= count_max => {
                *self.unindexed.entry(shard).or_default() += 1;
                return false;
            }
            FilterChange::Added(filter) => {
                self.count += usize::from(self.index.insert(filter, shard).is_some());
            }
            FilterChange::Removed(filter) => {
                if self.index.remove(filter, shard) {
                    self.count -= 1;
                } else if let Some(count @ 2..) = self.unindexed.remove(&shard) {
                    self.unindexed.insert(shard, count - 1);
                }
            }
        }
        true
    }

    /// Visits the shards that may have a filter for a topic, some of them repeatedly.
    pub fn visit(&self, topic: &str, visit: &mut dyn FnMut(u16)) {
        let mut visit_all = |shards: &[u16]| shards.iter().copied().for_each(&mut *visit);
        self.index.visit(topic, &mut visit_all);
        self.unindexed.keys().copied().for_each(visit);
    }
}

/// What a read at the end of a partition has shown beside its messages.
#[derive(Clone, Debug)]
pub struct LiveRead {
    /// The offsets that it covers.
    pub span: Range<i64>,
    /// The end of the readable records.
    pub high_watermark: i64,
    /// Their start.
    pub log_start_offset: i64,
    /// Some of its offsets were lost to corruption.
    pub has_losses: bool,
}

/// The shards that follow one partition, each with the caller's link to it.
#[derive(Debug)]
pub struct Followers<L> {
    /// By shard.
    pub links: BTreeMap<u16, L>,
    /// Those that may have paused their publishers because of the last read.
    late: BTreeSet<u16>,
    log_start_offset: i64,
}

impl<L> Default for Followers<L> {
    fn default() -> Self {
        Self {
            links: BTreeMap::new(),
            late: BTreeSet::new(),
            log_start_offset: 0,
        }
    }
}

impl<L> Followers<L> {
    /// The shards that must learn of a read, each with its messages in order. A shard without a
    /// match is among them only to end its backpressure or to record losses.
    pub fn select<M: Clone>(
        &mut self,
        interests: &Interests,
        read: &LiveRead,
        messages: &[(i64, M)],
        topic: impl Fn(&M) -> &str,
    ) -> BTreeMap<u16, Vec<(i64, M)>> {
        let mut selected = BTreeMap::<u16, Vec<(i64, M)>>::new();
        for message in messages {
            interests.visit(topic(&message.1), &mut |shard| {
                if self.links.contains_key(&shard) {
                    let own = selected.entry(shard).or_default();
                    if own.last().is_none_or(|last| last.0 != message.0) {
                        own.push(message.clone());
                    }
                }
            });
        }
        let mut others = self.take_late();
        if read.high_watermark - read.span.end > ROUTING_LAG_RECORDS_MAX {
            self.late.extend(selected.keys());
        }
        let has_deletions = read.log_start_offset > self.log_start_offset;
        self.log_start_offset = self.log_start_offset.max(read.log_start_offset);
        if has_deletions || read.has_losses {
            others.extend(self.links.keys());
        }
        for shard in others {
            selected.entry(shard).or_default();
        }
        selected
    }

    /// The shards whose backpressure must end if the partition cannot be read.
    pub fn take_late(&mut self) -> BTreeSet<u16> {
        std::mem::take(&mut self.late)
    }
}
