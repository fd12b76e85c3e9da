//! This node in the catalog: its addresses, its counted starts and its stored progress.
//!
//! Invariants        1. a start is counted in the directory before it is counted in the catalog.
//!                   2. only the first start is counted without a link to another node. An older
//!                      copy that commits alone could otherwise catch up with the original's count.

use std::rc::Rc;
use std::time::{Duration, Instant};

use cluster::control::{NEW_ADDRESS_DELAY, REPLICATED_NODES_MIN, next_protocol_version};
use daemon_node_base::limits::CONTROLLER_QUORUM_TIMEOUT;
use daemon_runtime::data_directory::{Origin, Progress};
use daemon_runtime::task;
use kafka_lite::catalog::{Catalog, Command, NodeRegistration, NodeState};
use tracing::{info, warn};

use super::jobs::Job;
use super::{Controller, PlanContext, change};
use crate::peers;
use crate::shard::Shard;

/// Pause between two attempts to register, and between two checks for a new node.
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

    /// Tells the links if the replayed catalog has another RPC address for this node.
    pub(super) fn note_new_address(&self, shard: &Shard) {
        let (catalog, endpoint) = (self.snapshot(), shard.process().endpoint.as_ref());
        let known = peers::registered_address(&catalog, shard.node_id());
        if let Some((before, endpoint)) = known.zip(endpoint)
            && before != *endpoint.advertised()
        {
            endpoint.credentials().has_moved = true;
            let seconds = NEW_ADDRESS_DELAY.as_secs();
            info!(
                %before,
                "this node has a new RPC address; the others accept it after {seconds} seconds, \
                 unless the node returns at the old one"
            );
        }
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
        if let Some(rejection) = peers::judge_self(&shard, &self.snapshot()) {
            return peers::stop_rejected(&shard, rejection);
        }
        self.has_caught_up.set(true);
        self.renew_lost_progress(&shard, self.log.applied());
        self.set_members(&shard);
        crate::suspects::confirm_logs(&shard);
        // Until the cluster has three nodes, each new one counts as a start: a copy from before it
        // joined would commit alone, so it must be recognised as older.
        let linked_nodes = || {
            let is_linked = peers::linked_peers(&shard) > 0;
            usize::from(is_linked) * self.snapshot().nodes().len()
        };
        loop {
            let nodes = linked_nodes();
            let starts = self.count_start(&shard, nodes > 0).await;
            record_start(&shard, &registration, starts).await;
            if nodes >= REPLICATED_NODES_MIN {
                return;
            }
            while linked_nodes() <= nodes {
                task::sleep(REGISTER_PAUSE).await;
            }
        }
    }

    /// Starts from the catalog's count if `sluice.progress` is missing or corrupt.
    pub(super) fn renew_lost_progress(&self, shard: &Shard, controller_offset: i64) {
        let state = self.snapshot().node_state(shard.node_id());
        let renewed = Progress {
            starts: state.map_or(0, |state| state.starts),
            controller_offset,
            ..Progress::default()
        };
        self.progress.set(self.progress.get().or(Some(renewed)));
    }

    /// Returns the number of starts that the directory has stored, unless storing has failed.
    async fn count_start(&self, shard: &Shard, is_linked: bool) -> Option<u64> {
        let endpoint = shard.process().endpoint.as_ref();
        let has_moved = endpoint.is_some_and(|endpoint| endpoint.credentials().has_moved);
        let is_accepted = is_linked || !has_moved && self.snapshot().nodes().len() < 2;
        let is_stored = self.store_progress(shard, |progress| {
            progress.starts += u64::from(is_linked || progress.starts == 0);
            progress.is_upgrading = false;
            if is_accepted {
                progress.origin = Origin::Original;
            }
        });
        let is_stored = is_stored.await;
        let progress = self.progress.get().filter(|_| is_stored);
        progress.map(|progress| progress.starts)
    }

    /// Changes the stored progress and returns whether it is durable. A failure is not fatal: an
    /// older value only makes the next start begin with an older catalog.
    pub(super) async fn store_progress(
        &self,
        shard: &Shard,
        edit: impl FnOnce(&mut Progress),
    ) -> bool {
        while self.is_storing.replace(true) {
            task::sleep(POLL_PAUSE).await;
        }
        let mut is_stored = false;
        if let Some(mut progress) = self.progress.get() {
            edit(&mut progress);
            progress.incarnation = Some(shard.process().identity.incarnation);
            match shard.disk().store_progress(progress).await {
                Ok(()) => is_stored = true,
                Err(error) => warn!(%error, "failed to write sluice.progress"),
            }
            self.progress.set(Some(progress));
            if let Some(endpoint) = &shard.process().endpoint {
                endpoint.set_progress(Some(progress));
            }
        }
        self.is_storing.set(false);
        is_stored
    }
}

/// Commits the node's addresses, limit and count of starts; `None` leaves the count as it is.
async fn record_start(shard: &Rc<Shard>, registration: &NodeRegistration, starts: Option<u64>) {
    let offered = peers::offered_version(shard, shard.node_id());
    let registration = registration.clone();
    let plan = move |catalog: &Catalog, context: &PlanContext| {
        let (node_id, mut commands) = (context.node_id, register(catalog, &registration));
        let recorded = catalog.view().node_state(node_id);
        let state = NodeState {
            replicas_max: u32::try_from(context.partitions_max).unwrap_or(u32::MAX),
            starts: starts.max(recorded.map(|one| one.starts)).unwrap_or(0),
        };
        // A founder chooses the version before it admits anybody.
        let if_own = |node| offered.filter(|_| node == node_id);
        if let Some(version) = next_protocol_version(catalog.view(), node_id, if_own) {
            commands.push(Command::SetProtocolVersion { version });
        }
        if recorded != Some(state) {
            commands.push(Command::SetNodeState { node_id, state });
        }
        (commands, ())
    };
    while change(shard, plan.clone()).await.is_err() {
        task::sleep(REGISTER_PAUSE).await;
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
        task::sleep(POLL_PAUSE).await;
    }
    Ok(())
}

/// The command that registers a node, unless the catalog knows all that it says.
fn register(catalog: &Catalog, registration: &NodeRegistration) -> Vec<Command> {
    if catalog.view().nodes().get(&registration.node_id) == Some(registration) {
        return Vec::new();
    }
    let mut commands = vec![Command::RegisterNode(registration.clone())];
    // A catalog that was restored from a bucket has topics and no node.
    if catalog.view().nodes().is_empty() && catalog.view().topics().next().is_none() {
        commands.extend(daemon_config::Config::new_cluster_commands());
        commands.push(daemon_config::site::recorded_keys::new_site_command());
    }
    commands
}
