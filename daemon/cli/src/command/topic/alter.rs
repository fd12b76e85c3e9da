//! `sluice topic alter`

use clap::Args;
use daemon_client::cluster::{RESOURCE_TOPIC, missing_topic};
use daemon_client::error::{check, check_topic_change};
use daemon_client::limits::REQUEST_TIMEOUT;
use daemon_client::{ClientError, Connection};
use daemon_config::ineffective::of_topic;
use daemon_console::terminal::complain;
use kafka_lite::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
};
use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use kafka_lite::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

use super::setting::{self, Settings};
use crate::command::client::{CommandError, TableOptions, partition_count, topic_name};

/// Kafka's numbers of what happens to a config.
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;

/// Kafka's `config_source` of a config that is set on the topic.
const SOURCE_TOPIC: i8 = 1;

const EXAMPLES: &str = "\
Examples:
  sluice topic alter orders -s retention.ms=1h -s max.message.bytes=2M
  sluice topic alter orders --delete retention.ms
  sluice topic alter orders audit --partitions 12";

/// Arguments of `sluice topic alter`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct AlterArguments {
    /// Names of the topics
    #[arg(required = true, value_name = "TOPIC", value_parser = topic_name)]
    names: Vec<String>,
    /// Change a setting; can be repeated
    #[arg(
        short,
        long,
        value_name = "NAME=VALUE",
        value_parser = Settings::parse,
        alias = "add-config",
        visible_alias = "config",
        visible_short_alias = 'c'
    )]
    set: Vec<Settings>,
    /// Reset a setting to the broker's default; can be repeated
    #[arg(
        short,
        long,
        alias = "delete-config",
        value_name = "NAME",
        value_delimiter = ',',
        value_parser = |text: &str| Ok::<_, String>(setting::name_of(text))
    )]
    delete: Vec<String>,
    /// Raise the number of partitions to this
    #[arg(
        short,
        long,
        value_name = "COUNT",
        allow_negative_numbers = true,
        value_parser = partition_count
    )]
    partitions: Option<i32>,
    #[command(flatten)]
    options: TableOptions,
}

impl AlterArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let has_configs = !self.set.is_empty() || !self.delete.is_empty();
        if !has_configs && self.partitions.is_none() {
            let line = "nothing to alter: give --set, --delete or --partitions".to_owned();
            return Err(CommandError::Usage(line));
        }
        let set = setting::for_broker(&self.set)?;
        let columns = &["TOPIC", "STATUS"];
        self.options
            .for_each(&self.names, columns, "altered", |cluster, name| {
                cluster.at_controller(|controller| {
                    if has_configs {
                        self.check_deleted(controller, name)?;
                        let before = describe_settings(controller, name).unwrap_or_default();
                        self.alter_configs(controller, name, &set)
                            .map_err(|error| setting::with_hint(error, &set))?;
                        let after = describe_settings(controller, name).unwrap_or_default();
                        self.warn_of_ineffective(name, &set, &before, after);
                    }
                    self.partitions
                        .map_or(Ok(()), |count| create_partitions(controller, name, count))
                })
            })
    }

    /// Warns of the new settings without effect, and of the others that have now lost theirs.
    fn warn_of_ineffective(
        &self,
        name: &str,
        set: &[(String, String)],
        before: &Described,
        mut after: Described,
    ) {
        // Kafka may still describe the old values, so the new ones come first.
        let in_force = [set, &after.all].concat();
        setting::warn_of_ineffective(name, &self.set, &in_force);
        after
            .own
            .retain(|(key, _)| set.iter().all(|(changed, _)| changed != key));
        let known = of_topic(&after.own, &before.all);
        for line in of_topic(&after.own, &in_force) {
            if !known.contains(&line) {
                complain(format_args!("warning: topic {name}: {line}"));
            }
        }
    }

    /// Brokers delete a setting that does not exist without a word, which hides a typing error.
    fn check_deleted(&self, controller: &mut Connection, name: &str) -> Result<(), ClientError> {
        if self.delete.is_empty() {
            return Ok(());
        }
        let settings = describe_settings(controller, name)?.all;
        let is_known = |key: &str| settings.iter().any(|(known, _)| known == key);
        let unknown = self.delete.iter().find(|key| !is_known(key));
        unknown.map_or(Ok(()), |key| {
            Err(ClientError::Other(format!(
                "topic {name}: there is no setting {key}; `sluice topic describe` lists them"
            )))
        })
    }

    fn alter_configs(
        &self,
        controller: &mut Connection,
        name: &str,
        set: &[(String, String)],
    ) -> Result<(), ClientError> {
        let set = set.iter().map(|(key, value)| AlterableConfig {
            name: key.as_str().into(),
            config_operation: OPERATION_SET,
            value: Some(value.as_str().into()),
        });
        let delete = self.delete.iter().map(|key| AlterableConfig {
            name: key.as_str().into(),
            config_operation: OPERATION_DELETE,
            value: None,
        });
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type: RESOURCE_TOPIC,
                resource_name: name.into(),
                configs: set.chain(delete).collect(),
            }],
            validate_only: false,
        };
        let answer = controller.call(&request)?;
        let response: IncrementalAlterConfigsResponse<'_> = answer.read()?;
        let result = response.responses.first();
        let result = result.ok_or_else(|| missing_topic(name))?;
        check(result.error_code, result.error_message.as_deref(), || {
            format!("topic {name}")
        })
    }
}

/// Raises the number of a topic's partitions.
///
/// # Errors
/// The controller refuses, or cannot be reached.
pub fn create_partitions(
    controller: &mut Connection,
    name: &str,
    count: i32,
) -> Result<(), ClientError> {
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: name.into(),
            count,
            assignments: None,
        }],
        timeout_ms: i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
        validate_only: false,
    };
    let answer = controller.call(&request)?;
    let response: CreatePartitionsResponse<'_> = answer.read()?;
    let result = response.results.first();
    let result = result.ok_or_else(|| missing_topic(name))?;
    let message = result.error_message.as_deref();
    check_topic_change(name, result.error_code, message, response.throttle_time_ms)
}

/// The names and values of the settings of a topic.
#[derive(Default)]
struct Described {
    all: Vec<(String, String)>,
    /// Those that are set on the topic itself.
    own: Vec<(String, String)>,
}

fn describe_settings(controller: &mut Connection, name: &str) -> Result<Described, ClientError> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: RESOURCE_TOPIC,
            resource_name: name.into(),
            configuration_keys: None,
        }],
        ..DescribeConfigsRequest::default()
    };
    let answer = controller.call(&request)?;
    let response: DescribeConfigsResponse<'_> = answer.read()?;
    let result = response.results.first();
    let result = result.ok_or_else(|| missing_topic(name))?;
    check(result.error_code, result.error_message.as_deref(), || {
        format!("topic {name}")
    })?;
    let mut described = Described::default();
    for config in &result.configs {
        let value = config.value.as_deref().unwrap_or_default();
        let setting = (config.name.to_string(), value.to_owned());
        if config.config_source == SOURCE_TOPIC {
            described.own.push(setting.clone());
        }
        described.all.push(setting);
    }
    Ok(described)
}
