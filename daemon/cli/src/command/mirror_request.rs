//! `sluice mirror request`, and what it shares with `sluice fleet request`.

use admin_api::mirror_request::{Requested, Stage};
use clap::Args;
use daemon_console::terminal::complain;
use schema::route::percent_encoded;
use serde_json::json;

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::consume::warn_of_pattern;
use super::names::{mirror_name, topic_name};
use super::output::{Format, Output, Table};
use super::progress::{size, write_to_terminal};
use super::time::{GivenTime, now_ms, parse_given_time, rfc3339};

const EXAMPLES: &str = "\
The records are copied into the local topic TOPIC.requested, which the mirror must forward.

Examples:
  sluice mirror request headquarters --topic raw --from -10m --to -5m --dry-run
  sluice mirror request headquarters --topic raw --from @1795428000 --to @1795428060
  sluice mirror request headquarters --topic raw --from -1h --to now --record-key 'pump/1/#'";

/// Arguments of `request`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RequestArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the mirror
    #[arg(value_parser = mirror_name)]
    name: String,
    #[command(flatten)]
    records: RequestedRecords,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// The flags that select the records.
#[derive(Debug, Args)]
pub struct RequestedRecords {
    /// The local topic that has the records
    #[arg(long, value_parser = topic_name)]
    topic: String,
    /// The start of the interval: a time such as -2h or 2026-11-23T10:00:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time)]
    from: GivenTime,
    /// Its end, which is exclusive
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time)]
    to: GivenTime,
    /// Only records with this key; an MQTT filter such as plant/# selects several
    #[arg(long, value_name = "KEY")]
    record_key: Option<String>,
    /// Only say how much would be copied
    #[arg(long)]
    dry_run: bool,
    /// Copy more than 256 MiB
    #[arg(long)]
    force: bool,
}

/// Reads a time as `replay` does, for which a bare number is an offset.
fn time(text: &str) -> Result<GivenTime, String> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!(
            "write @{text} for a time; a request takes no offsets"
        ));
    }
    parse_given_time(text.strip_prefix('@').unwrap_or(text), now_ms())
}

impl RequestedRecords {
    /// The path and the query of the admin route. Relative times count from `now_ms`.
    ///
    /// # Errors
    /// The interval is empty.
    pub fn path(&self, mirror: &str, now_ms: i64) -> Result<String, CommandError> {
        let topic = &self.topic;
        let (from, to) = (self.from.resolve(now_ms), self.to.resolve(now_ms));
        if to <= from {
            return Err(CommandError::Usage(format!(
                "--to ({}) must be later than --from ({})",
                rfc3339(to),
                rfc3339(from)
            )));
        }
        let mut path = format!("/mirrors/{mirror}/request/{topic}?from={from}&to={to}");
        if let Some(key) = &self.record_key {
            warn_of_pattern(key);
            // An order may not have `*` in its path.
            path += &format!("&key={}", percent_encoded(key).replace('*', "%2A"));
        }
        for (name, is_set) in [("dry_run", self.dry_run), ("force", self.force)] {
            if is_set {
                path += &format!("&{name}=true");
            }
        }
        Ok(path)
    }

    /// The flags with which a repeat copies nothing twice. A relative time would have moved.
    fn absolute_times(&self, now_ms: i64) -> String {
        let (from, to) = (self.from.resolve(now_ms), self.to.resolve(now_ms));
        format!("--from {} --to {}", rfc3339(from), rfc3339(to))
    }

    /// Prints the result.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn show(
        &self,
        result: &Requested,
        now_ms: i64,
        output: Format,
    ) -> Result<(), CommandError> {
        let mut table = Table::new(&["PARTITION", "RECORDS", "BYTES"]);
        for row in &result.partitions {
            let cells = [json!(row.partition), json!(row.records), json!(row.bytes)];
            table.push(cells.to_vec());
        }
        Output::new(output).table(&table)?;
        let (topic, target, records) = (&self.topic, &result.target, result.records());
        if result.partitions.iter().any(|row| row.may_lack_start) {
            complain(format_args!(
                "the start of the interval may be missing: topic {topic} no longer has a record \
                 from before it"
            ));
        }
        let (copied, skipped) = (result.copied_records(), result.skipped_records());
        if skipped > 0 {
            complain(format_args!(
                "{skipped} of the records were skipped, because a request with the same times and \
                 key had already passed them; to copy them anyway, change --from or --to"
            ));
        }
        let deleted = records.saturating_sub(copied).saturating_sub(skipped);
        if deleted > 0 && !self.dry_run {
            complain(format_args!(
                "{deleted} of the records were deleted before they could be copied"
            ));
        }
        let amount = format!("{records} records ({})", size(result.bytes()));
        write_to_terminal(&match (records, self.dry_run) {
            (0, _) => format!(
                "no record of {topic} matches {}\n",
                self.absolute_times(now_ms)
            ),
            (_, true) => format!("{amount} would be copied to {target}\n"),
            (_, false) if copied < records => format!("{copied} of {amount} were copied\n"),
            (_, false) => format!("{amount} are in {target}, which the mirror forwards\n"),
        });
        Ok(())
    }
}

impl RequestArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let now_ms = self.admin.now_ms(&[self.records.from, self.records.to])?;
        let path = self.records.path(&self.name, now_ms)?;
        let mut state: Requested = self.admin.call("POST", &path, &[])?;
        if state.stage != Stage::Done {
            let times = self.records.absolute_times(now_ms);
            write_to_terminal(&format!("reading the log for {times}\n"));
        }
        while state.stage != Stage::Done {
            let (found, copied) = (state.records(), state.copied_records());
            write_to_terminal(&format!("{found} records found, {copied} copied\n"));
            let body = admin_api::to_json(&state);
            state = self.admin.call("POST", &path, body.as_bytes())?;
        }
        self.records.show(&state, now_ms, self.output)
    }
}
