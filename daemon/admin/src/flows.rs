//! Gathers the flows for [`health::flows`], and reports them as metrics.

use std::rc::Rc;
use std::sync::{LazyLock, Mutex};

use bridge_service::BridgeStatus;
use futures_util::future::{join, join_all};
use health::flows::{self, Cause, Flow, Flows, Kind, Name, Names, Refusal, Tracker};
use kafka_lite::catalog::{AUDIT_TOPIC, SCHEMAS_TOPIC, is_internal};
use mirror::DEAD_LETTER_SUFFIX;
use mqtt::activity::{Activity, Topic};
use mqtt_server::activity;
use node::readers::{self, ReaderKind};
use node::shard::Shard;
use runtime::lock::lock;
use runtime::metrics::{self, Collector, Family, Sample};
use tokio::task::spawn_blocking;

use crate::Admin;
use crate::access::Caller;
use crate::limits::{MQTT_TOPICS_PER_TURN, SIMILAR_TOPIC_AGE_MS_MAX};
use crate::mqtt_topics::is_command_topic;
use crate::page::uptime;

static NODE_TRACKER: LazyLock<Mutex<Tracker>> = LazyLock::new(Mutex::default);

/// Follows the runs of misses across nodes, as the other does across shards.
static SITE_TRACKER: LazyLock<Mutex<Tracker>> = LazyLock::new(Mutex::default);

/// Takes a sample of the flows of this node. It is empty if a shard does not respond.
pub(crate) async fn of_node(admin: &Admin) -> Vec<Flow> {
    let now = uptime(admin);
    let bridges = Vec::from_iter(admin.bridges.all().iter().map(|bridge| bridge.status()));
    let has_forwarding = bridges.iter().any(|bridge| bridge.forward.is_some());
    let lags = admin.control.ask_async(0, move |shard| async move {
        match has_forwarding {
            true => readers::of_node(&shard).await,
            false => readers::Report::default(),
        }
    });
    let ask = |id| admin.control.ask_async(id, node::health::flows);
    let (shards, lags) = join(join_all(admin.control.shards().map(ask)), lags).await;
    let Ok(shards) = shards.into_iter().collect::<Result<Vec<_>, _>>() else {
        return Vec::new();
    };
    let lags = lags.unwrap_or_default();
    let mut reports = Vec::from_iter(shards.into_iter().flatten());
    for bridge in &bridges {
        reports.extend(of_subscriptions(bridge));
        reports.extend(of_forwarding(bridge, &lags));
    }
    let mut sums = flows::sum(reports);
    lock(&NODE_TRACKER).handle_sample(now, &mut sums);
    sums
}

/// The flows of the site, from those of this node and of the others.
pub(crate) async fn of_site(admin: &Admin, mut own: Vec<Flow>, others: Vec<Flow>) -> Vec<Flow> {
    if !others.is_empty() {
        own.extend(others);
        own = flows::sum(own);
        lock(&SITE_TRACKER).handle_sample(uptime(admin), &mut own);
    }
    with_absences(admin, own).await
}

/// Why a bridge moves nothing now.
fn bridge_delay(bridge: &BridgeStatus) -> Option<String> {
    let is_delayed = bridge.is_active && bridge.state != "running";
    is_delayed.then(|| format!("the bridge is {}", bridge.state))
}

fn of_subscriptions(bridge: &BridgeStatus) -> Vec<Flow> {
    let mut flows = Vec::new();
    for subscription in &bridge.subscriptions {
        let filter = &subscription.filter;
        let description = format!("subscribe {filter}");
        let mut flow = Flow::new(Kind::BridgeSubscription, &bridge.name, filter, &description);
        flow.passed = subscription.received;
        flow.add_missed(Cause::Rejected, subscription.unusable);
        flow.refusal = subscription.is_refused.then(|| Refusal {
            cause: "the other broker refuses the subscription".to_owned(),
            advice: "allow the bridge's user to subscribe to it there".to_owned(),
        });
        flow.delay = bridge_delay(bridge);
        flows.push(flow);
    }
    flows
}

/// A bridge has one position for all its filters, so each shows the whole lag.
fn of_forwarding(bridge: &BridgeStatus, lags: &readers::Report) -> Vec<Flow> {
    let mut flows = Vec::new();
    for status in bridge.forward.iter().flat_map(|forward| &forward.filters) {
        let filter = &status.filter;
        let description = format!("forward {filter}");
        let mut flow = Flow::new(Kind::BridgeForward, &bridge.name, filter, &description);
        flow.passed = status.counts.messages;
        flow.add_waiting(lags.lag(ReaderKind::Bridge, &bridge.name).records);
        flow.add_missed(Cause::Rejected, status.counts.dead_letters);
        flow.refusal = status.denial.as_ref().map(|reason| Refusal {
            cause: format!("the other broker denies messages ({reason})"),
            advice: "check that broker's limits and the bridge's right to publish".to_owned(),
        });
        flow.delay = bridge_delay(bridge);
        flows.push(flow);
    }
    flows
}

