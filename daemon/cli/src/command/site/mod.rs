//! `sluice site`: the files of a secured site, made once and installed on each of its machines.
//!
//! Reading order     [`daemon_config::bundle::plan`], `centre`, `account`, `init`, `previous`,
//!                   `join`, `service`.

mod account;
mod centre;
mod init;
mod join;
mod modules;
mod previous;
mod routes;
mod service;
mod settings;
mod trial;
mod used_image;

use clap::Subcommand;
use daemon_client::ClientError;

use self::init::InitArguments;
pub use self::init::{check_current, read_plan};
use self::join::JoinArguments;
pub use self::routes::{routes_path, show_accepted, show_routes};
pub use self::settings::describe_outcome;
use super::client::CommandError;

/// The commands of `sluice site`.
#[derive(Debug, Subcommand)]
pub enum SiteCommand {
    /// Make a bundle for each machine of a site: secret, certificates and configuration
    Init(Box<InitArguments>),
    /// Install a bundle on this machine and restart the service
    Join(JoinArguments),
    /// Print the mirrors, bridges, MQTT rules and declared transforms that are in force
    Export(settings::ExportArguments),
    /// Put such settings in force on all nodes, without a restart
    Apply(settings::ApplyArguments),
    /// Return to the settings before the last apply
    Rollback(settings::RollbackArguments),
    /// Show the way of a reading: its rule, topic and transforms, and each destination
    Routes(routes::RoutesArguments),
    /// Accept that a change keeps readings from a destination, which ends the warning
    Accept(routes::AcceptArguments),
}

impl SiteCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Init(arguments) => arguments.run(),
            Self::Join(arguments) => arguments.run(),
            Self::Export(arguments) => arguments.run(),
            Self::Apply(arguments) => arguments.run(),
            Self::Rollback(arguments) => arguments.run(),
            Self::Routes(arguments) => arguments.run(),
            Self::Accept(arguments) => arguments.run(),
        }
    }
}

/// An error that ends the command with exit code 1.
fn failed(line: String) -> CommandError {
    ClientError::Other(line).into()
}
