//! `sluice status`: one screen that says whether a running broker is well.

use std::path::Path;

use clap::Args;
use config::value::printable;
use runtime::io::mount::{self, Mount};
use serde_json::{Value, json};

use super::broker::{Snapshot, items, number, text};
use super::check::{self, Check, Verdict, count, size};
use super::doctor::disk;
use super::{Target, failed};
use crate::command::client::CommandError;
use crate::command::output::Format;

const COLUMNS: usize = 100;

/// Lines below the heading; with it and a shell prompt they fit a terminal of 24.
const LINES_MAX: usize = 21;

/// Lines that one finding may take.
const LINES_PER_CHECK_MAX: usize = 3;

const EXAMPLES: &str = "\
Exits with 0 if all is well, and with 1 otherwise.

Examples:
  sluice status
  sluice status --admin gateway-7:9644 --output json";

/// Arguments of `sluice status`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct StatusArguments {
    #[command(flatten)]
    target: Target,
    /// How to print
    #[arg(long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl StatusArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let broker = Snapshot::take(&self.target);
        let checks = examine(broker.as_ref());
        let output = match self.output {
            Format::Text => screen(&heading(broker.as_ref().ok(), &checks), &checks),
            Format::Json => format!("{}\n", to_json(broker.as_ref().ok(), &checks)),
        };
        let result = match Verdict::of_all(&checks) {
            Verdict::Ok | Verdict::Skipped => Ok(()),
            Verdict::Warning | Verdict::Failed => Err(failed(
                "not all is well; `sluice doctor` looks for the cause",
            )),
        };
        check::print_then(output, result)
    }
}

pub(super) fn examine(broker: Result<&Snapshot, &String>) -> Vec<Check> {
    let broker = match broker {
        Ok(broker) => broker,
        Err(error) => return vec![Check::failed("broker", error)],
    };
    let mut checks = vec![readiness(broker)];
    if broker.is_read_only() {
        return checks;
    }
    checks.extend(cluster(broker));
    checks.extend(repair(broker));
    checks.extend([kafka(broker), storage(broker)]);
    checks.extend(local_disk(broker));
    checks.push(memory(broker));
    checks.extend(super::certificates::examine(broker));
    match broker.get_json("/mqtt") {
        Ok(status) => {
            checks.push(mqtt(broker, &status));
            checks.extend(items(&status, "bridges").iter().map(bridge));
        }
        Err(error) => checks.push(Check::failed("mqtt", error)),
    }
    match broker.get_json("/mirrors") {
        Ok(status) => checks.extend(items(&status, "mirrors").iter().flat_map(mirror)),
        Err(error) => checks.push(Check::failed("mirrors", error)),
    }
    checks
}

pub(super) fn to_json(broker: Option<&Snapshot>, checks: &[Check]) -> Value {
    let mut report = check::to_json(checks);
    if let Some(fields) = report.as_object_mut() {
        for name in ["version", "host", "uptime_seconds"] {
            let value = broker.and_then(|broker| broker.process.get(name));
            fields.insert(name.to_owned(), json!(value));
        }
    }
    report
}

pub(super) fn readiness(broker: &Snapshot) -> Check {
    match &broker.refusal {
        Some(reason) => Check::failed("broker", reason),
        None if broker.setting("storage.discard") == Some("true") => {
            Check::failed("broker", "storage.discard is on: records are not stored")
        }
        None => Check::ok("broker", "ready and accepting records"),
    }
}

/// Only a node of a cluster has this check.
pub(super) fn cluster(broker: &Snapshot) -> Option<Check> {
    broker.metric("sluice_cluster_nodes")?;
    Some(match broker.get_json("/cluster") {
        Ok(report) => judge_cluster(&report),
        Err(error) => Check::failed("cluster", error),
    })
}

fn judge_cluster(report: &Value) -> Check {
    let health = report.get("health").unwrap_or(&Value::Null);
    let problems = items(health, "problems").iter().filter_map(Value::as_str);
    let problems = problems.collect::<Vec<_>>().join("; ");
    // No problem of the cluster's health, on which a rolling upgrade waits.
    let is_agreed = health.get("time_agreed") != Some(&Value::Bool(false));
    let is_unconfirmed = !is_agreed && !items(health, "clocks_unreported").is_empty();
    if problems.is_empty() && is_unconfirmed {
        let detail = "nothing expires on this node: nodes of an older release send no clock";
        return Check::warning("cluster", detail).advise("upgrade the other nodes");
    }
    if problems.is_empty() {
        let nodes = items(report, "members").iter().map(|_| 1).sum();
        let (node, nodes) = (number(report, "node_id"), count(nodes, "node"));
        let partitions = count(number(health, "partitions"), "partition");
        return Check::ok(
            "cluster",
            format!("node {node}; {nodes} up, {partitions} in sync"),
        );
    }
    let has_quorum = health.get("has_quorum") == Some(&Value::Bool(true));
    let is_silent = has_quorum && !is_agreed && items(health, "clocks_skewed").is_empty();
    let problems = match is_silent {
        true => format!("{problems}; nothing expires by time"),
        false => problems,
    };
    let check = match has_quorum && number(health, "leaderless") == 0 {
        true => Check::warning("cluster", problems),
        false => Check::failed("cluster", problems),
    };
    check.advise("sluice cluster health")
}

