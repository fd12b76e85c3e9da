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

/// What the owner decides about held commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Decision {
    /// They are published now.
    Deliver,
    /// They are never published.
    Discard,
}

/// The response to `commands`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldCommands {
    /// The name of the mirror.
    pub name: String,
    /// The partitions that had held commands.
    pub partitions: Vec<HeldPartition>,
}

/// The commands of one partition that an earlier gateway may have delivered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldPartition {
    /// The local topic.
    pub topic: String,
    /// The index of the partition.
    pub partition: i32,
    /// None of them is below this local offset.
    pub first_offset: i64,
    /// Their number.
    pub commands: u64,
}

/// The response to `GET /time`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CorrectedTime {
    /// The time that a mirror would send for a reading that arrives now, in ms since 1970.
    pub now_ms: i64,
}
