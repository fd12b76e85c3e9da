//! `sluice topic create`

use clap::Args;
use daemon_client::error::check_topic_change;
use daemon_client::limits::REQUEST_TIMEOUT;
use daemon_client::{ClientError, Cluster, Connection};
use kafka_lite::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use kafka_lite::api::{ApiKey, ApiTable};
use kafka_lite::error_code::ErrorCode;
use serde_json::{Value, json};

use super::setting::{self, Settings};
use crate::command::client::{CommandError, TableOptions, finish, partition_count, topic_name};
use crate::command::output::Table;

/// First version in which the broker's default counts may be asked for (KIP-464).
const DEFAULTS_VERSION: i16 = 4;

const EXAMPLES: &str = "\
Examples:
  sluice topic create orders
  sluice topic create orders audit -p 6 -c retention.ms=1d
  sluice topic create state -c cleanup.policy=compact --if-not-exists";

/// Arguments of `sluice topic create`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CreateArguments {
    /// Names of the topics
    #[arg(required = true, value_name = "TOPIC", value_parser = topic_name)]
    names: Vec<String>,
    /// Partitions of each topic [default: the broker's default]
    #[arg(
        short,
        long,
        value_name = "COUNT",
        allow_negative_numbers = true,
        value_parser = partition_count
    )]
    partitions: Option<i32>,
    /// Replicas of each partition [default: the broker's default]
    #[arg(
        short,
        long,
        value_name = "COUNT",
        allow_negative_numbers = true,
        alias = "replication-factor",
        value_parser = |text: &str| daemon_config::value::number(text, 1, i16::MAX)
    )]
    replicas: Option<i16>,
    /// A setting of the topic; can be repeated
    #[arg(
        short = 'c',
        long = "config",
        alias = "topic-config",
        value_name = "NAME=VALUE",
        value_parser = Settings::parse
    )]
    configs: Vec<Settings>,
    /// Succeed if a topic already exists, whatever its settings
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    options: TableOptions,
}

impl CreateArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let configs = setting::for_broker(&self.configs)?;
        let mut cluster = self.options.connect()?;
        let results = self.create_all(&mut cluster, &configs)?;
        let mut table = Table::new(&["TOPIC", "STATUS", "PARTITIONS", "REPLICAS"]);
        let mut errors = Vec::new();
        for created in results {
            let (status, error) = self.status(created.error);
            table.push(vec![
                json!(created.name),
                json!(status),
                json!(created.partitions),
                json!(created.replicas),
            ]);
            errors.extend(error.map(|error| setting::with_hint(error, &configs)));
        }
        self.options.output().table(&table)?;
        finish(errors)
    }

    /// A quota may let only some of the topics pass, so each attempt names those that are left.
    fn create_all(
        &self,
        cluster: &mut Cluster,
        configs: &[(String, String)],
    ) -> Result<Vec<Created>, ClientError> {
        let (mut names, mut results) = (self.names.clone(), Vec::new());
        let outcome = cluster.at_controller(|controller| {
            let mut refusal = None;
            for created in self.create(controller, &names, configs)? {
                if created
                    .error
                    .as_ref()
                    .is_some_and(ClientError::is_retriable)
                {
                    refusal = created.error;
                } else {
                    names.retain(|name| *name != created.name);
                    results.push(created);
                }
            }
            refusal.map_or(Ok(()), Err)
        });
        match outcome {
            Ok(()) => {}
            Err(error) if results.is_empty() => return Err(error),
            Err(error) => {
                results.extend(names.into_iter().map(|name| Created::failed(name, &error)))
            }
        }
        Ok(results)
    }

    fn create(
        &self,
        controller: &mut Connection,
        names: &[String],
        configs: &[(String, String)],
    ) -> Result<Vec<Created>, ClientError> {
        let table: &ApiTable = ApiKey::CreateTopics.table();
        let knows_defaults = controller.version_of(table, i16::MAX)? >= DEFAULTS_VERSION;
        let request = self.request(knows_defaults, names, configs);
        let answer = controller.call(&request)?;
        let response: CreateTopicsResponse<'_> = answer.read()?;
        let results = response.topics.iter().map(|topic| {
            let (code, message) = (topic.error_code, topic.error_message.as_deref());
            let error = check_topic_change(&topic.name, code, message, response.throttle_time_ms);
            if error.is_ok() {
                let in_force = topic.configs.iter().flatten().map(|config| {
                    let value = config.value.as_deref().unwrap_or_default();
                    (config.name.to_string(), value.to_owned())
                });
                setting::warn_of_ineffective(&topic.name, &self.configs, &Vec::from_iter(in_force));
            }
            Created {
                name: topic.name.to_string(),
                error: error.err(),
                partitions: json!(topic.num_partitions.or(self.partitions)),
                replicas: json!(topic.replication_factor.or(self.replicas)),
            }
        });
        Ok(results.collect())
    }

    fn request(
        &self,
        knows_defaults: bool,
        names: &[String],
        configs: &[(String, String)],
    ) -> CreateTopicsRequest<'_> {
        let config = |(name, value): &'_ (String, String)| CreatableTopicConfig {
            name: name.clone().into(),
            value: Some(value.clone().into()),
        };
        let topic = |name: &String| CreatableTopic {
            name: name.clone().into(),
            num_partitions: self.partitions.or_else(|| (!knows_defaults).then_some(1)),
            replication_factor: self.replicas.or_else(|| (!knows_defaults).then_some(1)),
            configs: configs.iter().map(config).collect(),
            ..CreatableTopic::default()
        };
        CreateTopicsRequest {
            topics: names.iter().map(topic).collect(),
            timeout_ms: i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
            validate_only: false,
        }
    }

    fn status(&self, error: Option<ClientError>) -> (&'static str, Option<ClientError>) {
        match error {
            None => ("created", None),
            Some(error)
                if self.if_not_exists && error.code() == Some(ErrorCode::TopicAlreadyExists) =>
            {
                ("exists", None)
            }
            Some(error) => ("failed", Some(error)),
        }
    }
}

/// Outcome for one topic.
struct Created {
    name: String,
    error: Option<ClientError>,
    partitions: Value,
    replicas: Value,
}

impl Created {
    /// A topic that was left when the last attempt failed with `cause`.
    fn failed(name: String, cause: &ClientError) -> Self {
        Self {
            error: Some(ClientError::Other(format!(
                "topic {name}: gave up after {cause}"
            ))),
            name,
            partitions: Value::Null,
            replicas: Value::Null,
        }
    }
}
