//! `POST /mqtt/bridges/NAME/retry` and `POST /mqtt/bridges/NAME/replay`

use serde::{Deserialize, Serialize};

/// The response to a bridge's retry or replay.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Resent {
    /// The name of the bridge.
    pub name: String,
    /// What it sends again.
    pub partitions: Vec<ResentPartition>,
}

/// What a bridge sends again of one partition. Nodes also exchange it, so its fields cannot change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResentPartition {
    /// The local topic.
    pub topic: String,
    /// The index of the partition.
    pub partition: i32,
    /// The first offset that is sent again.
    pub first_offset: i64,
    /// The exclusive end of those offsets.
    pub end_offset: i64,
    /// The number of records, including those that the bridge does not select.
    pub records: i64,
}
