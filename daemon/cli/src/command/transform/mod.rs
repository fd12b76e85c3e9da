//! `sluice transform`

mod deploy;
mod init;
mod logs;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use daemon_config::transform::{memory_limit, read_module, timeout_ms};
use daemon_config::value::clean;
use serde_json::Value;
use transform::{Builtin, Definition, Place};

use self::deploy::DeployArguments;
use self::init::InitArguments;
use self::logs::LogsArguments;
use self::trial::TrialArguments;
use super::admin_client::{AdminOptions, cells, read_list};
use super::client::{CommandError, key_value, topic_name};
use super::forget::ForgetArguments;
use super::output::{Format, Output, Report, Table};
use super::path_parser;

const EXAMPLES: &str = "\
Examples:
  sluice transform test --builtin redact --var FIELDS=ssn,who.email < samples.jsonl
  sluice transform deploy --name private --builtin redact --var FIELDS=ssn -i mqtt --on ingest
  sluice transform deploy --name hot --builtin filter --var 'WHERE=celsius > 80' -i raw -o alarms
  sluice transform init redact --lang rust
  sluice transform test --file redact.wasm < samples.jsonl
  sluice transform deploy --name redact --file redact.wasm --input-topic raw --output-topic clean
  sluice transform deploy --name redact --file redact.wasm --input-topic raw --on ingest
  sluice transform deploy --name thin --file thin.wasm --input-topic raw --on mirror --mirror hq
  sluice transform logs redact --follow

Built-in transforms, with their variables:
  redact      FIELDS=ssn,who.email [NOT_JSON=reject|pass|drop]
  keep        FIELDS=sensor,reading.celsius [NOT_JSON=reject|pass|drop]
  deadband    DEADBAND=0.5 [FIELD=value] [HEARTBEAT=15m]
  downsample  INTERVAL=1m
  filter      'WHERE=celsius > 80' [MISSING=drop|pass|reject] [NOT_JSON=reject|pass|drop]
  sparkplug   [NOT_SPARKPLUG=pass|drop|reject]
  summary     INTERVAL=10s [FIELDS=jitter,motor.rpm] [GRACE=1s]
  alarm       'WHERE=bar > 8' [FOR=0s] ['CLEAR=bar < 7'] [RAISED=TEXT] [CLEARED=TEXT]";

/// The columns of `list`. In lower case and with underscores they are the fields of the response.
const HEADINGS: &[&str] = &[
    "NAME",
    "ON",
    "INPUT-TOPIC",
    "OUTPUT-TOPICS",
    "MIRROR",
    "STATE",
    "LAG-RECORDS",
    "READ-RECORDS",
    "WRITTEN-RECORDS",
    "REJECTED-RECORDS",
    "FAULT",
    "BUILTIN",
    "MODULE-SHA256",
];

const PARTITION_HEADINGS: &[&str] = &[
    "NAME",
    "PARTITION",
    "NODE",
    "OFFSET",
    "LAG-RECORDS",
    "FAULT",
];

/// The commands of `sluice transform`.
#[derive(Debug, Subcommand)]
pub enum TransformCommand {
    /// Create a project for a new transform
    Init(InitArguments),
    /// Run a module or a built-in on the lines of standard input, without a broker
    Test(TrialArguments),
    /// Deploy a transform, or replace the one of that name
    Deploy(DeployArguments),
    /// List the transforms with their state, lag and counters
    #[command(alias = "ls")]
    List(ListArguments),
    /// Show what a module has printed, and its failures
    #[command(alias = "log")]
    Logs(LogsArguments),
    /// Pause a transform; on ingest its topic then refuses writes, on a mirror it is kept back
    Pause(NameArguments),
    /// Resume a paused transform
    Resume(NameArguments),
    /// Delete a transform; its topics stay
    Delete(NameArguments),
    /// Stop keeping records for a transform that was removed from the configuration
    Forget(ForgetArguments),
}

/// The module and how it runs: what `test` and `deploy` share.
#[derive(Debug, Args)]
struct ModuleOptions {
    /// The WebAssembly module
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    file: Option<PathBuf>,
    /// A built-in instead of a module: redact, keep, deadband, downsample, filter, sparkplug,
    /// summary or alarm
    #[arg(long, value_name = "NAME", conflicts_with = "file", value_parser = Builtin::parse)]
    builtin: Option<Builtin>,
    /// Where it runs: topic (between topics), ingest (before records are stored) or mirror
    #[arg(long, value_name = "PLACE", default_value = "topic", value_parser = Place::parse)]
    on: Place,
    /// A topic that it may write to; the first is the default. Repeat it for up to 8
    #[arg(
        short,
        long,
        value_name = "TOPIC",
        alias = "output-topics",
        value_delimiter = ',',
        value_parser = topic_name
    )]
    output_topic: Vec<String>,
    /// A setting of the built-in, or an environment variable of the module; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
    var: Vec<(String, String)>,
    /// Memory limit of each instance [default: 8Mi]
    #[arg(long, value_name = "SIZE", value_parser = memory_limit)]
    memory: Option<usize>,
    /// Time that the module may compute on one record [default: 1s]
    #[arg(long, value_name = "DURATION", alias = "timeout", value_parser = timeout_ms)]
    timeout_ms: Option<u64>,
}

