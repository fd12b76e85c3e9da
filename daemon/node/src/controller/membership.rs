//! This node as a member: its registration, its stored progress, the controller's voters, and the
//! responses to nodes that start.
//!
//! What it is not    the rules: those are in `cluster::control`.
//! Invariants        1. a start is counted in the directory before it is counted in the catalog.

use std::rc::Rc;
use std::time::{Duration, Instant};

use cluster::control::{
    Admission, Claim, JoinRequest, Visit, VisitResponse, admit, check_claim, next_protocol_version,
    predecessor, raise_version_for_removal, version_refusal, witness_obstacle,
};
use kafka_lite::catalog::{Catalog, Command, NodeRegistration, NodeState};
use runtime::data_directory::Progress;
use tracing::{info, warn};

use super::jobs::Job;
use super::{Controller, PlanContext, change, explain};
use crate::limits::CONTROLLER_QUORUM_TIMEOUT;
use crate::peers;
use crate::shard::Shard;

/// Pause between two attempts to register.
const REGISTER_PAUSE: Duration = Duration::from_millis(500);

/// Interval at which a start checks for its catalog, and a writer of the progress for its turn.
const POLL_PAUSE: Duration = Duration::from_millis(5);

impl Controller {
    /// Registers a single node when it says something new of itself.
    pub(super) fn register_alone(&self, registration: NodeRegistration) {
        self.submit(Job {
            plan: Box::new(move |catalog, _context| register(catalog, &registration)),
            done: Box::new(|_result| {}),
            requester: None,
            submitted_at: Instant::now(),
        });
    }

    /// Records this start and the node's addresses as soon as there is a quorum. Ends the process
    /// if the catalog shows that the directory must not be a member.
    pub(super) async fn register_member(
        self: Rc<Self>,
        shard: Rc<Shard>,
        registration: NodeRegistration,
    ) {
        let deadline = || Instant::now() + CONTROLLER_QUORUM_TIMEOUT;
        if self.catch_up(&shard, deadline()).await.is_err() {
            warn!("waiting for a majority of the cluster's nodes; topics cannot change until then");
            while self.catch_up(&shard, deadline()).await.is_err() {}
            info!("reached a majority of the cluster's nodes");
        }
        let Some(starts) = self.count_start(&shard).await else {
            return;
        };
        crate::suspects::confirm_logs(&shard);
        let offered = peers::offered_version(&shard, shard.node_id());
        let plan = move |catalog: &Catalog, context: &PlanContext| {
            let state = NodeState {
                replicas_max: u32::try_from(context.partitions_max).unwrap_or(u32::MAX),
                starts,
            };
            let (node_id, mut commands) = (context.node_id, register(catalog, &registration));
            // A founder chooses the version before it admits anybody.
            let if_own = |node| offered.filter(|_| node == node_id);
            if let Some(version) = next_protocol_version(catalog.view(), node_id, if_own) {
                commands.push(Command::SetProtocolVersion { version });
            }
            if catalog.view().node_state(node_id) != Some(state) {
                commands.push(Command::SetNodeState { node_id, state });
            }
            (commands, ())
        };
        while change(&shard, plan.clone()).await.is_err() {
            monoio::time::sleep(REGISTER_PAUSE).await;
        }
    }

    /// Returns the number of starts that the directory has stored; `None` if it is refused.
    async fn count_start(&self, shard: &Shard) -> Option<u64> {
        let (catalog, identity) = (self.snapshot(), &shard.process().identity);
        let claim = Claim {
            cluster_id: identity.cluster_id.clone(),
            node_id: shard.node_id(),
            incarnation: identity.incarnation.into_bytes(),
            starts: self.progress.get().map(|progress| progress.starts),
        };
        if let Err(refusal) = check_claim(&catalog, &claim) {
            let directory = shard.config().data_dir.display();
            let line = format!("data directory {directory}: {refusal}");
            shard.process().failure.note(line);
            return None;
        }
        let recorded = catalog.node_state(claim.node_id).map(|state| state.starts);
        let starts = claim.starts.or(recorded).unwrap_or(0);
        if claim.starts.is_none() {
            self.progress.set(Some(Progress {
                starts,
                controller_offset: self.log.applied(),
                is_recovering: false,
            }));
        }
        let is_stored = self.store_progress(shard, |progress| progress.starts = starts + 1);
        Some(starts + u64::from(is_stored.await))
    }

