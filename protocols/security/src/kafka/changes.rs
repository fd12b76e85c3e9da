//! The administrative changes that a Kafka request asks for, and what became of them.
//!
//! Invariants        1. a change whose response was never built is reported as [`UNKNOWN`].
//!                   2. no description holds a salt, a salted password or a secret config value.

use std::collections::BTreeMap;
use std::fmt::Display;

use kafka_lite::api::alter_user_scram_credentials::AlterUserScramCredentialsRequest;
use kafka_lite::api::{ApiKey, Request, Response};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;

use super::management::{acls, quotas};
use crate::audit::{setting, shorten};
use crate::user::{DISCONNECT_CODE, Hash, IMPORTED_CODE};

/// The result of a change whose client left before the response. It may have been made.
pub const UNKNOWN: &str = "UNKNOWN";

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What is changed, for example `Topic:orders`.
    pub resource: String,
    /// How.
    pub detail: String,
    /// The name of Kafka's error code, `NONE` after success, or [`UNKNOWN`].
    pub result: &'static str,
}

fn change(kind: &str, name: impl Display, detail: impl Display) -> Change {
    Change {
        resource: shorten(&format!("{kind}:{name}")),
        detail: shorten(&detail.to_string()),
        result: UNKNOWN,
    }
}

fn join(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

const fn config_kind(resource_type: i8) -> &'static str {
    match resource_type {
        2 => "Topic",
        32 => "Group",
        _ => "Broker",
    }
}

/// Whether an API exists to make administrative changes.
#[must_use]
pub const fn is_administrative(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::CreateTopics
            | ApiKey::CreatePartitions
            | ApiKey::DeleteTopics
            | ApiKey::DeleteRecords
            | ApiKey::AlterConfigs
            | ApiKey::IncrementalAlterConfigs
            | ApiKey::DeleteGroups
            | ApiKey::OffsetDelete
            | ApiKey::ElectLeaders
            | ApiKey::WriteTxnMarkers
            | ApiKey::AlterPartitionReassignments
            | ApiKey::CreateAcls
            | ApiKey::DeleteAcls
            | ApiKey::AlterUserScramCredentials
            | ApiKey::AlterClientQuotas
    )
}

/// What a request would change. `creates_topics` is `auto.create.topics.enable`.
#[must_use]
pub fn requested(
    request: &Request<'_>,
    catalog: &CatalogSnapshot,
    creates_topics: bool,
) -> Vec<Change> {
    let mut all = of_topics(request, catalog, creates_topics);
    all.extend(of_others(request));
    all
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "`of_others` names every API"
)]
fn of_topics(
    request: &Request<'_>,
    catalog: &CatalogSnapshot,
    creates_topics: bool,
) -> Vec<Change> {
    match request {
        Request::Metadata(body) if creates_topics && body.allow_auto_topic_creation => {
            let by_name = body
                .topics
                .iter()
                .flatten()
                .filter(|one| one.topic_id.is_zero());
            let names = by_name.filter_map(|one| one.name.as_deref());
            let new = names.filter(|name| catalog.topic(name).is_none());
            new.map(|name| change("Topic", name, "created automatically"))
                .collect()
        }
        Request::CreateTopics(body) if !body.validate_only => each(&body.topics, |topic| {
            let count = topic
                .num_partitions
                .map(|count| format!("partitions={count}"));
            let configs = topic
                .configs
                .iter()
                .map(|one| setting(&one.name, one.value.as_deref()));
            change("Topic", &topic.name, join(count.into_iter().chain(configs)))
        }),
        Request::CreatePartitions(body) if !body.validate_only => each(&body.topics, |topic| {
            change("Topic", &topic.name, format!("partitions={}", topic.count))
        }),
        Request::DeleteTopics(body) => {
            let name_of = |id: Uuid| catalog.topic_by_id(&id.0).map(|topic| &*topic.name);
            let named = body.topics.iter();
            let named = named.filter_map(|one| name_of(one.topic_id).or(one.name.as_deref()));
            let names = named.chain(body.topic_names.iter().map(|name| &**name));
            names.map(|name| change("Topic", name, "")).collect()
        }
        Request::DeleteRecords(body) => each(&body.topics, |topic| {
            let partitions = topic.partitions.iter();
            let ends =
                partitions.map(|one| format!("{} before {}", one.partition_index, one.offset));
            change("Topic", &topic.name, join(ends))
        }),
        Request::AlterConfigs(body) if !body.validate_only => each(&body.resources, |resource| {
            let configs = resource.configs.iter();
            let configs = configs.map(|one| setting(&one.name, one.value.as_deref()));
            change(
                config_kind(resource.resource_type),
                &resource.resource_name,
                join(configs),
            )
        }),
        Request::IncrementalAlterConfigs(body) if !body.validate_only => {
            each(&body.resources, |resource| {
                let configs = resource
                    .configs
                    .iter()
                    .map(|one| match one.config_operation {
                        1 => setting(&one.name, None),
                        2 => setting(&format!("{}+", one.name), one.value.as_deref()),
                        3 => setting(&format!("{}-", one.name), one.value.as_deref()),
                        _ => setting(&one.name, one.value.as_deref()),
                    });
                change(
                    config_kind(resource.resource_type),
                    &resource.resource_name,
                    join(configs),
                )
            })
        }
        _ => Vec::new(),
    }
}

