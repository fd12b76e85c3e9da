//! `sluice mirror`

use admin_api::mirror_status::{Mirror, Mirrors};
use admin_api::mirrors::{Paused, Retried};
use clap::{Args, Subcommand};
use daemon_console::terminal::complain;
use serde_json::json;

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::forget::ForgetArguments;
use super::mirror_commands::CommandsArguments;
use super::mirror_replay::ReplayArguments;
use super::mirror_request::RequestArguments;
use super::mirror_verify::VerifyArguments;
use super::names::{mirror_name, topic_name};
use super::output::{Format, Output, Table};

const EXAMPLES: &str = "\
Examples:
  sluice mirror status
  sluice mirror status --output json
  sluice mirror pause headquarters
  sluice mirror retry headquarters --topic images
  sluice mirror replay headquarters --topic sensors --from -2h";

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
    /// Send a past interval of a topic that the mirror does not forward
    Request(RequestArguments),
    /// List, deliver or discard the commands that a new or restored gateway keeps back
    Commands(CommandsArguments),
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
            Self::Commands(arguments) => arguments.run(),
            Self::Replay(arguments) => arguments.run(),
            Self::Request(arguments) => arguments.run(),
        }
    }
}

impl TableArguments {
    fn list(&self) -> Result<(), CommandError> {
        let mut table = Table::new(&["NAME", "LINK", "LAG-RECORDS", "RECORDS"]);
        let response: Mirrors = self.admin.call("GET", "/mirrors", &[])?;
        for Mirror { name, totals, .. } in response.mirrors {
            table.push(vec![
                json!(name),
                json!(totals.link),
                json!(totals.lag_records),
                json!(totals.records),
            ]);
        }
        Ok(Output::new(self.output).table(&table)?)
    }

    fn status(&self) -> Result<(), CommandError> {
        super::mirror_status::show(&self.admin.call("GET", "/mirrors", &[])?, self.output)
    }
}

impl RetryArguments {
    fn retry(&self) -> Result<(), CommandError> {
        let path = match &self.topic {
            Some(topic) => format!("/mirrors/{}/retry/{topic}", self.name),
            None => format!("/mirrors/{}/retry", self.name),
        };
        let query = if self.force { "?force=true" } else { "" };
        let retried: Retried = self.admin.call("POST", &format!("{path}{query}"), &[])?;
        if retried.topics.is_empty() && matches!(self.output, Format::Text) {
            complain(
                "nothing was queued: a retry sends only what the centre has rejected; to send what \
                 a transform has rejected, use `sluice mirror replay`",
            );
        }
        show_retried(&retried, self.output)
    }
}

/// Prints the dead letters that a mirror sends again.
///
/// # Errors
/// Standard output cannot be written.
pub fn show_retried(response: &Retried, output: Format) -> Result<(), CommandError> {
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
