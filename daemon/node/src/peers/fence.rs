//! Appends of a writer that moves between nodes and must be able to find out what it has stored.
//!
//! Each batch carries a fence: the writer's term, and below it the number of unknown outcomes that
//! its process has seen. A partition refuses batches below the fence in its log. So once the
//! current fence is committed there, no earlier batch with an unknown outcome can still arrive.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use crate::partition::Author;
use crate::shard::Shard;

/// Batches that must be stored in their order, such as those of one connection. After the first one
/// that found no leader or has an unknown outcome, the others are refused.
#[derive(Clone, Debug, Default)]
pub struct Sequence(Rc<Cell<bool>>);

impl Sequence {
    /// Refuses all batches that have not been sent yet, and all later ones.
    pub fn abort(&self) {
        self.0.set(true);
    }

    /// Whether it takes no more batches.
    pub fn is_aborted(&self) -> bool {
        self.0.get()
    }
}

/// Whose batch it is.
#[derive(Clone, Debug)]
pub struct FencedWriter {
    /// The term of the leadership that makes this node the writer.
    pub term: u32,
    /// `Broker` for a batch that a transform on ingest has already seen.
    pub author: Author,
    /// The batches that it must not overtake.
    pub sequence: Sequence,
}

/// The fence that the batches of `term` carry from now on.
pub fn current_fence(shard: &Shard, term: u32) -> u64 {
    let endpoint = shard.process().endpoint.as_ref();
    let count = endpoint.map_or(0, |one| one.unknown_outcomes.load(Ordering::SeqCst));
    (u64::from(term) << u32::BITS) | u64::from(count)
}

/// To be called before the writer hears of an unknown outcome.
pub(super) fn count_unknown_outcome(shard: &Shard) {
    if let Some(endpoint) = &shard.process().endpoint {
        endpoint.unknown_outcomes.fetch_add(1, Ordering::SeqCst);
    }
}
