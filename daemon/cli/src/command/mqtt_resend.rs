//! `sluice mqtt retry` and `sluice mqtt replay`

use std::time::Duration;

use admin_api::bridges::{Resent, ResentPartition};
use clap::Args;
use health::text::count;
use serde_json::json;

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::forget::reader_name;
use super::mirror_replay::Start;
use super::names::topic_name;
use super::output::{Format, Output, Table};
use super::progress::write_to_terminal;

const EXAMPLES: &str = "\
Examples:
  sluice mqtt retry cloud
  sluice mqtt replay cloud --from -2h --dry-run
  sluice mqtt replay cloud --topic mqtt --from 15000 --wait";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `retry`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RetryArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the bridge
    #[arg(value_parser = reader_name)]
    name: String,
    /// Only the messages that are stored in this Kafka topic
    #[arg(long, value_parser = topic_name)]
    topic: Option<String>,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of `replay`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ReplayArguments {
    #[command(flatten)]
    bridge: RetryArguments,
    /// Where to start: `start`, a time such as -2h or 2026-11-23T10:00:00Z, or with --topic an
    /// offset
    #[arg(long, value_name = "TIME|OFFSET", allow_hyphen_values = true, value_parser = start)]
    from: Start,
    /// Only this partition
    #[arg(long, requires = "topic", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Only say how much would be sent
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Show the progress until everything is sent, apart from topics that the broker denies
    #[arg(long)]
    wait: bool,
}

fn start(text: &str) -> Result<Start, String> {
    match text.trim() {
        "lost" => Err("a bridge cannot know what its broker has lost; give a time".to_owned()),
        text => super::mirror_replay::start(text),
    }
}

/// Prints what a bridge sends again, and returns the number of records.
///
/// # Errors
/// Standard output cannot be written.
pub fn show(response: &Resent, output: Format) -> Result<i64, CommandError> {
    let mut table = Table::new(&[
        "TOPIC",
        "PARTITION",
        "FIRST-OFFSET",
        "END-OFFSET",
        "RECORDS",
    ]);
    for row in &response.partitions {
        table.push(vec![
            json!(row.topic),
            json!(row.partition),
            json!(row.first_offset),
            json!(row.end_offset),
            json!(row.records),
        ]);
    }
    Output::new(output).table(&table)?;
    let records = response.partitions.iter().map(|row| row.records);
    Ok(records.fold(0, i64::saturating_add))
}

impl RetryArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let records = show(&self.post("retry", "")?, self.output)?;
        write_to_terminal(&format!(
            "searching {records} dead letters for those of this bridge, and retrying them and all \
             denied topics and subscriptions\n"
        ));
        Ok(())
    }

    fn post(&self, action: &str, query: &str) -> Result<Resent, CommandError> {
        let topic = self
            .topic
            .as_ref()
            .map(|topic| format!("/{topic}"))
            .unwrap_or_default();
        let path = format!("/mqtt/bridges/{}/{action}{topic}{query}", self.name);
        self.admin.call("POST", &path, &[])
    }
}

impl ReplayArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        if self.bridge.topic.is_none() && matches!(self.from, Start::Offset(1..)) {
            return Err(CommandError::Usage(
                "an offset in --from needs --topic".to_owned(),
            ));
        }
        let now_ms = self.from.now_ms(&self.bridge.admin)?;
        let query = super::mirror_replay::query(self.from, now_ms, self.partition, self.dry_run);
        let queued = self.bridge.post("replay", &query)?;
        let total = show(&queued, self.bridge.output)?;
        let records = count(total.unsigned_abs(), "record");
        write_to_terminal(&match (total, self.dry_run) {
            (0, _) => {
                "nothing to replay: no stored record from there on has been sent\n".to_owned()
            }
            (_, true) => format!("the matching messages of {records} would be sent again\n"),
            (_, false) => format!("replaying the matching messages of {records}\n"),
        });
        let mut shown = total;
        while self.wait && shown > 0 {
            std::thread::sleep(POLL_INTERVAL);
            let left = self.records_left(&queued)?;
            if std::mem::replace(&mut shown, left) != left {
                write_to_terminal(&format!(
                    "{} of {total} records done\n",
                    total.saturating_sub(left).max(0)
                ));
            }
        }
        Ok(())
    }

    /// A dry run ends where the bridge is.
    fn records_left(&self, queued: &Resent) -> Result<i64, CommandError> {
        let current = self.bridge.post("replay", "?offset=0&dry_run=true")?;
        let left = queued.partitions.iter().filter_map(|row| {
            let is_same = |other: &&ResentPartition| {
                other.topic == row.topic && other.partition == row.partition
            };
            let reached = current.partitions.iter().find(is_same)?.end_offset;
            Some(row.end_offset.saturating_sub(reached).max(0))
        });
        Ok(left.fold(0, i64::saturating_add))
    }
}
