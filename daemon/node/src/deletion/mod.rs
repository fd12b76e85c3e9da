//! What decides whether a partition's records may be deleted: their ages, and the readers' holds.
//!
//! Replicas and the uploader need these. The tasks that delete are in `daemon-upkeep`.

pub mod ages;
pub mod eviction;
pub mod holds;
pub mod log_start_requests;

use std::cell::Cell;
use std::time::Duration;

use kafka_lite::catalog::{Catalog, METADATA_TOPIC};

use crate::partition::Partition;
use crate::shard::Shard;

/// What a shard knows of a lack of space. Holds give way to it.
#[derive(Default)]
pub struct Shortage {
    /// Whether appends of any shard have waited for the latest plan, or since the bucket is silent.
    pub has_refusals: Cell<bool>,
    /// Until then another node counts as short of space.
    pub peer_short_until: Cell<Duration>,
}

/// Whether records of this partition may be removed at all.
pub fn is_kept_whole(partition: &Partition) -> bool {
    partition.topic().as_ref() == METADATA_TOPIC
}

/// Whether another node decides where this partition's log starts.
pub fn is_follower(partition: &Partition) -> bool {
    partition.replica().has_peers() && partition.leadership().is_none()
}

/// Whether the partition's log can be worked on.
pub fn is_sound(partition: &Partition) -> bool {
    partition.failure().is_none() && !partition.is_deleted()
}

/// `log.retention.check.interval.ms`
pub fn check_interval(shard: &Shard) -> Duration {
    let catalog = Catalog::new();
    let layers = catalog
        .view()
        .layers(shard.node_id(), shard.static_configs());
    let interval_ms = layers.broker_number("log.retention.check.interval.ms");
    Duration::from_millis(u64::try_from(interval_ms).unwrap_or(1))
}
