//! DescribeConfigs: configs of topics and brokers, with where each value comes from.
//!
//! Source            Kafka 4.3 `ConfigHelper.describeConfigs`; KIP-226 (sources and synonyms).

use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_config::corrected_time::CORRECTED_TIME_CONFIG;
use daemon_config::password_stores::{PASSWORD_STORES_CONFIG, PasswordStores};
use daemon_node::shard::Shard;
use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_lite::catalog::{CatalogFault, CatalogSnapshot, OFFSETS_TOPIC, check_topic_name};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::topic_config::{ConfigLayers, ConfigMap, ConfigSynonym, DescribedConfig};
use kafka_lite::wall_clock::CORRECTIONS_CONFIG;

use super::cluster_view::{make_room, refresh_catalog};
use super::config_resource::{CONFIGS_ANSWER_BYTES, ResourceType, broker_of};
use super::{Reply, RequestContext};

/// Answers DescribeConfigs.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let work = answer(Rc::clone(shard), request.clone(), reply);
    request.connection.spawn(work);
}

async fn answer(shard: Rc<Shard>, request: RequestContext, reply: Reply) {
    // What waits for its turn holds nothing but its frame.
    reply.turn().await;
    refresh_catalog(&shard).await;
    let body: DescribeConfigsRequest<'_> = match request.decode(&shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let bytes = body.resources.len().saturating_mul(CONFIGS_ANSWER_BYTES);
    make_room(&shard, &reply, bytes).await;
    let catalog = shard.catalog();
    let view = View {
        catalog: &catalog,
        node_id: shard.node_id(),
        static_configs: shard.static_configs(),
    };
    let resources = answered_once(&body.resources);
    let results = resources.iter().map(|(resource, is_repeated)| {
        let described = match is_repeated {
            true => Ok(Vec::new()),
            false => view.describe(resource),
        };
        let (fault, configs) = match described {
            Ok(configs) => (None, configs),
            Err(fault) => (Some(fault), Vec::new()),
        };
        let unlisted = unlisted_config(&shard, &body).filter(|_| fault.is_none());
        DescribeConfigsResult {
            error_code: fault
                .as_ref()
                .map_or(ErrorCode::None, |fault| fault.error_code),
            error_message: fault.map(|fault| fault.message.into()),
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            configs: configs
                .into_iter()
                .map(|config| told(config, &body))
                .chain(unlisted)
                .collect(),
        }
    });
    Box::pin(reply.send_results(&shard, results)).await;
}

/// A fact for Sluice's own commands, which they request alone and by name.
fn unlisted_config<'a>(
    shard: &Shard,
    request: &DescribeConfigsRequest<'_>,
) -> Option<DescribeConfigsResourceResult<'a>> {
    let [resource] = request.resources.as_slice() else {
        return None;
    };
    let [key] = resource.configuration_keys.as_deref()? else {
        return None;
    };
    let value = match &**key {
        CORRECTIONS_CONFIG => shard.clock_status().corrections.to_text(),
        CORRECTED_TIME_CONFIG => shard.corrected_now_ms().to_string(),
        PASSWORD_STORES_CONFIG => PasswordStores::of(shard.config()).to_text(),
        _ => return None,
    };
    Some(DescribeConfigsResourceResult {
        name: key.to_string().into(),
        value: Some(value.into()),
        read_only: true,
        ..DescribeConfigsResourceResult::default()
    })
}

/// The resources, and whether each repeats an earlier one. That one is answered with all configs
/// that are wanted of both, and the repetition with none: librdkafka wants a result for each place.
fn answered_once<'a>(
    resources: &[DescribeConfigsResource<'a>],
) -> Vec<(DescribeConfigsResource<'a>, bool)> {
    let mut places = BTreeMap::new();
    let mut answered: Vec<(DescribeConfigsResource<'a>, bool)> =
        Vec::with_capacity(resources.len());
    for resource in resources {
        let place = *places.entry(identity(resource)).or_insert(answered.len());
        let first = answered.get_mut(place);
        let is_repeated = first.is_some();
        if let Some((first, _)) = first {
            // No keys are all.
            let keys = first.configuration_keys.take();
            let keys = keys.filter(|keys| !keys.is_empty());
            let more = resource.configuration_keys.as_ref();
            let more = more.filter(|keys| !keys.is_empty());
            first.configuration_keys = keys.zip(more).map(|(mut keys, more)| {
                keys.extend_from_slice(more);
                keys
            });
        }
        answered.push((resource.clone(), is_repeated));
    }
    answered
}

/// Type and name; a broker is the same by whatever spelling of its number.
fn identity<'a>(resource: &'a DescribeConfigsResource<'_>) -> (i8, Option<i32>, &'a str) {
    let (kind, name) = (resource.resource_type, resource.resource_name.as_ref());
    let is_broker = ResourceType::from_id(kind) == Some(ResourceType::Broker);
    match broker_of(name) {
        Ok(Some(node_id)) if is_broker => (kind, Some(node_id), ""),
        _ => (kind, None, name),
    }
}

