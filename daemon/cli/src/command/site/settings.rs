//! `sluice site export`, `sluice site apply` and `sluice site rollback`

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use config::value::printable;
use serde_json::{Value, json};

use super::failed;
use crate::command::admin_client::AdminOptions;
use crate::command::client::CommandError;
use crate::command::output::Format;
use crate::command::terminal::stdout;

const EXAMPLES: &str = "\
The site settings are [[mirror]], [[mqtt.bridge]], mqtt.rules, mqtt.publish.rules and [[transform]].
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
        let response = self.admin.ask_json("/site")?;
        let text = response.get("text").and_then(Value::as_str);
        let text = text.ok_or_else(|| failed("the response has no settings".to_owned()))?;
        Ok(stdout().write_all(text.as_bytes())?)
    }
}

impl ApplyArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let name = self.file.display().to_string();
        let text = match self.file == Path::new("-") {
            true => config::load::read_site(&name, io::stdin()),
            false => config::text_file::open(&self.file)
                .map_err(|reason| format!("{name}: {reason}"))
                .and_then(|file| config::load::read_site(&name, file)),
        };
        let request = json!({
            "text": text.map_err(CommandError::Usage)?,
            "file": name,
            "dry_run": self.options.dry_run,
            "force": self.force,
        });
        self.options.send("/site/apply", &request)
    }
}

impl RollbackArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let request = json!({ "dry_run": self.options.dry_run, "to_files": self.to_files });
        self.options.send("/site/rollback", &request)
    }
}

impl ChangeOptions {
    fn send(&self, path: &str, request: &Value) -> Result<(), CommandError> {
        let response = self.admin.upload(path, request.to_string().as_bytes())?;
        let outcome: Value = serde_json::from_str(&response)
            .map_err(|error| failed(format!("invalid response, is this Sluice? {error}")))?;
        let text = match self.output {
            Format::Json => outcome.to_string(),
            Format::Text => describe(&outcome, self.dry_run).join("\n"),
        };
        writeln!(stdout(), "{text}")?;
        for (field, meaning) in [
            ("failed_uplinks", "without --force, this would be refused"),
            ("unconfirmed", "the change is stored, but not confirmed"),
        ] {
            let causes = texts(&outcome, field);
            if !causes.is_empty() {
                return Err(failed(format!("{meaning}: {}", causes.join("; "))));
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

fn describe(outcome: &Value, is_dry: bool) -> Vec<String> {
    let (mut lines, changes) = (Vec::new(), outcome.get("changes"));
    for change in changes.and_then(Value::as_array).into_iter().flatten() {
        let title = ["action", "kind", "name"].map(|field| texts(change, field).concat());
        let waiting = texts(change, "waiting_records").pop();
        let waiting = waiting.map(|count| format!(" (records waiting: {count})"));
        lines.push(title.join(" ") + &waiting.unwrap_or_default());
        let details = [texts(change, "lines"), texts(change, "effects")].concat();
        lines.extend(details.iter().map(|line| format!("  {line}")));
    }
    if lines.is_empty() {
        lines.push("No setting differs from those in force.".to_owned());
    }
    let routes = texts(outcome, "routes");
    if !routes.is_empty() {
        lines.push("routes".to_owned());
        lines.extend(routes.iter().map(|line| format!("  {line}")));
    }
    let warnings = texts(outcome, "warnings").into_iter();
    lines.extend(warnings.map(|line| format!("warning: {line}")));
    if outcome.get("committed") != Some(&Value::Bool(true)) {
        let reason = if is_dry { " (dry run)" } else { "" };
        lines.push(format!("Nothing was changed{reason}."));
        return lines;
    }
    let subject = match texts(outcome, "revision").pop() {
        Some(revision) => format!("Revision {revision} is"),
        None => "The settings of the configuration files are".to_owned(),
    };
    match texts(outcome, "nodes_in_force").as_slice() {
        [] => {}
        [node] => lines.push(format!("{subject} in force on node {node}.")),
        nodes => lines.push(format!("{subject} in force on nodes {}.", nodes.join(", "))),
    }
    lines.extend(texts(outcome, "nodes_away").iter().map(|node| {
        format!("Node {node} is down and was not checked. It takes the change when it returns.")
    }));
    lines
}
