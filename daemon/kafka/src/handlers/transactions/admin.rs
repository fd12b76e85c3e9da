//! What `kafka-transactions.sh` uses: ListTransactions, DescribeTransactions and WriteTxnMarkers.
//!
//! Source            KIP-664; Kafka 4.3 `TransactionCoordinator.handleListTransactions` and
//!                   `handleDescribeTransactions`.

use std::collections::BTreeSet;
use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_runtime::promise::promise;
use kafka_coordinator::transaction::limits::PARTITION_COUNT;
use kafka_coordinator::transaction::{
    Coordinator, Filter, STATE_NAMES, Transaction, TransactionError,
};
use kafka_lite::api::add_partitions_to_txn::{PartitionResult, TopicResult};
use kafka_lite::api::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};
use kafka_lite::api::list_transactions::{self, ListTransactionsRequest, ListTransactionsResponse};
use kafka_lite::api::write_txn_markers::{
    MarkerResult, WritableMarker, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::producer::Marker;
use tracing::warn;

use crate::handlers::fan_out::{ask_partitions, find};
use crate::handlers::measured::{self, Built};
use crate::handlers::{Reply, RequestContext};
use crate::transaction_service::{coordinator, owner, partition_of};

/// Reads the coordinator of a partition of `__transaction_state`; `None` unless this node leads it.
async fn read<T: Send + 'static>(
    shard: &Rc<Shard>,
    partition: i32,
    read: impl FnOnce(&Coordinator) -> T + Send + 'static,
) -> Option<Result<T, TransactionError>> {
    let called = shard.call_async(owner(shard, partition)?, move |there| async move {
        Some(coordinator(&there, partition).ok()?.read(read).await)
    });
    called.await
}

/// Answers ListTransactions with the ids that this node coordinates.
pub(crate) fn list(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, build_list);
}

async fn build_list(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: ListTransactionsRequest<'_> = request.decode(shard)?;
    let unknown = (body.state_filters.iter()).filter(|state| !STATE_NAMES.contains(&&***state));
    let mut response = ListTransactionsResponse {
        unknown_state_filters: unknown.cloned().collect(),
        ..ListTransactionsResponse::default()
    };
    match list_all(shard, &body).await {
        Ok(states) => response.transaction_states = states,
        Err(code) => response.error_code = code,
    }
    Ok(request.encode(&response))
}

async fn list_all(
    shard: &Rc<Shard>,
    body: &ListTransactionsRequest<'_>,
) -> Result<Vec<list_transactions::TransactionState<'static>>, ErrorCode> {
    let filter = Filter::new(body, shard.wall_clock_ms())?;
    let mut states = Vec::new();
    for partition in 0..PARTITION_COUNT {
        let filter = filter.clone();
        let listed = read(shard, partition, move |core| {
            let matching = core.all().filter(|(id, one)| filter.matches(id, one));
            let states = matching.map(|(id, one)| list_transactions::TransactionState {
                transactional_id: id.into(),
                producer_id: one.producer.id,
                transaction_state: one.state_name().into(),
            });
            (states.collect::<Vec<_>>(), filter.is_exhausted())
        });
        // Clients retry ListTransactions on this error, and not on NOT_COORDINATOR.
        let code = |error: TransactionError| match error == TransactionError::NotCoordinator {
            true => ErrorCode::CoordinatorLoadInProgress,
            false => error.error_code(true),
        };
        let listed = listed.await.transpose().map_err(code);
        let (listed, is_exhausted) = listed?.unwrap_or_default();
        if is_exhausted {
            return Err(ErrorCode::InvalidRegularExpression);
        }
        states.extend(listed);
    }
    Ok(states)
}

/// Answers DescribeTransactions.
pub(crate) fn describe(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, build_descriptions);
}

