//! TxnOffsetCommit: the transaction is verified like a producer's first batch, then the group's
//! coordinator appends the offsets.
//!
//! Source            TxnOffsetCommit 0–5; KIP-447, KIP-890.

use std::rc::Rc;

use cluster::Writer;
use daemon_node::shard::Shard;
use kafka_coordinator::group::{
    self, CommitPartition, CommitTopic, GroupError, OffsetCommitRequest, OffsetsReply,
    TransactionalProducer,
};
use kafka_lite::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;

use super::offsets::codes_by_partition;
use super::{Reply, RequestContext, owner_of};
use crate::group_service::{coordinator, offsets_partition};
use crate::transaction_service::with_grant;

/// First version that adds the offsets partition to the transaction by itself.
const IMPLICIT_ADD_VERSION: i16 = 5;
/// First version whose clients retry COORDINATOR_LOAD_IN_PROGRESS (KAFKA-7296).
const LOAD_IN_PROGRESS_VERSION: i16 = 2;

/// The results by partition, or one error for all.
type Outcome = Result<OffsetsReply, ErrorCode>;

/// Responds to TxnOffsetCommit when the offsets are on stable storage.
pub(crate) fn txn_offset_commit(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: TxnOffsetCommitRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let version = request.version;
    let requested = body.topics.iter().map(|topic| {
        let indexes = topic.partitions.iter().map(|one| one.partition_index);
        (topic.name.to_string(), indexes.collect())
    });
    let requested: Vec<_> = requested.collect();
    let (owner, partition) = match owner_of(shard, &body.group_id) {
        Ok(owner) => owner,
        Err(error) => return respond(reply, version, &requested, Err(error.into())),
    };
    let commit = OffsetCommitRequest {
        api_version: version,
        group_id: body.group_id.to_string(),
        generation_id: body.generation_id,
        member_id: body.member_id.to_string(),
        group_instance_id: body.group_instance_id.as_deref().map(str::to_owned),
        retention_time_ms: None,
        topics: existing_partitions(shard, &body),
    };
    let writer = Writer {
        transactional_id: body.transactional_id.to_string(),
        producer_id: body.producer_id,
        epoch: body.producer_epoch,
        adds_partition: version >= IMPLICIT_ADD_VERSION,
    };
    let outcome = shard.call_with(owner, move |there, answer| {
        let home = Rc::clone(there);
        let done = move |outcome| answer.send(&home, outcome);
        verify_and_commit(there, partition, writer, commit, done);
    });
    let connection = &request.connection;
    connection.spawn(async move { respond(reply, version, &requested, outcome.await) });
}

fn existing_partitions(shard: &Shard, body: &TxnOffsetCommitRequest<'_>) -> Vec<CommitTopic> {
    let catalog = shard.catalog();
    let topics = body.topics.iter().filter_map(|requested| {
        let topic = catalog.topic(&requested.name)?;
        let partitions = (requested.partitions.iter())
            .filter(|one| topic.partition(one.partition_index).is_some())
            .map(|one| CommitPartition {
                partition: one.partition_index,
                offset: one.committed_offset,
                leader_epoch: one.committed_leader_epoch,
                metadata: (one.committed_metadata.as_deref().unwrap_or_default()).to_owned(),
            });
        Some(CommitTopic {
            name: topic.name.to_string(),
            topic_id: Uuid(topic.topic_id),
            partitions: partitions.collect(),
        })
    });
    topics.filter(|one| !one.partitions.is_empty()).collect()
}

/// Runs on the shard that owns the partition `index` of `__consumer_offsets`.
fn verify_and_commit(
    shard: &Rc<Shard>,
    index: i32,
    writer: Writer,
    commit: OffsetCommitRequest,
    done: impl FnOnce(Outcome) + 'static,
) {
    let Some(partition) = offsets_partition(shard, index) else {
        return done(Err(ErrorCode::NotCoordinator));
    };
    let producer = TransactionalProducer {
        id: writer.producer_id,
        epoch: writer.epoch,
    };
    let groups = Rc::clone(coordinator(shard));
    with_grant(shard, &partition, writer, move |permit| {
        let permit = match permit {
            Ok(permit) => permit,
            Err(error) => return done(Err(error)),
        };
        groups.submit(
            index,
            |core, now, token| core.handle_transactional_commit(now, token, &commit, producer),
            move |reply| match reply {
                Ok(group::Reply::OffsetCommit(reply)) => {
                    permit.when_registered(move |result| done(result.map(|()| reply)));
                }
                other => done(Err(other
                    .err()
                    .unwrap_or(GroupError::UnknownServerError)
                    .into())),
            },
        );
    });
}

fn respond(reply: Reply, version: i16, requested: &[(String, Vec<i32>)], outcome: Outcome) {
    // What the coordinator has no result for does not exist.
    let (codes, otherwise) = match outcome {
        Ok(results) => (results, ErrorCode::UnknownTopicOrPartition),
        Err(error) => (OffsetsReply::default(), error),
    };
    let codes = codes_by_partition(Ok(codes));
    let topics = requested.iter().map(|(name, indexes)| {
        let partitions = indexes.iter().map(|index| {
            let code = codes.get(&(name.clone(), *index)).copied();
            let code = code.unwrap_or(otherwise);
            let is_fatal_for_client =
                code == ErrorCode::CoordinatorLoadInProgress && version < LOAD_IN_PROGRESS_VERSION;
            TxnOffsetCommitResponsePartition {
                partition_index: *index,
                error_code: match is_fatal_for_client {
                    true => ErrorCode::CoordinatorNotAvailable,
                    false => code,
                },
            }
        });
        TxnOffsetCommitResponseTopic {
            name: name.as_str().into(),
            partitions: partitions.collect(),
        }
    });
    reply.send(&TxnOffsetCommitResponse {
        topics: topics.collect(),
        ..TxnOffsetCommitResponse::default()
    });
}
