//! `sluice cluster recover` and `sluice cluster promote`

use clap::Args;
use daemon_client::ClientError;

use super::admin_client::{AdminOptions, cells, read_field, read_list};
use super::client::CommandError;
use super::output::{Format, Output, Report, Table};

const HELP: &str = "\
Run it against the data node that was up last. Without --force it only shows what may be lost.
All other nodes must be down. They can return only with empty data directories.

Examples:
  sluice cluster recover --admin gateway-2:9644
  sluice cluster promote --admin gateway-2:9644 --force";

const ALSO_LOST: &str =
    "changes of topics, users and group offsets that this node has not received";

/// Arguments of both commands.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct RecoverArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Give up what only the other nodes have, and bar them
    #[arg(long)]
    force: bool,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl RecoverArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        // Printed first: a recovery goes on if its response does not arrive.
        let plan = self.admin.ask_json("/cluster/recovery")?;
        let mut table = Table::new(&["PARTITION", "END-OFFSET", "MAY-BE-LOST"]);
        for partition in read_list(&plan, "/partitions")? {
            table.push(cells(
                partition,
                &["partition", "end_offset", "may_be_lost"],
            ));
        }
        let report = Report::default()
            .field("SURVIVOR", read_field::<i32>(&plan, "/node_id")?)
            .field("BARRED-NODES", read_list(&plan, "/barred")?)
            .field("MAY-ALSO-BE-LOST", ALSO_LOST)
            .table("PARTITIONS", table);
        Output::new(self.output).report(&report)?;
        if !self.force {
            let line = "nothing was changed; add --force to accept this loss and bar those nodes";
            return Err(ClientError::Other(line.to_owned()).into());
        }
        self.admin.ask("POST", "/cluster/recovery")?;
        if self.output == Format::Text {
            daemon_console::terminal::show(
                "\nThis node is now the only member. Add nodes with empty directories.\n",
            );
        }
        Ok(())
    }
}
