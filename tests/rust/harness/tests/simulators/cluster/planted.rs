//! The proof that the checks can fail: each bug of `replication::planted` must be found.

use std::ops::Range;

use replication::planted::{Bug, plant};

use crate::cluster::{DEFAULT_SEEDS, Run, simulate};

/// A bug, the start of the message of the check that must find it, and a seed with which it does.
/// Any change of timing changes what a seed does, so the search goes on from there.
pub(crate) type Planted = (Bug, &'static str, u64);

const NO_FAILOVER: &str = "[progress] not within 8s: a sleeping group fails over";
pub(crate) const NO_CONVERGENCE: &str = "[progress] not within 30s: the replicas of";

pub(crate) const BUGS: &[Planted] = &[
    (Bug::VoteBeforeFlush, "[vote]", 0),
    (Bug::SecondVote, "[vote]", 174),
    (Bug::VoteLostInRestart, "[vote]", 0),
    (Bug::VoteIgnoresLog, "[loss]", 3),
    (Bug::VoteIgnoresLastTerm, "[loss]", 7),
    (Bug::FollowerAcknowledgesBeforeFlush, "[majority]", 0),
    (Bug::LeaderCountsUnflushed, "[majority]", 0),
    (Bug::FlushMessagesWithPeers, "[majority]", 4),
    (Bug::JointIgnoresOldVoters, "[majority]", 120),
    (Bug::HeartbeatCommitsUnmatched, "[agreement]", 3),
    (Bug::ReadyBeforeFirstCommit, "[loss]", 0),
    (Bug::RestartCommitsLog, "[agreement]", 34),
    (Bug::CommitDuringTruncation, "[bounds]", 15),
    (Bug::WaitersOutliveLeadership, "[replica waiters]", 1),
    (Bug::RetryAcknowledgedAtOnce, "[acknowledgement]", 0),
    (Bug::RetryAppendedAfterFailover, "[sequence]", 1),
    (Bug::ClientMovesWatermark, "[watermark]", 0),
    (Bug::FencedWriterAppends, "[fenced writer]", 0),
    (Bug::FenceLostInFailover, "[fenced writer]", 0),
    (Bug::DeleteRecordsNotReplicated, "[deleted records]", 2),
    (Bug::ServesBeforeLogStart, "[deleted records]", 83),
    (Bug::LogStartNotFollowed, NO_CONVERGENCE, 0),
    (Bug::AppendsCompactedRange, "[deleted keys]", 310),
    (Bug::CompactsUncommitted, "[loss]", 2),
    (Bug::CopyResumesWithoutStart, "[loss]", 95),
    (Bug::SleepsWhileFollowerLags, "[agreement]", 27),
    (Bug::SleepsThroughLeaderLoss, NO_FAILOVER, 1),
    (Bug::SleepsThroughPeerReturn, NO_CONVERGENCE, 19),
    (Bug::DeafLeaderStaysSilent, NO_FAILOVER, 5),
];

/// Seeds that are tried before a bug counts as missed.
const SEARCH_SEEDS: u64 = 400;

/// Plants the bug that `CLUSTER_BUG` names, if any.
pub(crate) fn plant_from_environment(bugs: &[Planted]) {
    if let Ok(name) = std::env::var("CLUSTER_BUG") {
        let mut bugs = bugs.iter().map(|(bug, ..)| *bug);
        let named = bugs.find(|bug| format!("{bug:?}") == name);
        plant(Some(named.expect("the name of a bug")));
    }
}

/// Asserts that each bug fails its own check, in a run that passes without it. Another test runs
/// the `passing` seeds without a bug.
pub(crate) fn assert_found(bugs: &[Planted], passing: Range<u64>, simulate: impl Fn(u64) -> Run) {
    assert_found_with(plant, bugs, passing, simulate);
}

/// As [`assert_found`], for the bugs of any crate.
pub(crate) fn assert_found_with<B: Copy + std::fmt::Debug>(
    plant: fn(Option<B>),
    bugs: &[(B, &str, u64)],
    passing: Range<u64>,
    simulate: impl Fn(u64) -> Run,
) {
    let mut missed = Vec::new();
    for &(bug, check, first) in bugs {
        plant(Some(bug));
        let found = search(bug, check, first, &simulate);
        plant(None);
        match found {
            None => missed.push((bug, check)),
            Some(seed) if passing.contains(&seed) => {}
            Some(seed) => {
                let failure = simulate(seed).failure;
                assert_eq!(failure, None, "seed {seed} also fails without {bug:?}");
            }
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// The next seed that fails `check`. A failure of any other check does not count.
#[expect(clippy::print_stdout, reason = "the seeds, for --nocapture")]
pub(crate) fn search(
    bug: impl std::fmt::Debug,
    check: &str,
    first: u64,
    simulate: impl Fn(u64) -> Run,
) -> Option<u64> {
    (first..first + SEARCH_SEEDS).find(|seed| {
        simulate(*seed).failure.is_some_and(|failure| {
            // The first line is the place of the panic.
            let message = failure.lines().nth(1).unwrap_or_default();
            println!("{bug:?}: seed {seed}, {message}");
            message.starts_with(check)
        })
    })
}

#[test]
fn every_planted_bug_is_found() {
    assert_found(BUGS, DEFAULT_SEEDS, |seed| simulate(seed, false));
}
