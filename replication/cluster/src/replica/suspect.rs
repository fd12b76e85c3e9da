//! A replica whose log may lack entries, or a vote, that it had acknowledged.
//!
//! 1. It ignores Raft until the voters that may know more have reported their terms and last
//!    entries.
//! 2. It then follows again, but votes as if it had the most recent of those logs.
//! 3. Once its own flushed log is that recent, it is an ordinary replica.
//!
//! The reasons are in [`crate::survey`].

use std::time::Duration;

use replication::{
    AppendResult, EntryId, LogIndex, Message, NodeId, Role, Term, VoterSet, planted,
};
use storage::{NodeSet, Suspicion};
use storage_segments::disk::Clock;

use super::{Log, Replica};
use crate::groups::limits::{LEAVING_NODE_TIMEOUT, SURVEY_INTERVAL};
use crate::host::{Event, Host, Members};
use crate::message::{GroupMessage, LogReport, Reporter, ReporterState};
use crate::survey::{Electorate, Survey, recency};

/// What a replica requires before it knows better.
pub(super) const UNKNOWN_ENTRY: EntryId = EntryId {
    index: LogIndex(u64::MAX),
    term: Term(u64::MAX),
};

/// The state of a suspect replica.
#[derive(Debug)]
pub(super) struct Suspect {
    cause: Suspicion,
    since: Duration,
    survey: Survey,
    /// As [`SuspectStatus::waits_for`].
    missing: Vec<NodeId>,
    /// `None` until enough voters have reported.
    required: Option<EntryId>,
    /// The last node that has sent a Raft message. It may be of a voter set that this log lacks.
    sender: Option<NodeId>,
}

/// Why a replica takes no full part in its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspectStatus {
    /// What was found.
    pub cause: Suspicion,
    /// The voters that have not reported yet, or have gone down with entries that it lacks. Without
    /// any, it waits for entries from a leader.
    pub waits_for: Vec<NodeId>,
}

/// Whether a log that was just opened is suspect. Nobody can know more than an only replica.
pub(super) fn is_suspect<H: Host>(
    log: &Log<H>,
    set: &VoterSet,
    own: NodeId,
    wanted: &Members,
) -> bool {
    if log.suspicion().is_none() {
        return false;
    }
    let is_alone = set.members() == [own] && wanted.voters.iter().all(|node| *node == own);
    if is_alone || planted!(SuspectReplicaVotes) {
        log.clear_suspicion();
    }
    log.suspicion().is_some()
}

fn acknowledged_index(message: &GroupMessage) -> Option<LogIndex> {
    if let GroupMessage::Raft { message, .. } = message
        && let Message::AppendResponse { result, .. } = message
        && let AppendResult::Accepted { match_index } = result
    {
        return Some(*match_index);
    }
    None
}

impl<H: Host> Replica<H> {
    /// What the replica waits for, if it is suspect.
    pub fn suspect_status(&self) -> Option<SuspectStatus> {
        let suspect = self.suspect.borrow();
        suspect.as_ref().map(|suspect| SuspectStatus {
            cause: suspect.cause,
            waits_for: suspect.missing.clone(),
        })
    }

    /// Begins to ask the other voters, if the log is marked as suspect.
    pub(super) fn start_survey(&self) {
        let Some(cause) = self.log.suspicion() else {
            return;
        };
        let since = self.shared.now();
        self.suspect.replace(Some(Box::new(Suspect {
            cause,
            since,
            survey: Survey::default(),
            missing: Vec::new(),
            required: None,
            sender: None,
        })));
        self.spawn(|this| async move {
            let is_current = || {
                let suspect = this.suspect.borrow();
                !this.is_closed.get() && suspect.as_ref().is_some_and(|one| one.since == since)
            };
            this.evaluate_survey();
            this.emit(Event::SuspicionChanged);
            while is_current() {
                this.request_reports();
                this.wake_leader();
                this.shared.clock.sleep(SURVEY_INTERVAL).await;
                this.evaluate_survey();
            }
        });
    }

