//! Shell completions and manual pages, generated from the command tree.

use std::path::Path;

use clap::ValueEnum;

use super::{failed, print};
use crate::command::client::CommandError;

pub(super) const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  source <(sluice completions bash)
  sluice completions zsh > ~/.zfunc/_sluice
  sluice completions fish > ~/.config/fish/completions/sluice.fish";

/// A shell for which completions exist.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Shell {
    /// Bash
    Bash,
    /// Z shell
    Zsh,
    /// Fish
    Fish,
}

pub(super) fn print_completions(mut tree: clap::Command, shell: Shell) -> Result<(), CommandError> {
    let generator = match shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    // The generator panics if a write fails, as it does when a pipe is closed.
    let mut script = Vec::new();
    clap_complete::generate(generator, &mut tree, "sluice", &mut script);
    print(script)
}

/// Writes `sluice.1` and one page for each subcommand, such as `sluice-topic-create.1`.
pub(super) fn write_pages(tree: clap::Command, directory: &Path) -> Result<(), CommandError> {
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(tree, directory))
        .map_err(|error| failed(format!("{}: {error}", directory.display())))
}
