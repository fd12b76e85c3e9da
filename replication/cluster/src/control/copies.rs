//! Which process may act as a member, when its data directory may have been copied or restored.
//!
//! A member is judged when it starts and at each link for beats. No other link exists without that
//! one, so a rejected process has no vote and no acknowledgement counted.
//!
//! Invariants        1. a directory is rebuilt only at its member's address, while that is down.
//!                   2. of two processes with one node id that meet, exactly one yields.

use std::time::Duration;

use kafka_lite::catalog::{CatalogSnapshot, NodeRegistration};
use replication::planted;
use serde::{Deserialize, Serialize};

use super::admission::{MembershipRefusal, check_claim};
use super::visit::Claim;
use crate::link::NodeCard;

/// How long a member at a new address waits for its links. If it is a copy of a whole disk, the
/// original has this time to finish a restart.
pub const NEW_ADDRESS_DELAY: Duration = Duration::from_secs(10);

/// Below this number of nodes, the founder of a cluster may commit alone.
pub const REPLICATED_NODES_MIN: usize = 3;

/// What a member says about itself after its card. Older releases do not send it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// Starts that its directory has counted; `None` if the count is lost.
    pub starts: Option<u64>,
    /// Its files are not those that it wrote.
    pub is_copy: bool,
    /// When it started, its catalog had another RPC address for it.
    pub has_moved: bool,
    /// The other nodes with which it has working links.
    pub peers_up: u16,
    /// Its cluster has a controller, and a member at the address that it has connected to.
    pub expects_member: bool,
}

/// A process that claims to be a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimant {
    /// Who and where it is.
    pub card: NodeCard,
    /// What speaks for it.
    pub credentials: Credentials,
}

/// Why a process must not act as a member, and what it does about that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// For the operator.
    pub reason: String,
    /// For the process.
    pub action: RejectionAction,
}

/// What a rejected process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionAction {
    /// It exits; its next start is judged again.
    Exit,
    /// It exits and refuses later starts, at which the evidence may be gone.
    Bar,
    /// It gives up its directory and joins as an empty node.
    Rebuild,
}

/// What the judging node knows beside its catalog.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observations<'a> {
    /// Another process with the claimant's node id that is up.
    pub rival: Option<&'a NodeCard>,
    /// Time since the claimant first asked this node.
    pub waited: Duration,
    /// This node is at a new address too, as when a whole cluster was moved.
    pub has_moved: bool,
}

/// The decision about a claimant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It gets its links.
    Accept,
    /// It asks again.
    Wait,
    /// It is not the member.
    Reject(Rejection),
}

impl Claimant {
    /// What the catalog can check.
    pub fn claim(&self) -> Claim {
        Claim::of(&self.card, self.credentials.starts)
    }

    /// Of two processes with one node id, the one with the higher rank is the member.
    fn rank(&self) -> impl Ord + use<> {
        let one = self.credentials;
        (one.peers_up > 0, one.starts, !one.is_copy, !one.has_moved)
    }
}

fn is_at(card: &NodeCard, node: &NodeRegistration) -> bool {
    card.port == node.rpc_port && card.host.eq_ignore_ascii_case(&node.rpc_host)
}

fn reject(refusal: &MembershipRefusal, action: RejectionAction) -> Verdict {
    let reason = refusal.to_string();
    Verdict::Reject(Rejection { reason, action })
}

/// Why a second process with the node id of `member` must stop.
fn duplicate_of(member: &NodeCard) -> Rejection {
    let (node, host, port) = (member.node, &member.host, member.port);
    Rejection {
        reason: format!(
            "node {node} already runs at {host}:{port}, so this directory is a copy; empty it to \
             join as a new node"
        ),
        action: RejectionAction::Bar,
    }
}

