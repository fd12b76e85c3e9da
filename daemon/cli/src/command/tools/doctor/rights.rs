//! Tries the rights at the centre that a mirror needs besides writing to its existing targets.
//!
//! A broker checks the right to a topic before it looks for the topic or the partition. So Produce
//! and Fetch requests for a partition that cannot exist test a right without moving a record, also
//! for a topic that is created later.

use std::collections::BTreeSet;

use admin_api::mirror_status::Mirror;
use daemon_config::downlink::topics_of;
use daemon_config::limits::TRIAL_PARTITION;
use daemon_config::mirror::MirrorConfig;
use daemon_outbound::excess_rights;
use daemon_outbound::kafka::{Connection, NAMED_TOPICS_VERSION, Problem};
use health::Finding;
use kafka_lite::api::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use kafka_lite::api::describe_acls::DescribeAclsResponse;
use kafka_lite::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use kafka_lite::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use kafka_lite::api::metadata::MetadataResponse;
use kafka_lite::api::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use kafka_lite::error_code::ErrorCode;
use mirror_state::SiteSpelling;

use crate::command::acl;

/// Stands for the `*` of a pattern, in the name of a topic that a sensor may create later.
const SAMPLE_NAME: &str = "new-topic";

#[derive(Clone, Copy)]
enum Right {
    Create,
    Write,
    Read,
}

/// A right on some topics, and the effect of lacking it.
struct Need {
    right: Right,
    topics: Vec<String>,
    effect: &'static str,
}

/// What the doctor knows of one mirror.
pub(super) struct Subject<'a> {
    pub(super) mirror: &'a MirrorConfig,
    /// Its object in `GET /mirrors`; null if the broker does not run.
    pub(super) status: Option<&'a Mirror>,
    pub(super) spelling: SiteSpelling,
    /// The targets of its present topics.
    pub(super) targets: &'a [String],
}

impl Subject<'_> {
    fn needs(&self) -> [Need; 6] {
        let need = |right, topics, effect| Need {
            right,
            topics,
            effect,
        };
        let mirror = self.mirror;
        let future = Vec::from_iter(self.future_target().filter(|_| mirror.create_topics));
        let targets = [self.targets, &future].concat();
        let status = Vec::from_iter(mirror.status_interval.map(|_| mirror.status_topic.clone()));
        let unlisted = "`sluice fleet status` does not list this site";
        let duplicates = "a broken connection can cause duplicates, and `mirror verify` fails";
        [
            need(
                Right::Write,
                targets.clone(),
                "those records are not forwarded",
            ),
            need(Right::Read, targets, duplicates),
            need(Right::Create, future, "new topics are not forwarded"),
            need(Right::Write, status.clone(), unlisted),
            need(Right::Create, status, unlisted),
            need(
                Right::Read,
                self.downlink_topics(),
                "the downlink copies nothing",
            ),
        ]
    }

    /// The target of a topic that the first pattern with a wildcard would select.
    fn future_target(&self) -> Option<String> {
        let mirror = self.mirror;
        let pattern = mirror.topics.iter().find(|pattern| pattern.contains('*'))?;
        let pattern = match pattern.starts_with(".*") {
            true => pattern.replace(".*", "*"),
            false => pattern.clone(),
        };
        let site = self.spelling.label(&mirror.site_name());
        let target = mirror.target.of(&site, &pattern.replace('*', SAMPLE_NAME));
        (!self.targets.contains(&target)).then_some(target)
    }

    /// Names the topics, without the invented one; `None` if there are none.
    fn describe(&self, topics: &[String]) -> Option<String> {
        let future = self.future_target();
        let mut real = topics
            .iter()
            .filter(|topic| Some(*topic) != future.as_ref());
        let Some(first) = real.next() else {
            let pattern = topics.first()?.replace(SAMPLE_NAME, "*");
            return Some(format!("future topics ({pattern})"));
        };
        Some(match real.count() {
            0 => format!("topic {first}"),
            count => format!("topic {first} and {count} more"),
        })
    }

    /// The topics that the downlink names in full, and those that its wildcards have found.
    fn downlink_topics(&self) -> Vec<String> {
        let mut names = BTreeSet::new();
        if let Some(topics) = topics_of(self.mirror) {
            let topics = topics.spelled(self.spelling);
            let named = topics.patterns().iter().filter(|name| !name.contains('*'));
            names.extend(named.map(str::to_owned));
        }
        if let Some(downlink) = self.status.and_then(|status| status.downlink.as_ref()) {
            names.extend(downlink.lanes.iter().map(|lane| lane.topic.clone()));
        }
        names.into_iter().take(super::remote::TOPICS_MAX).collect()
    }
}

