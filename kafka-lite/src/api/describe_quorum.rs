//! DescribeQuorum: the leader, the voters and the observers of the controller's log.
//!
//! Versions          0 flexible; 1 times of the replicas; 2 messages, directories and addresses.
//! Source            Apache Kafka 4.1, `DescribeQuorumRequest`, `DescribeQuorumResponse`; KIP-595,
//!                   KIP-836, KIP-853.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::{Text, Uuid};

api! {
    DescribeQuorum, accepted 0..=2, advertised from 0, flexible from 0,
    DescribeQuorumRequest<'a>, DescribeQuorumResponse<'a>
}

structs! {
    /// A DescribeQuorum request.
    struct DescribeQuorumRequest<'a> {
        topics: Vec<QuorumTopic<'a>>, 0..;
    }

    /// Partitions of one topic.
    struct QuorumTopic<'a> {
        topic_name: Text<'a>, 0..;
        partitions: Vec<QuorumPartition>, 0..;
    }

    /// A partition.
    struct QuorumPartition {
        partition_index: i32, 0..;
    }

    /// A DescribeQuorum response.
    struct DescribeQuorumResponse<'a> {
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 2.., null 2..;
        topics: Vec<QuorumTopicResult<'a>>, 0..;
        nodes: Vec<QuorumNode<'a>>, 2..;
    }

    /// Results of one topic.
    struct QuorumTopicResult<'a> {
        topic_name: Text<'a>, 0..;
        partitions: Vec<QuorumPartitionResult<'a>>, 0..;
    }

    /// The quorum of one partition.
    struct QuorumPartitionResult<'a> {
        partition_index: i32, 0..;
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 2.., null 2..;
        /// `None` is unknown.
        leader_id: Option<i32>, 0..;
        leader_epoch: i32, 0..;
        high_watermark: i64, 0..;
        current_voters: Vec<ReplicaState>, 0..;
        observers: Vec<ReplicaState>, 0..;
    }

    /// A replica as the leader sees it.
    struct ReplicaState {
        replica_id: i32, 0..;
        replica_directory_id: Uuid, 2..;
        /// `None` is unknown.
        log_end_offset: Option<i64>, 0..;
        /// Milliseconds since the epoch; `None` is unknown.
        last_fetch_timestamp: Option<i64>, 1..;
        /// Milliseconds since the epoch; `None` is unknown.
        last_caught_up_timestamp: Option<i64>, 1..;
    }

    /// The addresses of a node.
    struct QuorumNode<'a> {
        node_id: i32, 2..;
        listeners: Vec<QuorumListener<'a>>, 2..;
    }

    /// An address.
    struct QuorumListener<'a> {
        name: Text<'a>, 2..;
        host: Text<'a>, 2..;
        port: u16, 2..;
    }
}