/// Only a node of a cluster that has met corruption has this check.
fn repair(broker: &Snapshot) -> Option<Check> {
    let corrupt = broker.metric("sluice_cluster_replicas_corrupt")?;
    let report = broker.get_json("/cluster").ok()?;
    let report = report.get("repair")?;
    let rebuilds = items(report, "rebuilds");
    let counts = [
        (number(report, "repaired_logs"), "log"),
        (number(report, "repaired_indexes"), "index file"),
        (number(report, "repaired_journals"), "journal"),
        (rebuilds.len() as u64, "data directory rebuild"),
    ];
    let counts = counts.into_iter().filter(|(amount, _)| *amount > 0);
    let counts: Vec<String> = counts.map(|(amount, noun)| count(amount, noun)).collect();
    let is_set = |value: &Value, name| value.get(name) == Some(&Value::Bool(true));
    let kept = rebuilds.iter().find(|one| is_set(one, "has_logs"));
    if is_set(report, "disk_failing") {
        let detail = "the disk keeps corrupting data; this node gives up its leaderships";
        Some(Check::warning("repair", detail).advise("replace the disk"))
    } else if corrupt > 0 {
        let detail = format!(
            "waiting for a copy of {}",
            count(corrupt, "corrupt replica")
        );
        Some(Check::warning("repair", detail))
    } else if let suspect @ 1.. = number(report, "suspect") {
        let detail = format!(
            "{} may have lost records, and cannot vote freely",
            count(suspect, "replica")
        );
        Some(Check::warning("repair", detail).advise("start all other nodes"))
    } else if let Some(directory) = kept.and_then(|one| text(one, "directory")) {
        let detail = format!("{directory} holds records that other nodes may not have");
        Some(Check::warning("repair", detail).advise("save what you need, then delete it"))
    } else {
        let detail = format!("repaired: {}", counts.join(", "));
        (!counts.is_empty()).then(|| Check::ok("repair", detail))
    }
}

fn kafka(broker: &Snapshot) -> Check {
    let connections = count(
        broker.metric("sluice_connections").unwrap_or(0),
        "connection",
    );
    let detail = match (
        broker.setting("kafka.listen"),
        broker.setting("kafka.advertise"),
    ) {
        (Some(listen), Some(advertised)) if listen != advertised => {
            format!("{connections} on {listen}, advertised as {advertised}")
        }
        (Some(listen), _) => format!("{connections} on {listen}"),
        (None, _) => connections,
    };
    Check::ok("kafka", detail)
}

fn storage(broker: &Snapshot) -> Check {
    let metric = |name| broker.metric(name).unwrap_or(0);
    let detail = format!(
        "{} of segments in {} at {}",
        size(metric("sluice_storage_segment_bytes")),
        count(metric("sluice_storage_logs"), "log"),
        broker.setting("data.dir").unwrap_or("data.dir"),
    );
    if let unavailable @ 1.. = metric("sluice_state_partitions_unavailable") {
        let detail = format!(
            "{} of internal topics failed to load",
            count(unavailable, "partition")
        );
        return Check::failed("storage", detail)
            .advise("groups, mirrors, transforms or MQTT are unavailable; see the broker's log");
    }
    match metric("sluice_partitions_stopped") {
        0 if metric("sluice_journal_incomplete") > 0 => {
            let detail = "the journal had lost its end at this start; the newest records are gone";
            Check::warning("storage", detail).advise("the broker's log names the file")
        }
        0 if metric("sluice_state_batches_skipped") > 0 => {
            let detail = "corrupt MQTT sessions or retained messages were skipped at this start";
            Check::warning("storage", detail).advise("older versions may have taken their place")
        }
        0 => Check::ok("storage", detail),
        halted => Check::failed("storage", format!("{} halted", count(halted, "partition")))
            .advise("the broker's log names the corrupt files"),
    }
}

