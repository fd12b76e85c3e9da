//! The operations that move replicas and leaderships: drain, remove, transfer and rebalance.

use serde::{Deserialize, Serialize};

/// The response to `GET` on the path that started an operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The partitions that the operation waits for. It is 0 only when the operation is complete.
    pub remaining: u64,
    /// The bytes that the new replicas have received.
    pub copied_bytes: u64,
    /// The bytes that they need.
    pub total_bytes: u64,
    /// The nodes that do not respond.
    pub nodes_down: Vec<i32>,
}