async fn build_descriptions(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: DescribeTransactionsRequest<'_> = request.decode(shard)?;
    let ids: BTreeSet<&str> = body
        .transactional_ids
        .iter()
        .map(AsRef::as_ref)
        .collect_by_insert();
    let mut response = DescribeTransactionsResponse::default();
    for partition in 0..PARTITION_COUNT {
        let its = || ids.iter().filter(|id| partition_of(id) == partition);
        let wanted: Vec<String> = its().map(|id| (*id).to_owned()).collect();
        if wanted.is_empty() {
            continue;
        }
        let found = read(shard, partition, move |core| {
            let states = wanted.iter().map(|id| match core.get(id) {
                Some(transaction) => described(id, &transaction),
                None => refused(id, ErrorCode::TransactionalIdNotFound),
            });
            states.collect::<Vec<_>>()
        });
        let found = match found.await {
            Some(found) => found.map_err(|error| error.error_code(true)),
            None if shard.is_clustered() => Err(ErrorCode::NotCoordinator),
            None => Err(ErrorCode::TransactionalIdNotFound),
        };
        let states = found.unwrap_or_else(|code| its().map(|id| refused(id, code)).collect());
        response.transaction_states.extend(states);
    }
    Ok(request.encode(&response))
}

fn refused(id: &str, error_code: ErrorCode) -> TransactionState<'static> {
    TransactionState {
        error_code,
        transactional_id: id.to_owned().into(),
        ..TransactionState::default()
    }
}

fn described(id: &str, transaction: &Transaction) -> TransactionState<'static> {
    let topics = transaction.unfinished_partitions().0.iter();
    let topics = topics.map(|one| TopicData {
        topic: one.topic.clone().into(),
        partitions: one.indexes.clone(),
    });
    TransactionState {
        error_code: ErrorCode::None,
        transactional_id: id.to_owned().into(),
        transaction_state: transaction.state_name().into(),
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_start_time_ms: transaction.start_timestamp_ms,
        producer_id: transaction.producer.id,
        producer_epoch: transaction.producer.epoch,
        topics: topics.collect(),
    }
}

/// Answers WriteTxnMarkers. Only coordinators commit, and they do not use this API.
pub(crate) fn write_markers(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let (shard, kept) = (Rc::clone(shard), request.clone());
    request.connection.spawn(async move {
        let body: WriteTxnMarkersRequest<'_> = match kept.decode(&shard) {
            Ok(body) => body,
            Err(error) => return reply.close_undecodable(&error),
        };
        if body.markers.iter().any(|marker| marker.committed) {
            return reply.send(&body.refuse(ErrorCode::InvalidRequest));
        }
        let mut response = WriteTxnMarkersResponse::default();
        for marker in &body.markers {
            response.markers.push(abort_all(&shard, marker).await);
        }
        reply.send(&response);
    });
}

async fn abort_all(shard: &Rc<Shard>, wanted: &WritableMarker<'_>) -> MarkerResult<'static> {
    let marker = Marker {
        producer_id: wanted.producer_id,
        epoch: wanted.producer_epoch,
        is_commit: false,
        // Tools send what DescribeProducers gave them, or a default; the epoch names the target.
        coordinator_epoch: i32::MAX,
        decision_offset: None,
        is_v2: false,
        term: None,
    };
    let questions = wanted.topics.iter().map(|topic| {
        let located = |index: &i32| find(shard, &topic.name, *index).map(|at| (at, marker));
        let partitions = topic
            .partitions
            .iter()
            .map(|index| (*index, located(index)));
        (topic.name.to_string(), partitions.collect())
    });
    let results = ask_partitions(shard, None, questions.collect(), abort).await;
    let result = |(partition_index, result): (i32, Result<(), ErrorCode>)| PartitionResult {
        partition_index,
        error_code: result.err().unwrap_or_default(),
    };
    let topics = results.into_iter().map(|(name, partitions)| TopicResult {
        name: name.into(),
        partitions: partitions.into_iter().map(result).collect(),
    });
    MarkerResult {
        producer_id: wanted.producer_id,
        topics: topics.collect(),
    }
}

/// Succeeds if the producer has no open transaction, so that a retry does.
async fn abort(partition: Rc<Partition>, marker: Marker) -> Result<(), ErrorCode> {
    let Some(open) = partition.open_transaction(marker.producer_id) else {
        return Ok(());
    };
    if open.epoch != marker.epoch {
        return Err(ErrorCode::InvalidProducerEpoch);
    }
    let (producer_id, first_offset) = (open.producer_id, open.first_offset);
    warn!(
        ?partition,
        producer_id, first_offset, "aborting a transaction at an operator's request"
    );
    let (fulfil, committed) = promise();
    partition.append_marker(marker, |result| fulfil.fulfil(result.map(drop)));
    committed.await
}
