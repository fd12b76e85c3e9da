//! The fault that is an accepted limit. After it, the run goes on with all other checks.
//!
//! What it is        the offsets that patches of compacted logs have replaced. A deleted key that
//!                   returns is excused only if its tombstone or its old value is among them.
//! Source            docs/internals/testing.md#known-failures

use std::cell::RefCell;
use std::ops::Range;

use test_seeds::KnownFailure;

use crate::cluster::world::Counters;

/// The counter of excused keys.
pub(crate) const RETURNED_KEYS: &str = "keys that a patch has brought back";

/// The offsets of one damaged segment.
struct Damage {
    partition: usize,
    node: usize,
    offsets: Range<i64>,
}

#[derive(Default)]
pub(crate) struct PatchedOffsets {
    unrepaired: RefCell<Vec<Damage>>,
    patched: RefCell<Vec<Damage>>,
}

impl PatchedOffsets {
    pub(crate) fn handle_damage(&self, partition: usize, node: usize, offsets: Range<i64>) {
        self.unrepaired.borrow_mut().push(Damage {
            partition,
            node,
            offsets,
        });
    }

    /// A repair is either a patch or a copy of the leader's log.
    pub(crate) fn handle_repair(&self, partition: usize, node: usize, is_patch: bool) {
        let mut unrepaired = self.unrepaired.borrow_mut();
        let is_repaired =
            |damage: &mut Damage| (damage.partition, damage.node) == (partition, node);
        let repaired: Vec<Damage> = unrepaired.extract_if(.., is_repaired).collect();
        if is_patch {
            self.patched.borrow_mut().extend(repaired);
        }
    }

    /// Whether a patch on any node has replaced this offset. Copies pass its result on.
    pub(crate) fn contains(&self, partition: usize, offset: i64) -> bool {
        let covers =
            |damage: &Damage| damage.partition == partition && damage.offsets.contains(&offset);
        self.patched.borrow().iter().any(covers)
    }
}

/// The known failure that a run has met.
pub(crate) fn find(counters: &Counters) -> Option<KnownFailure> {
    counters
        .contains_key(RETURNED_KEYS)
        .then_some(KnownFailure::DeletedKeyReturned)
}