    /// Changes the stored progress and returns whether it is durable. A failure is not fatal: an
    /// older value only makes the next start begin with an older catalog.
    pub(super) async fn store_progress(
        &self,
        shard: &Shard,
        edit: impl FnOnce(&mut Progress),
    ) -> bool {
        while self.is_storing.replace(true) {
            monoio::time::sleep(POLL_PAUSE).await;
        }
        let mut is_stored = false;
        if let Some(mut progress) = self.progress.get() {
            edit(&mut progress);
            match shard.disk().store_progress(progress).await {
                Ok(()) => is_stored = true,
                Err(error) => warn!(%error, "failed to write sluice.progress"),
            }
            self.progress.set(Some(progress));
        }
        self.is_storing.set(false);
        is_stored
    }

    /// Tells the controller's group which members the catalog asks for.
    pub(super) fn set_members(&self, shard: &Shard) {
        if let Some(founder) = shard.process().identity.founder {
            self.log.set_members(founder.cast_signed());
        }
    }
}

/// Holds back the first start of a member until its catalog lists it: before that it could tell
/// clients nothing. Later starts pass at once.
///
/// # Errors
/// Why the process has to end instead.
pub(crate) async fn wait_until_listed(shard: &Shard) -> Result<(), String> {
    let mut warn_at = Some(Instant::now() + CONTROLLER_QUORUM_TIMEOUT);
    while shard.is_clustered() && !shard.catalog().nodes().contains_key(&shard.node_id()) {
        if let Some(reason) = shard.process().failure.reason() {
            return Err(reason.to_owned());
        }
        if warn_at.take_if(|at| Instant::now() >= *at).is_some() {
            warn!("waiting for the cluster's metadata; check that the nodes can reach each other");
        }
        monoio::time::sleep(POLL_PAUSE).await;
    }
    Ok(())
}

/// The command that registers a node, unless the catalog knows all that it says.
fn register(catalog: &Catalog, registration: &NodeRegistration) -> Vec<Command> {
    if catalog.view().nodes().get(&registration.node_id) == Some(registration) {
        return Vec::new();
    }
    vec![Command::RegisterNode(registration.clone())]
}

/// Responds to a node that is starting.
pub(super) async fn handle_visit(shard: Rc<Shard>, request: Vec<u8>) -> Vec<u8> {
    let cluster_id = shard.process().identity.cluster_id.clone();
    let versions = Visit::versions_of(&request);
    let unreadable = version_refusal(&shard.catalog(), versions);
    let response = match Visit::decode(&request) {
        None => VisitResponse::Unavailable("it runs another release".to_owned()),
        Some(Visit::Join(request) | Visit::JoinWitness(request)) => match unreadable {
            Some(reason) => VisitResponse::Refused(reason),
            None => handle_join(&shard, request, versions.max).await,
        },
        Some(Visit::Rebuild(request)) => crate::repair::handle_rebuild(&shard, request).await,
        Some(Visit::Status(claim)) => {
            let own = claim.filter(|claim| claim.cluster_id == cluster_id);
            let unreadable = unreadable.filter(|_| own.is_some());
            let refusal = own.and_then(|claim| check_claim(&shard.catalog(), &claim).err());
            match refusal.map(|refusal| refusal.to_string()).or(unreadable) {
                Some(reason) => VisitResponse::Refused(reason),
                None => VisitResponse::Member { cluster_id },
            }
        }
    };
    if let VisitResponse::Refused(reason) = &response {
        warn!(reason, "refused a starting node");
    }
    response.encode()
}

/// `version_max` is the newest protocol version of the visitor's release.
async fn handle_join(shard: &Rc<Shard>, request: JoinRequest, version_max: u16) -> VisitResponse {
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
    let offers = peers::offered_versions(shard);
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
        .map(|mut admission| {
            if let Some(node_id) = admission.replaces {
                let offered = |node: i32| offers.get(&node).map(|one| version_max.min(*one));
                let commands = &mut admission.commands;
                raise_version_for_removal(catalog.view(), node_id, offered, commands);
            }
            without_unreadable(catalog, admission)
        })
        .map_err(|refusal| VisitResponse::Refused(refusal.to_string()));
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

/// During a rolling upgrade a node joins without the moves, which older nodes cannot read.
fn without_unreadable(catalog: &Catalog, mut admission: Admission) -> Admission {
    let version = catalog.view().protocol_version();
    if !catalog.view().is_readable_by_all(&admission.commands) {
        let commands = &mut admission.commands;
        commands.retain(|command| command.protocol_version() <= version);
        admission.replaces = None;
    }
    admission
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
