//! Commands for whoever installs and operates the broker on this machine.

mod manual;

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Subcommand;

use self::manual::Shell;
use super::client::CommandError;

/// The commands; they appear at the top level of the command line.
#[derive(Debug, Subcommand)]
pub enum ToolCommand {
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
}

impl ToolCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Completions { shell } => manual::print_completions(*shell),
            Self::Man { directory } => manual::write_pages(directory),
            Self::Version => print(super::tree().render_version()),
        }
    }
}

fn print(text: impl AsRef<[u8]>) -> Result<(), CommandError> {
    let mut output = io::stdout().lock();
    output.write_all(text.as_ref())?;
    Ok(output.flush()?)
}

/// An error that ends the command with exit code 1.
fn failed(line: impl Into<String>) -> CommandError {
    crate::client::ClientError::Other(line.into()).into()
}
