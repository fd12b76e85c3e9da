//! `POST /mirrors/NAME/` with `pause`, `resume`, `retry` and `replay`

use serde::{Deserialize, Serialize};

/// The response to `pause` and `resume`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Paused {
    /// The name of the mirror.
    pub name: String,
    /// Whether it is paused now.
    pub paused: bool,
}

/// The response to `retry`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Retried {
    /// The name of the mirror.
    pub name: String,
    /// The topics whose dead letters were queued.
    pub topics: Vec<RetriedTopic>,
}

/// The dead letters of one topic that were queued.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RetriedTopic {
    /// The name of the topic.
    pub topic: String,
    /// The number of dead letters.
    pub records: i64,
}

/// The response to `replay`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Replayed {
    /// The name of the mirror.
    pub name: String,
    /// The local topic.
    pub topic: String,
    /// What is sent again.
    pub partitions: Vec<ReplayedPartition>,
}

/// What a mirror sends again of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplayedPartition {
    /// The index of the partition.
    pub partition: i32,
    /// The first offset that the gateway still has.
    pub log_start_offset: i64,
    /// The first offset that is sent again.
    pub first_offset: i64,
    /// The exclusive end of those offsets.
    pub end_offset: i64,
    /// The number of records.
    pub records: u64,
    /// An estimate of their stored size.
    pub bytes: u64,
}
