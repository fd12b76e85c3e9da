//! OffsetFetch: what groups have committed.
//!
//! Source            OffsetFetch 1–10: one group up to 7, many from 8, topic ids from 10. Version 1
//!                   has no place for an error of the group: it goes to every partition
//!                   (KAFKA-19439).

use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use kafka_coordinator::group::{CommittedOffset, Coordinator, GroupError};
use kafka_lite::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;

use super::{Owner, Reply, RequestContext, gather, owner_of};
use crate::handlers::Encoded;
use crate::handlers::measured::{self, Built};

/// What one group is asked for; `None` is everything.
#[derive(Clone)]
struct Wanted {
    place: usize,
    group_id: String,
    /// Id and epoch, if a member of a consumer group asks.
    member: Option<(String, i32)>,
    topics: Option<Vec<(String, Vec<i32>)>>,
    is_stable_required: bool,
}

impl Wanted {
    /// Asks for more of the group.
    fn add(&mut self, topics: Option<Vec<(String, Vec<i32>)>>) {
        let both = self.topics.take().zip(topics);
        self.topics = both.map(|(mut known, more)| {
            known.extend(more);
            known
        });
    }
}

/// A partition and what it has committed.
type Offset = (i32, Result<Option<CommittedOffset>, GroupError>);
type Offsets = Vec<(String, Vec<Offset>)>;
type Found = (usize, Result<Offsets, GroupError>);

/// Answers OffsetFetch when the earlier requests of its connection are answered: it must see the
/// commit that was sent before it.
pub(crate) fn offset_fetch(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, build);
}

async fn build(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: OffsetFetchRequest<'_> = request.decode(shard)?;
    let version = request.version;
    let (wanted, unknown) = wanted(shard, version, &body);
    let mut results: Vec<Result<Offsets, GroupError>> = wanted
        .iter()
        .map(|_| Err(GroupError::NotCoordinator))
        .collect();
    let mut by_owner: BTreeMap<Owner, Vec<Wanted>> = BTreeMap::new();
    for one in &wanted {
        if let Ok(owner) = owner_of(shard, &one.group_id) {
            by_owner.entry(owner).or_default().push(one.clone());
        }
    }
    for (place, result) in gather(shard, by_owner, fetch_all)
        .await
        .into_iter()
        .flatten()
    {
        if let Some(slot) = results.get_mut(place) {
            *slot = result;
        }
    }
    drop_deleted_topics(shard, &wanted, &mut results).await;
    Ok(match version {
        8.. => answer_many(shard, request, &wanted, &results, unknown),
        _ => answer_one(request, &wanted, &results),
    })
}

/// Takes out the offsets of topics that no longer have their name. This node's catalog may lag
/// behind the one from which the client knows the new topic, so it catches up first.
async fn drop_deleted_topics(
    shard: &Rc<Shard>,
    wanted: &[Wanted],
    results: &mut [Result<Offsets, GroupError>],
) {
    let is_committed = |(_, offset): &Offset| matches!(offset, Ok(Some(_)));
    let mut topics = results.iter().flatten().flatten();
    if !topics.any(|(_, offsets)| offsets.iter().any(is_committed)) {
        return;
    }
    if controller::catch_up(shard).await.is_err() {
        return results.fill(Err(GroupError::CoordinatorLoadInProgress));
    }
    let catalog = shard.catalog();
    for (group, result) in wanted.iter().zip(results) {
        let Ok(topics) = result else { continue };
        for (name, offsets) in topics.iter_mut() {
            let topic_id = catalog.topic(name).map(|topic| Uuid(topic.topic_id));
            for offset in offsets.iter_mut().flat_map(|(_, offset)| offset) {
                offset.take_if(|one| !one.belongs_to(topic_id));
            }
        }
        if group.topics.is_none() {
            topics.retain_mut(|(_, offsets)| {
                offsets.retain(|(_, offset)| *offset != Ok(None));
                !offsets.is_empty()
            });
        }
    }
}

/// Topics that ids in the request do not name, by place of the group.
type UnknownIds = BTreeMap<usize, Vec<(Uuid, Vec<i32>)>>;

