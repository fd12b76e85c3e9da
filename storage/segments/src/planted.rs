//! Bugs that the storage crates' tests of recovery must find: proof that their checks can fail.

use std::cell::Cell;
use std::panic::catch_unwind;

/// A mistake that recovery could plausibly contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// After a compaction, recovery takes whatever files it finds for the compacted log.
    CompactedFilesTrusted,
    /// A missing journal head counts as the first start of this release.
    MissingHeadIgnored,
    /// After lost commits, a log continues at the last offset that recovery has found.
    LostEndReused,
    /// After a salvage on a full disk, only the journal head names a log whose creation is lost.
    LostEntriesNotRepeated,
    /// A transaction stays open across lost offsets, which may have held its abort marker.
    LostAbortIgnored,
    /// A start flushes only the ring file in which the commits of a killed process end.
    OnlyLastRingFileFlushed,
    /// A start that continues in a damaged ring does not flush the commits of a killed process.
    DamagedRingNotFlushed,
    /// A start believes the header of an unused ring file although the journal may have reached it.
    UnusedRingFilesNeverSearched,
    /// A ring file that has got commits while it was zeroed gets the header of an unused one.
    UsedRingFileGetsHeader,
    /// The pause after a failed write of the journal head goes on although a log is created.
    HeadPausesDespiteNewLog,
    /// A walk over the batches of a segment also reads the blocks that follow them in the file.
    ReadsPastSegmentEnd,
    /// A start believes a checkpoint about an active segment whose records are all deleted.
    DeletedSegmentReopened,
    /// The record clock follows the wall clock ahead.
    RecordClockJumpsAhead,
    /// A clock that is a little ahead at boot is believed.
    LongestDowntimeCounts,
    /// Records expire only by their timestamps.
    ArrivalIgnored,
    /// A checkpoint of a later release counts as corrupt.
    NewerFormatIsCorrupt,
    /// Compaction removes a marker although batches of its transaction remain.
    MarkerDroppedEarly,
    /// Compaction is not told which transactions were aborted.
    AbortedValueWins,
    /// A copy lacks the aborted transactions, and does not know that.
    AbortedLostInCopy,
    /// The shard's limit evicts a producer whose transaction is open.
    OpenProducerEvicted,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Asserts that `bug` makes `test` fail the check whose message starts with `check`.
pub fn assert_found(bug: Bug, check: &str, test: fn()) {
    PLANTED.set(Some(bug));
    let result = catch_unwind(test);
    PLANTED.set(None);
    let message = result.unwrap_err().downcast::<String>().unwrap();
    assert!(message.starts_with(check), "{bug:?}: {message}");
}
