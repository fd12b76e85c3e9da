//! Whether each mirror can reach its remote cluster and may write there.
//!
//! Nothing is produced and nothing is created. Metadata reports the operations that the mirror's
//! user may perform on each target topic (KIP-430), CreateTopics is sent with `validate_only`, and
//! each leader is contacted at the address that it advertises, and asked for its cluster id.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::mirror_status::{Lane, Mirror};
use daemon_config::mirror::MirrorConfig;
use daemon_config::security::Security;
use daemon_config::{Config, HostPort};
use daemon_outbound::Meter;
use daemon_outbound::kafka::{Connection, Problem};
use daemon_outbound::sample::Sampler;
use daemon_runtime::data_directory::{stored_cluster_id, stored_topics};
use health::Finding;
use health::text::count;
use kafka_lite::api::create_topics::CreateTopicsResponse;
use kafka_lite::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic,
};
use kafka_lite::catalog::METADATA_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::Compression;
use mirror_state::SiteSpelling;
use mirror_state::origin::HeaderFormat;

use super::super::broker::Snapshot;
use super::rights::{self, Subject};
use super::shared_keys::{self, Leaders};
use super::{AS_ROOT, is_denied, joins};

/// Target topics that are checked for each mirror; bounds the traffic on a metered link.
pub(super) const TOPICS_MAX: usize = 100;

/// The bit of Kafka's ACL operation WRITE in a set of authorized operations.
const WRITE_OPERATION: i32 = 1 << 4;

/// What the metadata says about the target topics.
#[derive(Debug, Default, PartialEq, Eq)]
struct Targets {
    writable: u64,
    /// Topics for which the cluster does not report permissions.
    unverified: u64,
    missing: Vec<String>,
    leaders: BTreeSet<i32>,
    /// The partition counts of those that exist.
    partition_counts: BTreeMap<String, i32>,
    leader_addresses: Leaders,
}

pub(super) fn examine(config: &Config, broker: Option<&Snapshot>) -> Vec<Finding> {
    let mut stored: BTreeSet<String> = stored_topics(&config.data_dir).collect_by_insert();
    stored.remove(METADATA_TOPIC);
    let mut findings = Vec::new();
    let mut statuses = Vec::new();
    if let Some(broker) = broker
        && !config.mirrors.is_empty()
    {
        match broker.mirror_status() {
            Ok(report) => statuses = report.mirrors,
            // The check of the broker reports why it does not run.
            Err(_) if broker.refusal.is_some() => {}
            Err(reason) => findings.push(Finding::unknown("the mirrors", &reason)),
        }
    }
    let reported_cluster = broker.and_then(|broker| broker.process.as_ref()?.cluster_id.clone());
    let own_cluster = stored_cluster_id(&config.data_dir).or(reported_cluster);
    for mirror in &config.mirrors {
        let status = statuses.iter().find(|status| status.name == mirror.name);
        let spelling = spelling_of(mirror, status);
        let subject = Subject {
            mirror,
            status,
            spelling,
            targets: &target_topics(mirror, status, spelling, &stored),
        };
        findings.extend(examine_mirror(&subject, own_cluster.as_deref()));
        findings.extend(consumer_notes(mirror));
    }
    findings
}

/// The settings that some consumers cannot read. Those at this centre may, so nothing is wrong.
fn consumer_notes(mirror: &MirrorConfig) -> Vec<Finding> {
    let mut notes = Vec::new();
    if mirror.headers == HeaderFormat::Binary {
        let detail = "binary; consumers such as FastStream need the mirror's headers = \"text\"";
        notes.push(Finding::ok(&format!("headers {}", mirror.name), detail));
    }
    if !matches!(mirror.compression, Compression::None | Compression::Gzip) {
        let detail = format!(
            "{}; kafkajs, kafka-python and aiokafka need an extra package to read it",
            mirror.compression.name()
        );
        notes.push(Finding::ok(&format!("codec {}", mirror.name), detail));
    }
    notes
}

