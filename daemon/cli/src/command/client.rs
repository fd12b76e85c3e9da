//! The commands that speak to a running broker: which there are, and how they end.
//!
//! What it is        the tree below `topic`, `produce`, `consume`, the options that all of them
//!                   share, and the way from an error to an exit code.
//! Invariants        1. a reader that goes away (`| head`) ends a command quietly, with code 0.

use std::io;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use config::value::{KAFKA, broker_addresses, number};
use serde_json::json;
use thiserror::Error;

use super::acl::AclCommand;
use super::cluster::ClusterCommand;
use super::consume::ConsumeArguments;
use super::demo::DemoArguments;
use super::fleet::FleetCommand;
use super::group::GroupCommand;
use super::losses::LossesArguments;
use super::mirror::MirrorCommand;
use super::mqtt::MqttCommand;
use super::output::{Format, Output, Table};
use super::produce::ProduceArguments;
use super::schema::SchemaCommand;
use super::segment::SegmentCommand;
use super::site::SiteCommand;
use super::tier::{TierCommand, WriteDirectory};
use super::tls::TlsCommand;
use super::tools::ToolCommand;
use super::topic::TopicCommand;
use super::transform::TransformCommand;
use super::user::UserCommand;
use super::{EXIT_USAGE, complain};
use crate::client::{Address, ClientError, Cluster, Topic};

/// Exit code of an operation that failed.
const EXIT_FAILED: u8 = 1;

/// What works on a running broker.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Create, list, describe, alter, delete and trim topics
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Write records to a topic, one per line of standard input
    Produce(ProduceArguments),
    /// Read records of topics
    Consume(ConsumeArguments),
    /// List, describe, seek and delete consumer groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Show the cluster, its members and its health
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Show, pause and resume the mirrors to remote clusters
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// List the acknowledged records that did not reach a destination
    Losses(LossesArguments),
    /// Show the gateways that report to a central cluster
    #[command(subcommand)]
    Fleet(FleetCommand),
    /// Show a mirror through an outage, or with --nodes 3 a cluster through a failover
    Demo(DemoArguments),
    /// Show MQTT clients and rules, and set passwords
    #[command(subcommand)]
    Mqtt(MqttCommand),
    /// Create, test, deploy and manage transforms, built in or in WebAssembly
    #[command(subcommand)]
    Transform(TransformCommand),
    /// List, get, register and check schemas
    #[command(subcommand)]
    Schema(SchemaCommand),
    /// Set up the gateways of a site, and change its settings while it runs
    #[command(subcommand)]
    Site(SiteCommand),
    /// Make and revoke the certificates of a site
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Create, list, delete, disconnect and import users
    #[command(subcommand)]
    User(UserCommand),
    /// Create, list, delete and import access rules
    #[command(subcommand)]
    Acl(AclCommand),
    /// Show, check and claim the bucket of tiered storage, and restore a site from it
    #[command(subcommand)]
    Tier(TierCommand),
    /// Unpack a packed segment
    #[command(subcommand)]
    Segment(SegmentCommand),
    /// Diagnostics, completions and the version
    #[command(flatten)]
    Tool(ToolCommand),
}

/// Where the brokers are.
#[derive(Debug, Args)]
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
#[derive(Debug, Args)]
pub struct TableOptions {
    #[command(flatten)]
    pub(super) brokers: BrokerOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    pub(super) output: Format,
}

/// Why a command did not do what it was asked for.
#[derive(Debug, Error)]
pub(super) enum CommandError {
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

/// Runs a command; says what failed on standard error.
pub fn run(command: &ClientCommand, write_restored: WriteDirectory) -> ExitCode {
    let done = match command {
        ClientCommand::Topic(topic) => topic.run(),
        ClientCommand::Produce(produce) => produce.run(),
        ClientCommand::Consume(consume) => consume.run(),
        ClientCommand::Group(group) => group.run(),
        ClientCommand::Cluster(cluster) => cluster.run(),
        ClientCommand::Mirror(mirror) => mirror.run(),
        ClientCommand::Losses(losses) => losses.run(),
        ClientCommand::Fleet(fleet) => fleet.run(),
        ClientCommand::Demo(demo) => demo.run(),
        ClientCommand::Schema(schema) => schema.run(),
        ClientCommand::Mqtt(mqtt) => mqtt.run(),
        ClientCommand::Transform(transform) => transform.run(),
        ClientCommand::Site(site) => site.run(),
        ClientCommand::Tls(tls) => tls.run(),
        ClientCommand::User(user) => user.run(),
        ClientCommand::Acl(acl) => acl.run(),
        ClientCommand::Tier(tier) => tier.run(write_restored),
        ClientCommand::Segment(segment) => segment.run(),
        ClientCommand::Tool(tool) => tool.run(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(CommandError::Several(errors)) => {
            errors.iter().for_each(complain);
            ExitCode::from(EXIT_FAILED)
        }
        Err(CommandError::Usage(line)) => {
            complain(line);
            ExitCode::from(EXIT_USAGE)
        }
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_FAILED)
        }
    }
}

impl BrokerOptions {
    pub(super) fn connect(&self) -> Result<Cluster, ClientError> {
        let lists = self.brokers.iter();
        Cluster::connect(&lists.flat_map(|list| list.0.clone()).collect::<Vec<_>>())
    }
}

impl TableOptions {
    pub(super) fn connect(&self) -> Result<Cluster, ClientError> {
        self.brokers.connect()
    }

    pub(super) fn output(&self) -> Output {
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
        let mut cluster = self.connect()?;
        let mut table = Table::new(columns);
        let mut errors = Vec::new();
        for name in names {
            let result = act(&mut cluster, name);
            let status = if result.is_ok() { done } else { "failed" };
            table.push(vec![json!(name), json!(status)]);
            errors.extend(result.err());
        }
        self.output().table(&table)?;
        finish(errors)
    }
}

/// Ends a command that worked on several things.
pub(super) fn finish(errors: Vec<ClientError>) -> Result<(), CommandError> {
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
pub(super) fn topic_name(text: &str) -> Result<String, String> {
    Ok(config::value::clean(text).to_owned())
}

/// Splits `key=value`.
pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}
