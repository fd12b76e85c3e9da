//! Reads the configs of a mirror's targets, and finds those that replace the time of a reading.

use std::collections::BTreeMap;

use health::Finding;
use health::text::count;
use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use outbound::kafka::{Connection, Problem};

use super::rights::Subject;
use super::shared_keys::Leaders;

/// Kafka's resource type of a topic.
const TOPIC_RESOURCE: i8 = 2;

/// A warning if the centre stamps the records of targets with the time of their arrival.
pub(super) fn examine(
    subject: &Subject<'_>,
    leaders: &Leaders,
    connection: &mut Connection,
) -> Option<Finding> {
    let mut types = describe(connection, leaders, "message.timestamp.type").ok()?;
    types.retain(|_, value| value == "LogAppendTime");
    let example = types.keys().next()?;
    let detail = format!(
        "the centre has LogAppendTime for {}, such as {example}: a reading that has waited gets \
         the time of its arrival",
        count(types.len() as u64, "target")
    );
    let finding = Finding::warning(&format!("timestamps {}", subject.mirror.name), detail);
    Some(finding.advise("at the centre, set message.timestamp.type=CreateTime on these topics"))
}

/// The value of a config, by topic. Topics that the centre does not describe are missing.
pub(super) fn describe(
    connection: &mut Connection,
    leaders: &Leaders,
    name: &str,
) -> Result<BTreeMap<String, String>, Problem> {
    let mut values = BTreeMap::new();
    if leaders.is_empty() {
        return Ok(values);
    }
    let resources = leaders.keys().map(|topic| DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: topic.as_str().into(),
        configuration_keys: Some(vec![name.into()]),
    });
    let frame = connection.call(&DescribeConfigsRequest {
        resources: resources.collect(),
        ..DescribeConfigsRequest::default()
    })?;
    let response: DescribeConfigsResponse<'_> = frame.decode()?;
    for result in &response.results {
        let config = result.configs.iter().find(|config| config.name == name);
        if let Some(value) = config.and_then(|config| config.value.as_deref()) {
            values.insert(result.resource_name.to_string(), value.to_owned());
        }
    }
    Ok(values)
}
