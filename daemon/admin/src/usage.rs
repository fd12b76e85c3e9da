//! Who uses this node, for `/metrics`: the traffic and size of each topic, and the throttled time
//! of each user.
//!
//! Each metric has its own largest series. So a new topic that floods the broker is shown although
//! many others are larger.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_access::limits::series_max;
use daemon_node::shard::Shard;
use daemon_node::traffic::{self, TopicTotals};
use daemon_runtime::metrics::{Collector, Family, Kind, Sample};
use kafka_lite::catalog::{CatalogSnapshot, TopicId};
use kafka_lite::order::StableSort;
use security::access::Resource;
use security::acl::Operation;

use crate::Admin;
use crate::access::Caller;

type Totals = BTreeMap<TopicId, TopicTotals>;

/// The samples that this caller may see.
pub(super) async fn samples(admin: &Admin, caller: &Caller) -> Vec<Sample> {
    let mut collector = Collector::new(None);
    collect_users(admin, caller, &mut collector);
    // A silent shard is reported by the other samples.
    if let Ok(catalog) = admin.control.ask(0, |shard| shard.catalog()).await {
        collect_topics(admin, caller, &catalog, &mut collector).await;
    }
    collector.into_samples()
}

fn collect_users(admin: &Admin, caller: &Caller, collector: &mut Collector) {
    let (mut times, mut omitted_count) = daemon_access::throttled_times(&admin.process);
    if caller.is_anonymous_from_network() {
        omitted_count += std::mem::take(&mut times).len();
    }
    for (user, direction, time) in &times {
        let labels = [("user", user.as_str()), ("quota", direction.name())];
        let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        collector.number(&THROTTLED, &labels, time_ms);
    }
    collector.number(&USERS_OMITTED, &[], omitted_count as u64);
}

async fn collect_topics(
    admin: &Admin,
    caller: &Caller,
    catalog: &Arc<CatalogSnapshot>,
    collector: &mut Collector,
) {
    let mut totals = Totals::new();
    for topic in catalog.topics() {
        let resource = Resource::topic(&topic.name);
        if caller.access().allows(Operation::Describe, resource) {
            totals.insert(topic.topic_id, TopicTotals::default());
        }
    }
    // Without the part of one shard, a counter would seem to have been reset.
    let totals = admin
        .control
        .ask_async(0, |shard| add_all_shards(shard, totals));
    let totals = totals.await.unwrap_or_default();
    let count_max = series_max(&admin.process);
    let mut add = |family: &'static Family, value: fn(&TopicTotals) -> u64| {
        let mut values = Vec::from_iter(totals.iter().map(|(id, sum)| (id, value(sum))));
        values.stable_sort_by_key(|(_, value)| Reverse(*value));
        for (topic_id, value) in values.into_iter().take(count_max) {
            if let Some(topic) = catalog.topic_by_id(topic_id) {
                collector.number(family, &[("topic", &topic.name)], value);
            }
        }
    };
    add(&PRODUCED_RECORDS, |sum| sum.produced_records);
    add(&PRODUCED_BYTES, |sum| sum.produced_bytes);
    add(&FETCHED_BYTES, |sum| sum.fetched_bytes);
    add(&SIZE, |sum| sum.size_bytes);
    let omitted_count = catalog.topics_count() - totals.len().min(count_max);
    collector.number(&TOPICS_OMITTED, &[], omitted_count as u64);
}

async fn add_all_shards(shard: Rc<Shard>, mut totals: Totals) -> Totals {
    for id in 0..shard.shard_count() {
        let added = shard.call_async(id, move |there| async move {
            traffic::add_totals(&there, totals).await
        });
        totals = added.await;
    }
    totals
}

static PRODUCED_RECORDS: Family = Family {
    name: "sluice_topic_produced_records_total",
    help: "Records that were appended to a topic while this node led their partition.",
    kind: Kind::Counter,
};
static PRODUCED_BYTES: Family = Family {
    name: "sluice_topic_produced_bytes_total",
    help: "Bytes of the batches that were appended to a topic while this node led their partition.",
    kind: Kind::Counter,
};
static FETCHED_BYTES: Family = Family {
    name: "sluice_topic_fetched_bytes_total",
    help: "Bytes of a topic's records that this node sent to Kafka and HTTP consumers.",
    kind: Kind::Counter,
};
static SIZE: Family = Family {
    name: "sluice_topic_size_bytes",
    help: "Size of a topic's replicas on this node.",
    kind: Kind::Gauge,
};
static TOPICS_OMITTED: Family = Family {
    name: "sluice_topics_omitted",
    help: "Topics that each metric of topics leaves out: there are too many, or the user may not \
           describe them.",
    kind: Kind::Gauge,
};
static THROTTLED: Family = Family {
    name: "sluice_user_throttled_milliseconds_total",
    help: "Time for which this node has paused any connection of a user because of a quota.",
    kind: Kind::Counter,
};
static USERS_OMITTED: Family = Family {
    name: "sluice_user_quotas_omitted",
    help: "Throttled times of users that are not shown: there are too many, or the port has no \
           login.",
    kind: Kind::Gauge,
};
