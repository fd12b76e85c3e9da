//! `sluice schema`: list, get, register and check schemas.

mod decoder;
mod registry;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use daemon_client::ClientError;
use daemon_config::text_file;
use daemon_console::terminal::show;
use health::text::printable;
use schema::limits::BODY_BYTES_MAX;
use schema::route::percent_encoded;
use schema::{Definition, Reference};
use serde_json::{Value, json};

pub(super) use self::decoder::Decoder;
pub(super) use self::registry::RegistryOptions;
use super::admin_client::cells;
use super::client::CommandError;
use super::output::{Format, Output, Report, Table};

const GET_EXAMPLES: &str = "\
Examples:
  sluice schema get readings-value
  sluice schema get readings-value --version 2 --output json
  sluice schema get --id 1342177280";

const FILE_EXAMPLES: &str = "\
Examples:
  sluice schema register readings-value reading.avsc
  sluice schema check readings-value reading.proto --reference units.proto=units:1";

const LIST_EXAMPLES: &str = "\
Examples:
  sluice schema list
  sluice schema list readings-value --output json";

/// The commands of `sluice schema`.
#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// List the latest version of each subject, or all versions of one
    #[command(alias = "ls", after_help = LIST_EXAMPLES)]
    List {
        /// The subject, such as TOPIC-value
        subject: Option<String>,
        /// The registry and the output format
        #[command(flatten)]
        options: SchemaOptions,
    },
    /// Print a schema
    #[command(after_help = GET_EXAMPLES)]
    Get {
        /// The subject, such as TOPIC-value
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// Its version
        #[arg(long, default_value = "latest", value_name = "N|latest")]
        version: String,
        /// The id of the schema, instead of a subject
        #[arg(long, conflicts_with_all = ["subject", "version"])]
        id: Option<i32>,
        /// The registry and the output format
        #[command(flatten)]
        options: SchemaOptions,
    },
    /// Register a schema as the next version of a subject
    #[command(after_help = FILE_EXAMPLES)]
    Register(FileArguments),
    /// Check whether a schema could be registered; the exit code is 1 if not
    #[command(after_help = FILE_EXAMPLES)]
    Check(FileArguments),
}

/// Where the registry is, and how results are shown.
#[derive(Debug, Args)]
pub struct SchemaOptions {
    #[command(flatten)]
    registry: RegistryOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SchemaType {
    Avro,
    Protobuf,
    Json,
}

/// A subject and a schema in a file.
#[derive(Debug, Args)]
pub struct FileArguments {
    /// The subject, such as TOPIC-value
    subject: String,
    /// The file, or - for standard input
    #[arg(value_parser = super::path_parser())]
    file: PathBuf,
    /// Its type [default: by the ending .avsc, .proto or .json]
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    schema_type: Option<SchemaType>,
    /// A registered schema that it imports or names as NAME
    #[arg(long = "reference", value_name = "NAME=SUBJECT:VERSION", value_parser = reference)]
    references: Vec<Reference>,
    #[command(flatten)]
    options: SchemaOptions,
}

fn reference(text: &str) -> Result<Reference, String> {
    let parse = || {
        let (name, rest) = text.split_once('=')?;
        let (subject, version) = rest.rsplit_once(':')?;
        let version = if version == "latest" {
            -1
        } else {
            version.parse().ok()?
        };
        Some(Reference {
            name: name.to_owned(),
            subject: subject.to_owned(),
            version,
        })
    };
    parse().ok_or_else(|| "expected NAME=SUBJECT:VERSION".to_owned())
}

impl SchemaCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::List { subject, options } => list(subject.as_deref(), options),
            Self::Get {
                subject,
                version,
                id,
                options,
            } => {
                let subject = percent_encoded(subject.as_deref().unwrap_or_default());
                let of_subject =
                    || format!("/subjects/{subject}/versions/{}", percent_encoded(version));
                let path = id.map_or_else(of_subject, |id| format!("/schemas/ids/{id}"));
                let found = options.registry.ask("GET", &path, None)?;
                match (options.output, found.get("schema").and_then(Value::as_str)) {
                    (Format::Text, Some(text)) => {
                        show(format_args!("{}\n", text.trim_end().replace("\r\n", "\n")))
                    }
                    _ => show(format_args!("{found}\n")),
                }
                Ok(())
            }
            Self::Register(arguments) => arguments.register(),
            Self::Check(arguments) => arguments.check(),
        }
    }
}