/// What descriptions are made of.
struct View<'a> {
    catalog: &'a CatalogSnapshot,
    node_id: i32,
    static_configs: &'a ConfigMap,
}

impl View<'_> {
    fn describe(
        &self,
        resource: &DescribeConfigsResource<'_>,
    ) -> Result<Vec<DescribedConfig>, CatalogFault> {
        let name = resource.resource_name.as_ref();
        let keys: Option<Vec<&str>> = resource
            .configuration_keys
            .as_ref()
            .filter(|keys| !keys.is_empty())
            .map(|keys| keys.iter().map(AsRef::as_ref).collect());
        let keys = keys.as_deref();
        match ResourceType::from_id(resource.resource_type) {
            Some(ResourceType::Topic) => self.describe_topic(name, keys),
            Some(ResourceType::Broker) => self.describe_broker(name, keys),
            Some(ResourceType::Group) if name.is_empty() => Err(refusal(
                ErrorCode::InvalidRequest,
                "Group name must not be empty.",
            )),
            // Groups have no configs of their own here.
            Some(ResourceType::Group) => Ok(Vec::new()),
            Some(other) => Err(refusal(
                ErrorCode::InvalidRequest,
                format!("Configs of {other:?} resources are not supported."),
            )),
            None => Err(refusal(
                ErrorCode::InvalidRequest,
                format!("Unsupported resource type: {}", resource.resource_type),
            )),
        }
    }

    fn describe_topic(
        &self,
        name: &str,
        keys: Option<&[&str]>,
    ) -> Result<Vec<DescribedConfig>, CatalogFault> {
        check_topic_name(name)
            .map_err(|message| refusal(ErrorCode::InvalidTopicException, message))?;
        let topic = self.catalog.topic(name).ok_or_else(|| {
            let message = format!("The topic '{name}' does not exist.");
            refusal(ErrorCode::UnknownTopicOrPartition, message)
        })?;
        let layers = self.catalog.layers(self.node_id, self.static_configs);
        Ok(layers.describe_topic(&topic.configs, keys))
    }

    fn describe_broker(
        &self,
        name: &str,
        keys: Option<&[&str]>,
    ) -> Result<Vec<DescribedConfig>, CatalogFault> {
        match broker_of(name)? {
            None => Ok(self.describe_all_brokers(keys)),
            Some(node_id) if node_id == self.node_id => {
                let layers = self.catalog.layers(self.node_id, self.static_configs);
                let mut described = layers.describe_broker(keys);
                for config in &mut described {
                    // Unless they are configured, these depend on the number of nodes.
                    let topic = match config.name {
                        "default.replication.factor" => "",
                        "offsets.topic.replication.factor" => OFFSETS_TOPIC,
                        _ => continue,
                    };
                    let factor = self.catalog.default_replication_factor(topic, &layers);
                    config.value = Some(factor.to_string());
                }
                Ok(described)
            }
            Some(_) => Err(refusal(
                ErrorCode::InvalidRequest,
                format!(
                    "Unexpected broker id, expected {} or empty string, but received {name}",
                    self.node_id
                ),
            )),
        }
    }

    /// What is set for all brokers while they run, and nothing else.
    fn describe_all_brokers(&self, keys: Option<&[&str]>) -> Vec<DescribedConfig> {
        const NONE: &ConfigMap = &ConfigMap::new();
        let dynamic_default = self.catalog.broker_configs(None);
        let layers = ConfigLayers {
            dynamic_broker: NONE,
            dynamic_default,
            static_broker: NONE,
        };
        let described = layers.describe_broker(keys);
        described
            .into_iter()
            .filter(|one| dynamic_default.contains_key(one.name))
            .collect()
    }
}

fn refusal(error_code: ErrorCode, message: impl Into<String>) -> CatalogFault {
    CatalogFault {
        error_code,
        message: message.into(),
    }
}

fn told(
    config: DescribedConfig,
    body: &DescribeConfigsRequest<'_>,
) -> DescribeConfigsResourceResult<'static> {
    let synonyms = if body.include_synonyms {
        config.synonyms
    } else {
        Vec::new()
    };
    DescribeConfigsResourceResult {
        name: config.name.into(),
        value: config.value.map(Into::into),
        read_only: config.is_read_only,
        config_source: config.source.id(),
        is_sensitive: false,
        synonyms: synonyms.into_iter().map(synonym).collect(),
        config_type: config.kind.id(),
        documentation: body
            .include_documentation
            .then(|| config.documentation.into()),
    }
}

