//! What a suspect replica learns from the other voters before it takes part again.
//!
//! Whatever it has acknowledged or voted for, another voter knows of it. So once all of them have
//! reported, no vote of it has a term above theirs, and the most recent of their logs has every
//! committed entry. Not every majority would do: the one voter that knows may be the one that is
//! away. [`Survey::is_sufficient`] says which does; docs/internals/decisions/cluster.md says why.
//!
//! After a power cut all replicas may be suspect. The one with the most recent log then finds that
//! it lacks nothing, and the others vote for it.

use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;
use replication::quorum::{VoteResult, vote_result};
use replication::{EntryId, LogIndex, NodeId, Term, VoterSet, planted};
use storage::NodeSet;

use crate::message::{LogReport, Reporter, ReporterState};

/// The reports that a suspect replica has collected since it became suspect.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    reports: BTreeMap<NodeId, LogReport>,
}

/// The group of a suspect replica, as that replica sees it.
pub(crate) struct Electorate {
    pub(crate) own: NodeId,
    /// The most recent voter set that it knows of.
    pub(crate) set: VoterSet,
    /// The other nodes that may know what it has acknowledged.
    pub(crate) others: Vec<NodeId>,
}

impl Electorate {
    fn is_quorum_with(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        vote_result(&self.set, |node| Some(node == self.own || counts(node))) == VoteResult::Won
    }
}

/// Raft's order of logs: by the term of the last entry, then by length.
pub(crate) fn recency(last: EntryId) -> (Term, LogIndex) {
    (last.term, last.index)
}

impl Survey {
    /// Every report of a node has all committed entries, so the least recent one counts: the node
    /// may have lost the unflushed end of another, which nobody would ever reach. But the state of
    /// a reporter holds only for the term and the entry that came with it.
    pub(crate) fn handle_report(&mut self, from: NodeId, mut report: LogReport) {
        if let Some(earlier) = self.reports.remove(&from) {
            let term = report.term.max(earlier.term);
            let is_same_state = earlier.reporter == report.reporter
                && (earlier.term == report.term || report.reporter.is_none());
            if is_same_state && recency(earlier.last) <= recency(report.last) {
                let leaving = report.leaving;
                report = LogReport { leaving, ..earlier };
            }
            report.term = term;
        }
        self.reports.insert(from, report);
    }

    /// Whether the nodes that are `up` have reported all that the others could add. Only the
    /// `exposed` nodes can have heard of what the replica has lost.
    pub(crate) fn is_sufficient(
        &self,
        group: &Electorate,
        exposed: &NodeSet,
        up: &NodeSet,
    ) -> bool {
        let nodes = group.others.iter().filter(|node| up.contains(node.0));
        let reporters: BTreeMap<NodeId, &Reporter> = nodes
            .filter_map(|node| Some((*node, self.reports.get(node)?.reporter.as_deref()?)))
            .collect_by_insert();
        group.is_quorum_with(|node| reporters.contains_key(&node))
            && (have_all_exposed_reported(group, exposed, &reporters)
                || self.has_intact_majority(group, &reporters) && !planted!(IntactMajorityIgnored))
    }

    /// Whether every majority includes an intact reporter, and one of them leads the latest term.
    fn has_intact_majority(
        &self,
        group: &Electorate,
        reporters: &BTreeMap<NodeId, &Reporter>,
    ) -> bool {
        let state = |node| reporters.get(&node).map(|one| &one.state);
        let is_intact = |node| {
            matches!(
                state(node),
                Some(ReporterState::Leader | ReporterState::Intact)
            )
        };
        let has_leader = self.leader().is_some_and(is_intact);
        // Otherwise it could still win an election with a vote that this replica has forgotten.
        let is_cut_off =
            |node: &NodeId| !reporters.values().any(|one| one.nodes_up.contains(node.0));
        let mut silent = group
            .others
            .iter()
            .filter(|node| !self.reports.contains_key(node));
        has_leader && !group.is_quorum_with(|node| !is_intact(node)) && silent.all(is_cut_off)
    }

    /// The node that has reported that it leads the highest term.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.reports.iter().find_map(|(node, report)| {
            let leads = report.reporter.as_ref()?.state == ReporterState::Leader;
            (leads && report.term == self.term()).then_some(*node)
        })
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

