//! Replicas on their way to other nodes.
//!
//! A partition's assignment is always the target. The nodes that it leaves keep their logs until
//! the partition's leader reports that the target is its committed voter set.
//!
//! Invariants        1. a node that has ever held a partition gets it on the same shard again.
//!                   2. a move only finishes for the target that it has now.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::command::{FinishedMove, PartitionAssignment, Replica};

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The replicas before it began.
    pub from: Box<[Replica]>,
    /// Replicas outside the target that still have their logs.
    pub leaving: Vec<Replica>,
    /// Version of the catalog at which it began.
    pub started_at: u64,
    /// Version of the catalog at which it got its present target.
    pub changed_at: u64,
}

impl Move {
    /// Returns whether a node had no replica when the move began.
    #[must_use]
    pub fn is_new(&self, node_id: i32) -> bool {
        self.from.iter().all(|one| one.node_id != node_id)
    }
}

/// What the finished moves of a partition have left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// The term in which the last one finished.
    pub(super) term: u32,
    /// Replicas that were removed, at most one for each node.
    pub(super) former: Vec<Replica>,
}

/// The moves of one topic, by partition number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Moves {
    pub(super) active: BTreeMap<u32, Move>,
    pub(super) past: BTreeMap<u32, History>,
}

impl Moves {
    /// Starts a move from `current`, or gives the one in progress another target.
    pub(super) fn start(
        &mut self,
        index: u32,
        current: &PartitionAssignment,
        target: &PartitionAssignment,
        version: u64,
    ) {
        let active = self.active.entry(index).or_insert_with(|| Move {
            from: current.replicas.clone(),
            leaving: Vec::new(),
            started_at: version,
            changed_at: version,
        });
        active.changed_at = version;
        active.leaving.extend(&current.replicas);
        active.leaving.retain(|one| !target.has_node(one.node_id));
    }

    /// Ends a move, unless its target has changed since the leader's report.
    pub(super) fn finish(&mut self, finished: &FinishedMove, is_member: impl Fn(i32) -> bool) {
        let index = finished.partition;
        let changed_at = self.active.get(&index).map(|active| active.changed_at);
        if changed_at != Some(finished.changed_at) {
            return;
        }
        let history = self.past.entry(index).or_default();
        history.term = history.term.max(finished.term);
        let ended = self.active.remove(&index).into_iter();
        history.former.extend(ended.flat_map(|one| one.leaving));
        history.former.retain(|one| is_member(one.node_id));
        history.former.sort_unstable();
        history.former.dedup_by_key(|one| one.node_id);
    }
}
