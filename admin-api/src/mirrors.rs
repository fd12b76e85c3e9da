//! `GET /mirrors`, and `POST /mirrors/NAME/` with `pause`, `resume`, `retry` and `replay`

use serde::{Deserialize, Serialize};

/// What every release has in its response to `GET /mirrors`. The nodes of a cluster merge their
/// reports field by field, so that a counter of a newer node passes through an older one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mirrors {
    /// The mirrors, by name.
    pub mirrors: Vec<MirrorSummary>,
}

/// The link and the backlog of one mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MirrorSummary {
    /// The name of the mirror.
    pub name: String,
    /// The state of its worst link.
    pub link: Option<String>,
    /// The records that the centre does not have yet; `None` if only nodes that are down have the
    /// mirror.
    pub lag_records: Option<u64>,
    /// The records that it has forwarded since the start; `None` likewise.
    pub records: Option<u64>,
}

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
