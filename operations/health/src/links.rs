//! The checks of mirrors, bridges and transforms.
//!
//! Their facts are the JSON of the admin routes, in which nodes of different releases also report
//! to each other. A missing field is an error, so one that an older release lacks is an `Option`.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Deserialize;

use crate::centre_refusals::{Denial, LinkRefusal, explain_link};
use crate::forwarding::DEAD_LETTERS_CHECK;
use crate::text::{count, duration, next_attempt};
use crate::{AdvisedCommand, Facts, Finding};

/// A transaction that is open for longer gets a warning. Most clients time out after a minute.
const OPEN_TRANSACTION_SECONDS_MAX: u64 = 120;

const LANE_ADVICE: &str = "the records wait, and are tried again; `sluice mirror status` shows \
    every partition; `sluice doctor` tests the topics at the centre";

/// Of `GET /mqtt`.
#[derive(Debug, Default, Deserialize)]
pub struct Mqtt {
    pub(crate) connections: u64,
    pub(crate) sessions: u64,
    pub(crate) home_node: Option<i32>,
    pub(crate) silent_home_node: Option<i32>,
    pub(crate) bridges: Vec<Bridge>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Bridge {
    name: String,
    address: String,
    state: String,
    error: Option<String>,
    stored: u64,
    subscribes: Option<bool>,
    notice: Option<String>,
    forward: Option<Forward>,
}

#[derive(Debug, Deserialize)]
struct Forward {
    unretried_dead_letters: Option<u64>,
    messages: u64,
    lag_records: u64,
    lag_seconds: u64,
    fault: Option<String>,
}

/// One mirror of `GET /mirrors`, with the settings by which it is judged.
#[derive(Debug, Deserialize)]
pub struct Mirror {
    /// Its name.
    pub name: String,
    /// Bytes of records that the centre does not have.
    pub lag_bytes: u64,
    /// `month.bytes.max`
    #[serde(skip)]
    pub month_bytes_max: Option<u64>,
    records: u64,
    pub(crate) month_bytes: u64,
    #[serde(flatten)]
    pub(crate) uplink: Link,
    downlink: Option<Link>,
}

/// One direction of a mirror. A downlink has no age, conflicts or list of transactions.
#[derive(Debug, Deserialize)]
pub(crate) struct Link {
    pub(crate) link: String,
    link_fault: Option<String>,
    link_refusal: Option<LinkRefusal>,
    next_attempt_seconds: Option<u64>,
    lag_records: u64,
    pub(crate) oldest_unmirrored_age_seconds: Option<u64>,
    missing_records: u64,
    dead_letters: u64,
    gaps: u64,
    conflicts: Option<u64>,
    held_back_records: Option<u64>,
    open_transactions: Option<Vec<OpenTransaction>>,
    pub(crate) lanes: Vec<Lane>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Lane {
    pub(crate) topic: String,
    /// Negative in a lane that sends dead letters again.
    partition: Option<i32>,
    fault: Option<String>,
    denial: Option<Denial>,
    centre_lost: Option<CentreLoss>,
}

/// Records that the centre has acknowledged and lost, and that can be sent again.
#[derive(Debug, Deserialize)]
struct CentreLoss {
    command: String,
}

#[derive(Debug, Deserialize)]
struct OpenTransaction {
    topic: String,
    partition: i32,
    producer_id: i64,
    age_seconds: u64,
}

/// Of `GET /transforms`.
#[derive(Debug, Default, Deserialize)]
pub struct Transforms {
    pub(crate) transforms: Vec<Transform>,
    pub(crate) silent_nodes: Vec<i32>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Transform {
    name: String,
    on: String,
    input_topic: String,
    state: String,
    fault: Option<String>,
    birth_warning: Option<String>,
}

pub(crate) fn bridge(bridge: &Bridge) -> Finding {
    let (name, state) = (format!("bridge {}", bridge.name), bridge.state.as_str());
    let place = format!("{state} at {}", bridge.address);
    let error = bridge.error.as_ref();
    let error = error.map_or_else(String::new, |error| format!(": {error}"));
    let warning = |problem: String| {
        Finding::warning(&name, format!("{name} {problem}"))
            .advise("check that broker and the bridge's login")
    };
    let Some(forward) = &bridge.forward else {
        let stored = count(bridge.stored, "message");
        return match state {
            "running" if bridge.error.is_some() => warning(format!("works in part{error}")),
            "running" => Finding::ok(&name, format!("{place}, {stored} stored")),
            _ => warning(format!("receives nothing ({place}){error}")),
        };
    };
    let lag = lag(forward.lag_records, forward.lag_seconds);
    match (&forward.fault, state) {
        (Some(fault), _) if bridge.error.is_some() => {
            warning(format!("cannot forward: {fault}; {place}{error}; {lag}"))
        }
        (Some(fault), _) => warning(format!("cannot forward: {fault}; {lag}")),
        (None, "running") if bridge.error.is_some() => {
            warning(format!("works in part{error}; {lag}"))
        }
        (None, "running") => {
            let mut figures = count(forward.messages, "message") + " forwarded";
            if bridge.subscribes == Some(true) {
                figures = format!("{} stored, {figures}", bridge.stored);
            }
            let notice = bridge
                .notice
                .as_ref()
                .map_or_else(String::new, |text| format!("; {text}"));
            Finding::ok(&name, format!("{place}, {figures}, {lag}{notice}"))
        }
        (None, "paused") => warning(format!("receives nothing ({place}){error}; {lag}")),
        (None, _) => warning(format!("forwards nothing ({place}){error}; {lag}")),
    }
}

pub(crate) fn bridge_letters(
    facts: &Facts,
    Bridge { name, forward, .. }: &Bridge,
) -> Option<Finding> {
    let letters = forward
        .as_ref()?
        .unretried_dead_letters
        .filter(|letters| *letters > 0)?;
    let letters = count(letters, "message");
    let detail = format!("bridge {name} could not forward {letters}, now in a dead-letter topic");
    let cause = crate::forwarding::bridge_cause_text(facts, name);
    let advice = format!(
        "fix the cause in the header `_error` of each{cause}, or give them up with `sluice mqtt \
         forget {name} --topic TOPIC.dead-letter`; then run `sluice mqtt retry {name}`"
    );
    Some(Finding::warning(DEAD_LETTERS_CHECK, detail).advise(advice))
}

fn lag(records: u64, age_seconds: u64) -> String {
    let records = count(records, "record");
    match age_seconds {
        0 => format!("lag {records}"),
        age => format!("lag {records}, the oldest {} old", duration(age)),
    }
}

/// One check for the uplink, and one for the downlink if there is one.
pub(crate) fn mirror(mirror: &Mirror) -> Vec<Finding> {
    let (name, downlink) = (&mirror.name, mirror.downlink.as_ref());
    let mut findings = vec![link(&format!("mirror {name}"), name, &mirror.uplink)];
    let lanes = mirror.uplink.lanes.iter();
    let lost = lanes.filter_map(|lane| {
        let is_retry = lane.partition.is_some_and(i32::is_negative);
        Some((&lane.topic, &lane.centre_lost.as_ref()?.command, is_retry))
    });
    for (topic, command, is_retry) in BTreeSet::from_iter(lost) {
        let detail = format!(
            "the centre has lost records of topic {topic} that mirror {name} had delivered"
        );
        let suffix = match is_retry {
            true => ".dead-letter",
            false => "",
        };
        let advice = format!(
            "send them again with `{command}`, or give them up with `sluice mirror forget {name} \
             --topic {topic}{suffix}`; if the centre has deleted them for their age, first raise \
             retention.ms there, or correct the clock"
        );
        findings.push(Finding::warning(&format!("centre {name}"), detail).advise(advice));
    }
    findings.extend(downlink.map(|status| link(&format!("downlink {name}"), name, status)));
    findings
}

/// A restart forgets the fault of a link, and the first attempt may take until its timeout.
pub(crate) fn untried(mirror: &Mirror, uptime: Duration) -> Option<Finding> {
    let link = &mirror.uplink;
    let is_first = link.link == "connecting" && link.link_fault.is_none() && mirror.records == 0;
    let reason = "records wait from before the start, and the centre has not responded yet";
    (is_first && link.oldest_unmirrored_age_seconds? > uptime.as_secs())
        .then(|| Finding::unknown(&format!("mirror {}", mirror.name), reason))
}

fn link(name: &str, mirror: &str, status: &Link) -> Finding {
    let (state, mut figures) = (status.link.as_str(), figures(status));
    if let Some(seconds) = status.next_attempt_seconds {
        figures = format!("{figures}; {}", next_attempt(seconds));
    }
    let lane_fault = status
        .lanes
        .iter()
        .find_map(|lane| Some((lane, lane.fault.as_ref()?)));
    let link_fault = status.link_fault.as_deref().filter(|_| state != "up");
    let is_working = ["up", "idle", "waiting", "connecting"].contains(&state);
    let down = (!is_working).then_some("its link is down");
    let is_held_back = oldest_transaction(status)
        .is_some_and(|open| open.age_seconds > OPEN_TRANSACTION_SECONDS_MAX);
    let warning = |problem: &str| Finding::warning(name, format!("{name} {problem}; {figures}"));
    match (link_fault.or(down), lane_fault) {
        _ if state == "paused" => {
            warning("is paused").advise(AdvisedCommand::ResumeMirror(mirror).to_string())
        }
        (Some(fault), _) => {
            let (problem, advice) = explain_link(status.link_refusal.as_ref());
            warning(&format!("{problem}: {fault}")).advise(advice)
        }
        (None, Some((lane, fault))) => {
            let advice = lane.denial.as_ref().map(Denial::advice);
            warning(&format!("cannot deliver topic {}: {fault}", lane.topic))
                .advise(advice.as_deref().unwrap_or(LANE_ADVICE))
        }
        // Not `abort`: that drops one partition's records of a transaction that may still commit.
        (None, None) if is_held_back => warning("is held back by a transaction").advise(
            "end it in its producer, or wait for its timeout; `kafka-transactions.sh list` \
             shows its transactional id, and `forceTerminateTransaction` aborts all of it",
        ),
        (None, None) => Finding::ok(name, format!("{state}, {figures}")),
    }
}

fn oldest_transaction(status: &Link) -> Option<&OpenTransaction> {
    let open = status.open_transactions.iter().flatten();
    open.max_by_key(|one| one.age_seconds)
}

/// The lag, and the losses of all time. Recent ones have a warning of their own.
fn figures(status: &Link) -> String {
    let age = status.oldest_unmirrored_age_seconds.unwrap_or(0);
    let mut figures = lag(status.lag_records, age);
    if let Some((open, records)) = oldest_transaction(status).zip(status.held_back_records) {
        figures = format!(
            "{figures}; {} behind a transaction of producer {} in {}-{}, open for {}",
            count(records, "record"),
            open.producer_id,
            open.topic,
            open.partition,
            duration(open.age_seconds),
        );
    } else if let Some(records @ 1..) = status.held_back_records {
        let records = count(records, "record");
        figures = format!("{figures}; {records} behind an open transaction");
    }
    let losses = [
        (status.missing_records, "missing record"),
        (status.dead_letters, "dead letter"),
        // What a restore on either side raises.
        (status.conflicts).map_or((status.gaps, "gap"), |amount| (amount, "conflict")),
    ];
    let losses = losses.into_iter().filter(|(amount, _)| *amount > 0);
    let losses = Vec::from_iter(losses.map(|(amount, noun)| count(amount, noun)));
    match losses.is_empty() {
        true => figures,
        false => format!("{figures}; {} in total", losses.join(", ")),
    }
}

/// The warnings of one transform.
pub(crate) fn transform(status: &Transform) -> Vec<Finding> {
    let own = &status.name;
    let (name, topic) = (format!("transform {own}"), &status.input_topic);
    let effect = match status.on.as_str() {
        "ingest" => format!("writes to topic {topic} are refused"),
        _ => format!("the records of topic {topic} wait"),
    };
    let logs = AdvisedCommand::TransformLogs(own).to_string();
    let state = match (status.state.as_str(), &status.fault) {
        ("paused", _) => Some(
            Finding::warning(&name, format!("{name} is paused, so {effect}"))
                .advise(AdvisedCommand::ResumeTransform(own).to_string()),
        ),
        (_, Some(fault)) => Some(
            Finding::warning(&name, format!("{name} is stalled, so {effect}: {fault}"))
                .advise(&logs),
        ),
        (_, None) => None,
    };
    let warnings = status.birth_warning.iter();
    let warnings =
        warnings.map(|one| Finding::warning(&name, format!("{name}: {one}")).advise(&logs));
    state.into_iter().chain(warnings).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{Finding, Status};

    fn link(name: &str, fields: &Value) -> Finding {
        let mut status = json!({
            "lag_records": 0, "missing_records": 0, "dead_letters": 0, "gaps": 0, "lanes": [],
        });
        status
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        super::link(name, "hq", &serde_json::from_value(status).unwrap())
    }

    #[test]
    fn a_transaction_that_stays_open_becomes_a_warning() {
        let check = |age: u64| {
            let open = [("new", 1), ("t", age)].map(|(topic, age)| {
                json!({"topic": topic, "partition": 2, "producer_id": 7, "age_seconds": age})
            });
            let status = json!({"link": "idle", "held_back_records": 5, "open_transactions": open});
            link("m", &status)
        };
        assert_eq!(check(120).status, Status::Ok);
        assert_eq!(check(121).status, Status::Warning);
        let expected = "5 records behind a transaction of producer 7 in t-2";
        assert!(check(121).detail.contains(expected));
        let advice = check(121).advice.unwrap_or_default();
        assert!(advice.contains("forceTerminateTransaction"), "{advice}");
    }

    #[test]
    fn a_mirror_needs_attention_when_it_cannot_deliver() {
        let verdict = |status| link("mirror hq", &status).status;
        assert_eq!(verdict(json!({"link": "up", "lag_records": 9})), Status::Ok);
        assert_eq!(verdict(json!({"link": "waiting"})), Status::Ok);
        assert_eq!(verdict(json!({"link": "paused"})), Status::Warning);
        let retrying = json!({"link": "connecting", "link_fault": "refused"});
        assert_eq!(verdict(retrying), Status::Warning);
        let denied = json!({"link": "up", "lanes": [{"topic": "t", "fault": "denied"}]});
        assert_eq!(
            link("m", &denied).detail,
            "m cannot deliver topic t: denied; lag 0 records"
        );
    }
}
