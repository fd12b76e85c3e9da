//! Repair of a halted log for which no copy comes, or none fits: the replica fetches the damaged
//! batches from whichever node has them.
//!
//! Invariants
//! 1. The log keeps every entry that it has acknowledged, so Raft's guarantees are untouched.
//! 2. Records become a placeholder only if every other holder lacks them or has stayed away, and
//!    the nodes that remain are a majority. Without one, giving them up would gain nothing.

use std::rc::Rc;
use std::time::Duration;

use kafka_lite::backoff::Backoff;
use replication::quorum::{VoteResult, vote_result};
use replication::{NodeId, planted};
use storage::{ChangeError, Gap};
use storage_segments::disk::Clock;
use storage_segments::segment::Holding;

use super::Replica;
use super::exchange::NoResponse;
use super::suspect::UNKNOWN_ENTRY;
use crate::groups::limits::{
    ABSENT_HOLDER_TIMEOUT, COPY_FAILURE_PAUSE, COPY_TIMEOUT, PATCH_DELAY, PATCH_RETRY_INTERVAL,
};
use crate::host::{Event, Host};

impl<H: Host> Replica<H> {
    /// Starts the task that patches the log, unless it runs.
    pub(super) fn start_patch(&self) {
        if self.needs_patch() && !self.repair.is_patching.replace(true) {
            self.spawn(Self::run_patch);
        }
    }

    fn needs_patch(&self) -> bool {
        self.shared.settings.is_clustered
            && !self.is_closed.get()
            && self.log.is_patchable()
            && (self.has_peers.get() || self.may_lose_records())
    }

    /// The catalog must not be guessed.
    pub(super) fn may_lose_records(&self) -> bool {
        self.log.may_lose_records() && !self.is_kept_whole
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.observer()
            .is_some_and(|observer| observer.is_compacted())
    }

    async fn run_patch(self: Rc<Self>) {
        let (mut since, mut backoff) = (self.shared.now(), Backoff::default());
        while self.needs_patch() {
            self.shared.clock.sleep(PATCH_RETRY_INTERVAL).await;
            if self.is_copy_arriving() {
                since = self.shared.now();
            } else if self.is_patch_due(since)
                && let Err(reason) = self.patch(since).await
            {
                self.repair.has_copy_overflowed.set(false);
                tracing::warn!(partition = ?self, reason, "failed to repair the damaged segments; retrying");
                // Each attempt may write a whole segment.
                let pause = backoff.fail_without_jitter(COPY_FAILURE_PAUSE, COPY_TIMEOUT * 10);
                self.changed
                    .until_timeout(&self.shared.clock, pause, || !self.needs_patch())
                    .await;
            }
        }
        self.repair.is_patching.set(false);
    }

    /// A copy is better for a compacted log, whose replicas drop tombstones at different times.
    fn is_patch_due(&self, since: Duration) -> bool {
        let prefers_copy = self.is_compacted() && self.has_peers.get() && self.has_space_for_copy();
        let delay = if prefers_copy {
            ABSENT_HOLDER_TIMEOUT
        } else {
            PATCH_DELAY
        };
        let is_idle = !self.trimming.is_compacting.get() && self.writes.borrow().is_none();
        is_idle && self.needs_patch() && self.shared.now().saturating_sub(since) >= delay
    }

    async fn patch(&self, since: Duration) -> Result<(), String> {
        let fetch = async |gap| self.fetch_gap(gap, since).await;
        let patch = match self.log.patch(self.high_watermark(), fetch).await {
            Ok(patch) => patch,
            Err(ChangeError::Closed) => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };
        self.repair.is_installing.set(true);
        let finished = patch.finish().await;
        self.repair.is_installing.set(false);
        finished.map_err(|error| error.to_string())?;
        self.adopt_repaired_log()?;
        self.follow_suspicion();
        self.emit(Event::Patched);
        let (index, term) = self.log.persisted();
        self.handle_persisted(index, term);
        self.expect_leader();
        Ok(())
    }

    /// The patch has marked the log if its end was damaged.
    fn follow_suspicion(&self) {
        if self.log.suspicion().is_none() || self.suspect.borrow().is_some() {
            return;
        }
        if !self.has_peers.get() {
            return self.log.clear_suspicion();
        }
        self.raft
            .borrow_mut()
            .set_required_entry(self.shared.now(), Some(UNKNOWN_ENTRY));
        self.start_survey();
    }

    /// Asks until a holder has the start of the gap, or that may be given up. `None` leaves the
    /// repair to a copy that has begun to arrive.
    async fn fetch_gap(&self, gap: Gap, since: Duration) -> Option<Holding> {
        while self.needs_patch() {
            let (mut end, mut silent) = (gap.offsets.end, Vec::new());
            let own = self.shared.settings.node;
            for node in [own].into_iter().chain(self.other_holders()) {
                let offsets = gap.offsets.clone();
                let response = match node == own {
                    true => self.read_own_spares(offsets, gap.term).await,
                    false => self.request_batches(node, offsets, Some(gap.term)).await,
                };
                match response {
                    Ok(Holding::Missing(next)) => end = end.min(next),
                    Ok(Holding::Deleted(next)) => {
                        // No leader serves before its log starts there.
                        self.trimming.raise_start(next);
                        return Some(Holding::Deleted(next));
                    }
                    Ok(found) => return Some(found),
                    Err(reason) => silent.push((node, reason)),
                }
            }
            if self.is_copy_arriving() {
                break;
            }
            if gap.is_known_loss || self.may_give_up(&silent, since) {
                return Some(Holding::Missing(end));
            }
            if self.shared.may_warn() {
                tracing::warn!(
                    partition = ?self, offset = gap.offsets.start, waiting_for = ?silent,
                    "no reachable replica has the damaged records"
                );
            }
            self.shared.clock.sleep(PATCH_RETRY_INTERVAL).await;
        }
        None
    }

    fn may_give_up(&self, silent: &[(NodeId, NoResponse)], since: Duration) -> bool {
        let (shared, raft) = (&self.shared, self.raft.borrow());
        let (set, mut absent) = (&raft.voters().set, self.repair.absent.borrow_mut());
        let waited = |since| shared.now().saturating_sub(since);
        let is_excused =
            |(node, reason): &(NodeId, NoResponse)| match (reason, shared.up_since(*node)) {
                _ if planted!(PatchIgnoresAbsentHolder) => true,
                // This log would later replace the intact records of that voter.
                (NoResponse::Unsupported, _) => !set.is_voter(*node) || shared.is_witness(*node),
                (NoResponse::Unavailable, Some(up_since)) => {
                    waited(since.max(up_since)) >= COPY_TIMEOUT
                }
                (NoResponse::Unavailable, None) => {
                    absent.contains(node) || waited(since) >= ABSENT_HOLDER_TIMEOUT
                }
            };
        let is_present = |node| Some(node == raft.node() || shared.is_up(node));
        let may_give_up = self.may_lose_records()
            && vote_result(set, is_present) == VoteResult::Won
            && silent.iter().all(is_excused);
        if may_give_up {
            *absent = silent.iter().map(|(node, _)| *node).collect();
        }
        may_give_up
    }
}
