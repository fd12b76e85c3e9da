//! Gathers the flows for [`health::flows`], and reports them as metrics.

pub(crate) mod marks;
pub(crate) mod site;

use std::sync::{LazyLock, Mutex};

use daemon_bridge::BridgeStatus;
use daemon_node::readers;
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{self, Collector, Family, Sample};
use futures_util::future::{join, join_all};
use health::flows::{self, Cause, Flow, Flows, Kind, Refusal, Site, Tracker};
use storage_policy::readers::ReaderKind;
use tokio::task::spawn_blocking;

use crate::Admin;
use crate::access::Caller;
use crate::page::uptime;

static TRACKER: LazyLock<Mutex<Tracker>> = LazyLock::new(Mutex::default);

/// Takes a sample of the flows of this node. It is empty if a shard does not respond.
pub(crate) async fn of_node(admin: &Admin) -> Vec<Flow> {
    let now = uptime(admin);
    let bridges = Vec::from_iter(admin.bridges.all().iter().map(|bridge| bridge.status()));
    let has_forwarding = bridges.iter().any(|bridge| bridge.forward.is_some());
    let lags = admin.control.ask_async(0, move |shard| async move {
        match has_forwarding {
            true => readers::of_node(&shard).await,
            false => storage_policy::readers::Report::default(),
        }
    });
    let ask = |id| admin.control.ask_async(id, daemon_node::health::flows);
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
    lock(&TRACKER).handle_sample(now, &mut sums);
    sums
}

/// The flows of this node, with what the publish rules send to no subscription.
pub(crate) async fn with_subscribers(admin: &Admin, site: &Site) -> Vec<Flow> {
    let mut own = of_node(admin).await;
    site::find_unreceived(admin, site, &mut own).await;
    own
}

/// Adds up and judges the flows of some nodes.
pub(crate) async fn judge(reports: Vec<Flow>, site: Site) -> Vec<Flow> {
    // Its time grows with flows times topics, and must not delay the other admin requests.
    let judged = spawn_blocking(move || {
        let mut sums = flows::sum(reports);
        flows::judge(&mut sums, &site);
        sums
    });
    judged.await.unwrap_or_default()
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
        flow.refusal = subscription.is_refused.then(Refusal::of_subscription);
        flow.delay = bridge_delay(bridge);
        flows.push(flow);
    }
    flows
}

/// A bridge has one position for all its filters, so each shows the whole lag.
fn of_forwarding(bridge: &BridgeStatus, lags: &storage_policy::readers::Report) -> Vec<Flow> {
    let mut flows = Vec::new();
    for status in bridge.forward.iter().flat_map(|forward| &forward.filters) {
        let filter = &status.filter;
        let description = format!("forward {filter}");
        let mut flow = Flow::new(Kind::BridgeForward, &bridge.name, filter, &description);
        flow.passed = status.counts.messages;
        flow.add_waiting(lags.lag(ReaderKind::Bridge, &bridge.name).records);
        flow.add_missed(Cause::Rejected, status.counts.dead_letters);
        flow.refusal = status.denial.as_deref().map(Refusal::of_forwarding);
        flow.delay = bridge_delay(bridge);
        flows.push(flow);
    }
    flows
}

/// The metrics of this node's part of each flow.
pub(crate) async fn samples(admin: &Admin, caller: &Caller) -> Vec<Sample> {
    let site = site::gather(admin, false).await;
    let own = with_subscribers(admin, &site).await;
    let flows = Flows {
        all: judge(own, site).await,
        hides_names: !caller.may_see_settings(),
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
