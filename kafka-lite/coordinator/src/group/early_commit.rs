//! `offsets.commit.early`: a plain OffsetCommit takes effect and is answered before it is durable.
//!
//! Invariants        1. an early commit overtakes no other change of its partitions, so the state
//!                      in memory is what a load of the log will give.
//!                   2. commits wait for the log again while it fails, stalls or has a backlog.
//!                      That bounds what a crash can undo, and lets consumers see the fault.

use super::Coordinator;
use super::effects::{Change, Context};
use super::limits::{APPENDS_IN_FLIGHT_MAX, EARLY_COMMIT_AGE_MS_MAX};
use super::offsets::OffsetEntry;
use super::request::{AppendId, OffsetCommitRequest};
use super::state::Group;

impl Coordinator {
    /// Whether a successful reply to a commit may precede the end of its append.
    #[must_use]
    pub const fn commits_early(&self) -> bool {
        self.options.commits_early
    }

    /// Whether this append in flight is a commit that has already been answered.
    #[must_use]
    pub fn is_early_commit(&self, id: AppendId) -> bool {
        let pending = self.effects.pending.get(&id);
        pending.is_some_and(|append| matches!(append.change, Change::EarlyCommit { .. }))
    }

    /// Whether a failure of this append in flight would be the first of a series.
    #[must_use]
    pub fn is_first_failure(&self, id: AppendId) -> bool {
        let pending = self.effects.pending.get(&id);
        pending.is_some_and(|append| !self.effects.failing_partitions.contains(&append.partition))
    }
}

impl Group {
    /// For a commit outside a transaction, before it has changed anything.
    pub(super) fn may_commit_early(
        &self,
        context: &Context<'_>,
        request: &OffsetCommitRequest,
    ) -> bool {
        context.options.commits_early
            && is_log_healthy(context, self.partition)
            && request.topics.iter().all(|topic| {
                topic.partitions.iter().all(|commit| {
                    let entry = self.offsets.get(&topic.name, commit.partition);
                    entry.is_some_and(|entry| may_advance(entry, commit.offset))
                })
            })
    }
}

/// The loss of a rewind would skip records, and so could that of a partition's first commit.
fn may_advance(entry: &OffsetEntry, offset: i64) -> bool {
    let committed = entry.committed.as_ref();
    entry.is_stable() && committed.is_some_and(|committed| committed.offset <= offset)
}

/// Early commits leave half of the limits on appends in flight to the others.
fn is_log_healthy(context: &Context<'_>, partition: i32) -> bool {
    let effects = &context.effects;
    let oldest_ms = effects.pending.values().find_map(|append| {
        let Change::EarlyCommit { answered_ms } = append.change else {
            return None;
        };
        Some(answered_ms)
    });
    !effects.failing_partitions.contains(&partition)
        && 2 * effects.pending.len() < APPENDS_IN_FLIGHT_MAX
        && 2 * effects.in_flight_bytes < context.options.memory_bytes_max
        && oldest_ms.is_none_or(|ms| context.now.monotonic_ms < ms + EARLY_COMMIT_AGE_MS_MAX)
}