fn wanted(
    shard: &Rc<Shard>,
    version: i16,
    body: &OffsetFetchRequest<'_>,
) -> (Vec<Wanted>, UnknownIds) {
    let mut unknown = UnknownIds::new();
    if version < 8 {
        return (vec![only_one(body)], unknown);
    }
    let catalog = shard.catalog();
    let mut groups: Vec<Wanted> = Vec::with_capacity(body.groups.len());
    // A group that is asked for twice is answered once, with all that is wanted of it.
    let mut places = BTreeMap::new();
    for group in &body.groups {
        let name: &str = &group.group_id;
        let place = *places.entry(name).or_insert(groups.len());
        let topics = group.topics.as_ref().map(|topics| {
            let mut known = Vec::with_capacity(topics.len());
            for topic in topics {
                let indexes = topic.partition_indexes.clone();
                if version < 10 {
                    known.push((topic.name.as_ref().to_owned(), indexes));
                } else if let Some(found) = catalog.topic_by_id(&topic.topic_id.0) {
                    known.push((found.name.to_string(), indexes));
                } else {
                    let of_group = unknown.entry(place).or_default();
                    of_group.push((topic.topic_id, indexes));
                }
            }
            known
        });
        match groups.get_mut(place) {
            Some(known) => known.add(topics),
            None => groups.push(Wanted {
                place,
                group_id: name.to_owned(),
                member: member_of(group),
                topics,
                is_stable_required: body.require_stable,
            }),
        }
    }
    (groups, unknown)
}

fn member_of(group: &OffsetFetchRequestGroup<'_>) -> Option<(String, i32)> {
    let member_id = group.member_id.as_deref().unwrap_or_default();
    let epoch = group.member_epoch.unwrap_or(-1);
    (!member_id.is_empty() || epoch >= 0).then(|| (member_id.to_owned(), epoch))
}

/// The group of a request before version 8.
fn only_one(body: &OffsetFetchRequest<'_>) -> Wanted {
    let topics = body.topics.as_ref().map(|topics| {
        let topics = topics.iter();
        topics
            .map(|one| (one.name.as_ref().to_owned(), one.partition_indexes.clone()))
            .collect()
    });
    Wanted {
        place: 0,
        member: None,
        group_id: body.group_id.as_ref().to_owned(),
        topics,
        is_stable_required: body.require_stable,
    }
}

fn fetch_all(coordinator: &Coordinator, wanted: Vec<Wanted>) -> Vec<Found> {
    let fetch = |one: Wanted| {
        let topics = one.topics.as_deref();
        let check =
            |(id, epoch): &(String, i32)| coordinator.check_fetch(&one.group_id, id, *epoch);
        let found = (one.member.as_ref().map_or(Ok(()), check)).and_then(|()| {
            coordinator.fetch_offsets(&one.group_id, topics, one.is_stable_required)
        });
        let owned = found.map(|topics| {
            let topics = topics.into_iter().map(|topic| {
                let partitions = topic.partitions.into_iter();
                (
                    topic.name,
                    partitions
                        .map(|(index, offset)| (index, offset.map(Option::<&_>::cloned)))
                        .collect(),
                )
            });
            topics.collect()
        });
        (one.place, owned)
    };
    wanted.into_iter().map(fetch).collect()
}

fn answer_one(
    request: &RequestContext,
    wanted: &[Wanted],
    results: &[Result<Offsets, GroupError>],
) -> Encoded {
    let version = request.version;
    let (topics, error_code) = match results.first() {
        Some(Ok(offsets)) => (offsets.clone(), ErrorCode::None),
        Some(Err(error)) if version == 1 => (refused_offsets(wanted, *error), error.error_code()),
        Some(Err(error)) => (Vec::new(), error.error_code()),
        None => (Vec::new(), ErrorCode::None),
    };
    let topics = topics
        .iter()
        .map(|(name, partitions)| OffsetFetchResponseTopic {
            name: name.as_str().into(),
            partitions: partitions.iter().map(one_partition).collect(),
        });
    request.encode(&OffsetFetchResponse {
        topics: topics.collect(),
        error_code,
        ..OffsetFetchResponse::default()
    })
}