/// A mirror that began under release 0.1.0 spells a site that is not ASCII without a hash.
fn spelling_of(mirror: &MirrorConfig, status: Option<&Mirror>) -> SiteSpelling {
    let is_plain =
        |lane: &Lane| mirror.target.of(&mirror.site_name(), &lane.topic) == lane.target_topic;
    let has_site = mirror.target.has_site();
    match has_site && status.is_some_and(|status| status.lanes.iter().any(is_plain)) {
        true => SiteSpelling::Plain,
        false => SiteSpelling::Hashed,
    }
}

/// The targets of the stored topics that the mirror selects, and of those that it names in full.
fn target_topics(
    mirror: &MirrorConfig,
    status: Option<&Mirror>,
    spelling: SiteSpelling,
    stored: &BTreeSet<String>,
) -> Vec<String> {
    let lanes = status.into_iter().flat_map(|status| &status.lanes);
    let left_out = status.into_iter().flat_map(|status| &status.left_out);
    let left_out: BTreeSet<&str> = left_out.map(|row| row.topic.as_str()).collect_by_insert();
    let named = mirror.topics.iter().filter(|name| !name.contains('*'));
    // A new topic has its records in the journal for a while before it gets a directory.
    let sources = named
        .chain(stored)
        .map(String::as_str)
        .chain(lanes.map(|lane| lane.topic.as_str()));
    let selected =
        sources.filter(|name| mirror.priority_of(name).is_some() && !left_out.contains(name));
    let site = spelling.label(&mirror.site_name());
    let targets: BTreeSet<String> = selected
        .map(|name| mirror.target.of(&site, name))
        .collect_by_insert();
    targets.into_iter().take(TOPICS_MAX).collect()
}

fn examine_mirror(subject: &Subject<'_>, own_cluster: Option<&str>) -> Vec<Finding> {
    let mirror = subject.mirror;
    let name = format!("mirror {}", mirror.name);
    let security = match Security::load(mirror) {
        Ok(security) => security,
        Err(error) => {
            let secrets = [&mirror.sasl_password_file, &mirror.tls_files.key];
            let skipped = Finding::skipped(&name, error.to_string());
            return match secrets.into_iter().flatten().any(|file| is_denied(file)) {
                true => vec![skipped.advise(AS_ROOT)],
                false => vec![skipped],
            };
        }
    };
    let (meter, mut findings) = (Meter::default(), Vec::new());
    let mut finding = match probe(mirror, &security, &meter, subject.targets, own_cluster) {
        Ok((address, targets, mut controller)) => {
            findings = rights::examine(subject, &mut controller);
            findings.extend(joins::examine(
                mirror,
                subject.status,
                &targets.partition_counts,
            ));
            let open = |address: &HostPort| Connection::open(address, &security, &meter);
            findings.extend(shared_keys::examine(
                subject,
                &targets.leader_addresses,
                &mut controller,
                &mut Sampler::new(&open),
            ));
            findings.extend(joins::misplaced_keys(
                subject,
                &targets.partition_counts,
                &targets.leader_addresses,
                &mut Sampler::new(&open),
            ));
            judge(&name, &address, &targets)
        }
        Err(problem) => Finding::failed(&name, problem.detail).advise(problem.advice),
    };
    let (sent, received) = meter.totals();
    if sent > 0 {
        finding.detail = format!(
            "{} (checked with {})",
            finding.detail,
            count(sent + received, "byte")
        );
    }
    findings.insert(0, finding);
    findings
}

fn judge(name: &str, address: &HostPort, targets: &Targets) -> Finding {
    let creatable = u64::try_from(targets.missing.len()).unwrap_or(u64::MAX);
    if targets.unverified > 0 {
        let detail = format!("{address} is reachable, but does not report permissions");
        return Finding::warning(name, detail).advise("watch `sluice mirror status` for errors");
    }
    if targets.writable + creatable == 0 {
        let detail = format!("{address} is reachable; no local topic to check write access for");
        return Finding::skipped(name, detail).advise("run doctor as root after the first record");
    }
    let writable = count(targets.writable, "topic");
    Finding::ok(
        name,
        format!("{address}: may write to {writable} and create {creatable}"),
    )
}

