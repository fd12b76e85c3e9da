//! ConsumerGroupDescribe: state, members and assignments of KIP-848 groups.
//!
//! Versions          0 flexible; 1 member type (KIP-1099).
//! Source            Apache Kafka 4.3, `ConsumerGroupDescribeRequest`,
//!                   `ConsumerGroupDescribeResponse`.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::{Text, Uuid};

api! {
    ConsumerGroupDescribe, accepted 0..=1, advertised from 0, flexible from 0,
    ConsumerGroupDescribeRequest<'a>, ConsumerGroupDescribeResponse<'a>
}

structs! {
    /// A ConsumerGroupDescribe request.
    struct ConsumerGroupDescribeRequest<'a> {
        group_ids: Vec<Text<'a>>, 0..;
        include_authorized_operations: bool, 0..;
    }

    /// A ConsumerGroupDescribe response.
    struct ConsumerGroupDescribeResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        groups: Vec<DescribedGroup<'a>>, 0..;
    }

    /// A group.
    struct DescribedGroup<'a> {
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
        group_id: Text<'a>, 0..;
        group_state: Text<'a>, 0..;
        group_epoch: i32, 0..;
        assignment_epoch: i32, 0..;
        assignor_name: Text<'a>, 0..;
        members: Vec<Member<'a>>, 0..;
        /// Bit field; `i32::MIN` if it was not asked for.
        authorized_operations: i32, 0.., default i32::MIN;
    }

    /// A member.
    struct Member<'a> {
        member_id: Text<'a>, 0..;
        instance_id: Option<Text<'a>>, 0.., null 0..;
        rack_id: Option<Text<'a>>, 0.., null 0..;
        member_epoch: i32, 0..;
        client_id: Text<'a>, 0..;
        client_host: Text<'a>, 0..;
        subscribed_topic_names: Vec<Text<'a>>, 0..;
        subscribed_topic_regex: Option<Text<'a>>, 0.., null 0..;
        assignment: Assignment<'a>, 0..;
        target_assignment: Assignment<'a>, 0..;
        /// -1 unknown, 0 classic, 1 consumer.
        member_type: i8, 1.., default -1;
    }

    /// The partitions of a member.
    struct Assignment<'a> {
        topic_partitions: Vec<TopicPartitions<'a>>, 0..;
    }

    /// Partitions of one topic.
    struct TopicPartitions<'a> {
        topic_id: Uuid, 0..;
        topic_name: Text<'a>, 0..;
        partitions: Vec<i32>, 0..;
    }
}
