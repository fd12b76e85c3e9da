//! The one true history of a partition, against which every replica is checked.
//!
//! A term and an offset identify a batch (Raft's log matching), so the side table tells which
//! batches a replica holds without reading them. `audit` compares the bytes.
//!
//! A failed check panics with its name in brackets.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use replication::{LogIndex, NodeId, Raft, Role, Term, VoterSet};

use crate::cluster::append::Batch;
use crate::cluster::node::SimLog;

/// A batch that a leader appended.
struct Proposal {
    batch: Rc<Batch>,
    /// Nodes whose storage has reported it as flushed, and has not truncated it since.
    flushed_on: Vec<usize>,
    /// Those of them whose disk was damaged since.
    excused: Vec<usize>,
}

pub(crate) struct CommittedRecord {
    pub(crate) term: u32,
    pub(crate) batch: Rc<Batch>,
    pub(crate) index_in_batch: usize,
}

/// What a replica shows of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) term: u32,
    pub(crate) vote: Option<usize>,
    pub(crate) leads: bool,
    /// Leads and serves clients.
    pub(crate) is_ready: bool,
    pub(crate) log_start: i64,
    pub(crate) high_watermark: i64,
    pub(crate) log_end: i64,
    /// Rises when a copy replaces the log.
    pub(crate) generation: u32,
    pub(crate) dense_start: u64,
    pub(crate) commit_index: u64,
    pub(crate) next_index: u64,
    pub(crate) voters: VoterSet,
}

impl fmt::Display for View {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match (self.is_ready, self.leads) {
            (true, _) => "serves",
            (false, true) => "leads",
            (false, false) => "follows",
        };
        let ids = |nodes: &[NodeId]| nodes.iter().map(|id| id.0).collect::<Vec<_>>();
        write!(
            formatter,
            "{role} in term {}, offsets {}..{}..{}, indices {}..{}..{}, \
             voters {:?}{:?}, learners {:?}",
            self.term,
            self.log_start,
            self.high_watermark,
            self.log_end,
            self.dense_start,
            self.commit_index,
            self.next_index,
            ids(self.voters.voters()),
            ids(self.voters.outgoing()),
            ids(self.voters.learners()),
        )
    }
}

/// What a node must never lose of a partition.
#[derive(Clone, Copy, Default)]
struct Promised {
    /// End of the committed records that it has flushed.
    end: i64,
    /// Latest term and vote that it has sent to another node.
    term: u32,
    vote: Option<usize>,
    /// Latest term and vote that its storage has flushed.
    flushed_vote: (u32, Option<i32>),
    /// The partition has moved off the node, so the whole log may go.
    may_be_deleted: bool,
    /// Its disk was damaged after its latest vote. It may forget that, but not vote again.
    may_forget_vote: bool,
    /// Its disk was damaged at some time.
    was_excused: bool,
    /// `end` before its disk was damaged, until a start has opened that disk.
    excused_end: i64,
}

#[derive(Default)]
pub(crate) struct PartitionModel {
    pub(crate) number: usize,
    /// By base offset and term.
    proposals: BTreeMap<(i64, u32), Proposal>,
    /// By offset.
    pub(crate) committed: Vec<CommittedRecord>,
    /// The committed end that the leader of each term reached.
    committed_in: BTreeMap<u32, i64>,
    /// The same as an index, which counts side entries too.
    commit_indices: BTreeMap<Term, LogIndex>,
    /// The log start that DeleteRecords confirmed in each term.
    deleted_in: BTreeMap<u32, i64>,
    /// The highest fence that a leader has confirmed.
    fence: u64,
    /// Highest log start that anybody has asked for.
    pub(crate) start_allowed: i64,
    /// The log start of these nodes is their own.
    pub(crate) witnesses: Vec<usize>,
    pub(crate) next_sequences: BTreeMap<usize, i32>,
    leaders: BTreeMap<u32, usize>,
    promised: Vec<Promised>,
}

impl PartitionModel {
    pub(crate) fn new(number: usize, nodes: usize) -> Self {
        Self {
            number,
            promised: vec![Promised::default(); nodes],
            ..Self::default()
        }
    }

    pub(crate) fn committed_end(&self) -> i64 {
        i64::try_from(self.committed.len()).unwrap()
    }

    pub(crate) fn record_at(&self, offset: i64) -> Option<&CommittedRecord> {
        self.committed.get(usize::try_from(offset).ok()?)
    }

