//! The list of client commands, and their exit codes. No command imports this module.
//!
//! A reader that goes away (`| head`) ends a command quietly, with code 0.

use std::io;
use std::process::ExitCode;

use clap::Subcommand;
use daemon_console::terminal::complain;

use super::acl::AclCommand;
use super::client::CommandError;
use super::cluster::ClusterCommand;
use super::consume::ConsumeArguments;
use super::demo::DemoArguments;
use super::group::GroupCommand;
use super::losses::LossesArguments;
use super::mirror::MirrorCommand;
use super::mqtt::MqttCommand;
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

/// Exit code of a wrong call, configuration or data directory.
pub const EXIT_USAGE: u8 = 2;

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

impl ClientCommand {
    /// Runs the command. `tree` makes the tree of all commands, for completions and manual pages.
    pub fn run(&self, write_restored: WriteDirectory, tree: fn() -> clap::Command) -> ExitCode {
        let done = match self {
            Self::Topic(topic) => topic.run(),
            Self::Produce(produce) => produce.run(),
            Self::Consume(consume) => consume.run(),
            Self::Group(group) => group.run(),
            Self::Cluster(cluster) => cluster.run(),
            Self::Mirror(mirror) => mirror.run(),
            Self::Losses(losses) => losses.run(),
            Self::Demo(demo) => demo.run(),
            Self::Schema(schema) => schema.run(),
            Self::Mqtt(mqtt) => mqtt.run(),
            Self::Transform(transform) => transform.run(),
            Self::Site(site) => site.run(),
            Self::Tls(tls) => tls.run(),
            Self::User(user) => user.run(),
            Self::Acl(acl) => acl.run(),
            Self::Tier(tier) => tier.run(write_restored),
            Self::Segment(segment) => segment.run(),
            Self::Tool(tool) => tool.run(tree),
        };
        exit_code(done)
    }
}

/// Reports a command's failure on standard error, and returns the code with which it exits.
pub fn exit_code(done: Result<(), CommandError>) -> ExitCode {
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
