//! `sluice mirror forget`, `sluice mqtt forget` and `sluice transform forget`

use admin_api::readers::Forgotten;
use clap::Args;
use serde_json::json;

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::names::topic_name;
use super::output::{Format, Output, Table};

const EXAMPLES: &str = "\
Records that were not delivered are listed by `sluice losses`, and retention may then delete them.
With --topic, this also gives up what the centre has lost of a topic, or deletes dead letters.

Examples:
  sluice mirror forget headquarters --topic sensors
  sluice mirror forget headquarters --topic alarms.dead-letter
  sluice mqtt forget cloud
  sluice transform forget celsius";

/// Arguments of `forget`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ForgetArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// The name, as `sluice status` shows it
    #[arg(value_parser = reader_name)]
    name: String,
    /// Only this topic, instead of all that its settings no longer select
    #[arg(long, value_parser = topic_name)]
    topic: Option<String>,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Parses the name of a mirror, bridge or transform.
///
/// # Errors
/// The name has an illegal character.
pub fn reader_name(text: &str) -> Result<String, &'static str> {
    topic_name(text).map_err(|_| "a name has only letters, digits, `.`, `_` and `-`")
}

impl ForgetArguments {
    pub(super) fn run(&self, kind: &str) -> Result<(), CommandError> {
        let path = path(kind, &self.name, self.topic.as_deref());
        show(&self.admin.call("POST", &path, &[])?, self.output)
    }
}

/// The admin route that forgets a reader.
pub fn path(kind: &str, name: &str, topic: Option<&str>) -> String {
    let query = topic.map(|topic| format!("?topic={topic}"));
    format!("/readers/{kind}/{name}/forget{}", query.unwrap_or_default())
}

/// Prints the topics that no longer keep records for the reader.
///
/// # Errors
/// Standard output cannot be written.
pub fn show(response: &Forgotten, output: Format) -> Result<(), CommandError> {
    let mut table = Table::new(&["TOPIC", "UNDELIVERED-RECORDS"]);
    for row in &response.topics {
        table.push(vec![json!(row.topic), json!(row.undelivered_records)]);
    }
    Ok(Output::new(output).table(&table)?)
}