/// Arguments of `list`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ListArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Also show each input partition
    #[arg(short, long)]
    detailed: bool,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Arguments of commands for one transform.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct NameArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the transform
    #[arg(value_parser = transform_name)]
    name: String,
}

fn transform_name(text: &str) -> Result<String, String> {
    transform::check_name(clean(text)).map(|()| clean(text).to_owned())
}

impl TransformCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Init(arguments) => arguments.run(),
            Self::Test(arguments) => arguments.run(),
            Self::Deploy(arguments) => arguments.run(),
            Self::List(arguments) => arguments.run(),
            Self::Logs(arguments) => arguments.run(),
            Self::Pause(arguments) => arguments.post("pause"),
            Self::Resume(arguments) => arguments.post("resume"),
            Self::Forget(arguments) => arguments.run("transform"),
            Self::Delete(arguments) => arguments.post("delete"),
        }
    }
}

impl ModuleOptions {
    fn definition(&self, name: &str, input_topic: &str) -> Definition {
        let defaults = Definition::default();
        Definition {
            name: name.to_owned(),
            on: self.on,
            input_topic: input_topic.to_owned(),
            output_topics: self.output_topic.clone(),
            mirror: None,
            variables: BTreeMap::from_iter(self.var.iter().cloned()),
            memory_bytes: self.memory.unwrap_or(defaults.memory_bytes),
            timeout_ms: self.timeout_ms.unwrap_or(defaults.timeout_ms),
            builtin: self.builtin,
        }
    }

    /// Checks the definition and reads the module. A built-in has no bytes.
    fn read(&self, definition: &Definition) -> Result<Vec<u8>, CommandError> {
        let read = definition
            .check()
            .and_then(|()| match (&self.file, self.builtin) {
                (Some(file), _) => read_module(file),
                (None, Some(_)) => self.check_repeated_variables().map(|()| Vec::new()),
                (None, None) => Err("give --builtin NAME or --file FILE".to_owned()),
            });
        read.map_err(CommandError::Usage)
    }

    /// Only the last value would count, and `FIELDS=a` before `FIELDS=b` would leave `a` in.
    fn check_repeated_variables(&self) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        match self.var.iter().find(|(name, _)| !seen.insert(name)) {
            Some((name, _)) => Err(format!(
                "the variable {name} is given twice; separate several members with commas"
            )),
            None => Ok(()),
        }
    }
}

impl ListArguments {
    fn run(&self) -> Result<(), CommandError> {
        let response = self.admin.ask_json("/transforms")?;
        Self::show(&response, self.output, self.detailed)
    }

    /// Prints the body of `GET /transforms`.
    ///
    /// # Errors
    /// The response lacks a field, or standard output cannot be written.
    pub fn show(response: &Value, output: Format, is_detailed: bool) -> Result<(), CommandError> {
        let (mut transforms, mut partitions) =
            (Table::new(HEADINGS), Table::new(PARTITION_HEADINGS));
        for transform in read_list(response, "/transforms")? {
            transforms.push(row(transform, HEADINGS));
            let name = transform.get("name").and_then(Value::as_str).unwrap_or("");
            for warning in items(transform, "warnings")
                .iter()
                .filter_map(Value::as_str)
            {
                daemon_console::terminal::complain(format!("warning: transform {name}: {warning}"));
            }
            for partition in items(transform, "partitions") {
                let mut row = row(partition, PARTITION_HEADINGS);
                row.splice(..1, cells(transform, &["name"]));
                partitions.push(row);
            }
        }
        let output = Output::new(output);
        if !is_detailed {
            return Ok(output.table(&transforms)?);
        }
        let report = Report::default().table("TRANSFORMS", transforms);
        Ok(output.report(&report.table("PARTITIONS", partitions))?)
    }
}

impl NameArguments {
    fn post(&self, verb: &str) -> Result<(), CommandError> {
        let path = format!("/transforms/{}/{verb}", self.name);
        let response: Value = self.admin.call("POST", &path, &[])?;
        let notices = items(&response, "notices").iter();
        notices
            .filter_map(Value::as_str)
            .for_each(daemon_console::terminal::complain);
        Ok(())
    }
}

/// The elements of an array in an object.
/// A list that a broker may leave out when it is empty.
fn items<'a>(object: &'a Value, name: &str) -> &'a [Value] {
    let array = object.get(name).and_then(Value::as_array);
    array.map_or(&[], Vec::as_slice)
}

fn row(object: &Value, headings: &[&str]) -> Vec<Value> {
    let field = |heading: &&str| object.get(heading.to_lowercase().replace('-', "_"));
    let fields = headings.iter().map(field);
    fields.map(|one| one.cloned().unwrap_or_default()).collect()
}
