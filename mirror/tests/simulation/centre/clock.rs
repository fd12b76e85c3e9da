//! The times in the centre's responses.

use kafka_lite::api::describe_quorum::{
    DescribeQuorumResponse, QuorumPartitionResult, QuorumTopicResult, ReplicaState,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::BatchHeader;

use super::Centre;

impl Centre {
    pub(super) fn describe_quorum(&self) -> DescribeQuorumResponse<'static> {
        let mut response = DescribeQuorumResponse::default();
        if !self.reveals_clock {
            response.error_code = ErrorCode::ClusterAuthorizationFailed;
            return response;
        }
        let leader = ReplicaState {
            replica_id: 1,
            last_caught_up_timestamp: Some(self.now_ms),
            ..ReplicaState::default()
        };
        let partition = QuorumPartitionResult {
            leader_id: Some(leader.replica_id),
            current_voters: vec![leader],
            ..QuorumPartitionResult::default()
        };
        response.topics.push(QuorumTopicResult {
            partitions: vec![partition],
            ..QuorumTopicResult::default()
        });
        response
    }

    /// The append time of a new batch.
    pub(super) fn append_time(&self, topic: &str) -> Option<i64> {
        let is_status = topic == mirror::STATUS_TOPIC && self.reveals_clock;
        (is_status || self.has_append_time).then_some(self.now_ms)
    }

    /// For a duplicate, Apache Kafka returns the highest timestamp of the stored batch as the
    /// append time, also if the topic has `CreateTime`.
    pub(super) fn duplicate_append_time(
        &mut self,
        topic: &str,
        index: i32,
        base_offset: i64,
    ) -> Option<i64> {
        self.duplicate_batches += 1;
        if self.has_append_time {
            return Some(self.now_ms);
        }
        let batches = self.partition(topic, index).batches.iter();
        let mut headers = batches.filter_map(|batch| BatchHeader::decode(batch).ok());
        let stored = headers.rfind(|header| header.base_offset == base_offset)?;
        Some(stored.max_timestamp)
    }
}
