//! A new leader finds out whether it has missed a transform of its topic.
//!
//! A deployment succeeds only when the leader and a majority of the replicas of each input
//! partition have it. A later leader asks a majority of its voters, so one of them knows. That
//! needs no controller, and a topic without a transform waits for one round trip at most.
//!
//! Invariants        1. a report counts only if it was requested after the leadership began.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::mirror_cache::PartitionKey;

/// The transforms that a node has applied.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// Version of its catalog at the last change of a transform.
    pub version: u64,
    /// The topics with a redaction, or another transform on ingest or on a mirror.
    pub topics: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
struct Leadership {
    term: u32,
    /// When it was first seen; `None` once it is confirmed.
    unconfirmed_since: Option<Duration>,
}

/// The leaderships of a shard, and what the other nodes have reported.
#[derive(Debug, Default)]
pub struct Takeovers {
    leaderships: BTreeMap<PartitionKey, Leadership>,
    /// The last report of each node, and when it was requested. One serves many partitions.
    reports: BTreeMap<i32, (Duration, Report)>,
}

impl Takeovers {
    /// Since when the leader of `term` may lack a transform. For a new term, `begin` returns the
    /// time, or `None` if there is nobody to ask.
    pub fn unconfirmed_since(
        &mut self,
        key: PartitionKey,
        term: u32,
        begin: impl FnOnce() -> Option<Duration>,
    ) -> Option<Duration> {
        if let Some(known) = self.leaderships.get(&key).filter(|old| old.term == term) {
            return known.unconfirmed_since;
        }
        let unconfirmed_since = begin();
        let leadership = Leadership {
            term,
            unconfirmed_since,
        };
        self.leaderships.insert(key, leadership);
        unconfirmed_since
    }

    /// The shard has reached [`Takeovers::wanted_version`].
    pub fn handle_confirmed(&mut self, key: PartitionKey) {
        if let Some(leadership) = self.leaderships.get_mut(&key) {
            leadership.unconfirmed_since = None;
        }
    }

    /// The shard no longer leads the partition.
    pub fn handle_leadership_lost(&mut self, key: PartitionKey) {
        self.leaderships.remove(&key);
    }

    /// Takes a node's response to a request that was sent at `requested_at`.
    pub fn handle_report(&mut self, node: i32, requested_at: Duration, report: Report) {
        self.reports.insert(node, (requested_at, report));
    }

    /// The catalog version that a leadership which began at `since` needs; `None` until a majority
    /// of each set of `voters` has reported.
    #[must_use]
    pub fn wanted_version(
        &self,
        (topic, since): (&str, Duration),
        own_node: i32,
        voters: &[Vec<i32>],
    ) -> Option<u64> {
        let fresh = || self.reports.iter().filter(|(_, (at, _))| *at >= since);
        let is_known =
            |node: &&i32| **node == own_node || fresh().any(|(reporter, _)| reporter == *node);
        let has_majority =
            |set: &Vec<i32>| set.is_empty() || 2 * set.iter().filter(is_known).count() > set.len();
        let is_affected = |name: &String| name == topic || name == crate::ALL_TOPICS;
        let versions = fresh()
            .filter(|(_, (_, report))| report.topics.iter().any(is_affected))
            .map(|(_, (_, report))| report.version);
        let is_complete = voters.iter().all(has_majority);
        is_complete.then(|| versions.max().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kafka_lite::primitive::Uuid;

    use super::{Report, Takeovers};

    #[test]
    fn a_leader_needs_fresh_reports_from_a_majority_of_each_voter_set() {
        let (mut takeovers, key) = (Takeovers::default(), (Uuid([1; 16]), 0));
        let (began, voters) = (Duration::from_secs(5), [vec![1, 2, 3], vec![1, 4, 5]]);
        let report = |version, topic: &str| Report {
            version,
            topics: vec![topic.to_owned()],
        };
        let wanted = |takeovers: &Takeovers| takeovers.wanted_version(("a", began), 1, &voters);
        takeovers.unconfirmed_since(key, 7, || Some(began));
        takeovers.handle_report(4, Duration::from_secs(4), report(3, "a"));
        takeovers.handle_report(2, began, report(8, "a"));
        assert_eq!(wanted(&takeovers), None);
        takeovers.handle_report(5, began, report(9, "other"));
        assert_eq!(wanted(&takeovers), Some(8));

        takeovers.handle_confirmed(key);
        assert_eq!(takeovers.unconfirmed_since(key, 7, || Some(began)), None);
        let next_term = takeovers.unconfirmed_since(key, 8, || Some(began));
        assert_eq!(next_term, Some(began));
    }
}
