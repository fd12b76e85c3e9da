//! Keeps the new partitions of one user within its quota. `security::partition_quota` computes it.

use std::collections::BTreeMap;

use super::{CatalogLimit, Planner};
use crate::catalog::state::CatalogFault;
use crate::error_code::ErrorCode;

/// The space of the entries that say who has created partitions. Each is for at least one
/// partition, so the limit on partitions bounds them.
pub const CREATORS_SPACE: &str = "partition.creators";

/// The limits on the partitions that one user creates.
#[derive(Clone, Debug)]
pub struct PartitionQuota {
    /// Its name.
    pub user: String,
    /// The partitions that count for it.
    pub created_count: u64,
    /// How many it may have.
    pub created_max: u64,
    /// By node id: the replicas of all users at which that node takes no more from this one.
    pub replicas_max: BTreeMap<i32, u64>,
}

impl Planner<'_> {
    /// Refuses the partitions that would exceed this quota. Internal topics do not count.
    #[must_use]
    pub fn with_quota(mut self, quota: PartitionQuota) -> Self {
        self.quota = Some(quota);
        self
    }

    pub(super) fn check_quota(&self, added: usize) -> Result<(), CatalogFault> {
        let Some(quota) = &self.quota else {
            return Ok(());
        };
        if quota.created_count.saturating_add(added as u64) <= quota.created_max {
            return Ok(());
        }
        Err(self.refuse_for_quota(format!(
            "User '{}' is limited to {} partitions; it has created {} and {added} more were \
             requested. Delete some of its topics, or let an administrator create these.",
            quota.user, quota.created_max, quota.created_count
        )))
    }

    /// Whether the user has its whole share of a node's replicas.
    pub(super) fn is_quota_reached(&self, node_id: i32) -> bool {
        let quota = self.quota.as_ref();
        let limit = quota.and_then(|quota| quota.replicas_max.get(&node_id));
        limit.is_some_and(|limit| self.load.replicas_on_node(node_id) >= *limit)
    }

    pub(super) fn check_node_quota(&self, node_id: i32) -> Result<(), CatalogFault> {
        match &self.quota {
            Some(quota) if self.is_quota_reached(node_id) => Err(self.refuse_for_quota(format!(
                "User '{}' is limited to nine tenths of the partition replicas that others leave \
                 on broker {node_id}, and the request needs more. Delete some of its topics, or \
                 let an administrator create these.",
                quota.user
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Counts partitions that are planned against the limits of the cluster and of the user.
    pub(super) fn count_planned(&mut self, added: usize) {
        self.planned_partitions += added;
        if let Some(quota) = &mut self.quota {
            quota.created_count += added as u64;
        }
    }

    fn refuse_for_quota(&self, message: String) -> CatalogFault {
        (self.on_limit)(CatalogLimit::PartitionsPerUser, &message);
        CatalogFault::new(ErrorCode::InvalidPartitions, message)
    }
}