/// Returns the address that responded, the targets, and a connection to the controller.
fn probe(
    mirror: &MirrorConfig,
    security: &Security,
    meter: &Meter,
    topics: &[String],
    own_cluster: Option<&str>,
) -> Result<(HostPort, Targets, Connection), Problem> {
    let open = |address: &HostPort, centre: Option<&str>| {
        let mut connection = Connection::open(address, security, meter)?;
        check_cluster(&mut connection, address, own_cluster, centre)?;
        Ok::<_, Problem>(connection)
    };
    let mut opened = Err(Problem::new("no bootstrap address", "set bootstrap"));
    for one in &mirror.bootstrap {
        let (host, port) = (one.host.clone(), one.port);
        let address = HostPort { host, port };
        opened = opened.or_else(|_| open(&address, None).map(|connection| (address, connection)));
    }
    let (bootstrap, mut connection) = opened?;
    let frame = connection.call(&metadata_request(topics))?;
    let metadata: MetadataResponse<'_> = frame.decode()?;
    let mut targets = classify(&metadata.topics, mirror.create_topics)?;
    let brokers: BTreeMap<i32, HostPort> = metadata
        .brokers
        .iter()
        .map(|broker| {
            let (host, port) = (
                broker.host.to_string(),
                u16::try_from(broker.port).unwrap_or(0),
            );
            (broker.node_id, HostPort { host, port })
        })
        .collect_by_insert();
    let controller = metadata.controller_id.filter(|id| brokers.contains_key(id));
    let controller = controller.or_else(|| brokers.keys().next().copied());
    for (id, address) in &brokers {
        if !targets.leaders.contains(id) && controller != Some(*id) {
            continue;
        }
        let opened = open(address, metadata.cluster_id.as_deref()).map_err(|problem| {
            let detail = format!("{bootstrap} advertises broker {id}: {}", problem.detail);
            Problem::new(detail, "correct advertised.listeners of the remote cluster")
        })?;
        if controller == Some(*id) {
            connection = opened;
        }
    }
    if !targets.missing.is_empty() {
        validate_creation(&mut connection, &targets.missing)?;
    }
    targets.leader_addresses = leader_addresses(&metadata.topics, &brokers);
    Ok((bootstrap, targets, connection))
}

/// Refuses what the mirror refuses: a broker of this site, or of another cluster than `centre`.
fn check_cluster(
    connection: &mut Connection,
    address: &HostPort,
    own_cluster: Option<&str>,
    centre: Option<&str>,
) -> Result<(), Problem> {
    let frame = connection.call(&metadata_request(&[]))?;
    let metadata: MetadataResponse<'_> = frame.decode()?;
    let found = metadata.cluster_id.as_deref().unwrap_or_default();
    let detail = if own_cluster == Some(found) {
        format!("{address} is this gateway itself (cluster id {found})")
    } else if let Some(centre) = centre.filter(|centre| *centre != found) {
        format!("{address} belongs to cluster {found}, not to the centre's {centre}")
    } else {
        return Ok(());
    };
    Err(Problem::new(detail, "correct the mirror's bootstrap"))
}

fn leader_addresses(
    topics: &[MetadataResponseTopic<'_>],
    brokers: &BTreeMap<i32, HostPort>,
) -> Leaders {
    let mut leaders = Leaders::new();
    for topic in topics {
        let name = topic.name.as_deref().unwrap_or_default();
        for partition in &topic.partitions {
            if let Some(address) = partition.leader_id.and_then(|id| brokers.get(&id)) {
                let of_topic = leaders.entry(name.to_owned()).or_default();
                of_topic.insert(partition.partition_index, address.clone());
            }
        }
    }
    leaders
}

pub(super) fn metadata_request(topics: &[String]) -> MetadataRequest<'_> {
    let topics = topics.iter().map(|name| MetadataRequestTopic {
        name: Some(name.as_str().into()),
        ..MetadataRequestTopic::default()
    });
    MetadataRequest {
        topics: Some(topics.collect()),
        allow_auto_topic_creation: false,
        include_cluster_authorized_operations: false,
        include_topic_authorized_operations: true,
    }
}

