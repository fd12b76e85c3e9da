//! AlterPartitionReassignments: moves partitions to other brokers, or cancels that.
//!
//! Versions          0 flexible; 1 guard against a change of the replication factor.
//! Source            Apache Kafka 4.1, `AlterPartitionReassignmentsRequest`,
//!                   `AlterPartitionReassignmentsResponse`; KIP-455, KIP-860.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    AlterPartitionReassignments, accepted 0..=1, advertised from 0, flexible from 0,
    AlterPartitionReassignmentsRequest<'a>, AlterPartitionReassignmentsResponse<'a>
}

structs! {
    /// An AlterPartitionReassignments request.
    struct AlterPartitionReassignmentsRequest<'a> {
        /// Milliseconds that the broker may take.
        timeout_ms: i32, 0.., default 60_000;
        allow_replication_factor_change: bool, 1.., default true;
        topics: Vec<ReassignableTopic<'a>>, 0..;
    }

    /// Partitions of one topic.
    struct ReassignableTopic<'a> {
        name: Text<'a>, 0..;
        partitions: Vec<ReassignablePartition>, 0..;
    }

    /// Where a partition goes.
    struct ReassignablePartition {
        partition_index: i32, 0..;
        /// `None` cancels its reassignment.
        replicas: Option<Vec<i32>>, 0.., null 0..;
    }

    /// An AlterPartitionReassignments response.
    struct AlterPartitionReassignmentsResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        allow_replication_factor_change: bool, 1.., default true;
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
        responses: Vec<ReassignableTopicResponse<'a>>, 0..;
    }

    /// Results of one topic.
    struct ReassignableTopicResponse<'a> {
        name: Text<'a>, 0..;
        partitions: Vec<ReassignablePartitionResponse<'a>>, 0..;
    }

    /// Result of one partition.
    struct ReassignablePartitionResponse<'a> {
        partition_index: i32, 0..;
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
    }
}
