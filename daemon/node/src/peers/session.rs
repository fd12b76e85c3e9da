//! What one shard knows about a node while that node is up.
//!
//! A [`Session`] lasts from the beat that brings a node up until it is down, and all links of the
//! shard to and from that node end with it. The other node then sees its own links break, so both
//! sides learn that frames may have been lost, even if only one of them saw the other down.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::RawFd;
use std::rc::Rc;

use backpressure::memory_budget::Reservation;
use cluster::link::{Lane, NodeCard};
use daemon_config::HostPort;
use daemon_runtime::notify::{Notify, Step};
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use storage_segments::disk::Clock;

use super::link::Encoded;
use super::outbound::{self, Outbound};
use super::raft_id;
use crate::shard::Shard;

/// One period in which a node is up.
pub(super) struct Session {
    pub(super) card: NodeCard,
    pub(super) closed: Step,
    pub(super) is_draining: Cell<bool>,
    /// Present while all links to the node work.
    pub(super) outbound: RefCell<Option<Rc<Outbound>>>,
    /// Ends the link of a lane and a sending shard when a newer one replaces it.
    pub(super) inbound: RefCell<BTreeMap<(Lane, u16), Rc<Step>>>,
    /// Each holds the memory of its request until it is written.
    pub(super) responses: Queue<(Encoded, Reservation)>,
    /// The sockets of the tunnels to and from the node.
    pub(super) tunnels: RefCell<BTreeSet<RawFd>>,
}

/// The advertised RPC address in a card.
pub(super) fn address(card: &NodeCard) -> HostPort {
    HostPort {
        host: card.host.clone(),
        port: card.port,
    }
}

/// The RPC address of a node in the catalog. One that has only run alone has none.
pub(crate) fn registered_address(catalog: &CatalogSnapshot, node: i32) -> Option<HostPort> {
    let node = catalog
        .nodes()
        .get(&node)
        .filter(|node| node.rpc_port != 0)?;
    Some(HostPort {
        host: node.rpc_host.clone(),
        port: node.rpc_port,
    })
}

/// A node is up: connects to it.
pub(super) fn open(shard: &Rc<Shard>, card: NodeCard) {
    if shard.peers().stopped.is_taken() {
        return;
    }
    let node = card.node;
    let session = Rc::new(Session {
        card,
        closed: Step::default(),
        is_draining: Cell::new(false),
        outbound: RefCell::default(),
        inbound: RefCell::default(),
        responses: Queue::default(),
        tunnels: RefCell::default(),
    });
    let sessions = &shard.peers().sessions;
    sessions.borrow_mut().insert(node, Rc::clone(&session));
    let groups = shard.state().groups();
    groups.set_peer_draining(raft_id(node), false);
    task::spawn(outbound::run(Rc::clone(shard), session));
}

/// A node has started to shut down.
pub(super) fn set_draining(shard: &Shard, node: i32) {
    if let Some(session) = shard.peers().session(node) {
        session.is_draining.set(true);
        shard
            .state()
            .groups()
            .set_peer_draining(raft_id(node), true);
    }
}

/// A node is down: ends all links to and from it.
pub(super) fn close(shard: &Shard, node: i32) {
    let Some(session) = shard.peers().sessions.borrow_mut().remove(&node) else {
        return;
    };
    session.closed.take();
    session.responses.items.take();
    let tunnels = session.tunnels.take();
    tunnels.into_iter().for_each(socket::shut_down);
    session.disconnect(shard);
}

impl Session {
    /// The links to the node have ended. Calls to it fail, and the groups count it as down.
    pub(super) fn disconnect(&self, shard: &Shard) {
        if self.outbound.take().is_some() {
            let now = shard.clock().now();
            (shard.peers().disconnected_at.borrow_mut()).insert(self.card.node, now);
            shard.peers().calls.fail_all(self.card.node);
            shard
                .state()
                .groups()
                .handle_peer_down(raft_id(self.card.node));
        }
    }
}

/// A queue with one consumer.
pub(super) struct Queue<T> {
    items: RefCell<VecDeque<T>>,
    pushed: Notify,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            items: RefCell::default(),
            pushed: Notify::default(),
        }
    }
}

impl<T> Queue<T> {
    pub(super) fn push(&self, item: T) {
        self.items.borrow_mut().push_back(item);
        self.pushed.notify();
    }

    pub(super) fn try_pop(&self) -> Option<T> {
        self.items.borrow_mut().pop_front()
    }

    /// Waits until the queue is not empty.
    pub(super) async fn filled(&self) {
        while self.items.borrow().is_empty() {
            self.pushed.wait().await;
        }
    }
}
