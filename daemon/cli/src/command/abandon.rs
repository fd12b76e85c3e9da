//! `sluice cluster abandon`

use clap::Args;
use daemon_client::ClientError;

use super::admin_client::AdminOptions;
use super::client::CommandError;

const HELP: &str = "\
Use it when `sluice status` names it. Replicas that may have lost records stop waiting for these
nodes. Records that only these nodes still have are lost. Empty their data directories before they
run again.

Examples:
  sluice cluster abandon 3 --force
  sluice cluster abandon 4 5 --force --admin gateway-2:9644";

/// Arguments of the command.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct AbandonArguments {
    /// IDs of the nodes that will not return
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<u32>,
    #[command(flatten)]
    admin: AdminOptions,
    /// Give up the records that only these nodes have
    #[arg(long)]
    force: bool,
}

impl AbandonArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let path = |node| format!("/cluster/nodes/{node}/abandon");
        for node in &self.nodes {
            self.admin.ask("GET", &path(node))?;
        }
        if !self.force {
            let line = "nothing was changed; add --force to give up the records that only these \
                        nodes hold";
            return Err(ClientError::Other(line.to_owned()).into());
        }
        for node in &self.nodes {
            self.admin.ask("POST", &path(node))?;
            daemon_console::terminal::show(format!(
                "Abandoned node {node}. Empty its data directory before it runs again.\n"
            ));
        }
        Ok(())
    }
}
