//! The flows of a shard's mirrors: their patterns, those of their downlinks, and status records.

use daemon_config::downlink::topics_of;
use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use health::flows::{Cause, Flow, Kind, Refusal};
use mirror::LaneStatus;
use mirror_client::LinkState;
use mirror_downlink::InletStatus;
use mirror_policy::fault::Right;
use storage_policy::readers::{Reader, ReaderKind};

use crate::downlink::Downlinks;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::operator::report::rights_to_grant;

/// What a downlink needs on a topic of the centre.
const DOWNLINK_RIGHTS: &str = "read,describe-configs";

pub(crate) fn report(shard: &Shard, flows: &mut Vec<Flow>) {
    for config in &shard.settings().mirrors {
        let runner = Forwarders::of(shard).runner(&config.name);
        let runner = runner.as_deref();
        flows.extend(of_uplink(shard, config, runner));
        flows.extend(of_status(config, runner));
        flows.extend(of_downlink(shard, config, runner));
    }
}

fn link_delay(link: LinkState) -> Option<String> {
    let delay = match link {
        LinkState::Down => "the link is down",
        LinkState::Paused => "the mirror is paused",
        LinkState::Waiting => "the mirror waits for its window or for the next month",
        LinkState::Up | LinkState::Idle | LinkState::Connecting => return None,
    };
    Some(delay.to_owned())
}

fn denied(config: &MirrorConfig, topic: &str, rights: &str) -> Refusal {
    Refusal::of_centre(topic, rights, config.sasl_username.as_deref())
}

/// A topic belongs to the first pattern that matches it.
fn flow_of<'a>(flows: &'a mut [Flow], config: &MirrorConfig, topic: &str) -> Option<&'a mut Flow> {
    flows.get_mut(usize::from(config.priority_of(topic)?))
}

fn of_uplink(shard: &Shard, config: &MirrorConfig, runner: Option<&Runner>) -> Vec<Flow> {
    let new_flow = |pattern: &String| Flow {
        waiting: Some(0),
        ..Flow::new(Kind::Mirror, &config.name, pattern, pattern)
    };
    let mut flows = Vec::from_iter(config.topics.iter().map(new_flow));
    add_lags(shard, config, &mut flows);
    for flow in &mut flows {
        flow.delay = config.missing_keys().map(|missing| missing.fault);
    }
    let Some(runner) = runner else {
        return flows;
    };
    let status = runner.inspect(|mirror, _| mirror.status());
    for (flow, priority) in flows.iter_mut().zip(0..=u8::MAX) {
        flow.passed = runner.inspect(|mirror, _| mirror.forwarded_records(priority));
        flow.delay = link_delay(status.link);
    }
    for lane in &status.lanes {
        if let Some(flow) = flow_of(&mut flows, config, &lane.topic) {
            add_lane(flow, config, lane);
        }
    }
    flows
}

/// By the positions, because a partition may have several lanes, or none yet.
fn add_lags(shard: &Shard, config: &MirrorConfig, flows: &mut [Flow]) {
    let reader = Reader::new(ReaderKind::Mirror, &config.name);
    for partition in shard.state().partitions().all() {
        if partition.is_ready()
            && let Some(flow) = flow_of(flows, config, partition.topic())
            && let Some(state) = (partition.readers().iter()).find(|state| state.reader == reader)
        {
            flow.add_waiting(partition.lag_records(state));
        }
    }
}

fn add_lane(flow: &mut Flow, config: &MirrorConfig, lane: &LaneStatus) {
    flow.add_missed(Cause::Rejected, lane.dead_letters);
    flow.add_missed(Cause::Lost, lane.missing_records);
    if let Some(right) = lane.missing_right {
        flow.refusal = Some(denied(config, &lane.target_topic, rights_to_grant(right)));
    } else if flow.delay.is_none() {
        flow.delay.clone_from(&lane.fault);
    }
}

fn of_status(config: &MirrorConfig, runner: Option<&Runner>) -> Option<Flow> {
    config.status_interval?;
    let topic = &config.status_topic;
    let mut flow = Flow::new(Kind::Status, &config.name, topic, topic);
    let Some(runner) = runner else {
        return Some(flow);
    };
    let progress = runner.inspect(|mirror, _| mirror.status_progress());
    flow.passed = progress.stored_count;
    flow.add_waiting(u64::from(progress.is_pending));
    if progress.is_pending {
        flow.delay = link_delay(progress.link);
    }
    flow.refusal = progress.refusal.map(|fault| match fault.missing_right {
        Some(Right::Describe | Right::Write | Right::IdempotentWrite) => {
            denied(config, topic, "write")
        }
        Some(Right::Create | Right::Read) | None => {
            Refusal::of_status_record(topic, &fault.to_string())
        }
    });
    Some(flow)
}

fn of_downlink(shard: &Shard, config: &MirrorConfig, runner: Option<&Runner>) -> Vec<Flow> {
    let downlink = runner.and_then(|runner| Downlinks::of(shard).of_mirror(runner));
    let Some(downlink) = downlink else {
        let topics = topics_of(config);
        return topics.map_or_else(Vec::new, |topics| idle_downlink(config, &topics));
    };
    downlink.inspect(|downlink| {
        let status = downlink.status();
        let mut flows = idle_downlink(config, downlink.topics());
        for (place, flow) in flows.iter_mut().enumerate() {
            flow.passed = downlink.copied_records(place);
            flow.delay = link_delay(status.link);
            if downlink.is_denied(&flow.source) {
                flow.refusal = Some(denied(config, &flow.source, DOWNLINK_RIGHTS));
            }
        }
        for inlet in &status.lanes {
            let place = downlink.topics().place_of(&inlet.topic);
            if let Some(flow) = place.and_then(|place| flows.get_mut(place)) {
                add_inlet(flow, config, inlet);
            }
        }
        flows
    })
}

fn idle_downlink(config: &MirrorConfig, topics: &mirror_downlink::DownlinkTopics) -> Vec<Flow> {
    let new_flow = |pattern: &str| Flow {
        targets: vec![topics.local_of(pattern)],
        waiting: Some(0),
        ..Flow::new(Kind::Downlink, &config.name, pattern, pattern)
    };
    topics.patterns().iter().map(new_flow).collect()
}

fn add_inlet(flow: &mut Flow, config: &MirrorConfig, inlet: &InletStatus) {
    flow.add_waiting(inlet.lag_records().saturating_add(inlet.held_back_records));
    flow.add_missed(Cause::Rejected, inlet.dead_letters);
    flow.add_missed(Cause::Lost, inlet.missing_records);
    if inlet.missing_right.is_some() {
        flow.refusal = Some(denied(config, &inlet.topic, DOWNLINK_RIGHTS));
    } else if flow.delay.is_none() {
        flow.delay = inlet.fault.as_ref().or(inlet.delay.as_ref()).cloned();
    }
}
