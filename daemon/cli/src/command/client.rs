//! What all client commands share: options, errors and the parsers of arguments.

use std::io;
use std::path::PathBuf;

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use daemon_client::{ClientError, Cluster};
use daemon_config::address::Address;
use daemon_config::value::{KAFKA, broker_addresses, number};
use daemon_outbound::metadata::Topic;
use serde_json::json;
use thiserror::Error;

use super::output::{Format, Output, Table};

/// Where the brokers are.
#[derive(Clone, Debug, Args)]
pub struct BrokerOptions {
    /// Bootstrap addresses, comma separated; one reachable broker is enough
    #[arg(
        short,
        long,
        value_name = "HOST:PORT",
        env = "SLUICE_BROKERS",
        default_value = "127.0.0.1:9092",
        aliases = ["bootstrap-server", "bootstrap-servers", "bootstrap", "broker-list", "broker"],
        value_parser = BrokerList::parse
    )]
    brokers: Vec<BrokerList>,
}

/// The addresses of one `--brokers`.
#[derive(Clone, Debug)]
struct BrokerList(Vec<Address>);

impl BrokerList {
    fn parse(text: &str) -> Result<Self, String> {
        let urls = broker_addresses(text, KAFKA.schemes)?.into_iter();
        let addresses: Result<_, _> = urls.map(|url| url.remote(KAFKA.port)).collect();
        addresses.map(Self)
    }
}

/// Where the brokers are, and how a table is shown.
#[derive(Clone, Debug, Args)]
pub struct TableOptions {
    #[command(flatten)]
    pub(super) brokers: BrokerOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    pub output: Format,
}

/// Why a command did not do what it was asked for.
#[derive(Debug, Error)]
pub enum CommandError {
    /// A broker refused, or could not be asked.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Standard output cannot be written.
    #[error("standard output: {0}")]
    Output(#[from] io::Error),
    /// The call makes no sense.
    #[error("{0}")]
    Usage(String),
    /// Some of several things failed; each has been reported as one line.
    #[error("{} failed", .0.len())]
    Several(Vec<ClientError>),
}

impl BrokerOptions {
    pub(super) fn connect(&self) -> Result<Cluster, ClientError> {
        Cluster::connect(&self.addresses())
    }

    pub(super) fn addresses(&self) -> Vec<Address> {
        let lists = self.brokers.iter();
        lists.flat_map(|list| list.0.clone()).collect()
    }
}

impl TableOptions {
    /// Connects to the cluster.
    ///
    /// # Errors
    /// No broker can be reached, or the login is refused.
    pub fn connect(&self) -> Result<Cluster, ClientError> {
        self.brokers.connect()
    }

    /// The printer for the chosen format.
    pub fn output(&self) -> Output {
        Output::new(self.output)
    }

    /// Does the same to each of these names and shows what became of it: the word `done`, or
    /// `failed`. The two columns are for the name and that word.
    pub(super) fn for_each(
        &self,
        names: &[String],
        columns: &'static [&'static str; 2],
        done: &str,
        mut act: impl FnMut(&mut Cluster, &str) -> Result<(), ClientError>,
    ) -> Result<(), CommandError> {
        self.report_each(names, columns, |cluster, name| {
            act(cluster, name).map(|()| done)
        })
    }

    /// As [`Self::for_each`], for an action that returns the status of each name.
    pub(super) fn report_each<'a>(
        &self,
        names: &[String],
        columns: &'static [&'static str; 2],
        mut act: impl FnMut(&mut Cluster, &str) -> Result<&'a str, ClientError>,
    ) -> Result<(), CommandError> {
        let mut cluster = self.connect()?;
        let mut table = Table::new(columns);
        let mut errors = Vec::new();
        for name in names {
            let result = act(&mut cluster, name);
            let status = result.as_ref().copied().unwrap_or("failed");
            table.push(vec![json!(name), json!(status)]);
            errors.extend(result.err());
        }
        self.output().table(&table)?;
        finish(errors)
    }
}

/// Ends a command that worked on several things.
///
/// # Errors
/// Some of them failed.
pub fn finish(errors: Vec<ClientError>) -> Result<(), CommandError> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(CommandError::Several(errors))
}

/// The first of these numbers that is not a partition of the topic, as the error of the call.
pub(super) fn no_partition(topic: &Topic, numbers: &[i32]) -> Option<CommandError> {
    let mut numbers = numbers.iter();
    let number = numbers.find(|number| topic.partition(**number).is_none())?;
    let (name, last) = (&topic.name, topic.partition_count() - 1);
    Some(CommandError::Usage(format!(
        "topic {name}: there is no partition {number}, only 0 to {last}"
    )))
}

/// Reads the number of a partition.
pub(super) fn partition_number(text: &str) -> Result<i32, String> {
    number(text, 0, i32::MAX)
}

/// Reads a number of partitions.
pub(super) fn partition_count(text: &str) -> Result<i32, String> {
    number(text, 1, i32::MAX)
}

/// Reads the name of a topic, which never has spaces or quotes around it; the broker checks it.
///
/// # Errors
/// None. Clap's parsers return a `Result`.
pub fn topic_name(text: &str) -> Result<String, String> {
    Ok(daemon_config::value::clean(text).to_owned())
}

/// Splits `key=value`.
pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

/// The parser of every path. A shell does not expand `--config=~/file`.
pub fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match path.to_str() {
        Some(text) => daemon_config::value::path(text),
        None => Ok(path),
    })
}
