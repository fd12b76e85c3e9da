//! Judges the processes that claim to be members, and stops this one when it is rejected.
//!
//! What it is not    the rules: those are in `cluster::control`. All of it runs on shard 0.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster::control::{
    Claimant, Credentials, Observations, Rejection, RejectionAction, Verdict, accepts_rejection,
    controller_members, judge, judge_starting_duplicate, yield_to_duplicate,
    yield_to_older_cluster,
};
use cluster::link::Refusal;
use daemon_config::HostPort;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use tracing::error;

use super::{Endpoint, is_up, nodes_up, session};
use crate::route;
use crate::shard::Shard;

/// A predecessor that lost power is down after one second; a process that outlasts these checks is
/// alive. They are counted, not timed, so that a pause of this node is no evidence.
const RIVAL_CHECKS: u32 = 26;
const RIVAL_CHECK_PAUSE: Duration = Duration::from_millis(50);

/// For each node id, the latest process that has claimed it and when that first did.
#[derive(Default)]
pub(super) struct FirstClaims(RefCell<BTreeMap<i32, (u64, Instant)>>);

impl FirstClaims {
    fn waited(&self, claimant: &Claimant) -> Duration {
        let new = (claimant.card.process_id, Instant::now());
        let mut claims = self.0.borrow_mut();
        let first = claims.entry(claimant.card.node).or_insert(new);
        if first.0 != new.0 {
            *first = new;
        }
        first.1.elapsed()
    }
}

/// The other nodes that have accepted this one, and the reverse.
pub(crate) fn linked_peers(shard: &Shard) -> usize {
    nodes_up(shard).filter(|node| is_up(shard, *node)).count()
}

/// What this node says about itself; `dialed` is the address to which it has connected.
pub(super) fn own(shard: &Shard, endpoint: &Endpoint, dialed: Option<&HostPort>) -> Claimant {
    let has_member_at = |catalog: &CatalogSnapshot, address: &HostPort| {
        let mut others = catalog.staying_nodes().filter(|id| *id != shard.node_id());
        others.any(|id| session::registered_address(catalog, id).as_ref() == Some(address))
    };
    let catalog = shard.state().try_catalog();
    let expects_member = (catalog.zip(dialed))
        .is_some_and(|(catalog, address)| has_member_at(&catalog, address))
        && route::controller(shard).is_some();
    let stored = *endpoint.credentials();
    Claimant {
        card: endpoint.card(shard),
        credentials: Credentials {
            peers_up: u16::try_from(linked_peers(shard)).unwrap_or(u16::MAX),
            expects_member,
            ..stored
        },
    }
}

/// Judges a process of this cluster with another node id.
pub(super) async fn judge_other(shard: &Shard, endpoint: &Endpoint, other: &Claimant) -> Verdict {
    let (peers, card) = (shard.peers(), &other.card);
    let running = || peers.session(card.node).map(|one| one.card.clone());
    // Its count of starts may have risen since it sent this one.
    if running().is_some_and(|running| running.is_same_process(card)) {
        return Verdict::Accept;
    }
    let waited = peers.first_claims.waited(other);
    for _ in 0..RIVAL_CHECKS {
        if peers.watch.is_taken(card) {
            task::sleep(RIVAL_CHECK_PAUSE).await;
        }
    }
    let is_taken = peers.watch.is_taken(card);
    let rival = running().filter(|running| is_taken && !running.is_same_process(card));
    let seen = Observations {
        rival: rival.as_ref(),
        waited,
        has_moved: endpoint.credentials().has_moved,
    };
    let catalog = shard.state().try_catalog();
    match catalog.map_or(Verdict::Accept, |catalog| judge(&catalog, other, seen)) {
        Verdict::Accept if is_taken => Verdict::Wait,
        verdict @ (Verdict::Accept | Verdict::Wait | Verdict::Reject(_)) => verdict,
    }
}

/// Why a starting member of this cluster must not go on, if so.
pub(crate) async fn judge_visitor(shard: &Shard, visitor: &Claimant) -> Option<Rejection> {
    let endpoint = shard.process().endpoint.as_ref()?;
    let own = own(shard, endpoint, None);
    if own.card.is_same_process(&visitor.card) {
        return None;
    }
    if own.card.node == visitor.card.node {
        let outcome = judge_starting_duplicate(&own, visitor);
        return outcome.map(|yielding| stop_rejected(shard, yielding)).err();
    }
    match judge_other(shard, endpoint, visitor).await {
        Verdict::Reject(rejection) => Some(rejection),
        Verdict::Accept | Verdict::Wait => None,
    }
}

/// Why this node must not go on, by its own catalog.
pub(crate) fn judge_self(shard: &Shard, catalog: &CatalogSnapshot) -> Option<Rejection> {
    let own = own(shard, shard.process().endpoint.as_ref()?, None);
    let seen = Observations {
        // Whether it may have a new address is for the others to say.
        has_moved: true,
        ..Observations::default()
    };
    match judge(catalog, &own, seen) {
        Verdict::Reject(rejection) => Some(rejection),
        Verdict::Accept | Verdict::Wait => None,
    }
}

/// After a greeting between two processes that can have no link: stops this one if it is the one
/// that must not run.
pub(super) fn handle_conflict(shard: &Shard, own: &Claimant, other: &Claimant) {
    let is_founder = shard.process().identity.founder == Some(own.card.node.cast_unsigned());
    let rejection = match own.card.negotiate(&other.card) {
        Err(Refusal::DuplicateNode) => yield_to_duplicate(own, other),
        Err(Refusal::ForeignCluster) if is_founder => {
            let catalog = shard.state().try_catalog();
            let catalog = catalog.filter(|catalog| !catalog.nodes().is_empty());
            catalog.and_then(|catalog| yield_to_older_cluster(&catalog, other))
        }
        Ok(_) | Err(_) => None,
    };
    if let Some(rejection) = rejection {
        stop_rejected(shard, rejection);
    }
}

/// Stops this node, unless the one that has rejected its greeting has no say.
pub(super) fn handle_rejection(
    shard: &Shard,
    own: &Claimant,
    by: &Claimant,
    mut rejection: Rejection,
) {
    let catalog = shard.state().try_catalog();
    if catalog.is_some_and(|catalog| accepts_rejection(&catalog, own.credentials, by))
        && !shard.controller().is_some_and(|one| one.is_recovering())
    {
        // Its seeds have not rejected it, so they might let it serve clients after a restart too.
        if rejection.action == RejectionAction::Exit {
            rejection.action = RejectionAction::Bar;
        }
        stop_rejected(shard, rejection);
    }
}

/// Ends the process; its main thread takes the action.
pub(crate) fn stop_rejected(shard: &Shard, mut rejection: Rejection) {
    let process = shard.process();
    let catalog = shard.state().try_catalog();
    let commits_alone =
        (catalog.zip(process.identity.founder)).is_some_and(|(catalog, founder)| {
            controller_members(&catalog, founder.cast_signed()).voters == [shard.node_id()]
        });
    // It may have acknowledged records that a rebuild would delete.
    if rejection.action == RejectionAction::Rebuild && commits_alone {
        rejection.action = RejectionAction::Bar;
    }
    let directory = shard.config().data_dir.display();
    let line = format!("data directory {directory}: {}", rejection.reason);
    if let Some(endpoint) = &process.endpoint
        && endpoint.rejection.set(rejection).is_ok()
    {
        error!("{line}");
    }
    process.failure.note(line);
}
