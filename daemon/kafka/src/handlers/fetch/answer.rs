//! The answer of a fetch.

use std::collections::BTreeSet;

use backpressure::memory_budget::Reservation;
use daemon_node::shard::Shard;
use kafka_lite::api::fetch::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_session::{FetchPartition, PartitionAnswer, TopicKey};
use kafka_lite::primitive::{RecordData, Uuid};
use security::acl::Operation;
use security::quota::Direction;

use super::Fetch;
use super::read::PartitionRead;
use crate::KafkaService;
use crate::connection::Connection;
use crate::handlers::Reply;
use crate::handlers::cluster_view::{broker, leader_hint};

/// A whole answer that is an error.
pub(super) fn refuse(reply: Reply, error_code: ErrorCode) {
    reply.send(&FetchResponse {
        error_code,
        ..FetchResponse::default()
    });
}

/// Drops the records of topics that the client has lost the right to while the fetch waited.
fn authorize_again(fetch: &Fetch, connection: &Connection, reads: &mut [PartitionRead]) {
    let (session, catalog) = (connection.session(), fetch.shard.catalog());
    if !session.is_restricted() || catalog.version() == fetch.catalog_version {
        return;
    }
    for (order, read) in fetch.orders.iter().zip(reads) {
        let Ok(order) = order else { continue };
        let topic = catalog.topic_by_id(&order.topic_id.0).map(|topic| &**topic);
        if let Err(code) = session.check_topic(&fetch.shard, Operation::Read, topic, None) {
            *read = PartitionRead::error(code);
        }
    }
}

/// Answers with what was read, as the session has it.
pub(super) fn send(
    fetch: &Fetch,
    mut reads: Vec<PartitionRead>,
    reservation: Option<Reservation>,
    reply: Reply,
) {
    authorize_again(fetch, reply.connection(), &mut reads);
    let answers: Vec<PartitionAnswer> = reads.iter().map(partition_answer).collect();
    let now_ms = fetch.shard.wall_clock_ms();
    let chosen = fetch
        .shard
        .service::<KafkaService>()
        .with_fetch_sessions(|sessions| sessions.handle_response(now_ms, &fetch.context, &answers));
    let chosen = match chosen {
        Ok(chosen) => chosen,
        Err(fault) => return refuse(reply, fault.error_code()),
    };
    if let Some(reservation) = reservation {
        reply.hold(reservation);
    }
    for (order, answer) in fetch.orders.iter().zip(&answers) {
        if let (Ok(order), bytes @ 1..) = (order, answer.records_bytes) {
            daemon_node::traffic::count_fetched(&fetch.shard, order.topic_id.0, bytes);
        }
    }
    let bytes = answers.iter().map(|answer| answer.records_bytes).sum();
    reply
        .connection()
        .charge(&fetch.shard, Direction::Fetch, bytes);
    let throttle_time_ms = reply.connection().throttle_time_ms();
    let mut responses: Vec<FetchableTopicResponse<'_>> = Vec::new();
    let parts = fetch
        .context
        .partitions
        .iter()
        .zip(reads)
        .zip(chosen.is_included);
    for ((partition, read), is_included) in parts {
        if is_included {
            let topic = topic_of(&mut responses, partition);
            topic
                .partitions
                .push(partition_data(fetch, partition.partition, read));
        }
    }
    let node_endpoints = add_leader_hints(&fetch.shard, reply.connection(), &mut responses);
    reply.send(&FetchResponse {
        throttle_time_ms,
        session_id: chosen.session_id,
        node_endpoints,
        responses,
        ..FetchResponse::default()
    });
}

/// Names the leaders of the partitions that this node does not lead, and returns their addresses
/// (KIP-951).
fn add_leader_hints(
    shard: &Shard,
    client: &Connection,
    responses: &mut [FetchableTopicResponse<'_>],
) -> Vec<NodeEndpoint<'static>> {
    let mut nodes = BTreeSet::new();
    for topic in responses {
        let partitions = topic.partitions.iter_mut();
        for partition in partitions.filter(|one| !one.error_code.is_none()) {
            let catalog = shard.catalog();
            let found = catalog.topic_by_id(&topic.topic_id.0);
            let found = found.or_else(|| catalog.topic(&topic.topic));
            let index = partition.partition_index;
            if let Some(leader) = leader_hint(shard, found, index, partition.error_code) {
                nodes.insert(leader.node);
                partition.current_leader = LeaderIdAndEpoch {
                    leader_id: Some(leader.node),
                    leader_epoch: Some(leader.epoch),
                };
            }
        }
    }
    let brokers = nodes
        .into_iter()
        .filter_map(|node| broker(shard, client, node));
    let endpoints = brokers.map(|broker| NodeEndpoint {
        node_id: broker.node_id,
        host: broker.host.into(),
        port: broker.port,
        rack: broker.rack.map(Into::into),
    });
    endpoints.collect()
}

fn partition_answer(read: &PartitionRead) -> PartitionAnswer {
    PartitionAnswer {
        error_code: read.error_code,
        records_bytes: read.byte_count(),
        high_watermark: read.high_watermark,
        last_stable_offset: read.last_stable_offset,
        log_start_offset: read.log_start_offset,
        has_redirection: read.diverging.is_some(),
    }
}

/// The topic's part of the answer; partitions of one topic follow each other.
fn topic_of<'a, 'r>(
    responses: &'r mut Vec<FetchableTopicResponse<'a>>,
    partition: &'a FetchPartition,
) -> &'r mut FetchableTopicResponse<'a> {
    let (name, topic_id): (&str, Uuid) = match &partition.topic {
        TopicKey::Name(name) => (name, Uuid::ZERO),
        TopicKey::Id(id) => ("", Uuid(*id)),
    };
    let is_same = responses
        .last()
        .is_some_and(|last| last.topic == name && last.topic_id == topic_id);
    if !is_same {
        responses.push(FetchableTopicResponse {
            topic: name.into(),
            topic_id,
            ..FetchableTopicResponse::default()
        });
    }
    #[expect(clippy::expect_used, reason = "one was pushed if there was none")]
    responses.last_mut().expect("there is one")
}

fn partition_data(
    fetch: &Fetch,
    partition_index: i32,
    read: PartitionRead,
) -> PartitionData<'static> {
    let diverging_epoch = read
        .diverging
        .map_or_else(EpochEndOffset::default, |(epoch, end)| EpochEndOffset {
            epoch: Some(epoch),
            end_offset: Some(end),
        });
    let aborted = read.aborted.iter().map(|one| AbortedTransaction {
        producer_id: one.producer_id,
        first_offset: one.first_offset,
    });
    PartitionData {
        partition_index,
        error_code: read.error_code,
        high_watermark: read.high_watermark,
        last_stable_offset: read.last_stable_offset,
        log_start_offset: read.log_start_offset,
        diverging_epoch,
        // Null is for those who did not ask.
        aborted_transactions: fetch.wants_committed.then(|| aborted.collect()),
        records: Some(RecordData::Pieces(read.pieces)),
        ..PartitionData::default()
    }
}
