//! DescribeProducers: the idempotent producers that replicas remember. Followers answer too.
//!
//! Source            KIP-664; Kafka 4.3 `ReplicaManager.activeProducerState`.

use std::collections::BTreeSet;
use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use kafka_lite::api::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::ProducerDescription;

use super::fan_out::{ByTopic, ask_replicas, find};
use super::measured::{self, Built};
use super::{Reply, RequestContext};

/// Answers DescribeProducers.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, build);
}

async fn build(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: DescribeProducersRequest<'_> = request.decode(shard)?;
    let now_ms = shard.wall_clock_ms();
    // A partition that is asked for twice is answered once; a topic that only repeats is not.
    let mut seen = BTreeSet::new();
    let topics = body.topics.iter().filter_map(|topic| {
        let indexes = topic.partition_indexes.iter();
        let indexes = indexes.filter(|index| seen.insert((&topic.name, **index)));
        let questions: Vec<_> = indexes
            .map(|index| {
                let place = find(shard, &topic.name, *index);
                (*index, place.map(|place| (place, now_ms)))
            })
            .collect();
        let is_new = topic.partition_indexes.is_empty() || !questions.is_empty();
        is_new.then(|| (topic.name.clone().into_owned(), questions))
    });
    let questions: ByTopic<_> = topics.collect();
    let found = ask_replicas(shard, None, questions, look).await;
    let topics = found.into_iter().map(|(name, partitions)| TopicResponse {
        name: name.into(),
        partitions: partitions.into_iter().map(response).collect(),
    });
    Ok(request.encode(&DescribeProducersResponse {
        topics: topics.collect(),
        ..DescribeProducersResponse::default()
    }))
}

async fn look(
    partition: Rc<Partition>,
    now_ms: i64,
) -> Result<Vec<ProducerDescription>, ErrorCode> {
    let mut producers = partition.describe_producers(now_ms);
    // Kafka derives this state from the log, so a mirror takes it as proof that the batch exists.
    let lost = partition.lost_offsets();
    let is_lost = |offset: i64| lost.iter().any(|range| range.contains(&offset));
    producers.retain(|one| {
        one.transaction_start.is_some() || !one.last_batch_offset.is_some_and(is_lost)
    });
    Ok(producers)
}

fn response(
    (partition_index, producers): (i32, Result<Vec<ProducerDescription>, ErrorCode>),
) -> PartitionResponse<'static> {
    let error = producers.as_ref().err().copied();
    PartitionResponse {
        partition_index,
        error_code: error.unwrap_or(ErrorCode::None),
        error_message: error.map(|code| code.name().into()),
        active_producers: producers.unwrap_or_default().iter().map(state).collect(),
    }
}

fn state(producer: &ProducerDescription) -> ProducerState {
    ProducerState {
        producer_id: producer.producer_id,
        producer_epoch: i32::from(producer.producer_epoch),
        last_sequence: (producer.last_sequence >= 0).then_some(producer.last_sequence),
        last_timestamp: Some(producer.last_timestamp),
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.transaction_start,
    }
}
