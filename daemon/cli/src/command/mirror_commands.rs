//! `sluice mirror commands`

use admin_api::mirrors::HeldCommands;
use clap::Args;
use serde_json::json;

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::names::mirror_name;
use super::output::{Format, Output, Table};

const EXAMPLES: &str = "\
Examples:
  sluice mirror commands headquarters
  sluice mirror commands headquarters --discard";

/// Arguments of `commands`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CommandsArguments {
    #[command(flatten)]
    admin: AdminOptions,
    #[command(flatten)]
    request: CommandsRequest,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// What to do with the held commands of a mirror.
#[derive(Debug, Args)]
pub struct CommandsRequest {
    /// Name of the mirror
    #[arg(value_parser = mirror_name)]
    name: String,
    /// Publish the waiting commands now, unless they have expired
    #[arg(long, conflicts_with = "discard")]
    deliver: bool,
    /// Never publish the waiting commands; their records stay in the topic
    #[arg(long)]
    discard: bool,
}

impl CommandsArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (method, path) = self.request.route();
        CommandsRequest::show(&self.admin.call(method, &path, &[])?, self.output)
    }
}

impl CommandsRequest {
    /// The method and the path.
    pub fn route(&self) -> (&'static str, String) {
        let path = format!("/mirrors/{}/commands", self.name);
        if self.deliver {
            ("POST", path + "/deliver")
        } else if self.discard {
            ("POST", path + "/discard")
        } else {
            ("GET", path)
        }
    }

    /// Prints the held commands.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn show(response: &HeldCommands, output: Format) -> Result<(), CommandError> {
        let mut table = Table::new(&["TOPIC", "PARTITION", "FIRST-OFFSET", "COMMANDS"]);
        for held in &response.partitions {
            table.push(vec![
                json!(held.topic),
                json!(held.partition),
                json!(held.first_offset),
                json!(held.commands),
            ]);
        }
        Ok(Output::new(output).table(&table)?)
    }
}
