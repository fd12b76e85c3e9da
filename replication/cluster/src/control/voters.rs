//! Which nodes vote in the controller's group. All others are learners.

use kafka_lite::catalog::{CatalogSnapshot, NodeRole};
use kafka_lite::order::StableSort;
use replication::limits::LEARNERS_MAX;

/// Voters of the controller's group in a large cluster: it survives two failures.
const CONTROLLER_VOTERS_MAX: usize = 5;

/// Nodes of a cluster: each holds the controller's log, as a voter or as a learner. The next one is
/// refused.
pub const NODES_MAX: usize = CONTROLLER_VOTERS_MAX + LEARNERS_MAX;

/// The wanted members of the controller's group, by node id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerMembers {
    /// One, three or five: an even number would survive no more failures than one fewer. Two
    /// with a partner, which must have every change.
    pub voters: Vec<i32>,
    /// The other nodes.
    pub learners: Vec<i32>,
}

/// Among the active nodes the founder votes, then those with the lowest ids; drained nodes vote
/// only where these do not suffice. A node that is being removed learns until it is gone.
/// A witness comes after the data nodes, and a standby last.
pub fn controller_members(catalog: &CatalogSnapshot, founder: i32) -> ControllerMembers {
    let mut voters: Vec<i32> = catalog.nodes().keys().copied().collect();
    if voters.is_empty() {
        voters.push(founder);
    }
    voters.stable_sort_by_key(|node_id| {
        let (role, availability) = (catalog.role(*node_id), catalog.availability(*node_id));
        let is_standby = role == Some(NodeRole::Standby);
        (
            is_standby,
            availability,
            role.is_some(),
            *node_id != founder,
        )
    });
    let count = match catalog.second_node() {
        Some((_, NodeRole::Partner)) => 2,
        Some(_) | None => catalog.staying_nodes().count().saturating_sub(1) | 1,
    };
    let mut learners = voters.split_off(count.min(CONTROLLER_VOTERS_MAX));
    learners.truncate(LEARNERS_MAX);
    ControllerMembers { voters, learners }
}
