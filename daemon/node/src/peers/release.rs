//! Finds the running nodes of a release before 0.7.0, and refuses their links.
//!
//! Releases 0.2.0 to 0.7.0 all offer protocol version 3, so this is the one place that probes. A
//! node is older than 0.7.0 if it serves the controller's calls but not [`EndsCall`]. One that
//! serves neither is still starting. [`super::start_probe`] asks the same at an earlier time.
//!
//! An empty node is admitted before it can be asked, so no node gets a vote until it has passed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use cluster::control::{Rejection, RejectionAction, may_stop_old_node};
use cluster::controller::Request;
use cluster::link::NodeCard;
use runtime::data_directory::OLD_RELEASE_REFUSAL;
use runtime::task;
use tracing::warn;

use super::beats::tell_all;
use super::calls::{call, exchange};
use super::limits::{PROBE_PAUSE, PROBE_TIMEOUT};
use super::session::{self, Session};
use super::{raft_id, until};
use crate::readers::start::EndsCall;
use crate::shard::Shard;

/// On shard 0: for each node id, the latest process that ran an old release.
#[derive(Default)]
pub(super) struct OldProcesses(RefCell<BTreeMap<i32, u64>>);

/// Finds out whether the release of a node that has come up is supported.
pub(super) async fn check(shard: Rc<Shard>, session: Rc<Session>) {
    let card = &session.card;
    match until(&session.closed, is_supported(&shard, card.node)).await {
        Some(true) => {
            session.is_supported.set(true);
            let node = raft_id(card.node);
            tell_all(&shard, move |there| {
                there.state().groups().set_peer_unverified(node, false);
            });
        }
        Some(false) => {
            let (node, address) = (card.node, session::address(card));
            warn!(node, %address, "refusing a node of a release before 0.7.0; upgrade it");
            let old = &shard.peers().old_processes.0;
            old.borrow_mut().insert(node, card.process_id);
        }
        None => {}
    }
}

async fn is_supported(shard: &Rc<Shard>, node: i32) -> bool {
    loop {
        let term = call(shard, node, Request::Term, Bytes::new(), PROBE_TIMEOUT).await;
        if term.is_ok() {
            let ends = exchange(shard, node, EndsCall::probe(), Bytes::new(), PROBE_TIMEOUT);
            if let Ok(response) = ends.await {
                return response.is_some();
            }
        }
        task::sleep(PROBE_PAUSE).await;
    }
}

/// Whether [`check`] has found that this process runs an old release.
pub(super) fn is_old(shard: &Shard, card: &NodeCard) -> bool {
    let old = shard.peers().old_processes.0.borrow();
    old.get(&card.node) == Some(&card.process_id)
}

/// What makes an old node exit, if the cluster works without it.
pub(super) fn rejection(shard: &Shard) -> Option<Rejection> {
    let catalog = shard.state().try_catalog()?;
    let founder = shard.process().identity.founder?.cast_signed();
    let is_supported = |node| {
        let session = shard.peers().session(node);
        node == shard.node_id() || session.is_some_and(|session| session.is_supported.get())
    };
    may_stop_old_node(&catalog, founder, is_supported).then(|| Rejection {
        reason: OLD_RELEASE_REFUSAL.to_owned(),
        action: RejectionAction::Bar,
    })
}
