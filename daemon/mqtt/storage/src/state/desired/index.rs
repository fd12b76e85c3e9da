//! Brings the index of desired state up to date, before each query.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::MemoryBudget;
use daemon_config::pool::Kind;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use kafka_lite::catalog::{Topic, TopicId};
use mqtt::retained::{Desired, DesiredCache, DesiredValue};
use mqtt_mapping::partition::PartitionName;

use super::topics;
use crate::base::partitions::{PartitionRef, locate, name_of};
use crate::base::refusals;
use crate::log::fetch::{Unreadable, end_offset};
use crate::log::messages::{self, Deliverable};
use crate::log::rules;
use crate::state::StoredState;

pub(super) const INDEX_SHARD: ShardId = 0;

/// Least capacity of the cache, which a subscriber's page of values needs.
const CACHE_BYTES_MIN: usize = 512 * 1024;

/// The cache counts up to the process's memory divided by this, and then takes a tenth of it.
const CACHE_MEMORY_DIVISOR: u64 = 15;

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
    /// The pool had no space for a value.
    is_incomplete: Cell<bool>,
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
            is_incomplete: Cell::new(false),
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
        let pool_bytes = shard.pool().ledger().pool_bytes();
        let has_space = self.settle(shard) as u64 > pool_bytes >> 6;
        let may_complete = has_space && self.is_incomplete.get();
        if self.rules_version.replace(version) != version || has_deleted_topic || may_complete {
            self.core.take();
            self.cache.borrow_mut().clear();
            self.is_incomplete.set(false);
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
        self.settle(shard);
    }

    /// Charges the pool for the index and the cache. Returns what the index may add.
    pub(super) fn settle(&self, shard: &Shard) -> usize {
        let mut cache = self.cache.borrow_mut();
        let ledger = shard.pool().ledger().clone();
        // The cache leaves the end of the pool to what cannot be done without.
        let spare_bytes = (ledger.unclaimed_bytes()).saturating_sub(ledger.pool_bytes() >> 4);
        if spare_bytes == 0 && cache.bytes() > CACHE_BYTES_MIN {
            cache.clear();
        }
        // The allocations of a decoded message take half as much again as the cache counts.
        let bytes = self.core.borrow().bytes() + cache.bytes() + (cache.bytes() >> 1);
        shard.set_table_bytes(Kind::Desired, bytes as u64);
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        let free_bytes = size(shard.pool().free_bytes(Kind::Desired));
        let cache_bytes_max = (shard.process().memory_bytes).div_euclid(CACHE_MEMORY_DIVISOR);
        let cache_bytes = (cache.bytes() + size(spare_bytes >> 2)).min(size(cache_bytes_max));
        cache.set_bytes_max(cache_bytes.max(CACHE_BYTES_MIN));
        free_bytes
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
        let mut from = self.core.borrow().position(partition);
        if from > end {
            // The log has lost its end.
            from = 0;
        }
        let is_loading = from == 0;
        while from < end {
            shard.yield_if_due().await;
            let read = messages::read_downloaded(shard, place, from).await?;
            if read.end <= from {
                break;
            }
            let mut free_bytes = self.settle(shard);
            if is_loading {
                let bytes = shard.pool().ledger().free_bytes_for_existing(Kind::Desired);
                free_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
            }
            let mut core = self.core.borrow_mut();
            let bytes_max = core.bytes().saturating_add(free_bytes);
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
                    self.is_incomplete.set(true);
                    refusals::DESIRED.reached(format_args!(
                        "limit {bytes_max} bytes{}; topic {topic:?}",
                        shard.pool().largest_user()
                    ));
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
