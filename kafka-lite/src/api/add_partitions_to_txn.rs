//! AddPartitionsToTxn: a version 1 producer names partitions before it writes to them.
//!
//! Versions          2 PRODUCER_FENCED; 3 flexible. Later ones are for Kafka's brokers.
//! Source            Apache Kafka 4.1, `AddPartitionsToTxnRequest`, `AddPartitionsToTxnResponse`.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    AddPartitionsToTxn, accepted 0..=3, advertised from 0, flexible from 3,
    AddPartitionsToTxnRequest<'a>, AddPartitionsToTxnResponse<'a>
}

structs! {
    /// An AddPartitionsToTxn request.
    struct AddPartitionsToTxnRequest<'a> {
        transactional_id: Text<'a>, 0..;
        producer_id: i64, 0..;
        producer_epoch: i16, 0..;
        topics: Vec<TopicRequest<'a>>, 0..;
    }

    /// Partitions of one topic.
    struct TopicRequest<'a> {
        name: Text<'a>, 0..;
        partitions: Vec<i32>, 0..;
    }

    /// An AddPartitionsToTxn response.
    struct AddPartitionsToTxnResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        results: Vec<TopicResult<'a>>, 0..;
    }

    /// Results for one topic.
    struct TopicResult<'a> {
        name: Text<'a>, 0..;
        partitions: Vec<PartitionResult>, 0..;
    }

    /// The result for one partition.
    struct PartitionResult {
        partition_index: i32, 0..;
        error_code: ErrorCode, 0..;
    }
}

impl TopicRequest<'_> {
    /// The result in which `code` gives the error of each partition.
    pub fn respond(&self, code: impl Fn(i32) -> ErrorCode) -> TopicResult<'static> {
        let result = |index: &i32| PartitionResult {
            partition_index: *index,
            error_code: code(*index),
        };
        TopicResult {
            name: self.name.to_string().into(),
            partitions: self.partitions.iter().map(result).collect(),
        }
    }
}

impl AddPartitionsToTxnRequest<'_> {
    /// The response in which `code` gives the error of each topic and partition.
    pub fn respond(
        &self,
        code: impl Fn(&str, i32) -> ErrorCode,
    ) -> AddPartitionsToTxnResponse<'static> {
        let topics = self.topics.iter();
        let results = topics.map(|topic| topic.respond(|index| code(&topic.name, index)));
        AddPartitionsToTxnResponse {
            throttle_time_ms: 0,
            results: results.collect(),
        }
    }
}