/// A suspect reporter may have lost the same entries, so the nodes that it waits for count too.
fn have_all_exposed_reported(
    group: &Electorate,
    exposed: &NodeSet,
    reporters: &BTreeMap<NodeId, &Reporter>,
) -> bool {
    let mut exposed = exposed.clone();
    for reporter in reporters.values() {
        if let ReporterState::Suspect(nodes) = &reporter.state {
            exposed = exposed.union(nodes);
        }
    }
    let mut needed = group.others.iter().filter(|node| exposed.contains(node.0));
    needed.all(|node| {
        reporters
            .get(node)
            .is_some_and(|one| one.state != ReporterState::Ineligible)
    })
}

#[cfg(test)]
mod tests {
    use replication::{EntryId, LogIndex, NodeId, Term, VoterSet};

    use super::{Electorate, NodeSet, Survey};
    use crate::message::ReporterState::{self, Ineligible, Intact, Leader, Suspect};
    use crate::message::{LogReport, Reporter};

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
            reporter: None,
        }
    }

    fn only(nodes: &[u32]) -> NodeSet {
        NodeSet::Only(nodes.iter().copied().collect())
    }

    fn report_in(term: u64, state: ReporterState, nodes_up: NodeSet) -> LogReport {
        let reporter = Reporter {
            state,
            nodes_up,
            nodes_lost: Vec::new(),
        };
        LogReport {
            reporter: Some(Box::new(reporter)),
            ..report(term, entry(9, 2), 1)
        }
    }

    /// The reports of the nodes from 1 on.
    fn survey_of(states: &[ReporterState]) -> Survey {
        let mut survey = Survey::default();
        for (node, state) in (1..).zip(states) {
            survey.handle_report(NodeId(node), report_in(2, state.clone(), NodeSet::EMPTY));
        }
        survey
    }

    /// For node 0.
    fn is_sufficient(survey: &Survey, voters: u32, exposed: &NodeSet) -> bool {
        let group = Electorate {
            own: NodeId(0),
            set: VoterSet::new((0..voters).map(NodeId).collect(), Vec::new()).unwrap(),
            others: (1..voters).map(NodeId).collect(),
        };
        survey.is_sufficient(&group, exposed, &NodeSet::All)
    }

    #[test]
    fn a_replica_waits_only_for_nodes_that_can_hold_what_the_others_lack() {
        for (voters, exposed, states, expected) in [
            (3, only(&[1]), vec![Intact], true),
            (3, only(&[1]), vec![Suspect(only(&[0]))], true),
            (3, only(&[1]), vec![Suspect(only(&[0, 2]))], false),
            (3, only(&[1]), vec![Ineligible], false),
            (3, only(&[1, 2]), vec![Leader], false),
            (3, only(&[]), vec![], false),
            (5, only(&[1, 2]), vec![Intact, Intact], true),
            (5, only(&[1, 2, 3]), vec![Leader, Intact], false),
            (5, NodeSet::All, vec![Leader, Intact, Intact], true),
            (5, NodeSet::All, vec![Intact, Intact, Intact], false),
            (
                5,
                NodeSet::All,
                vec![Leader, Intact, Suspect(only(&[]))],
                false,
            ),
        ] {
            let found = is_sufficient(&survey_of(&states), voters, &exposed);
            assert_eq!(found, expected, "{voters} {exposed:?} {states:?}");
        }
    }

    #[test]
    fn a_later_term_a_link_to_the_absent_node_or_an_older_release_spoils_a_majority() {
        for third in [
            report_in(3, Intact, NodeSet::EMPTY),
            report_in(2, Intact, only(&[4])),
            report(2, entry(9, 2), 1),
        ] {
            let mut survey = survey_of(&[Leader, Intact, Intact]);
            survey.handle_report(NodeId(3), third);
            assert!(!is_sufficient(&survey, 5, &NodeSet::All));
        }
    }

    #[test]
    fn the_report_of_an_older_release_decodes() {
        let older = report(2, entry(9, 2), 1);
        let fields = (
            older.term,
            older.last,
            &older.voters,
            older.standby,
            &older.leaving,
        );
        let bytes = postcard::to_vec(&fields).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(older));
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