    pub(crate) fn handle_appended(&mut self, base_offset: i64, term: u32, batch: &Rc<Batch>) {
        let proposal = Proposal {
            batch: batch.clone(),
            flushed_on: Vec::new(),
            excused: Vec::new(),
        };
        let earlier = self.proposals.insert((base_offset, term), proposal);
        assert!(
            earlier.is_none(),
            "[one leader] p{}: offset {base_offset} was assigned twice in term {term}",
            self.number
        );
    }

    /// The length of the batch that was appended at `offset` in `term` and is not committed yet.
    pub(crate) fn proposed_length(&self, offset: i64, term: u32) -> Option<i64> {
        let proposal = self.proposals.get(&(offset, term));
        proposal.map(|proposal| proposal.batch.length())
    }

    /// The storage of `node` has flushed its log up to `end`.
    pub(crate) fn handle_flushed(&mut self, node: usize, log: &SimLog, end: i64) {
        let last_committed = end.min(self.committed_end()) - 1;
        let term = self.record_at(last_committed).map(|record| record.term);
        if term.is_some() && term == term_at(log, last_committed) {
            self.promised[node].end = self.promised[node].end.max(last_committed + 1);
        }
        let mut offset = self.committed_end();
        while offset < end {
            let key = (offset, term_at(log, offset).unwrap_or(0));
            let Some(proposal) = self.proposals.get_mut(&key) else {
                return;
            };
            if !proposal.flushed_on.contains(&node) {
                proposal.flushed_on.push(node);
            }
            offset += proposal.batch.length();
        }
    }

    /// A follower may truncate a batch that a later leader commits. Its flush no longer counts.
    fn withdraw_truncated(&mut self, node: usize, log: &SimLog) {
        let first = self.committed_end().max(log.log_start_offset());
        for (&(offset, term), proposal) in self.proposals.range_mut((first, 0)..) {
            let is_held = offset < log.log_end_offset() && term_at(log, offset) == Some(term);
            if !is_held && !proposal.excused.contains(&node) {
                proposal.flushed_on.retain(|holder| *holder != node);
            }
        }
    }

    pub(crate) fn handle_vote_flushed(&mut self, node: usize, term_and_vote: (u32, Option<i32>)) {
        self.promised[node].flushed_vote = term_and_vote;
    }

    /// `node` has told another that it votes for `candidate`.
    pub(crate) fn handle_vote(&mut self, node: usize, term: u32, candidate: usize) {
        let Promised {
            vote,
            may_forget_vote,
            ..
        } = self.promised[node];
        // A candidate that has forgotten its candidacy counts no votes for it.
        let is_void = may_forget_vote && vote.is_some_and(|vote| self.promised[vote].was_excused);
        let promised = &mut self.promised[node];
        assert!(
            term != promised.term || promised.vote == Some(candidate) || is_void,
            "[vote] p{}: n{node} votes twice in term {term}",
            self.number
        );
        let (flushed_term, flushed_vote) = promised.flushed_vote;
        assert!(
            flushed_term > term
                || flushed_term == term && flushed_vote == i32::try_from(candidate).ok(),
            "[vote] p{}: n{node} sends its vote of term {term} before it is flushed",
            self.number
        );
        if term > promised.term {
            (promised.term, promised.vote) = (term, Some(candidate));
            promised.may_forget_vote = false;
        }
    }

    pub(crate) fn handle_deleted(&mut self, term: u32, offset: i64) {
        let start = self.deleted_in.entry(term).or_default();
        *start = offset.max(*start);
    }

    /// A leader has confirmed `fence` with the high watermark `end`.
    pub(crate) fn handle_fenced(&mut self, fence: u64, end: i64) {
        self.fence = self.fence.max(fence);
        for offset in end..self.committed_end() {
            self.check_fence(&self.record_at(offset).unwrap().batch, offset, fence);
        }
    }

    fn check_fence(&self, batch: &Batch, offset: i64, fence: u64) {
        assert!(
            batch.fence.is_none_or(|own| own >= fence),
            "[fenced writer] p{}: offset {offset} has fence {:?} and follows fence {fence}",
            self.number,
            batch.fence
        );
    }

    /// The disk of `node` was damaged, so it need not have what it had flushed.
    pub(crate) fn excuse(&mut self, node: usize) {
        let promised = &mut self.promised[node];
        promised.excused_end = promised.excused_end.max(promised.end);
        (promised.end, promised.may_forget_vote) = (0, true);
        promised.was_excused = true;
        for proposal in self.proposals.values_mut() {
            proposal.excused.push(node);
        }
    }

    pub(crate) fn allow_deletion(&mut self, node: usize) {
        self.promised[node].may_be_deleted = true;
    }