    /// Handles the messages of this file, and drops all others while reports are missing. Returns
    /// the message if it is still to be handled.
    pub(super) fn screen(&self, from: NodeId, message: GroupMessage) -> Option<GroupMessage> {
        match message {
            _ if self.is_closed.get() => return Some(message),
            // The patched log may have entries that the suspect one has lost.
            GroupMessage::ReportRequest if self.log.is_patchable() && self.may_lose_records() => {}
            GroupMessage::ReportRequest => self.send_report(from),
            GroupMessage::Report(mut report) => {
                if let Some(suspect) = self.suspect.borrow_mut().as_mut() {
                    if let Some(last) = self.loss_shown_by_standby(&report, suspect.cause) {
                        report.last = last;
                    }
                    for node in report.reporter.iter().flat_map(|one| &one.nodes_lost) {
                        self.shared.set_lost(*node);
                    }
                    suspect.survey.handle_report(from, report);
                }
                self.evaluate_survey();
            }
            GroupMessage::EntriesLost => self.handle_entries_lost(),
            GroupMessage::Raft { .. }
            | GroupMessage::Append { .. }
            | GroupMessage::CopyRequest { .. }
            | GroupMessage::CopyResponse { .. }
            | GroupMessage::RequestLogStart(_)
            | GroupMessage::Failed => {
                let mut suspect = self.suspect.borrow_mut();
                let Some(suspect) = suspect.as_mut().filter(|one| one.required.is_none()) else {
                    return Some(message);
                };
                suspect.sender = Some(from);
            }
        }
        None
    }

    fn send_report(&self, to: NodeId) {
        let raft = self.raft.borrow();
        // A log that cannot become the leader's would be waited for in vain.
        let can_lead = raft.is_eligible() && !self.is_stopped();
        let state = match self.suspect.borrow().as_ref() {
            _ if !can_lead => ReporterState::Ineligible,
            Some(suspect) => ReporterState::Suspect(self.exposed_nodes(suspect)),
            None if raft.role() == Role::Leader => ReporterState::Leader,
            None => ReporterState::Intact,
        };
        let report = LogReport {
            term: raft.term(),
            last: match can_lead {
                true => raft.log().last(),
                false => EntryId::ZERO,
            },
            voters: raft.voters().set.clone(),
            standby: (self.shared.is_standby(raft.node()) && !self.is_stopped())
                .then(|| (raft.log().last(), raft.commit_index())),
            leaving: self.shared.leaving_nodes.borrow().clone(),
            reporter: Some(Box::new(Reporter {
                state,
                nodes_up: self.shared.nodes_up(),
                nodes_lost: self.shared.nodes_lost(),
            })),
        };
        self.send_control(to, GroupMessage::Report(report));
    }

    fn has_waited(&self, suspect: &Suspect) -> bool {
        self.shared.now().saturating_sub(suspect.since) >= LEAVING_NODE_TIMEOUT
    }

    /// The nodes that may know of what the log has lost. An unfinished write was not acknowledged,
    /// so after one they are asked only as a precaution against a disk that drops flushed sectors.
    fn exposed_nodes(&self, suspect: &Suspect) -> NodeSet {
        let exposure = self.log.exposure();
        match self.has_waited(suspect) {
            true => exposure.dependents,
            false => exposure.contacts,
        }
    }

    /// Whether `message` acknowledges entries about which this replica would not ask every voter.
    pub(super) fn needs_leader_flush(&self, message: &GroupMessage) -> bool {
        acknowledged_index(message).is_some()
            && self.with_raft(|raft| {
                let set = &raft.voters().set;
                let mut voters = set.voters().iter().chain(set.outgoing());
                voters.any(|node| *node != raft.node() && !self.shared.is_contact(*node))
            })
    }

    /// On the leader, before it handles such a message.
    pub(crate) fn require_own_flush(&self, from: NodeId, message: &GroupMessage) {
        if let Some(index) = acknowledged_index(message) {
            self.raft.borrow_mut().require_own_flush(from, index);
        }
    }

