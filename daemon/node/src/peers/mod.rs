//! The links of a shard to the other nodes of its cluster.
//!
//! What it is        sockets, TLS and memory around the rules in the crate `cluster`. Every shard
//!                   connects to every node that is up, with one link per lane, and only writes on
//!                   it. Shard 0 also accepts connections and exchanges the node's beats.
//! What it is not    active on a single node, which has no [`Endpoint`].
//! Reading order     `beats` (who is up), `session`, `outbound`, `inbound`, then `calls`.
//! Layout            docs/formats/cluster-links.md

mod beats;
mod calls;
mod claimants;
mod dial;
mod endpoint;
mod epochs;
mod fence;
mod forward;
mod inbound;
mod leaders;
mod limits;
mod link;
mod listener;
mod metrics;
mod outbound;
mod rejections;
mod resolver;
mod session;
pub mod status;
mod survival;
mod time;
mod tunnel;
mod visit;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon_config::tls::cluster as tls;
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use replication::NodeId;
use tracing::{info, warn};

use self::beats::Watch;
use self::calls::Calls;
pub(crate) use self::calls::serve_if;
pub use self::calls::{Call, CallError, call, call_others, serve, serve_visits};
use self::claimants::FirstClaims;
pub(crate) use self::claimants::{judge_self, judge_visitor, linked_peers, stop_rejected};
pub use self::endpoint::Endpoint;
pub use self::epochs::report_leaders;
pub use self::fence::{FencedWriter, OnAccepted, Order, current_fence};
use self::forward::Forwards;
pub(crate) use self::forward::send_deferred;
pub use self::forward::{append_fenced, append_to_leader};
use self::inbound::ReceiveBudget;
pub(crate) use self::inbound::owner;
use self::leaders::{Claims, LeaderCache};
pub(crate) use self::leaders::{announce, handle_stored_term, leader_of};
use self::limits::{HAND_OVER_TIMEOUT, POLL_INTERVAL};
use self::link::Traffic;
use self::listener::Handshakes;
use self::outbound::Outbound;
pub use self::resolver::{Resolver, is_absent};
use self::session::Session;
pub(crate) use self::session::registered_address;
pub(crate) use self::time::SharedTime;
use self::tunnel::TunnelHandler;
pub use self::tunnel::{Tunnel, TunnelGuard, TunnelKind, open_tunnel, serve_tunnels};
use crate::shard::Shard;

/// The state of the links on one shard.
#[derive(Default)]
pub(crate) struct Peers {
    /// The nodes that are up.
    sessions: RefCell<BTreeMap<i32, Rc<Session>>>,
    /// When this shard last lost its links to each node; monotonic.
    disconnected_at: RefCell<BTreeMap<i32, Duration>>,
    /// Used on shard 0 only.
    watch: Watch,
    calls: Calls,
    claims: Claims,
    leader_cache: LeaderCache,
    first_claims: FirstClaims,
    forwards: Forwards,
    tunnel_handler: TunnelHandler,
    received: ReceiveBudget,
    traffic: Rc<Traffic>,
    handshakes: Handshakes,
    stopped: Step,
}

impl Peers {
    fn session(&self, node: i32) -> Option<Rc<Session>> {
        self.sessions.borrow().get(&node).cloned()
    }

    fn outbound(&self, node: i32) -> Option<Rc<Outbound>> {
        self.session(node)?.outbound.borrow().clone()
    }
}

/// Whether this shard can reach a node now. Its own node is always up.
pub fn is_up(shard: &Shard, node: i32) -> bool {
    node == shard.node_id() || shard.peers().outbound(node).is_some()
}

/// The monotonic time at which this shard last lost its links to a node, if it ever did.
pub fn disconnected_at(shard: &Shard, node: i32) -> Option<Duration> {
    shard.peers().disconnected_at.borrow().get(&node).copied()
}

/// The other nodes whose beats arrive; only shard 0 knows.
pub(crate) fn nodes_up(shard: &Shard) -> impl Iterator<Item = i32> {
    shard.peers().watch.nodes_up().into_iter()
}

/// The newest protocol version that a node offers; `None` while it is down.
pub(crate) fn offered_version(shard: &Shard, node: i32) -> Option<u16> {
    if node == shard.node_id() {
        return Some(endpoint::own_versions(shard).max);
    }
    Some(shard.peers().session(node)?.card.versions.max)
}