fn synonym(synonym: ConfigSynonym) -> DescribeConfigsSynonym<'static> {
    DescribeConfigsSynonym {
        name: synonym.name.into(),
        value: synonym.value.map(Into::into),
        source: synonym.source.id(),
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::api::describe_configs::DescribeConfigsResource;
    use kafka_lite::catalog::Command;
    use kafka_lite::error_code::ErrorCode;
    use kafka_lite::topic_config::{BROKER_CONFIGS, ConfigEdit, ConfigMap, TOPIC_CONFIGS};

    use super::{View, answered_once};
    use crate::handlers::test_catalog::with_topics;

    fn describe(kind: i8, name: &str, keys: Option<&[&str]>) -> Result<Vec<String>, ErrorCode> {
        let mut catalog = with_topics(&[("a", 1)], 1);
        let edit = ConfigEdit {
            name: "log.retention.ms".to_owned(),
            value: Some("5000".to_owned()),
        };
        catalog.apply(&Command::AlterBrokerConfigs {
            node_id: None,
            edits: vec![edit],
        });
        let keys = keys.map(|keys| keys.iter().map(|key| (*key).into()).collect());
        let resource = DescribeConfigsResource {
            resource_type: kind,
            resource_name: name.into(),
            configuration_keys: keys,
        };
        let static_configs = ConfigMap::new();
        let view = View {
            catalog: catalog.view(),
            node_id: 1,
            static_configs: &static_configs,
        };
        let described = view.describe(&resource).map_err(|fault| fault.error_code)?;
        Ok(described
            .into_iter()
            .map(|config| config.name.to_owned())
            .collect())
    }

    #[test]
    fn no_keys_and_empty_keys_are_all_configs() {
        assert_eq!(describe(2, "a", None).unwrap().len(), TOPIC_CONFIGS.len());
        assert_eq!(
            describe(2, "a", Some(&[])).unwrap().len(),
            TOPIC_CONFIGS.len()
        );
        assert_eq!(describe(4, "1", None).unwrap().len(), BROKER_CONFIGS.len());
        let some = describe(2, "a", Some(&["retention.ms", "no.such.config"]));
        assert_eq!(some, Ok(vec!["retention.ms".to_owned()]));
    }

    #[test]
    fn a_resource_that_is_asked_for_twice_is_described_once() {
        let asked = [
            (2, "b", false),
            (4, "1", false),
            (2, "1", false),
            (2, "b", true),
            (4, "", false),
            (4, "+01", true),
            (2, "01", false),
            (4, "", true),
        ];
        let resources = asked.map(|(resource_type, name, _)| DescribeConfigsResource {
            resource_type,
            resource_name: name.into(),
            configuration_keys: None,
        });
        let answered = answered_once(&resources);
        let answered = answered
            .iter()
            .map(|(one, is_repeated)| (one.resource_type, &*one.resource_name, *is_repeated));
        assert_eq!(answered.collect::<Vec<_>>(), asked);
    }

    #[test]
    fn what_is_wanted_of_a_resource_in_two_places_is_answered_in_one() {
        let keys_of = |asked: [Option<&[&str]>; 2]| {
            let resources = asked.map(|keys| DescribeConfigsResource {
                resource_type: 2,
                resource_name: "a".into(),
                configuration_keys: keys.map(|keys| keys.iter().map(|key| (*key).into()).collect()),
            });
            let answered = answered_once(&resources);
            let keys = answered[0].0.configuration_keys.as_ref();
            keys.map(|keys| keys.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let both = keys_of([Some(&["x"]), Some(&["y", "z"])]);
        assert_eq!(both.unwrap(), ["x", "y", "z"]);
        for all in [None, Some::<&[&str]>(&[])] {
            assert_eq!(keys_of([all, Some(&["x"])]), None);
            assert_eq!(keys_of([Some(&["x"]), all]), None);
        }
    }

    #[test]
    fn the_empty_broker_name_is_what_is_set_for_all() {
        assert_eq!(
            describe(4, "", None),
            Ok(vec!["log.retention.ms".to_owned()])
        );
        assert_eq!(describe(4, "", Some(&["num.partitions"])), Ok(Vec::new()));
    }

    #[test]
    fn what_is_not_there_is_refused() {
        assert_eq!(
            describe(2, "none", None),
            Err(ErrorCode::UnknownTopicOrPartition)
        );
        assert_eq!(
            describe(2, "bad name", None),
            Err(ErrorCode::InvalidTopicException)
        );
        for (kind, name) in [
            (4, "2"),
            (4, "one"),
            (8, "1"),
            (16, "m"),
            (32, ""),
            (3, "x"),
        ] {
            assert_eq!(
                describe(kind, name, None),
                Err(ErrorCode::InvalidRequest),
                "{kind} {name}"
            );
        }
        assert_eq!(describe(32, "group", None), Ok(Vec::new()));
    }
}