/// Judges a process of this cluster by the catalog.
pub fn judge(catalog: &CatalogSnapshot, claimant: &Claimant, seen: Observations<'_>) -> Verdict {
    let Claimant { card, credentials } = claimant;
    let went_back = match check_claim(catalog, &claimant.claim()) {
        Ok(()) => None,
        Err(MembershipRefusal::WentBack { .. }) if planted!(OlderCopyAccepted) => None,
        Err(refusal @ MembershipRefusal::WentBack { .. }) => Some(refusal),
        Err(refusal) => return reject(&refusal, RejectionAction::Exit),
    };
    let registered = catalog.nodes().get(&card.node);
    let Some((registered, state)) = registered.zip(catalog.node_state(card.node)) else {
        return seen.rival.map_or(Verdict::Accept, |_| Verdict::Wait);
    };
    // The claimant has counted a start, perhaps at a new address, that this catalog lacks.
    let is_catalog_behind = credentials.starts > Some(state.starts);
    if let Some(rival) = seen.rival.filter(|_| !planted!(CopyDisplacesMember)) {
        return match is_at(rival, registered) && !is_catalog_behind {
            true => Verdict::Reject(duplicate_of(rival)),
            false => Verdict::Wait,
        };
    }
    let is_at_home = is_at(card, registered);
    match went_back {
        Some(refusal) if is_at_home => reject(&refusal, RejectionAction::Rebuild),
        Some(refusal) => reject(&refusal, RejectionAction::Exit),
        None if is_at_home || seen.has_moved => Verdict::Accept,
        None if credentials.is_copy && !is_catalog_behind && !planted!(CopyTakesOver) => {
            let (node, host, port) = (card.node, &registered.rpc_host, registered.rpc_port);
            Verdict::Reject(Rejection {
                reason: format!(
                    "it is a copy of node {node}, whose RPC address is {host}:{port}; empty it to \
                     join as a new node, or, if the original is gone for good, delete its \
                     sluice.progress"
                ),
                action: RejectionAction::Exit,
            })
        }
        None if seen.waited < NEW_ADDRESS_DELAY => Verdict::Wait,
        None => Verdict::Accept,
    }
}

/// Why `own` yields to a running process with its cluster id and node id, if it does.
pub fn yield_to_duplicate(own: &Claimant, other: &Claimant) -> Option<Rejection> {
    let key = |one: &Claimant| (one.rank(), one.card.process_id);
    (key(own) < key(other)).then(|| duplicate_of(&other.card))
}

/// Decides between a running process and a starting one with the same node id. `Ok` is for the
/// running one, which yields only to a higher rank.
///
/// # Errors
/// The rejection of the starting one.
pub fn judge_starting_duplicate(
    running: &Claimant,
    starting: &Claimant,
) -> Result<Rejection, Rejection> {
    match running.rank() < starting.rank() {
        true => Ok(duplicate_of(&starting.card)),
        false => Err(duplicate_of(&running.card)),
    }
}

/// Whether a running node stops when `other` rejects it. A node that this one would reject too has
/// a say only if it is linked to more nodes.
pub fn accepts_rejection(catalog: &CatalogSnapshot, own: Credentials, other: &Claimant) -> bool {
    match check_claim(catalog, &other.claim()) {
        Ok(()) => true,
        Err(MembershipRefusal::Removed(_)) => false,
        Err(_) => other.credentials.peers_up > own.peers_up,
    }
}

/// Why a founder yields to a node of another cluster, if it does: it has founded its own at the
/// address of one of that cluster's members, while none of them could be heard.
pub fn yield_to_older_cluster(catalog: &CatalogSnapshot, other: &Claimant) -> Option<Rejection> {
    let yields = other.credentials.expects_member && catalog.nodes().len() < REPLICATED_NODES_MIN;
    let NodeCard {
        cluster_id,
        host,
        port,
        ..
    } = &other.card;
    yields.then(|| Rejection {
        reason: format!(
            "it has founded a second cluster at the address of a member of cluster {cluster_id}, \
             which runs at {host}:{port}; empty it to join that cluster, or remove the member there"
        ),
        action: RejectionAction::Bar,
    })
}
