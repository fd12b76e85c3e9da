//! AlterReplicaLogDirs: moves replicas between the log directories of one broker.
//!
//! Versions          2 flexible.
//! Source            Apache Kafka 4.1, `AlterReplicaLogDirsRequest`,
//!                   `AlterReplicaLogDirsResponse`; KIP-113.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    AlterReplicaLogDirs, accepted 1..=2, advertised from 1, flexible from 2,
    AlterReplicaLogDirsRequest<'a>, AlterReplicaLogDirsResponse<'a>
}

structs! {
    /// An AlterReplicaLogDirs request.
    struct AlterReplicaLogDirsRequest<'a> {
        dirs: Vec<AlterReplicaLogDir<'a>>, 1..;
    }

    /// The replicas that go to one directory.
    struct AlterReplicaLogDir<'a> {
        /// Absolute.
        path: Text<'a>, 1..;
        topics: Vec<AlterReplicaLogDirTopic<'a>>, 1..;
    }

    /// Partitions of one topic.
    struct AlterReplicaLogDirTopic<'a> {
        name: Text<'a>, 1..;
        partitions: Vec<i32>, 1..;
    }

    /// An AlterReplicaLogDirs response.
    struct AlterReplicaLogDirsResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 1..;
        results: Vec<AlterReplicaLogDirTopicResult<'a>>, 1..;
    }

    /// Results of one topic.
    struct AlterReplicaLogDirTopicResult<'a> {
        topic_name: Text<'a>, 1..;
        partitions: Vec<AlterReplicaLogDirPartitionResult>, 1..;
    }

    /// Result of one partition.
    struct AlterReplicaLogDirPartitionResult {
        partition_index: i32, 1..;
        error_code: ErrorCode, 1..;
    }
}

impl AlterReplicaLogDirsRequest<'_> {
    /// The response with the code that `result` gives for each directory, topic and partition.
    pub fn respond(
        &self,
        result: impl Fn(&str, &str, i32) -> ErrorCode,
    ) -> AlterReplicaLogDirsResponse<'static> {
        let mut response = AlterReplicaLogDirsResponse::default();
        for dir in &self.dirs {
            for topic in &dir.topics {
                let partition = |index: &i32| AlterReplicaLogDirPartitionResult {
                    partition_index: *index,
                    error_code: result(&dir.path, &topic.name, *index),
                };
                response.results.push(AlterReplicaLogDirTopicResult {
                    topic_name: topic.name.to_string().into(),
                    partitions: topic.partitions.iter().map(partition).collect(),
                });
            }
        }
        response
    }
}
