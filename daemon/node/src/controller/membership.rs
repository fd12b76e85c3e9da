//! The members of the cluster: the controller's voters, and the responses to nodes that start.
//!
//! What it is not    the rules: those are in `cluster::control`.

use std::rc::Rc;

use cluster::control::{
    Admission, Claim, Claimant, JoinRequest, MembershipRefusal, Rejection, RejectionAction, Visit,
    VisitResponse, admit, check_claim, predecessor, version_refusal, witness_obstacle,
};
use kafka_lite::catalog::{Command, NodeRegistration};
use tracing::{info, warn};

use super::{Controller, change, explain};
use crate::peers;
use crate::shard::Shard;

impl Controller {
    /// Tells the controller's group which members the catalog asks for.
    pub(super) fn set_members(&self, shard: &Shard) {
        // Without the stored progress the catalog starts empty, and would ask for past members.
        if let (Some(founder), Some(_)) = (shard.process().identity.founder, self.progress.get()) {
            self.log.set_members(founder.cast_signed());
        }
    }
}

/// Responds to a node that is starting.
pub(super) async fn handle_visit(shard: Rc<Shard>, request: Vec<u8>) -> Vec<u8> {
    let cluster_id = shard.process().identity.cluster_id.clone();
    let versions = Visit::versions_of(&request);
    let visitor = Visit::claimant_of(&request);
    let unreadable = version_refusal(&shard.catalog(), versions);
    let response = match Visit::decode(&request) {
        None => VisitResponse::Unavailable("it runs another release".to_owned()),
        Some(Visit::Join(request) | Visit::JoinWitness(request)) => match unreadable {
            Some(reason) => VisitResponse::Refused(reason),
            None => handle_join(&shard, request).await,
        },
        Some(Visit::Rebuild(request)) => crate::repair::handle_rebuild(&shard, request).await,
        Some(Visit::Status(Some(claim))) if claim.cluster_id == cluster_id => match unreadable {
            Some(reason) => VisitResponse::Refused(reason),
            None => {
                let refusal = check_visitor(&shard, &claim, visitor).await;
                refusal.unwrap_or(VisitResponse::Member { cluster_id })
            }
        },
        Some(Visit::Status(_)) => VisitResponse::Member { cluster_id },
    };
    if let VisitResponse::Refused(reason) | VisitResponse::Rejected(Rejection { reason, .. }) =
        &response
    {
        warn!(reason, "refused a starting node");
    }
    response.encode()
}

/// The refusal of a starting node that has data of this cluster, if there is one.
async fn check_visitor(
    shard: &Shard,
    claim: &Claim,
    visitor: Option<Claimant>,
) -> Option<VisitResponse> {
    if let Some(visitor) = visitor {
        let rejection = peers::judge_visitor(shard, &visitor).await;
        return rejection.map(VisitResponse::Rejected);
    }
    let refusal = check_claim(&shard.catalog(), claim).err();
    refusal.map(|refusal| VisitResponse::Refused(refusal.to_string()))
}

/// A directory that was restored to the state before it joined asks again as a new one.
fn refuse_admission(refusal: &MembershipRefusal) -> VisitResponse {
    let action = match matches!(refusal, MembershipRefusal::WentBack { .. }) {
        true => RejectionAction::Rebuild,
        false => RejectionAction::Exit,
    };
    let reason = refusal.to_string();
    VisitResponse::Rejected(Rejection { reason, action })
}

async fn handle_join(shard: &Rc<Shard>, request: JoinRequest) -> VisitResponse {
    let identity = &shard.process().identity;
    let founder = identity.founder.unwrap_or(identity.node_id).cast_signed();
    let NodeRegistration {
        rpc_host, rpc_port, ..
    } = &request.registration;
    crate::suspects::handle_lost_directory(shard, rpc_host, *rpc_port);
    // The founder's id and limit must be in the catalog before any other node's.
    if shard.catalog().node_state(shard.node_id()).is_none() {
        return VisitResponse::Unavailable("still starting".to_owned());
    }
    if shard.controller().is_some_and(|one| one.is_recovering()) {
        return VisitResponse::Unavailable("a recovery is in progress".to_owned());
    }
    if let Some(response) = witness_obstacle(&shard.catalog(), &request) {
        return response;
    }
    let admitted = change(shard, move |catalog, context| {
        let replaced = predecessor(catalog.view(), &request.registration);
        if let Some(node_id) = replaced.filter(|one| !context.nodes_down.contains(one)) {
            let reason = format!("node {node_id} has the same RPC address and is still up");
            return (Vec::new(), Err(VisitResponse::Unavailable(reason)));
        }
        let admission = admit(
            catalog,
            &context.static_configs,
            &request,
            &context.nodes_down,
        )
        .map_err(|refusal| refuse_admission(&refusal));
        let commands = admission.as_ref().map(|one| one.commands.clone());
        (commands.unwrap_or_default(), admission)
    });
    let admitted = admitted.await;
    // A recovery that began meanwhile bars the new id too. The node asks again and gets another.
    if shard.controller().is_some_and(|one| one.is_recovering()) {
        return VisitResponse::Unavailable("a recovery is in progress".to_owned());
    }
    match admitted {
        Ok(Ok(admission)) => {
            log_admission(&admission);
            VisitResponse::Admitted {
                cluster_id: identity.cluster_id.clone(),
                node_id: admission.node_id,
                founder,
                site: identity.site.clone().unwrap_or_default(),
            }
        }
        Ok(Err(response)) => response,
        Err(code) => {
            let reason = explain(code).unwrap_or_else(|| code.name());
            VisitResponse::Unavailable(reason.to_owned())
        }
    }
}

fn log_admission(admission: &Admission) {
    let is_raised = |command: &&Command| matches!(command, Command::SetReplicas { .. });
    let topics = admission.commands.iter().filter(is_raised).count();
    info!(
        node_id = admission.node_id,
        "admitted a node to the cluster"
    );
    if let Some(replaced) = admission.replaces {
        warn!(
            node_id = admission.node_id,
            replaced, "an empty node has the address of a member that is down, and replaces it"
        );
    }
    if topics > 0 {
        info!(
            topics,
            "the cluster has three nodes; adding replicas to its topics"
        );
    }
    if let Some((first, reason)) = admission.not_raised.first() {
        let topics = admission.not_raised.len();
        warn!(
            topics,
            first, reason, "some topics keep fewer than three replicas"
        );
    }
}
