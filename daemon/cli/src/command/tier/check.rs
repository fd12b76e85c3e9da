//! `sluice tier check`

use std::collections::BTreeMap;

use clap::Args;
use daemon_outbound::bucket::{Client, map_concurrently};
use kafka_lite::catalog::CatalogSnapshot;
use serde_json::{Value, json};
use tier::TierError;
use tier::backup::SiteState;
use tier::check::{LogReport, check_log, stored_logs};
use tier::history::Presence;
use tier::key::{LogId, Site};

use super::{Bucket, BucketOptions, complete, failed};
use crate::command::admin_client::{AdminOptions, read_list};
use crate::command::client::CommandError;
use crate::command::output::{Format, Output, Report, Table};
use crate::command::time::rfc3339;

const HELP: &str = "\
It reads the bucket itself, outside the broker's link limits, and changes nothing. If the broker
runs, it also finds out whether the newest objects are missing. Exits with 1 if an object is missing
or corrupt, or if an orphan has records that a restore would not return. Other orphans are harmless.

Examples:
  sudo sluice tier check
  sluice tier check --config gateway.toml --download";

const TITLES: [&str; 8] = [
    "TOPIC",
    "PARTITION",
    "LOG-START",
    "UPLOADED-END",
    "OBJECTS",
    "BYTES",
    "ORPHANS",
    "PROBLEMS",
];

/// Arguments of `check`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct CheckArguments {
    #[command(flatten)]
    bucket: BucketOptions,
    #[command(flatten)]
    admin: AdminOptions,
    /// Also download every object and verify its checksums
    #[arg(long)]
    download: bool,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl CheckArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut bucket = self.bucket.open(Vec::new())?;
        // Asked first, so that all that it has uploaded is listed afterwards.
        let broker = self.ask_broker(&mut bucket);
        let fenced = broker.as_ref().and_then(|one| one.get("fenced")?.as_str());
        let (is_owned, mut problems) = (broker.is_some() && fenced.is_none(), Vec::new());
        let state = newest_state(&bucket, &mut problems)?;
        let catalog = state.as_ref().map(|state| &state.catalog);
        let (mut table, mut ends) = (Table::new(&TITLES).fitted(2), BTreeMap::new());
        let (client, site, downloads) = (&bucket.client, &bucket.site, self.download);
        let logs = complete(stored_logs(client, site))?;
        let reports = map_concurrently(&logs, |log| check(client, &site.log(*log), downloads))?;
        for (log, mut report) in logs.into_iter().zip(reports) {
            let topic = topic_name(catalog, log);
            // The owner may not have saved a new topic yet.
            let is_new = |state: &SiteState| is_owned && report.generation >= state.generation();
            if state.as_ref().is_some_and(|one| {
                Presence::of(&one.catalog, log) == Presence::Unknown && !is_new(one)
            }) {
                report.orphan_all(&bucket.site.log(log));
            }
            table.push(vec![
                json!(topic),
                json!(log.partition),
                json!(report.log_start),
                json!(report.end_offset),
                json!(report.live_count),
                json!(report.live_bytes),
                json!(report.orphan_count),
                json!(report.problems.len()),
            ]);
            let named = report.problems.iter();
            problems.extend(named.map(|error| format!("{topic}-{}: {error}", log.partition)));
            ends.insert((topic, i64::from(log.partition)), report.end_offset);
        }
        let led = match &broker {
            Some(status) => read_list(status, "/partitions")?,
            None => &[],
        };
        let is_known = |topic: &str| catalog.is_some_and(|one| one.topic(topic).is_some());
        problems.extend(
            led.iter()
                .filter_map(|one| missing_end(one, &ends, is_known)),
        );
        problems.extend(
            led.iter()
                .filter(|_| !is_owned)
                .filter_map(|one| surplus(one, &ends)),
        );
        let mut listed = Table::new(&["PROBLEM"]);
        problems
            .iter()
            .for_each(|line| listed.push(vec![json!(line)]));
        let report = Report::default()
            .field("SITE", bucket.site.root())
            .field("STATE-WRITTEN", state.map(|one| rfc3339(one.written_at_ms)))
            .field("COMPARED-WITH-BROKER", broker.is_some())
            .field("BROKER-FENCED", fenced)
            .table("PARTITIONS", table)
            .table("PROBLEMS", listed);
        Output::new(self.output).report(&report)?;
        match problems.len() {
            0 => Ok(()),
            count => Err(failed(format!(
                "objects are missing, corrupt or orphaned ({count})"
            ))),
        }
    }

    /// The status of the broker if it runs and has this site. Without --site, the name in its
    /// claim counts: the machine or the site may have been renamed since.
    fn ask_broker(&self, bucket: &mut Bucket) -> Option<Value> {
        let status = self.admin.ask_json("/tier").ok()?;
        let (root, tier) = (status.get("site")?.as_str()?, &bucket.config.tier);
        let name = root.trim_end_matches('/').rsplit('/').next()?;
        let site = Site::new(&tier.prefix, name);
        let configured = status.get("configured_site").and_then(Value::as_str);
        let is_same_broker = self.bucket.site.is_none() && configured == tier.site.as_deref();
        if (tier.site.is_none() || is_same_broker) && site.root() == root {
            bucket.site = site;
        }
        (bucket.site.root() == root).then_some(status)
    }
}

