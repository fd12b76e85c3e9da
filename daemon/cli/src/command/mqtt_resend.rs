//! `sluice mqtt retry` and `sluice mqtt replay`

use std::time::Duration;

use clap::Args;
use serde_json::Value;

use super::admin_client::{AdminOptions, cells};
use super::client::CommandError;
use super::forget::reader_name;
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
    from: String,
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

fn start(text: &str) -> Result<String, String> {
    match text.trim() {
        "lost" => Err("a bridge cannot know what its broker has lost; give a time".to_owned()),
        text => super::mirror_replay::start(text),
    }
}

fn number(row: &Value, field: &str) -> u64 {
    row.get(field).and_then(Value::as_u64).unwrap_or(0)
}

impl RetryArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let records = self.show(&self.post("retry", "")?)?;
        write_to_terminal(&format!(
            "retrying this bridge's among {records} dead letters, and all denied topics and \
             subscriptions\n"
        ));
        Ok(())
    }

    fn post(&self, action: &str, query: &str) -> Result<Vec<Value>, CommandError> {
        let topic = self
            .topic
            .as_ref()
            .map(|topic| format!("/{topic}"))
            .unwrap_or_default();
        let response = self.admin.ask(
            "POST",
            &format!("/mqtt/bridges/{}/{action}{topic}{query}", self.name),
        )?;
        let response: Value = serde_json::from_str(&response).unwrap_or_default();
        Ok(response
            .get("partitions")
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default())
    }

    /// Returns the number of records.
    fn show(&self, partitions: &[Value]) -> Result<u64, CommandError> {
        let mut table = Table::new(&[
            "TOPIC",
            "PARTITION",
            "FIRST-OFFSET",
            "END-OFFSET",
            "RECORDS",
        ]);
        for row in partitions {
            table.push(cells(
                row,
                &[
                    "topic",
                    "partition",
                    "first_offset",
                    "end_offset",
                    "records",
                ],
            ));
        }
        Output::new(self.output).table(&table)?;
        Ok(partitions.iter().map(|row| number(row, "records")).sum())
    }
}

impl ReplayArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        if self.bridge.topic.is_none()
            && self.from.starts_with("offset=")
            && self.from != "offset=0"
        {
            return Err(CommandError::Usage(
                "an offset in --from needs --topic".to_owned(),
            ));
        }
        let partition = self
            .partition
            .map(|index| format!("&partition={index}"))
            .unwrap_or_default();
        let queued = self.bridge.post(
            "replay",
            &format!("?{}{partition}&dry_run={}", self.from, self.dry_run),
        )?;
        let total = self.bridge.show(&queued)?;
        write_to_terminal(&match (total, self.dry_run) {
            (0, _) => {
                "nothing to replay: no stored record from there on has been sent\n".to_owned()
            }
            (_, true) => format!("the matching messages of {total} records would be sent again\n"),
            (_, false) => format!("replaying the matching messages of {total} records\n"),
        });
        let mut shown = total;
        while self.wait && shown > 0 {
            std::thread::sleep(POLL_INTERVAL);
            let left = self.records_left(&queued)?;
            if std::mem::replace(&mut shown, left) != left {
                write_to_terminal(&format!(
                    "{} of {total} records done\n",
                    total.saturating_sub(left)
                ));
            }
        }
        Ok(())
    }

    /// A dry run ends where the bridge is.
    fn records_left(&self, queued: &[Value]) -> Result<u64, CommandError> {
        let current = self.bridge.post("replay", "?offset=0&dry_run=true")?;
        let left = queued.iter().filter_map(|row| {
            let is_same = |other: &&Value| {
                ["topic", "partition"]
                    .iter()
                    .all(|key| row.get(key) == other.get(key))
            };
            Some(
                number(row, "end_offset")
                    .saturating_sub(number(current.iter().find(is_same)?, "end_offset")),
            )
        });
        Ok(left.sum())
    }
}