/// Starts the links of a shard whose log engine is open. The node meets the others once all its
/// shards have done so.
pub(crate) fn start(shard: &Rc<Shard>) -> Result<(), String> {
    let Some(endpoint) = shard.process().endpoint.clone() else {
        return Ok(());
    };
    forward::register(shard);
    metrics::register(shard);
    rejections::register();
    spawn(shard, beats::report_progress(Rc::clone(shard)));
    if shard.id() == beats::SHARD {
        epochs::load(shard, &endpoint);
        let listener = listener::open(&endpoint).map_err(|error| format!("rpc.listen: {error}"))?;
        let first = Rc::clone(shard);
        spawn(shard, async move {
            first.peers().watch.all_open.taken().await;
            // During a recovery no node may be heard, and it is the controller that sees to that.
            let progress = first.disk().load_progress().await;
            while progress.is_some_and(|one| one.is_recovering) && first.controller().is_none() {
                task::sleep(POLL_INTERVAL).await;
            }
            let accepting = listener::run(Rc::clone(&first), Arc::clone(&endpoint), listener);
            task::spawn(accepting);
            beats::run(first, endpoint).await;
        });
    }
    Ok(())
}

/// Moves this shard's leaderships to other nodes, while clients are still served.
#[inline(never)]
pub fn hand_over(shard: Rc<Shard>) -> impl Future<Output = ()> {
    task::boxed(async move {
        let Some(endpoint) = &shard.process().endpoint else {
            return;
        };
        let (peers, groups) = (shard.peers(), shard.state().groups());
        let (led, transferable) = (peers.claims.keys(), groups.transferable_count());
        peers.watch.start_draining();
        groups.set_draining(true);
        if transferable == 0 {
            return;
        }
        // A successor may need this node's vote, and clients ask this node where to go.
        let is_done = || {
            let has_leader = |key| endpoint.leaders().leader(key).is_some();
            let is_alone = peers
                .sessions
                .borrow()
                .values()
                .all(|one| one.is_draining.get());
            is_alone || groups.transferable_count() == 0 && led.iter().all(has_leader)
        };
        let is_complete = poll_until(HAND_OVER_TIMEOUT, is_done).await;
        let (shard, remaining) = (shard.id(), peers.claims.keys().len());
        if is_complete {
            let moved = led.len().saturating_sub(remaining);
            info!(shard, moved, remaining, "handed over leaderships");
        } else {
            warn!(shard, remaining, "timeout while handing over leaderships");
        }
    })
}

/// Ends all links of a shard, before its logs close.
pub fn stop(shard: &Shard) {
    let peers = shard.peers();
    peers.stopped.take();
    let nodes: Vec<i32> = peers.sessions.borrow().keys().copied().collect();
    for node in nodes {
        session::close(shard, node);
    }
}

fn raft_id(node: i32) -> NodeId {
    NodeId(node.cast_unsigned())
}

/// Runs a task until the links of the shard stop.
fn spawn(shard: &Rc<Shard>, task: impl Future<Output = ()> + 'static) {
    let (shard, task) = (Rc::clone(shard), Box::pin(task));
    task::spawn(async move {
        until(&shard.peers().stopped, task).await;
    });
}

/// Runs `work` until it ends or `end` is taken; after that it is never polled again.
async fn until<T>(end: &Step, work: impl Future<Output = T>) -> Option<T> {
    let (mut ended, mut work) = (std::pin::pin!(end.taken()), std::pin::pin!(work));
    std::future::poll_fn(|context| {
        if end.is_taken() || ended.as_mut().poll(context).is_ready() {
            return std::task::Poll::Ready(None);
        }
        work.as_mut().poll(context).map(Some)
    })
    .await
}

/// Fails with `TimedOut` if `work` takes longer than `timeout`.
async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let result = task::timeout(timeout, work).await;
    result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Waits for something that takes a few milliseconds as a rule; whether it has happened.
async fn poll_until(timeout: Duration, is_done: impl Fn() -> bool) -> bool {
    let started = Instant::now();
    while !is_done() {
        if started.elapsed() >= timeout {
            return false;
        }
        task::sleep(POLL_INTERVAL + started.elapsed() / 8).await;
    }
    true
}
