//! Which nodes vote in the controller's group. All others are learners.

use kafka_lite::catalog::CatalogSnapshot;
use replication::limits::LEARNERS_MAX;

/// Voters of the controller's group in a large cluster: it survives two failures.
const CONTROLLER_VOTERS_MAX: usize = 5;

/// Nodes of a cluster: each holds the controller's log, as a voter or as a learner. The next one is
/// refused.
pub const NODES_MAX: usize = CONTROLLER_VOTERS_MAX + LEARNERS_MAX;

/// The wanted members of the controller's group, by node id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerMembers {
    /// One, three or five: an even number would survive no more failures than one fewer.
    pub voters: Vec<i32>,
    /// The other nodes.
    pub learners: Vec<i32>,
}

/// The founder votes, then the nodes with the lowest ids.
pub fn controller_members(catalog: &CatalogSnapshot, founder: i32) -> ControllerMembers {
    let mut voters: Vec<i32> = catalog.nodes().keys().copied().collect();
    if voters.is_empty() {
        voters.push(founder);
    }
    voters.sort_by_key(|node_id| *node_id != founder);
    let odd = (voters.len() - 1) | 1;
    let learners = voters.split_off(odd.min(CONTROLLER_VOTERS_MAX));
    ControllerMembers { voters, learners }
}