#[expect(clippy::too_many_lines, reason = "it names every API")]
fn of_others(request: &Request<'_>) -> Vec<Change> {
    match request {
        Request::DeleteGroups(body) => each(&body.groups_names, |name| change("Group", name, "")),
        Request::OffsetDelete(body) => {
            let topics = body.topics.iter().map(|topic| topic.name.to_string());
            vec![change("Group", &body.group_id, join(topics))]
        }
        Request::ElectLeaders(body) => {
            let topics = body.topic_partitions.iter().flatten();
            vec![change("Cluster", "leaders", join(topics.map(|one| one.topic.to_string())))]
        }
        Request::AlterPartitionReassignments(body) => {
            let topics = body.topics.iter().map(|topic| topic.name.to_string());
            vec![change("Cluster", "replicas", join(topics))]
        }
        Request::WriteTxnMarkers(body) => each(&body.markers, |marker| {
            let topics = marker.topics.iter().map(|topic| topic.name.to_string());
            change("Producer", marker.producer_id, format!("abort in {}", join(topics)))
        }),
        Request::CreateAcls(body) => {
            each(&body.creations, |one| change("Acl", acls::creation(one), ""))
        }
        Request::DeleteAcls(body) => {
            each(&body.filters, |one| change("Acl", acls::deletion(one), "filter"))
        }
        Request::AlterUserScramCredentials(body) => of_credentials(body),
        Request::AlterClientQuotas(body) if !body.validate_only => each(&body.entries, |entry| {
            let values = entry.ops.iter().map(|one| {
                setting(&one.key, (!one.remove).then(|| one.value.get().to_string()).as_deref())
            });
            change("Quota", quotas::describe_entity(&entry.entity), join(values))
        }),
        // Described by `of_topics`.
        Request::Metadata(_)
        | Request::CreateTopics(_)
        | Request::CreatePartitions(_)
        | Request::DeleteTopics(_)
        | Request::DeleteRecords(_)
        | Request::AlterConfigs(_)
        | Request::IncrementalAlterConfigs(_)
        // No administrative change.
        | Request::AlterClientQuotas(_)
        | Request::Produce(_)
        | Request::Fetch(_)
        | Request::ListOffsets(_)
        | Request::OffsetCommit(_)
        | Request::TxnOffsetCommit(_)
        | Request::OffsetFetch(_)
        | Request::FindCoordinator(_)
        | Request::JoinGroup(_)
        | Request::Heartbeat(_)
        | Request::LeaveGroup(_)
        | Request::SyncGroup(_)
        | Request::DescribeGroups(_)
        | Request::ConsumerGroupDescribe(_)
        | Request::ListGroups(_)
        | Request::SaslHandshake(_)
        | Request::ApiVersions(_)
        | Request::InitProducerId(_)
        | Request::AddPartitionsToTxn(_)
        | Request::AddOffsetsToTxn(_)
        | Request::EndTxn(_)
        | Request::OffsetForLeaderEpoch(_)
        | Request::DescribeAcls(_)
        | Request::DescribeConfigs(_)
        | Request::AlterReplicaLogDirs(_)
        | Request::DescribeLogDirs(_)
        | Request::DescribeQuorum(_)
        | Request::SaslAuthenticate(_)
        | Request::ListPartitionReassignments(_)
        | Request::DescribeClientQuotas(_)
        | Request::DescribeUserScramCredentials(_)
        | Request::DescribeCluster(_)
        | Request::DescribeProducers(_)
        | Request::DescribeTransactions(_)
        | Request::ListTransactions(_)
        | Request::ConsumerGroupHeartbeat(_)
        | Request::ListConfigResources(_)
        | Request::DescribeTopicPartitions(_) => Vec::new(),
    }
}

