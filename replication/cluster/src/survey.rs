//! What a suspect replica learns from the other voters before it takes part again.
//!
//! Whatever it has acknowledged or voted for, another voter knows of it. So once all of them have
//! reported, no vote of it has a term above theirs, and the most recent of their logs has every
//! committed entry. A majority would not do: the one voter that knows may be the one that is away.
//!
//! After a power cut all replicas may be suspect. The one with the most recent log then finds that
//! it lacks nothing, and the others vote for it.

use std::collections::BTreeMap;

use replication::{EntryId, LogIndex, NodeId, Term, VoterSet};

use crate::message::LogReport;

/// The reports that a suspect replica has collected since it became suspect.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    reports: BTreeMap<NodeId, LogReport>,
}

/// Raft's order of logs: by the term of the last entry, then by length.
pub(crate) fn recency(last: EntryId) -> (Term, LogIndex) {
    (last.term, last.index)
}

impl Survey {
    /// Every report of a node has all committed entries, so the least recent one counts: the node
    /// may have lost the unflushed end of another, which nobody would ever reach.
    pub(crate) fn handle_report(&mut self, from: NodeId, mut report: LogReport) {
        if let Some(earlier) = self.reports.remove(&from) {
            let term = report.term.max(earlier.term);
            if recency(earlier.last) <= recency(report.last) {
                let leaving = report.leaving;
                report = LogReport { leaving, ..earlier };
            }
            report.term = term;
        }
        self.reports.insert(from, report);
    }

    /// The last entry that a node has reported.
    pub(crate) fn last_of(&self, node: NodeId) -> Option<EntryId> {
        self.reports.get(&node).map(|report| report.last)
    }

    /// The voter set of the most recent log, unless the replica's own log is as recent.
    pub(crate) fn newer_voters(&self, own_last: EntryId) -> Option<&VoterSet> {
        let best = self.reports.values().max_by_key(|one| recency(one.last));
        let best = best.filter(|best| recency(best.last) > recency(own_last));
        best.map(|best| &best.voters)
    }

    /// Whether the latest report of any node shows `node` as being removed or replaced. The own
    /// catalog cannot advance while the controller's replica is suspect.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.reports.values().any(|one| one.leaving.contains(&node))
    }

    /// The highest term that was reported.
    pub(crate) fn term(&self) -> Term {
        let terms = self.reports.values().map(|report| report.term);
        terms.max().unwrap_or(Term::ZERO)
    }

    /// The last entry of the most recent log, among those that still exist.
    pub(crate) fn required_entry(&self, is_lost: impl Fn(NodeId) -> bool) -> EntryId {
        let reports = self.reports.iter().filter(|(node, _)| !is_lost(**node));
        let entries = reports.map(|(_, report)| report.last);
        entries
            .max_by_key(|last| recency(*last))
            .unwrap_or(EntryId::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use replication::{EntryId, LogIndex, NodeId, Term, VoterSet};

    use super::Survey;
    use crate::message::LogReport;

    fn entry(index: u64, term: u64) -> EntryId {
        EntryId {
            index: LogIndex(index),
            term: Term(term),
        }
    }

    fn report(term: u64, last: EntryId, voter: u32) -> LogReport {
        LogReport {
            term: Term(term),
            last,
            voters: VoterSet::sole(NodeId(voter)),
            standby: None,
            leaving: Vec::new(),
        }
    }

    #[test]
    fn the_most_recent_log_that_still_exists_is_required() {
        let mut survey = Survey::default();
        survey.handle_report(NodeId(1), report(7, entry(90, 2), 1));
        survey.handle_report(NodeId(2), report(3, entry(40, 3), 2));
        assert_eq!(survey.term(), Term(7));
        assert_eq!(survey.required_entry(|_| false), entry(40, 3));
        assert_eq!(survey.required_entry(|node| node.0 == 2), entry(90, 2));
        let newer = survey.newer_voters(entry(95, 2));
        assert_eq!(newer, Some(&VoterSet::sole(NodeId(2))));
        assert_eq!(survey.newer_voters(entry(40, 3)), None);
    }

    #[test]
    fn a_later_report_lowers_the_requirement_and_never_raises_it() {
        let mut survey = Survey::default();
        for (term, index, required) in [(2, 50, 50), (4, 60, 50), (3, 45, 45)] {
            survey.handle_report(NodeId(1), report(term, entry(index, 2), 1));
            assert_eq!(survey.required_entry(|_| false), entry(required, 2));
        }
        assert_eq!(survey.term(), Term(4));
    }

    #[test]
    fn the_latest_report_says_which_nodes_are_leaving() {
        let mut survey = Survey::default();
        for (index, is_leaving) in [(50, false), (60, true), (70, false)] {
            let mut report = report(2, entry(index, 2), 1);
            report.leaving.extend(is_leaving.then_some(NodeId(3)));
            survey.handle_report(NodeId(1), report);
            assert_eq!(survey.is_leaving(NodeId(3)), is_leaving);
            assert_eq!(survey.last_of(NodeId(1)), Some(entry(50, 2)));
        }
    }
}
