//! OffsetCommit, OffsetDelete, DeleteGroups.
//!
//! Source            OffsetCommit 2–10 (topic ids from 10), OffsetDelete 0, DeleteGroups 0–2.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use daemon_node::cadence::may_have_budget;
use daemon_node::shard::Shard;
use daemon_runtime::promise::Promise;
use health::writers::{WriterKind, WriterName};
use kafka_coordinator::group::{self, CommitPartition, CommitTopic, GroupError, OffsetsReply};
use kafka_lite::api::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use kafka_lite::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_lite::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;
use storage_journal::flush::Urgency;

use super::{Owner, Reply, RequestContext, code_of, owner_of, submit, without_owner};
use crate::group_service::coordinator;
use crate::limits::COMMITTED_OFFSETS_MAX;

/// The answer to one topic of a commit, in the order of the request; codes are filled in later.
struct CommitAnswer {
    name: String,
    topic_id: Uuid,
    partitions: Vec<(i32, ErrorCode)>,
}

/// Answers OffsetCommit when the offsets are on stable storage, unless commits are early.
pub(crate) fn offset_commit(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: OffsetCommitRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let (answers, topics) = split_known(shard, request.version, &body);
    let commit = group::OffsetCommitRequest {
        api_version: request.version,
        group_id: body.group_id.as_ref().to_owned(),
        generation_id: body.generation_id_or_member_epoch,
        member_id: body.member_id.as_ref().to_owned(),
        group_instance_id: body.group_instance_id.as_deref().map(str::to_owned),
        retention_time_ms: body.retention_time_ms,
        topics,
    };
    let own = Rc::clone(shard);
    let urgency = begin_write(shard, request, &commit);
    super::submit_with_shard(
        shard,
        &body.group_id,
        reply,
        move |there, core, now, token| {
            coordinator(there).set_urgency(urgency);
            core.handle_offset_commit(now, token, &commit);
        },
        |reply| {
            if let group::Reply::OffsetCommit(offsets) = reply {
                Some(offsets)
            } else {
                None
            }
        },
        move |reply, result| {
            reply.connection().cadence.end(&own, 1);
            answer_commit(reply, answers, result);
        },
    );
}

/// How long the commit may wait for a flush. It counts as the records that it covers: a consumer
/// that commits after each poll gains nothing from a sooner flush.
fn begin_write(
    shard: &Shard,
    request: &RequestContext,
    commit: &group::OffsetCommitRequest,
) -> Urgency {
    if shard.config().offsets_commit_early || !may_have_budget(shard) {
        return Urgency::Steady;
    }
    let connection = &request.connection;
    let mut offsets = connection.committed_offsets.borrow_mut();
    let mut records = 0_u32;
    for topic in &commit.topics {
        for partition in &topic.partitions {
            if offsets.len() == COMMITTED_OFFSETS_MAX {
                offsets.pop_last();
            }
            let earlier = offsets.insert((topic.topic_id, partition.partition), partition.offset);
            let advance = earlier.map_or(0, |offset| partition.offset.saturating_sub(offset));
            records = records.saturating_add(u16::try_from(advance).unwrap_or(0).into());
        }
    }
    let name = || WriterName(WriterKind::Group, commit.group_id.as_str().into());
    connection
        .cadence
        .begin(shard, connection.peer().ip(), records, &name)
}

/// Takes partitions that do not exist out of the commit; their answers are known at once.
fn split_known(
    shard: &Rc<Shard>,
    version: i16,
    body: &OffsetCommitRequest<'_>,
) -> (Vec<CommitAnswer>, Vec<CommitTopic>) {
    let catalog = shard.catalog();
    let mut answers = Vec::with_capacity(body.topics.len());
    let mut topics = Vec::with_capacity(body.topics.len());
    for wanted in &body.topics {
        let topic = match version {
            10.. => catalog.topic_by_id(&wanted.topic_id.0),
            _ => catalog.topic(&wanted.name),
        };
        let missing = match version {
            10.. if topic.is_none() => ErrorCode::UnknownTopicId,
            _ => ErrorCode::UnknownTopicOrPartition,
        };
        let name = topic.map_or_else(
            || wanted.name.as_ref().to_owned(),
            |one| one.name.to_string(),
        );
        let mut known = Vec::new();
        let mut partitions = Vec::with_capacity(wanted.partitions.len());
        for one in &wanted.partitions {
            let index = one.partition_index;
            let exists = topic.is_some_and(|topic| topic.partition(index).is_some());
            partitions.push((index, if exists { ErrorCode::None } else { missing }));
            known.extend(exists.then(|| commit_of(one)));
        }
        if let Some(topic) = topic.filter(|_| !known.is_empty()) {
            topics.push(CommitTopic {
                name: name.clone(),
                topic_id: Uuid(topic.topic_id),
                partitions: known,
            });
        }
        answers.push(CommitAnswer {
            name,
            topic_id: wanted.topic_id,
            partitions,
        });
    }
    (answers, topics)
}

fn commit_of(one: &OffsetCommitRequestPartition<'_>) -> CommitPartition {
    let metadata = one.committed_metadata.as_deref();
    CommitPartition {
        partition: one.partition_index,
        offset: one.committed_offset,
        leader_epoch: one.committed_leader_epoch,
        metadata: metadata.unwrap_or_default().to_owned(),
    }
}

