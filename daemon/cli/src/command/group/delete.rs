//! `sluice group delete`

use clap::Args;
use daemon_client::error::check;
use daemon_client::{ClientError, Cluster};
use kafka_lite::api::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};

use crate::command::client::{CommandError, TableOptions};

const EXAMPLES: &str = "\
Examples:
  sluice group delete billing reports";

/// Arguments of `sluice group delete`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DeleteArguments {
    /// Names of the groups; they must have no members
    #[arg(required = true, value_name = "GROUP")]
    names: Vec<String>,
    #[command(flatten)]
    options: TableOptions,
}

impl DeleteArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let columns = &["GROUP", "STATUS"];
        self.options
            .for_each(&self.names, columns, "deleted", delete)
    }
}

fn delete(cluster: &mut Cluster, name: &str) -> Result<(), ClientError> {
    let request = DeleteGroupsRequest {
        groups_names: vec![name.into()],
    };
    cluster.at_coordinator(name, |coordinator| {
        let answer = coordinator.call(&request)?;
        let response: DeleteGroupsResponse<'_> = answer.read()?;
        let mut results = response.results.iter();
        results.try_for_each(|result| check(result.error_code, None, || format!("group {name}")))
    })
}
