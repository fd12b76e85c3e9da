//! What the daemon has yet to collect from a mirror: work to do, and the fate of offsets.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use mirror_state::progress::{LaneKey, StateKey};

use crate::lane::Lane;
use crate::outcomes::Outcomes;
use crate::output::{Output, WriteId};

/// The outputs in their order. Those of the link are not among them.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    outputs: VecDeque<Output>,
    next_write: u64,
    outcomes: Outcomes,
    /// Lanes that may have offsets for the list of losses.
    unrecoverable: BTreeSet<LaneKey>,
}

impl Outbox {
    pub(super) fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Asks for a state record to be made durable, under the next number.
    pub(super) fn write(
        &mut self,
        lane: Option<LaneKey>,
        key: &StateKey,
        value: Vec<u8>,
        delay_max: Option<Duration>,
    ) {
        let write = WriteId(self.next_write);
        self.next_write += 1;
        self.push(Output::Write {
            lane,
            write,
            delay_max,
            key: key.encode(),
            value,
        });
    }

    pub(super) fn pop(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Takes over the offsets that a lane has delivered or skipped.
    pub(super) fn collect_outcomes(&mut self, lane: &mut Lane) {
        for (outcome, offsets) in lane.outcomes.drain(..) {
            self.outcomes.push(lane.key.source, outcome, offsets);
        }
    }

    pub(super) fn take_outcomes(&mut self) -> Outcomes {
        std::mem::take(&mut self.outcomes)
    }

    /// Remembers a lane if the centre has lost offsets of it that can no longer be replayed.
    pub(super) fn note_unrecoverable(&mut self, lane: &Lane) {
        if lane.unrecoverable().is_some() {
            self.unrecoverable.insert(lane.key);
        }
    }

    /// The lanes that were remembered, until [`Outbox::forget_unrecoverable`].
    pub(super) fn unrecoverable_lanes(&self) -> impl Iterator<Item = &LaneKey> {
        self.unrecoverable.iter()
    }

    /// The offsets of a lane are in the list of losses, or the lane is gone.
    pub(super) fn forget_unrecoverable(&mut self, key: LaneKey) {
        self.unrecoverable.remove(&key);
    }

    /// Asserts that a lane has one read, one write and one dead letter at most.
    pub(super) fn check_invariants(&self) {
        let mut seen = Vec::new();
        for output in &self.outputs {
            if let Output::Read { lane, .. }
            | Output::DeadLetter { lane, .. }
            | Output::Write {
                lane: Some(lane), ..
            } = output
            {
                let kind = (*lane, std::mem::discriminant(output));
                assert!(!seen.contains(&kind), "[mirror outputs] twice: {output:?}");
                seen.push(kind);
            }
        }
    }
}
