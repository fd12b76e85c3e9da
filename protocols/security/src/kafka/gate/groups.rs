//! The APIs that name consumer groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_lite::api::Response;
use kafka_lite::api::delete_groups::{DeletableGroupResult, DeleteGroupsRequest};
use kafka_lite::api::describe_groups::DescribeGroupsRequest;
use kafka_lite::api::find_coordinator::FindCoordinatorRequest;
use kafka_lite::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use kafka_lite::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_lite::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_lite::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;

use super::{GROUP_DENIED, Gate, TOPIC_DENIED, Verdict, owned};
use crate::access::Resource;
use crate::acl::Operation::{Delete, Describe, Read, Write};
use crate::acl::ResourceType;

/// The key types of FindCoordinator. The handler refuses all others.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

/// The method for an API that only a member calls, and whose response has one error code.
macro_rules! member_apis {
    ($($module:ident $key:ident $response:ident;)*) => {$(
        pub(super) fn $module(&mut self, group_id: &str) -> Verdict {
            self.require(Read, Resource::group(group_id), || {
                Response::$key(with!($module::$response { error_code: GROUP_DENIED }))
            })
        }
    )*};
}

impl Gate<'_> {
    member_apis! {
        join_group JoinGroup JoinGroupResponse;
        sync_group SyncGroup SyncGroupResponse;
        heartbeat Heartbeat HeartbeatResponse;
        leave_group LeaveGroup LeaveGroupResponse;
    }

    pub(super) fn find_coordinator(&mut self, body: &mut FindCoordinatorRequest<'_>) -> Verdict {
        let (kind, error_code) = match body.key_type {
            GROUP_KEY => (ResourceType::Group, GROUP_DENIED),
            TRANSACTION_KEY => (ResourceType::TransactionalId, super::TRANSACTION_DENIED),
            _ => return Verdict::Pass,
        };
        if self.version < 4 {
            return self.require(Describe, Resource::new(kind, &body.key), || {
                Response::FindCoordinator(with!(find_coordinator::FindCoordinatorResponse {
                    error_code,
                    node_id: -1,
                    port: -1,
                }))
            });
        }
        let denied = self.remove(&mut body.coordinator_keys, |gate, key| {
            gate.denies(Describe, Resource::new(kind, key)).then(|| {
                with!(find_coordinator::Coordinator {
                    key: owned(key),
                    error_code,
                    node_id: -1,
                    port: -1,
                })
            })
        });
        append!(FindCoordinator.coordinators, denied)
    }

    pub(super) fn offset_commit(&mut self, body: &mut OffsetCommitRequest<'_>) -> Verdict {
        if self.denies(Read, Resource::group(&body.group_id)) {
            let topics = body
                .topics
                .iter()
                .map(|topic| refused_commit(topic, GROUP_DENIED));
            return Verdict::Refuse(Response::OffsetCommit(with!(
                offset_commit::OffsetCommitResponse {
                    topics: topics.collect()
                }
            )));
        }
        let denied = self.remove(&mut body.topics, |gate, topic| {
            let name = name_of(gate.catalog, &topic.name, topic.topic_id)?;
            gate.denies(Read, Resource::topic(name))
                .then(|| refused_commit(topic, TOPIC_DENIED))
        });
        append!(OffsetCommit.topics, denied)
    }

    pub(super) fn txn_offset_commit(&mut self, body: &mut TxnOffsetCommitRequest<'_>) -> Verdict {
        let id = Resource::new(ResourceType::TransactionalId, &body.transactional_id);
        let refusal = match self.denies(Write, id) {
            true => Some(ErrorCode::TransactionalIdAuthorizationFailed),
            false => (self.denies(Read, Resource::group(&body.group_id))).then_some(GROUP_DENIED),
        };
        if let Some(error_code) = refusal {
            let topics = (body.topics.iter()).map(|topic| refused_txn_commit(topic, error_code));
            return Verdict::Refuse(Response::TxnOffsetCommit(with!(
                txn_offset_commit::TxnOffsetCommitResponse {
                    topics: topics.collect()
                }
            )));
        }
        let denied = self.remove(&mut body.topics, |gate, topic| {
            gate.denies(Read, Resource::topic(&topic.name))
                .then(|| refused_txn_commit(topic, TOPIC_DENIED))
        });
        append!(TxnOffsetCommit.topics, denied)
    }

    pub(super) fn offset_fetch(&mut self, body: &mut OffsetFetchRequest<'_>) -> Verdict {
        if self.version < 8 {
            return self.offset_fetch_of_one_group(body);
        }
        let denied_groups = self.remove(&mut body.groups, |gate, group| {
            gate.denies(Describe, Resource::group(&group.group_id))
                .then(|| {
                    with!(offset_fetch::OffsetFetchResponseGroup {
                        group_id: owned(&group.group_id),
                        error_code: GROUP_DENIED,
                    })
                })
        });
        let mut denied_topics: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for group in &mut body.groups {
            let Some(topics) = &mut group.topics else {
                continue;
            };
            let denied = self.remove(topics, |gate, topic| {
                let name = name_of(gate.catalog, &topic.name, topic.topic_id)?;
                gate.denies(Describe, Resource::topic(name))
                    .then(|| refused_offsets(topic))
            });
            denied_topics
                .entry(group.group_id.to_string())
                .or_default()
                .extend(denied);
        }
        let (access, catalog) = (self.access.clone(), Arc::clone(self.catalog));
        amend!(OffsetFetch, |response| {
            for group in &mut response.groups {
                group.topics.retain(
                    |topic| match name_of(&catalog, &topic.name, topic.topic_id) {
                        Some(name) => access.allows(Describe, Resource::topic(name)),
                        None => topic.partitions.iter().all(|one| !one.error_code.is_none()),
                    },
                );
                let denied: Vec<OffsetFetchResponseTopics<'_>> =
                    denied_topics.remove(&*group.group_id).unwrap_or_default();
                group.topics.extend(denied);
            }
            response.groups.extend(denied_groups);
        })
    }

    fn offset_fetch_of_one_group(&mut self, body: &mut OffsetFetchRequest<'_>) -> Verdict {
        if self.denies(Describe, Resource::group(&body.group_id)) {
            // Version 1 has no error code for the group.
            let topics = body.topics.iter().flatten().filter(|_| self.version == 1);
            return Verdict::Refuse(Response::OffsetFetch(with!(
                offset_fetch::OffsetFetchResponse {
                    topics: topics
                        .map(|one| refused_old_offsets(one, GROUP_DENIED))
                        .collect(),
                    error_code: GROUP_DENIED,
                }
            )));
        }
        let mut denied = Vec::new();
        if let Some(topics) = &mut body.topics {
            denied = self.remove(topics, |gate, topic| {
                let is_denied = gate.denies(Describe, Resource::topic(&topic.name));
                is_denied.then(|| refused_old_offsets(topic, TOPIC_DENIED))
            });
        }
        let access = self.access.clone();
        amend!(OffsetFetch, |response| {
            response
                .topics
                .retain(|topic| access.allows(Describe, Resource::topic(&topic.name)));
            response.topics.extend(denied);
        })
    }

    pub(super) fn offset_delete(&mut self, body: &mut OffsetDeleteRequest<'_>) -> Verdict {
        if self.denies(Delete, Resource::group(&body.group_id)) {
            return Verdict::Refuse(Response::OffsetDelete(with!(
                offset_delete::OffsetDeleteResponse {
                    error_code: GROUP_DENIED
                }
            )));
        }
        let denied = self.remove(&mut body.topics, |gate, topic| {
            let partitions = topic
                .partitions
                .iter()
                .map(|one| OffsetDeleteResponsePartition {
                    partition_index: one.partition_index,
                    error_code: TOPIC_DENIED,
                });
            gate.denies(Read, Resource::topic(&topic.name))
                .then(|| OffsetDeleteResponseTopic {
                    name: owned(&topic.name),
                    partitions: partitions.collect(),
                })
        });
        append!(OffsetDelete.topics, denied)
    }

    pub(super) fn describe_groups(&mut self, body: &mut DescribeGroupsRequest<'_>) -> Verdict {
        let denied = self.remove(&mut body.groups, |gate, name| {
            gate.denies(Describe, Resource::group(name)).then(|| {
                with!(describe_groups::DescribedGroup {
                    group_id: owned(name),
                    error_code: GROUP_DENIED,
                })
            })
        });
        let access = self.access.clone();
        amend!(DescribeGroups, |response| {
            for group in &mut response.groups {
                let resource = Resource::group(&group.group_id);
                group.authorized_operations =
                    access.restrict(group.authorized_operations, resource);
            }
            response.groups.extend(denied);
        })
    }

    pub(super) fn list_groups(&self) -> Verdict {
        if self.access.allows(Describe, Resource::CLUSTER) {
            return Verdict::Pass;
        }
        let access = self.access.clone();
        amend!(ListGroups, |response| {
            response
                .groups
                .retain(|one| access.allows(Describe, Resource::group(&one.group_id)));
        })
    }

    pub(super) fn delete_groups(&mut self, body: &mut DeleteGroupsRequest<'_>) -> Verdict {
        let denied = self.remove(&mut body.groups_names, |gate, name| {
            gate.denies(Delete, Resource::group(name))
                .then(|| DeletableGroupResult {
                    group_id: owned(name),
                    error_code: GROUP_DENIED,
                })
        });
        append!(DeleteGroups.results, denied)
    }
}