fn answer_commit(
    reply: Reply,
    answers: Vec<CommitAnswer>,
    result: Result<OffsetsReply, GroupError>,
) {
    let whole = match &result {
        Ok(offsets) => code_of(offsets.error),
        Err(error) => error.error_code(),
    };
    let codes = codes_by_partition(result);
    let topics = answers.iter().map(|answer| OffsetCommitResponseTopic {
        name: answer.name.as_str().into(),
        topic_id: answer.topic_id,
        partitions: answer
            .partitions
            .iter()
            .map(|(index, code)| OffsetCommitResponsePartition {
                partition_index: *index,
                error_code: if code.is_none() {
                    codes
                        .get(&(answer.name.clone(), *index))
                        .copied()
                        .unwrap_or(whole)
                } else {
                    *code
                },
            })
            .collect(),
    });
    reply.send(&OffsetCommitResponse {
        topics: topics.collect(),
        ..OffsetCommitResponse::default()
    });
}

/// Answers OffsetDelete.
pub(crate) fn offset_delete(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: OffsetDeleteRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let catalog = shard.catalog();
    let mut wanted: Vec<(String, Vec<i32>)> = Vec::with_capacity(body.topics.len());
    let mut known = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let name = topic.name.as_ref().to_owned();
        let indexes = topic.partitions.iter().map(|one| one.partition_index);
        let there = catalog.topic(&name);
        let exists = |index: &i32| there.is_some_and(|topic| topic.partition(*index).is_some());
        known.push((name.clone(), indexes.clone().filter(exists).collect()));
        wanted.push((name, indexes.collect()));
    }
    let delete = group::OffsetDeleteRequest {
        group_id: body.group_id.as_ref().to_owned(),
        topics: known,
    };
    submit(
        shard,
        &body.group_id,
        reply,
        move |coordinator, now, token| coordinator.handle_offset_delete(now, token, &delete),
        |reply| {
            if let group::Reply::OffsetDelete(offsets) = reply {
                Some(offsets)
            } else {
                None
            }
        },
        move |reply, result| answer_delete(reply, &wanted, result),
    );
}

fn answer_delete(
    reply: Reply,
    wanted: &[(String, Vec<i32>)],
    result: Result<OffsetsReply, GroupError>,
) {
    let error_code = match &result {
        Ok(offsets) => code_of(offsets.error),
        Err(error) => error.error_code(),
    };
    let codes = codes_by_partition(result);
    let topics = wanted.iter().map(|(name, indexes)| {
        let partitions = indexes.iter().map(|index| OffsetDeleteResponsePartition {
            partition_index: *index,
            // What the coordinator was not asked for does not exist.
            error_code: codes
                .get(&(name.clone(), *index))
                .copied()
                .unwrap_or(ErrorCode::UnknownTopicOrPartition),
        });
        OffsetDeleteResponseTopic {
            name: name.as_str().into(),
            partitions: partitions.collect(),
        }
    });
    let topics = if error_code.is_none() {
        topics.collect()
    } else {
        Vec::new()
    };
    reply.send(&OffsetDeleteResponse {
        error_code,
        topics,
        ..OffsetDeleteResponse::default()
    });
}

pub(super) fn codes_by_partition(
    result: Result<OffsetsReply, GroupError>,
) -> BTreeMap<(String, i32), ErrorCode> {
    let mut codes = BTreeMap::new();
    for (name, partitions) in result.map(|offsets| offsets.topics).unwrap_or_default() {
        for (index, error) in partitions {
            codes.insert((name.clone(), index), code_of(error));
        }
    }
    codes
}

/// Answers DeleteGroups, one result per group in the order of the request.
pub(crate) fn delete_groups(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: DeleteGroupsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    // A name that comes twice is one group, as with Kafka: the second time it would be unknown.
    let names: BTreeSet<String> = body
        .groups_names
        .iter()
        .map(|name| name.as_ref().into())
        .collect_by_insert();
    let mut by_owner: BTreeMap<Owner, Vec<String>> = BTreeMap::new();
    for name in &names {
        if let Ok(owner) = owner_of(shard, name) {
            by_owner.entry(owner).or_default().push(name.clone());
        }
    }
    let calls: Vec<_> = by_owner
        .into_iter()
        .map(|(owner, group_ids)| delete_at(shard, owner, group_ids))
        .collect();
    let unowned = without_owner(shard).error_code();
    request.connection.spawn(async move {
        let mut codes: BTreeMap<String, ErrorCode> = BTreeMap::new();
        for call in calls {
            if let Ok(group::Reply::DeleteGroups(results)) = call.await {
                codes.extend(
                    results
                        .into_iter()
                        .map(|(name, error)| (name, code_of(error))),
                );
            }
        }
        let results = names.iter().map(|name| DeletableGroupResult {
            group_id: name.as_str().into(),
            error_code: codes.get(name).copied().unwrap_or(unowned),
        });
        reply.send(&DeleteGroupsResponse {
            results: results.collect(),
            ..DeleteGroupsResponse::default()
        });
    });
}

/// Deletes groups on the shard that serves them.
fn delete_at(
    shard: &Rc<Shard>,
    (owner, partition): Owner,
    group_ids: Vec<String>,
) -> Promise<Result<group::Reply, GroupError>> {
    shard.call_with(owner, move |remote, answered| {
        let home = Rc::clone(remote);
        coordinator(remote).submit(
            partition,
            |core, now, token| core.handle_delete_groups(now, token, &group_ids),
            move |reply| answered.send(&home, reply),
        );
    })
}
