//! `sluice mirror forget`, `sluice mqtt forget` and `sluice transform forget`

use clap::Args;
use serde_json::Value;

use super::admin_client::{AdminOptions, cells};
use super::client::CommandError;
use super::names::topic_name;
use super::output::{Format, Output, Table};

const EXAMPLES: &str = "\
Records that were not delivered are listed by `sluice losses`, and retention may then delete them.

Examples:
  sluice mirror forget headquarters --topic sensors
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

pub(super) fn reader_name(text: &str) -> Result<String, &'static str> {
    topic_name(text).map_err(|_| "a name has only letters, digits, `.`, `_` and `-`")
}

impl ForgetArguments {
    pub(super) fn run(&self, kind: &str) -> Result<(), CommandError> {
        let query = self.topic.as_ref().map(|topic| format!("?topic={topic}"));
        let path = format!(
            "/readers/{kind}/{}/forget{}",
            self.name,
            query.unwrap_or_default()
        );
        let response: Value =
            serde_json::from_str(&self.admin.ask("POST", &path)?).unwrap_or_default();
        let mut table = Table::new(&["TOPIC", "UNDELIVERED-RECORDS"]);
        for row in response
            .get("topics")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            table.push(cells(row, &["topic", "undelivered_records"]));
        }
        Ok(Output::new(self.output).table(&table)?)
    }
}