/// One warning for each right that the centre denies. `connection` leads to its controller.
pub(super) fn examine(subject: &Subject<'_>, connection: &mut Connection) -> Vec<Finding> {
    let name = format!("rights {}", subject.mirror.name);
    let mut findings = Vec::new();
    if let Err(problem) = try_all(subject, connection, &name, &mut findings) {
        let detail = format!("not all rights could be tried: {}", problem.detail);
        findings.push(Finding::skipped(&name, detail));
    }
    let mirror = subject.mirror;
    let has_login = mirror.sasl_mechanism.is_some() || mirror.tls_files.key.is_some();
    // A service that lacks these requests has no Kafka ACLs either.
    if has_login && let Ok(Some(excess)) = find_excess_rights(connection) {
        let detail = format!("whoever has this gateway's login can {excess} at the centre");
        findings.push(Finding::warning(&name, detail).advise(excess_rights::REMEDY));
    }
    findings
}

/// A centre without an authorizer does not claim to restrict anybody.
fn find_excess_rights(connection: &mut Connection) -> Result<Option<&'static str>, Problem> {
    let mut request = acl::describe_request();
    request.resource_name_filter = Some(SAMPLE_NAME.into());
    let acls = connection.call(&request)?;
    if acls.decode::<DescribeAclsResponse<'_>>()?.error_code == ErrorCode::SecurityDisabled {
        return Ok(None);
    }
    let version = excess_rights::METADATA_VERSION;
    let cluster = connection.call_up_to(version, &excess_rights::cluster_request())?;
    let topic = connection.call(&excess_rights::topic_request())?;
    Ok(excess_rights::describe(
        &cluster.decode()?,
        &topic.decode()?,
    ))
}

fn try_all(
    subject: &Subject<'_>,
    connection: &mut Connection,
    name: &str,
    findings: &mut Vec<Finding>,
) -> Result<(), Problem> {
    // First, because the brokers that need this right close the connection at an empty Produce.
    if !subject.targets.is_empty() && is_idempotence_denied(connection)? {
        let detail = "the centre denies idempotent writes, so records are not forwarded";
        let advice = "grant `write` on its topics to the mirror's user; Kafka before 2.8 also \
                      needs IdempotentWrite on the cluster";
        findings.push(Finding::warning(name, detail).advise(advice));
    }
    for need in subject
        .needs()
        .iter()
        .filter(|need| !need.topics.is_empty())
    {
        let (verb, denied) = match need.right {
            Right::Create => ("create", denied_creations(connection, &need.topics)?),
            Right::Write => ("write", denied_writes(connection, &need.topics)?),
            Right::Read => ("read", denied_reads(connection, &need.topics)?),
        };
        let Some(topics) = subject.describe(&denied) else {
            continue;
        };
        let detail = format!("the centre denies `{verb}` on {topics}, so {}", need.effect);
        let advice = match need.right {
            Right::Create => "grant it to the mirror's user, or create each topic at the centre",
            Right::Write | Right::Read => "grant it to the mirror's user at the centre",
        };
        findings.push(Finding::warning(name, detail).advise(advice));
    }
    Ok(())
}