/// Every partition that the first group was asked for, with the error of the group.
fn refused_offsets(wanted: &[Wanted], error: GroupError) -> Offsets {
    let topics = wanted.first().and_then(|one| one.topics.as_ref());
    let topics = topics.into_iter().flatten();
    topics
        .map(|(name, indexes)| {
            let partitions = indexes.iter().map(|index| (*index, Err(error)));
            (name.clone(), partitions.collect())
        })
        .collect()
}

fn one_partition((index, offset): &Offset) -> OffsetFetchResponsePartition<'_> {
    let (committed, error_code) = parts(offset);
    OffsetFetchResponsePartition {
        partition_index: *index,
        committed_offset: committed.map(|one| one.offset),
        committed_leader_epoch: committed.and_then(|one| one.leader_epoch),
        metadata: Some(metadata_of(committed).into()),
        error_code,
    }
}

fn answer_many(
    shard: &Rc<Shard>,
    request: &RequestContext,
    wanted: &[Wanted],
    results: &[Result<Offsets, GroupError>],
    mut unknown: UnknownIds,
) -> Encoded {
    let version = request.version;
    let catalog = shard.catalog();
    let id_of = |name: &str| {
        catalog
            .topic(name)
            .map_or(Uuid::ZERO, |topic| Uuid(topic.topic_id))
    };
    let groups = wanted.iter().zip(results).map(|(one, result)| {
        let offsets = result.as_ref().map(Vec::as_slice).unwrap_or_default();
        let mut topics: Vec<OffsetFetchResponseTopics<'_>> = offsets
            .iter()
            .filter(|(name, _)| version < 10 || !id_of(name).is_zero())
            .map(|(name, partitions)| OffsetFetchResponseTopics {
                name: name.as_str().into(),
                topic_id: id_of(name),
                partitions: partitions.iter().map(many_partition).collect(),
            })
            .collect();
        for (topic_id, indexes) in unknown.remove(&one.place).unwrap_or_default() {
            topics.push(unknown_topic(topic_id, &indexes));
        }
        OffsetFetchResponseGroup {
            group_id: one.group_id.as_str().into(),
            topics,
            error_code: result
                .as_ref()
                .err()
                .map_or(ErrorCode::None, |e| e.error_code()),
        }
    });
    request.encode(&OffsetFetchResponse {
        groups: groups.collect(),
        ..OffsetFetchResponse::default()
    })
}

fn many_partition((index, offset): &Offset) -> OffsetFetchResponsePartitions<'_> {
    let (committed, error_code) = parts(offset);
    OffsetFetchResponsePartitions {
        partition_index: *index,
        committed_offset: committed.map(|one| one.offset),
        committed_leader_epoch: committed.and_then(|one| one.leader_epoch),
        metadata: Some(metadata_of(committed).into()),
        error_code,
    }
}

/// The offset of a partition, if it has one, and its error code.
fn parts(
    offset: &Result<Option<CommittedOffset>, GroupError>,
) -> (Option<&CommittedOffset>, ErrorCode) {
    match offset {
        Ok(committed) => (committed.as_ref(), ErrorCode::None),
        Err(error) => (None, error.error_code()),
    }
}

/// What the consumer wrote beside its offset; empty where there is none.
fn metadata_of(offset: Option<&CommittedOffset>) -> &str {
    offset.map_or("", |one| one.metadata.as_ref())
}

fn unknown_topic(topic_id: Uuid, indexes: &[i32]) -> OffsetFetchResponseTopics<'static> {
    OffsetFetchResponseTopics {
        topic_id,
        partitions: indexes
            .iter()
            .map(|index| OffsetFetchResponsePartitions {
                partition_index: *index,
                metadata: Some("".into()),
                error_code: ErrorCode::UnknownTopicId,
                ..OffsetFetchResponsePartitions::default()
            })
            .collect(),
        ..OffsetFetchResponseTopics::default()
    }
}
