//! The requests of transactional producers: each goes to the shard that coordinates its id.
//!
//! What it is not    a rule of transactions. TxnOffsetCommit is with the groups.
//! Source            Kafka 4.3 `KafkaApis`; InitProducerId 0–5, AddPartitionsToTxn 0–3,
//!                   AddOffsetsToTxn 0–4, EndTxn 0–5.

mod admin;

use std::rc::Rc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_coordinator::group::partition_for;
use kafka_coordinator::transaction::{self, Producer, Request, TopicPartition, TransactionError};
use kafka_lite::api::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use kafka_lite::api::add_partitions_to_txn::AddPartitionsToTxnRequest;
use kafka_lite::api::end_txn::{EndTxnRequest, EndTxnResponse};
use kafka_lite::catalog::{CatalogSnapshot, OFFSETS_TOPIC, Topic};
use kafka_lite::error_code::ErrorCode;

pub(super) use self::admin::{describe, list, write_markers};
use super::{Reply, RequestContext};
use crate::limits::COORDINATOR_TIMEOUT;
use crate::transaction_service::{coordinator, owner, partition_of};

/// Gives a request to the coordinator of `id` at the call, and resolves to the producer that the
/// client uses from then on.
pub(super) fn submit(
    shard: &Rc<Shard>,
    id: &str,
    request: Request,
) -> impl Future<Output = Result<Producer, TransactionError>> + use<> {
    let (partition, id) = (partition_of(id), id.to_owned());
    let called = owner(shard, partition).map(|owner| {
        shard.call_async(owner, move |there| async move {
            coordinator(&there, partition)?.submit(&id, request).await
        })
    });
    async move {
        match called.ok_or(TransactionError::NotCoordinator)?.await? {
            transaction::Reply::Producer(producer) => Ok(producer),
            transaction::Reply::Verified(_) => Err(TransactionError::Unavailable),
        }
    }
}

/// The error code of these APIs; each learned `PRODUCER_FENCED` in version 2.
fn code_of<T>(result: &Result<T, TransactionError>, version: i16) -> ErrorCode {
    let error = result.as_ref().err();
    error.map_or(ErrorCode::None, |error| error.error_code(version >= 2))
}

const fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id, epoch }
}

fn topic_partition(topic: &Topic, index: i32) -> TopicPartition {
    TopicPartition {
        topic_id: topic.topic_id,
        topic: topic.name.to_string(),
        index,
    }
}

/// A partition that a client may write to.
fn find(catalog: &CatalogSnapshot, name: &str, index: i32) -> Result<TopicPartition, ErrorCode> {
    match catalog.topic(name) {
        Some(topic) if topic.is_internal() => Err(ErrorCode::InvalidTopicException),
        Some(topic) if topic.partition(index).is_some() => Ok(topic_partition(topic, index)),
        Some(_) | None => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

/// Answers AddPartitionsToTxn, which adds all its partitions or none.
pub(super) fn add_partitions(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: AddPartitionsToTxnRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let catalog = shard.catalog();
    let named = (body.topics.iter()).flat_map(|one| one.partitions.iter().map(move |at| (one, at)));
    let found = named.map(|(topic, index)| find(&catalog, &topic.name, *index));
    let Ok(partitions) = found.collect() else {
        return reply.send(&body.respond(|name, index| {
            let error = find(&catalog, name, index).err();
            error.unwrap_or(ErrorCode::OperationNotAttempted)
        }));
    };
    let add = Request::Add {
        producer: producer(body.producer_id, body.producer_epoch),
        partitions,
        connection: request.connection.serial(),
    };
    let added = submit(shard, &body.transactional_id, add);
    let (mut response, version) = (body.respond(|_, _| ErrorCode::None), request.version);
    request.connection.spawn(async move {
        let code = code_of(&added.await, version);
        let results = response.results.iter_mut();
        (results.flat_map(|topic| &mut topic.partitions)).for_each(|one| one.error_code = code);
        reply.send(&response);
    });
}

/// Answers AddOffsetsToTxn, which adds the group's partition of `__consumer_offsets`.
pub(super) fn add_offsets(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: AddOffsetsToTxnRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let (id, group) = (body.transactional_id.to_string(), body.group_id.to_string());
    let producer = producer(body.producer_id, body.producer_epoch);
    let (shard, connection, version) = (
        Rc::clone(shard),
        request.connection.serial(),
        request.version,
    );
    request.connection.spawn(async move {
        let add = async {
            let partition = offsets_partition(&shard, &group).await;
            let add = Request::Add {
                producer,
                partitions: vec![partition.ok_or(TransactionError::Unavailable)?],
                connection,
            };
            submit(&shard, &id, add).await
        };
        reply.send(&AddOffsetsToTxnResponse {
            throttle_time_ms: 0,
            error_code: code_of(&add.await, version),
        });
    });
}

async fn offsets_partition(shard: &Rc<Shard>, group_id: &str) -> Option<TopicPartition> {
    let exists = controller::ensure_offsets_topic(shard);
    (task::timeout(COORDINATOR_TIMEOUT, exists).await)
        .ok()?
        .ok()?;
    let catalog = shard.catalog();
    let topic = catalog.topic(OFFSETS_TOPIC)?;
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    Some(topic_partition(topic, partition_for(group_id, count)))
}

/// Answers EndTxn.
pub(super) fn end(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: EndTxnRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let version = request.version;
    let end = Request::End {
        producer: producer(body.producer_id, body.producer_epoch),
        is_commit: body.committed,
        is_v2: version >= 5,
        connection: request.connection.serial(),
    };
    let ended = submit(shard, &body.transactional_id, end);
    request.connection.spawn(async move {
        let result = ended.await;
        if result == Err(TransactionError::StaleConnection) {
            return reply.close("EndTxn on a connection older than its transaction's");
        }
        let next = result.unwrap_or_else(|_| producer(-1, -1));
        reply.send(&EndTxnResponse {
            throttle_time_ms: 0,
            error_code: code_of(&result, version),
            producer_id: next.id,
            producer_epoch: next.epoch,
        });
    });
}