    /// `node` starts with a new log. Returns whether it has deleted an earlier one.
    pub(crate) fn forget(&mut self, node: usize) -> bool {
        let was_deleted = self.promised[node].may_be_deleted;
        if was_deleted {
            self.promised[node] = Promised::default();
            for proposal in self.proposals.values_mut() {
                proposal.flushed_on.retain(|holder| *holder != node);
            }
        }
        was_deleted
    }

    /// A log that a damaged disk has made shorter must know that, whoever wins the next election.
    pub(crate) fn check_loss_noticed(&mut self, node: usize, log: Option<&SimLog>) {
        let end = std::mem::take(&mut self.promised[node].excused_end);
        let trusted = log.filter(|log| log.failure().is_none() && log.suspicion().is_none());
        let found = trusted.map_or(end, SimLog::log_end_offset);
        assert!(
            found >= end,
            "[unnoticed loss] p{} n{node}: the log ends at {found} instead of {end}",
            self.number
        );
    }

    /// Checks a log that a new process has recovered. All of it counts as flushed.
    pub(crate) fn check_recovered(&mut self, node: usize, log: Option<&SimLog>) {
        let end = self.promised[node].end;
        let Some(log) = log else {
            let may_be_deleted = self.promised[node].may_be_deleted;
            return assert!(
                end == 0 || may_be_deleted,
                "[loss] p{} n{node}: no log",
                self.number
            );
        };
        self.check_retained(node, log);
        self.handle_vote_flushed(node, log.hard_state());
        self.handle_flushed(node, log, log.log_end_offset());
    }

    /// Makes a survivor's flushed log the history. Returns how many committed records are lost.
    pub(crate) fn keep_only(&mut self, node: usize, log: &SimLog) -> i64 {
        let before = self.committed_end();
        let end = before.min(log.log_end_offset());
        let differs =
            |offset: &i64| term_at(log, *offset) != self.record_at(*offset).map(|one| one.term);
        let kept = (log.log_start_offset()..end).find(differs).unwrap_or(end);
        self.committed.truncate(usize::try_from(kept).unwrap());
        self.next_sequences.clear();
        for producer in self.committed.iter().filter_map(|one| one.batch.producer) {
            *self.next_sequences.entry(producer).or_default() += 1;
        }
        self.committed_in.clear();
        self.commit_indices.clear();
        self.deleted_in.clear();
        self.handle_flushed(node, log, log.log_end_offset());
        before - kept
    }

    /// Raft's leader completeness: whoever wins an election has all that was committed before.
    pub(crate) fn check_raft(&mut self, node: usize, raft: &Raft) {
        if raft.role() != Role::Leader {
            return;
        }
        if raft.is_ready_leader() {
            self.commit_indices.insert(raft.term(), raft.commit_index());
        }
        let Some((term, index)) = self.commit_indices.range(..raft.term()).next_back() else {
            return;
        };
        let log = raft.log();
        assert!(
            *index < log.before().index || log.term_at(*index) == Some(*term),
            "[loss] p{} n{node} was elected without the committed entry {index}/{term}",
            self.number
        );
    }

    /// Checks a replica that has changed from `old` to `new`.
    pub(crate) fn check_change(&mut self, node: usize, log: &SimLog, old: &View, new: &View) {
        let number = self.number;
        assert!(
            new.log_start <= new.high_watermark && new.high_watermark <= new.log_end,
            "[bounds] p{number} n{node}: {new}"
        );
        assert!(
            new.high_watermark >= old.high_watermark && new.log_start >= old.log_start,
            "[bounds] p{number} n{node} went back from {old} to {new}"
        );
        assert!(
            new.log_start <= self.start_allowed || self.witnesses.contains(&node),
            "[loss] p{number} n{node}: the log starts at {}, nobody asked for more than {}",
            new.log_start,
            self.start_allowed
        );
        let Promised { term, vote, .. } = self.promised[node];
        assert!(
            new.term > term
                || new.term == term && new.vote == vote
                || self.promised[node].may_forget_vote,
            "[vote] p{number}: n{node} has forgotten its vote for {vote:?} in term {term}"
        );
        if new.leads {
            let leader = *self.leaders.entry(new.term).or_insert(node);
            assert!(
                leader == node,
                "[one leader] p{number}: n{leader} and n{node} both lead term {}",
                new.term
            );
        }
        self.check_retained(node, log);
        self.withdraw_truncated(node, log);
        let known_end = new.high_watermark.min(self.committed_end());
        for offset in old.high_watermark.max(new.log_start)..known_end {
            self.check_agrees(node, log, offset);
        }
        while self.committed_end() < new.high_watermark {
            self.commit_next(node, log, old, new);
        }
        if new.is_ready {
            self.check_leader(node, new);
        }
    }