fn list(subject: Option<&str>, options: &SchemaOptions) -> Result<(), CommandError> {
    let list = |path: &str| {
        let listed = options.registry.ask("GET", path, None)?;
        let invalid = || ClientError::Other(format!("the response to GET {path} is not a list"));
        Ok::<_, CommandError>(listed.as_array().cloned().ok_or_else(invalid)?)
    };
    let mut paths = Vec::new();
    if let Some(subject) = subject {
        let path = format!("/subjects/{}/versions", percent_encoded(subject));
        paths.extend(
            list(&path)?
                .iter()
                .map(|version| format!("{path}/{version}")),
        );
    } else {
        let subjects = list("/subjects")?;
        let subjects = subjects
            .iter()
            .filter_map(Value::as_str)
            .map(percent_encoded);
        paths.extend(subjects.map(|subject| format!("/subjects/{subject}/versions/latest")));
    }
    let mut table = Table::new(&["SUBJECT", "VERSION", "ID", "TYPE"]);
    for path in paths {
        let version = options.registry.ask("GET", &path, None)?;
        let mut row = cells(&version, &["subject", "version", "id"]);
        row.push(
            version
                .get("schemaType")
                .cloned()
                .unwrap_or_else(|| json!("AVRO")),
        );
        table.push(row);
    }
    Ok(Output::new(options.output).table(&table)?)
}

impl FileArguments {
    fn body(&self) -> Result<Value, CommandError> {
        let usage =
            |reason: String| CommandError::Usage(format!("{}: {reason}", self.file.display()));
        let ending = self
            .file
            .extension()
            .map(|one| one.to_string_lossy().to_lowercase());
        let format = match (self.schema_type, ending.as_deref()) {
            (Some(SchemaType::Avro), _) | (None, Some("avsc" | "avro")) => schema::Format::Avro,
            (Some(SchemaType::Protobuf), _) | (None, Some("proto")) => schema::Format::Protobuf,
            (Some(SchemaType::Json), _) | (None, Some("json")) => schema::Format::Json,
            (None, _) => return Err(usage("give its --type: avro, protobuf or json".to_owned())),
        };
        let text = read(&self.file).map_err(usage)?;
        let references = self.references.clone();
        Ok(Definition {
            format,
            text,
            references,
            descriptor: None,
        }
        .to_json())
    }

    /// Sends the schema. If it is invalid, the error names the file and the type it was read as.
    fn post(&self, path: &str, body: &Value) -> Result<Value, CommandError> {
        let result = self.options.registry.try_ask("POST", path, Some(body))?;
        result.map_err(|mut error| {
            if error.error_code == schema::Error::INVALID_SCHEMA {
                let kind = body.get("schemaType").and_then(Value::as_str);
                let (file, kind) = (self.file.display(), kind.unwrap_or("AVRO").to_lowercase());
                error.message = format!("{file} (--type {kind}): {}", error.message);
            }
            error.into()
        })
    }

    fn register(&self) -> Result<(), CommandError> {
        let body = self.body()?;
        let path = format!("/subjects/{}", percent_encoded(&self.subject));
        self.post(&format!("{path}/versions"), &body)?;
        let found = self.post(&path, &body)?;
        let field = |report: Report, name| report.field(name, found.get(name).cloned());
        let report = ["subject", "version", "id"]
            .into_iter()
            .fold(Report::default(), field);
        Ok(Output::new(self.options.output).report(&report)?)
    }

    fn check(&self) -> Result<(), CommandError> {
        let path = format!(
            "/compatibility/subjects/{}/versions?verbose=true",
            percent_encoded(&self.subject)
        );
        let result = self.post(&path, &self.body()?)?;
        let is_compatible = result.get("is_compatible").is_some_and(|one| one == true);
        match self.options.output {
            Format::Json => show(format_args!("{result}\n")),
            Format::Text if is_compatible => show("compatible\n"),
            Format::Text => {}
        }
        if is_compatible {
            return Ok(());
        }
        let messages = result
            .get("messages")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let messages: Vec<&str> = messages.filter_map(Value::as_str).collect();
        Err(ClientError::Other(format!("incompatible: {}", printable(&messages.join("; ")))).into())
    }
}

fn read(file: &Path) -> Result<String, String> {
    match file.to_str() {
        Some("-") => text_file::read(std::io::stdin(), BODY_BYTES_MAX as u64),
        _ => text_file::read(text_file::open(file)?, BODY_BYTES_MAX as u64),
    }
}
