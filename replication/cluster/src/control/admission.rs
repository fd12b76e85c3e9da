//! Who may join a cluster or return to it, and what a new node gets: its predecessor's replicas,
//! the third replica of every topic, or its share.

use kafka_lite::catalog::{
    Availability, Catalog, CatalogSnapshot, Command, NodeRegistration, NodeRole, NodeState,
    Planner, Topic,
};
use kafka_lite::limits::CLUSTER_REPLICATION_FACTOR;
use kafka_lite::order::StableSort;
use kafka_lite::topic_config::ConfigMap;
use replication::planted;
use thiserror::Error;

use super::visit::{Claim, JoinRequest};
use super::voters::NODES_MAX;

/// The first id for a replacement whose configuration names its predecessor's id. Operators rarely
/// choose one this high; Kafka's generated broker ids began here too.
const GENERATED_ID_MIN: i32 = 1001;

/// Why a data directory cannot be a member. Starting it again does not help.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MembershipRefusal {
    /// The id belongs to another directory.
    #[error(
        "node id {0} belongs to another data directory, and ids are never reused: to replace \
         that node, start on an empty directory at its RPC address; to add a node, start without \
         --node-id or with an unused id"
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
         the cluster {expected}; it may lack acknowledged records and votes, so it can join only \
         empty, as a new node"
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
    /// The node whose replicas it takes over.
    pub replaces: Option<i32>,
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

/// The member that an empty directory replaces: the one that was at its RPC address.
pub fn predecessor(catalog: &CatalogSnapshot, wanted: &NodeRegistration) -> Option<i32> {
    let is_replaced = |node: &NodeRegistration| {
        node.incarnation != wanted.incarnation
            && node.rpc_port == wanted.rpc_port
            && node.rpc_host.eq_ignore_ascii_case(&wanted.rpc_host)
    };
    let is_replaced = |node_id: &i32| catalog.nodes().get(node_id).is_some_and(is_replaced);
    // An earlier predecessor may not be gone yet. It has given its replicas to this one.
    let staying = catalog.staying_nodes().find(is_replaced);
    staying.or_else(|| catalog.nodes().keys().copied().find(is_replaced))
}

/// The replaced nodes whose vote `own` may do without, if it is one of the two replicas that a
/// moving partition had. A node that is itself being removed gets none, so that two voters never
/// both go on alone.
pub fn replaced_peers(catalog: &CatalogSnapshot, topic: &Topic, index: i32, own: i32) -> Vec<i32> {
    let is_removing = |node_id| catalog.availability(node_id) == Availability::Removing;
    let is_replaced = |node_id: &i32| {
        // Another directory has registered at its address.
        let node = catalog.nodes().get(node_id);
        is_removing(*node_id) && node.is_some_and(|node| predecessor(catalog, node).is_some())
    };
    let moving = topic.moving(index).filter(|moving| {
        moving.from.len() == 2
            && !moving.is_new(own)
            && !is_removing(own)
            && !catalog.is_witness(own)
    });
    let leaving = moving.into_iter().flat_map(|moving| &moving.leaving);
    leaving.map(|one| one.node_id).filter(is_replaced).collect()
}

