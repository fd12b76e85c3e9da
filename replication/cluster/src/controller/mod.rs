//! The controller's log: a Raft group with a replica on every node, whose records are the commands
//! of the catalog. One batch is one change.
//!
//! What it is        replay, apply, and the way of a change from its plan to its commit.
//! What it is not    the plans, the queue of a node's changes, or the shards that act on them.
//! Invariants        1. a change is planned on the state that all earlier ones made.
//!                   2. a change is applied when its commands are committed, in log order.
//!                   3. a plan sees every change that was confirmed before it was asked for.
//! Reading order     [`CatalogLog::commit`], `leader`, `apply`.

mod apply;
mod change;
mod copy;
mod leader;

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::catalog::{Applied, Catalog};
use kafka_lite::error_code::ErrorCode;
use replication::NodeId;
use storage_segments::disk::Clock;
use storage_segments::notify::Changes;

pub use self::apply::ReadFailure;
pub use self::change::{QUORUM_TIMEOUT, encode_change};
pub use self::copy::{CatalogCopy, RestoreError};
pub use self::leader::{Request, Response};
use crate::control::controller_members;
use crate::host::{Host, Leadership, Members};
use crate::replica::Replica;

/// What the controller's log needs from its node.
pub trait ControllerNode {
    /// The timestamp for a new batch, in ms since 1970.
    fn wall_clock_ms(&self) -> i64;

    /// Has `node`, which may be this one, [handle](CatalogLog::handle) a request. One that was not
    /// sent ends with [`Response::Retry`], and one without a response with [`Response::Unknown`].
    fn call(
        &self,
        node: NodeId,
        request: Request,
        batch: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Response>;

    /// Appends a batch during `leadership`, once there is space, and waits for its commit.
    fn append(
        &self,
        leadership: Leadership,
        batch: Bytes,
    ) -> impl Future<Output = Result<(), AppendFailure>>;

    /// Stores for the next [replay](CatalogLog::replay) that the log is committed up to here.
    fn store_committed(&self, end_offset: i64) -> impl Future<Output = ()>;

    /// Acts on a change that the catalog has just applied. The next one waits for that.
    fn handle_applied(&self, applied: Vec<Applied>) -> impl Future<Output = ()>;
}

/// Why a batch is not known to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendFailure {
    /// It did not reach the log.
    Refused(ErrorCode),
    /// It may still be committed.
    Unknown,
}

/// One node's replica of the controller's log, and the catalog that results from it.
pub struct CatalogLog<H: Host> {
    replica: Rc<Replica<H>>,
    clock: H::Clock,
    catalog: RefCell<Catalog>,
    /// The node has acted on the log up to this offset, exclusive.
    applied: Cell<i64>,
    applied_at: Cell<Duration>,
    applied_changed: Changes,
    /// As the leader, a change is on its way into the log.
    is_appending: Cell<bool>,
}

impl<H: Host> CatalogLog<H> {
    /// An empty catalog; call [`Self::replay`] next.
    pub fn new(replica: Rc<Replica<H>>, clock: H::Clock) -> Self {
        Self {
            replica,
            catalog: RefCell::default(),
            applied: Cell::new(0),
            applied_at: Cell::new(clock.now()),
            applied_changed: Changes::default(),
            is_appending: Cell::new(false),
            clock,
        }
    }

    /// The catalog. It is ahead of [`Self::applied`] while the node acts on a change.
    pub fn catalog(&self) -> Ref<'_, Catalog> {
        self.catalog.borrow()
    }

    /// The offset up to which the node has acted on the log, exclusive.
    pub fn applied(&self) -> i64 {
        self.applied.get()
    }

    /// Tells the group which members the catalog asks for.
    pub fn set_members(&self, founder: i32) {
        let members = controller_members(self.catalog().view(), founder);
        let ids = |nodes: &[i32]| nodes.iter().map(|id| NodeId(id.cast_unsigned())).collect();
        self.replica.set_members(Members {
            voters: ids(&members.voters),
            learners: ids(&members.learners),
            ..Members::default()
        });
    }

    /// The voters, on both sides of a joint set, if this replica leads and they are committed.
    pub fn committed_voters(&self) -> Option<Vec<i32>> {
        self.replica.leadership()?;
        self.replica.with_raft(|raft| {
            let current = raft.voters();
            let voters = current.set.voters().iter().chain(current.set.outgoing());
            let voters = voters.map(|node| node.0.cast_signed());
            (current.index <= raft.commit_index()).then(|| voters.collect())
        })
    }
}