fn check(client: &Client, prefix: &str, downloads: bool) -> Result<LogReport, TierError> {
    let check = || complete(check_log(client, prefix.to_owned(), downloads));
    let report = check()?;
    // The broker may have deleted objects meanwhile.
    match report.problems.is_empty() {
        true => Ok(report),
        false => check(),
    }
}

fn newest_state(
    bucket: &Bucket,
    problems: &mut Vec<String>,
) -> Result<Option<SiteState>, CommandError> {
    let mut problem = None;
    // The broker may replace it meanwhile.
    for _ in 0..2 {
        let Some(newest) = bucket.states()?.into_iter().next() else {
            break;
        };
        match complete(SiteState::read(&bucket.client, &newest)) {
            Err(error) if error.may_be_one_object() => problem = Some(format!("state: {error}")),
            other => {
                let state = other?;
                problems.extend(state.problems.iter().map(|error| format!("state: {error}")));
                return Ok(Some(state));
            }
        }
    }
    problems.extend(problem);
    Ok(None)
}

/// A deleted topic, or one that the state does not know yet, is named by its id.
fn topic_name(catalog: Option<&CatalogSnapshot>, log: LogId) -> String {
    let catalog = catalog.filter(|one| one.tier_series(&log.topic_id) == log.series);
    match catalog.and_then(|one| one.topic_by_id(&log.topic_id)) {
        Some(topic) => topic.name.to_string(),
        None => format!(
            "({:032x}-{})",
            u128::from_be_bytes(log.topic_id),
            log.series
        ),
    }
}

/// What is wrong if the bucket ends below what the broker has uploaded of a partition.
fn missing_end(
    partition: &Value,
    ends: &BTreeMap<(String, i64), i64>,
    is_known: impl Fn(&str) -> bool,
) -> Option<String> {
    let number = |name: &str| partition.get(name)?.as_i64();
    let topic = partition
        .get("topic")?
        .as_str()
        .filter(|topic| is_known(topic))?;
    let (index, uploaded_end) = (number("partition")?, number("uploaded_end")?);
    let stored = ends.get(&(topic.to_owned(), index)).copied().unwrap_or(0);
    let from = stored.max(number("log_start")?);
    (from < uploaded_end).then(|| {
        let last = uploaded_end - 1;
        format!("{topic}-{index}: the objects with offsets {from} to {last} are missing")
    })
}

/// What is wrong if the bucket ends above the log of a fenced broker.
fn surplus(partition: &Value, ends: &BTreeMap<(String, i64), i64>) -> Option<String> {
    let number = |name: &str| partition.get(name)?.as_i64();
    let (topic, index) = (partition.get("topic")?.as_str()?, number("partition")?);
    let last = ends.get(&(topic.to_owned(), index))? - 1;
    (last >= number("high_watermark")?).then(|| {
        format!(
            "{topic}-{index}: the bucket has records up to offset {last} that this broker lacks"
        )
    })
}
