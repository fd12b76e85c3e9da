//! What the mirrors of a node, and of all nodes of a cluster, say of themselves, as JSON.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use admin_api::mirror_merge::{STORED_MONTH_BYTES, merge_nodes, rank};
use admin_api::mirror_status as api;
use daemon_node::shard::Shard;
use kafka_lite::order::StableSort;
use mirror::{LaneStatus, MirrorStatus};
use mirror_client::LinkState;
use mirror_downlink::{DownlinkStatus, InletStatus};
use mirror_policy::fault::{FailedStep, Right};
use serde_json::{Value, json};

use super::OperatorState;
use crate::downlink::Downlinks;
use crate::forward::Forwarders;
use crate::forward::MirrorReport;
use crate::forward::held_back::HeldBack;
use crate::forward::selection::left_out;
use crate::operator::metrics::last_success_seconds;

const DAY_MS: i64 = 86_400_000;

/// The month's bytes that each node last reported for each mirror, and the day of that report.
/// The stored count of a node that stops lacks up to its last minute.
#[derive(Default)]
pub(crate) struct Months(RefCell<BTreeMap<(i32, String), (i64, u64)>>);

/// One object for each mirror of this node.
pub(crate) async fn of_node(shard: &Rc<Shard>) -> Vec<Value> {
    of_node_within(shard, usize::MAX).await
}

/// The same with at most `lanes_max` lanes each: those with a fault, then those that lag most.
pub async fn of_node_within(shard: &Rc<Shard>, lanes_max: usize) -> Vec<Value> {
    let mut by_name: BTreeMap<String, Vec<MirrorReport>> = BTreeMap::new();
    let mut downlinks: BTreeMap<String, Vec<DownlinkStatus>> = BTreeMap::new();
    for target in 0..shard.shard_count() {
        let parts = shard.call_async(target, |there| async move {
            let lags = daemon_node::readers::of_shard(&there).await;
            let reports = Forwarders::of(&there).reports(&lags);
            (reports, Downlinks::of(&there).status())
        });
        let (reports, of_downlinks) = parts.await;
        for status in of_downlinks {
            let parts = downlinks.entry(status.name.clone()).or_default();
            parts.push(status);
        }
        for report in reports {
            let parts = by_name.entry(report.status.name.clone()).or_default();
            parts.push(report);
        }
    }
    let mut all = Vec::new();
    for (name, parts) in &by_name {
        shard.yield_if_due().await;
        let settings = shard.settings();
        let config = settings.mirrors.iter().find(|config| config.name == *name);
        let user = config.and_then(|config| config.sasl_username.as_deref());
        let now = crate::base::now(shard).monotonic;
        let mut described = describe_mirror(name, user, parts, lanes_max, now);
        shard.yield_if_due().await;
        described.left_out = left_out(shard, name);
        described.left_out.truncate(lanes_max);
        described.downlink =
            (downlinks.get(name)).map(|parts| describe_downlink(user, parts, lanes_max));
        let mut lanes = Vec::with_capacity(described.lanes.len());
        for lane in std::mem::take(&mut described.lanes) {
            shard.yield_if_due().await;
            lanes.push(json!(lane));
        }
        let mut mirror = with_list(json!(described), "lanes", lanes);
        if let Some(fields) = mirror.as_object_mut().filter(|_| shard.is_clustered()) {
            let statuses = parts.iter().map(|report| &report.status);
            let bytes = statuses.map(|one| one.month_bytes.saturating_add(one.others_month_bytes));
            fields.insert(STORED_MONTH_BYTES.to_owned(), bytes.max().into());
        }
        all.push(mirror);
    }
    all
}

/// One object for each mirror, from those of the nodes. Each lane names its node.
pub fn of_cluster(shard: &Shard, mut nodes: Vec<(i32, Vec<Value>)>) -> Vec<Value> {
    let day = shard.wall_clock_ms().div_euclid(DAY_MS);
    OperatorState::of(shard).months.complete(day, &mut nodes);
    merge_nodes(nodes)
}

impl Months {
    /// Notes the reports, and adds those of today for the nodes that are absent.
    fn complete(&self, day: i64, nodes: &mut Vec<(i32, Vec<Value>)>) {
        let mut known = self.0.borrow_mut();
        // A month begins with a day.
        known.retain(|_, (noted, _)| *noted == day);
        for (node, mirror) in nodes
            .iter()
            .flat_map(|one| one.1.iter().map(|mirror| (one.0, mirror)))
        {
            let name = mirror.get("name").and_then(Value::as_str);
            if let Some((name, bytes)) = name.zip(mirror.get("month_bytes").and_then(Value::as_u64))
            {
                known.insert((node, name.to_owned()), (day, bytes));
            }
        }
        let present = Vec::from_iter(nodes.iter().map(|(node, _)| *node));
        for ((node, name), (_, bytes)) in known.iter().filter(|one| !present.contains(&one.0.0)) {
            nodes.push((*node, vec![json!({"name": name, "month_bytes": bytes})]));
        }
    }
}

