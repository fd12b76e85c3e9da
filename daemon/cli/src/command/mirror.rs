//! `sluice mirror`

use admin_api::mirrors::{Mirrors, Paused, Retried};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::admin_client::{AdminOptions, cells, parse};
use super::client::CommandError;
use super::forget::ForgetArguments;
use super::mirror_replay::{self, ReplayArguments};
use super::mirror_verify::VerifyArguments;
use super::names::{mirror_name, topic_name};
use super::output::{Format, Output, Report, Table};

const EXAMPLES: &str = "\
Examples:
  sluice mirror status
  sluice mirror status --output json
  sluice mirror pause headquarters
  sluice mirror retry headquarters --topic images
  sluice mirror replay headquarters --topic sensors --from -2h";

/// What is shown of a mirror.
const MIRROR_HEADINGS: &[&str] = &[
    "NAME",
    "LINK",
    "LINK-FAULT",
    "LAG-RECORDS",
    "LAG-BYTES",
    "LAG-SECONDS",
    "RECORDS",
    "SENT-BYTES",
    "MONTH-BYTES",
    "RETRIES",
    "MISSING-RECORDS",
    "GAPS",
    "DEAD-LETTERS",
    "POSSIBLE-DUPLICATES",
    "CONFLICTS",
];

/// Where that stands in the answer.
const MIRROR_FIELDS: &[&str] = &[
    "name",
    "link",
    "link_fault",
    "lag_records",
    "lag_bytes",
    "oldest_unmirrored_age_seconds",
    "records",
    "sent_bytes",
    "month_bytes",
    "retries",
    "missing_records",
    "gaps",
    "dead_letters",
    "possible_duplicate_batches",
    "conflicts",
];

/// What is shown of a partition.
const PARTITION_HEADINGS: &[&str] = &[
    "MIRROR",
    "TOPIC",
    "PARTITION",
    "TARGET",
    "TARGET-PARTITION",
    "CURSOR",
    "HIGH-WATERMARK",
    "LAG-RECORDS",
    "FAULT",
];

/// In a cluster, each partition also shows the node that forwards it.
const CLUSTER_PARTITION_HEADINGS: &[&str] = &[
    "MIRROR",
    "TOPIC",
    "PARTITION",
    "TARGET",
    "TARGET-PARTITION",
    "CURSOR",
    "HIGH-WATERMARK",
    "LAG-RECORDS",
    "FAULT",
    "NODE",
];

/// Where that stands in the answer, after the name of the mirror.
const PARTITION_FIELDS: &[&str] = &[
    "topic",
    "partition",
    "target_topic",
    "target_partition",
    "cursor",
    "high_watermark",
    "lag_records",
    "fault",
];

/// The oldest open transaction of each shard. The lag does not count the records that it delays.
const TRANSACTION_HEADINGS: &[&str] = &[
    "MIRROR",
    "TOPIC",
    "PARTITION",
    "FIRST-OFFSET",
    "PRODUCER-ID",
    "AGE-SECONDS",
];

/// Their fields in the response, after the name of the mirror.
const TRANSACTION_FIELDS: &[&str] = &[
    "topic",
    "partition",
    "first_offset",
    "producer_id",
    "age_seconds",
];

/// The commands of `sluice mirror`.
#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// Show link state, lag and counters of every mirror and its partitions
    Status(TableArguments),
    /// List the mirrors
    List(TableArguments),
    /// Pause a mirror; it stays paused across restarts
    Pause(NameArguments),
    /// Resume a paused mirror
    Resume(NameArguments),
    /// Stop keeping records for a mirror or topic that was removed from the configuration
    Forget(ForgetArguments),
    /// Compare the stored records with those in the remote cluster
    Verify(VerifyArguments),
    /// Send dead letters again, after the cause of their rejection is fixed
    Retry(RetryArguments),
    /// Send a topic again from a time or offset, after the remote cluster has lost records
    Replay(ReplayArguments),
}

/// Arguments of commands that print.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TableArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of commands for one mirror.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct NameArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the mirror
    #[arg(value_parser = mirror_name)]
    name: String,
}

/// Arguments of `retry`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RetryArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the mirror
    #[arg(value_parser = mirror_name)]
    name: String,
    /// Only the dead letters of this topic
    #[arg(long, value_parser = topic_name)]
    topic: Option<String>,
    /// Also send those of compacted topics, which overwrite newer values of their keys
    #[arg(long)]
    force: bool,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl MirrorCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Status(arguments) => arguments.status(),
            Self::List(arguments) => arguments.list(),
            Self::Pause(arguments) => arguments.set("pause"),
            Self::Resume(arguments) => arguments.set("resume"),
            Self::Forget(arguments) => arguments.run("mirror"),
            Self::Verify(arguments) => arguments.run(),
            Self::Retry(arguments) => arguments.retry(),
            Self::Replay(arguments) => arguments.run(),
        }
    }
}

impl TableArguments {
    fn list(&self) -> Result<(), CommandError> {
        let mut table = Table::new(&["NAME", "LINK", "LAG-RECORDS", "RECORDS"]);
        let response: Mirrors = self.admin.call("GET", "/mirrors", &[])?;
        for row in response.mirrors {
            table.push(vec![
                json!(row.name),
                json!(row.link),
                json!(row.lag_records),
                json!(row.records),
            ]);
        }
        Ok(Output::new(self.output).table(&table)?)
    }

    fn status(&self) -> Result<(), CommandError> {
        show_status(
            self.admin.address(),
            &self.admin.ask("GET", "/mirrors")?,
            self.output,
        )
    }
}