    fn check_retained(&self, node: usize, log: &SimLog) {
        let end = self.promised[node].end;
        assert!(
            log.log_end_offset() >= end,
            "[loss] p{} n{node}: the log ends at {}, it had flushed committed records up to {end}",
            self.number,
            log.log_end_offset()
        );
        if end > log.log_start_offset() {
            self.check_agrees(node, log, end - 1);
        }
    }

    fn check_agrees(&self, node: usize, log: &SimLog, offset: i64) {
        let (found, committed) = (term_at(log, offset), self.record_at(offset).unwrap().term);
        assert!(
            found == Some(committed),
            "[agreement] p{} n{node}: offset {offset} has term {found:?}, committed is {committed}",
            self.number
        );
    }

    /// A leader serves everything that was committed or deleted up to its term.
    fn check_leader(&self, node: usize, view: &View) {
        let up_to_term = |by_term: &BTreeMap<u32, i64>| {
            let offsets = by_term.range(..=view.term).map(|(_, offset)| *offset);
            offsets.max().unwrap_or(0)
        };
        let (end, start) = (up_to_term(&self.committed_in), up_to_term(&self.deleted_in));
        assert!(
            view.high_watermark >= end,
            "[loss] p{} n{node} leads without the records up to {end}: {view}",
            self.number
        );
        assert!(
            view.log_start >= start,
            "[deleted records] p{} n{node} serves records below {start}: {view}",
            self.number
        );
    }

    /// Takes the next batch of a replica whose high watermark is the highest so far.
    fn commit_next(&mut self, node: usize, log: &SimLog, old: &View, new: &View) {
        let (number, offset) = (self.number, self.committed_end());
        let term = term_at(log, offset).unwrap_or(0);
        let Some(Proposal {
            batch,
            flushed_on,
            excused,
        }) = self.proposals.remove(&(offset, term))
        else {
            panic!("[agreement] p{number} n{node}: no batch began at {offset} in term {term}");
        };
        assert!(
            offset + batch.length() <= new.high_watermark,
            "[bounds] p{number} n{node}: the high watermark splits the batch at {offset}"
        );
        // The event that committed it may have changed the voters, before or after.
        assert!(
            is_quorum(&old.voters, &flushed_on) || is_quorum(&new.voters, &flushed_on),
            "[majority] p{number} n{node} commits offset {offset}, which only {flushed_on:?} of \
             {:?} have flushed",
            new.voters
        );
        self.check_fence(&batch, offset, self.fence);
        if let Some(producer) = batch.producer {
            let expected = self.next_sequences.entry(producer).or_default();
            assert!(
                batch.sequence == *expected,
                "[sequence] p{number}: offset {offset} has sequence {} of producer {producer}, not \
                 {expected}",
                batch.sequence
            );
            *expected += i32::try_from(batch.length()).unwrap();
        }
        let records = (0..batch.records.len()).map(|index_in_batch| CommittedRecord {
            term,
            batch: batch.clone(),
            index_in_batch,
        });
        self.committed.extend(records);
        let end = self.committed_end();
        // A repair commits entries on the follower before its leader hears of that.
        let term = new.term + u32::from(!new.leads);
        let reached = self.committed_in.entry(term).or_default();
        *reached = end.max(*reached);
        for holder in flushed_on.into_iter().filter(|one| !excused.contains(one)) {
            self.promised[holder].end = end;
        }
    }

    pub(crate) fn check_acknowledged(&self, batch: &Rc<Batch>, base_offset: i64) {
        let is_there = self
            .record_at(base_offset)
            .is_some_and(|record| Rc::ptr_eq(&record.batch, batch) && record.index_in_batch == 0);
        assert!(
            is_there,
            "[acknowledgement] p{}: sequence {} of producer {:?} is not committed at {base_offset}",
            self.number, batch.sequence, batch.producer
        );
    }
}

pub(crate) fn term_at(log: &SimLog, offset: i64) -> Option<u32> {
    log.with_side_table(|table| table.term_at_offset(offset))
}

/// Whether `nodes` are a majority of the voters, on both sides of a joint set.
pub(crate) fn is_quorum(set: &VoterSet, nodes: &[usize]) -> bool {
    let is_majority = |voters: &[NodeId]| {
        let among = voters.iter().filter(|id| nodes.contains(&(id.0 as usize)));
        among.count() * 2 > voters.len()
    };
    is_majority(set.voters()) && (!set.is_joint() || is_majority(set.outgoing()))
}