/// Only a broker on this machine has a disk that can be examined.
fn local_disk(broker: &Snapshot) -> Option<Check> {
    let directory = Path::new(broker.setting("data.dir").filter(|_| broker.is_local())?);
    if let Some(volatile) = Mount::of(directory).as_ref().and_then(disk::volatile) {
        return Some(volatile);
    }
    let reserve = broker.setting("storage.reserve.bytes");
    let reserve = reserve.and_then(|text| config::value::size(text, 0, u64::MAX).ok());
    let space = mount::space(directory, reserve).ok()?;
    Some(disk::free_space(
        space.free_bytes,
        space.total_bytes,
        space.reserve_bytes(),
    ))
}

fn memory(broker: &Snapshot) -> Check {
    let resident = broker.metric("sluice_resident_memory_bytes").unwrap_or(0);
    let mut detail = format!("{} resident", size(resident));
    if let (Some(limit), Some(shards)) = (broker.setting("memory"), broker.setting("shards")) {
        let shards = count(shards.parse().unwrap_or(0), "shard");
        let driver = broker.driver().unwrap_or("?");
        detail = format!("{detail} of {limit}; {shards} on {driver}");
    }
    match broker.metric("sluice_memory_tight") {
        None | Some(0) => Check::ok("memory", detail),
        Some(_) => {
            Check::warning("memory", detail).advise("requests are throttled; raise `memory`")
        }
    }
}

fn mqtt(broker: &Snapshot, status: &Value) -> Check {
    let listeners = ["mqtt.listen", "mqtt.websocket.listen"].map(|key| broker.setting(key));
    let open: Vec<&str> = listeners
        .into_iter()
        .flatten()
        .filter(|one| *one != "off")
        .collect();
    let clients = count(number(status, "connections"), "client");
    let sessions = count(number(status, "sessions"), "session");
    if let Some(home) = status.get("home_node").and_then(Value::as_u64) {
        let detail = format!("{clients} on all nodes, {sessions}; the home is node {home}");
        return Check::ok("mqtt", detail);
    }
    match open.as_slice() {
        [] if listeners.contains(&Some("off")) => Check::ok("mqtt", "off"),
        [] => Check::ok("mqtt", format!("{clients}, {sessions}")),
        _ => Check::ok(
            "mqtt",
            format!("{clients} on {}, {sessions}", open.join(" and ")),
        ),
    }
}

fn bridge(status: &Value) -> Check {
    let field = |name| text(status, name).unwrap_or("?");
    let name = format!("bridge {}", field("name"));
    let detail = format!("{} at {}", field("state"), field("address"));
    match (field("state"), text(status, "error")) {
        ("running", _) => {
            let stored = count(number(status, "stored"), "message");
            Check::ok(&name, format!("{detail}, {stored} stored"))
        }
        (_, Some(error)) => Check::warning(&name, format!("{detail}: {error}")),
        (_, None) => Check::warning(&name, detail),
    }
}

/// One check for the uplink, and one for the downlink if there is one.
fn mirror(status: &Value) -> Vec<Check> {
    let name = text(status, "name").unwrap_or("?");
    let mut checks = vec![link(&format!("mirror {name}"), status)];
    let downlink = status.get("downlink");
    checks.extend(downlink.map(|status| link(&format!("downlink {name}"), status)));
    checks
}

fn link(name: &str, status: &Value) -> Check {
    let state = text(status, "link").unwrap_or("unknown");
    let lag = count(number(status, "lag_records"), "record");
    let mut detail = format!("{state}, lag {lag}");
    if let age @ 1.. = number(status, "oldest_unmirrored_age_seconds") {
        detail = format!("{detail}, the oldest {} old", duration(age));
    }
    // What a restore on either side raises; a downlink has no conflicts.
    let diverged = match status.get("conflicts") {
        Some(_) => ("conflicts", "conflict"),
        None => ("gaps", "gap"),
    };
    let losses = [
        ("missing_records", "missing record"),
        ("dead_letters", "dead letter"),
        diverged,
    ];
    for (field, noun) in losses {
        if let lost @ 1.. = number(status, field) {
            detail = format!("{detail}, {}", count(lost, noun));
        }
    }
    let lane_fault = items(status, "lanes").iter().find_map(|lane| {
        Some(format!(
            "topic {}: {}",
            text(lane, "topic")?,
            text(lane, "fault")?
        ))
    });
    let link_fault = text(status, "link_fault").filter(|_| state != "up");
    match (link_fault.map(str::to_owned).or(lane_fault), state) {
        (_, "paused") => Check::warning(name, detail).advise("sluice mirror resume"),
        (Some(fault), _) => Check::warning(name, format!("{detail}: {fault}")),
        (None, "down") => Check::warning(name, detail),
        (None, _) => Check::ok(name, detail),
    }
}

fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds.div_euclid(60)),
        7200..172_800 => format!("{} h", seconds.div_euclid(3600)),
        _ => format!("{} days", seconds.div_euclid(86_400)),
    }
}

fn heading(broker: Option<&Snapshot>, checks: &[Check]) -> String {
    let summary = match Verdict::of_all(checks) {
        Verdict::Ok | Verdict::Skipped => "All is well.",
        Verdict::Warning => "Needs attention.",
        Verdict::Failed => "NOT WELL.",
    };
    let identity = broker.and_then(|Snapshot { process, .. }| {
        let (version, host) = (text(process, "version")?, text(process, "host")?);
        let uptime = duration(number(process, "uptime_seconds"));
        Some(printable(&format!(
            " Sluice {version} on {host}, up {uptime}."
        )))
    });
    let line = format!("{summary}{}", identity.unwrap_or_default());
    line.chars().take(COLUMNS).collect()
}

/// The worst findings come first, so that those that do not fit are the least important.
fn screen(heading: &str, checks: &[Check]) -> String {
    let mut sorted: Vec<&Check> = checks.iter().collect();
    sorted.sort_by_key(|check| std::cmp::Reverse(check.verdict));
    let name_width = check::name_width(checks);
    let mut lines = Vec::new();
    for (index, check) in sorted.iter().enumerate() {
        let wrapped = wrap(&check.label(name_width), &check.text());
        if lines.len() + wrapped.len() >= LINES_MAX {
            lines.push(format!("{} more with --output json", sorted.len() - index));
            break;
        }
        lines.extend(wrapped);
    }
    format!("{heading}\n\n{}\n", lines.join("\n"))
}

/// Breaks `text` at spaces into lines that are indented to the end of `label`.
fn wrap(label: &str, text: &str) -> Vec<String> {
    let indent = label.chars().count();
    let width = COLUMNS.saturating_sub(indent).max(1);
    let mut rest: &[char] = &text.chars().collect::<Vec<_>>();
    let mut lines = Vec::new();
    while !rest.is_empty() && lines.len() < LINES_PER_CHECK_MAX {
        let end = match rest.get(..=width) {
            Some(head) => head.iter().rposition(|sign| *sign == ' ').unwrap_or(width),
            None => rest.len(),
        };
        let (line, after) = rest.split_at(end);
        let prefix = if lines.is_empty() { label } else { "" };
        lines.push(format!("{prefix:indent$}{}", String::from_iter(line)));
        rest = after.strip_prefix(&[' ']).unwrap_or(after);
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Check, Verdict, judge_cluster, link, screen};

    #[test]
    fn a_cluster_has_failed_only_when_it_cannot_take_records() {
        let verdict = |problems: &[&str], has_quorum: bool, leaderless: u64| {
            let health =
                json!({"problems": problems, "has_quorum": has_quorum, "leaderless": leaderless});
            judge_cluster(&json!({ "health": health })).verdict
        };
        assert_eq!(verdict(&[], true, 0), Verdict::Ok);
        assert_eq!(verdict(&["down: node 3"], true, 0), Verdict::Warning);
        assert_eq!(verdict(&["down: node 3"], true, 1), Verdict::Failed);
        assert_eq!(verdict(&["no quorum"], false, 0), Verdict::Failed);
    }

    #[test]
    fn a_mirror_needs_attention_when_it_cannot_deliver() {
        let verdict = |status| link("mirror hq", &status).verdict;
        assert_eq!(
            verdict(json!({"link": "up", "lag_records": 9})),
            Verdict::Ok
        );
        assert_eq!(verdict(json!({"link": "waiting"})), Verdict::Ok);
        assert_eq!(verdict(json!({"link": "paused"})), Verdict::Warning);
        let retrying = json!({"link": "connecting", "link_fault": "refused"});
        assert_eq!(verdict(retrying), Verdict::Warning);
        let denied = json!({"link": "up", "lanes": [{"topic": "t", "fault": "denied"}]});
        assert_eq!(
            link("m", &denied).detail,
            "up, lag 0 records: topic t: denied"
        );
    }

    #[test]
    fn many_long_findings_fit_one_screen_with_the_worst_first() {
        let long = format!("{} {}", "word ".repeat(30), "ü".repeat(300));
        let mut checks = vec![Check::ok("mirror with-a-long-name", &long); 40];
        checks.push(Check::failed("storage", "halted"));
        let text = screen("NOT WELL.", &checks);
        assert!(text.lines().count() <= 23, "{text}");
        assert!(
            text.lines().all(|line| line.chars().count() <= 100),
            "{text}"
        );
        assert!(text.lines().nth(2).unwrap().starts_with("failed   storage"));
        assert!(text.ends_with("34 more with --output json\n"), "{text}");
    }
}
