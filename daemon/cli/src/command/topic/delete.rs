//! `sluice topic delete`

use clap::Args;
use daemon_client::cluster::missing_topic;
use daemon_client::error::check_topic_change;
use daemon_client::limits::REQUEST_TIMEOUT;
use daemon_client::{ClientError, Connection};
use kafka_lite::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse};

use crate::command::client::{CommandError, TableOptions, topic_name};

const EXAMPLES: &str = "\
Examples:
  sluice topic delete orders audit";

/// Arguments of `sluice topic delete`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DeleteArguments {
    /// Names of the topics; they are deleted without confirmation
    #[arg(required = true, value_name = "TOPIC", value_parser = topic_name)]
    names: Vec<String>,
    #[command(flatten)]
    options: TableOptions,
}

impl DeleteArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let columns = &["TOPIC", "STATUS"];
        self.options
            .for_each(&self.names, columns, "deleted", |cluster, name| {
                cluster.at_controller(|controller| delete(controller, name))
            })
    }
}

fn delete(controller: &mut Connection, name: &str) -> Result<(), ClientError> {
    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: Some(name.into()),
            ..DeleteTopicState::default()
        }],
        topic_names: vec![name.into()],
        timeout_ms: i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
    };
    let answer = controller.call(&request)?;
    let response: DeleteTopicsResponse<'_> = answer.read()?;
    let result = response.responses.first();
    let result = result.ok_or_else(|| missing_topic(name))?;
    let message = result.error_message.as_deref();
    check_topic_change(name, result.error_code, message, response.throttle_time_ms)
}
