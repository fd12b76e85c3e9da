//! Appends of a writer that moves between nodes and must be able to find out what it has stored.
//!
//! Each batch carries a fence: the writer's term, and below it the number of unknown outcomes that
//! its process has seen. A partition refuses batches below the fence in its log. So once the
//! current fence is committed there, no earlier batch with an unknown outcome can still arrive.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cluster::forward::Sequence;
use daemon_node_base::append::Author;

use crate::shard::Shard;

/// The batches that a batch must not overtake.
pub enum Order {
    /// Those of one sequence.
    Sequence(Sequence),
    /// Its records belong to several sequences, which the writer aborts. Before each attempt, the
    /// function removes the records of aborted ones, and returns whether any record is left.
    Shared(Box<dyn Fn(&mut Bytes) -> bool>),
}

/// Gets a batch as it will be stored, before its commit. It may never be called.
pub type OnAccepted = Rc<dyn Fn(&Bytes)>;

/// Whose batch it is.
pub struct FencedWriter {
    /// The term of the leadership that makes this node the writer.
    pub term: u32,
    /// `Broker` for a batch that a transform on ingest has already seen.
    pub author: Author,
    /// The batches that it must not overtake.
    pub order: Order,
    /// For a writer that waits for a transform or a schema.
    pub on_accepted: Option<OnAccepted>,
}

/// The fence that the batches of `term` carry from now on.
pub fn current_fence(shard: &Shard, term: u32) -> u64 {
    let endpoint = shard.process().endpoint.as_ref();
    let count = endpoint.map_or(0, |one| one.unknown_outcomes.load(Ordering::SeqCst));
    cluster::forward::fence(term, count)
}

/// To be called before the writer hears of an unknown outcome.
pub(super) fn count_unknown_outcome(shard: &Shard) {
    if let Some(endpoint) = &shard.process().endpoint {
        endpoint.unknown_outcomes.fetch_add(1, Ordering::SeqCst);
    }
}
