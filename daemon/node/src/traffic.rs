//! Counts the records and bytes of each topic on one shard.
//!
//! The counters of a topic stay when its partitions move away, so that their sum never falls.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_runtime::task;
use kafka_lite::catalog::TopicId;
use kafka_lite::record_batch::BatchHeader;

use crate::shard::Shard;

/// The counters of one shard. The key is the topic id as a number, which is quicker to compare.
#[derive(Debug, Default)]
pub(crate) struct Traffic(RefCell<BTreeMap<u128, Rc<TopicTraffic>>>);

/// The counters of one topic. Its partitions hold them, so an append needs no lookup.
#[derive(Debug, Default)]
pub(crate) struct TopicTraffic {
    produced_records: Cell<u64>,
    produced_bytes: Cell<u64>,
    fetched_bytes: Cell<u64>,
}

/// The figures of one topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicTotals {
    /// Records that were appended as the leader.
    pub produced_records: u64,
    /// The bytes of their batches.
    pub produced_bytes: u64,
    /// Bytes of records that were sent to Kafka and HTTP consumers.
    pub fetched_bytes: u64,
    /// The size of the local replicas.
    pub size_bytes: u64,
}

impl Traffic {
    /// The counters of a topic, for one of its partitions.
    pub(crate) fn open(&self, topic_id: TopicId) -> Rc<TopicTraffic> {
        let mut topics = self.0.borrow_mut();
        Rc::clone(topics.entry(u128::from_be_bytes(topic_id)).or_default())
    }

    pub(crate) fn handle_topic_deleted(&self, topic_id: TopicId) {
        self.0.borrow_mut().remove(&u128::from_be_bytes(topic_id));
    }
}

impl TopicTraffic {
    pub(crate) fn count_produced(&self, batch: &BatchHeader) {
        let records = u64::try_from(batch.records_count).unwrap_or(0);
        add(&self.produced_records, records);
        add(&self.produced_bytes, batch.size_bytes as u64);
    }
}

fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}

/// A connection of this shard sends records of a topic to its consumer.
pub fn count_fetched(shard: &Shard, topic_id: TopicId, bytes: usize) {
    let topics = shard.traffic.0.borrow();
    if let Some(traffic) = topics.get(&u128::from_be_bytes(topic_id)) {
        return add(&traffic.fetched_bytes, bytes as u64);
    }
    drop(topics);
    // The topic may have been deleted since the read.
    if shard.catalog().topic_by_id(&topic_id).is_some() {
        add(&shard.traffic.open(topic_id).fetched_bytes, bytes as u64);
    }
}

/// Adds the figures of this shard to those of the topics in `totals`.
#[inline(never)]
pub fn add_totals(
    shard: &Rc<Shard>,
    mut totals: BTreeMap<TopicId, TopicTotals>,
) -> impl Future<Output = BTreeMap<TopicId, TopicTotals>> {
    task::boxed(async move {
        for (topic_id, sum) in &mut totals {
            shard.yield_if_due().await;
            let topics = shard.traffic.0.borrow();
            if let Some(traffic) = topics.get(&u128::from_be_bytes(*topic_id)) {
                sum.produced_records += traffic.produced_records.get();
                sum.produced_bytes += traffic.produced_bytes.get();
                sum.fetched_bytes += traffic.fetched_bytes.get();
            }
        }
        for partition in shard.state().partitions().all() {
            shard.yield_if_due().await;
            if let Some(sum) = totals.get_mut(&partition.topic_id().0) {
                sum.size_bytes += partition.stored_bytes();
            }
        }
        totals
    })
}
