//! Brings the index of desired state up to date, before each query.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::catalog::{Topic, TopicId};
use mqtt::retained::{Desired, DesiredCache, DesiredValue};
use mqtt::session::PartitionName;
use node::shard::{Shard, ShardId};
use runtime::memory_budget::MemoryBudget;

use super::topics;
use crate::base::partitions::{PartitionRef, locate, name_of};
use crate::base::refusals;
use crate::log::fetch::{Unreadable, end_offset};
use crate::log::messages::{self, Deliverable};
use crate::log::rules;
use crate::state::StoredState;

pub(super) const INDEX_SHARD: ShardId = 0;

/// The index may take the process's memory divided by this.
const MEMORY_DIVISOR: u64 = 7;

/// The same for the cache of its messages.
const CACHE_MEMORY_DIVISOR: u64 = 10;

/// Empty on all shards but [`INDEX_SHARD`].
pub(crate) struct DesiredIndex {
    pub(super) core: RefCell<Desired>,
    pub(super) cache: RefCell<DesiredCache<Arc<Deliverable>>>,
    /// One pass at a time fills the cache, so that subscribers at the same topics share it.
    pub(super) pass_turn: Rc<MemoryBudget>,
    /// The topics whose last values are not known now.
    pub(super) unavailable: RefCell<BTreeSet<TopicId>>,
    /// The end of each readable partition at the last update.
    pub(super) ends: RefCell<BTreeMap<PartitionName, i64>>,
    /// How often a topic has become available.
    pub(super) generation: Cell<u64>,
    /// The version of the rules that have named the entries.
    rules_version: Cell<u64>,
    /// The number of the last query, and of the last one that a finished update has covered.
    last_query: Cell<u64>,
    covered_query: Cell<u64>,
    turn: Rc<MemoryBudget>,
}

/// Calls `read` when the index has every record that is committed now. Queries share an update.
pub(super) async fn query<T: Send + 'static>(
    shard: &Rc<Shard>,
    read: impl FnOnce(&DesiredIndex) -> T + Send + 'static,
) -> T {
    let result = shard.call_async(INDEX_SHARD, move |there| async move {
        let index = &StoredState::of(&there).desired;
        let number = index.last_query.get() + 1;
        index.last_query.set(number);
        let _turn = index.turn.reserve(1).await;
        if index.covered_query.get() < number {
            let last_query = index.last_query.get();
            Box::pin(index.update(&there)).await;
            index.covered_query.set(last_query);
        }
        read(index)
    });
    result.await
}

impl DesiredIndex {
    pub(crate) fn new(memory_bytes: u64) -> Self {
        let cache_bytes = memory_bytes.div_euclid(CACHE_MEMORY_DIVISOR);
        let cache_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX);
        Self {
            core: RefCell::default(),
            cache: RefCell::new(DesiredCache::new(cache_bytes)),
            pass_turn: MemoryBudget::new("turn", 1),
            unavailable: RefCell::default(),
            ends: RefCell::default(),
            generation: Cell::new(0),
            rules_version: Cell::new(0),
            last_query: Cell::new(0),
            covered_query: Cell::new(0),
            turn: MemoryBudget::new("turn", 1),
        }
    }

    async fn update(&self, shard: &Rc<Shard>) {
        let version = rules::history(shard).version();
        let has_deleted_topic = self
            .core
            .borrow()
            .partitions()
            .any(|name| shard.catalog().topic_by_id(&name.topic_id).is_none());
        if self.rules_version.replace(version) != version || has_deleted_topic {
            self.core.take();
            self.cache.borrow_mut().clear();
        }
        self.ends.take();
        let mut unavailable = BTreeSet::new();
        for topic in topics(shard) {
            if self.read_topic(shard, &topic).await.is_err() {
                unavailable.insert(topic.topic_id);
            }
        }
        if !self.unavailable.borrow().is_subset(&unavailable) {
            self.generation.update(|generation| generation + 1);
        }
        self.unavailable.replace(unavailable);
    }

    async fn read_topic(&self, shard: &Rc<Shard>, topic: &Topic) -> Result<(), Unreadable> {
        // The downlink may start or catch up while the ends are being read.
        let was_outdated = super::may_be_outdated(shard, topic);
        let mut has_records = false;
        for place in (0..).map_while(|partition| locate(shard, topic, partition)) {
            let end = end_offset(shard, place).await?;
            self.ends.borrow_mut().insert(name_of(place), end);
            has_records |= end > 0;
            self.read_partition(shard, place, end).await?;
        }
        match has_records && (was_outdated || super::may_be_outdated(shard, topic)) {
            true => Err(Unreadable),
            false => Ok(()),
        }
    }

    async fn read_partition(
        &self,
        shard: &Rc<Shard>,
        place: PartitionRef,
        end: i64,
    ) -> Result<(), Unreadable> {
        let partition = name_of(place);
        let bytes_max = shard.process().memory_bytes.div_euclid(MEMORY_DIVISOR);
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let mut from = self.core.borrow().position(partition);
        if from > end {
            // The log has lost its end.
            from = 0;
        }
        while from < end {
            shard.yield_if_due().await;
            let read = messages::read_downloaded(shard, place, from).await?;
            if read.end <= from {
                break;
            }
            let mut core = self.core.borrow_mut();
            for (offset, message) in read.range(from..read.end) {
                let stored = &message.stored;
                if !stored.is_desired() {
                    continue;
                }
                let topic = &stored.message.topic;
                let value = DesiredValue {
                    partition,
                    offset: *offset,
                    timestamp_ms: stored.timestamp_ms,
                    size_bytes: size_bytes(message),
                };
                if core.apply(topic, value, bytes_max).is_ok() {
                    self.cache.borrow_mut().offer(topic, value, message);
                } else {
                    refusals::DESIRED
                        .reached(format_args!("limit {bytes_max} bytes; topic {topic:?}"));
                }
            }
            from = read.end;
            core.advance(partition, from);
        }
        Ok(())
    }
}

/// See [`DesiredValue::size_bytes`].
fn size_bytes(message: &Deliverable) -> u32 {
    let tail_bytes = message.tail().map_or(0, |tail| tail.bytes);
    match message.stored.message.payload.is_empty() && tail_bytes == 0 {
        true => 0,
        false => u32::try_from(message.stored.size_bytes() + tail_bytes).unwrap_or(u32::MAX),
    }
}