    /// The last entry of a standby, if a sole voter must not lead without it. After a power cut a
    /// standby may have entries that were never committed, and those are no loss.
    fn loss_shown_by_standby(&self, report: &LogReport, cause: Suspicion) -> Option<EntryId> {
        let ((last, commit), raft) = (report.standby?, self.raft.borrow());
        let is_shown = cause == Suspicion::Directory || commit > raft.log().last().index;
        let is_shown = is_shown && !planted!(PrimaryIgnoresStandby);
        (is_shown && raft.voters().set.is_sole_voter(raft.node())).then_some(last)
    }

    /// Asks those that have not reported. Until it follows a leader it also asks the others again:
    /// they may have lost unflushed entries, elected a leader, or learnt that a node is gone.
    pub(super) fn request_reports(&self) {
        let suspect = self.suspect.borrow();
        let Some(suspect) = suspect.as_ref() else {
            return;
        };
        let mut nodes = self.electorate(&suspect.survey).others;
        nodes.extend(self.wanted.borrow().voters.iter().chain(&suspect.sender));
        nodes.sort_unstable();
        nodes.dedup();
        let raft = self.raft.borrow();
        let is_due = |node: &NodeId| match suspect.survey.last_of(*node) {
            None => suspect.required.is_none(),
            // Its commit index does not survive its restart.
            Some(_) if self.shared.is_standby(*node) => false,
            Some(_) => suspect.required.is_none() || raft.leader().is_none(),
        };
        for node in nodes.into_iter().filter(is_due) {
            if node != raft.node() {
                self.send_control(node, GroupMessage::ReportRequest);
            }
        }
    }

    /// A leader sleeps while it takes this log for halted, and a suspect replica starts no election
    /// that would wake it.
    fn wake_leader(&self) {
        let suspect = self.suspect.borrow();
        let ready = suspect.as_ref().filter(|one| one.required.is_some());
        if let Some(leader) = ready.and_then(|one| one.survey.leader())
            && self.leader().is_none()
            && !self.is_stopped()
        {
            let term = self.raft.borrow().term();
            self.send(leader, Message::HeartbeatResponse { term });
        }
    }

    fn electorate(&self, survey: &Survey) -> Electorate {
        let raft = self.raft.borrow();
        let newer = survey.newer_voters(raft.log().last());
        let set = newer.unwrap_or_else(|| &raft.voters().set);
        let mut nodes = [set.voters(), set.outgoing()].concat();
        if set.is_sole_voter(raft.node()) {
            // A founder may have lost the very entry that gave the others their votes.
            let wanted = self.wanted_with_standby();
            nodes = wanted.voters;
            if nodes.is_empty() {
                nodes = set.learners().to_vec();
            }
            let learners = set.learners().iter().chain(&wanted.learners);
            nodes.extend(learners.filter(|node| self.shared.is_standby(**node)));
        }
        nodes.retain(|node| *node != raft.node());
        nodes.sort_unstable();
        nodes.dedup();
        Electorate {
            own: raft.node(),
            set: set.clone(),
            others: nodes,
        }
    }

    /// The voters to wait for, and the required entry once enough of them have reported.
    fn judge_survey(&self, suspect: &Suspect) -> (Vec<NodeId>, Option<EntryId>) {
        let (shared, survey) = (&self.shared, &suspect.survey);
        let (group, has_waited) = (self.electorate(survey), self.has_waited(suspect));
        let is_sufficient =
            survey.is_sufficient(&group, &self.exposed_nodes(suspect), &shared.nodes_up());
        let is_ignored = |node| {
            let is_leaving = has_waited && (shared.is_leaving(node) || survey.is_leaving(node));
            // The report of a standby is proof of a loss.
            let is_proof = shared.is_standby(node) && survey.last_of(node).is_some();
            shared.is_lost(node)
                || !shared.is_up(node) && (is_leaving || is_sufficient && !is_proof)
        };
        // A torn write is ordinary, and must not make a primary depend on its standby.
        let is_late = has_waited && suspect.cause != Suspicion::Directory;
        let is_excused = |node| is_late && shared.is_standby(node);
        let mut nodes = group.others;
        nodes.retain(|node| !is_ignored(*node));
        let mut silent = nodes.clone();
        silent.retain(|node| survey.last_of(*node).is_none() && !is_excused(*node));
        if suspect.required.is_none() && silent.len() > usize::from(planted!(SurveyOfMajority)) {
            return (silent, None);
        }
        let own = Some(recency(self.raft.borrow().log().last()));
        nodes.retain(|node| !shared.is_up(*node) && !shared.is_standby(*node));
        nodes.retain(|node| survey.last_of(*node).map(recency) > own);
        (nodes, Some(survey.required_entry(is_ignored)))
    }

