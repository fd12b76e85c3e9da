//! Bugs that the mirror's simulators must find: the proof that their checks can fail.
//!
//! This module exists only with the feature `planted-bugs`, which only tests enable. Even then
//! no bug is active until a test plants one on its own thread.

use std::cell::Cell;

/// A mistake that a mirror could plausibly contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Records of a later leader epoch are sent under an inherited producer id.
    KeepsProducerId,
    /// The cursor follows the centre's offsets into records that were written after a restore.
    FollowsIntoLaterEpochs,
    /// The cursor is compared only with the end of the log, which may have grown past it again.
    IgnoresEpochEnd,
    /// A record that another producer wrote with the same origin counts as delivered.
    TrustsOtherProducers,
    /// A new producer id keeps the epoch that the centre gave, as another holder of the id does.
    KeepsGivenEpoch,
    /// A record with the lane's producer id and another epoch counts as delivered.
    TrustsOtherEpochs,
    /// A producer id that copies may use is kept after offsets were skipped.
    SharesProducerAcrossGap,
    /// A backlog goes under a new producer id without a search for another copy of it.
    SkipsBacklogSearch,
    /// A replay builds batches without marking its request as rewound.
    RewindIsNotMarked,
    /// A replay keeps the offset at the target from before the centre lost its records.
    ReplayKeepsTargetOffset,
    /// A lane sends over a new connection without checking its newest receipt.
    SkipsReceiptCheck,
    /// A target that ends above the newest receipt counts as intact, whoever has filled it.
    TrustsTargetEnd,
    /// The centre's id of a schema is used before the mapping to it is durable.
    IntentBeforeMapping,
    /// A wildcard matches the topic of a schema registry.
    WildcardMatchesSchemas,
    /// The downlink continues at its offset without checking the record before it.
    DownlinkTrustsOffset,
    /// The downlink keeps a cursor that is ahead of the local log.
    DownlinkIgnoresEpochEnd,
    /// The downlink does not count its appends, so they have no bound.
    DownlinkMiscountsAppends,
    /// Batches are given up, and their intents are kept.
    KeepsIntentsWithoutBatches,
    /// A batch is sent before its intent is durable.
    SendsBeforeIntent,
    /// The newest waiting batch is sent first.
    SendsNewestFirst,
    /// A refused batch is sent again while later ones await their response.
    ResendsWhileUnanswered,
    /// Batches that the centre may have stored are split under the same producer id.
    ReusesDoubtfulSequences,
    /// The end of a write does not drive its lane.
    ForgetsWrittenLane,
    /// Any number of lanes read at once.
    IgnoresReadLimit,
    /// A batch that the link cannot carry is sent again if it had to be rebuilt.
    ResendsRebuiltOversize,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Makes `bug` the only active one on this thread.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether `bug` is active on this thread.
#[must_use]
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}
