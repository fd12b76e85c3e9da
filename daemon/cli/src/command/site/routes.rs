//! `sluice site routes` and `sluice site accept`

use std::io::Write;

use clap::Args;
use daemon_console::terminal::stdout;
use serde_json::{Value, json};

use super::settings::texts;
use crate::command::admin_client::AdminOptions;
use crate::command::client::CommandError;
use crate::command::output::Format;

const EXAMPLES: &str = "\
Examples:
  sluice site routes
  sluice site routes plant/boiler/temperature
  sluice site routes temperatures
  sluice site accept temperatures";

/// Arguments of `sluice site routes`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RoutesArguments {
    /// An MQTT topic or filter, or a topic [default: all topics]
    #[arg(value_name = "MQTT-TOPIC|TOPIC")]
    name: Option<String>,
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of `sluice site accept`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct AcceptArguments {
    /// The topic that `sluice status` names [default: all such topics]
    topic: Option<String>,
    #[command(flatten)]
    admin: AdminOptions,
}

impl RoutesArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let response = self.admin.ask_json(&routes_path(self.name.as_deref()))?;
        show_routes(&response, self.output)
    }
}

impl AcceptArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let request = json!({ "topic": self.topic }).to_string();
        show_accepted(
            &self
                .admin
                .call("POST", "/site/accept", request.as_bytes())?,
        )
    }
}

/// The request for the routes of one name, or of all topics.
pub fn routes_path(name: Option<&str>) -> String {
    let bytes = name.unwrap_or_default().bytes();
    let encoded = String::from_iter(bytes.map(|byte| format!("%{byte:02X}")));
    format!("/site/routes?name={encoded}")
}

/// Prints the routes of a site.
///
/// # Errors
/// The response lacks a field, or standard output cannot be written.
pub fn show_routes(response: &Value, output: Format) -> Result<(), CommandError> {
    let text = match output {
        Format::Json => response.to_string(),
        Format::Text => texts(response, "lines").join("\n"),
    };
    Ok(writeln!(stdout(), "{text}")?)
}

/// Prints the changes that the owner has accepted.
///
/// # Errors
/// Standard output cannot be written.
pub fn show_accepted(response: &Value) -> Result<(), CommandError> {
    let accepted = texts(response, "accepted");
    if accepted.is_empty() {
        writeln!(stdout(), "No change has left readings behind.")?;
    }
    for sentence in accepted {
        writeln!(stdout(), "Accepted: {sentence}.")?;
    }
    Ok(())
}
