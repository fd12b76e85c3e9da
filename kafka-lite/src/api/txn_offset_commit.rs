//! TxnOffsetCommit: stores the offsets of a consumer group as part of a transaction.
//!
//! Versions          2 leader epoch; 3 flexible, member and generation (KIP-447); 5 adds the
//!                   offsets partition to the transaction implicitly (KIP-890).
//! Source            Apache Kafka 4.3, `TxnOffsetCommitRequest`, `TxnOffsetCommitResponse`.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    TxnOffsetCommit, accepted 0..=5, advertised from 0, flexible from 3,
    TxnOffsetCommitRequest<'a>, TxnOffsetCommitResponse<'a>
}

structs! {
    /// A TxnOffsetCommit request.
    struct TxnOffsetCommitRequest<'a> {
        transactional_id: Text<'a>, 0..;
        group_id: Text<'a>, 0..;
        producer_id: i64, 0..;
        producer_epoch: i16, 0..;
        /// The consumer's generation or member epoch; -1 if the producer does not know it.
        generation_id: i32, 3.., default -1;
        member_id: Text<'a>, 3..;
        /// Static member; `None` is a dynamic one.
        group_instance_id: Option<Text<'a>>, 3.., null 3..;
        topics: Vec<TxnOffsetCommitRequestTopic<'a>>, 0..;
    }

    /// Offsets of one topic.
    struct TxnOffsetCommitRequestTopic<'a> {
        name: Text<'a>, 0..;
        partitions: Vec<TxnOffsetCommitRequestPartition<'a>>, 0..;
    }

    /// The offset of one partition.
    struct TxnOffsetCommitRequestPartition<'a> {
        partition_index: i32, 0..;
        /// Next offset to consume.
        committed_offset: i64, 0..;
        /// Epoch of the last record consumed; `None` is unknown.
        committed_leader_epoch: Option<i32>, 2..;
        committed_metadata: Option<Text<'a>>, 0.., null 0..;
    }

    /// A TxnOffsetCommit response.
    struct TxnOffsetCommitResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        topics: Vec<TxnOffsetCommitResponseTopic<'a>>, 0..;
    }

    /// Outcome for one topic.
    struct TxnOffsetCommitResponseTopic<'a> {
        name: Text<'a>, 0..;
        partitions: Vec<TxnOffsetCommitResponsePartition>, 0..;
    }

    /// Outcome for one partition.
    struct TxnOffsetCommitResponsePartition {
        partition_index: i32, 0..;
        error_code: ErrorCode, 0..;
    }
}
