//! The partitions that uplinks leave out while a stored site does not fit into the pool.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::pool::forwarding::{Demand, budget_bytes, fitting_counts};
use daemon_config::pool::{Kind, prices};
use daemon_runtime::lock::lock;
use kafka_lite::catalog::{CatalogSnapshot, Topic, TopicId};
use storage_policy::readers::{Reader, ReaderKind};
use tracing::{info, warn};

use crate::controller;
use crate::route::{self, Route};
use crate::shard::Shard;

/// Topics that the status names for each uplink.
const NAMED_TOPICS_MAX: usize = 5;

/// For each uplink and topic, the partitions that are not forwarded.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LeftOut(BTreeMap<Reader, BTreeMap<TopicId, Range<i32>>>);

impl LeftOut {
    /// Whether an uplink must not read a partition.
    pub fn contains(&self, reader: &Reader, topic_id: &TopicId, partition: i32) -> bool {
        let partitions = self.0.get(reader).and_then(|topics| topics.get(topic_id));
        partitions.is_some_and(|partitions| partitions.contains(&partition))
    }

    pub(super) fn facts(&self, catalog: &CatalogSnapshot) -> Vec<health::memory::LeftOut> {
        let mut facts = Vec::new();
        for (reader, topics) in &self.0 {
            let named = catalog.topics_by_name().into_iter();
            let named = named.filter(|topic| topics.contains_key(&topic.topic_id));
            let named = named.take(NAMED_TOPICS_MAX);
            facts.push(health::memory::LeftOut {
                reader: reader.clone(),
                partition_count: topics.values().map(|range| range.len() as u64).sum(),
                topic_count: topics.len() as u64,
                first_topics: named.map(|topic| topic.name.to_string()).collect(),
            });
        }
        facts
    }
}

/// What this node leaves out now. `Service::handle_left_out_changed` reports a change.
pub fn left_out(shard: &Shard) -> Arc<LeftOut> {
    Arc::clone(&lock(&shard.process().memory.left_out))
}

/// Decides what is forwarded, on shard 0.
pub(super) fn review(shard: &Rc<Shard>) {
    let demand_bytes = shard.memory.topics.get().reader_bytes;
    // A lane that runs does not stop for a failover that may never come.
    let counts_kept = !shard.is_clustered();
    let (ledger, previous) = (
        shard.pool().ledger().clone(),
        shard.memory.reader_budget_bytes.get(),
    );
    let budget_for = |bytes| budget_bytes(&ledger, bytes, previous, counts_kept);
    let selection = budget_for(demand_bytes).and_then(|_| select(shard, budget_for));
    let (budget, granted_bytes, next) = match selection {
        Some((budget, granted_bytes, next)) => (Some(budget), granted_bytes, next),
        None => (None, demand_bytes, LeftOut::default()),
    };
    shard.memory.reader_budget_bytes.set(budget);
    shard.set_table_bytes(Kind::Readers, granted_bytes);
    let is_limited = budget.is_some();
    shard.pool().ledger().set_forwarding_limited(is_limited);
    if next == *left_out(shard) {
        return;
    }
    match (previous, budget) {
        (None, Some(_)) => warn!(
            "the site does not fit into `memory`, so some partitions are not forwarded; see \
             `sluice status`"
        ),
        (Some(_), None) => info!("the site fits into `memory`; all partitions are forwarded"),
        (None, None) | (Some(_), Some(_)) => {}
    }
    *lock(&shard.process().memory.left_out) = Arc::new(next);
    for target in 0..shard.shard_count() {
        shard.send(target, |there| {
            for service in there.services() {
                service.handle_left_out_changed();
            }
        });
    }
}

/// The budget, what is used of it, and the partitions beyond it. `None` if there are none.
fn select(shard: &Shard, budget_for: impl Fn(u64) -> Option<u64>) -> Option<(u64, u64, LeftOut)> {
    let (settings, catalog) = (shard.settings(), shard.catalog());
    let (mut sources, mut demands) = (Vec::new(), Vec::new());
    for topic in catalog.topics() {
        for reader in prices::readers_of(&settings, &topic.name) {
            demands.push(Demand {
                priority: reader.priority,
                partition_count: read_here(shard, topic, reader.kind).count() as u64,
                bytes: reader.bytes,
            });
            sources.push((reader, topic));
        }
    }
    let bytes = |demand: &Demand| demand.partition_count * demand.bytes;
    let budget = budget_for(demands.iter().map(bytes).sum())?;
    let (mut granted_bytes, mut left_out) = (0, LeftOut::default());
    for ((reader, topic), count) in sources.into_iter().zip(fitting_counts(&demands, budget)) {
        granted_bytes += count * reader.bytes;
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        if let Some(first) = read_here(shard, topic, reader.kind).nth(count) {
            let end = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            let topics = left_out.0.entry(Reader::new(reader.kind, reader.name));
            topics.or_default().insert(topic.topic_id, first..end);
        }
    }
    (!left_out.0.is_empty()).then_some((budget, granted_bytes, left_out))
}

/// The partitions of a topic that such an uplink reads on this node, or may be about to.
fn read_here(shard: &Shard, topic: &Topic, kind: ReaderKind) -> impl Iterator<Item = i32> {
    (0..).take(topic.partitions.len()).filter(move |index| {
        kind == ReaderKind::Bridge
            || (controller::home(shard, topic, *index).is_some()
                && !matches!(route::route(shard, topic, *index), Route::At(_)))
    })
}
