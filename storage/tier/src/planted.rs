//! Bugs that the simulation must find: the proof that its checks can fail.

/// A mistake that this crate could plausibly contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// An upload counts as committed, so local records are evicted before the note.
    #[cfg(test)]
    EvictsBeforeCommit,
    /// Records are evicted because the note says that the bucket has them.
    EvictsUnverified,
    /// A repair forgets the objects that follow it.
    RepairDropsLaterObjects,
    /// The objects that a lost one indexes count as lost too.
    LostObjectHidesOlderOnes,
    /// Readers skip what the predecessor of a lost object does not lead to.
    TrustsAbandonedIndex,
    /// Readers skip whatever the store denies or does not find.
    SkipsWithoutConfirmation,
    /// A refused deletion is repeated before any other work.
    RefusedDeleteStopsUploads,
    /// A foreign claim does not fence.
    IgnoresClaim,
    /// A copy that has as many records as the bucket is taken to have the same ones.
    ComparesOnlyEnds,
    /// Successive leaders write the same keys (Redpanda 3272).
    ReusesKeys,
    /// An upload waits for a segment that begins at the uploaded end (Redpanda 1784).
    NeedsAlignedSegment,
    /// Cleanup takes the oldest live object for an expired one (Redpanda 9597).
    DeletesLiveObject,
    /// A timestamp search ignores the log start (Redpanda 18097).
    SearchesBelowStart,
    /// Uploaded records that are still local count twice for `retention.bytes` (KAFKA-20732).
    CountsBytesTwice,
    /// Only one partition's download is queued (KAFKA-14915).
    ServesOnePartition,
    /// The newest object is adopted although it holds another history.
    AdoptsForeignHistory,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

#[cfg(not(test))]
pub(crate) const fn is_planted(_bug: Bug) -> bool {
    false
}
