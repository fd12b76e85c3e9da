//! `sluice site export`, `sluice site apply` and `sluice site rollback`

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use admin_api::site::{ApplyRequest, ChangeReport, Export, Outcome, RollbackRequest};
use clap::Args;
use daemon_console::terminal::stdout;
use health::text::printable;
use serde_json::{Value, json};

use super::failed;
use crate::command::admin_client::{AdminOptions, parse};
use crate::command::client::CommandError;
use crate::command::output::Format;

const EXAMPLES: &str = "\
The site settings are [[mirror]], [[mqtt.bridge]], mqtt.rules, mqtt.publish.rules,
mqtt.live.delivery, mqtt.events.topic and [[transform]].
An applied file replaces all of them, on all nodes and without a restart.

Examples:
  sluice site export > site.toml
  sluice site apply site.toml --dry-run
  sluice site apply site.toml
  sluice site rollback";

/// Arguments of `sluice site export`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ExportArguments {
    #[command(flatten)]
    admin: AdminOptions,
}

/// Arguments of `sluice site apply`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ApplyArguments {
    /// The settings, in the syntax of the configuration; - is standard input
    file: PathBuf,
    /// Do not try changed uplinks first; accept replicas that are down, and an empty file
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

/// Arguments of `sluice site rollback`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RollbackArguments {
    /// Return to the settings in each node's own files
    #[arg(long)]
    to_files: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Debug, Args)]
struct ChangeOptions {
    /// Only check, and show what would change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl ExportArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let export: Export = self.admin.call("GET", "/site", &[])?;
        Ok(stdout().write_all(export.text.as_bytes())?)
    }
}

impl ApplyArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let name = self.file.display().to_string();
        let text = match self.file == Path::new("-") {
            true => daemon_config::load::read_site(&name, io::stdin()),
            false => daemon_config::text_file::open(&self.file)
                .map_err(|reason| format!("{name}: {reason}"))
                .and_then(|file| daemon_config::load::read_site(&name, file)),
        };
        let request = json!(ApplyRequest {
            text: text.map_err(CommandError::Usage)?,
            file: Some(name),
            dry_run: self.options.dry_run,
            force: self.force,
        });
        self.options.send("/site/apply", &request)
    }
}

impl RollbackArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let request = json!(RollbackRequest {
            dry_run: self.options.dry_run,
            to_files: self.to_files,
        });
        self.options.send("/site/rollback", &request)
    }
}

impl ChangeOptions {
    fn send(&self, path: &str, request: &Value) -> Result<(), CommandError> {
        let response = self.admin.upload(path, request.to_string().as_bytes())?;
        let outcome: Outcome = parse(self.admin.address(), &response)?;
        let text = match self.output {
            Format::Json => response.trim().to_owned(),
            Format::Text => describe_outcome(&outcome, self.dry_run).join("\n"),
        };
        writeln!(stdout(), "{text}")?;
        for (causes, meaning) in [
            (
                &outcome.failed_uplinks,
                "without --force, this would be refused",
            ),
            (
                &outcome.unconfirmed,
                "the change is stored, but not confirmed",
            ),
        ] {
            if !causes.is_empty() {
                return Err(failed(format!(
                    "{meaning}: {}",
                    printable(&causes.join("; "))
                )));
            }
        }
        Ok(())
    }
}

/// The value of a field, or the items of its array.
pub(super) fn texts(object: &Value, field: &str) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), printable);
    match object.get(field) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(items)) => items.iter().map(text).collect(),
        Some(value) => vec![text(value)],
    }
}

/// What an apply or a rollback has done, as lines for a terminal.
pub fn describe_outcome(outcome: &Outcome, is_dry: bool) -> Vec<String> {
    let mut lines = Vec::new();
    let indent = |line: &String| format!("  {}", printable(line));
    for ChangeReport {
        change,
        waiting_records,
    } in &outcome.changes
    {
        let waiting = waiting_records.map(|count| format!(" (records waiting: {count})"));
        lines.push(printable(&change.to_string()) + &waiting.unwrap_or_default());
        lines.extend(change.lines.iter().chain(&change.effects).map(indent));
    }
    if lines.is_empty() {
        lines.push("No setting differs from those in force.".to_owned());
    }
    if !outcome.routes.is_empty() {
        lines.push("routes".to_owned());
        lines.extend(outcome.routes.iter().map(indent));
    }
    let warnings = outcome.warnings.iter();
    lines.extend(warnings.map(|line| format!("warning: {}", printable(line))));
    if !outcome.committed {
        let reason = if is_dry { " (dry run)" } else { "" };
        lines.push(format!("Nothing was changed{reason}."));
        return lines;
    }
    let subject = match outcome.revision {
        Some(revision) => format!("Revision {revision} is"),
        None => "The settings of the configuration files are".to_owned(),
    };
    match Vec::from_iter(outcome.nodes_in_force.iter().map(i32::to_string)).as_slice() {
        [] => {}
        [node] => lines.push(format!("{subject} in force on node {node}.")),
        nodes => lines.push(format!("{subject} in force on nodes {}.", nodes.join(", "))),
    }
    lines.extend(outcome.nodes_away.iter().map(|node| {
        format!("Node {node} is down and was not checked. It takes the change when it returns.")
    }));
    lines
}
