//! The requests about a consumer group. Each fills the fields of all its versions.

use std::collections::BTreeMap;

use kafka_lite::api::ResponseMessage;
use kafka_lite::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_lite::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use kafka_lite::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use mirror_downlink::repeats::Position;
use mirror_policy::brokers::Address;

use super::PartitionKey;
use crate::purpose::Answer;

/// A committed offset. Depending on the version, its topic has either a name or an id.
#[derive(Debug)]
pub(super) struct Offset {
    key: PartitionKey,
    topic_id: Uuid,
    pub(super) next_offset: i64,
    pub(super) metadata: String,
}

impl Offset {
    pub(super) fn is_of(&self, key: &PartitionKey, topic_id: Uuid) -> bool {
        if self.topic_id.is_zero() {
            self.key == *key
        } else {
            self.topic_id == topic_id && self.key.1 == key.1
        }
    }
}

fn read<'a, R: ResponseMessage<'a>>(answer: &'a Answer) -> Result<R, ErrorCode> {
    answer.read().map_err(|_| ErrorCode::CorruptMessage)
}

fn check(code: ErrorCode) -> Result<(), ErrorCode> {
    if code.is_none() { Ok(()) } else { Err(code) }
}

pub(super) fn find_coordinator(group_id: &str) -> FindCoordinatorRequest<'_> {
    FindCoordinatorRequest {
        key: group_id.into(),
        coordinator_keys: vec![group_id.into()],
        ..FindCoordinatorRequest::default()
    }
}

pub(super) fn coordinator(answer: &Answer) -> Result<Address, ErrorCode> {
    let response: FindCoordinatorResponse<'_> = read(answer)?;
    let (code, host, port) = match response.coordinators.first() {
        Some(found) => (found.error_code, &found.host, found.port),
        None => (response.error_code, &response.host, response.port),
    };
    check(code)?;
    Ok(Address {
        host: host.to_string(),
        port: u16::try_from(port).map_err(|_| ErrorCode::CoordinatorNotAvailable)?,
    })
}

/// Asks for the offsets of all topics.
pub(super) fn fetch(group_id: &str) -> OffsetFetchRequest<'_> {
    OffsetFetchRequest {
        group_id: group_id.into(),
        topics: None,
        groups: vec![OffsetFetchRequestGroup {
            group_id: group_id.into(),
            topics: None,
            ..OffsetFetchRequestGroup::default()
        }],
        ..OffsetFetchRequest::default()
    }
}

pub(super) fn offsets(answer: &Answer) -> Result<Vec<Offset>, ErrorCode> {
    let response: OffsetFetchResponse<'_> = read(answer)?;
    let group = response.groups.first();
    let code = group.map_or(response.error_code, |group| group.error_code);
    if code != ErrorCode::GroupIdNotFound {
        check(code)?;
    }
    let mut offsets = Vec::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            offsets.extend(partition.committed_offset.map(|next_offset| Offset {
                key: (topic.name.to_string(), partition.partition_index),
                topic_id: Uuid::ZERO,
                next_offset,
                metadata: partition.metadata.as_deref().unwrap_or("").to_owned(),
            }));
        }
    }
    for topic in group.into_iter().flat_map(|group| &group.topics) {
        for partition in &topic.partitions {
            offsets.extend(partition.committed_offset.map(|next_offset| Offset {
                key: (topic.name.to_string(), partition.partition_index),
                topic_id: topic.topic_id,
                next_offset,
                metadata: partition.metadata.as_deref().unwrap_or("").to_owned(),
            }));
        }
    }
    Ok(offsets)
}

pub(super) fn commit<'a>(
    group_id: &'a str,
    metadata: &'a str,
    positions: &'a BTreeMap<PartitionKey, Position>,
) -> OffsetCommitRequest<'a> {
    let mut topics: Vec<OffsetCommitRequestTopic<'a>> = Vec::new();
    for ((name, index), position) in positions {
        let partition = OffsetCommitRequestPartition {
            partition_index: *index,
            committed_offset: position.next_offset,
            committed_leader_epoch: None,
            committed_metadata: Some(metadata.into()),
        };
        match topics.last_mut().filter(|last| *last.name == **name) {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(OffsetCommitRequestTopic {
                name: name.as_str().into(),
                topic_id: position.topic_id,
                partitions: vec![partition],
            }),
        }
    }
    OffsetCommitRequest {
        group_id: group_id.into(),
        topics,
        ..OffsetCommitRequest::default()
    }
}

pub(super) fn check_committed(answer: &Answer) -> Result<(), ErrorCode> {
    let response: OffsetCommitResponse<'_> = read(answer)?;
    for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
        // The downlink reports a topic that is gone or denied. It must not delay the other topics.
        let is_about_topic = matches!(
            partition.error_code,
            ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId
                | ErrorCode::TopicAuthorizationFailed
        );
        if !is_about_topic {
            check(partition.error_code)?;
        }
    }
    Ok(())
}