fn classify(topics: &[MetadataResponseTopic<'_>], may_create: bool) -> Result<Targets, Problem> {
    let mut targets = Targets::default();
    for topic in topics {
        let name = topic.name.as_deref().unwrap_or_default();
        let problem =
            |what: &str, advice| Err(Problem::new(format!("topic {name}: {what}"), advice));
        let (code, operations) = (topic.error_code, topic.topic_authorized_operations);
        let is_reported = operations != i32::MIN;
        if code == ErrorCode::UnknownTopicOrPartition {
            if !may_create {
                return problem("does not exist", "create it, or set create.topics = true");
            }
            targets.missing.push(name.to_owned());
            continue;
        }
        if code == ErrorCode::TopicAuthorizationFailed
            || code.is_none() && is_reported && operations & WRITE_OPERATION == 0
        {
            return problem(
                "not authorized to write",
                "grant WRITE on it to the mirror's user",
            );
        }
        if !code.is_none() {
            return problem(code.name(), "check the topic on the remote cluster");
        }
        for partition in &topic.partitions {
            let Some(leader) = partition.leader_id else {
                return problem("a partition has no leader", "check the remote brokers");
            };
            targets.leaders.insert(leader);
        }
        let partition_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        (targets.partition_counts).insert(name.to_owned(), partition_count);
        targets.writable += u64::from(is_reported);
        targets.unverified += u64::from(!is_reported);
    }
    Ok(targets)
}

fn validate_creation(connection: &mut Connection, names: &[String]) -> Result<(), Problem> {
    let frame = connection.call(&rights::creation_request(names))?;
    let response: CreateTopicsResponse<'_> = frame.decode()?;
    // The running mirror may have created it in the meantime.
    let accepted = [ErrorCode::None, ErrorCode::TopicAlreadyExists];
    let mut results = response.topics.iter();
    match results.find(|topic| !accepted.contains(&topic.error_code)) {
        None => Ok(()),
        Some(topic) => {
            let (code, message) = (topic.error_code, topic.error_message.as_deref());
            let (reason, advice) = match code == ErrorCode::InvalidPartitions {
                true => (
                    message.unwrap_or_else(|| code.name()),
                    "create it on the remote cluster, or raise the limit on partitions there",
                ),
                false => (
                    code.name(),
                    "create it on the remote cluster, or grant CREATE to the mirror's user",
                ),
            };
            let cause = format!("topic {} cannot be created: {reason}", &*topic.name);
            Err(Problem::new(cause, advice))
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::api::metadata::{MetadataResponsePartition, MetadataResponseTopic};
    use kafka_lite::error_code::ErrorCode;

    use super::classify;

    const READ_AND_DESCRIBE: i32 = (1 << 3) | (1 << 8);
    const WRITE_AND_DESCRIBE: i32 = (1 << 4) | (1 << 8);

    fn topic(
        code: ErrorCode,
        operations: i32,
        leader: Option<i32>,
    ) -> MetadataResponseTopic<'static> {
        MetadataResponseTopic {
            error_code: code,
            name: Some("t".into()),
            partitions: vec![MetadataResponsePartition {
                leader_id: leader,
                ..MetadataResponsePartition::default()
            }],
            topic_authorized_operations: operations,
            ..MetadataResponseTopic::default()
        }
    }

    #[test]
    fn topics_are_writable_unverified_or_missing() {
        let topics = [
            topic(ErrorCode::None, WRITE_AND_DESCRIBE, Some(1)),
            topic(ErrorCode::None, i32::MIN, Some(2)),
            topic(ErrorCode::UnknownTopicOrPartition, i32::MIN, None),
        ];
        let targets = classify(&topics, true).unwrap();
        assert_eq!((targets.writable, targets.unverified), (1, 1));
        assert_eq!(targets.missing, ["t"]);
        assert_eq!(Vec::from_iter(targets.leaders), [1, 2]);
    }

    #[test]
    fn whatever_would_refuse_a_record_is_a_problem() {
        for (code, operations, leader, expected) in [
            (
                ErrorCode::None,
                READ_AND_DESCRIBE,
                Some(1),
                "not authorized",
            ),
            (
                ErrorCode::TopicAuthorizationFailed,
                i32::MIN,
                None,
                "not authorized",
            ),
            (ErrorCode::None, WRITE_AND_DESCRIBE, None, "no leader"),
            (
                ErrorCode::UnknownTopicOrPartition,
                i32::MIN,
                None,
                "does not exist",
            ),
        ] {
            let problem = classify(&[topic(code, operations, leader)], false).unwrap_err();
            assert!(problem.detail.contains(expected), "{problem:?}");
        }
    }
}
