//! Commands for whoever installs and operates the broker on this machine.
//!
//! [`doctor`] examines the machine and [`status`] a running broker; both produce a list of
//! findings. [`settings`] is `config show`, and [`bundle`] archives all three.

pub mod access;
mod broker;
mod bundle;
mod check;
mod doctor;
mod manual;
mod settings;
mod status;

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use daemon_config::load::Setting;
use daemon_config::load::{self, Flags};
use daemon_config::local_socket::is_bound;
use daemon_config::value::{ADMIN, remote_address};
use daemon_config::{Config, HostPort, environment, keys};
use daemon_console::terminal;

use self::bundle::BundleArguments;
use self::doctor::DoctorArguments;
pub use self::doctor::doctor_in_process;
use self::manual::Shell;
pub use self::settings::ShowArguments;
use self::status::StatusArguments;
pub use self::status::{finding_lines, show_verdict};
use super::admin_client::admin_host;
use super::client::CommandError;

/// The commands; they appear at the top level of the command line.
#[derive(Debug, Subcommand)]
pub enum ToolCommand {
    /// Show on one screen whether the broker is well
    Status(StatusArguments),
    /// Check this machine, the configuration and the centre, and say what to change
    Doctor(DoctorArguments),
    /// Write an archive for a bug report, without secrets or records
    SupportBundle(BundleArguments),
    /// Print a completion script for a shell
    #[command(after_help = manual::COMPLETIONS_EXAMPLES)]
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write the manual pages into a directory
    #[command(hide = true)]
    Man {
        /// Created if it does not exist
        directory: PathBuf,
    },
    /// Print the version
    Version,
    /// `config show`, which the command tree defines next to `config check`
    #[command(skip)]
    ConfigShow(ShowArguments),
}

/// Which broker a command is about.
#[derive(Clone, Debug, Args)]
struct Target {
    /// Configuration file of the broker [default: /etc/sluice/sluice.toml and conf.d beside it]
    #[arg(short, long, value_name = "FILE", value_parser = super::path_parser())]
    config: Option<PathBuf>,
    /// Address of the broker's admin listener [default: admin.listen of the configuration]
    #[arg(long, value_name = "HOST:PORT", env = "SLUICE_ADMIN")]
    #[arg(value_parser = admin_host)]
    admin: Option<HostPort>,
}

impl ToolCommand {
    pub(super) fn run(&self, tree: fn() -> clap::Command) -> Result<(), CommandError> {
        match self {
            Self::Status(arguments) => arguments.run(),
            Self::Doctor(arguments) => arguments.run(),
            Self::SupportBundle(arguments) => arguments.run(),
            Self::Completions { shell } => manual::print_completions(tree(), *shell),
            Self::Man { directory } => manual::write_pages(tree(), directory),
            Self::Version => print(tree().render_version()),
            Self::ConfigShow(arguments) => arguments.run(),
        }
    }
}

impl Target {
    /// What `sluice start` would load in this environment, with these flags.
    fn load(&self, values: Vec<(&'static str, String)>) -> Result<(Config, Vec<Setting>), String> {
        let file = self.config.clone();
        let variables = environment::as_text(std::env::vars_os());
        let load = |variables: Vec<_>| {
            load::load_with_settings(&Flags { file, values }, variables.into_iter())
        };
        variables.and_then(load).map_err(|error| error.to_string())
    }

    /// Where the admin listener is, or why it cannot be asked.
    fn admin_address(&self) -> Result<HostPort, String> {
        if let Some(address) = &self.admin {
            return Ok(address.clone());
        }
        let default = keys::find("admin.listen").map_or("", |key| key.default);
        match self.load(Vec::new()) {
            Ok((config, _)) => match config.admin_listen {
                Some(address) => Ok(dialable(address)),
                // Requests for the default address then take the local socket.
                None if self.config.is_none() && is_bound(&config.data_dir) => {
                    remote_address(default, ADMIN)
                }
                None => Err("admin.listen is off, so the broker cannot be asked".to_owned()),
            },
            Err(error) if self.config.is_some() => Err(error),
            // The default file may be unreadable for this user, or broken since the broker started.
            Err(_) => remote_address(default, ADMIN),
        }
    }
}

/// The address at which this machine reaches a listener.
fn dialable(listener: HostPort) -> HostPort {
    let host = match listener.host.as_str() {
        "0.0.0.0" => "127.0.0.1".to_owned(),
        "::" => "::1".to_owned(),
        _ => return listener,
    };
    HostPort { host, ..listener }
}

fn print(text: impl AsRef<[u8]>) -> Result<(), CommandError> {
    let mut output = terminal::stdout();
    output.write_all(text.as_ref())?;
    Ok(output.flush()?)
}

/// An error that ends the command with exit code 1.
fn failed(line: impl Into<String>) -> CommandError {
    daemon_client::ClientError::Other(line.into()).into()
}
