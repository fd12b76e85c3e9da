//! DeleteRecords: moves the start of partitions up.
//!
//! Invariants        1. the new start is on stable storage before it is answered.
//! Source            Kafka 4.3 `Partition.deleteRecordsOnLeader`, `ReplicaManager.deleteRecords`.

use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use kafka_lite::api::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use kafka_lite::catalog::is_internal;
use kafka_lite::error_code::ErrorCode;

use super::fan_out::{ByTopic, ask_partitions, find};
use super::{Reply, RequestContext};

/// Stands for the high watermark in the request.
const HIGH_WATERMARK: i64 = -1;

/// Answers DeleteRecords.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: DeleteRecordsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let topics = body.topics.iter().map(|topic| {
        let deletions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let place = match is_internal(&topic.name) {
                true => Err(ErrorCode::InvalidTopicException),
                false => find(shard, &topic.name, index),
            };
            (index, place.map(|place| (place, partition.offset)))
        });
        (topic.name.clone().into_owned(), deletions.collect())
    });
    let deletions: ByTopic<_> = topics.collect();
    let timeout_ms = Some(body.timeout_ms);
    let shard = Rc::clone(shard);
    request.connection.spawn(async move {
        let deleted = ask_partitions(&shard, timeout_ms, deletions, delete).await;
        let topics = deleted
            .into_iter()
            .map(|(name, partitions)| DeleteRecordsTopicResult {
                name: name.into(),
                partitions: partitions.into_iter().map(response).collect(),
            });
        reply.send(&DeleteRecordsResponse {
            topics: topics.collect(),
            ..DeleteRecordsResponse::default()
        });
    });
}

/// Moves the start of one partition; returns where it is then.
async fn delete(partition: Rc<Partition>, offset: i64) -> Result<i64, ErrorCode> {
    if !partition.config().cleanup_policy.is_delete {
        return Err(ErrorCode::PolicyViolation);
    }
    let start = new_start(offset, partition.high_watermark())?;
    partition.delete_records(start).await?;
    Ok(partition.first_offset())
}

/// Where the log shall start: never above what is committed.
fn new_start(offset: i64, high_watermark: i64) -> Result<i64, ErrorCode> {
    match offset {
        HIGH_WATERMARK => Ok(high_watermark),
        0.. if offset <= high_watermark => Ok(offset),
        _ => Err(ErrorCode::OffsetOutOfRange),
    }
}

fn response((index, low_watermark): (i32, Result<i64, ErrorCode>)) -> DeleteRecordsPartitionResult {
    DeleteRecordsPartitionResult {
        partition_index: index,
        low_watermark: low_watermark.unwrap_or(-1),
        error_code: low_watermark.err().unwrap_or(ErrorCode::None),
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::error_code::ErrorCode;

    use super::new_start;

    #[test]
    fn only_committed_records_go() {
        assert_eq!(new_start(-1, 7), Ok(7));
        assert_eq!(new_start(0, 7), Ok(0));
        assert_eq!(new_start(7, 7), Ok(7));
        for offset in [8, -2, i64::MAX, i64::MIN] {
            assert_eq!(
                new_start(offset, 7),
                Err(ErrorCode::OffsetOutOfRange),
                "{offset}"
            );
        }
    }
}
