//! `sluice losses`

use clap::Args;
use daemon_client::ClientError;
use serde_json::{Value, json};
use storage_policy::losses;
use storage_policy::losses::Row;

use super::admin_client::{AdminOptions, parse};
use super::client::CommandError;
use super::output::{Format, Output, Report, Table};
use super::time::rfc3339;

const HELP: &str = "\
Any node answers for the whole site. The reader `all` stands for everyone who had not read the
records. `up to` marks offsets that may have had no records for the reader.

Examples:
  sluice losses
  sluice losses --admin gateway-2:9644 --output json";

const TITLES: [&str; 8] = [
    "PARTITION",
    "OFFSETS",
    "RECORDS",
    "READER",
    "CAUSE",
    "RECORDED",
    "FIRST-TIMESTAMP",
    "LAST-TIMESTAMP",
];

/// Arguments of `sluice losses`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct LossesArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl LossesArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        show(
            self.admin.address(),
            &self.admin.ask("GET", "/losses")?,
            self.output,
        )
    }
}

/// Prints the body of `GET /losses` from `source`.
///
/// # Errors
/// The response lacks a field, or standard output cannot be written.
pub fn show(source: &str, body: &str, output: Format) -> Result<(), CommandError> {
    let response: Value = parse(source, body)?;
    // JSON also shows the causes that only a newer release knows.
    if output == Format::Json && response.get("losses").is_some_and(Value::is_array) {
        daemon_console::terminal::show(format_args!("{response}\n"));
        return Ok(());
    }
    let list: losses::Report = serde_json::from_value(response).map_err(|error| {
        ClientError::Other(format!(
            "failed to read the loss list: {error}; try --output json"
        ))
    })?;
    if list.losses.is_empty() {
        daemon_console::terminal::show("No losses are recorded.\n");
        return Ok(());
    }
    let mut table = Table::new(&TITLES).fitted(2);
    for row in &list.losses {
        table.push(cells(row));
    }
    let report = Report::default()
        .field("LOST-RECORDS", list.lost_records)
        .field("POSSIBLY-LOST-RECORDS", list.possibly_lost_records)
        .table("LOSSES", table);
    Ok(Output::new(output).report(&report)?)
}

fn cells(row: &Row) -> Vec<Value> {
    vec![
        json!(row.partition_text()),
        json!(row.offsets_text()),
        json!(row.records_text()),
        json!(row.recipient().to_string()),
        json!(row.cause.name()),
        json!(rfc3339(row.last_recorded_ms)),
        json!(row.first_timestamp_ms.map(rfc3339)),
        json!(row.last_timestamp_ms.map(rfc3339)),
    ]
}