/// The shard with the worst link speaks for all.
fn worst(links: impl Iterator<Item = LinkState>) -> Option<&'static str> {
    links.map(LinkState::name).min_by_key(|link| rank(link))
}

fn describe_mirror(
    name: &str,
    user: Option<&str>,
    parts: &[MirrorReport],
    lanes_max: usize,
    now: Duration,
) -> api::Mirror {
    let statuses = || parts.iter().map(|report| &report.status);
    let sum = |of: fn(&MirrorStatus) -> u64| -> u64 { statuses().map(of).sum() };
    let lanes = statuses().flat_map(|status| &status.lanes);
    let of_lanes = |of: fn(&LaneStatus) -> u64| -> u64 { lanes.clone().map(of).sum() };
    let link = worst(statuses().map(|status| status.link));
    let age = parts.iter().map(|report| report.lag.age_seconds).max();
    let last = statuses().map(last_success_seconds).max();
    let failing = statuses().find(|status| status.link_fault.is_some());
    let next_attempt_at = statuses().filter_map(|status| status.next_attempt_at).min();
    let kept: u64 = parts.iter().map(|report| report.kept_bytes).sum();
    let lag_bytes: u64 = parts.iter().map(|report| report.lag.bytes).sum();
    let held_back = || parts.iter().map(|report| &report.held_back);
    let mut listed = Vec::from_iter(lanes.clone());
    if listed.len() > lanes_max {
        listed.stable_sort_by_key(|lane| {
            (
                lane.fault.is_none() && lane.centre_lost.is_none(),
                std::cmp::Reverse(lane.lag_records()),
            )
        });
        listed.truncate(lanes_max);
    }
    let totals = api::Totals {
        link: link.map(str::to_owned),
        link_fault: failing.and_then(|status| status.link_fault.clone()),
        link_refusal: failing.and_then(|status| describe_refusal(user, status.failed_step)),
        next_attempt_seconds: next_attempt_at.map(|at| at.saturating_sub(now).as_secs()),
        lag_records: Some(parts.iter().map(|report| report.lag.records).sum::<u64>()),
        lag_bytes: Some(lag_bytes),
        oldest_unmirrored_age_seconds: age,
        last_success_time_seconds: last,
        records: Some(sum(|status| status.counters.records)),
        batches: Some(sum(|status| status.counters.batches)),
        batch_bytes: Some(sum(|status| status.counters.batch_bytes)),
        sent_bytes: Some(sum(|status| status.counters.sent_bytes)),
        received_bytes: Some(sum(|status| status.counters.received_bytes)),
        month_bytes: Some(sum(|status| status.month_bytes)),
        retries: Some(sum(|status| status.counters.retries)),
        conflicts: Some(sum(|status| status.counters.conflicts)),
        tail_checks: Some(sum(|status| status.counters.tail_checks)),
        missing_records: Some(sum(|status| status.missing_records)),
        gaps: Some(of_lanes(|lane| lane.gaps)),
        dead_letters: Some(of_lanes(|lane| lane.dead_letters)),
        possible_duplicate_batches: Some(of_lanes(|lane| lane.possible_duplicates)),
        kept_bytes: Some(kept),
        held_back_records: Some(held_back().map(|held| held.records).sum::<u64>()),
    };
    api::Mirror {
        name: name.to_owned(),
        totals,
        lanes: listed
            .into_iter()
            .map(|lane| describe_lane(name, user, lane))
            .collect(),
        open_transactions: held_back()
            .filter_map(HeldBack::oldest_transaction)
            .collect(),
        left_out: Vec::new(),
        downlink: None,
    }
}

/// Adds a list to an object. `json!` would copy it, and thousands of lanes take megabytes.
pub(crate) fn with_list(mut object: Value, field: &str, list: Vec<Value>) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(field.to_owned(), Value::Array(list));
    }
    object
}

