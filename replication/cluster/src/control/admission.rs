//! Who may join a cluster or return to it, and the growth to three replicas.

use kafka_lite::catalog::{
    Catalog, CatalogSnapshot, Command, NodeRegistration, NodeState, Planner,
};
use kafka_lite::limits::CLUSTER_REPLICATION_FACTOR;
use kafka_lite::topic_config::ConfigMap;
use thiserror::Error;

use super::visit::{Claim, JoinRequest};
use super::voters::NODES_MAX;

/// Why a data directory cannot be a member. Starting it again does not help.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MembershipRefusal {
    /// The id belongs to another directory.
    #[error(
        "node id {0} belongs to another data directory, and ids are never reused: a wiped or \
         replaced node joins as a new one; start it on an empty directory without --node-id, or \
         with an unused id"
    )]
    IdUsed(i32),
    /// The node was removed.
    #[error(
        "node {0} was removed from the cluster; empty the data directory to join as a new node"
    )]
    Removed(i32),
    /// The directory is an older copy of itself.
    #[error(
        "the data directory is an older copy of node {node_id}: it has counted {found} start(s), \
         the cluster {expected}; it may lack acknowledged records and votes, so empty it to join \
         as a new node"
    )]
    WentBack {
        /// Its id.
        node_id: i32,
        /// Starts that it has counted.
        found: u64,
        /// Starts that the cluster has seen.
        expected: u64,
    },
    /// The controller's group cannot take another member.
    #[error("the cluster has {NODES_MAX} nodes, which is the limit")]
    TooManyNodes,
}

/// A planned admission. Its commands must be committed together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The id of the new member.
    pub node_id: i32,
    /// Empty if the directory was admitted before and has not received the response.
    pub commands: Vec<Command>,
    /// Topics that growth leaves with fewer than three replicas, each with the reason.
    pub not_raised: Vec<(String, String)>,
}

/// Checks a directory of this cluster against the catalog. A catalog that lags never refuses what
/// a newer one would accept.
///
/// # Errors
/// The directory was removed, has lost its id to another one, or is an older copy.
pub fn check_claim(catalog: &CatalogSnapshot, claim: &Claim) -> Result<(), MembershipRefusal> {
    let node_id = claim.node_id;
    if catalog.is_removed(node_id) {
        return Err(MembershipRefusal::Removed(node_id));
    }
    // Without a state the registration is a single node's, whose marker may have been replaced.
    let known = catalog.nodes().get(&node_id);
    let Some((node, state)) = known.zip(catalog.node_state(node_id)) else {
        return Ok(());
    };
    if node.incarnation != claim.incarnation {
        return Err(MembershipRefusal::IdUsed(node_id));
    }
    match claim.starts {
        Some(found) if found < state.starts => Err(MembershipRefusal::WentBack {
            node_id,
            found,
            expected: state.starts,
        }),
        Some(_) | None => Ok(()),
    }
}

/// Plans the admission of an empty directory; with the third node, also the growth of all topics.
/// `static_configs` are those of the node that plans.
///
/// # Errors
/// The id that the operator named is taken, the directory has run before, or the cluster is full.
pub fn admit(
    catalog: &Catalog,
    static_configs: &ConfigMap,
    request: &JoinRequest,
) -> Result<Admission, MembershipRefusal> {
    let view = catalog.view();
    let wanted = &request.registration;
    let mut nodes = view.nodes().values();
    let mut admission = Admission {
        node_id: wanted.node_id,
        commands: Vec::new(),
        not_raised: Vec::new(),
    };
    if let Some(known) = nodes.find(|node| node.incarnation == wanted.incarnation) {
        admission.node_id = known.node_id;
        return match view.node_state(known.node_id).map_or(0, |one| one.starts) {
            0 => Ok(admission),
            expected => Err(MembershipRefusal::WentBack {
                node_id: known.node_id,
                found: 0,
                expected,
            }),
        };
    }
    let node_id = (wanted.node_id.max(0)..=i32::MAX)
        .find(|node_id| !view.is_node_id_used(*node_id))
        .filter(|node_id| !request.is_id_required || *node_id == wanted.node_id)
        .ok_or(MembershipRefusal::IdUsed(wanted.node_id))?;
    if view.nodes().len() >= NODES_MAX {
        return Err(MembershipRefusal::TooManyNodes);
    }
    let state = NodeState {
        replicas_max: request.replicas_max,
        starts: 0,
    };
    admission.node_id = node_id;
    admission.commands = vec![
        Command::RegisterNode(NodeRegistration {
            node_id,
            ..wanted.clone()
        }),
        Command::SetNodeState { node_id, state },
    ];
    if view.nodes().len() + 1 == CLUSTER_REPLICATION_FACTOR {
        grow(catalog.clone(), static_configs, &mut admission);
    }
    Ok(admission)
}

/// Raises every topic to its default replication factor, the internal ones first and regardless of
/// the nodes' limits.
fn grow(mut catalog: Catalog, static_configs: &ConfigMap, admission: &mut Admission) {
    for command in &admission.commands {
        catalog.apply(command);
    }
    let admitted = catalog.snapshot();
    let layers = admitted.layers(admission.node_id, static_configs);
    let mut topics = admitted.topics_by_name();
    topics.sort_by_key(|topic| !topic.is_internal());
    for topic in topics {
        let mut planner = Planner::new(&catalog, layers);
        if !topic.is_internal() {
            planner = planner.with_partitions_max(usize::MAX);
        }
        let factor = admitted.default_replication_factor(&topic.name, &layers);
        let mut leave = |reason| admission.not_raised.push((topic.name.to_string(), reason));
        match planner.raise_replicas(topic, factor.min(CLUSTER_REPLICATION_FACTOR)) {
            Ok(command) => {
                if factor < CLUSTER_REPLICATION_FACTOR {
                    leave(format!("The configured replication factor is {factor}."));
                }
                if let Some(command) = command {
                    catalog.apply(&command);
                    admission.commands.push(command);
                }
            }
            Err(fault) => leave(fault.message),
        }
    }
}
