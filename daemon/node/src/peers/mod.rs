//! The links of a shard to the other nodes of its cluster.

#![expect(dead_code, reason = "the listener and the links are not connected yet")]

mod calls;
mod endpoint;
mod rejections;
mod session;
mod tls;
mod visit;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use self::calls::Calls;
pub use self::calls::{Call, CallError, call, serve, serve_visits};
pub use self::endpoint::Endpoint;
use self::session::{Outbound, Session};
use crate::shard::Shard;

/// The state of the links on one shard.
#[derive(Default)]
pub(crate) struct Peers {
    /// The nodes that are up.
    sessions: RefCell<BTreeMap<i32, Rc<Session>>>,
    calls: Calls,
}

impl Peers {
    fn outbound(&self, node: i32) -> Option<Rc<Outbound>> {
        self.sessions.borrow().get(&node)?.outbound.borrow().clone()
    }
}

/// Whether this shard can reach a node now. Its own node is always up.
pub fn is_up(shard: &Shard, node: i32) -> bool {
    node == shard.node_id() || shard.peers().outbound(node).is_some()
}