fn describe_downlink(
    user: Option<&str>,
    parts: &[DownlinkStatus],
    lanes_max: usize,
) -> api::Downlink {
    let sum = |of: fn(&DownlinkStatus) -> u64| -> u64 { parts.iter().map(of).sum() };
    let lanes = parts.iter().flat_map(|status| &status.lanes);
    let of_lanes = |of: fn(&InletStatus) -> u64| -> u64 { lanes.clone().map(of).sum() };
    let last_ms = lanes.clone().filter_map(|lane| lane.last_success_ms).max();
    let mut listed = Vec::from_iter(lanes.clone());
    if listed.len() > lanes_max {
        listed.stable_sort_by_key(|lane| {
            (lane.fault.is_none(), std::cmp::Reverse(lane.lag_records()))
        });
        listed.truncate(lanes_max);
    }
    let failing = parts.iter().find(|status| status.link_fault.is_some());
    api::Downlink {
        link: worst(parts.iter().map(|status| status.link)).map(str::to_owned),
        link_fault: failing.and_then(|status| status.link_fault.clone()),
        link_refusal: failing.and_then(|status| describe_refusal(user, status.failed_step)),
        lag_records: of_lanes(InletStatus::lag_records),
        held_back_records: Some(of_lanes(|lane| lane.held_back_records)),
        last_success_time_seconds: last_ms.unwrap_or(0).div_euclid(1000),
        records: sum(|status| status.counters.records),
        loops: sum(|status| status.counters.loops),
        aborted_records: sum(|status| status.counters.aborted_records),
        retries: sum(|status| status.counters.retries),
        missing_records: of_lanes(|lane| lane.missing_records),
        gaps: of_lanes(|lane| lane.gaps),
        dead_letters: of_lanes(|lane| lane.dead_letters),
        recreations: of_lanes(|lane| lane.recreations),
        lanes: listed
            .into_iter()
            .map(|lane| describe_inlet(user, lane))
            .collect(),
    }
}

fn describe_refusal(user: Option<&str>, step: Option<FailedStep>) -> Option<api::LinkRefusal> {
    let step = match step? {
        FailedStep::Tls => "tls",
        FailedStep::Login => "login",
        FailedStep::MissingLogin => "missing_login",
    };
    Some(api::LinkRefusal {
        step: step.to_owned(),
        user: user.map(str::to_owned),
    })
}

/// The rights that end a denial, as `sluice acl create` names them.
pub(super) const fn rights_to_grant(right: Right) -> &'static str {
    match right {
        // A user who may not even see the target lacks all that a mirror needs.
        Right::Describe => "write,read,create",
        Right::Create => "create",
        Right::Write | Right::IdempotentWrite => "write",
        Right::Read => "read",
    }
}

fn describe_denial(user: Option<&str>, right: Right, topic: &str) -> api::Denial {
    api::Denial {
        user: user.map(str::to_owned),
        rights: rights_to_grant(right).to_owned(),
        cluster_rights: (right == Right::IdempotentWrite).then(|| "IdempotentWrite".to_owned()),
        topic: topic.to_owned(),
    }
}

fn describe_inlet(user: Option<&str>, lane: &InletStatus) -> api::DownlinkLane {
    api::DownlinkLane {
        topic: lane.topic.clone(),
        partition: lane.key.partition,
        local_topic: lane.local_topic.clone(),
        next_offset: lane.next_offset,
        centre_end: lane.centre_end,
        lag_records: lane.lag_records(),
        records: lane.records,
        missing_records: lane.missing_records,
        gaps: lane.gaps,
        dead_letters: lane.dead_letters,
        recreations: lane.recreations,
        denial: lane
            .missing_right
            .map(|_| describe_denial(user, Right::Read, &lane.topic)),
        fault: lane.fault.clone(),
    }
}

fn describe_lane(mirror: &str, user: Option<&str>, lane: &LaneStatus) -> api::Lane {
    api::Lane {
        node: None,
        topic: lane.topic.clone(),
        partition: lane.key.source.partition,
        lane: lane.key.lane,
        target_topic: lane.target_topic.clone(),
        target_partition: lane.target_partition,
        cursor: lane.cursor,
        high_watermark: lane.high_watermark,
        lag_records: lane.lag_records(),
        mirrored_records: lane.mirrored_records,
        missing_records: lane.missing_records,
        fault: lane.fault.clone(),
        denial: lane
            .missing_right
            .map(|right| describe_denial(user, right, &lane.target_topic)),
        centre_lost: lane.centre_lost.as_ref().map(|lost| api::CentreLoss {
            first_offset: lost.start,
            end_offset: lost.end,
            command: mirror::resend_command(mirror, &lane.topic, lane.key.source.is_retry()),
        }),
        replay: lane.replay.map(|replay| api::ReplayProgress {
            first_offset: replay.first_offset,
            next_offset: replay.next_offset,
            end_offset: replay.end_offset,
        }),
    }
}