/// Plans the admission of an empty directory, with the replicas that it gets. `static_configs` are
/// those of the node that plans. The caller has checked that the [`predecessor`] is down.
///
/// # Errors
/// The id that the operator named is taken, the directory has run before, or the cluster is full.
pub fn admit(
    catalog: &Catalog,
    static_configs: &ConfigMap,
    request: &JoinRequest,
    nodes_down: &[i32],
) -> Result<Admission, MembershipRefusal> {
    let view = catalog.view();
    let wanted = &request.registration;
    let mut nodes = view.nodes().values();
    let mut admission = Admission {
        node_id: wanted.node_id,
        replaces: None,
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
    admission.replaces = predecessor(view, wanted);
    let node_id = choose_id(view, request, admission.replaces.is_some())?;
    let is_other = |node: &i32| Some(*node) != admission.replaces;
    let others = view.staying_nodes().filter(is_other).count();
    if others >= NODES_MAX {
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
    let role = choose_role(view, request, admission.replaces);
    if role.is_some() {
        admission.commands.push(Command::SetRole { node_id, role });
    }
    if let Some(node_id) = admission.replaces {
        admission.commands.push(Command::SetAvailability {
            node_id,
            availability: Availability::Removing,
        });
    }
    let mut admitted = catalog.clone();
    for command in &admission.commands {
        admitted.apply(command);
    }
    let mut planner = Planner::new(&admitted, admitted.view().layers(node_id, static_configs))
        .with_partitions_max(usize::MAX)
        .with_nodes_down(nodes_down);
    if let Some(replaced) = admission.replaces {
        let evacuation = planner.evacuate(replaced, Some(node_id));
        admission.commands.extend(evacuation.commands);
        // A node that was being removed has nothing left to inherit.
        let was_removed = view.availability(replaced) == Availability::Removing;
        if was_removed && others + 1 == CLUSTER_REPLICATION_FACTOR {
            grow(catalog.clone(), static_configs, &mut admission);
        }
    } else if others >= CLUSTER_REPLICATION_FACTOR {
        admission.commands.extend(planner.rebalance());
    } else if others + 1 == CLUSTER_REPLICATION_FACTOR {
        grow(catalog.clone(), static_configs, &mut admission);
    }
    Ok(admission)
}

/// The replacement of a standby or partner is one too.
fn choose_role(
    catalog: &CatalogSnapshot,
    request: &JoinRequest,
    replaces: Option<i32>,
) -> Option<NodeRole> {
    if request.is_witness {
        return Some(NodeRole::Witness);
    }
    catalog
        .role(replaces?)
        .filter(|role| *role != NodeRole::Witness)
}

/// A replacement has its predecessor's configuration file, so it cannot insist on the id in there.
/// Neither can a node that was removed, as by a recovery, and returns empty.
fn choose_id(
    catalog: &CatalogSnapshot,
    request: &JoinRequest,
    is_replacement: bool,
) -> Result<i32, MembershipRefusal> {
    let wanted = request.registration.node_id;
    let first = match request.is_id_required && catalog.is_node_id_used(wanted) {
        false => wanted.max(0),
        true if is_replacement => GENERATED_ID_MIN,
        true if catalog.is_removed(wanted) && !planted!(RemovedIdRefused) => GENERATED_ID_MIN,
        true => return Err(MembershipRefusal::IdUsed(wanted)),
    };
    let unused = (first..=i32::MAX).find(|node_id| !catalog.is_node_id_used(*node_id));
    unused.ok_or(MembershipRefusal::IdUsed(wanted))
}

/// Raises every topic to its default replication factor, the internal ones first and regardless of
/// the nodes' limits.
pub(super) fn grow(mut catalog: Catalog, static_configs: &ConfigMap, admission: &mut Admission) {
    for command in &admission.commands {
        catalog.apply(command);
    }
    let admitted = catalog.snapshot();
    let layers = admitted.layers(admission.node_id, static_configs);
    let mut topics = admitted.topics_by_name();
    topics.stable_sort_by_key(|topic| !topic.is_internal());
    for topic in topics {
        let mut planner = Planner::new(&catalog, layers);
        if !topic.is_internal() {
            planner = planner.with_partitions_max(usize::MAX);
        }
        let factor = admitted.default_replication_factor(&topic.name, &layers);
        let mut leave = |reason| admission.not_raised.push((topic.name.to_string(), reason));
        let reachable = admitted
            .staying_nodes()
            .count()
            .min(CLUSTER_REPLICATION_FACTOR);
        match planner.raise_replicas(topic, factor.min(reachable)) {
            Ok(command) => {
                if factor < reachable {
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