async fn with_absences(admin: &Admin, mut all: Vec<Flow>) -> Vec<Flow> {
    let Ok(topics) = admin.control.ask(0, |shard| topic_names(shard)).await else {
        return all;
    };
    let topics = Names {
        all: topics,
        matches: mirror::topic_names::matches,
    };
    let mut mqtt_topics = Names {
        all: Vec::new(),
        matches: mqtt::filter::matches,
    };
    if flows::needs_mqtt_topics(&all) {
        let listed = admin.control.ask_async(activity::SHARD, mqtt_topic_names);
        mqtt_topics.all = listed.await.unwrap_or_default();
    }
    // Its time grows with flows times topics, and must not delay the other admin requests.
    let search = spawn_blocking(move || {
        flows::find_absent_sources(&mut all, &topics, &mqtt_topics);
        all
    });
    search.await.unwrap_or_default()
}

fn topic_names(shard: &Shard) -> Vec<Name> {
    let mut names = Vec::new();
    for topic in shard.catalog().topics_by_name() {
        let name = &*topic.name;
        let is_own = is_internal(name) || name == SCHEMAS_TOPIC;
        if !is_internal(name) || name == AUDIT_TOPIC {
            names.push(Name {
                text: name.to_owned(),
                is_candidate: !is_own && !name.ends_with(DEAD_LETTER_SUFFIX),
            });
        }
    }
    names
}

async fn mqtt_topic_names(shard: Rc<Shard>) -> Vec<Name> {
    let describe = |(name, topic): (&str, &Topic)| {
        let age_ms = activity::age_ms(&shard, topic.time_ms);
        let is_recent = age_ms.is_some_and(|age_ms| age_ms < SIMILAR_TOPIC_AGE_MS_MAX);
        Name {
            text: name.to_owned(),
            is_candidate: is_recent && !is_command_topic(&shard, name, topic),
        }
    };
    let mut names: Vec<Name> = Vec::new();
    loop {
        let after = names.last().map_or("", |name| &name.text);
        let next_slice = |tables: &Activity| {
            let topics = tables.topics_after(after).take(MQTT_TOPICS_PER_TURN);
            Vec::from_iter(topics.map(describe))
        };
        let slice = activity::inspect_topics(&shard, next_slice).await;
        if slice.is_empty() {
            return names;
        }
        names.extend(slice);
        shard.yield_if_due().await;
    }
}

/// The metrics of this node's part of each flow.
pub(crate) async fn samples(admin: &Admin, caller: &Caller) -> Vec<Sample> {
    let own = of_node(admin).await;
    let flows = Flows {
        all: of_site(admin, own, Vec::new()).await,
        hides_names: !caller.may_see_settings(),
        ..Flows::default()
    };
    let mut collector = Collector::new(None);
    for row in flows.rows() {
        let labels = [("kind", row.kind.as_str()), ("flow", row.name.as_str())];
        collector.number(&PASSED, &labels, row.passed);
        collector.number(&MISSED, &labels, row.missed);
        collector.number(&WARNING, &labels, u64::from(row.is_warning()));
        if let Some(count) = row.waiting {
            collector.number(&WAITING, &labels, count);
        }
        if let Some(seconds) = row.last_passed_age_seconds {
            collector.number(&LAST_PASSED, &labels, seconds);
        }
    }
    collector.into_samples()
}

static PASSED: Family = Family {
    name: "sluice_flow_passed_total",
    help: "Records that a flow has passed on this node.",
    kind: metrics::Kind::Counter,
};
static MISSED: Family = Family {
    name: "sluice_flow_missed_total",
    help: "Records that did not pass a flow as configured.",
    kind: metrics::Kind::Counter,
};
static WAITING: Family = Family {
    name: "sluice_flow_waiting_records",
    help: "Records that wait for a flow.",
    kind: metrics::Kind::Gauge,
};
static LAST_PASSED: Family = Family {
    name: "sluice_flow_last_passed_age_seconds",
    help: "Time since a flow last passed a record.",
    kind: metrics::Kind::Gauge,
};
static WARNING: Family = Family {
    name: "sluice_flow_warning",
    help: "1 while a flow needs attention.",
    kind: metrics::Kind::Gauge,
};
