//! `sluice mqtt disconnect` and `sluice mqtt delete-retained`

use admin_api::mqtt::{ClientDisconnected, DELETE_RETAINED_PATH, DISCONNECT_PATH, RetainedDeleted};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;
use web::query::link;

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::output::{Format, Output, Table};

const DISCONNECT_EXAMPLES: &str = "\
The client's last will is published, and its session stays. It may connect again.

Examples:
  sluice mqtt disconnect boiler-7";

const DELETE_RETAINED_EXAMPLES: &str = "\
This publishes an empty retained message, which subscribers, bridges and mirrors get too.

Examples:
  sluice mqtt delete-retained plant/boiler-7/state";

/// Arguments of `disconnect`.
#[derive(Debug, Args)]
#[command(after_help = DISCONNECT_EXAMPLES)]
pub struct DisconnectArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// The client id, as `sluice mqtt status` shows it
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    client_id: String,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of `delete-retained`.
#[derive(Debug, Args)]
#[command(after_help = DELETE_RETAINED_EXAMPLES)]
pub struct DeleteRetainedArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// The MQTT topic, without wildcards
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    topic: String,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl DisconnectArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let path = link(DISCONNECT_PATH, &[("name", &self.client_id)]);
        let response: ClientDisconnected = self.admin.call("POST", &path, &[])?;
        let status = match response.was_connected {
            true => "disconnected",
            false => "not connected",
        };
        let mut table = Table::new(&["CLIENT-ID", "STATUS"]);
        table.push(vec![json!(response.client_id), json!(status)]);
        Ok(Output::new(self.output).table(&table)?)
    }
}

impl DeleteRetainedArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let path = link(DELETE_RETAINED_PATH, &[("name", &self.topic)]);
        let response: RetainedDeleted = self.admin.call("POST", &path, &[])?;
        let mut table = Table::new(&["TOPIC", "STATUS"]);
        table.push(vec![json!(response.topic), json!("deleted")]);
        Ok(Output::new(self.output).table(&table)?)
    }
}
