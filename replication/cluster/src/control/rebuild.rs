//! When a node with a corrupt journal, checkpoint or marker may start again as an empty node.
//!
//! These files hold the node's terms and votes, so it must never return under its identity. Giving
//! up the directory is safe only while the other nodes have a majority without it. Its logs stay
//! until they have a verified copy: see `replica::spare`.

use kafka_lite::catalog::{CatalogSnapshot, Replica, Topic};
use serde::{Deserialize, Serialize};

/// Bytes of topic names in a response; a visit's frame takes 64 KiB.
const NAME_BYTES_MAX: usize = 32 * 1024;

/// The node that asks. Its marker may be unreadable, so its address identifies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildRequest {
    /// Its cluster, if it still knows that.
    pub cluster_id: Option<String>,
    /// Its advertised RPC host.
    pub rpc_host: String,
    /// Its advertised RPC port.
    pub rpc_port: u16,
}

/// The permission to give up a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuild {
    /// Topics with a partition that is moving or has no majority in sync without the node, whose
    /// files are kept for good. `None` if they are too many to list: all files are kept then.
    pub kept_topics: Option<Vec<String>>,
}

/// Decides about a request on a node whose catalog is current. `in_sync` gives the in-sync replicas
/// of a partition, or none if it has no leader.
///
/// # Errors
/// What the visitor has to wait for.
pub fn plan_rebuild(
    catalog: &CatalogSnapshot,
    request: &RebuildRequest,
    in_sync: impl Fn(&Topic, i32) -> Vec<i32>,
    is_up: impl Fn(i32) -> bool,
) -> Result<Rebuild, String> {
    let is_visitor = |id: &i32| {
        let node = catalog.nodes().get(id);
        node.is_some_and(|node| {
            node.rpc_host == request.rpc_host && node.rpc_port == request.rpc_port
        })
    };
    if !catalog.nodes().keys().any(is_visitor) {
        return Err(
            "no member has this node's RPC address; empty the directory to join as a new node"
                .to_owned(),
        );
    }
    let mut kept = Vec::new();
    for topic in catalog.topics_by_name() {
        let mut is_kept = false;
        for (index, assignment) in (0..).zip(topic.partitions.iter()) {
            if !topic.holders(index).any(|one| is_visitor(&one.node_id)) {
                continue;
            }
            // The catalog does not say how far a move has come, so any holder may be a voter.
            let moving = topic.moving(index);
            let voters = moving.map_or(&assignment.replicas, |one| &one.from);
            let has_majority = |replicas: &[Replica], counts: &dyn Fn(i32) -> bool| {
                let others = replicas.iter().filter(|one| !is_visitor(&one.node_id));
                2 * others.filter(|one| counts(one.node_id)).count() > replicas.len()
            };
            let can_do_without =
                has_majority(voters, &|_| true) && has_majority(&assignment.replicas, &|_| true);
            let mut healthy = in_sync(topic, index);
            if can_do_without && healthy.iter().all(is_visitor) {
                // A majority that is up and elects nobody may need the visitor's segments.
                if !has_majority(voters, &is_up) || !has_majority(&assignment.replicas, &is_up) {
                    return Err(format!("{}-{index} has no leader", topic.name));
                }
                healthy = voters
                    .iter()
                    .map(|one| one.node_id)
                    .filter(|id| is_up(*id))
                    .collect();
            }
            let has_copy = healthy
                .iter()
                .any(|id| !is_visitor(id) && !catalog.is_witness(*id));
            // Waiting for a majority might never end: new replicas count as in sync only when they
            // vote, and they get their votes together, the visitor included.
            let is_safe = can_do_without && has_majority(voters, &|id| healthy.contains(&id));
            is_kept |= !is_safe || !has_copy || moving.is_some();
        }
        if is_kept {
            kept.push(topic.name.to_string());
        }
    }
    let bytes: usize = kept.iter().map(|name| name.len() + 2).sum();
    Ok(Rebuild {
        kept_topics: (bytes <= NAME_BYTES_MAX).then_some(kept),
    })
}
