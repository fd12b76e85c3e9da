//! From what the log engine has recovered to what Raft starts with.

use replication::{
    EntryId, HardState, LogIndex, NodeId, Options, Raft, Recovered, RecoveredError, Term, TermRun,
    VoterSet, VoterSetError, VotersEntry, planted,
};
use storage_journal::side_table::{SideKind, SideTable};

use super::Log;
use super::moving::must_abstain;
use super::suspect::{UNKNOWN_ENTRY, is_suspect};
use crate::groups::limits::IN_FLIGHT_MAX;
use crate::groups::shared::Shared;
use crate::host::{GroupOptions, Host};
use crate::message::StoredVoters;

/// Why a replica does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Terms, indexes and voter sets contradict each other.
    #[error(transparent)]
    Raft(#[from] RecoveredError),
    /// The original replicas are no voter set.
    #[error(transparent)]
    Founders(#[from] VoterSetError),
    /// A voter set does not decode, or a term is missing.
    #[error("corrupt Raft state at index {0}")]
    SideEntry(u64),
}

/// Term and vote in Raft's types.
pub(super) fn hard_state(term: u32, vote: Option<i32>) -> HardState {
    HardState {
        term: Term(u64::from(term)),
        vote: vote.and_then(|node| u32::try_from(node).ok()).map(NodeId),
    }
}

/// Raft's term as the log stores it: Kafka's leader epoch has 31 bits.
pub(super) fn stored_term(term: Term) -> u32 {
    u32::try_from(term.0).unwrap_or(u32::MAX)
}

/// The Raft state of a log.
pub(super) fn raft<H: Host>(
    shared: &Shared<H>,
    log: &Log<H>,
    group_options: &GroupOptions,
) -> Result<Raft, OpenError> {
    let (founders, wanted) = (&group_options.founders, &group_options.wanted);
    let (settings, recovered) = (&shared.settings, recovered(shared, log, founders)?);
    let [.., a, b, c, d] = log.key().topic_id;
    let group = u64::from(u32::from_be_bytes([a, b, c, d]))
        ^ (u64::from(log.key().partition.unsigned_abs()) << 32);
    let options = Options {
        node: settings.node,
        election_timeout_ms: settings.election_timeout_ms,
        heartbeat_interval_ms: settings.heartbeat_interval_ms,
        in_flight_max: IN_FLIGHT_MAX,
        seed: group ^ settings.seed.rotate_left(48),
    };
    let (now, abstains) = (shared.now(), must_abstain(wanted, log));
    let voters = recovered.voters.last().map(|entry| &entry.set);
    if voters.is_some_and(|set| is_suspect::<H>(log, set, settings.node, wanted)) {
        let mut raft = Raft::new_abstaining(options, recovered)?;
        raft.set_required_entry(now, Some(UNKNOWN_ENTRY));
        raft.set_abstaining(now, abstains);
        return Ok(raft);
    }
    if abstains {
        return Ok(Raft::new_abstaining(options, recovered)?);
    }
    Ok(Raft::new(now, options, recovered)?)
}

/// What a log holds, in Raft's terms.
pub(super) fn recovered<H: Host>(
    shared: &Shared<H>,
    log: &Log<H>,
    founders: &[NodeId],
) -> Result<Recovered, OpenError> {
    let settings = &shared.settings;
    let first = VotersEntry {
        index: LogIndex::ZERO,
        set: VoterSet::new(founders.to_vec(), Vec::new())?,
    };
    let mut voters = vec![first];
    for (index, stored) in log.with_stored_side_table(voter_sets)? {
        let (index, set) = (LogIndex(index), stored.set);
        voters.push(VotersEntry { index, set });
    }
    let was_never_shared = voters.len() == 1 && founders == [settings.node];
    if was_never_shared && !settings.is_clustered {
        log.remove_empty_terms();
    }
    let (term, vote) = log.hard_state();
    let vote = vote.filter(|_| !planted!(VoteLostInRestart));
    let last_term = log.with_side_table(SideTable::last_term).unwrap_or(0);
    let last = entry_id(log.next_index() - 1, last_term);
    // All that a sole voter has stored is committed, and no other node asks for its terms. Nor does
    // any ask a log that has failed.
    let (before, runs) =
        if was_never_shared || log.failure().is_some() || planted!(RestartCommitsLog) {
            (last, Vec::new())
        } else {
            let first = log.dense_start();
            log.with_side_table(|table| term_runs(table, first, last.index.0))?
        };
    if log.failure().is_some() {
        // The latest voter set holds even if the records before it are lost.
        for entry in &mut voters {
            entry.index = entry.index.min(last.index);
        }
    }
    let replaced = voters.iter().filter(|one| one.index <= before.index);
    let replaced = replaced.count().saturating_sub(1);
    voters.drain(..replaced);
    Ok(Recovered {
        hard_state: hard_state(term, vote),
        before,
        runs,
        last_index: last.index,
        commit_index: LogIndex(log.commit_index()),
        voters,
    })
}

/// The catalog version of the newest voter set of a log; 0 if it has none.
pub(super) fn voters_version(table: &SideTable) -> u64 {
    let sets = voter_sets(table).unwrap_or_default();
    sets.last().map_or(0, |(_, stored)| stored.catalog_version)
}

pub(super) fn entry_id(index: u64, term: u32) -> EntryId {
    EntryId {
        index: LogIndex(index),
        term: Term(u64::from(term)),
    }
}

fn voter_sets(table: &SideTable) -> Result<Vec<(u64, StoredVoters)>, OpenError> {
    let entries = table.entries().iter();
    entries
        .filter(|side| side.kind == SideKind::VoterSet)
        .map(|side| match postcard::from_bytes(&side.payload) {
            Ok(stored) => Ok((side.index, stored)),
            Err(_) => Err(OpenError::SideEntry(side.index)),
        })
        .collect()
}

/// The entry before `first`, and the terms of `first..=last`.
fn term_runs(
    table: &SideTable,
    first: u64,
    last: u64,
) -> Result<(EntryId, Vec<TermRun>), OpenError> {
    let id_at = |index: u64| match table.term_at_index(index) {
        Some(term) => Ok(entry_id(index, term)),
        None => Err(OpenError::SideEntry(index)),
    };
    let before = id_at(first.saturating_sub(1))?;
    let mut runs: Vec<TermRun> = Vec::new();
    if first <= last {
        let later = table.entries().iter().filter(|side| side.index > first);
        let later = later.map(|side| entry_id(side.index, side.term));
        for EntryId { index, term } in [id_at(first)?].into_iter().chain(later) {
            if runs.last().is_none_or(|run| run.term < term) {
                let first_index = index;
                runs.push(TermRun { first_index, term });
            }
        }
    }
    Ok((before, runs))
}
