//! The proof that the checks can fail: each bug of `replication::planted` must be found.

use replication::planted::{Bug, plant};

use crate::{DEFAULT_SEEDS, simulate};

/// Each bug with a seed that finds it. Any change of timing changes what a seed does, so the search
/// goes on from there.
const BUGS: [(Bug, u64); 28] = [
    (Bug::VoteBeforeFlush, 0),
    (Bug::SecondVote, 35),
    (Bug::VoteLostInRestart, 0),
    (Bug::VoteIgnoresLog, 0),
    (Bug::VoteIgnoresLastTerm, 3),
    (Bug::FollowerAcknowledgesBeforeFlush, 0),
    (Bug::LeaderCountsUnflushed, 0),
    (Bug::FlushMessagesWithPeers, 0),
    (Bug::JointIgnoresOldVoters, 17),
    (Bug::HeartbeatCommitsUnmatched, 1),
    (Bug::ReadyBeforeFirstCommit, 0),
    (Bug::RestartCommitsLog, 0),
    (Bug::CommitDuringTruncation, 1),
    (Bug::WaitersOutliveLeadership, 1),
    (Bug::RetryAcknowledgedAtOnce, 0),
    (Bug::RetryAppendedAfterFailover, 1),
    (Bug::FencedWriterAppends, 0),
    (Bug::FenceLostInFailover, 0),
    (Bug::DeleteRecordsNotReplicated, 1),
    (Bug::ServesBeforeLogStart, 20),
    (Bug::LogStartNotFollowed, 0),
    (Bug::AppendsCompactedRange, 48),
    (Bug::CompactsUncommitted, 0),
    (Bug::CopyResumesWithoutStart, 29),
    (Bug::SleepsWhileFollowerLags, 5),
    (Bug::SleepsThroughLeaderLoss, 1),
    (Bug::SleepsThroughPeerReturn, 9),
    (Bug::DeafLeaderStaysSilent, 5),
];

/// Seeds that are tried before a bug counts as missed.
const SEARCH_SEEDS: u64 = 400;

/// Plants the bug that `CLUSTER_BUG` names, if any.
pub(crate) fn plant_from_environment() {
    if let Ok(name) = std::env::var("CLUSTER_BUG") {
        let mut bugs = BUGS.iter().map(|(bug, _)| *bug);
        let named = bugs.find(|bug| format!("{bug:?}") == name);
        plant(Some(named.expect("the name of a bug")));
    }
}

#[test]
#[expect(clippy::print_stdout, reason = "the seeds, for --nocapture")]
fn every_planted_bug_is_found() {
    let mut missed = Vec::new();
    for (bug, first) in BUGS {
        plant(Some(bug));
        let mut seeds = first..first + SEARCH_SEEDS;
        let found = seeds.find_map(|seed| Some((seed, simulate(seed, false).failure?)));
        plant(None);
        let Some((seed, failure)) = found else {
            missed.push(bug);
            continue;
        };
        println!("{bug:?}: seed {seed}, {}", failure.lines().nth(1).unwrap());
        // Another test runs the default seeds without a bug.
        if !DEFAULT_SEEDS.contains(&seed) {
            let failure = simulate(seed, false).failure;
            assert_eq!(failure, None, "seed {seed} also fails without {bug:?}");
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
