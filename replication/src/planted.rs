//! Bugs that the cluster simulator must find: the proof that its checks can fail.
//!
//! This module exists only with the feature `planted-bugs`, which only `tests` enables. Even then
//! no bug is active until a test plants one on its own thread.

use std::cell::Cell;

/// A mistake that an implementation of replication could plausibly contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A vote is sent before it is flushed.
    VoteBeforeFlush,
    /// A replica votes for a second candidate in one term.
    SecondVote,
    /// A restart forgets the vote.
    VoteLostInRestart,
    /// A voter does not compare the candidate's log with its own.
    VoteIgnoresLog,
    /// A voter prefers the longer log, whatever its last term.
    VoteIgnoresLastTerm,
    /// A follower acknowledges entries before they are flushed.
    FollowerAcknowledgesBeforeFlush,
    /// A leader counts its own entries before they are flushed.
    LeaderCountsUnflushed,
    /// `flush.messages` also applies to a group with peers.
    FlushMessagesWithPeers,
    /// A joint voter set commits with a majority of the new voters alone.
    JointIgnoresOldVoters,
    /// A heartbeat carries a commit index above what the follower is known to hold.
    HeartbeatCommitsUnmatched,
    /// A leader serves clients before it has committed an entry of its term.
    ReadyBeforeFirstCommit,
    /// A restart takes everything stored as committed, as on a single node.
    RestartCommitsLog,
    /// The high watermark follows Raft while a truncation is still in progress.
    CommitDuringTruncation,
    /// Appends keep waiting for their index after the leadership has ended.
    WaitersOutliveLeadership,
    /// A retry is acknowledged without waiting for the commit of the original.
    RetryAcknowledgedAtOnce,
    /// A leader recognises only retries of what it has appended itself.
    RetryAppendedAfterFailover,
    /// A writer whose fence is below that of the log still appends.
    FencedWriterAppends,
    /// A leader knows only the fences of its own term.
    FenceLostInFailover,
    /// DeleteRecords is confirmed before the followers know of it.
    DeleteRecordsNotReplicated,
    /// A new leader serves before it has applied the last DeleteRecords.
    ServesBeforeLogStart,
    /// Followers ignore the leader's log start.
    LogStartNotFollowed,
    /// A compacted range is sent as appends, so that a follower misses tombstones.
    AppendsCompactedRange,
    /// A replica compacts records that are not committed.
    CompactsUncommitted,
    /// A follower that lost its staged parts in a restart accepts the rest of the copy.
    CopyResumesWithoutStart,
    /// A group sleeps although a reachable follower lags.
    SleepsWhileFollowerLags,
    /// A group sleeps although a reachable follower has not confirmed the log start.
    SleepsWithUnconfirmedLogStart,
    /// A sleeping follower ignores that its leader is down.
    SleepsThroughLeaderLoss,
    /// A sleeping leader ignores that a follower is back.
    SleepsThroughPeerReturn,
    /// A leader that hears nobody steps down without waking its followers.
    DeafLeaderStaysSilent,
    /// A replica that returns to a node, whose earlier log was deleted, votes at once.
    ReturnedReplicaVotes,
    /// The controller appends a change although another one has followed its plan.
    ControllerAppendsStalePlan,
    /// The controller's leader reports its commit without asking whether it still leads.
    ControllerSkipsConfirmation,
    /// A change whose outcome is unknown is planned again.
    ControllerRetriesUnknown,
    /// A start applies the whole log of the controller, committed or not.
    ControllerReplaysUncommitted,
    /// A repair copy ends at the commit index, below entries that the receiver has acknowledged.
    RepairEndsAtCommit,
    /// A rebuilt node deletes its old segments before it has verified a copy.
    SpareDeletedUnverified,
    /// A replica gives damaged records up without waiting for a node that is briefly away.
    PatchIgnoresAbsentHolder,
    /// A replica never asks a node that returns for the records that it has lost.
    LossesNotCompared,
    /// A replica votes although recovery found that it has lost entries.
    VotesWithLostEntries,
    /// A replica votes although recovery has discarded something that may have been acknowledged.
    SuspectReplicaVotes,
    /// A suspect replica does not wait for the last of the other voters.
    SurveyOfMajority,
    /// A node that is down stays a contact, so a replica with a torn write waits for it for ever.
    DeadNodeStaysContact,
    /// A shard sends to a node that has returned without storing it as a contact.
    ContactNotStored,
    /// A suspect replica waits for a dead node although an intact majority has a leader.
    IntactMajorityIgnored,
    /// A suspect replica votes freely once all have reported, before it has caught up.
    SuspicionEndsEarly,
    /// Recovery takes a journal or a segment that has become shorter for a complete one.
    JournalHeadIgnored,
    /// A directory that is known to be an older copy takes part like any other.
    OlderCopyTrusted,
    /// A corrupt replica reports its failure only to the members that its old log names.
    FailureReportedToOldMembers,
    /// A restored primary leads although its standby has more.
    PrimaryIgnoresStandby,
    /// Every copy of a single node's image founds a cluster.
    EveryCopyFounds,
    /// A wiped node founds a cluster although a member has contacted it.
    WipedNodeFounds,
    /// A directory with fewer starts than its member gets links.
    OlderCopyAccepted,
    /// A copy gets links while the member runs.
    CopyDisplacesMember,
    /// A copy at another address gets links while the member is down.
    CopyTakesOver,
    /// A removed node that returns empty is refused because it names its old id.
    RemovedIdRefused,
    /// A node expires records by its own clock.
    OwnClockExpires,
    /// A primary that has not heard its standby trusts its own clock.
    PrimaryTrustsOwnClock,
    /// A wrong clock is outvoted, but not named.
    WrongClockNotNamed,
    /// A client may use the producer id of a transform's watermark.
    ClientMovesWatermark,
    /// A grant that is installed, or on its way, outlives the transaction's marker.
    GrantSurvivesMarker,
    /// A delayed marker ends the producer's next transaction.
    StaleMarkerAccepted,
    /// The last stable offset passes a marker that is not committed.
    StableBeforeMarkerCommits,
    /// A marker counts as final before it is committed, so that a truncation does not undo it.
    TruncatedMarkerNotUndone,
    /// A witness drops records that a data node still lacks.
    WitnessDropsCommitted,
    /// A witness passes its own log start on to the data nodes.
    WitnessSharesLogStart,
    /// A witness that is elected serves clients.
    WitnessServes,
    /// A state log whose read fails serves the records before it.
    ServesPartialLoad,
    /// A leader responds from memory without asking a majority whether it still leads.
    AnswersAfterDeposed,
    /// A transaction's markers are sent before its decision is committed.
    MarkerBeforeDecision,
    /// EndTxn gets its response before the decision is committed.
    EndBeforeFlush,
    /// A coordinator takes a decision that it has loaded for complete.
    MarkersNotResent,
    /// A batch with an early grant is acknowledged before its partition is registered.
    AcknowledgedBeforeRegistration,
    /// A grant does not bring the marker of the producer's previous transaction.
    GrantWithoutMarker,
    /// A group coordinator loads the offsets of a transaction as if they were committed.
    AbortedOffsetLoaded,
    /// A group coordinator's load skips the markers.
    MarkersNotLoaded,
    /// A leader appends a forwarded call although an earlier one of its chain is missing.
    ChainIsNotChecked,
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