/// The name of a topic that a message gives by name or by id; `None` for an unknown id.
fn name_of<'a>(catalog: &'a CatalogSnapshot, name: &'a str, topic_id: Uuid) -> Option<&'a str> {
    match topic_id.is_zero() {
        true => Some(name),
        false => catalog.topic_by_id(&topic_id.0).map(|topic| &*topic.name),
    }
}

fn refused_commit(
    topic: &OffsetCommitRequestTopic<'_>,
    error_code: ErrorCode,
) -> OffsetCommitResponseTopic<'static> {
    let partitions = topic
        .partitions
        .iter()
        .map(|one| OffsetCommitResponsePartition {
            partition_index: one.partition_index,
            error_code,
        });
    OffsetCommitResponseTopic {
        name: owned(&topic.name),
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
    }
}

fn refused_txn_commit(
    topic: &TxnOffsetCommitRequestTopic<'_>,
    error_code: ErrorCode,
) -> TxnOffsetCommitResponseTopic<'static> {
    let partitions = (topic.partitions.iter()).map(|one| TxnOffsetCommitResponsePartition {
        partition_index: one.partition_index,
        error_code,
    });
    TxnOffsetCommitResponseTopic {
        name: owned(&topic.name),
        partitions: partitions.collect(),
    }
}

fn refused_offsets(topic: &OffsetFetchRequestTopics<'_>) -> OffsetFetchResponseTopics<'static> {
    let partitions = topic.partition_indexes.iter().map(|index| {
        with!(offset_fetch::OffsetFetchResponsePartitions {
            partition_index: *index,
            metadata: Some("".into()),
            error_code: TOPIC_DENIED,
        })
    });
    OffsetFetchResponseTopics {
        name: owned(&topic.name),
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
    }
}

fn refused_old_offsets(
    topic: &OffsetFetchRequestTopic<'_>,
    error_code: ErrorCode,
) -> OffsetFetchResponseTopic<'static> {
    let partitions = topic.partition_indexes.iter().map(|index| {
        with!(offset_fetch::OffsetFetchResponsePartition {
            partition_index: *index,
            metadata: Some("".into()),
            error_code,
        })
    });
    OffsetFetchResponseTopic {
        name: owned(&topic.name),
        partitions: partitions.collect(),
    }
}