fn is_denial(code: ErrorCode) -> bool {
    code == ErrorCode::TopicAuthorizationFailed
}

fn denied_writes(connection: &mut Connection, names: &[String]) -> Result<Vec<String>, Problem> {
    let partition = PartitionProduceData {
        index: TRIAL_PARTITION,
        records: Some(&[]),
    };
    let topics = names.iter().map(|name| TopicProduceData {
        name: name.as_str().into(),
        partition_data: std::iter::once(partition.clone()).collect(),
        ..TopicProduceData::default()
    });
    let request = ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: 5000,
        topic_data: topics.collect(),
    };
    let frame = connection.call_up_to(NAMED_TOPICS_VERSION, &request)?;
    let response: ProduceResponse<'_> = frame.decode()?;
    let denied = response.responses.iter().filter(|topic| {
        let mut partitions = topic.partition_responses.iter();
        partitions.any(|partition| is_denial(partition.error_code))
    });
    Ok(denied.map(|topic| topic.name.to_string()).collect())
}

fn denied_reads(connection: &mut Connection, names: &[String]) -> Result<Vec<String>, Problem> {
    let topics = names.iter().map(|name| FetchTopic {
        topic: name.as_str().into(),
        partitions: vec![FetchPartition {
            partition: TRIAL_PARTITION,
            ..FetchPartition::default()
        }],
        ..FetchTopic::default()
    });
    let request = FetchRequest {
        replica_id: -1,
        session_epoch: -1,
        topics: topics.collect(),
        ..FetchRequest::default()
    };
    let frame = connection.call_up_to(NAMED_TOPICS_VERSION, &request)?;
    let response: FetchResponse<'_> = frame.decode()?;
    let denied = response.responses.iter().filter(|topic| {
        let mut partitions = topic.partitions.iter();
        partitions.any(|partition| is_denial(partition.error_code))
    });
    Ok(denied.map(|topic| topic.topic.to_string()).collect())
}

/// The topics that do not exist, and that the user may not create.
fn denied_creations(connection: &mut Connection, names: &[String]) -> Result<Vec<String>, Problem> {
    let frame = connection.call(&super::remote::metadata_request(names))?;
    let metadata: MetadataResponse<'_> = frame.decode()?;
    // The check of `write` reports a topic that the user may not even see.
    let missing = (metadata.topics.iter())
        .filter(|topic| topic.error_code == ErrorCode::UnknownTopicOrPartition)
        .filter_map(|topic| Some(topic.name.as_deref()?.to_owned()));
    let missing = Vec::from_iter(missing);
    if missing.is_empty() {
        return Ok(missing);
    }
    let frame = connection.call(&creation_request(&missing))?;
    let response: CreateTopicsResponse<'_> = frame.decode()?;
    let denied = response.topics.iter().filter(|topic| {
        is_denial(topic.error_code) || topic.error_code == ErrorCode::ClusterAuthorizationFailed
    });
    Ok(denied.map(|topic| topic.name.to_string()).collect())
}

/// A request that validates the creation of topics, and creates none.
pub(super) fn creation_request(names: &[String]) -> CreateTopicsRequest<'_> {
    let topics = names.iter().map(|name| CreatableTopic {
        name: name.as_str().into(),
        num_partitions: Some(1),
        replication_factor: None,
        ..CreatableTopic::default()
    });
    CreateTopicsRequest {
        topics: topics.collect(),
        timeout_ms: 5000,
        validate_only: true,
    }
}

fn is_idempotence_denied(connection: &mut Connection) -> Result<bool, Problem> {
    let frame = connection.call(&InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: i32::MAX,
        producer_id: None,
        producer_epoch: None,
    })?;
    let response: InitProducerIdResponse = frame.decode()?;
    Ok(response.error_code == ErrorCode::ClusterAuthorizationFailed)
}