/// Prints the body of `GET /mirrors` from `source`. A counter that its release lacks is a dash.
pub(super) fn show_status(source: &str, body: &str, output: Format) -> Result<(), CommandError> {
    parse::<Mirrors>(source, body)?;
    let status: Value = parse(source, body)?;
    // Only a cluster has this list.
    let missing = status.get("nodes_missing").and_then(Value::as_array);
    let mut mirrors = Table::new(MIRROR_HEADINGS);
    let mut partitions = Table::new(match missing {
        Some(_) => CLUSTER_PARTITION_HEADINGS,
        None => PARTITION_HEADINGS,
    });
    let mut downlinks = Table::new(DOWNLINK_HEADINGS);
    let mut downlink_partitions = Table::new(DOWNLINK_PARTITION_HEADINGS);
    let mut transactions = Table::new(TRANSACTION_HEADINGS);
    let mut left_out = Table::new(&["MIRROR", "TOPIC", "REASON"]);
    let all = status.get("mirrors").and_then(Value::as_array);
    for mirror in all.into_iter().flatten() {
        add_transactions(mirror, &mut transactions);
        add_left_out(mirror, &mut left_out);
        add_downlink(mirror, &mut downlinks, &mut downlink_partitions);
        mirrors.push(cells(mirror, MIRROR_FIELDS));
        let lanes = mirror.get("lanes").and_then(Value::as_array);
        for lane in lanes.into_iter().flatten() {
            let mut row = cells(mirror, &["name"]);
            row.append(&mut cells(lane, PARTITION_FIELDS));
            row.extend(lane.get("node").cloned());
            partitions.push(row);
        }
    }
    let mut report = Report::default();
    if let Some(nodes) = missing.filter(|nodes| !nodes.is_empty()) {
        report = report.field("NODES-MISSING", nodes.clone());
    }
    report = report
        .table("MIRRORS", mirrors.fitted(1))
        .table("PARTITIONS", partitions.fitted(3));
    if !left_out.is_empty() {
        report = report.table("LEFT-OUT", left_out);
    }
    if !transactions.is_empty() {
        report = report.table("OPEN-TRANSACTIONS", transactions.fitted(3));
    }
    let replays = mirror_replay::table(&status);
    if !replays.is_empty() {
        report = report.table("REPLAYS", replays.fitted(3));
    }
    let lost = mirror_replay::lost_table(&status);
    if !lost.is_empty() {
        report = report.table("LOST-AT-CENTRE", lost);
    }
    if !downlinks.is_empty() {
        report = report
            .table("DOWNLINKS", downlinks.fitted(1))
            .table("DOWNLINK-PARTITIONS", downlink_partitions.fitted(3));
    }
    Ok(Output::new(output).report(&report)?)
}

fn add_transactions(mirror: &Value, table: &mut Table) {
    let open = mirror.get("open_transactions").and_then(Value::as_array);
    for transaction in open.into_iter().flatten() {
        let mut row = cells(mirror, &["name"]);
        row.append(&mut cells(transaction, TRANSACTION_FIELDS));
        table.push(row);
    }
}

fn add_left_out(mirror: &Value, table: &mut Table) {
    let topics = mirror.get("left_out").and_then(Value::as_array);
    for topic in topics.into_iter().flatten() {
        let mut row = cells(mirror, &["name"]);
        row.append(&mut cells(topic, &["topic", "reason"]));
        table.push(row);
    }
}

const DOWNLINK_HEADINGS: &[&str] = &[
    "NAME",
    "LINK",
    "LINK-FAULT",
    "LAG-RECORDS",
    "RECORDS",
    "RETRIES",
    "GAPS",
    "DEAD-LETTERS",
    "RECREATIONS",
];

const DOWNLINK_PARTITION_HEADINGS: &[&str] = &[
    "MIRROR",
    "TOPIC",
    "PARTITION",
    "LOCAL-TOPIC",
    "NEXT-OFFSET",
    "CENTRE-END",
    "LAG-RECORDS",
    "FAULT",
];

/// The rows of what a mirror brings, if it brings anything.
fn add_downlink(mirror: &Value, downlinks: &mut Table, partitions: &mut Table) {
    let Some(downlink) = mirror.get("downlink") else {
        return;
    };
    let mut row = cells(mirror, &["name"]);
    row.append(&mut cells(
        downlink,
        &[
            "link",
            "link_fault",
            "lag_records",
            "records",
            "retries",
            "gaps",
            "dead_letters",
            "recreations",
        ],
    ));
    downlinks.push(row);
    let lanes = downlink.get("lanes").and_then(Value::as_array);
    for lane in lanes.into_iter().flatten() {
        let mut row = cells(mirror, &["name"]);
        row.append(&mut cells(
            lane,
            &[
                "topic",
                "partition",
                "local_topic",
                "next_offset",
                "centre_end",
                "lag_records",
                "fault",
            ],
        ));
        partitions.push(row);
    }
}

impl RetryArguments {
    fn retry(&self) -> Result<(), CommandError> {
        let path = match &self.topic {
            Some(topic) => format!("/mirrors/{}/retry/{topic}", self.name),
            None => format!("/mirrors/{}/retry", self.name),
        };
        let query = if self.force { "?force=true" } else { "" };
        show_retried(
            &self.admin.call("POST", &format!("{path}{query}"), &[])?,
            self.output,
        )
    }
}

pub(super) fn show_retried(response: &Retried, output: Format) -> Result<(), CommandError> {
    let mut table = Table::new(&["TOPIC", "QUEUED"]);
    for row in &response.topics {
        table.push(vec![json!(row.topic), json!(row.records)]);
    }
    Ok(Output::new(output).table(&table)?)
}

impl NameArguments {
    fn set(&self, verb: &str) -> Result<(), CommandError> {
        let path = format!("/mirrors/{}/{verb}", self.name);
        self.admin.call::<Paused>("POST", &path, &[]).map(drop)
    }
}