fn of_credentials(body: &AlterUserScramCredentialsRequest<'_>) -> Vec<Change> {
    let name = |code| match code {
        IMPORTED_CODE => "imported hash",
        DISCONNECT_CODE => "connections and sessions",
        _ => Hash::from_code(code).map_or("unknown", Hash::mechanism),
    };
    let deleted = body
        .deletions
        .iter()
        .map(|one| (&one.name, "delete", one.mechanism));
    let set = body
        .upsertions
        .iter()
        .map(|one| (&one.name, "set", one.mechanism));
    let all = deleted.chain(set);
    all.map(|(user, verb, code)| change("User", user, format!("{verb} {}", name(code))))
        .collect()
}

fn each<T, R>(items: &[T], describe: impl FnMut(&T) -> R) -> Vec<R> {
    items.iter().map(describe).collect()
}

/// Fills in the results from the response, and adds the ACLs that a filter has deleted.
#[expect(clippy::wildcard_enum_match_arm, reason = "other APIs change nothing")]
pub fn settle(changes: &mut Vec<Change>, response: &Response<'_>) {
    let named = |kind: &str, name: &str, code| (change(kind, name, "").resource, code);
    let results: Vec<(String, ErrorCode)> = match response {
        Response::Metadata(body) => each(&body.topics, |one| {
            named(
                "Topic",
                one.name.as_deref().unwrap_or_default(),
                one.error_code,
            )
        }),
        Response::CreateTopics(body) => each(&body.topics, |one| {
            named("Topic", &one.name, one.error_code)
        }),
        Response::CreatePartitions(body) => each(&body.results, |one| {
            named("Topic", &one.name, one.error_code)
        }),
        Response::DeleteTopics(body) => each(&body.responses, |one| {
            named(
                "Topic",
                one.name.as_deref().unwrap_or_default(),
                one.error_code,
            )
        }),
        Response::DeleteRecords(body) => each(&body.topics, |topic| {
            named(
                "Topic",
                &topic.name,
                best(topic.partitions.iter().map(|one| one.error_code)),
            )
        }),
        Response::AlterConfigs(body) => each(&body.responses, |one| {
            named(
                config_kind(one.resource_type),
                &one.resource_name,
                one.error_code,
            )
        }),
        Response::IncrementalAlterConfigs(body) => each(&body.responses, |one| {
            named(
                config_kind(one.resource_type),
                &one.resource_name,
                one.error_code,
            )
        }),
        Response::DeleteGroups(body) => each(&body.results, |one| {
            named("Group", &one.group_id, one.error_code)
        }),
        Response::AlterUserScramCredentials(body) => each(&body.results, |one| {
            named("User", &one.user, one.error_code)
        }),
        Response::WriteTxnMarkers(body) => each(&body.markers, |marker| {
            let partitions = marker.topics.iter().flat_map(|topic| &topic.partitions);
            let code = best(partitions.map(|one| one.error_code));
            named("Producer", &marker.producer_id.to_string(), code)
        }),
        _ => return settle_in_order(changes, response),
    };
    let results: BTreeMap<String, ErrorCode> = results.into_iter().collect_by_insert();
    for change in changes {
        change.result = results
            .get(&change.resource)
            .map_or(UNKNOWN, |code| code.name());
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other APIs change nothing")]
fn settle_in_order(changes: &mut Vec<Change>, response: &Response<'_>) {
    let codes = match response {
        Response::OffsetDelete(body) => vec![body.error_code],
        Response::ElectLeaders(body) => vec![body.error_code],
        Response::AlterPartitionReassignments(body) if body.error_code.is_none() => {
            let partitions = body.responses.iter().flat_map(|topic| &topic.partitions);
            vec![best(partitions.map(|one| one.error_code))]
        }
        Response::AlterPartitionReassignments(body) => vec![body.error_code],
        Response::CreateAcls(body) => each(&body.results, |one| one.error_code),
        Response::AlterClientQuotas(body) => each(&body.entries, |one| one.error_code),
        Response::DeleteAcls(body) => {
            let deleted = body
                .filter_results
                .iter()
                .flat_map(|one| &one.matching_acls);
            changes.extend(
                deleted
                    .clone()
                    .map(|one| change("Acl", acls::deleted(one), "")),
            );
            let filters = body.filter_results.iter().map(|one| one.error_code);
            filters.chain(deleted.map(|one| one.error_code)).collect()
        }
        _ => Vec::new(),
    };
    for (change, code) in changes.iter_mut().zip(codes) {
        change.result = code.name();
    }
}

/// Success if any part succeeded, because then something has changed.
fn best(codes: impl Iterator<Item = ErrorCode>) -> ErrorCode {
    codes.min_by_key(|code| !code.is_none()).unwrap_or_default()
}
