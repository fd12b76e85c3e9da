//! Sites with two gateways: the role of the second node, and the admission of a witness.
//!
//! Two nodes cannot tell a failed peer from a failed link, so they never fail over by themselves.

use kafka_lite::catalog::{Catalog, CatalogSnapshot, Command, NodeRole};
use kafka_lite::topic_config::ConfigMap;
use replication::NodeId;

use super::admission::{Admission, grow, predecessor};
use super::visit::{JoinRequest, VisitResponse};
use crate::host::Roles;

/// The roles as the replicas need them.
pub fn roles(catalog: &CatalogSnapshot) -> Roles {
    let id = |node_id: i32| NodeId(node_id.cast_unsigned());
    Roles {
        witnesses: catalog.witnesses().map(id).collect(),
        standby: catalog.standby().map(id),
    }
}

/// Plans, on node `own`, the role that the number of nodes asks for. When a second node first gets
/// one, all topics get a replica there.
///
/// `second_role` is what `own` is configured to give. The node without a role decides, or else the
/// controller's leader, so that two configurations never take turns.
pub fn plan_roles(
    catalog: &Catalog,
    static_configs: &ConfigMap,
    own: i32,
    leads_controller: bool,
    second_role: NodeRole,
) -> Admission {
    let view = catalog.view();
    let mut plan = Admission {
        node_id: own,
        replaces: None,
        commands: Vec::new(),
        not_raised: Vec::new(),
    };
    let set = |node_id, role| Command::SetRole { node_id, role };
    if let Some((second, role)) = view.second_node() {
        if second != own && role != second_role {
            plan.commands.push(set(second, Some(second_role)));
        }
    } else if leads_controller && !view.is_pair() {
        let ended = view.assigned_roles();
        let ended = ended.filter(|(_, role)| *role != NodeRole::Witness);
        plan.commands = ended.map(|(node_id, _)| set(node_id, None)).collect();
    } else if leads_controller
        && view.staying_nodes().any(|node_id| node_id == own)
        && let Some(second) = view.staying_nodes().find(|node_id| *node_id != own)
    {
        plan.commands.push(set(second, Some(second_role)));
        grow(catalog.clone(), static_configs, &mut plan);
    }
    plan
}

/// The response to a witness that cannot join, now or at all.
pub fn witness_obstacle(catalog: &CatalogSnapshot, request: &JoinRequest) -> Option<VisitResponse> {
    if !request.is_witness {
        return None;
    }
    let wanted = &request.registration;
    let witnesses = catalog
        .witnesses()
        .filter_map(|id| catalog.nodes().get(&id));
    let mut elsewhere = witnesses
        .filter(|one| (&one.rpc_host, one.rpc_port) != (&wanted.rpc_host, wanted.rpc_port));
    if let Some(other) = elsewhere.next() {
        return Some(VisitResponse::Refused(format!(
            "node {} is the cluster's witness already; remove it first, or start this one at its \
             address",
            other.node_id
        )));
    }
    let replaced = predecessor(catalog, wanted);
    if let Some(data_node) = replaced.filter(|node_id| !catalog.is_witness(*node_id)) {
        return Some(VisitResponse::Refused(format!(
            "a witness cannot replace node {data_node}, the data node at this address; start it \
             without --witness"
        )));
    }
    let data_nodes = catalog.nodes().len() - catalog.witnesses().count();
    let reason = "a witness joins after two data nodes";
    (data_nodes < 2).then(|| VisitResponse::Unavailable(reason.to_owned()))
}
