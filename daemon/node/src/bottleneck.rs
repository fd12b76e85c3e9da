//! Measures for [`health::bottleneck`]. Appends drive it, so an idle shard does no work.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use daemon_node_base::limits::{BOTTLENECK_AGE_MAX, BOTTLENECK_BATCH_BYTES, BOTTLENECK_INTERVAL};
use daemon_runtime::lock::lock;
use daemon_runtime::machine;
use health::bottleneck::{Bottleneck, TopicWeights, Usage};
use kafka_lite::catalog::{Topic, TopicId};

use crate::shard::Shard;
use crate::{controller, mqtt_partitions};

static LAST: Mutex<Option<(Instant, Bottleneck)>> = Mutex::new(None);

/// The last shard that was found to be the limit, unless that is long ago or has been resolved.
pub fn recent() -> Option<Bottleneck> {
    let (found_at, found) = lock(&LAST).clone()?;
    (found_at.elapsed() < BOTTLENECK_AGE_MAX).then_some(found)
}

/// The present interval of one shard.
#[derive(Default)]
pub(crate) struct LoadMeter(RefCell<Option<Interval>>);

struct Interval {
    start: Instant,
    /// Of the shard and of the process, at the start.
    cpu_times: (Duration, Duration),
    weights: TopicWeights,
}

impl Interval {
    fn begin(shard: &Shard) -> Self {
        let (thread_time, process_time) = machine::cpu_times();
        Self {
            start: Instant::now(),
            cpu_times: (thread_time + shard.helper().compute_time(), process_time),
            weights: TopicWeights::default(),
        }
    }
}

/// A partition of this shard has appended a batch.
pub(crate) fn handle_append(shard: &Shard, topic_id: TopicId, bytes: usize) {
    if shard.shard_count() == 1 {
        return;
    }
    let mut present = shard.load_meter.0.borrow_mut();
    let present = present.get_or_insert_with(|| Interval::begin(shard));
    present
        .weights
        .add(topic_id, bytes as u64 + BOTTLENECK_BATCH_BYTES);
    let elapsed = present.start.elapsed();
    if elapsed < BOTTLENECK_INTERVAL {
        return;
    }
    let ended = std::mem::replace(present, Interval::begin(shard));
    let usage = Usage {
        elapsed,
        own: present.cpu_times.0.saturating_sub(ended.cpu_times.0),
        process: present.cpu_times.1.saturating_sub(ended.cpu_times.1),
        shards: shard.shard_count().into(),
        processors: machine::processor_count(),
    };
    if !usage.is_busy() {
        return;
    }
    let catalog = shard.catalog();
    let topic = ended
        .weights
        .dominant()
        .and_then(|id| catalog.topic_by_id(&id));
    match topic.zip(usage.excessive_percent()) {
        Some((topic, percent)) => {
            *lock(&LAST) = Some((present.start, describe(shard, topic, percent)))
        }
        None => drop(lock(&LAST).take_if(|(_, last)| last.shard == shard.id())),
    }
}

/// Forgets a finding whose topic has got more partitions, or was deleted.
pub(crate) fn handle_catalog_changed(shard: &Shard) {
    let catalog = shard.catalog();
    let partitions = |name: &str| Some(catalog.topic(name)?.partitions.len() as u64);
    lock(&LAST).take_if(|(_, last)| {
        last.shard == shard.id() && partitions(&last.topic) != Some(last.partitions)
    });
}

fn describe(shard: &Shard, topic: &Topic, cpu_percent: u32) -> Bottleneck {
    let (catalog, shards) = (shard.catalog(), u64::from(shard.shard_count()));
    let mut used = BTreeSet::new();
    for index in (0..).take(topic.partitions.len()) {
        used.extend(controller::place(shard, topic, index));
    }
    let has_mqtt = shard.settings().mqtt_rules.may_make(&topic.name);
    let mqtt_count = mqtt_partitions::count(shard, &catalog, topic).unsigned_abs();
    Bottleneck {
        topic: topic.name.to_string(),
        is_internal: topic.is_internal(),
        partitions: topic.partitions.len() as u64,
        mqtt_partitions: has_mqtt.then_some(mqtt_count.into()),
        partitions_needed: shards * catalog.nodes().len().max(1) as u64,
        used_shards: used.len() as u64,
        shards,
        shard: shard.id(),
        cpu_percent,
    }
}
