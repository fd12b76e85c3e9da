//! Finds the subscribers of a message, in the log or before its commit.

pub(crate) mod live;
pub(crate) mod router;
pub mod shares;

use std::rc::Rc;

use daemon_node::shard::Shard;

/// The calls that live delivery makes to the batcher, whose batches it announces.
pub(crate) struct BatcherCalls {
    /// Announces and appends all open batches now.
    pub(crate) flush: fn(&Rc<Shard>),
    /// Does so after this round of tasks.
    pub(crate) request_flush: fn(&Shard),
}

/// What this folder keeps on one shard.
pub(crate) struct RoutingState {
    pub(crate) router: Rc<router::Router>,
    pub(crate) shares: shares::Shares,
    live: live::LiveState,
    batcher: BatcherCalls,
}

impl RoutingState {
    pub(crate) fn new(shard: &Shard, batcher: BatcherCalls) -> Self {
        Self {
            router: Rc::default(),
            shares: shares::Shares::default(),
            live: live::LiveState::new(shard),
            batcher,
        }
    }

    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}

fn flush_batches(shard: &Rc<Shard>) {
    (RoutingState::of(shard).batcher.flush)(shard);
}

fn request_flush(shard: &Shard) {
    (RoutingState::of(shard).batcher.request_flush)(shard);
}