    /// Lets the replica follow once enough have reported, and keeps the required entry up to date.
    pub(super) fn evaluate_survey(&self) {
        let mut guard = self.suspect.borrow_mut();
        let Some(suspect) = guard.as_mut().filter(|_| !self.is_closed.get()) else {
            return;
        };
        let (now, (missing, required)) = (self.shared.now(), self.judge_survey(suspect));
        let is_changed = suspect.missing != missing;
        let is_due = suspect.required != required;
        suspect.missing = missing;
        if let Some(required) = required.filter(|_| is_due) {
            let mut raft = self.raft.borrow_mut();
            if suspect.required.replace(required).is_none() {
                raft.handle_votes_forgotten(now, suspect.survey.term());
            }
            raft.set_required_entry(now, Some(required));
        }
        drop(guard);
        if is_due {
            self.drive();
        }
        if is_changed {
            self.emit(Event::SuspicionChanged);
        }
    }

    /// Ends the suspicion once the flushed log is as recent as all that were reported.
    pub(super) fn check_caught_up(&self) {
        let Some(required) = self.suspect.borrow().as_ref().and_then(|one| one.required) else {
            return;
        };
        let flushed = {
            let raft = self.raft.borrow();
            let index = raft.log().persisted_index();
            let term = raft.log().term_at(index);
            term.map(|term| EntryId { index, term })
        };
        let has_caught_up = flushed.is_some_and(|flushed| recency(flushed) >= recency(required));
        if (has_caught_up || planted!(SuspicionEndsEarly))
            && !self.is_stopped()
            && !self.is_log_diverged()
        {
            self.end_suspicion();
            let own = self.shared.settings.node;
            if self.with_raft(|raft| raft.voters().set.is_sole_voter(own)) {
                self.stand_after(Duration::ZERO);
            } else if self.leader().is_none() {
                self.expect_leader();
            }
        }
    }

    pub(super) fn end_suspicion(&self) {
        if self.suspect.take().is_some() {
            let now = self.shared.now();
            self.raft.borrow_mut().set_required_entry(now, None);
            self.log.clear_suspicion();
            self.follow_members();
            self.emit(Event::SuspicionChanged);
        }
    }

    /// On the leader: compares the first responses of a follower that has returned with what it
    /// had acknowledged before.
    pub(super) fn check_returned_follower(&self, from: NodeId, message: &Message) {
        let Message::AppendResponse { term, result } = message else {
            return;
        };
        if *term != self.raft.borrow().term() {
            return;
        }
        let acknowledged = self.with_follower(from, |one| std::mem::take(&mut one.acknowledged));
        if let AppendResult::Rejected { hint, .. } = result
            && acknowledged.is_some_and(|index| hint.index < index)
        {
            self.send_control(from, GroupMessage::EntriesLost);
        }
    }

    fn handle_entries_lost(&self) {
        if self.suspect.borrow().is_some() || self.is_stopped() {
            return;
        }
        self.log.suspect(Suspicion::Leader);
        let (now, mut raft) = (self.shared.now(), self.raft.borrow_mut());
        raft.handle_resign(now);
        raft.set_required_entry(now, Some(UNKNOWN_ENTRY));
        drop(raft);
        self.start_survey();
        self.drive();
    }
}
