//! How much this node and its peers can store.
//!
//! A node that is much smaller than a majority falls out of sync rather than delete their backlog.
//! Otherwise one small card, or the foreign files on one node, would cost the records of all.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node_base::limits::{AUTO_DISK_LIMIT_PARTS, PEER_CAPACITY_TIME};
use storage_segments::disk::{Clock, DiskError};
use storage_segments::disk_budget::DeviceSpace;
use tracing::warn;

async fn device_space(shard: &Shard) -> Result<DeviceSpace, DiskError> {
    let (free_bytes, total_bytes) = shard.disk().space().await?;
    Ok(DeviceSpace {
        free_bytes,
        total_bytes,
        reserve: shard.config().storage_reserve_bytes,
    })
}

/// The device as one shard may use it: the shards share what is free above the reserve.
pub(super) async fn device_share(shard: &Shard) -> Result<DeviceSpace, DiskError> {
    let mut space = device_space(shard).await?;
    let (reserve, shards) = (space.reserve_bytes(), u64::from(shard.shard_count()).max(1));
    let own = space.free_bytes.saturating_sub(reserve).div_euclid(shards);
    space.free_bytes = space.free_bytes.min(reserve) + own;
    Ok(space)
}

/// Tells the shard's budget what the device has.
pub(super) async fn update_budget(shard: &Shard) {
    match device_share(shard).await {
        Ok(space) => {
            let engine = shard.storage();
            engine.disk_budget().set_device_space(space);
            if engine.stats().disk_full && engine.disk_budget().available_bytes() > 0 {
                engine.handle_space_freed();
            }
        }
        Err(error) => warn!(%error, "failed to read free disk space"),
    }
}

/// A shard's share of the free bytes above the reserve; `None` if the owner has set a size as the
/// limit.
pub(super) async fn free_bytes(shard: &Shard) -> Option<u64> {
    let config = shard.config();
    if config.storage_bytes_max.is_some() && !config.is_storage_bytes_max_auto {
        return None;
    }
    let space = device_share(shard).await.ok()?;
    Some(space.free_bytes.saturating_sub(space.reserve_bytes()))
}

/// The bytes that other programs and the reserve leave to the logs, and the size of the device.
async fn measure(shard: &Shard) -> Option<(u64, u64)> {
    let used_bytes = shard.process().disk_use.bytes();
    let space = device_space(shard).await.ok()?;
    // Segments that were deleted meanwhile must not count twice.
    let used_bytes = used_bytes.min(shard.process().disk_use.bytes());
    let left = used_bytes.saturating_add(space.free_bytes);
    Some((
        left.saturating_sub(space.reserve_bytes()),
        space.total_bytes,
    ))
}

/// What the logs should take: `storage.bytes.max`. With `auto`, it is between 75 % and all of what
/// other programs leave now, and the limit rises with it.
pub(super) async fn target_bytes(shard: &Shard) -> u64 {
    let config = shard.config();
    let initial_bytes = config.storage_bytes_max.unwrap_or(u64::MAX);
    if config.is_storage_bytes_max_auto
        && let Some((left, total_bytes)) = measure(shard).await
    {
        let share = left.div_euclid(4) * 3;
        shard.process().disk_use.raise_limit(share);
        let bound = left.max(total_bytes.div_euclid(AUTO_DISK_LIMIT_PARTS));
        return initial_bytes.max(share).min(bound);
    }
    initial_bytes
}

/// What this node can store, by its limit and by its device.
pub(super) async fn own_bytes(shard: &Shard) -> u64 {
    let left = measure(shard).await.map_or(0, |(left, _)| left);
    target_bytes(shard).await.min(left)
}

/// What the other nodes have reported of their [`own_bytes`], and when.
pub(super) struct Capacities {
    started_at: Duration,
    reports: RefCell<BTreeMap<i32, (u64, Duration)>>,
}

impl Capacities {
    pub(super) fn new(shard: &Shard) -> Self {
        Self {
            started_at: shard.clock().now(),
            reports: RefCell::default(),
        }
    }

    pub(super) fn handle_report(&self, now: Duration, node: i32, bytes: u64) {
        self.reports.borrow_mut().insert(node, (bytes, now));
    }

    /// The nodes that can store one and a half times `limit_bytes`. After a start, those that have
    /// not reported yet are assumed to be like the largest that has.
    pub(super) fn larger_nodes(&self, shard: &Shard, limit_bytes: u64) -> Vec<i32> {
        let (reports, now) = (self.reports.borrow(), shard.clock().now());
        let Some(largest) = reports.values().map(|(bytes, _)| *bytes).max() else {
            return Vec::new();
        };
        let is_larger = |node: &i32| {
            let (bytes, at) = (reports.get(node).copied()).unwrap_or((largest, self.started_at));
            *node != shard.node_id()
                && now < at + PEER_CAPACITY_TIME
                && bytes >= limit_bytes.saturating_add(limit_bytes >> 1)
        };
        let catalog = shard.catalog();
        catalog.nodes().keys().copied().filter(is_larger).collect()
    }
}

/// Whether `nodes` alone can acknowledge the partition's records.
pub(super) fn can_commit(partition: &Partition, nodes: &[i32]) -> bool {
    if nodes.is_empty() {
        return false;
    }
    let [voters, _] = partition.voters();
    let count = voters.iter().filter(|node| nodes.contains(node)).count();
    let copies = usize::try_from(partition.config().min_insync_replicas).unwrap_or(1);
    count * 2 > voters.len() && count >= copies
}
